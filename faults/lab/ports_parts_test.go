package lab

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

func TestOnlyNodesWithoutAWayToTheLeaderCountAsCutOff(t *testing.T) {
	for _, c := range []struct {
		name       string
		a, b, want []string
		isPartial  bool
	}{
		{name: "one node", a: []string{"n1", "w1", "w2", "lab"}, b: []string{"n2", "n3"}, want: []string{"n1"}},
		{name: "one node on the second side", a: []string{"n1", "n2"}, b: []string{"n3", "w1", "w2"}, want: []string{"n3"}},
		{name: "bridge", a: []string{"n1"}, b: []string{"n3"}, want: []string{"n1", "n3"}, isPartial: true},
		{name: "workers from all nodes", a: []string{"w1"}, b: []string{"n1", "n2", "n3"}},
		{name: "workers from one node", a: []string{"n2"}, b: []string{"w1"}},
	} {
		got, isPartial := (&partition{a: c.a, b: c.b}).findCutOffNodes([]string{"n1", "n2", "n3"})
		if !slices.Equal(got, c.want) || isPartial != c.isPartial {
			t.Errorf("%s: got %v and isPartial %t, want %v and %t", c.name, got, isPartial, c.want, c.isPartial)
		}
	}
}

func TestOnlyFrozenNodesCountAsCutOffWithoutPartitions(t *testing.T) {
	l := &Lab{history: history.NewRecorder()}
	for i, e := range []history.Event{
		{Kind: history.FaultBegin, Op: leaderFreeze, Call: "f1", Detail: "n1"},
		{Kind: history.FaultBegin, Op: nodeKill, Call: "f2", Detail: "n2"},
		{Kind: history.FaultBegin, Op: nodeFreeze, Call: "f3", Detail: "n3"},
		{Kind: history.FaultEnd, Op: leaderFreeze, Call: "f1", Detail: "n1"},
		{Kind: history.FaultEnd, Op: nodeKill, Call: "f2", Detail: "n2"},
		{Kind: history.FaultEnd, Op: nodeFreeze, Call: "f3", Detail: "n3"},
	} {
		l.history.AddAt(l.history.Start().Add(time.Duration(i)), e)
	}
	want := []history.NodeCut{{Node: "n1", Began: 0, Ended: 3}, {Node: "n3", Began: 2, Ended: 5}}
	if got := l.nodeCuts(); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAnOutageEndsWithAnAnswerOfItsKeyOrWithTheClients(t *testing.T) {
	answers := []history.PortAnswer{{Key: "a", Arrived: 27}, {Key: "a", Arrived: 20}, {Key: "b", Arrived: 24}, {Key: "a", Arrived: 21}, {Key: "a", Arrived: 90}}
	for _, c := range []struct{ end, began, longest time.Duration }{{30, 21, 6}, {40, 27, 13}} {
		if began, longest := longestOutage(answers, "a", c.end); began != c.began || longest != c.longest {
			t.Errorf("until %d: got %d from %d, want %d from %d", c.end, longest, began, c.longest, c.began)
		}
	}
}
