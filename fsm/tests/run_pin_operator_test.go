package fsm_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// releasePin returns a command that releases the pin of run r.
func releasePin(p *scenarioPlayer) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{ReleasePin: &limpetv1.ReleasePin{
		TenantId: testTenant, RunId: p.id("r"), Reason: "its state is gone", Actor: "ops",
	}}}
}

func movePin(to string) func(p *scenarioPlayer) fsm.Command {
	return func(p *scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_MovePin{MovePin: &limpetv1.MovePin{
			TenantId: testTenant, RunId: p.id("r"), WorkerId: p.id(to), Reason: "maintenance", Actor: "ops",
		}}}
	}
}

const twoWorkersScript = `

	workflow w HARD a b<a
	workflow n NONE a
	worker one 1 w n
	worker two 1 w n
	detach one
	trigger r w desired=one`

func TestReleasePinRefusals(t *testing.T) {
	expectRefusals(t, twoWorkersScript, releasePin, []refusalCase{
		{"unknown run", "", func(c fsm.Command) { c.GetReleasePin().RunId = "x" }, `NOT_FOUND run_id "x": RUN_UNKNOWN`},
		{"run of another tenant", "", func(c fsm.Command) { c.GetReleasePin().TenantId = "x" }, `NOT_FOUND run_id "r": RUN_UNKNOWN`},
		{"without a reason", "", func(c fsm.Command) { c.GetReleasePin().Reason = "" }, `INVALID reason "": MUST_NOT_BE_EMPTY/REASON`},
		{"finished run", "cancel r", nil, `CONFLICT run_id "r": RUN_OVER`},
		{"run with a task on its worker", "attach one", nil, `CONFLICT run_id "r": RUN_AT_WORK(release)`},
		{"run with a task on a suspect worker", "attach one\nstart r.a\ndetach one", nil, `CONFLICT run_id "r": RUN_AT_WORK(release)`},
	})
}

func TestReleasePin(t *testing.T) {
	playWithRestores(t, twoWorkersScript, []scenario{
		{"to a live worker", `
			release r
			? audit => limpet pin release r one-> test
			? pin r => HARD two (pinned anew) moves=1 overflows=0
			? r.a => ASSIGNED attempt=0 on two LEAST_LOADED`},
		{"after each release", `
			release r
			lose two
			attach one
			release r
			? pin r => HARD one (pinned anew) moves=2 overflows=0`},
		{"after moves", `
			pause one
			attach one
			move r two
			lose two
			resume one
			release r
			? pin r => HARD one (pinned anew) moves=2 overflows=0`},
		{"not without a suitable worker", `
			pause two
			release r
			? woken => run r
			? pin r => none
			release r
			? refusal => CONFLICT run_id "r": PIN_MISSING`},
		{"its draining worker is then drained", `
			drain one
			? worker one => suspect epoch=1 draining
			release r
			? worker one => lost epoch=1 draining drained`},
	})
}

func TestMovePinRefusals(t *testing.T) {
	given := twoWorkersScript + "\nworker half 1 w:a\ntrigger f n\ncomplete f.a"
	expectRefusals(t, given, movePin("two"), []refusalCase{
		{"unknown run", "", func(c fsm.Command) { c.GetMovePin().RunId = "x" }, `NOT_FOUND run_id "x": RUN_UNKNOWN`},
		{"without a reason", "", func(c fsm.Command) { c.GetMovePin().Reason = "" }, `INVALID reason "": MUST_NOT_BE_EMPTY/REASON`},
		{"run with a task on its worker", "attach one", nil, `CONFLICT run_id "r": RUN_AT_WORK(move)`},
		{"unknown worker", "", func(c fsm.Command) { c.GetMovePin().WorkerId = "x" }, `NOT_FOUND worker_id "x": WORKER_UNKNOWN`},
		{"worker without a stream", "detach two", nil, `CONFLICT worker_id "two": LEASE_NOT_LIVE/MOVE(suspect)`},
		{"lost worker", "lose two", nil, `CONFLICT worker_id "two": LEASE_NOT_LIVE/MOVE(lost)`},
		{"paused worker", "pause two", nil, `CONFLICT worker_id "two": WORKER_NOT_ACTIVE(paused)`},
		{"draining worker", "trigger g w desired=two\ndrain two", nil, `CONFLICT worker_id "two": WORKER_NOT_ACTIVE(draining)`},
	})
	expectRefusals(t, given, func(p *scenarioPlayer) fsm.Command { return movePin("two")(p) }, []refusalCase{
		{"to one that cannot run all that is left", "worker poor 1 w:a", nil, "none"},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(given + "\nmove r half\n? refusal => CONFLICT worker_id \"half\": WORKER_UNFIT/MOVE[ACTION_MISSING(w:b)]")
	if v := p.m.View(); fsm.CanMoveTo(v, findRunR(p), p.worker("half")) || !fsm.CanMoveTo(v, findRunR(p), p.worker("two")) {
		t.Error("CanTake accepts the worker that cannot run the remaining tasks, or rejects the worker that can")
	}
}

func findRunR(p *scenarioPlayer) *state.Run {
	r, ok := p.m.View().Run(state.RunID(p.id("r")))
	if !ok {
		p.t.Fatal("there is no run")
	}
	return r
}

func TestMovePin(t *testing.T) {
	playWithRestores(t, twoWorkersScript+"\nsleep 1s", []scenario{
		{"at once", `
			move r two
			? audit => ops pin move r one->two maintenance
			? pin r => HARD two (moved by an operator) moves=1 overflows=0
			? r.a => ASSIGNED attempt=0 on two PINNED`},
		{"when there is room", `
			trigger f n
			move r two
			? woken => run r
			? r.a => QUEUED attempt=0
			complete f.a
			? r.a => ASSIGNED attempt=0 on two PINNED`},
		{"after several losses", `
			attach one
			complete r.a
			detach one
			attach one
			? r.b => ASSIGNED attempt=0 on one PINNED
			lose one
			attach one
			lose one
			move r two
			? pin r => HARD two (moved by an operator) moves=1 overflows=0
			? r.b => ASSIGNED attempt=2 on two PINNED`},
		{"its draining worker is then drained", `
			drain one
			move r two
			? worker one => lost epoch=1 draining drained`},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(twoWorkersScript + "\nsleep 1s\ntrigger f n\nmove r two")
	pin, _ := p.m.View().Pin(state.RunID(p.id("r")))
	if pin.From != state.WorkerID(p.id("one")) || pin.Seq != p.last.Seq || pin.Since != 1e9 || pin.Wall != 1e9+1 {
		t.Errorf("the pin is %+v, want it moved from worker one just now", pin)
	}
	if e := p.task("r.a").Past; len(e) != 1 || e[0].Name() != "PIN_MOVED" || p.nameOf(e[0].Worker) != "two" || p.nameOf(e[0].Text) != "one" || len(p.task("r.b").Past) != 0 {
		t.Errorf("the events of the queued task are %+v, and of the blocked task %+v; want PIN_MOVED from one to two for the queued task only", e, p.task("r.b").Past)
	}
	again := p.apply(movePin("two")(p))
	if now, _ := p.m.View().Pin(pin.Run); !again.Ignored || again.IDs[0] != p.id("r") || again.IDs[1] != p.id("two") || now != pin || len(p.m.View().Audits(testTenant, 0)) != 1 {
		t.Errorf("the repeated move returns %+v, and the pin is %+v; want it ignored, and the same pin", again, now)
	}
}
