package fsm_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func setCleanup(workflow, free string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{TenantId: testTenant, Workflow: workflow, Cleanup: &free, Actor: "ops"}}}
}

// cleanupRuns returns the cleanup runs, oldest first.
func (b *testCluster) cleanupRuns() []*state.Run {
	var out []*state.Run
	for r := range b.m.Peek().Runs(false) {
		if r.Cleanup {
			out = append(out, r)
		}
	}
	return out
}

func (p *scenarioPlayer) describeCleanupRuns() string {
	var out []string
	for _, r := range p.cleanupRuns() {
		var in struct {
			Run    string `json:"run_id"`
			Reason string
		}
		if err := json.Unmarshal(r.Input, &in); err != nil || in.Run != string(r.ParentRun) {
			p.t.Errorf("the input of the cleanup run for %s is %s: %v", r.ParentRun, r.Input, err)
		}
		v := p.m.Peek()
		pin, _ := v.Pin(r.ID)
		t, _ := v.TaskRun(r.Tasks[0])
		out = append(out, fmt.Sprintf("%s %s on %s: %s", p.nameOf(in.Run), in.Reason, p.nameOf(string(pin.Worker)), t.Status))
	}
	return strings.Join(out, ", ")
}

// A worker must free the state of each run that was pinned to it and has ended or moved away.
func TestCleanupRuns(t *testing.T) {
	given := `workflow free HARD free
workflow w HARD a b<a
workflow t HARD a:timeout=10s
workflow x HARD a
worker one 2 w t x free
worker two 2 w free
worker three 1 x
cleanup w free
cleanup t free
cleanup x free
`
	const (
		start   = "trigger r w desired=one\n"
		between = start + "hold w\ncomplete r.a\n" // no task of the run is running
	)
	playWithRestores(t, given, []scenario{
		{"completed", start + "complete r.a\n? cleanups =>\ncomplete r.b\n? r => COMPLETED\n? cleanups => r completed on one: ASSIGNED\nfreed r\n? cleanups => r completed on one: COMPLETED"},
		{"failed", start + "fail r.a\n? r => FAILED\n? cleanups => r failed on one: ASSIGNED"},
		{"timeout", "trigger r t\nstart r.a\nsleep 10s\n? r => FAILED\n? cleanups => r failed on one: ASSIGNED"},
		{"cancelled", start + "cancel r\n? cleanups => r cancelled on one: ASSIGNED"},
		{"cancelled between two tasks", between + "cancel r\n? cleanups => r cancelled on one: ASSIGNED"},
		{"cancelled before the first task", "pause one\n" + start + "cancel r\n? cleanups => r cancelled on one: QUEUED\nresume one\n? cleanups => r cancelled on one: ASSIGNED"},
		{"no setting", "cleanup w\n" + start + "cancel r\n? cleanups =>"},
		{"never pinned", "workflow n HARD a\ntrigger r n\ncancel r\n? cleanups =>"},
		{"deleted workflow", start + "delete w\ncancel r\n? cleanups => r cancelled on one: ASSIGNED"},
		{"deleted cleanup workflow", start + "delete free\ncancel r\n? cleanups =>"},
		{"of a cleanup workflow", "cleanup free free\ntrigger r free desired=one\ncomplete r\n? cleanups => r completed on one: ASSIGNED\nfreed r\n? cleanups => r completed on one: COMPLETED"},

		{"moved", between + "move r two\n? cleanups => r moved on one: ASSIGNED\nfreed r\nlet-go w\ncomplete r.b\n? cleanups => r moved on one: COMPLETED, r completed on two: ASSIGNED"},
		{"moved and back", between + "pause one\nmove r two\n? cleanups => r moved on one: QUEUED\nresume one\n? cleanups => r moved on one: ASSIGNED\nmove r one\n? cleanups => r moved on one: ASSIGNED, r moved on two: ASSIGNED"},
		{"moved back before the cleanup", between + "no-scheduler\nmove r two\nmove r one\n? cleanups => r moved on one: CANCELLED, r moved on two: QUEUED\nmove r two\n? cleanups => r moved on one: CANCELLED, r moved on two: CANCELLED, r moved on one: QUEUED"},
		{"moved on before the cleanup", "worker four 2 w free\n" + between + "no-scheduler\nmove r two\nmove r four\n? cleanups => r moved on one: QUEUED, r moved on two: QUEUED"},
		{"assigned on before the cleanup", "worker four 2 w free\n" + between + "no-scheduler\nmove r two\nrelease r\nlet-go w\nassign r.b four\n? cleanups => r moved on one: QUEUED, r moved on two: QUEUED"},
		{"assigned to its new worker again before the cleanup", between + "no-scheduler\nmove r two\nrelease r\nlet-go w\nassign r.b two\n? cleanups => r moved on one: QUEUED"},
		{"assigned back before the cleanup", between + "no-scheduler\nmove r two\nrelease r\nlet-go w\nassign r.b one\n? cleanups => r moved on one: CANCELLED, r moved on two: QUEUED"},
		{"released to another worker", between + "release r\n? cleanups =>\npause one\nlet-go w\n? r.b => ASSIGNED attempt=0 on two...\n? cleanups => r moved on one: QUEUED\ncomplete r.b\n? cleanups => r moved on one: QUEUED, r completed on two: ASSIGNED"},
		{"released to another worker while the first one is free", between + "release r\ntrigger q x desired=one\nlet-go w\n? r.b => ASSIGNED attempt=0 on two...\n? cleanups => r moved on one: ASSIGNED"},
		{"released to the same worker", between + "release r\npause two\nlet-go w\n? r.b => ASSIGNED attempt=0 on one...\n? cleanups =>\ncomplete r.b\n? cleanups => r completed on one: ASSIGNED"},
		{"released and cancelled", between + "release r\ncancel r\n? cleanups => r cancelled on one: ASSIGNED"},
		{"released from a draining worker", between + "drain one\nrelease r\n? cleanups => r moved on one: ASSIGNED\n? worker one => live epoch=1 draining\nfreed r\n? worker one => lost epoch=1 draining drained\nlet-go w\ncomplete r.b\n? cleanups => r moved on one: COMPLETED, r completed on two: ASSIGNED"},

		{"worker lost", start + "lose one\ncancel r\n? cleanups =>"},
		{"worker lost with on_lost=fail", "on-lost w fail\n" + start + "lose one\n? r => FAILED\n? cleanups =>"},
		{"worker lost before the cleanup", "pause one\n" + start + "cancel r\nlose one\n? cleanups => r cancelled on one: CANCELLED"},
		{"worker lost during the cleanup", start + "cancel r\n? cleanups => r cancelled on one: ASSIGNED\nlose one\n? cleanups => r cancelled on one: CANCELLED"},
		{"worker disconnected for a moment", start + "detach one\ncancel r\n? cleanups => r cancelled on one: QUEUED\nattach one\n? cleanups => r cancelled on one: ASSIGNED"},
		{"worker has left", start + "leave one\ncancel r\n? cleanups =>"},
		{"worker without the action", "trigger r x desired=three\ncomplete r.a\n? cleanups => r completed on three: FAILED"},
		{"worker without a free slot", "trigger q w desired=one\ntrigger p w desired=one\ntrigger r w desired=one\ncancel r\n? cleanups => r cancelled on one: QUEUED\nstart q.a\nstart p.a\nrefresh q.a 3h\nrefresh p.a 3h\nsleep 2h\n? cleanups => r cancelled on one: QUEUED\ncomplete q.a\n? cleanups => r cancelled on one: ASSIGNED"},

		{"drained worker, HARD", start + "drain one\ncomplete r.a\ncomplete r.b\n? drain one => drained=false...\n? worker one => live epoch=1 draining\nfreed r\n? worker one => lost epoch=1 draining drained"},
		{"drained worker, deleted cleanup workflow", start + "drain one\ndelete free\ncancel r\n? cleanups =>\n? worker one => lost epoch=1 draining drained"},
		{"drained worker, two runs", start + "trigger s w desired=one\ndrain one\ncancel r\ncancel s\nfreed r\n? worker one => live epoch=1 draining\nfreed s\n? worker one => lost epoch=1 draining drained"},
		{"drain with a deadline", start + "drain one 10s\npause one\ndrain one 10s\ncancel r\nsleep 10s\n? worker one => lost epoch=1 draining drained\n? cleanups => r cancelled on one: CANCELLED"},

		{"replayed after the cleanup", start + "cancel r\nfreed r\nreplay r\n? r.a => ASSIGNED attempt=1 on one...\ncancel r\n? cleanups => r cancelled on one: COMPLETED, r cancelled on one: ASSIGNED"},
		{"replayed before the cleanup", "pause one\n" + start + "cancel r\nreplay r\n? cleanups => r cancelled on one: CANCELLED\nresume one\ncancel r\n? cleanups => r cancelled on one: CANCELLED, r cancelled on one: ASSIGNED"},
	})
}

