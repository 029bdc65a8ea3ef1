package fsm_test

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// SDKs and dashboards depend on these names.
func TestStatesHaveNames(t *testing.T) {
	for i, want := range []struct {
		name        string
		final, held bool
	}{
		{"BLOCKED", false, false},
		{"QUEUED", false, false},
		{"BACKOFF", false, false},
		{"ASSIGNED", false, true},
		{"RUNNING", false, true},
		{"COMPLETED", true, false},
		{"FAILED", true, false},
		{"CANCELLED", true, false},
		{"SKIPPED", true, false},
		{"EVICTED", false, false},
		{"UNKNOWN", false, false},
	} {
		if s := state.Status(i); s.String() != want.name || s.Final() != want.final || s.Held() != want.held {
			t.Errorf("status %d is %s, final: %t, held: %t; want %+v", i, s, s.Final(), s.Held(), want)
		}
	}
}

// Everything in a run that can have any size counts for max-live-bytes, to the byte.
func TestRunSize(t *testing.T) {
	const size = 1000
	text := strings.Repeat("x", size)
	for name, c := range map[string]struct {
		spec *limpetv1.RunSpec
		more int // additional bytes
	}{
		"nothing":  {&limpetv1.RunSpec{}, -size},
		"input":    {&limpetv1.RunSpec{Input: []byte(text)}, 0},
		"metadata": {&limpetv1.RunSpec{Metadata: []byte(text)}, 0},
		// The key contains the IDs of the parent and the workflow, and is stored twice.
		"key of a child": {&limpetv1.RunSpec{ParentTaskRunId: testTenant, ChildKey: text}, size + 2*(36+1+36+1)},
		"labels":         {&limpetv1.RunSpec{Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "key", Text: text}}}}, 3},
	} {
		for over := range 2 {
			b := newTestCluster(t)
			b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
			c.spec.RunId, c.spec.Workflow = b.nextID(), "w"
			if res := b.trigger(c.spec); res.Refusal != nil {
				t.Fatal(res.Refusal)
			}
			const room = 5000
			b.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: int64(size + c.more + room)}))
			next := triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Input: make([]byte, room+over)})
			if over > 0 {
				b.expectRefusal(next, `EXHAUSTED input "5001 bytes": NO_ROOM/PAYLOADS(..., ...)`)
			} else if res := b.apply(next); res.Refusal != nil {
				t.Errorf("%s: a run that just fits is refused: %v", name, res.Refusal)
			}
		}
	}
	// If an event has started the run, the key of the event counts too.
	b := newTestCluster(t)
	b.registerWorkflowForEvents("w", text)
	b.push(text)
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: size + 10}))
	b.expectRefusal(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Input: make([]byte, 11)}), `EXHAUSTED input "11 bytes": NO_ROOM/PAYLOADS(1000, 1010)`)
	if res := b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Input: make([]byte, 10)})); res.Refusal != nil {
		t.Errorf("a run that just fits is refused: %v", res.Refusal)
	}
}

// If the pin of a run was cleared, the run stores this, also in snapshots. The next pin has the cause PinAgain and
// continues the count of moves.
func TestRunRemembersClearedPin(t *testing.T) {
	playScenarios(t, []scenario{
		{"while the run waits", "workflow w HARD a\nworker one 1 w\ntrigger r w\nlose one\nrelease r\n? pin r => none"},
		{"after the run continues", `
			workflow w HARD a
			worker one 1 w
			trigger r w
			lose one
			release r
			worker two 1 w
			? pin r => HARD two (pinned anew) moves=1 overflows=0`},
	})
}
