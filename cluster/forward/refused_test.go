package forward

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// saturatedRoute is the route to a leader that refuses all commands.
type saturatedRoute struct{}

func (saturatedRoute) Send(batch []Offer) ([]Refusal, error) {
	denied := Refusal{Reason: limpetv1.PeerRefused_SATURATED, After: time.Second}
	for _, o := range batch {
		denied.IDs = append(denied.IDs, requestIDOf(o))
	}
	return []Refusal{denied}, nil
}

func TestRefusedCommandUsesNoMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: func(context.Context) Route { return saturatedRoute{} }, ResendAfter: time.Second, MaxWaiting: 1000})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			f.Run(ctx)
		}()
		_, err := f.Propose(ctx, Forever, newTrigger())
		if full, ok := errors.AsType[*clusterapi.SaturatedError](err); !ok || !errors.Is(err, clusterapi.ErrOverloaded) || full.After != time.Second {
			t.Errorf("got error %v, want a SaturatedError", err)
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if len(f.pending.byID) != 0 || f.pending.totalBytes != 0 {
			t.Errorf("got %d waiting commands and %d bytes, want 0", len(f.pending.byID), f.pending.totalBytes)
		}
		cancel()
		<-done
	})
}

func TestNewCallsDoNotCauseRetriesOfOthers(t *testing.T) {
	for name, to := range map[string]*fakeRoute{"the connection is broken": {err: errors.New("broken")}, "the leader takes nothing": {refusesAll: true}} {
		synctest.Test(t, func(t *testing.T) {
			f := New(Config{Find: func(context.Context) Route { return to }, ResendAfter: time.Hour, MaxWaiting: 1000})
			go f.Run(t.Context())
			for range 200 {
				go func() { _, _ = f.Propose(t.Context(), Forever, newCancel()) }()
				time.Sleep(time.Millisecond)
			}
			synctest.Wait()
			if most := int(200*time.Millisecond/refusalPause) + 1; to.sendCalls > most || to.sendCalls < 2 {
				t.Errorf("%s: got %d attempts in a fifth of a second, want 2 to %d", name, to.sendCalls, most)
			}
		})
	}
}

// Only the caller of a refused run has to repeat its call. The forwarder must still send reports without a pause.
func TestRefusedRunDoesNotDelayReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to, ctx := startForwarder(t)
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_SATURATED, IDs: []string{"x"}, After: time.Second})
		go func() { _, _ = f.Propose(ctx, Forever, withID("a", newReport())) }()
		synctest.Wait()
		if got := to.sentIDs(); got != "a" {
			t.Errorf("got %q at once, want a", got)
		}
	})
}

// A throttled node must still forward some runs, and more when the leader accepts them. Otherwise, it would not notice
// the end of the overload.
func TestNodeForwardsMoreRunsWhenTheLeaderAcceptsThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 1000})
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_SATURATED, IDs: []string{"x"}, After: time.Second})
		var asked [2]int
		for i := range asked {
			time.Sleep(SaturationTime / 4)
			var taken []fsm.Result
			for range 100 {
				if w, err := f.register(newTrigger(), Forever); err == nil {
					taken = append(taken, fsm.Result{RequestID: w.id})
				}
			}
			f.Answer(taken)
			asked[i] = len(taken)
		}
		if asked[0] == 0 || asked[1] <= asked[0] || asked[1] > 50 {
			t.Errorf("got %d of 100 runs forwarded at first, and %d after the leader accepted them; want more the second time, up to 50", asked[0], asked[1])
		}
	})
}