// The state of a worker with an identity may be on a disk. So its next process must free it.
func TestCleanupRunsOfWorkersWithIdentity(t *testing.T) {
	given := "workflow free HARD free\nworkflow w HARD a\nworker one 2 w free identity=i generation=1\ncleanup w free\ntrigger r w\n"
	playWithRestores(t, given, []scenario{
		{"lost before the end", "lose one\ncancel r\n? cleanups => r cancelled on one: QUEUED\nworker one 2 w free identity=i generation=1\n? cleanups => r cancelled on one: ASSIGNED"},
		{"lost during the cleanup", "cancel r\nlose one\n? cleanups => r cancelled on one: QUEUED\nattach one\n? cleanups => r cancelled on one: ASSIGNED"},
		{"state lost", "lose one\ncancel r\nregister new 2 w free identity=i generation=2\n? cleanups => r cancelled on one: CANCELLED"},
		{"returned without the action", "lose one\ncancel r\nworker one 2 w identity=i generation=1\n? cleanups => r cancelled on one: FAILED"},
		{"never returned", "lose one\ncancel r\nsleep 23h\n? cleanups => r cancelled on one: QUEUED\nsleep 1h\n? cleanups => r cancelled on one: FAILED"},
	})
}

func TestInvalidCleanupIsRefused(t *testing.T) {
	set := func(workflow, free string) func(fsm.Command) {
		return func(c fsm.Command) { c.GetSetWorkflow().Workflow, c.GetSetWorkflow().Cleanup = workflow, &free }
	}
	expectRefusals(t, "workflow free HARD free\nworkflow w HARD a b\nworkflow n SOFT a\nworkflow two HARD a b", func(*scenarioPlayer) fsm.Command { return setCleanup("w", "Free") }, []refusalCase{
		{"unknown workflow", "", set("x", "free"), `NOT_FOUND workflow "x": WORKFLOW_UNKNOWN`},
		{"unknown cleanup workflow", "", set("w", "x"), `NOT_FOUND cleanup "x": WORKFLOW_UNKNOWN/TRIGGER`},
		{"workflow that is not HARD", "", set("n", "free"), `INVALID cleanup "free": CLEANUP_NOT_HARD(n)`},
		{"cleanup workflow that is not HARD", "", set("w", "n"), `INVALID cleanup "n": CLEANUP_UNFIT`},
		{"cleanup workflow with two tasks", "", set("w", "two"), `INVALID cleanup "two": CLEANUP_UNFIT`},
	})
}

