package forward

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// unreliableNetwork simulates the connections between a node and its successive leaders. Commands, refusals and results
// may arrive late. A command may be applied although the connection broke while it was sent.
type unreliableNetwork struct {
	forwarder *Forwarder

	mu       sync.Mutex
	rng      *rand.Rand
	arrivals map[string]int // how often each command arrived in the log, including repetitions
	results  map[string]fsm.Result
	reliable bool // whether, from now on, no command is lost or refused, and everything arrives within a millisecond
}

// runLater calls do after a random delay.
func (w *unreliableNetwork) runLater(do func()) {
	most := int64(3 * time.Second)
	if w.reliable {
		most = int64(time.Millisecond)
	}
	time.AfterFunc(time.Duration(w.rng.Int64N(most)), do)
}

// apply applies a command unless it was applied before. The node receives the result later, sometimes twice.
func (w *unreliableNetwork) apply(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.arrivals[id]++; w.arrivals[id] > 1 {
		return // the state machine remembers the request id
	}
	res := fsm.Result{RequestID: id, IDs: []string{"made by " + id}}
	w.results[id] = res
	for range 1 + w.rng.IntN(2) {
		w.runLater(func() { w.forwarder.Answer([]fsm.Result{{RequestID: "another node's"}, res}) })
	}
}

// unreliableRoute is the route to one leader over the network.
type unreliableRoute struct{ *unreliableNetwork }

// Send implements Route.
func (l *unreliableRoute) Send(batch []Offer) (now []Refusal, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range batch {
		id := requestIDOf(o)
		no := Refusal{Reason: limpetv1.PeerRefused_NOT_LEADER, IDs: []string{id}}
		switch what := l.rng.IntN(8); {
		case l.reliable || what < 2:
			l.runLater(func() { l.apply(id) })
		case what == 2: // the command is lost
		case what == 3 && !o.Resent: // a saturated leader refuses only commands that were not sent before
			no.Reason, no.After = limpetv1.PeerRefused_SATURATED, time.Millisecond
			l.runLater(func() { l.forwarder.HandleRefusal(no) })
		case what == 4:
			no.Reason = limpetv1.PeerRefused_OVERLOADED
			l.runLater(func() { l.forwarder.HandleRefusal(no) })
		case what == 5:
			now = append(now, no)
		case what == 6:
			l.runLater(func() { l.forwarder.HandleRefusal(no) })
		default: // the connection breaks after the leader received the command
			l.runLater(func() { l.apply(id) })
			err = errors.New("the connection broke")
		}
	}
	return now, err
}

// The test changes the leader again and again while commands, refusals and results are on their way. Each caller must
// get the result of its own command or a SaturatedError. If a caller got that error, its command must never be applied.
func TestCallersGetCorrectAnswersOnAnUnreliableNetwork(t *testing.T) {
	for seed := range uint64(60) {
		synctest.Test(t, func(t *testing.T) {
			w := &unreliableNetwork{rng: rand.New(rand.NewPCG(seed, 3)), arrivals: map[string]int{}, results: map[string]fsm.Result{}}
			leader := &fakeLeader{}
			f := New(Config{Find: leader.find, ResendAfter: 2 * time.Second, MaxWaiting: 1000})
			w.forwarder = f
			ctx, cancel := context.WithCancel(t.Context())
			var running, callers sync.WaitGroup
			running.Go(func() { f.Run(ctx) })
			var mu sync.Mutex
			denied := map[string]bool{}
			for i := range 12 {
				id, cmd := fmt.Sprint("c", i), newTrigger()
				if i%3 == 0 {
					cmd = newCancel()
				}
				callers.Go(func() {
					time.Sleep(time.Duration(i) * 300 * time.Millisecond)
					res, err := f.Propose(ctx, Forever, withID(id, cmd))
					var full *clusterapi.SaturatedError
					switch {
					case errors.As(err, &full):
						mu.Lock()
						defer mu.Unlock()
						denied[id] = true
					case err != nil:
						t.Errorf("seed %d: command %s got error %v", seed, id, err)
					case res.RequestID != id || len(res.IDs) != 1 || res.IDs[0] != "made by "+id:
						t.Errorf("seed %d: command %s got result %+v", seed, id, res)
					}
				})
			}
			for step := range 8 { // leaders change, and sometimes there is none
				if step%3 != 2 {
					leader.setRoute(&unreliableRoute{w})
				} else {
					leader.setRoute(nil)
				}
				f.Wake()
				time.Sleep(700 * time.Millisecond)
			}
			w.mu.Lock()
			w.reliable = true
			w.mu.Unlock()
			leader.setRoute(&unreliableRoute{w})
			f.Wake()
			callers.Wait()
			time.Sleep(time.Minute) // commands on the network arrive
			synctest.Wait()
			for id := range denied {
				if w.arrivals[id] > 0 {
					t.Errorf("seed %d: command %s was applied although its caller got a SaturatedError", seed, id)
				}
			}
			if n := len(f.pending.byID) + len(f.pending.unsent) + f.pending.totalBytes; n != 0 {
				t.Errorf("seed %d: got %d remaining commands and bytes after all answers, want 0", seed, n)
			}
			cancel()
			running.Wait()
			f.Close()
		})
	}
}
