package session_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
)

// TestLateDetachKeepsNewStream ends the stream of a worker while the node can't report this to the cluster. The
// report arrives only after the worker has opened a second stream. The lease must stay with the second stream.
func TestLateDetachKeepsNewStream(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := newTestNode(t, session.Config{Backend: &failingNode{maxFailures: 10, shouldFail: func(c fsm.Command) bool { return c.GetDetachSession() != nil }}})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		first := b.listen(w)
		b.startRun("a", "w")
		first.wantMessages("start a 0")
		b.reportStarted("a")
		before := b.lease(w)
		first.end()
		second := b.listen(w)
		time.Sleep(time.Minute)
		synctest.Wait()
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{TenantId: b.tenant(), Actor: "ops", Action: "look"}}})
		if res := b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: string(w), Session: string(before.Session)}}}); res.Refusal != nil && res.Refusal.Code != fsm.CodeStale {
			t.Fatal(res.Refusal)
		}
		synctest.Wait()
		if now := b.lease(w); now.State != state.LeaseLive || now.Session == before.Session || second.endError() != nil {
			t.Errorf("the lease is %+v, and the second stream has ended with %v; want a live lease of the second stream", now, second.endError())
		}
		b.startRun("b", "w")
		second.wantMessages("start b 0")
		b.cancelRun("a")
		second.wantMessages("cancel a 0")
	})
}

// TestLateAndRepeatedNotifications starts, cancels and completes runs at random, while the node is notified of changes
// late, twice, or for unknown workers. The worker must receive one start for each attempt, and one cancel for each
// attempt that was cancelled.
func TestLateAndRepeatedNotifications(t *testing.T) {
	for seed := range uint64(8) {
		testkit.AtOnce(t, func(t *testing.T) {
			chance := rand.New(rand.NewPCG(seed, 6))
			b := newTestNode(t, session.Config{})
			w := b.registerWorker(&limpetv1.RegisterWorker{})
			s := b.listen(w)
			hub := b.hub
			deaf := session.NewHub(session.Config{Backend: b.node})
			wake := []fsm.Effect{{Kind: fsm.WorkerChanged, ID: string(w)}, {Kind: fsm.WorkerChanged, ID: "nobody"}, {Kind: fsm.RunFinished, ID: "nothing"}}
			var live, got, want []string
			for i := range 30 {
				b.node.Hub = hub
				if chance.IntN(2) == 0 { // the node is not notified of this change
					b.node.Hub = deaf
				}
				switch at := chance.IntN(3); {
				case at == 0 || len(live) == 0:
					name := fmt.Sprint("r", i)
					b.startRun(name, "w")
					hub.Wake(wake)
					synctest.Wait()
					live, want = append(live, name), append(want, "start "+name+" 0")
					b.reportStarted(name)
				case at == 1:
					b.cancelRun(live[0])
					live, want = live[1:], append(want, "cancel "+live[0]+" 0")
				default:
					b.reportCompleted(live[0])
					live = live[1:]
				}
				for range chance.IntN(3) {
					hub.Wake(wake)
				}
				got = append(got, s.receivedMessages()...)
			}
			hub.Wake(wake)
			hub.Reset()
			got = append(got, s.receivedMessages()...)
			b.node.Hub = hub
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("seed %d: the worker got\n%q, want\n%q", seed, got, want)
			}
			if err := s.endError(); err != nil && !errors.Is(err, t.Context().Err()) {
				t.Errorf("seed %d: the stream ended with %v", seed, err)
			}
		})
	}
}