// Builds without cleanup workflows ignore the field cleanup, and refuse the command because on_lost is missing. Newer
// builds must return the same refusal until the level is raised.
func TestCleanupBelowItsLevel(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, 5)}
	p.playLines("workflow free HARD free", "workflow w HARD a")
	p.apply(setCleanup("w", "free"))
	if got := p.answerQuery([]string{"refusal"}); !strings.HasPrefix(got, `INVALID on_lost "0"`) {
		t.Errorf("the refusal is %s", got)
	}
}

func TestInputOfCleanupRun(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow free HARD free", "workflow w HARD a", "worker one 1 w free", "cleanup w free")
	p.trigger(&limpetv1.RunSpec{RunId: p.id("r"), Workflow: "w", Metadata: []byte(`{"user":"Ann"}`)})
	p.playLines("cancel r")
	r := p.cleanupRuns()[0]
	if want := `{"run_id":"` + p.id("r") + `","reason":"cancelled","metadata":{"user":"Ann"}}`; string(r.Input) != want {
		t.Errorf("the input is %s, want %s", r.Input, want)
	}
	if p.advance(time.Hour); len(p.cleanupRuns()) != 0 {
		t.Error("a finished cleanup run stays in the state")
	}
}

// The worker in the log decides whether a replayed task is told that it has resumed with its state.
func TestDurableTaskIsColdAfterCleanup(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w HARD a:durable\nworkflow free HARD f\nworker one 2 w free")
	p.apply(setCleanup("w", "free"))
	p.playText("trigger r w\nmemo r.a m\ncomplete r.a")
	if l, _ := p.m.Peek().DurableLog(p.task("r.a").ID); len(p.cleanupRuns()) != 1 || l.Worker != "" {
		t.Errorf("got %d cleanup runs and the worker %q in the log, want 1 and none", len(p.cleanupRuns()), l.Worker)
	}
}
