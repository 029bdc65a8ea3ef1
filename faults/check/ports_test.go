package check_test

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

func TestPorts(t *testing.T) {
	const s = time.Second
	type answers = []history.PortAnswer
	type cuts = []history.NodeCut
	// answer returns an answer of the key "a".
	answer := func(node string, fence int64, sent, arrived time.Duration) history.PortAnswer {
		return history.PortAnswer{Key: "a", Node: node, Sent: sent, Arrived: arrived, From: history.PortInstance{Key: "a", Fence: fence}}
	}
	with := func(a history.PortAnswer, change func(*history.PortAnswer)) history.PortAnswer {
		change(&a)
		return a
	}
	successor := answer("n1", 2, 4*s, 5*s)
	oldAt := func(sent time.Duration) answers { return answers{successor, answer("n2", 1, sent, sent+s)} }
	cut := func(node string, began, ended time.Duration) history.NodeCut {
		return history.NodeCut{Node: node, Began: began, Ended: ended}
	}
	old := []string{check.OldInstance}
	for _, c := range []struct {
		name    string
		answers answers
		cuts    cuts
		want    []string
		excused int
	}{
		{name: "instances in their order", answers: answers{answer("n2", 1, s, 2*s), successor, answer("n2", 2, 6*s, 7*s), answer("n1", 3, 8*s, 9*s)}},
		{name: "an old answer that was on its way", answers: answers{successor, answer("n2", 1, 3*s, 60*s)}},
		{name: "sent after the successor's request, and before its answer", answers: oldAt(4*s + 1)},
		{name: "sent as the successor's answer arrives", answers: oldAt(5 * s)},
		{name: "sent just after the successor's answer", answers: oldAt(5*s + 1), want: old},
		{name: "the first answer of the successor counts", answers: append(oldAt(6*s), answer("n1", 2, 6*s, 6*s+1)), want: old},
		{name: "the first of two successors counts", answers: append(oldAt(6*s), answer("n1", 3, 6*s, 6*s+1)), want: old},
		{name: "a later successor answers first", answers: answers{answer("n1", 3, s, 2*s), answer("n3", 2, s, 4*s), answer("n2", 1, 3*s, 5*s)}, want: old},
		{
			name: "a second load with the same fence", want: old,
			answers: answers{with(successor, func(a *history.PortAnswer) { a.From.Loaded = 1 }), answer("n2", 2, 6*s, 7*s)},
		},
		{
			name: "the fence counts before the time of the load", want: old,
			answers: answers{successor, with(answer("n2", 1, 6*s, 7*s), func(a *history.PortAnswer) { a.From.Loaded = 1 })},
		},
		{name: "keys have their own fences", answers: answers{successor, with(answer("n2", 1, 6*s, 7*s), func(a *history.PortAnswer) { a.Key, a.From.Key = "b", "b" })}},
		{name: "one report for an instance and a node", answers: append(oldAt(6*s), answer("n2", 1, 8*s, 9*s), answer("n3", 1, 8*s, 9*s)), want: slices.Repeat(old, 2)},

		{name: "cut off, at the limit", answers: oldAt(11 * s), cuts: cuts{cut("n2", s, 20*s)}, excused: 1},
		{name: "cut off, after the limit", answers: oldAt(11*s + 1), cuts: cuts{cut("n2", s, 20*s)}, want: old},
		{name: "just reconnected, within the limit", answers: oldAt(8 * s), cuts: cuts{cut("n2", s, 7*s)}, excused: 1},
		{name: "just reconnected, after the limit", answers: oldAt(13 * s), cuts: cuts{cut("n2", s, 12*s)}, want: old},
		{name: "another node is cut off", answers: oldAt(6 * s), cuts: cuts{cut("n1", s, 20*s)}, want: old},
		{name: "cut off later", answers: oldAt(6 * s), cuts: cuts{cut("n2", 6*s+1, 20*s)}, want: old},
		{name: "a second fault during the first", answers: oldAt(12 * s), cuts: cuts{cut("n2", 8*s, 20*s), cut("n2", s, 20*s)}, want: old},
		{name: "a second fault after the first", answers: oldAt(12 * s), cuts: cuts{cut("n2", s, 2*s), cut("n2", 3*s, 20*s)}, excused: 1},
		{
			name: "a second fault during a partial one", answers: oldAt(12 * s), excused: 1,
			cuts: cuts{{Node: "n2", Began: s, Ended: 20 * s, IsPartial: true}, cut("n2", 3*s, 20*s)},
		},

		{
			name: "another key, which no fault excuses and which is no successor", cuts: cuts{cut("n1", s, 20*s)}, want: []string{check.WrongKey},
			answers: answers{with(successor, func(a *history.PortAnswer) { a.From.Key = "b" }), answer("n2", 1, 6*s, 7*s)},
		},
		{name: "another request", answers: answers{with(successor, func(a *history.PortAnswer) { a.Echo = 7 })}, want: []string{check.WrongRequest}},
	} {
		t.Run(c.name, func(t *testing.T) {
			for range 2 { // the order of the records must not matter
				violations, excused := check.Ports(c.answers, c.cuts)
				var got []string
				for _, v := range violations {
					got = append(got, v.Invariant)
				}
				if !slices.Equal(got, c.want) || len(excused) != c.excused {
					t.Errorf("got %v and %d excused answers, want %v and %d", violations, len(excused), c.want, c.excused)
				}
				slices.Reverse(c.answers)
			}
		})
	}
}
