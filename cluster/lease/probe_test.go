package lease

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	answerAlive   = limpetv1.ProbeAnswer_ALIVE
	answerSilent  = limpetv1.ProbeAnswer_SILENT
	answerLeft    = limpetv1.ProbeAnswer_LEFT
	answerUnknown = limpetv1.ProbeAnswer_UNKNOWN
	deadNode      = -1 // a node that is certainly dead
	muteNode      = -2 // a living node that doesn't answer
)

// fakeNodes lists the answers of nodes about a worker's process. nonvoters is the number of nodes without a vote, which
// are the last ones in the list.
type fakeNodes struct {
	answers   []limpetv1.ProbeAnswer_Verdict
	nonvoters int
}

// Servers implements Nodes.
func (w fakeNodes) Servers() (out []Server) {
	for i := range w.answers {
		out = append(out, Server{Name: state.NodeID(fmt.Sprint(i)), Voter: i < len(w.answers)-w.nonvoters})
	}
	return out
}

func (w fakeNodes) answerOf(name state.NodeID) limpetv1.ProbeAnswer_Verdict {
	return w.answers[int(name[0]-'0')]
}

// Probe implements Nodes.
func (w fakeNodes) Probe(ctx context.Context, s Server, _ string) *limpetv1.ProbeAnswer {
	if w.answerOf(s.Name) == muteNode {
		<-ctx.Done()
		return nil
	}
	return &limpetv1.ProbeAnswer{Verdict: w.answerOf(s.Name)}
}

// A worker's process counts as gone only if a majority of the voters is alive and no living node reaches the process.
// Without a majority, nodes on the other side of a network partition may still reach it.
func TestProbe(t *testing.T) {
	type says = []limpetv1.ProbeAnswer_Verdict
	for _, c := range []struct {
		name  string
		nodes fakeNodes
		want  Finding
		words string
	}{
		{"one node reaches it", fakeNodes{answers: says{answerSilent, answerAlive, answerLeft}}, Alive, ""},
		{"no node reaches it any more", fakeNodes{answers: says{answerSilent, answerSilent, answerSilent}}, Gone, "did not answer a ping from 3 nodes"},
		{"no living node reaches it", fakeNodes{answers: says{answerSilent, answerSilent, deadNode}}, Gone, "did not answer a ping from 2 nodes"},
		{"it told one node that it stops", fakeNodes{answers: says{answerSilent, answerLeft, answerUnknown}}, Gone, "reported that it was stopping"},
		{"no node has ever reached it", fakeNodes{answers: says{answerUnknown, answerUnknown, answerUnknown}}, Unsure, ""},
		{"a living node doesn't answer", fakeNodes{answers: says{answerSilent, answerSilent, muteNode}}, Unsure, ""},
		{"one of three nodes is alive", fakeNodes{answers: says{answerSilent, deadNode, deadNode}}, Unsure, ""},
		{"two of four nodes are alive", fakeNodes{answers: says{answerSilent, answerSilent, deadNode, deadNode}}, Unsure, ""},
		{"nodes without a vote don't count for the majority", fakeNodes{answers: says{answerSilent, deadNode, deadNode, answerSilent, answerSilent}, nonvoters: 2}, Unsure, ""},
		{"nodes without a vote don't increase the majority", fakeNodes{answers: says{answerSilent, answerSilent, answerSilent, deadNode, deadNode, deadNode}, nonvoters: 3}, Gone, "did not answer a ping from 3 nodes"},
		{"a node without a vote reaches it", fakeNodes{answers: says{answerSilent, answerSilent, answerAlive}, nonvoters: 1}, Alive, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				away := func(name state.NodeID) bool { return c.nodes.answerOf(name) == deadNode }
				got, seen := probe(t.Context(), c.nodes, away, "worker-1")
				words := say.Lease(seen)
				if got != c.want || !strings.Contains(words, c.words) {
					t.Errorf("got %d, %q; want %d, %q", got, words, c.want, c.words)
				}
				if took := time.Since(began); took > probeTimeout {
					t.Errorf("got an answer after %v, want at most probeTimeout", took)
				}
			})
		})
	}
}
