package transporttest

import (
	"testing"
	"testing/synctest"
)

// WantNow lets all goroutines run until they wait, and then stops the test unless the condition holds. No virtual time
// passes. what describes the condition.
func WantNow(tb testing.TB, what string, condition func() bool) {
	tb.Helper()
	synctest.Wait()
	if !condition() {
		tb.Fatalf("all goroutines wait, and this has not happened: %s", what)
	}
}

// Pending is a call that runs in the background, in virtual time.
type Pending[T any] struct {
	done  chan struct{}
	value T
	err   error
}

// Start runs call in a goroutine, and returns when it has finished or waits. The call must end before the cleanup of
// the test does.
func Start[T any](call func() (T, error)) *Pending[T] {
	p := &Pending[T]{done: make(chan struct{})}
	go func() {
		defer close(p.done)
		p.value, p.err = call()
	}()
	synctest.Wait()
	return p
}

// IsDone lets all goroutines run until they wait, and reports whether the call has returned.
func (p *Pending[T]) IsDone() bool {
	synctest.Wait()
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// WantWaiting stops the test if the call has returned.
func (p *Pending[T]) WantWaiting(tb testing.TB) {
	tb.Helper()
	if p.IsDone() {
		tb.Fatalf("the call returned %v and the error %v, want it to wait", p.value, p.err)
	}
}

// Now returns the results of the call. It stops the test if the call still waits, without letting virtual time pass.
func (p *Pending[T]) Now(tb testing.TB) (T, error) {
	tb.Helper()
	if !p.IsDone() {
		tb.Fatal("the call still waits, want it to return at once")
	}
	return p.value, p.err
}

// Wait returns the results of the call. Virtual time passes until the call returns.
func (p *Pending[T]) Wait() (T, error) {
	<-p.done
	return p.value, p.err
}

// Inbox receives the messages of a stream. Unlike the stream itself, it can assert that no message has arrived.
type Inbox[T any] struct {
	recv    func() (T, error)
	pending *Pending[T] // the call of recv that WantNothing or Arrived has started, or nil
}

// NewInbox returns an inbox that calls recv for each message.
func NewInbox[T any](recv func() (T, error)) *Inbox[T] { return &Inbox[T]{recv: recv} }

// Recv waits for the next message, or for the end of the stream.
func (in *Inbox[T]) Recv() (T, error) {
	if p := in.pending; p != nil {
		in.pending = nil
		return p.Wait()
	}
	return in.recv()
}

// Next waits for the next message. It stops the test if the stream ends.
func (in *Inbox[T]) Next(tb testing.TB) T {
	tb.Helper()
	message, err := in.Recv()
	if err != nil {
		tb.Fatal("wait for a message: ", err)
	}
	return message
}

// WantNothing lets all goroutines run until they wait, and stops the test if a message has arrived or the stream has
// ended.
func (in *Inbox[T]) WantNothing(tb testing.TB) {
	tb.Helper()
	if in.pending == nil {
		in.pending = Start(in.recv)
	}
	in.pending.WantWaiting(tb)
}

// Arrived lets all goroutines run until they wait, and returns the messages that have arrived. If the stream has ended,
// the next call of Recv returns its error.
func (in *Inbox[T]) Arrived(tb testing.TB) (messages []T) {
	tb.Helper()
	for {
		if in.pending == nil {
			in.pending = Start(in.recv)
		}
		if !in.pending.IsDone() || in.pending.err != nil {
			return messages
		}
		messages = append(messages, in.Next(tb))
	}
}

// WaitForEnd waits until the stream ends, and returns its error. It ignores messages that still arrive.
func (in *Inbox[T]) WaitForEnd() error {
	for {
		if _, err := in.Recv(); err != nil {
			return err
		}
	}
}

// Case runs one of several cases that share a cluster, because t.Run is not allowed in virtual time. If the case causes
// the first failure of the test, Case logs its name.
func Case(tb testing.TB, name string, run func()) {
	tb.Helper()
	hadFailed := tb.Failed()
	defer func() {
		if tb.Failed() && !hadFailed {
			tb.Logf("the first failure is in the case %q", name)
		}
	}()
	run()
}
