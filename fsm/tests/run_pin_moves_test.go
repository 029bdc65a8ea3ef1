package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// pinMove is a way in which the run r of the workflow w gets from the worker FROM to the worker TO. Before the script, no
// task of the run is on a worker, its workflow is paused, and TO is the only active worker besides FROM.
type pinMove struct {
	name       string
	strategies string
	script     string
	cause      state.PinCause
	// If cleansUp is true, the worker FROM survives the move, so a HARD run starts a cleanup run there.
	cleansUp bool
}

func pinMoves() []pinMove {
	return []pinMove{
		{"operator", "SOFT HARD", "move r TO", state.PinOperator, true},
		{"release", "SOFT HARD", "pause FROM\nrelease r", state.PinAgain, true},
		{"release in a drain", "HARD", "drain FROM\nrelease r", state.PinAgain, true},
		{"loss", "SOFT", "lose FROM", state.PinMoved, false},
		{"drain", "SOFT", "drain FROM", state.PinMoved, false},
		{"goodbye", "SOFT", "leave FROM", state.PinMoved, false},
		{"replay after a loss", "SOFT HARD", "lose FROM\nreplay r", state.PinAgain, false},
		{"on_lost=repin", "HARD", "on-lost w repin\nlose FROM\non-lost w wait", state.PinAgain, false},
		{"on_lost=repin after the loss", "HARD", "lose FROM\non-lost w repin\non-lost w wait", state.PinAgain, false},
		{"on_lost=restart", "HARD", "on-lost w restart\nlose FROM\non-lost w wait", state.PinAgain, false},
		{"deadline of a drain", "HARD", "on-lost w repin\ndrain FROM 1s\nsleep 1s\non-lost w wait", state.PinAgain, false},
	}
}

// A run moves three times, in each pair of ways: from one to two, back to one, and on to three. Each move must leave the
// same records as the first one.
func TestRunMovesAgainAndBack(t *testing.T) {
	for _, strategy := range []string{"SOFT", "HARD"} {
		ways := slices.DeleteFunc(pinMoves(), func(m pinMove) bool { return !strings.Contains(m.strategies, strategy) })
		for _, first := range ways {
			t.Run(strategy+"/"+first.name, func(t *testing.T) {
				start := &scenarioPlayer{testCluster: newTestCluster(t)}
				start.playLines("workflow w "+strategy+" a b<a c<b d<c e<d", "workflow free HARD f", "worker one 2 w free", "worker two 2 w free", "worker three 2 w free",
					"cleanup w free", "trigger r w desired=one", "hold w", "complete r.a")
				start.expectMove(first, "one", "two", 1)
				for _, second := range ways {
					p := start.branch(t, "then "+second.name)
					p.expectMove(second, "two", "one", 2)
					p.restore()
					p.expectMove(first, "one", "three", 3)
				}
			})
		}
	}
}

// expectMove moves the run r, checks the records of the move, and completes one task on the new worker. number is 1 for
// the first move of the run.
func (p *scenarioPlayer) expectMove(way pinMove, from, to string, number int32) {
	p.t.Helper()
	for _, name := range []string{"one", "two", "three"} {
		if name == from || name == to {
			p.playLines("resume "+name, "attach "+name)
		} else {
			p.playLines("pause " + name)
		}
	}
	p.advance(1)
	run, began, seq, cleanups := state.RunID(p.id("r")), p.now, p.m.Peek().Seq(), len(p.cleanupRuns())
	var news []string
	for line := range strings.SplitSeq(strings.NewReplacer("FROM", from, "TO", to).Replace(way.script)+"\nlet-go w", "\n") {
		p.playText(line)
		for _, n := range currentNews(p.m) {
			if n.Kind == fsm.PinMoved {
				news = append(news, fmt.Sprintf("%s from %s to %s", p.nameOf(string(n.Run)), n.FromName, n.Name))
			}
		}
	}
	v := p.m.Peek()
	pin, ok := v.Pin(run)
	if !ok || pin.Worker != p.worker(to).ID || pin.From != p.worker(from).ID || pin.Moves != number || pin.Cause != way.cause || pin.Since < began || pin.Seq <= seq {
		p.t.Fatalf("move %d: the pin is %s, want it moved from %s to %s (%s)", number, p.namesForIDs(fmt.Sprintf("%+v", pin)), from, to, way.cause)
	}
	if want := []string{"r from " + from + " to " + to}; !slices.Equal(news, want) {
		p.t.Fatalf("move %d: the news are %q, want %q", number, news, want)
	}
	if slices.ContainsFunc(slices.Collect(v.PinsOf(pin.From)), func(x *state.Pin) bool { return x.Run == run }) {
		p.t.Fatalf("move %d: the run is still listed for %s", number, from)
	}
	held := slices.Collect(v.Assignments(pin.Worker))
	if len(held) != 1 || held[0].Run != run {
		p.t.Fatalf("move %d: %s has %d task runs, want one of the run: %s", number, to, len(held), p.describeWaits())
	}
	if !slices.ContainsFunc(held[0].Events(), func(e taskevent.Event) bool {
		return e.Kind == taskevent.PinMoved && e.Attempt == held[0].Attempt && e.Text == string(pin.From) && e.Worker == string(pin.Worker)
	}) {
		p.t.Fatalf("move %d: the events of the task run don't show it: %+v", number, held[0].Events())
	}
	started := p.cleanupRuns()[cleanups:]
	if want := way.cleansUp && v.MustOutlast(pin); (len(started) == 1) != want || len(started) > 1 {
		p.t.Fatalf("move %d: %d cleanup runs have started, want one: %t", number, len(started), want)
	}
	for _, c := range started {
		if at, _ := v.Pin(c.ID); at.Worker != pin.From {
			p.t.Fatalf("move %d: the cleanup run is on %s, want %s", number, p.nameOf(string(at.Worker)), from)
		}
		if p.worker(from).Mode == state.ModePaused {
			p.playLines("resume " + from)
		}
		p.playLines("freed r")
	}
	p.playLines("hold w")
	p.apply(reportCommand("completed", string(held[0].ID), held[0].Attempt, ""))
}
