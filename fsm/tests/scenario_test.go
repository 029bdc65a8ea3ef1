package fsm_test

import (
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// deadlineCase describes a change that happens at a certain time, without a command.
type deadlineCase struct {
	name string
	// arrange applies the commands that lead to the change, and returns the time that is left until the change.
	arrange      func(p *scenarioPlayer) time.Duration
	query        string // a query; see TestScenarioFiles
	answerBefore string
	answerAfter  string
}

// advanceUntilJustBefore advances the cluster time to the last instant before the end of a wait. After it,
// advanceToWaitEnd advances the time to the end of the wait.
func (b *testCluster) advanceUntilJustBefore(wait time.Duration) { b.t.Helper(); b.advance(wait - 1) }

func (b *testCluster) advanceToWaitEnd() { b.t.Helper(); b.advance(1) }

// playLines runs commands in the format of the files in testdata/promise; see TestScenarioFiles.
func (p *scenarioPlayer) playLines(lines ...string) {
	p.t.Helper()
	for _, l := range lines {
		f := strings.Fields(l)
		p.play(f[0], f[1:])
	}
}

// scenario is a named script in the format of the files in testdata/promise; see TestScenarioFiles.
type scenario struct{ name, text string }

// playScenarios plays each scenario on its own machine. Then it applies the recorded log to other machines, some of
// which are restored from snapshots, and compares them.
func playScenarios(t *testing.T, scenarios []scenario) {
	t.Helper()
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(s.text)
			verifyReplay(t, p.testCluster)
		})
	}
}

func (p *scenarioPlayer) playText(text string) {
	p.t.Helper()
	for line := range strings.Lines(text) {
		cmd, want, _ := strings.Cut(strings.TrimSpace(line), " =>")
		if question, ok := strings.CutPrefix(cmd, "? "); !ok && cmd != "" {
			p.playLines(cmd)
		} else if ok {
			if got := p.answerQuery(strings.Fields(question)); !matches(strings.TrimRight(got, " "), strings.TrimSpace(want)) {
				p.t.Errorf("%s\n  got  %s\n  want %s", cmd, got, want)
			}
		}
	}
}

func checkDeadlines(t *testing.T, cases []deadlineCase) {
	t.Helper()
	for _, m := range cases {
		t.Run(m.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			wait := m.arrange(p)
			p.advanceUntilJustBefore(wait)
			if got := p.answerQuery(strings.Fields(m.query)); !matches(got, m.answerBefore) {
				t.Errorf("just before %s: %s is %s, want %s", wait, m.query, got, m.answerBefore)
			}
			p.advanceToWaitEnd()
			if got := p.answerQuery(strings.Fields(m.query)); !matches(got, m.answerAfter) {
				t.Errorf("after %s: %s is %s, want %s", wait, m.query, got, m.answerAfter)
			}
			verifyReplay(t, p.testCluster)
		})
	}
}

// arrangeWithCommands returns a function for deadlineCase.arrange that runs the given commands and returns wait.
func arrangeWithCommands(wait time.Duration, lines ...string) func(*scenarioPlayer) time.Duration {
	return func(p *scenarioPlayer) time.Duration {
		p.t.Helper()
		p.playLines(lines...)
		return wait
	}
}

