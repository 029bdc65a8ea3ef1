package fsm_test

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// newPlayerWithAllIndexes returns a machine whose state has entries in every index. The index of held calls needs the
// scenario first, whose log can't be replayed.
func newPlayerWithAllIndexes(t *testing.T, first string) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(first)
	p.playLines(
		"workflow hard HARD a", "workflow soft SOFT x", "workflow free NONE p", "workflow other NONE q", "workflow idle SOFT i", "workflow idle SOFT i j",
		"workflow waits NONE e:wait=event/go f:onfailure", "on-lost hard fail",
		"worker one 1 identity=here hard soft free other", "worker spare 4 no:task", "worker leaving 2 idle",
		"trigger l idle desired=leaving", "drain leaving 1h", "trigger f free", "complete f.p", "trigger r hard", "start r.a",
		"trigger s hard desired=one", "trigger q soft desired=one", "trigger u free", "trigger v free", "trigger w other", "trigger e waits",
		"trigger kid soft parent=r.a key=1", "start kid.x", "trigger later soft parent=r.a key=2",
		"worker gone 1 hard", "lose gone", "workflow still NONE a", "trigger n still", "hold still",
	)
	p.playLines("workflow steps NONE a:durable", "worker waits 4 steps", "trigger durable steps", "wait durable.a event/e", "spawn durable.a child=still", "wait durable.a sleep/1h")
	p.playLines("trigger woken steps", "wait woken.a event/up", "push up")
	p.playLines("push mail scope=s", "wait woken.a earlier/mail/other")
	p.playLines("workflow chat NONE a", "worker keeper 1 chat class.c=1 keys.c=free=forget", "trigger said chat sticky=c/1", "trigger next chat sticky=c/1")
	p.playLines("trigger unfit soft parent=said.a") // its parent has a slot to lend, but on a worker without the action
	p.playLines("workflow c.a NONE a:key=input.key;turns;stored", "import c/2 n=1 timer:due=a/0s timer:later=a/1h", "sleep 1ms")
	p.playLines("workflow c.b NONE b:key=input.key;turns;stored", "worker publisher 1 c.b class.c=1,keep/1h disk-id=a", "delete-key c/gone")
	p.playLines("trigger told c.b sticky=c/3", "step told.b plan 1", "commit told.b n=1 event=1")
	p.playText(`workflow d.a NONE a:key=input.key;space=d;turns
		worker gpu 2 d.a class.d=0,has/gpu/2` + asks("d/loading=2", "d/waiting=1") + "reserve waiting.a gpu")
	p.fillLongQueue()
	p.apply(&limpetv1.Command{RequestId: []byte("remembered"), Remember: true, Kind: putLogs().Kind})
	p.registerWorkflowForEvent("started", "event")
	p.apply(pushEvents(&limpetv1.Event{Id: p.nextID(), Key: "nobody listens"}))
	p.apply(putLogs(), revokeToken(testTenant, p.nextID(), time.Hour), keepToken(p.nextID(), "kept", time.Hour), putSchedules(&limpetv1.ScheduleSpec{Id: p.nextID(), Workflow: "free", Cron: "@daily"}))
	p.trigger(p.runSpecWithCallerKey(p.registerWorkflowWithKeys("keyed", time.Hour, 0), "k", time.Hour))
	p.registerWorkflowWithLimits(oneLimitWorkflow(true, sharedConcurrency(definition.GroupRoundRobin, 1, "'all'")))
	p.applyAll(publishAs("producer", 0, "chat", "hello"))
	once := p.nextID()
	p.apply(putSchedules(&limpetv1.ScheduleSpec{Id: once, Workflow: "free", Due: 1}), fireSchedule(once, 1, 1, 0), putFilter(p.nextID(), "free", "eu", "true", ""))
	return p
}

// fillLongQueue pins so many runs to a worker with one slot that its queue is also grouped by requirements.
func (p *scenarioPlayer) fillLongQueue() {
	p.t.Helper()
	p.playLines("workflow queue HARD a", "worker crowded 1 queue")
	for i := range state.LongQueue + 2 {
		p.playLines(fmt.Sprintf("trigger queued%d queue desired=crowded", i))
	}
}

// Tests of all packages rely on View.Check, so it must report each kind of damaged state.
func TestCheckReportsEachDamage(t *testing.T) {
	v := newPlayerWithAllIndexes(t, twoHeldCalls).m.View()
	if bad := v.Check(); len(bad) > 0 {
		t.Fatalf("without damage: %s", bad)
	}
	for _, name := range indexesWithoutDamage(v) {
		t.Errorf("no test damages the index %s: add a damage, and make Check report it", name)
	}
	for _, d := range damages() {
		t.Run(d.name, func(t *testing.T) {
			said := strings.Join(d.applyTo(v).Check(), "\n")
			what, counted := strings.CutPrefix(d.wantProblem, "#")
			if !counted && !strings.Contains(said, what) {
				t.Errorf("Check reports %q, want %q", said, what)
			}
			if n := regexp.MustCompile(what + ` (\d+)/(\d+)`).FindStringSubmatch(said); counted && (n == nil || n[1] == n[2]) {
				t.Errorf("Check reports %q, want different numbers for %s", said, what)
			}
		})
	}
	if bad := v.Check(); len(bad) > 0 {
		t.Errorf("damage to a copy has changed the original view: %s", bad)
	}
}

// View.Breaches checks only a few task runs in each call. Repeated calls must find every violated invariant.
func TestIncrementalCheckFindsEachBreach(t *testing.T) {
	v := newPlayerWithAllIndexes(t, twoHeldCalls).m.View()
	seen := map[string]bool{}
	for _, d := range damages() {
		damaged := d.applyTo(v)
		whole, end := damaged.Breaches(state.BreachCursor{}, math.MaxInt)
		if end != (state.BreachCursor{}) {
			t.Errorf("%s: a complete check ends at %+v, want the start", d.name, end)
		}
		var workers, runs []state.Breach
		for at, times := (state.BreachCursor{}), 0; times < 100; times++ {
			var found []state.Breach
			found, at = damaged.Breaches(at, 1)
			for _, b := range found {
				if b.Invariant == "I7" {
					runs = append(runs, b)
				} else {
					workers = append(workers, b)
				}
			}
		}
		for _, b := range whole {
			seen[b.Invariant] = true
			if !slices.Contains(workers, b) && !slices.Contains(runs, b) {
				t.Errorf("%s: the incremental check does not find %+v", d.name, b)
			}
		}
	}
	for _, name := range state.Invariants() {
		if !seen[name] {
			t.Errorf("no damage breaks the invariant %s", name)
		}
	}
	if found, _ := v.Breaches(state.BreachCursor{}, math.MaxInt); len(found) > 0 {
		t.Errorf("found breaches without damage: %+v", found)
	}
}

// After a restore, all indexes are complete again, and the machine continues as before.
func TestBusyMachineContinuesAfterRestore(t *testing.T) {
	p := newPlayerWithAllIndexes(t, "")
	verifyReplay(t, p.testCluster)
	p.playLines("complete kid.x", "complete r.a", "sleep 31s", "lose one", "sleep 5m")
	verifyReplay(t, p.testCluster)
}
