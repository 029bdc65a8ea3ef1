package member

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func TestCheckRemovalRequiresLiveMajority(t *testing.T) {
	servers := func(names string) (list []raft.Server) {
		for name := range strings.FieldsSeq(names) {
			name, joins := strings.CutSuffix(name, "+") // a name with "+" stands for a server without a vote
			s := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(name)}
			if joins {
				s.Suffrage = raft.Nonvoter
			}
			list = append(list, s)
		}
		return list
	}
	for _, c := range []struct {
		name, cluster, alive, remove string
		want                         error
		dead                         string // the nodes that the error must list at its end
	}{
		{"dead node of three", "a b c", "a b", "c", nil, ""},
		{"live node of three", "a b c", "a b c", "c", nil, ""},
		{"live node while another is dead", "a b c", "a b", "b", errNoMajority, " c"},
		{"live node of five while two are dead", "a b c d e", "a b c", "c", errNoMajority, " d, e"},
		{"one of two dead nodes of five", "a b c d e", "a b c", "d", nil, ""},
		{"last node", "a", "a", "a", errLastVoter, ""},
		{"live node while a voter is dead and a node has no vote", "a b c d+", "a b d", "b", errNoMajority, " c"},
		{"dead node while nodes without votes are dead", "a b c d+ e+", "a b", "c", nil, ""},
		{"node without a vote", "a b c d+", "a b d", "d", nil, ""},
		{"last voter", "a d+", "a d", "a", errLastVoter, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			alive := map[string]bool{}
			for name := range strings.FieldsSeq(c.alive) {
				alive[name] = true
			}
			err := checkRemoval(c.remove, servers(c.cluster), alive)
			if !errors.Is(err, c.want) || (err != nil && (!errors.Is(err, ErrRefused) || !strings.HasSuffix(err.Error(), c.dead))) {
				t.Errorf("got %v, want %v and the dead nodes %q", err, c.want, c.dead)
			}
		})
	}
	err := checkRemoval("x", servers("a b"), map[string]bool{"a": true, "b": true})
	if !errors.Is(err, clusterapi.ErrNoNode) || !strings.Contains(err.Error(), "a, b") {
		t.Errorf("remove an unknown node: got %v, want ErrNoNode", err)
	}
}

// Any node accepts a request to transfer the leadership, and forwards it to the leader. During an election, the request
// waits.
func TestTransferIsForwardedToLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(2, state.NewestLevel)
		ask := func(within time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			return nodes[1].Transfer(ctx)
		}
		nodes[1].noLeader.Store(true)
		if err := ask(time.Second); !errors.Is(err, clusterapi.ErrUnavailable) {
			t.Errorf("without a leader: got %v, want ErrUnavailable", err)
		}
		time.AfterFunc(time.Second, func() { nodes[1].noLeader.Store(false) })
		if err := ask(time.Minute); err != nil || nodes[0].transfers.Load() != 1 || nodes[1].transfers.Load() != 0 {
			t.Errorf("got %v, %d transfers by the leader and %d by the other node, want 1 and 0", err, nodes[0].transfers.Load(), nodes[1].transfers.Load())
		}
		if a := nodes[0].AnswerMembershipRequest(t.Context(), &limpetv1.MembershipRequest{Action: 99}); !strings.Contains(a.GetError(), "99") {
			t.Errorf("unknown action: got %v", a)
		}
		if err := b.Demote(t.Context(), "node-2"); err != nil {
			t.Fatal(err)
		}
		if err := nodes[0].Transfer(t.Context()); !errors.Is(err, ErrRefused) || nodes[0].transfers.Load() != 1 {
			t.Errorf("without another voter: got %v, want ErrRefused", err)
		}
	})
}

// The caller's exit code, and whether it tries again, must not depend on which node it has asked.
func TestErrorOfAChangeKeepsItsKindAtAnotherNode(t *testing.T) {
	kinds := []error{clusterapi.ErrNotLeader, ErrRefused, clusterapi.ErrNoNode, clusterapi.ErrUnavailable}
	for _, kind := range append(kinds, errors.New("another error")) {
		sent := fmt.Errorf("details: %w", kind)
		got := decodeChangeResult(encodeChangeResult(sent))
		if got == nil || got.Error() != sent.Error() {
			t.Errorf("got %v, want %v", got, sent)
		}
		for _, other := range kinds {
			if errors.Is(got, other) != errors.Is(sent, other) {
				t.Errorf("%v matches %v: %t", got, other, errors.Is(got, other))
			}
		}
	}
}
