package timeline

import (
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func TestEventText(t *testing.T) {
	live := state.Lease{Node: "n1"}
	quiet := state.Lease{Node: "n1", Reason: "not heard of"}
	for _, c := range []struct {
		news fsm.News
		want Event
	}{
		{fsm.News{Kind: fsm.LeaseLive, Worker: "w", Name: "gpu", Lease: live}, Event{Type: Leases, Code: "LEASE_LIVE", Text: "worker gpu connected to n1", Kind: "worker", Subject: "w"}},
		{
			fsm.News{Kind: fsm.LeaseSuspect, Worker: "w", Name: "gpu", Lease: quiet},
			Event{Type: Leases, Code: "LEASE_SUSPECT", Text: "worker gpu disconnected, and can reconnect until its lease ends: not heard of", Kind: "worker", Subject: "w"},
		},
		{fsm.News{Kind: fsm.LeaseLost, Worker: "w", Name: "gpu", Lease: quiet}, Event{Type: Leases, Code: "LEASE_LOST", Text: "worker gpu was lost: not heard of", Kind: "worker", Subject: "w"}},
		{fsm.News{Kind: fsm.LeaseLost, Worker: "w", Name: "gpu", Status: state.WorkerStopped}, Event{Type: Leases, Code: "WORKER_STOPPED", Text: "worker gpu stopped", Kind: "worker", Subject: "w"}},
		{fsm.News{Kind: fsm.LeaseLost, Worker: "w", Name: "gpu", Status: state.WorkerDrained}, Event{Type: Leases, Code: "WORKER_DRAINED", Text: "worker gpu accepts no more tasks", Kind: "worker", Subject: "w"}},
		{
			fsm.News{Kind: fsm.PinMoved, Run: "r", Worker: "w", Name: "gpu", From: "v", FromName: "cpu"},
			Event{Type: Pins, Code: "PIN_MOVED", Text: "a run moved from worker cpu to worker gpu", Kind: "run", Subject: "r"},
		},
		{fsm.News{Kind: fsm.PinMoved, Run: "r", Worker: "w", From: "v"}, Event{Type: Pins, Code: "PIN_MOVED", Text: "a run moved from worker v to worker w", Kind: "run", Subject: "r"}},
		{
			fsm.News{Kind: fsm.PinReleased, Run: "r", From: "v", FromName: "cpu"},
			Event{Type: Pins, Code: "PIN_RELEASED", Text: "a run was released from worker cpu; its next task can go to any worker", Kind: "run", Subject: "r"},
		},
	} {
		c.news.Why = c.news.Lease.Because()
		c.news.Seq, c.news.Wall, c.news.Tenant = 5, 6, "t"
		c.want.Seq, c.want.Wall, c.want.Tenant = 5, 6, "t"
		if got := eventFromNews(&c.news); got != c.want {
			t.Errorf("got\n%+v, want\n%+v", got, c.want)
		}
	}
}

func TestCompareStandings(t *testing.T) {
	all := func(states ...string) (out []clusterapi.Member) {
		for i, s := range states {
			out = append(out, clusterapi.Member{Name: string(rune('a' + i)), State: s})
		}
		return out
	}
	elected := Event{Type: Elections, Code: "LEADER_ELECTED", Text: "a is the leader in term 2", Kind: "node", Subject: "a"}
	for _, c := range []struct {
		old, now clusterapi.Standing
		want     []Event
	}{
		{clusterapi.Standing{}, clusterapi.Standing{Leader: "a", Term: 2, Members: all("alive", "dead")}, []Event{elected}},
		{clusterapi.Standing{Leader: "a", Term: 1}, clusterapi.Standing{Leader: "a", Term: 2}, []Event{elected}},
		{clusterapi.Standing{Leader: "a", Term: 2}, clusterapi.Standing{Leader: "a", Term: 2}, nil},
		{clusterapi.Standing{Leader: "a", Term: 2}, clusterapi.Standing{Term: 3}, []Event{{Type: Elections, Code: "LEADER_LOST", Text: "no leader: requests wait for an election", Kind: "node", Subject: "a"}}},
		{clusterapi.Standing{Term: 2}, clusterapi.Standing{Term: 3}, nil},
		{clusterapi.Standing{Members: all("alive", "alive", "alive")}, clusterapi.Standing{Members: all("alive", "left", "dead", "alive")}, []Event{
			{Type: Nodes, Code: "NODE_LEFT", Text: "b left the cluster", Kind: "node", Subject: "b"},
			{Type: Nodes, Code: "NODE_DEAD", Text: "c is not responding", Kind: "node", Subject: "c"},
			{Type: Nodes, Code: "NODE_ALIVE", Text: "d is reachable", Kind: "node", Subject: "d"},
		}},
	} {
		if got := eventsBetweenStandings(&c.old, &c.now); !slices.Equal(got, c.want) {
			t.Errorf("changes from %+v to %+v: got\n%+v, want\n%+v", c.old, c.now, got, c.want)
		}
	}
}