// No wait ends early or late. The test checks each wait on both sides of its end, also after it was restarted or
// extended.
func TestTaskRunTimers(t *testing.T) {
	const s = time.Second
	flow := "workflow w NONE a:timeout=10s;schedule=20s;retries=3;backoff=2"
	soft := []string{"workflow long NONE x:timeout=1h", "workflow w SOFT a b<a", "worker one 1 long w", "trigger q long", "start q.x", "worker two 1 w"}
	checkDeadlines(t, []deadlineCase{
		{"delivery", arrangeWithCommands(30*s, flow, "worker one 1 w", "trigger r w"), "r.a", "ASSIGNED attempt=0...", "ASSIGNED attempt=1..."},
		{"execution", arrangeWithCommands(10*s, flow, "worker one 1 w", "trigger r w", "sleep 3s", "start r.a"), "r.a", "RUNNING attempt=0...", "BACKOFF attempt=1"},
		{"execution, by default", arrangeWithCommands(60*s, "workflow w NONE a", "worker one 1 w", "trigger r w", "start r.a"), "r.a", "RUNNING attempt=0...", "FAILED attempt=0"},
		{"execution, refreshed", arrangeWithCommands(22*s, flow, "worker one 1 w", "trigger r w", "start r.a", "sleep 3s", "refresh r.a 15s"), "r.a", "RUNNING attempt=0...", "BACKOFF attempt=1"},
		{"execution, refreshed twice", arrangeWithCommands(13*s, flow, "worker one 1 w", "trigger r w", "start r.a", "sleep 3s", "refresh r.a 5s", "sleep 4s", "refresh r.a 5s"), "r.a", "RUNNING attempt=0...", "BACKOFF attempt=1"},
		{"execution, refreshed before the start", arrangeWithCommands(15*s, flow, "worker one 1 w", "trigger r w", "sleep 3s", "refresh r.a 5s"), "r.a", "RUNNING attempt=0...", "BACKOFF attempt=1"},
		{"execution of the next attempt", arrangeWithCommands(10*s, flow, "worker one 1 w", "trigger r w", "start r.a", "refresh r.a 1h", "fail r.a", "sleep 5s", "start r.a"), "r.a", "RUNNING attempt=1...", "BACKOFF attempt=2"},
		{"backoff", arrangeWithCommands(2*s, flow, "worker one 1 w", "trigger r w", "fail r.a"), "r.a", "BACKOFF attempt=1", "ASSIGNED attempt=1..."},
		{"second backoff", arrangeWithCommands(4*s, flow, "worker one 1 w", "trigger r w", "fail r.a", "sleep 2s", "fail r.a"), "r.a", "BACKOFF attempt=2", "ASSIGNED attempt=2..."},
		{"third backoff", arrangeWithCommands(8*s, flow, "worker one 1 w", "trigger r w", "fail r.a", "sleep 2s", "fail r.a", "sleep 4s", "fail r.a"), "r.a", "BACKOFF attempt=3", "ASSIGNED attempt=3..."},
		{"a taken back attempt does not count for the backoff", arrangeWithCommands(2*s, flow, "worker one 1 w", "trigger r w", "sleep 30s", "fail r.a"), "r.a", "BACKOFF attempt=2", "ASSIGNED attempt=2..."},
		{"schedule", arrangeWithCommands(20*s, flow, "trigger r w"), "r.a", "QUEUED attempt=0", "FAILED attempt=0"},
		{"schedule, by default", arrangeWithCommands(5*time.Minute, "workflow w NONE a", "trigger r w"), "r.a", "QUEUED attempt=0", "FAILED attempt=0"},
		{"schedule of a later task", arrangeWithCommands(20*s, "workflow w NONE a b<a:schedule=20s", "worker one 1 w", "trigger r w", "sleep 7s", "pause one", "complete r.a"), "r.b", "QUEUED attempt=0", "FAILED attempt=0"},
		{"schedule, restarted by a loss", arrangeWithCommands(20*s, flow, "worker one 1 w", "trigger r w", "sleep 7s", "lose one"), "r.a", "QUEUED attempt=1", "FAILED attempt=1"},
		{"patience", arrangeWithCommands(500*time.Millisecond, append(soft, "trigger r w desired=one")...), "r.a", "QUEUED attempt=0", "ASSIGNED attempt=0 on two OVERFLOW"},
		{
			"patience, restarted by a move", arrangeWithCommands(500*time.Millisecond, append(soft,
				"pause two", "worker three 1 long", "worker four 1 long w", "trigger p long", "trigger o long", "trigger r w desired=one", "sleep 400ms", "move r four", "resume two")...),
			"r.a", "QUEUED attempt=0", "ASSIGNED attempt=0 on two OVERFLOW",
		},
		{"a sleep", arrangeWithCommands(5*s, "workflow w NONE a b<a:wait=sleep/5s&sleep/3s", "worker one 1 w", "trigger r w", "sleep 2s", "complete r.a"), "r.b", "BLOCKED attempt=0", "ASSIGNED attempt=0..."},
		{"the first of two sleeps", arrangeWithCommands(3*s, "workflow w NONE a b<a:wait=sleep/5s|sleep/3s", "worker one 1 w", "trigger r w", "sleep 2s", "complete r.a"), "r.b", "BLOCKED attempt=0", "ASSIGNED attempt=0..."},
	})
}

