package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// An operator has paused or drained a worker, but a node with an outdated state forwards a mode that the worker
// requests for itself. Then the machine accepts only a mode that is stricter than the mode of the operator.
func TestWorkerCannotOverrideOperatorMode(t *testing.T) {
	const (
		active   = limpetv1.WorkerMode_WORKER_MODE_ACTIVE
		paused   = limpetv1.WorkerMode_WORKER_MODE_PAUSED
		draining = limpetv1.WorkerMode_WORKER_MODE_DRAINING
	)
	for _, c := range []struct {
		operator, worker limpetv1.WorkerMode
		refused          bool
	}{
		{paused, active, true},
		{draining, active, true},
		{draining, paused, true},
		{paused, draining, false},
		{active, paused, false},
		{active, active, false},
	} {
		b := newTestCluster(t)
		id := b.nextID()
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: testTenant, WorkerId: id, Name: "w", Actions: []string{"a:b"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}}})
		ask := func(mode limpetv1.WorkerMode, own bool) fsm.Result {
			return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
				TenantId: testTenant, WorkerId: id, Mode: mode, ByWorker: own,
			}}})
		}
		if r := ask(c.operator, false); r.Refusal != nil {
			t.Fatal(r.Refusal)
		}
		before, _ := b.m.Peek().Worker(state.WorkerID(id))
		r := ask(c.worker, true)
		after, _ := b.m.Peek().Worker(state.WorkerID(id))
		if (r.Refusal != nil) != c.refused || c.refused && after.Mode != before.Mode {
			t.Errorf("operator %v, worker %v: refusal %v, mode %v; want the result of the test case", c.operator, c.worker, r.Refusal, after.Mode)
		}
	}
}

func setModeCommand(m limpetv1.WorkerMode) func(p *scenarioPlayer) fsm.Command {
	return func(p *scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: testTenant, WorkerId: p.id("one"), Mode: m, Deadline: 1, Actor: "ops", Reason: "maintenance",
		}}}
	}
}

func TestInvalidModeIsRefused(t *testing.T) {
	expectRefusals(t, "workflow w HARD a\nworker one 1 incarnation=p1 w\ntrigger r w", setModeCommand(limpetv1.WorkerMode_WORKER_MODE_DRAINING), []refusalCase{
		{"unknown worker", "", func(c fsm.Command) { c.GetSetWorkerMode().WorkerId = "x" }, `NOT_FOUND worker_id "x": WORKER_UNKNOWN`},
		{"negative mode", "", func(c fsm.Command) { c.GetSetWorkerMode().Mode = -1 }, `INVALID mode "-1": WORKER_MODE_UNKNOWN`},
		{"mode after the last one", "", func(c fsm.Command) { c.GetSetWorkerMode().Mode = 3 }, `INVALID mode "3": WORKER_MODE_UNKNOWN`},
		{"mode that overflows a byte", "", func(c fsm.Command) { c.GetSetWorkerMode().Mode = 256 }, `INVALID mode "256": WORKER_MODE_UNKNOWN`},
		{"negative deadline", "", func(c fsm.Command) { c.GetSetWorkerMode().Deadline = -1 }, `INVALID deadline "-1ns": MUST_NOT_BE_NEGATIVE/DEADLINE`},
		{"by another process", "", func(c fsm.Command) { c.GetSetWorkerMode().ByWorker, c.GetSetWorkerMode().Incarnation = true, "p2" }, `FENCED worker_id "one": PROCESS_REPLACED`},
		{"by a process without an incarnation", "", func(c fsm.Command) { c.GetSetWorkerMode().ByWorker = true }, `DENIED worker_id "one": NOT_THE_WORKER`},
		{"by an operator, for another process", "", func(c fsm.Command) { c.GetSetWorkerMode().Incarnation = "p2" }, `FENCED worker_id "one": PROCESS_REPLACED`},
		{"by the worker, against the operator", "pause one", func(c fsm.Command) {
			c.GetSetWorkerMode().ByWorker, c.GetSetWorkerMode().Incarnation, c.GetSetWorkerMode().Mode = true, "p1", 0
		}, `CONFLICT mode "active": OPERATOR_SET_MODE(paused)`},
	})
}

