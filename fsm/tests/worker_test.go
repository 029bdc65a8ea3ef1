package fsm_test

import (
	"reflect"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestModesHaveNames(t *testing.T) {
	for mode, want := range map[state.Mode]string{state.ModeActive: "active", state.ModePaused: "paused", state.ModeDraining: "draining"} {
		if mode.String() != want {
			t.Errorf("mode %d is %q, want %q", mode, mode, want)
		}
	}
}

func TestHasAction(t *testing.T) {
	for n := range 5 { // with any number of actions, each of them is found, and no other
		all := []string{"b", "d", "f", "h", "j"}[:n]
		w := &state.Worker{Actions: all}
		for i, action := range []string{"a", "b", "c", "d", "e", "f", "g", "h", "i"} {
			if got, want := w.HasAction(action), i%2 == 1 && i/2 < n; got != want {
				t.Errorf("with the actions %v the worker has %q: %t; want this for each action in the list, and for no other", all, action, got)
			}
		}
	}
}

func slots(cpu, gpu int32) []definition.Slots {
	return []definition.Slots{{Type: "cpu", Units: cpu}, {Type: "gpu", Units: gpu}}
}

func TestWorkerFits(t *testing.T) {
	for _, c := range []struct {
		name                 string
		has, used, request   []definition.Slots
		fits, fitsIfItIsIdle bool
	}{
		{"nothing", slots(1, 1), slots(1, 1), nil, true, true},
		{"all that is free", slots(4, 2), slots(1, 1), slots(3, 1), true, true},
		{"one more of the first", slots(4, 2), slots(1, 1), slots(4, 1), false, true},
		{"one more of the last", slots(4, 2), slots(1, 1), slots(3, 2), false, true},
		{"all units", slots(4, 2), slots(0, 0), slots(4, 2), true, true},
		{"more than all of the first", slots(4, 2), slots(0, 0), slots(5, 2), false, false},
		{"more than all of the last", slots(4, 2), slots(0, 0), slots(4, 3), false, false},
		{"an unknown type", slots(4, 2), slots(0, 0), []definition.Slots{{Type: "cpu", Units: 1}, {Type: "tpu", Units: 1}}, false, false},
		{"of one type only", slots(4, 2), slots(4, 1), []definition.Slots{{Type: "gpu", Units: 1}}, true, true},
	} {
		w := &state.Worker{Slots: c.has, Used: c.used}
		if w.Fits(c.request) != c.fits || w.CouldFit(c.request) != c.fitsIfItIsIdle {
			t.Errorf("%s: the request fits: %t, and on an idle worker: %t; want the results of the test case", c.name, w.Fits(c.request), w.CouldFit(c.request))
		}
	}
}

func TestWorkerLoad(t *testing.T) {
	for _, c := range []struct {
		has, used []definition.Slots
		quiet     state.Instant
		want      int64
	}{
		{slots(4, 4), slots(0, 0), 0, 0},
		{slots(4, 4), slots(1, 3), 0, 500},
		{slots(3, 0), slots(1, 0), 0, 333},
		{slots(4, 4), slots(4, 4), 0, 1000},
		{nil, nil, 0, 1000},
		{slots(4, 4), slots(0, 0), 1, 2000}, // a worker that has lost its lease too often comes after all others
		{slots(4, 4), slots(4, 4), 1, 3000},
	} {
		if got := (&state.Worker{Slots: c.has, Used: c.used, QuietUntil: c.quiet}).Load(); got != c.want {
			t.Errorf("%v of %v, quiet until %d: the load is %d, want %d", c.used, c.has, c.quiet, got, c.want)
		}
	}
}

func TestUnavailable(t *testing.T) {
	for _, c := range []struct {
		lease state.LeaseState
		mode  state.Mode
		want  bool
	}{
		{state.LeaseLive, state.ModeActive, false},
		{state.LeaseSuspect, state.ModeActive, false}, // a suspect worker probably comes back, so runs wait for it
		{state.LeaseLost, state.ModeActive, true},
		{state.LeaseLive, state.ModePaused, true},
		{state.LeaseSuspect, state.ModeDraining, true},
	} {
		if got := (&state.Worker{Lease: state.Lease{State: c.lease}, Mode: c.mode}).Unavailable(); got != c.want {
			t.Errorf("%s and %s: the worker is unavailable: %t; want the opposite", c.lease, c.mode, got)
		}
	}
}

// A worker gets tasks of runs without a pin while it is live and active, and has free slots.
func TestWorkersForUnpinnedRuns(t *testing.T) {
	playWithRestores(t, "workflow w NONE a\nworkflow b NONE a:slots=2\nworker one 2 w b", []scenario{
		{"live and active", "trigger r w\n? r.a => ASSIGNED attempt=0 on one LEAST_LOADED\n? slots one => default 1 of 2"},
		{"suspect", "detach one\ntrigger r w\n? r.a => QUEUED attempt=0\nattach one\n? r.a => ASSIGNED..."},
		{"paused", "pause one\ntrigger r w\n? r.a => QUEUED attempt=0\nresume one\n? r.a => ASSIGNED..."},
		{"with one unit free of two", "trigger s w\ntrigger r w\n? r.a => ASSIGNED...\n? slots one => default 2 of 2"},
		{"with fewer free than it takes", "trigger s w\ntrigger r b\n? r.a => QUEUED attempt=0\ncomplete s.a\n? r.a => ASSIGNED...\n? slots one => default 2 of 2\ncomplete r.a\n? slots one => default 0 of 2"},
		{"the least loaded", "worker two 4 w\ntrigger p w\ntrigger q w\ntrigger r w\n? p.a => ASSIGNED attempt=0 on one...\n? q.a => ASSIGNED attempt=0 on two...\n? r.a => ASSIGNED attempt=0 on two..."},
	})
}

// requireAllFieldsSet fails the test if a field is zero in all samples, because the test would then show nothing about
// the field.
func requireAllFieldsSet(t *testing.T, samples ...any) {
	t.Helper()
	typ := reflect.TypeOf(samples[0])
	for _, f := range reflect.VisibleFields(typ) {
		set := !f.IsExported()
		for _, s := range samples {
			set = set || !reflect.ValueOf(s).FieldByIndex(f.Index).IsZero()
		}
		if !set {
			t.Errorf("no sample has a value for %s.%s", typ, f.Name)
		}
	}
}

func TestWorkerSurvivesRestore(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.advance(1e9)
	first := registration(p)
	first.Companion = true
	p.registerWorker(first)
	p.playLines("workflow w HARD a", "attach one")
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: putDefinition(p.testCluster, &limpetv1.WorkflowDefinition{
		Name: "cpu", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a", Slots: []*limpetv1.SlotRequest{{Type: "cpu", Units: 1}}}},
	}).GetPutWorkflow()}})
	p.playLines("trigger r cpu", "trigger s cpu", "lose one", "attach one", "lose one", "attach one", "lose one", "attach one", "pause one", "own-mode one DRAINING",
		"worker two 1 w", "trigger q w desired=two", "drain two 10s", "worker three 1 w", "drain three",
		"register four 1 w identity=i generation=g", "register five 1 w identity=i generation=h", "worker six 1 w")
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{
		WorkerId: p.id("six"), Session: string(p.worker("six").Lease.Session), Reason: "it broke", Why: fsm.ReasonToProto(cause.Quote("it broke")),
	}}})
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
		WorkerId: p.id("two"), Node: "node", Session: "steps", Steps: true,
	}}})
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{
		WorkerId: p.id("two"), Session: "steps", Steps: true,
	}}})
	requireAllFieldsSet(t, p.worker("two").Steps)
	p.playLines("register seven 1 w identity=j incarnation=1", "worker seven 1 w identity=j incarnation=2", "drain-keys seven KEEP")
	p.playLines("workflow k NONE a", "worker eight 1 k keys.c=free=gone", "trigger keyed k sticky=c/1 release", "drain eight", "complete keyed.a")
	p.playLines("workflow m NONE a", "worker nine 1 m class.m=2,no-evict,keeps disk-id=a", "trigger kept m sticky=m/1", "drain nine 1m")
	p.playLines("disk-space nine BYTES")
	failing := &scenarioPlayer{testCluster: newTestCluster(t)}
	failing.advance(1e9)
	failing.playLines(strings.FieldsFunc(goodAndBad+onlyOn("good", forEachKey(failsAlone, "a", "b", "c")), func(r rune) bool { return r == '\n' })...)
	requireAllFieldsSet(t, *failing.worker("bad").LoadFailuresOf("c"))
	verifyReplay(t, failing.testCluster)
	requireAllFieldsSet(t, *failing.worker("bad"), *p.worker("nine"), *p.worker("eight"), *p.worker("one"), *p.worker("two"), *p.worker("three"), *p.worker("seven"))
	worded := &scenarioPlayer{testCluster: newTestClusterAt(t, state.FirstLevel)} // a cluster at the first level, because only there a lease contains a sentence
	worded.advance(1e9)
	worded.playLines("worker one 1 w")
	worded.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{
		WorkerId: worded.id("one"), Session: string(worded.worker("one").Lease.Session), Reason: "it broke",
	}}})
	backup := fsm.Fork(p.m.View())
	backup.ContinueAfterRestore(fsm.RestoreOptions{Era: 1})
	requireAllFieldsSet(t, backup.View().MustWorker(p.worker("seven").ID).Lease, p.worker("one").Lease, p.worker("three").Lease, p.worker("four").Lease, p.worker("six").Lease, worded.worker("one").Lease)
	verifyReplay(t, p.testCluster) // compares all fields with the live state
	verifyReplay(t, worded.testCluster)
}
