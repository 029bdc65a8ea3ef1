package fsm_test

import (
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// listNames returns the names of all items of an iterator. It also checks that the iteration can be stopped after the
// first item.
func listNames[T any](tb testing.TB, all iter.Seq[T], name func(T) string) string {
	tb.Helper()
	var out []string
	for x := range all {
		out = append(out, name(x))
	}
	for x := range all {
		if name(x) != out[0] {
			tb.Errorf("the second pass starts with %s, and the first with %s; want the same item", name(x), out[0])
		}
		break
	}
	return strings.Join(out, " ")
}

// newPlayerWithFourRuns returns a machine with four runs. r and s are HARD runs on worker one. p runs on worker two,
// where q has already ended.
func newPlayerWithFourRuns(t *testing.T) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a b", "workflow v SOFT x", "worker one 3 w", "worker two 2 v",
		"trigger r w", "trigger q v", "sleep 3s", "complete q.x", "trigger s w", "trigger p v")
	return p
}

func TestViewLists(t *testing.T) {
	p := newPlayerWithFourRuns(t)
	v := p.m.View()
	name := func(id string) string { return p.nameOf(id) }
	run := func(r *state.Run) string { return name(string(r.ID)) }
	pin := func(x *state.Pin) string { return name(string(x.Worker)) + ":" + name(string(x.Run)) }
	held := func(x *state.TaskRun) string { return name(string(x.Run)) }
	for _, c := range []struct{ what, got, want string }{
		{"runs, oldest first", listNames(t, v.Runs(false), run), "r q s p"},
		{"runs, newest first", listNames(t, v.Runs(true), run), "p s q r"},
		{"workers", listNames(t, v.Workers(), func(w *state.Worker) string { return w.Name }), "one two"},
		{"workflows", listNames(t, v.Workflows(testTenant), func(w *state.Workflow) string { return w.Name }), "w v"},
		{"workflows of another tenant", listNames(t, v.Workflows("another"), func(w *state.Workflow) string { return w.Name }), ""},
		{"pins of live runs", listNames(t, v.Pins(), pin), "one:r one:s two:p"},
		{"pins to one worker", listNames(t, v.PinsOf(p.worker("one").ID), pin), "one:r one:s"},
		{"pins to the other", listNames(t, v.PinsOf(p.worker("two").ID), pin), "two:p"},
		{"task runs on worker one", listNames(t, v.Assignments(p.worker("one").ID), held), "r r s"},
		{"task runs on worker two", listNames(t, v.Assignments(p.worker("two").ID), held), "p"},
		{"tenants", listNames(t, slices.Values(v.Tenants()), func(x *state.Tenant) string { return x.Name }), "default"},
	} {
		if c.got != c.want {
			t.Errorf("%s are %q, want %q", c.what, c.got, c.want)
		}
	}
}

func TestViewCounts(t *testing.T) {
	p := newPlayerWithFourRuns(t)
	got := p.m.View().Counts()
	want := state.Counts{
		Runs: 4, LiveRuns: 3, TaskRuns: 6, Queued: 0, Parked: 1, Held: 4, Workers: 2, Workflows: 2, Pins: 3, Timers: 5,
		Definitions: got.Definitions, Registrations: got.Registrations,
	}
	if got != want {
		t.Errorf("the counts are %+v, want %+v", got, want)
	}
	p.playLines("workflow u NONE x<y:wait=event/e/input.n>1 y", "trigger o u")
	more := p.m.View().Counts()
	if more.Queued != 1 || more.Definitions <= got.Definitions || more.Registrations != got.Registrations {
		t.Errorf("after another run the counts are %+v, want one more queued run and definition", more)
	}
	p.playLines("worker three 1 u")
	if more := p.m.View().Counts(); more.Registrations < got.Registrations+512 {
		t.Errorf("another worker counts as %d bytes, want at least 512", more.Registrations-got.Registrations)
	}
}

// On a quiet cluster the latest entry is old. Readers move the view to the current time, so that ages and countdowns
// are correct.
func TestViewAtLaterTime(t *testing.T) {
	p := newPlayerWithFourRuns(t)
	v := p.m.View()
	now := v.Now()
	if later := v.At(now.Add(time.Hour)); later.Now() != now.Add(time.Hour) || v.Now() != now || later.Hash() == v.Hash() {
		t.Errorf("the moved view is at %d, and the original at %d; want an hour between them", later.Now(), now)
	}
	if earlier := v.At(now - 1); earlier.Now() != now || v.Wall() != int64(now)+1 {
		t.Errorf("a view that is moved back is at %d, want %d; the wall clock is %d", earlier.Now(), now, v.Wall())
	}
	if _, ok := p.m.Peek().At(now).Run(state.RunID(p.id("r"))); !ok {
		t.Error("a run is missing in the moved view")
	}
}

func TestViewLookupsOfMissingObjects(t *testing.T) {
	p := newPlayerWithFourRuns(t)
	v := p.m.View()
	w, _ := v.Workflow(testTenant, "W")
	if same, ok := v.WorkflowByID(w.ID); !ok || same != w {
		t.Errorf("by its ID, workflow w is %+v, want the same object as by its name", same)
	}
	if _, ok := v.Version(w.Latest); !ok {
		t.Error("the latest version is missing")
	}
	for what, found := range map[string]bool{
		"workflow": isFound(v.Workflow(testTenant, "x")), "workflow by id": isFound(v.WorkflowByID("x")), "version": isFound(v.Version("x")),
		"worker": isFound(v.Worker("x")), "run": isFound(v.Run("x")), "task run": isFound(v.TaskRun("x")), "pin": isFound(v.Pin("x")),
		"tenant": isFound(v.Tenant("x")), "key": isFound(v.Key("x")),
	} {
		if found {
			t.Errorf("there is a %s that was never created", what)
		}
	}
	if x, ok := v.Pin(state.RunID(p.id("q"))); !ok || x.Worker != p.worker("two").ID {
		t.Errorf("the pin of a finished run is %+v, want it kept", x)
	}
}

func isFound[T any](_ T, ok bool) bool { return ok }

// CountStartedWorkflows returns the number of runs that an event would start, before the event is pushed.
func TestCountStartedWorkflows(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowForEvent("one", "order:made")
	b.registerWorkflowForEvent("two", "order:*")
	d := newDefinition("three", "a")
	d.EventTriggers, d.Concurrency = []string{"order:made"}, []*limpetv1.Concurrency{{Strategy: 1}} // this workflow cannot run
	b.apply(putDefinition(b, d))
	for key, want := range map[string]int{"order:made": 2, "order:": 1, "order": 0, "Order:made": 0} {
		if got := b.m.View().CountStartedWorkflows(testTenant, key); got != want {
			t.Errorf("event %q starts %d runs, want %d", key, got, want)
		}
	}
	if got := b.m.View().CountStartedWorkflows("another", "order:made"); got != 0 {
		t.Errorf("the event of another tenant starts %d runs, want 0", got)
	}
}
