package fsm_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestAnAssignmentPinsTheRun(t *testing.T) {
	given := "no-scheduler\nworkflow w SOFT a b\nworkflow h HARD a b\nworkflow fill NONE a\nworker one 1 w h fill\nworker two 9 w h fill\nsleep 1s\n"
	for _, c := range []struct {
		name, play string
		want       state.Pin
		from       string // name of the worker that the run was pinned to before, or empty; to is the name of the present one
		to         string
		moved      bool // whether the latest command has changed the pin
	}{
		{"the first, SOFT", "trigger r w\nassign r.a one", state.Pin{Strategy: definition.StrategySoft, Cause: state.PinFirst}, "", "one", true},
		{"the first, HARD", "trigger r h\nassign r.a one", state.Pin{Strategy: definition.StrategyHard, Cause: state.PinFirst}, "", "one", true},
		{"the second task keeps the pin", "trigger r h\nassign r.a two\nsleep 1s\nassign r.b two", state.Pin{Strategy: definition.StrategyHard, Cause: state.PinFirst}, "", "two", false},
		{"pinned again", "trigger r h desired=one\nrelease r\nassign r.a two", state.Pin{Strategy: definition.StrategyHard, Cause: state.PinAgain, Moves: 1}, "one", "two", true},
		{"pinned again for the second time", "trigger r h desired=one\nrelease r\nassign r.a two\nlose two\nrelease r\nassign r.b one", state.Pin{Strategy: definition.StrategyHard, Cause: state.PinAgain, Moves: 2}, "two", "one", true},
		{"from a lost worker", "trigger r w desired=one\nlose one\nassign r.a two", state.Pin{Strategy: definition.StrategySoft, Cause: state.PinMoved, Moves: 1}, "one", "two", true},
		{"from a draining worker", "trigger f fill\nassign f.a one\ntrigger r w desired=one\ndrain one\nassign r.a two move", state.Pin{Strategy: definition.StrategySoft, Cause: state.PinMoved, Moves: 1}, "one", "two", true},
		{"overflow from a paused worker", "trigger r w desired=one\npause one\nassign r.a two\nassign r.b two", state.Pin{Strategy: definition.StrategySoft, Cause: state.PinDesired, Overflows: 2}, "", "one", false},
		{"overflow after the patience is over", "trigger r w desired=one\nsleep 1s\nassign r.a two", state.Pin{Strategy: definition.StrategySoft, Cause: state.PinDesired, Overflows: 1}, "", "one", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, got := playAndFindPin(t, given+c.play)
			c.want.Run, c.want.Tenant, c.want.Worker = state.RunID(p.id("r")), testTenant, state.WorkerID(p.id(c.to))
			if c.from != "" {
				c.want.From = state.WorkerID(p.id(c.from))
			}
			if diff := cmp.Diff(&c.want, got, cmpopts.IgnoreFields(state.Pin{}, "Seq", "Since", "Wall")); diff != "" {
				t.Errorf("the pin differs (-want +got):\n%s", diff)
			}
			if (got.Seq == p.last.Seq) != c.moved || got.Since != 1e9 || got.Wall != 1e9+1 {
				t.Errorf("the pin is from command %d at %s, and the last command is %d; want it from the last command: %t", got.Seq, time.Duration(got.Since), p.last.Seq, c.moved)
			}
		})
	}
}

