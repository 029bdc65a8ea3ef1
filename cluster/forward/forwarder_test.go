package forward

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// fakeRoute accepts all commands, unless refusesAll or err is set.
type fakeRoute struct {
	err        error
	refusesAll bool // refuses all commands

	mu         sync.Mutex
	commandIDs []string
	sendCalls  int // number of calls of Send
}

func (r *fakeRoute) Send(batch []Offer) ([]Refusal, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sendCalls++
	refused := Refusal{Reason: limpetv1.PeerRefused_OVERLOADED}
	for _, o := range batch {
		if r.refusesAll {
			refused.IDs = append(refused.IDs, requestIDOf(o))
		} else if r.err == nil {
			r.commandIDs = append(r.commandIDs, requestIDOf(o))
		}
	}
	if len(refused.IDs) == 0 {
		return nil, r.err
	}
	return []Refusal{refused}, r.err
}

func (r *fakeRoute) setError(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
}

func (r *fakeRoute) sentIDs() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.commandIDs, "")
}

// fakeLeader returns the route that the test has set.
type fakeLeader struct {
	mu    sync.Mutex
	route Route
}

func (l *fakeLeader) find(context.Context) Route {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.route
}

func (l *fakeLeader) setRoute(to Route) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.route = to
}

func TestCommandsAreResentUntilTheyAreAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var leader fakeLeader
		f := New(Config{Find: leader.find, ResendAfter: 2 * time.Second, MaxWaiting: 3})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			f.Run(ctx)
		}()
		command := func(id string) fsm.Command {
			return withID(id, newCancel())
		}
		results := make(chan error, 8)
		for _, id := range []string{"a", "b"} {
			go func() {
				r, err := f.Propose(ctx, Forever, command(id))
				if err == nil && r.RequestID != id {
					err = fmt.Errorf("%q got the answer of %q", id, r.RequestID)
				}
				results <- err
			}()
			synctest.Wait()
		}
		time.Sleep(time.Second) // without a leader
		synctest.Wait()
		first := &fakeRoute{}
		leader.setRoute(first)
		time.Sleep(time.Second)
		synctest.Wait()
		if got := first.sentIDs(); got != "ab" {
			t.Errorf("the first leader got %q, want ab", got)
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if got := first.sentIDs(); got != "abab" {
			t.Errorf("without an answer, the first leader got %q, want abab", got)
		}
		if got := f.Load().Repeats; got != 2 {
			t.Errorf("got %d repeated commands, want 2", got)
		}
		full := &fakeRoute{refusesAll: true}
		leader.setRoute(full)
		time.Sleep(time.Second)
		synctest.Wait()
		broken := &fakeRoute{err: errors.New("the connection broke")}
		leader.setRoute(broken)
		time.Sleep(time.Second)
		synctest.Wait()
		second := &fakeRoute{}
		leader.setRoute(second)
		time.Sleep(time.Second)
		synctest.Wait()
		if got := second.sentIDs(); got != "ab" && got != "ba" {
			t.Errorf("the second leader got %q, want a and b", got)
		}
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_NOT_LEADER, IDs: []string{"a"}})
		time.Sleep(200 * time.Millisecond)
		synctest.Wait()
		if got := strings.Count(second.sentIDs(), "a"); got != 2 {
			t.Errorf("a refused command was sent %d times, want 2", got)
		}
		f.Answer([]fsm.Result{{RequestID: "x"}, {RequestID: "b"}, {RequestID: "a"}})
		for range 2 {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
		short, stop := context.WithTimeout(ctx, time.Second)
		defer stop()
		if _, err := f.Propose(short, Forever, command("c")); !errors.Is(err, clusterapi.ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got error %v without an answer, want ErrUnavailable and DeadlineExceeded", err)
		}
		if len(f.pending.byID) != 0 {
			t.Errorf("got %d waiting commands, want 0", len(f.pending.byID))
		}
		cancel()
		<-done
	})
}

func TestProposeWaitsNoLongerThanMaxWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 2})
		for _, maxWait := range []time.Duration{3 * time.Second, 0, -time.Second} {
			began := time.Now()
			_, err := f.Propose(context.Background(), maxWait, newCancel())
			if !errors.Is(err, clusterapi.ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("maximum %s: got error %v", maxWait, err)
			}
			if took := time.Since(began); took != max(0, maxWait) || len(f.pending.byID) != 0 {
				t.Errorf("maximum %s: got an error after %s, and %d waiting commands; want an error after the maximum, and none", maxWait, took, len(f.pending.byID))
			}
		}
		f.pending.unsent = nil
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := f.Propose(ctx, time.Hour, newCancel()); !errors.Is(err, context.Canceled) {
			t.Errorf("got error %v for a cancelled context", err)
		}
	})
}

// One timer serves all callers. Each wait must end at its own time, in any order. Callers of the same command all wait
// as long as the most patient one.
func TestEachCallExpiresAtItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
		began := time.Now()
		var calls sync.WaitGroup
		call := func(cmd fsm.Command, maxWait, want time.Duration) {
			calls.Go(func() {
				_, err := f.Propose(t.Context(), maxWait, cmd)
				if took := time.Since(began); took != want || !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("a call with the maximum %s returned after %s, want %s: %v", maxWait, took, want, err)
				}
			})
			synctest.Wait()
		}
		for _, s := range []int{7, 3, 5, 1, 9, 3} {
			maxWait := time.Duration(s) * time.Second
			call(newCancel(), maxWait, maxWait)
		}
		shared := newCancel()
		call(shared, 2*time.Second, 8*time.Second)
		call(shared, 8*time.Second, 8*time.Second)
		call(shared, 4*time.Second, 8*time.Second)
		calls.Wait()
		synctest.Wait()
		if len(f.pending.byID) != 0 || !f.nextExpiry.IsZero() {
			t.Errorf("got %d waiting commands, and the next expiry at %s; want neither", len(f.pending.byID), f.nextExpiry)
		}
		unbounded, unboundedToo := newCancel(), newCancel()
		for _, c := range []struct {
			cmd     fsm.Command
			maxWait time.Duration
		}{{unbounded, time.Second}, {unbounded, Forever}, {unboundedToo, Forever}, {unboundedToo, time.Second}} {
			calls.Go(func() {
				if _, err := f.Propose(t.Context(), c.maxWait, c.cmd); !errors.Is(err, clusterapi.ErrUnavailable) || time.Since(began) < time.Hour {
					t.Errorf("a call that shares a command with an unlimited one returned after %s: %v", time.Since(began), err)
				}
			})
			synctest.Wait()
		}
		time.Sleep(time.Hour)
		f.Close()
		calls.Wait()
	})
}

// Checking all callers is expensive, so one check ends the waits of several callers. No wait may end early, or much too
// late.
func TestCallsThatExpireTogetherAreHandledTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 1000})
		began, ends := time.Now(), make(chan time.Duration, 100)
		for i := range cap(ends) {
			maxWait := time.Second + time.Duration(i)*time.Millisecond
			go func() {
				_, _ = f.Propose(t.Context(), maxWait, newCancel())
				took := time.Since(began)
				if took < maxWait || took > maxWait+expiryInterval {
					t.Errorf("a call with the maximum %s returned after %s", maxWait, took)
				}
				ends <- took
			}()
		}
		looks := map[time.Duration]bool{}
		for range cap(ends) {
			looks[<-ends] = true
		}
		if len(looks) > 11 {
			t.Errorf("got %d checks in a tenth of a second, want at most 11", len(looks))
		}
	})
}

func TestCommandsWithoutAnIDGetSeparateAnswers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 100})
		first, err := f.register(withID("", newCancel()), Forever)
		if err != nil {
			t.Fatal(err)
		}
		second, err := f.register(withID("", newCancel()), Forever)
		if err != nil {
			t.Fatal(err)
		}
		f.Answer([]fsm.Result{{RequestID: first.id}})
		if !isAnswered(first) || isAnswered(second) {
			t.Errorf("answer to %q: the first caller got one: %v, the second: %v", first.id, isAnswered(first), isAnswered(second))
		}
	})
}

func TestForwarderLimitsWaitingCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 2})
		errs := make(chan error, 3)
		for range 2 {
			go func() {
				_, err := f.Propose(context.Background(), Forever, newCancel())
				errs <- err
			}()
		}
		synctest.Wait()
		if _, err := f.Propose(context.Background(), Forever, newCancel()); !errors.Is(err, clusterapi.ErrOverloaded) {
			t.Errorf("got error %v for a third command, want ErrOverloaded", err)
		}
		if _, err := f.Propose(context.Background(), Forever, &limpetv1.Command{}); err == nil {
			t.Error("an empty command was accepted")
		}
		f.Close()
		for range 2 {
			if err := <-errs; !errors.Is(err, clusterapi.ErrUnavailable) {
				t.Errorf("got error %v when the forwarder closed, want ErrUnavailable", err)
			}
		}
		if _, err := f.Propose(context.Background(), Forever, newCancel()); !errors.Is(err, clusterapi.ErrClosed) {
			t.Errorf("got error %v after Close, want ErrClosed", err)
		}
	})
}

// isAnswered reports whether a wait has ended.
func isAnswered(w *pendingCommand) bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// instantRoute is a route that answers each command at once.
type instantRoute struct{ forwarder *Forwarder }

func (r *instantRoute) Send(batch []Offer) ([]Refusal, error) {
	for _, o := range batch {
		r.forwarder.Answer([]fsm.Result{{RequestID: requestIDOf(o)}})
	}
	return nil, nil
}

// A command can arrive just after the forwarder has found that no command is waiting. The forwarder must not record
// this command as sent. Otherwise, it would send the command only after ResendAfter.
func TestCommandIsSentWhenTheTableBecomesEmpty(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		to := &instantRoute{}
		f := New(Config{Find: func(context.Context) Route { return to }, ResendAfter: time.Hour, MaxWaiting: 100})
		to.forwarder = f
		var steps atomic.Int64
		const often = 64
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			for last := Route(nil); ctx.Err() == nil; steps.Add(1) {
				last = f.sendNextBatch(ctx, last)
				if steps.Load()%often == 0 {
					runtime.Gosched() // lets other goroutines run on a machine with a single processor
				}
			}
		}()
		defer func() { stop(); <-done }()
		const soon = 3 // number of steps within which a command must be sent: the current step may miss the command, the next one sends it, and one is spare
		spins := 0
		for i := range 2_000 {
			w, err := f.register(newCancel(), Forever)
			if err != nil {
				t.Fatal(err)
			}
			for before := steps.Load(); !isAnswered(w); {
				if now := steps.Load(); now > before+soon && !isAnswered(w) {
					t.Fatalf("got no answer to command %d after %d steps", i, now-before)
				}
				if spins++; spins%often == 0 {
					runtime.Gosched()
				}
			}
		}
	})
}

// During an outage, callers arrive, wait and expire. Their commands must not use more and more memory.
func TestExpiredCallsUseNoMemoryWithoutALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{Find: noRoute, ResendAfter: time.Second, MaxWaiting: 1000})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			f.Run(ctx)
		}()
		stays := make(chan error, 1)
		go func() {
			_, err := f.Propose(ctx, Forever, newTrigger())
			stays <- err
		}()
		synctest.Wait()
		for range 50 {
			errs := make(chan error, 100)
			for range cap(errs) {
				go func() {
					short, stop := context.WithTimeout(ctx, time.Second)
					defer stop()
					_, err := f.Propose(short, Forever, newTrigger())
					errs <- err
				}()
			}
			for range cap(errs) {
				if err := <-errs; !errors.Is(err, clusterapi.ErrUnavailable) {
					t.Fatal(err)
				}
			}
		}
		f.mu.Lock()
		kept, waiting := len(f.pending.unsent), len(f.pending.byID)
		size := f.pending.totalBytes
		f.mu.Unlock()
		if waiting != 1 || kept > 200 || size > 100 {
			t.Errorf("after 5000 expired calls got %d unsent commands for %d waiting ones, and %d bytes", kept, waiting, size)
		}
		cancel()
		<-done
		if err := <-stays; !errors.Is(err, clusterapi.ErrUnavailable) {
			t.Error(err)
		}
	})
}

