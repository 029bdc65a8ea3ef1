package fsm_test

import (
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestLimitOnReassignments(t *testing.T) {
	const (
		lose   = "lose one\nattach one\n"
		usedUp = "? r.a => FAILED ...\n? error r.a => REQUEUES/TASK..."
	)
	given := func(workflow string) string { return "workflow w " + workflow + "\nworker one 2 w\ntrigger r w\n" }
	playScenarios(t, []scenario{
		{"0 fails at the first loss, without a retry", given("NONE a:reassignments=0;retries=3 f:onfailure") + "start r.a\n" + lose + usedUp + "\n? r.f => ASSIGNED ..."},
		{"2 allows three attempts", given("NONE a:reassignments=2") + lose + lose + "? r.a => ASSIGNED attempt=2 ...\n" + lose + usedUp},
		{"a task that is not started", given("NONE a:reassignments=0") + "sleep 31s\n" + usedUp},
		{"retries don't count, and don't reset", given("NONE a:reassignments=1;retries=3") + "fail r.a\n" + lose + "fail r.a\n? r.a => ASSIGNED ...\n" + lose + usedUp},
		{"the limit of the cluster applies too", given("NONE a:reassignments=50") + strings.Repeat(lose, 11) + "? r.a => FAILED ..."},
		{"a short break is no loss", given("NONE a:reassignments=0") + "start r.a\ndetach one\nattach one\ncomplete r.a\n? r => COMPLETED"},
		{"a drain lets the task finish", given("NONE a:reassignments=0") + "start r.a\ndrain one\ncomplete r.a\n? r => COMPLETED"},
		{"the deadline of a drain", given("NONE a:reassignments=0") + "start r.a\ndrain one 5s\nsleep 6s\n" + usedUp},
		{"a replay counts anew", given("NONE a:reassignments=1") + lose + lose + "replay r\n" + lose + "? r.a => ASSIGNED ...\n" + lose + usedUp},
		{"it comes before on_lost", given("HARD a:reassignments=0") + "on-lost w repin\nworker two 2 w\nlose one\n" + usedUp},
		{"a queued task loses nothing", given("HARD b a<b:reassignments=0") + "on-lost w repin\nworker two 2 w\nlose one\ncomplete r.b\n? r.a => ASSIGNED attempt=0 on two ..."},
		{"a restart continues the count", given("HARD b a<b:reassignments=1") + `on-lost w restart
			complete r.b
			worker two 2 w
			lose one
			complete r.b
			? r.a => ASSIGNED ... on two ...
			lose two
			` + usedUp},
		{"a parallel task doesn't restart the failed one", given("HARD b a<b:reassignments=0 c<b f:onfailure") + `on-lost w restart
			complete r.b
			worker two 2 w
			lose one
			? r.b => COMPLETED ...
			? error r.c => PIN_LOST...
			? r.f => ASSIGNED attempt=0 on two ...
			` + usedUp},
		{"the next run of a sticky key starts", `workflow w NONE a:reassignments=0
			worker one 1 w
			trigger r w sticky=c/1
			trigger s w sticky=c/1 on-lost=repin
			worker two 1 w
			lose one
			? s.a => ASSIGNED attempt=0 on two ...
			` + usedUp},
		{"a durable task that waits", given("NONE a:durable;reassignments=0") + "wait r.a event/e\nlose one\n" + usedUp},
		{"new steps don't reset", given("NONE a:durable;reassignments=1") + lose + "memo r.a m\n" + lose + usedUp},
		{"an evicted task loses nothing", given("NONE a:durable;reassignments=0") + "wait r.a event/e\nevict r.a\n" + lose + "push e\n? r.a => ASSIGNED attempt=1 ..."},
	})
}

func TestRestoreCountsAsReassignment(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(`workflow w NONE a:reassignments=0 b:reassignments=1
		worker one 2 w
		trigger r w
		restore-backup
		? error r.a => REQUEUES/TASK...
		? r.b => QUEUED ...`)
}

func TestClosedStreamOfStepsCountsAsReassignment(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a:durable;reassignments=1;timeout=1h", "worker one 1 w", "trigger r w")
	setStream := func(session string, isOpen bool) {
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: p.id("one"), Node: "node", Session: session, Steps: true}}})
		if !isOpen {
			p.playLines("start r.a")
			p.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: p.id("one"), Session: session, Steps: true}}})
			p.advance(15 * time.Second)
		}
	}
	setStream("first", false)
	setStream("second", true)
	p.playText("? r.a => ASSIGNED attempt=1 ...")
	setStream("second", false)
	if got := p.task("r.a"); got.Status != state.Failed || got.Why.Code != cause.ReassignmentsUsedUp {
		t.Errorf("got the status %s and the reason %v", got.Status, got.Why)
	}
	verifyReplay(t, p.testCluster)
}