func TestAssignmentAgainstPinIsRefused(t *testing.T) {
	given := "no-scheduler\nworkflow w SOFT a b\nworkflow h HARD a b\nworker one 1 w h\nworker two 9 w h\nworker half 9 w:a h:a\n"
	playWithRestores(t, given, []scenario{
		{"HARD, to another", "trigger r h desired=one\nassign r.a two\n? refusal => STALE worker_id \"two\": PINNED_ELSEWHERE(one)"},
		{"HARD, to another though its own is lost", "trigger r h desired=one\nlose one\nassign r.a two move\n? refusal => STALE worker_id \"two\": PINNED_ELSEWHERE(one)"},
		{"HARD, to another that drains", "trigger r h desired=one\ntrigger q h desired=two\ndrain two\nassign r.a two\n? refusal => STALE worker_id \"two\": WORKER_REJECTS[WORKER_DRAINING]"},
		{"HARD, to one that cannot run all of it", "trigger r h\nassign r.a half\n? refusal => STALE worker_id \"half\": WORKER_NOT_FOR_ALL_TASKS\n? pin r => none"},
		{"SOFT, to one that cannot run all of it", "trigger r w\nassign r.a half\n? refusal => none"},
		{"SOFT, too early", "trigger r w desired=one\nassign r.a two\n? refusal => STALE worker_id \"two\": PATIENCE_NOT_OVER"},
		{"SOFT, too early, its own suspect", "trigger r w desired=one\ndetach one\nassign r.a two\n? refusal => STALE worker_id \"two\": PATIENCE_NOT_OVER"},
		{"SOFT, a move from one that is there", "trigger r w desired=one\nsleep 1s\nassign r.a two move\n? refusal => STALE move_pin \"two\": PIN_NOT_LOOSE"},
		{"SOFT, a move from one that is paused", "trigger r w desired=one\npause one\nassign r.a two move\n? refusal => STALE move_pin \"two\": PIN_NOT_LOOSE"},
	})
}

func TestMovedPinRestartsWait(t *testing.T) {
	given := "no-scheduler\nworkflow w SOFT a b:schedule=700ms c<a\nworkflow h HARD a b:schedule=700ms c<a\nworker one 1 w h\nworker two 1 w h\n"
	for _, c := range []struct {
		name, play string
		overflow   bool
		left       time.Duration
	}{
		{"moved", "trigger r w desired=one\nsleep 100ms\nlose one\nassign r.a two", false, 500 * time.Millisecond},
		{"moved after the patience", "trigger r w desired=one\nsleep 600ms\nlose one\nassign r.a two", false, 100 * time.Millisecond},
		{"first", "trigger r w\nsleep 100ms\nassign r.a two", false, 500 * time.Millisecond},
		{"not moved", "trigger r w desired=one\nsleep 600ms\nassign r.a two", true, 100 * time.Millisecond},
		{"where it was", "trigger r w desired=one\nsleep 600ms\nassign r.a one", true, 100 * time.Millisecond},
		{"HARD, which has no patience", "trigger r h\nsleep 100ms\nassign r.a two", false, 600 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, _ := playAndFindPin(t, given+c.play)
			b := p.task("r.b")
			if left := b.Deadline.Sub(p.now); b.Overflow != c.overflow || left != c.left {
				t.Errorf("the task may use another worker: %t, with a deadline in %s; want %t, and %s", b.Overflow, left, c.overflow, c.left)
			}
			if a, c := p.task("r.a"), p.task("r.c"); a.Status != state.Assigned || a.Deadline.Sub(p.now) != 30*time.Second || c.Deadline != 0 {
				t.Errorf("the assigned task is %s until %s, and a task that waits for it has the deadline %d; want 30 s for the report of the start, and no deadline for the other", a.Status, a.Deadline.Sub(p.now), c.Deadline)
			}
		})
	}
}

func TestAPinThatMovesLeavesRunningTasksAlone(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow w SOFT a b:timeout=1h", "worker one 1 w", "worker two 1 w", "worker three 1 w",
		"trigger r w desired=one", "pause one", "assign r.b three", "start r.b", "lose one", "assign r.a two")
	if got := p.answerQuery([]string{"pin", "r"}); got != "SOFT two (moved) moves=1 overflows=1" {
		t.Fatalf("the pin is %s, want it moved to worker two, with one overflow", got)
	}
	if b := p.task("r.b"); b.Status != state.Running || b.Deadline != state.Instant(time.Hour) {
		t.Errorf("the running task is %s until %s, want it running with its execution timeout", b.Status, time.Duration(b.Deadline))
	}
}