func TestWorkerTimers(t *testing.T) {
	const s = time.Second
	flap := func(more ...string) []string {
		return append([]string{"workflow w NONE a", "worker one 1 w", "lose one", "attach one", "lose one", "attach one", "lose one", "attach one"}, more...)
	}
	checkDeadlines(t, []deadlineCase{
		{"drain", arrangeWithCommands(10*s, "workflow w HARD a", "worker one 1 w", "trigger r w", "start r.a", "drain one 10s"), "worker one", "live epoch=1 draining", "lost epoch=1 draining drained"},
		{"drain, repeated with an earlier deadline", arrangeWithCommands(4*s, "workflow w HARD a", "worker one 1 w", "trigger r w", "start r.a", "drain one 10s", "sleep 3s", "drain one 4s"), "worker one", "live epoch=1 draining", "lost epoch=1 draining drained"},
		{"drain, repeated with a later deadline", arrangeWithCommands(7*s, "workflow w HARD a", "worker one 1 w", "trigger r w", "start r.a", "drain one 10s", "sleep 3s", "drain one 9s"), "worker one", "live epoch=1 draining", "lost epoch=1 draining drained"},
		{"quiet", arrangeWithCommands(5*s, flap()...), "worker one", "live epoch=4 active quiet", "live epoch=4 active"},
		{"quiet for longer", arrangeWithCommands(10*s, flap("sleep 2s", "lose one", "attach one")...), "worker one", "live epoch=5 active quiet", "live epoch=5 active"},
	})
	// The loss of a lease counts if at most ten minutes have passed since the loss before it. The time since the first
	// loss doesn't matter.
	slow := &scenarioPlayer{testCluster: newTestCluster(t)}
	slow.playLines("workflow w NONE a", "worker one 1 w")
	for range 3 {
		slow.advance(6 * time.Minute)
		slow.playLines("lose one", "attach one")
	}
	if got := slow.answerQuery([]string{"worker", "one"}); got != "live epoch=4 active quiet" {
		t.Errorf("after three losses, six minutes apart, the worker is %s, want it live and quiet", got)
	}
	// More than ten minutes after the last loss, the count starts again.
	for _, c := range []struct {
		wait time.Duration
		want string
	}{{10 * time.Minute, "live epoch=5 active quiet"}, {10*time.Minute + 1, "live epoch=5 active"}} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines(flap()...)
		p.advance(c.wait)
		p.playLines("lose one", "attach one")
		if got := p.answerQuery([]string{"worker", "one"}); got != c.want {
			t.Errorf("after another loss %s later the worker is %s, want %s", c.wait, got, c.want)
		}
	}
}

// Old objects are removed when their time is over, and not earlier.
func TestOldObjectsAreRemovedOnTime(t *testing.T) {
	forget := func(age time.Duration, runs int32) fsm.Command {
		return settingsCommand(&limpetv1.Settings{RetentionAge: int64(age), RetentionRuns: runs})
	}
	known := func(p *scenarioPlayer, worker string) bool {
		_, ok := p.m.Peek().Worker(state.WorkerID(p.id(worker)))
		return ok
	}
	act := &limpetv1.Command{RequestId: []byte("once"), Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{TenantId: testTenant, Actor: "ops", Action: "look"}}}
	run := func(p *scenarioPlayer) bool { return p.answerQuery([]string{"r"}) != "none" }
	ended := []string{"workflow w NONE a", "worker one 1 w", "trigger r w", "sleep 7s", "complete r.a"}
	for _, c := range []struct {
		name string
		wait time.Duration
		play func(p *scenarioPlayer)
		kept func(p *scenarioPlayer) bool
	}{
		{"a run", 10 * time.Minute, func(p *scenarioPlayer) { p.playLines(ended...) }, run},
		{"a run with a shorter retention age", time.Minute, func(p *scenarioPlayer) { p.apply(forget(time.Minute, 0)); p.playLines(ended...) }, run},
		{"a run beyond the number to keep", 15 * time.Second, func(p *scenarioPlayer) {
			p.apply(forget(time.Hour, 1))
			p.playLines(append(ended, "trigger s w", "complete s.a")...)
		}, run},
		{"a request", 2 * time.Minute, func(p *scenarioPlayer) { p.apply(act) }, func(p *scenarioPlayer) bool { return fsm.WasApplied(p.m.Peek(), act) }},
		{"a lost worker", time.Hour, func(p *scenarioPlayer) { p.playLines("workflow w NONE a", "worker one 1 w", "sleep 3s", "lose one") }, func(p *scenarioPlayer) bool { return known(p, "one") }},
		{"a lost worker with an identity", 7 * 24 * time.Hour, func(p *scenarioPlayer) {
			p.playLines("workflow w NONE a", "worker one 1 w identity=i", "sleep 3s", "lose one")
		}, func(p *scenarioPlayer) bool { return known(p, "one") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			c.play(p)
			p.advanceUntilJustBefore(c.wait)
			if !c.kept(p) {
				t.Errorf("the object is removed before %s", c.wait)
			}
			p.advanceToWaitEnd()
			if c.kept(p) {
				t.Errorf("the object still exists after %s", c.wait)
			}
		})
	}
}