// If a command was sent to two leaders, a refusal by one of them doesn't prove that it was not applied.
func TestCommandSentToTwoLeadersIsNotRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
		w, err := f.register(newTrigger(), Forever)
		if err != nil {
			t.Fatal(err)
		}
		denied := Refusal{Reason: limpetv1.PeerRefused_SATURATED, IDs: []string{w.id}, After: time.Second}
		f.pending.nextBatch(1000, time.Now())
		f.pending.resend(w.id) // for another leader
		f.HandleRefusal(denied)
		f.pending.nextBatch(1000, time.Now())
		f.HandleRefusal(denied) // a late refusal by the first leader
		if w.isFinished {
			t.Errorf("a refusal by one of two leaders ended the wait: %v", w.err)
		}
	})
}

// If a command was sent to a leader that then failed, it may have been applied. So it must stay marked as resent, even
// if a follower refuses it afterwards.
func TestRefusalByAFollowerKeepsTheCommandMarkedAsResent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
		w, err := f.register(newTrigger(), Forever)
		if err != nil {
			t.Fatal(err)
		}
		f.pending.nextBatch(1000, time.Now()) // to a leader that then fails
		f.pending.resend(w.id)
		f.pending.nextBatch(1000, time.Now())
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_NOT_LEADER, IDs: []string{w.id}})
		if batch := f.pending.nextBatch(1000, time.Now()); len(batch) != 1 || !batch[0].Resent {
			t.Errorf("got %+v for the next leader, want one command marked as resent", batch)
		}
	})
}

// If a saturated leader has refused runs of a node, and the node becomes the leader itself, it starts saturated. The
// refused call must end with an error, although the command was sent twice: the first receiver was no leader, so only
// the saturated leader could have applied the command.
func TestNodeInheritsSaturationAfterARefusal(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
		if f.InheritsSaturation() {
			t.Error("a node without refusals inherits a saturation")
		}
		w, err := f.register(newTrigger(), Forever)
		if err != nil {
			t.Fatal(err)
		}
		f.pending.nextBatch(1000, time.Now())
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_NOT_LEADER, IDs: []string{w.id}})
		f.pending.nextBatch(1000, time.Now())
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_SATURATED, IDs: []string{w.id}, After: time.Second})
		if !w.isFinished || !errors.Is(w.err, clusterapi.ErrOverloaded) {
			t.Errorf("got error %v after a follower and a saturated leader refused the command, want ErrOverloaded", w.err)
		}
		if !f.InheritsSaturation() {
			t.Error("a node with a recent refusal does not inherit the saturation")
		}
	})
}

// A client that got no answer repeats the call with the same request id, maybe at another node. If the command was
// applied, the retry must succeed.
func TestRetryOfAnAppliedCommandIsNotThrottled(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		m, done := fsm.NewMachine(), newTrigger()
		done.Remember = true
		m.ApplyCommands([]fsm.Command{done})
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
		f.runThrottle = newRefusingThrottle(t)
		if err := f.refuseIfThrottled(done); err == nil {
			t.Fatal("the command was not refused")
		}
		f.cfg.WasApplied = func(cmd fsm.Command) bool { return fsm.WasApplied(m.View(), cmd) }
		if err := f.refuseIfThrottled(done); err != nil {
			t.Errorf("an applied command was refused: %v", err)
		}
		if err := f.refuseIfThrottled(newTrigger()); err == nil {
			t.Error("a new command was not refused")
		}
	})
}

// After a refusal for lack of memory, a smaller command may still fit. So the node must ask the leader each time.
func TestMemoryRefusalDoesNotCountAsSaturation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _, ctx := startForwarder(t)
		got := make(chan error, 1)
		go func() {
			_, err := f.Propose(ctx, Forever, withID("a", newTrigger()))
			got <- err
		}()
		synctest.Wait()
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_SATURATED, IDs: []string{"a"}, Memory: &clusterapi.MemoryError{Memory: clusterapi.Memory{Node: "b"}}})
		if short, ok := errors.AsType[*clusterapi.MemoryError](<-got); !ok || short.Node != "b" {
			t.Errorf("got error %v, want a MemoryError for node b", short)
		}
		if f.Load().Saturated || f.InheritsSaturation() {
			t.Error("the node treats the leader as saturated")
		}
	})
}