func TestNewsAboutAssignedPins(t *testing.T) {
	given := "no-scheduler\nworkflow w SOFT a b\nworker one 1 w\nworker two 2 w\nworker three 2 w\n"
	for play, want := range map[string]string{
		"trigger r w\nassign r.a two":                                                   "",
		"trigger r w desired=one\nassign r.a one":                                       "",
		"trigger r w desired=one\nlose one\nassign r.a two":                             "PIN_MOVED two one",
		"trigger r w desired=one\nrelease r\nassign r.a two":                            "PIN_MOVED two one",
		"trigger r w desired=one\npause one\nassign r.a two":                            "OVERFLOWED two one",
		"trigger r w desired=one\nlose one\nassign r.b two\nassign r.a two":             "",
		"trigger r w desired=one\nlose one\nassign r.b two\nsleep 1s\nassign r.a three": "OVERFLOWED three two",
	} {
		p, _ := playAndFindPin(t, given+play)
		var events []string
		for _, e := range p.task("r.a").Past {
			events = append(events, e.Name()+" "+p.nameOf(e.Worker)+" "+p.nameOf(e.Text))
		}
		if got := strings.Join(events, ", "); got != want {
			t.Errorf("%q: the events are %q, want %q", play, got, want)
		}
	}
}

func TestCausesOfPinsHaveNames(t *testing.T) {
	for c, want := range map[state.PinCause]string{
		0: "none", state.PinDesired: "desired at trigger", state.PinFirst: "first assignment", state.PinMoved: "moved", state.PinAgain: "pinned anew",
		state.PinOperator: "moved by an operator",
	} {
		if c.String() != want {
			t.Errorf("cause %d is %q, want %q", c, c, want)
		}
	}
}

func TestPinSurvivesRestore(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow w SOFT a b", "worker one 1 w", "worker two 1 w", "worker three 1 w", "sleep 1s",
		"trigger r w desired=one", "lose one", "assign r.a two", "pause two", "assign r.b three")
	pin, _ := p.m.View().Pin(state.RunID(p.id("r")))
	requireAllFieldsSet(t, *pin)
	verifyReplay(t, p.testCluster)
}

func TestPinsAreListedWhileTheirRunsLive(t *testing.T) {
	for _, c := range []struct{ name, play, all, one string }{
		{"of one worker and of all", "", "one:r1 one:r2 two:r3", "one:r1 one:r2"},
		{"without a run that has ended", "complete r1.a", "one:r2 two:r3", "one:r2"},
		{"with a replayed run", "complete r1.a\nreplay r1", "one:r1 one:r2 two:r3", "one:r1 one:r2"},
		{"without a released run", "detach one\ndetach two\nlose one\nrelease r2", "one:r1 two:r3", "one:r1"},
		{"with a moved run", "lose one\nmove r1 two", "one:r2 two:r1 two:r3", "one:r2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w HARD a", "worker one 9 w", "worker two 9 w", "trigger r1 w desired=one", "trigger r2 w desired=one", "trigger r3 w desired=two")
			p.playText(c.play)
			var all, one []string
			for pin := range p.m.View().Pins() {
				all = append(all, p.nameOf(string(pin.Worker))+":"+p.nameOf(string(pin.Run)))
			}
			for pin := range p.m.View().PinsOf(state.WorkerID(p.id("one"))) {
				one = append(one, p.nameOf(string(pin.Worker))+":"+p.nameOf(string(pin.Run)))
			}
			if strings.Join(all, " ") != c.all || strings.Join(one, " ") != c.one {
				t.Errorf("the pins are %s, and the pins of worker one %s; want %s, and %s", all, one, c.all, c.one)
			}
			if _, ok := p.m.View().Pin(state.RunID(p.id("r1"))); !ok {
				t.Error("run r1 has no pin any more")
			}
			if n := p.m.View().Counts().Pins; n != len(all) {
				t.Errorf("the state counts %d pins", n)
			}
		})
	}
}

func TestMovePinWithActiveTasks(t *testing.T) {
	playWithRestores(t, "workflow w HARD a b\nworkflow n NONE a\nworker one 2 w n\nworker two 2 w n\ntrigger r w desired=one", []scenario{
		{"both tasks", "move r two\n? refusal => CONFLICT run_id \"r\": RUN_AT_WORK(move)"},
		{"the second task", "complete r.a\nmove r two\n? refusal => CONFLICT run_id \"r\": RUN_AT_WORK(move)"},
		{"the first task", "complete r.b\nmove r two\n? refusal => CONFLICT run_id \"r\": RUN_AT_WORK(move)"},
		{"tasks of a lost worker", "lose one\nmove r two\n? refusal => none"},
		{"a task of another run", "trigger f n\nlose one\nattach one\n? r.a => ASSIGNED..."},
	})
}