func TestOperatorModesAreAudited(t *testing.T) {
	playWithRestores(t, "workflow w HARD a\nworker one 1 w\ntrigger r w", []scenario{
		{"each change", "pause one\ndrain one\nresume one\n? audit => limpet worker resume one draining->active ; limpet worker drain one paused->draining ; limpet worker pause one active->paused..."},
		{"not a repeated change", "pause one\npause one\n? audit => limpet worker pause one active->paused..."},
		{"not a change by the worker", "own-mode one PAUSED\n? audit =>"},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a", "worker one 1 w", "trigger r w")
	p.apply(setModeCommand(limpetv1.WorkerMode_WORKER_MODE_PAUSED)(p))
	if got := p.answerQuery([]string{"audit"}); got != "ops worker pause one active->paused maintenance" || p.answerQuery([]string{"woken"}) != "worker one" {
		t.Errorf("the audit has %q, and the entry has woken %q; want the operator's pause, and worker one", got, p.answerQuery([]string{"woken"}))
	}
	if at := p.worker("one").DrainBy; at != 0 {
		t.Errorf("a pause has the deadline %s, want none", time.Duration(at))
	}
}

// A mode that a worker's process has set, such as paused, ends with the process. A mode that an operator has set also
// applies to the worker's next process, except a drain that was completed or during which the worker unsubscribed.
func TestModeOfProcessAndOperator(t *testing.T) {
	next := "\nlose one\nregister one 1 identity=i incarnation=p2 w\nattach one\n"
	playWithRestores(t, "workflow w HARD a\nworker one 1 identity=i incarnation=p1 w\ntrigger r w", []scenario{
		{"set by the process", "own-mode one PAUSED\n? worker one => live epoch=1 paused" + next + "? worker one => live epoch=2 active"},
		{"set by the operator", "pause one" + next + "? worker one => live epoch=2 paused"},
		{"paused by the operator and the process", "pause one\nown-mode one PAUSED" + next + "? worker one => live epoch=2 paused"},
		{"drained by the operator and the process", "drain one\nown-mode one DRAINING" + next + "? worker one => live epoch=2 draining"},
		{"paused by the process and the operator", "own-mode one PAUSED\npause one" + next + "? worker one => live epoch=2 paused"},
		{"paused by the operator, drained by the process", "pause one\nown-mode one DRAINING" + next + "? worker one => live epoch=2 paused"},
		{"paused and drained by the process", "own-mode one PAUSED\nown-mode one DRAINING" + next + "? worker one => live epoch=2 active"},
		{"paused by the operator, drained twice by the process", "pause one\nown-mode one DRAINING\nown-mode one DRAINING" + next + "? worker one => live epoch=2 paused"},
		{"drained and activated by the process", "own-mode one DRAINING\nown-mode one ACTIVE\n? worker one => live epoch=1 active"},
		{"drained by the process, activated by the operator", "own-mode one DRAINING\nresume one\n? worker one => live epoch=1 active" + next + "? worker one => live epoch=2 active"},
	})
}

func TestDrainDeadline(t *testing.T) {
	given := "workflow w HARD a:timeout=1h\nworker one 1 w\ntrigger r w\nstart r.a\n"
	playWithRestores(t, given, []scenario{
		{"none", "drain one\n? drain one => drained=false deadline=-1ns eta=1h0m0s run:r.a"},
		{"one", "drain one 10s\nsleep 3s\n? drain one => drained=false deadline=7s eta=7s run:r.a"},
		{"an earlier one", "drain one 10s\ndrain one 5s\n? drain one => drained=false deadline=5s..."},
		{"a later one", "drain one 10s\ndrain one 15s\n? drain one => drained=false deadline=10s..."},
		{"none after one", "drain one 10s\ndrain one\n? drain one => drained=false deadline=10s..."},
		{"of an earlier drain", "drain one 10s\nresume one\ndrain one\n? drain one => drained=false deadline=-1ns..."},
		{"of a pause", "drain one 10s\npause one\n? drain one => drained=false deadline=-1ns..."},
		{"when the worker is lost before", "drain one 10s\nlose one\nsleep 10s\n? worker one => lost epoch=1 draining drained\n? lease one => lost since 0s on \"node-1\": NONE (silence)"},
		{"when it passes", "drain one 10s\nsleep 10s\n? lease one => lost since 10s on \"node-1\": DRAIN_DEADLINE (DRAIN_DEADLINE)\n? r.a => QUEUED attempt=1"},
		{"after which there is none", "drain one 10s\nsleep 10s\ndrain one 5s\n? drain one => drained=true deadline=-1ns eta=0s"},
		{"for runs that do not wait", "on-lost w fail\ndrain one 10s\nsleep 10s\n? r.a => FAILED attempt=1"},
	})
}

func TestDrainEndsAfterLastRun(t *testing.T) {
	playWithRestores(t, "workflow h HARD a b<a\nworkflow s SOFT a b<a\nworker one 2 h s", []scenario{
		{"at once", "drain one\n? worker one => lost epoch=1 draining drained\n? lease one => lost since 0s on \"node-1\": DRAINED (DRAINED)"},
		{"with its last task", "trigger r s\ndrain one\n? worker one => live epoch=1 draining\ncomplete r.a\n? worker one => lost epoch=1 draining drained\n? r.b => QUEUED attempt=0"},
		{"with the last run that is pinned to it", "trigger r h\ndrain one\ncomplete r.a\n? r.b => ASSIGNED attempt=0 on one PINNED\ncomplete r.b\n? worker one => lost epoch=1 draining drained"},
		{"not while one of two runs is left", "trigger r s\ntrigger q h\ndrain one\ncomplete r.a\ncomplete q.a\n? worker one => live epoch=1 draining\ncancel q\n? worker one => lost epoch=1 draining drained"},
		{"a drained worker may come back, but gets no tasks", "drain one\nattach one\n? worker one => live epoch=2 draining drained\ntrigger r s\n? r.a => QUEUED attempt=0\nresume one\n? r.a => ASSIGNED..."},
		{"not of one that is active", "trigger r s\ncomplete r.a\ncomplete r.b\n? worker one => live epoch=1 active"},
		{"not of one that is paused", "pause one\n? worker one => live epoch=1 paused"},
	})
}

// A queued task run may exist for longer than its last worker, because lost workers are removed from the state.
func TestTaskRunOfForgottenWorker(t *testing.T) {
	playWithRestores(t, "workflow w NONE a:schedule=9h;retries=1\nworker one 1 w\ntrigger r w\nlose one\nsleep 1h", []scenario{
		{"the task is cancelled", "cancel r\n? r => CANCELLED"},
		{"another worker runs the task", "worker two 1 w\n? r.a => ASSIGNED attempt=1 on two LEAST_LOADED\ncomplete r.a\n? r => COMPLETED"},
	})
}

// The progress of a drain names the unfinished runs, and the latest time at which they end.
func TestDrainBlockers(t *testing.T) {
	given := "workflow h HARD a:timeout=20s b<a:timeout=20s\nworkflow n NONE a:timeout=40s\nworker one 9 h n\nworker two 9 n\npause two\n"
	playWithRestores(t, given, []scenario{
		{"a task that runs", "trigger r n\nstart r.a\nsleep 10s\ndrain one\n? drain one => drained=false deadline=-1ns eta=30s run:r.a"},
		{"one that has not begun", "trigger r n\ndrain one\n? drain one => drained=false deadline=-1ns eta=-1ns run:r.a"},
		{"the later of two", "trigger r n\ntrigger q n\nstart r.a\nsleep 10s\nstart q.a\ndrain one\n? drain one => drained=false deadline=-1ns eta=40s..."},
		{"one that has not begun, and one that runs", "trigger r n\ntrigger q n\nstart q.a\ndrain one\n? drain one => drained=false deadline=-1ns eta=-1ns..."},
		{"one that runs, and one that has not begun", "trigger r n\ntrigger q n\nstart r.a\ndrain one\n? drain one => drained=false deadline=-1ns eta=-1ns..."},
		{"the earlier of two last", "trigger r n\ntrigger q n\nstart q.a\nsleep 10s\nstart r.a\ndrain one\n? drain one => drained=false deadline=-1ns eta=40s..."},
		{"a run that goes on there", "trigger r h\nstart r.a\ndrain one\n? drain one => drained=false deadline=-1ns eta=-1ns run:r.a"},
		{"a run at its last task", "trigger r h\ncomplete r.a\nstart r.b\ndrain one\n? drain one => drained=false deadline=-1ns eta=20s run:r.b"},
		{"a run that waits", "detach one\ntrigger r h desired=one\ndrain one\n? drain one => drained=false deadline=-1ns eta=-1ns run:r"},
		{"an end before the deadline", "trigger r n\nstart r.a\ndrain one 1h\n? drain one => drained=false deadline=1h0m0s eta=40s run:r.a"},
		{"a run that waits for a lost worker", "trigger r h\ndrain one\nlose one\n? drain one => drained=false...run:r"},
		{"nothing, of a lost worker", "trigger r n\ndrain one\nlose one\n? drain one => drained=true deadline=-1ns eta=0s"},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(given + "trigger r1 n\ntrigger r2 n\ntrigger r3 n\ndrain one")
	for _, limit := range []int{0, 2, 3, 9} {
		if got := len(fsm.DrainOf(p.m.View(), p.worker("one"), limit).Blockers); got != min(limit, 3) {
			t.Errorf("with 3 blockers and the limit %d, the drain lists %d", limit, got)
		}
	}
}

// If a worker loses its lease several times, the scheduler uses it only as the last choice for 5 s. This time doubles
// with each further loss, up to 2 minutes.
func TestQuietPeriodGrowsWithLeaseLosses(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 1 w")
	first := []time.Duration{0, 0, 5e9, 10e9, 20e9, 40e9, 80e9}
	for i := range 70 {
		want := 120 * time.Second
		if i < len(first) {
			want = first[i]
		}
		p.playLines("lose one", "attach one")
		got := time.Duration(0)
		if at := p.worker("one").QuietUntil; at != 0 {
			got = at.Sub(p.now)
		}
		if got != want {
			t.Errorf("after loss %d the worker is quiet for %s, want %s", i+1, got, want)
		}
		p.advance(time.Second)
	}
}

func TestDrainOfQuietWorker(t *testing.T) {
	flaps := "lose one\nattach one\nlose one\nattach one\nlose one\nattach one\n"
	playWithRestores(t, "workflow w HARD a:timeout=1h\nworker one 1 w\n"+flaps+"trigger r w\nstart r.a", []scenario{
		{"the deadline is before the end of the quiet time", "drain one 2s\nsleep 2s\n? worker one => lost epoch=4 draining drained quiet\nsleep 3s\n? worker one => lost epoch=4 draining drained"},
		{"the deadline is after the end of the quiet time", "drain one 8s\nsleep 5s\n? worker one => live epoch=4 draining\nsleep 3s\n? worker one => lost epoch=4 draining drained"},
		{"without a deadline", "drain one\n? worker one => live epoch=4 draining quiet\nsleep 5s\n? worker one => live epoch=4 draining"},
		{"the deadline is at the end of the quiet time", "drain one 5s\nsleep 5s\n? worker one => lost epoch=4 draining drained"},
	})
}

// If the drains of very many workers have the same deadline, several log entries end them.
func TestDrainDeadlinesPerEntryAreLimited(t *testing.T) {
	const workers = 300
	b := newTestCluster(t)
	b.apply(generate(workers, func(int) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: testTenant, WorkerId: b.nextID(), Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}}}
	})...)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a"}})
	var all []fsm.Command
	for w := range b.m.View().Workers() { // each worker has a run that waits for it
		all = append(all, triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", DesiredWorker: string(w.ID)}),
			&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
				TenantId: testTenant, WorkerId: string(w.ID), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Deadline: 1e9,
			}}})
	}
	b.apply(all...)
	b.now = 1e9
	for entry, want := range []int{fsm.MaxTimers, workers, workers} {
		b.apply()
		drained := 0
		for w := range b.m.View().Workers() {
			if w.Drained {
				drained++
			}
		}
		if drained != want {
			t.Errorf("after entry %d %d workers have drained, want %d", entry, drained, want)
		}
	}
}

// A drain ends as soon as the last task run leaves the worker, and not at the end of the command. Released logs depend
// on this, but simulated scenarios hardly ever show the difference.
func TestReplayThatCompletesDrainRemovesPin(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(`
		workflow w SOFT a
		worker one 1 w
		trigger r w
		worker two 1 w
		drain one
		replay r
		? r.a => ASSIGNED attempt=1 on two LEAST_LOADED
		? pin r => SOFT two (pinned anew) moves=1 overflows=0
	`)
}
