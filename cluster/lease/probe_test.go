package lease

import (
	"context"
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	answerAlive   = limpetv1.ProbeAnswer_ALIVE
	answerSilent  = limpetv1.ProbeAnswer_SILENT
	answerLeft    = limpetv1.ProbeAnswer_LEFT
	answerUnknown = limpetv1.ProbeAnswer_UNKNOWN
	deadNode      = -1 // a node that is certainly dead
	muteNode      = -2 // a living node that doesn't answer
	missingNode   = -3 // a node that has sent nothing to this leader, and doesn't answer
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
	if w.answerOf(s.Name) <= muteNode {
		<-ctx.Done()
		return nil
	}
	return &limpetv1.ProbeAnswer{Verdict: w.answerOf(s.Name)}
}

// AskClocks implements Nodes.
func (fakeNodes) AskClocks(context.Context, Server, *limpetv1.LeaseClocksRequest) *limpetv1.LeaseClocksAnswer {
	return nil
}

// A worker's process counts as gone only if a majority of the voters is alive and no living node reaches the process.
// Without a majority, nodes on the other side of a network partition may still reach it.
func TestProbe(t *testing.T) {
	type says = []limpetv1.ProbeAnswer_Verdict
	for _, c := range []struct {
		name  string
		nodes fakeNodes
		want  Finding
		why   *cause.Reason
	}{
		{"one node reaches it", fakeNodes{answers: says{answerSilent, answerAlive, answerLeft}}, Alive, nil},
		{"no node reaches it any more", fakeNodes{answers: says{answerSilent, answerSilent, answerSilent}}, Gone, new(cause.Because(cause.ProcessAnswersNobody, "3"))},
		{"no living node reaches it", fakeNodes{answers: says{answerSilent, answerSilent, deadNode}}, Gone, new(cause.Because(cause.ProcessAnswersNobody, "2"))},
		{"it told one node that it stops", fakeNodes{answers: says{answerSilent, answerLeft, answerUnknown}}, Gone, new(cause.Because(cause.ProcessSaidGoodbye))},
		{"no node has ever reached it", fakeNodes{answers: says{answerUnknown, answerUnknown, answerUnknown}}, Unsure, nil},
		{"a living node doesn't answer", fakeNodes{answers: says{answerSilent, answerSilent, muteNode}}, Unsure, nil},
		{"the previous leader doesn't answer", fakeNodes{answers: says{answerSilent, answerSilent, missingNode}}, Gone, new(cause.Because(cause.ProcessAnswersNobody, "2"))},
		{"a majority is missing", fakeNodes{answers: says{answerSilent, missingNode, missingNode}}, Unsure, nil},
		{"one of three nodes is alive", fakeNodes{answers: says{answerSilent, deadNode, deadNode}}, Unsure, nil},
		{"two of four nodes are alive", fakeNodes{answers: says{answerSilent, answerSilent, deadNode, deadNode}}, Unsure, nil},
		{"nodes without a vote don't count for the majority", fakeNodes{answers: says{answerSilent, deadNode, deadNode, answerSilent, answerSilent}, nonvoters: 2}, Unsure, nil},
		{"nodes without a vote don't increase the majority", fakeNodes{answers: says{answerSilent, answerSilent, answerSilent, deadNode, deadNode, deadNode}, nonvoters: 3}, Gone, new(cause.Because(cause.ProcessAnswersNobody, "3"))},
		{"a node without a vote reaches it", fakeNodes{answers: says{answerSilent, answerSilent, answerAlive}, nonvoters: 1}, Alive, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				away := func(name state.NodeID) bool { return c.nodes.answerOf(name) == deadNode }
				missing := func(name state.NodeID) bool { return c.nodes.answerOf(name) == missingNode }
				got, seen := probe(t.Context(), c.nodes, away, missing, "worker-1")
				if got != c.want || !reflect.DeepEqual(seen, c.why) {
					t.Errorf("got %d, %+v; want %d, %+v", got, seen, c.want, c.why)
				}
				if took := time.Since(began); took > probeTimeout || (got != Unsure && took > 0) {
					t.Errorf("got an answer after %v, want it at once, or Unsure within probeTimeout", took)
				}
			})
		})
	}
}