// Commands that don't fit into a batch are sent directly after it, and not at the next tick. The same applies to
// ResendAll, which sends all unanswered commands again.
func TestCommandsAreSentWithoutWaitingForATick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to, ctx := startForwarder(t)
		time.Sleep(time.Millisecond)
		f.mu.Lock() // so that the commands arrive together
		for _, id := range []string{"a", "b", "c"} {
			f.pending.add(id, withID(id, newCancel()), make([]byte, maxBatchBytes), time.Now())
		}
		f.mu.Unlock()
		f.Wake()
		synctest.Wait()
		if got := to.sentIDs(); got != "abc" {
			t.Errorf("got %q at once, want abc", got)
		}
		f.ResendAll()
		synctest.Wait()
		if got := to.sentIDs(); got != "abcabc" || ctx.Err() != nil {
			t.Errorf("got %q after ResendAll, want abcabc", got)
		}
	})
}

// The leader may have lost a command while it couldn't be reached. So the forwarder sends the command again as soon as
// it can, and not only after ResendAfter, even if the route is the same as before.
func TestCommandsAreResentSoonAfterAnInterruption(t *testing.T) {
	for name, c := range map[string]struct {
		interrupt func(*fakeLeader, *fakeRoute)
		maxDelay  time.Duration
	}{
		"no route":      {func(leader *fakeLeader, _ *fakeRoute) { leader.setRoute(nil) }, refusalPause},
		"sending fails": {func(_ *fakeLeader, route *fakeRoute) { route.setError(errors.New("the connection broke")) }, pollInterval},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*(time.Second+c.maxDelay), func(t *testing.T) {
				route := &fakeRoute{}
				leader := &fakeLeader{route: route}
				f := New(Config{Find: leader.find, ResendAfter: time.Hour, MaxWaiting: 100})
				go f.Run(t.Context())
				propose := func(id string) {
					go func() { _, _ = f.Propose(t.Context(), Forever, withID(id, newCancel())) }() // the test never answers
					synctest.Wait()
				}
				propose("a")
				for _, step := range []struct{ id, want string }{{"b", "a" + "ab"}, {"c", "a" + "ab" + "abc"}} {
					c.interrupt(leader, route)
					propose(step.id)
					time.Sleep(time.Second)
					synctest.Wait()
					leader.setRoute(route)
					route.setError(nil)
					time.Sleep(c.maxDelay)
					synctest.Wait()
					if got := route.sentIDs(); got != step.want {
						t.Errorf("the leader got %q, want %q", got, step.want)
					}
				}
			})
		})
	}
}

func TestIdleNodeDoesNotLookForTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		looks, to := 0, &instantRoute{}
		to.forwarder = New(Config{Find: func(context.Context) Route { looks++; return to }, ResendAfter: time.Second, MaxWaiting: 100})
		go to.forwarder.Run(t.Context())
		if _, err := to.forwarder.Propose(t.Context(), Forever, newCancel()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if looks != 1 {
			t.Errorf("got %d calls of Find for one command, want 1", looks)
		}
	})
}

func TestOneCallerCanLeaveASharedCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _, ctx := startForwarder(t)
		cmd := newCancel()
		short, leave := context.WithCancel(ctx)
		answers := make(chan error, 2)
		for _, ctx := range []context.Context{short, ctx} {
			go func() {
				_, err := f.Propose(ctx, Forever, cmd)
				answers <- err
			}()
			synctest.Wait()
		}
		leave()
		if err := <-answers; !errors.Is(err, clusterapi.ErrUnavailable) {
			t.Errorf("got error %v for the caller that left, want ErrUnavailable", err)
		}
		f.Answer([]fsm.Result{{RequestID: string(cmd.GetRequestId())}})
		if err := <-answers; err != nil {
			t.Errorf("got error %v for the remaining caller", err)
		}
	})
}

func TestUnknownCommandReturnsAdvice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _, ctx := startForwarder(t)
		cmd, answer := newCancel(), make(chan error, 1)
		go func() {
			_, err := f.Propose(ctx, Forever, cmd)
			answer <- err
		}()
		time.Sleep(time.Second)
		f.HandleRefusal(Refusal{Reason: limpetv1.PeerRefused_UNKNOWN_COMMAND, IDs: []string{string(cmd.GetRequestId())}})
		if err := <-answer; !errors.Is(err, errUnknownCommand) {
			t.Errorf("got error %v, want advice to upgrade", err)
		}
	})
}
