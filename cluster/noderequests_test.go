package cluster

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	answerAlive  = limpetv1.ProbeAnswer_ALIVE
	answerSilent = limpetv1.ProbeAnswer_SILENT
)

// fakeMembers implements memberList for a cluster of three nodes. Node-2 has a new address, and node-3 has no vote.
type fakeMembers struct{ states map[string]member.State }

var testServers = []raft.Server{
	{ID: "node-1", Address: "old:1", Suffrage: raft.Voter}, {ID: "node-2", Address: "old:2", Suffrage: raft.Voter}, {ID: "node-3", Address: "old:3", Suffrage: raft.Nonvoter},
}

// Member implements memberList.
func (t fakeMembers) Member(name string) (member.Member, bool) {
	s, known := t.states[name]
	return member.Member{Name: name, State: s}, known
}

// Servers implements memberList.
func (fakeMembers) Servers() []raft.Server { return testServers }

// Others implements memberList.
func (fakeMembers) Others() []raft.Server { return testServers[1:] }

// PeerAddrOf implements memberList.
func (fakeMembers) PeerAddrOf(s raft.Server) string {
	if s.ID == "node-2" {
		return "new:2"
	}
	return string(s.Address)
}

// fakeProcesses implements workerProcesses. It contains the processes that are gone.
type fakeProcesses map[string]bool

// GoneFor implements workerProcesses.
func (p fakeProcesses) GoneFor(name string) (time.Duration, bool) { return 0, p[name] }

// Probe implements workerProcesses.
func (p fakeProcesses) Probe(_ context.Context, name string) limpetv1.ProbeAnswer_Verdict {
	if p[name] {
		return answerSilent
	}
	return answerAlive
}

// Count implements workerProcesses.
func (fakeProcesses) Count() ([3]int64, int64) { return [3]int64{1, 2, 3}, 4 }

// fakeCalls implements peerCaller. Only node-2 answers: all probes fail there, and it has every run.
type fakeCalls struct{ askedNodes []string }

// Ask implements peerCaller.
func (c *fakeCalls) Ask(_ context.Context, name, addr string, f *limpetv1.PeerFrame) (*limpetv1.PeerFrame, bool, error) {
	c.askedNodes = append(c.askedNodes, name+" at "+addr)
	switch {
	case name != "node-2":
		return nil, false, errors.New("no answer")
	case f.GetProbeRequest() != nil:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ProbeAnswer{ProbeAnswer: &limpetv1.ProbeAnswer{Verdict: answerSilent}}}, true, nil
	default:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_HistoryAnswer{HistoryAnswer: &limpetv1.HistoryAnswer{Record: []byte(f.GetHistoryRequest().GetId())}}}, true, nil
	}
}

// AskWhileActive implements peerCaller.
func (c *fakeCalls) AskWhileActive(ctx context.Context, _ time.Duration, name, addr string, f *limpetv1.PeerFrame) (*limpetv1.PeerFrame, error) {
	a, _, err := c.Ask(ctx, name, addr, f)
	return a, err
}

func TestGossipForLeases(t *testing.T) {
	n := &nodeRequests{Members: fakeMembers{map[string]member.State{"a": member.Alive, "d": member.Dead, "l": member.Left}}, Processes: fakeProcesses{"gone": true}}
	for name, want := range map[state.NodeID]lease.NodeState{"a": lease.NodeAlive, "d": lease.NodeDead, "l": lease.NodeLeft, "unheard of": lease.NodeUnknown} {
		if got := n.NodeState(name); got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
	_, isGone := n.GoneFor("gone")
	if _, isOtherGone := n.GoneFor("here"); !isGone || isOtherGone {
		t.Error("the process that is gone isn't the one in gossip")
	}
	n.Probes[lease.Alive].Store(5)
	n.Probes[lease.Gone].Store(6)
	n.Probes[lease.Unsure].Store(7)
	if got, want := n.WorkerGossip(), (clusterapi.WorkerGossip{Alive: 1, Dead: 2, Left: 3, Deaths: 4, ProbedAlive: 5, ProbedGone: 6, ProbedUnsure: 7}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestNodesAreAskedAtTheirCurrentAddresses(t *testing.T) {
	c := &fakeCalls{}
	n := &nodeRequests{Name: "node-1", Members: fakeMembers{}, Processes: fakeProcesses{}, Calls: c}
	want := []lease.Server{{Name: "node-1", Addr: "old:1", Voter: true}, {Name: "node-2", Addr: "new:2", Voter: true}, {Name: "node-3", Addr: "old:3"}}
	if diff := cmp.Diff(want, n.Servers()); diff != "" {
		t.Fatal(diff)
	}
	if got := n.Probe(t.Context(), want[0], "p").GetVerdict(); got != answerAlive || len(c.askedNodes) > 0 {
		t.Errorf("probe by this node: got %v after requests to %q, want alive without any request", got, c.askedNodes)
	}
	if got := n.Probe(t.Context(), want[1], "p").GetVerdict(); got != answerSilent {
		t.Errorf("probe by node-2: got %v", got)
	}
	if got := n.Probe(t.Context(), want[2], "p"); got != nil {
		t.Errorf("probe by a silent node: got %v", got)
	}
	others := n.Others()
	if diff := cmp.Diff([]history.Node{{Name: "node-2", Addr: "new:2"}, {Name: "node-3", Addr: "old:3"}}, others); diff != "" {
		t.Fatal(diff)
	}
	if a, err := n.AskHistory(t.Context(), others[0], &limpetv1.HistoryRequest{Id: "run"}); err != nil || string(a.GetRecord()) != "run" {
		t.Errorf("finished run: got %v, %v", a, err)
	}
	if _, err := n.AskHistory(t.Context(), others[1], &limpetv1.HistoryRequest{Id: "run"}); err == nil {
		t.Error("got a finished run from a silent node")
	}
	if diff := cmp.Diff([]string{"node-2 at new:2", "node-3 at old:3", "node-2 at new:2", "node-3 at old:3"}, c.askedNodes); diff != "" {
		t.Error(diff)
	}
}
