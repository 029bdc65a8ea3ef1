package cluster

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// newRefusedCommand returns a command that the state machine refuses with CodeNotFound.
func newRefusedCommand() fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{
		TenantId: testTenant, WorkerId: string(clustertest.WorkerID(999)), Labels: []*limpetv1.Label{{Key: "gpu", Text: "yes"}},
	}}}
}

// Commands that are proposed at the same time share messages and log entries.
func TestRefusedCommandsDoNotAffectTheirNeighbours(t *testing.T) {
	testkit.Within(t, electionTime, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		for round, n := range []*Node{b.leader(), b.follower()} {
			var calls sync.WaitGroup
			for i := range 10 {
				calls.Go(func() {
					if r, err := n.Propose(t.Context(), newRefusedCommand()); err != nil || r.Refusal == nil || r.Refusal.Code != fsm.CodeNotFound {
						t.Errorf("%s: got %v, %v; want CodeNotFound", n.Name(), r.Refusal, err)
					}
				})
				calls.Go(func() { mustApply(t, n, clustertest.RegisterWorker(10*round+i)) })
			}
			testkit.TakesBetween(t, 0, connectTime+2*callTime, calls.Wait)
			if got, want := countWorkers(n), 10*(round+1); got != want {
				t.Errorf("%s: got %d workers, want %d", n.Name(), got, want)
			}
		}
	})
}

// A message from a newer node can contain commands that this node doesn't know, before others that it knows.
func TestEveryCommandOfAMessageIsHandled(t *testing.T) {
	testkit.Within(t, electionTime, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader, follower := b.leader(), b.follower()
		message := &limpetv1.PeerCommands{}
		for i, cmd := range []fsm.Command{{}, newRefusedCommand(), clustertest.RegisterWorker(1), {}, clustertest.RegisterWorker(2)} {
			cmd.RequestId = []byte{'a' + byte(i)}
			data, err := proto.Marshal(cmd)
			if err != nil {
				t.Fatal(err)
			}
			message.Commands = append(message.Commands, data)
		}
		for _, c := range []struct {
			to      *Node
			refused map[limpetv1.PeerRefused_Reason]string // the request ids for each reason
			workers int
		}{
			{follower, map[limpetv1.PeerRefused_Reason]string{limpetv1.PeerRefused_UNKNOWN_COMMAND: "ad", limpetv1.PeerRefused_NOT_LEADER: "bce"}, 0},
			{leader, map[limpetv1.PeerRefused_Reason]string{limpetv1.PeerRefused_UNKNOWN_COMMAND: "ad"}, 2},
		} {
			refused := map[limpetv1.PeerRefused_Reason]string{}
			calls := peer.NewCalls(follower.peerPort, "newer", func(_ uint32, r *limpetv1.PeerRefused) {
				refused[r.GetReason()] += string(bytes.Join(r.GetRequestIds(), nil))
			}, func() {})
			conn, err := calls.Conn(t.Context(), c.to.cfg.Name, b.peerAddr(c.to.cfg.Name))
			if err == nil {
				err = conn.Write(&limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Commands{Commands: message}})
			}
			time.Sleep(callTime)
			calls.Close()
			if err != nil || !maps.Equal(refused, c.refused) || countWorkers(leader) != c.workers {
				t.Errorf("%s: got refusals %v and %d workers, %v; want %v and %d", c.to.Name(), refused, countWorkers(leader), err, c.refused, c.workers)
			}
		}
	})
}

// Each of these calls uses a place in a limited queue or table, on its node or on another one.
func TestRepeatedCallsGiveTheirPlacesBack(t *testing.T) {
	testkit.Within(t, 15*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) { c.MaxWaiting = 8 })
		n, elsewhere := b.follower(), newArchivedRun(1)
		b.leader().history.Add([]*state.Archived{elsewhere})
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		for name, works := range map[string]func() bool{
			"command":         func() bool { return mustPropose(t, n, clustertest.RegisterWorker(1)).Refusal == nil },
			"refused command": func() bool { return mustPropose(t, n, newRefusedCommand()).Refusal != nil },
			"cancelled command": func() bool {
				_, err := n.Propose(cancelled, clustertest.RegisterWorker(1))
				return errors.Is(err, ErrUnavailable)
			},
			"command that times out": func() bool {
				_, err := n.ProposeWithin(t.Context(), delay, clustertest.RegisterWorker(1))
				time.Sleep(4 * delay) // the command leaves the leader's queue
				return errors.Is(err, ErrUnavailable)
			},
			"barrier": func() bool { return n.Barrier(t.Context()) == nil },
			"run on another node": func() bool {
				a, err := n.Past(t.Context(), "t", string(elsewhere.Run.ID))
				return a != nil && err == nil
			},
			"run on no node": func() bool {
				a, err := n.Past(t.Context(), "t", string(newArchivedRun(2).Run.ID))
				return a == nil && err == nil
			},
			"status":         func() bool { return !slices.ContainsFunc(n.QuickStatus(t.Context()), hasError) },
			"refused change": func() bool { return errors.Is(n.RemoveNode(t.Context(), "stranger", false), ErrNoNode) },
		} {
			for i := range 70 {
				began := time.Now()
				if ok := works(); !ok || time.Since(began) > 2*connectTime+callTime {
					t.Errorf("%s, call %d: got the expected result: %t, after %v", name, i+1, ok, time.Since(began))
					break
				}
			}
		}
	})
}

func hasError(s clusterapi.NodeStatus) bool { return s.Error != "" }
