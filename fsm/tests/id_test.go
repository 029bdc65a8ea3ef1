package fsm_test

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestValidUUID(t *testing.T) {
	const good = "0123abcf-0000-7000-8000-9999ffffaaaa"
	if !ids.Valid(good) {
		t.Fatalf("%s is not valid", good)
	}
	for at := range good {
		for _, c := range "-/09:`afgAG " {
			text := good[:at] + string(c) + good[at+1:]
			want := good[at] == '-' && c == '-' || good[at] != '-' && strings.ContainsRune("09af", c)
			if got := ids.Valid(text); got != want {
				t.Errorf("%q is valid: %t, want the opposite", text, got)
			}
		}
	}
	for _, text := range []string{"", good[:35], good + "0", strings.Repeat("-", 36), strings.ReplaceAll(good, "-", "")} {
		if ids.Valid(text) {
			t.Errorf("%q is valid", text)
		}
	}
}

// The IDs of task runs are computed from the ID of their run. They must be the same on every node and in every build,
// because logs are applied again.
func TestTaskRunIDsAreDerivedFromRun(t *testing.T) {
	const run = "019a0000-1111-7222-8333-444455556666"
	for names, want := range map[string]string{
		"a":     run, // if a run has a single task, SDKs expect the task run to have the ID of the run
		"a b c": "019a0000-1111-7222-8333-92935420849f 019a0000-1111-7222-8333-9193542082ec 019a0000-1111-7222-8333-949354208805",
	} {
		b := newTestCluster(t)
		b.apply(putDefinition(b, newDefinition("w", strings.Fields(names)...)))
		if res := b.trigger(&limpetv1.RunSpec{RunId: run, Workflow: "w"}); res.Refusal != nil || res.IDs[0] != run {
			t.Fatalf("the run is %+v, want the ID of the request", res)
		}
		r, _ := b.m.View().Run(run)
		var all []string
		for i, id := range r.Tasks {
			if x, ok := b.m.View().TaskRun(id); !ok || x.Index != i || !ids.Valid(string(id)) {
				t.Errorf("task run %q is %+v, want one for each task, with a valid ID", id, x)
			}
			all = append(all, string(id))
		}
		if got := strings.Join(all, " "); got != want {
			t.Errorf("the task runs are %s, want %s", got, want)
		}
	}
}

// The IDs of runs are computed from the event that starts them, so an event that is pushed twice starts them once.
func TestRunIDIsDerivedFromEvent(t *testing.T) {
	e := state.Event{ID: "019a0000-1111-7222-8333-444455556666"}
	for workflow, want := range map[state.WorkflowID]state.RunID{
		"00000000-0000-7000-8000-000000000001": "019a0000-1111-7222-8333-768cecb4e71e",
		"00000000-0000-7000-8000-000000000002": "019a0000-1111-7222-8333-32a7fbe1d43b",
	} {
		if got := e.RunOf(workflow, ""); got != want {
			t.Errorf("workflow %s gets run %s, want %s", workflow, got, want)
		}
	}
}
