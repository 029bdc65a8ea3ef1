package state

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/table"
)

// TimerKind is the kind of object that a timer belongs to.
type TimerKind uint8

// The kinds of timers. If several timers are due, they fire in this order.
const (
	// TaskTimer is the deadline of a task run, which has only one at a time.
	TaskTimer TimerKind = iota + 1
	// WorkerTimer is the deadline of a worker's drain, or the end of the time during which the scheduler avoids the
	// worker.
	WorkerTimer
	// RateTimer is the end of a rate limit's window or pause.
	RateTimer
	// StepTimer is the end of a sleep in a step of a durable task.
	StepTimer
	// BindingTimer is the time at which a sticky key has been idle or bound for too long, or needs another look.
	BindingTimer
	// NeedTimer is the next check of a key that waits for an amount, or the time at which its failed loads are forgotten.
	NeedTimer
	// ProducerTimer is the time at which the record of an idle producer of a topic is deleted.
	ProducerTimer
	// ListUploadTimer is the time at which the lists of an unfinished import are deleted.
	ListUploadTimer
	// StoredKeyTimer is the time at which a stored key expires, or at which the delay or the pause of one of its timers ends.
	StoredKeyTimer
	// KeyDateTimer is the date for which a timer of a stored key was set. Only this kind follows the leader's wall clock.
	KeyDateTimer
	// WorkflowTimer is the next step in moving task runs out of their queues because their workflow is paused, or back
	// after the pause.
	WorkflowTimer
	// TenantTimer is the next step in deleting the data of a deleted tenant.
	TenantTimer
	// TopicTimer is the next step in removing the data of a deleted topic or an unused upload.
	TopicTimer
	// MessageTimer is the next step in removing the expired messages of a [TopicGroup].
	MessageTimer
)

// Timer is a point in cluster time at which the machine must do something with an object.
type Timer struct {
	Kind TimerKind
	At   Instant // Unix nanoseconds for KeyDateTimer
	ID   string
}

func lessTimer(a, b Timer) bool {
	if a.Kind != b.Kind {
		return a.Kind < b.Kind
	}
	if a.At != b.At {
		return a.At < b.At
	}
	return a.ID < b.ID
}

// setTimer adds the timer of an object, and stopTimer removes it. Neither does anything if the time is 0.
func (s *State) setTimer(k TimerKind, at Instant, id string) {
	if at != 0 {
		tablesOf(s.View).timers.Set(Timer{k, at, id})
	}
}

func (s *State) stopTimer(k TimerKind, at Instant, id string) {
	if at != 0 {
		tablesOf(s.View).timers.Delete(Timer{k, at, id})
	}
}

// firstTimerFrom returns the earliest timer of kind k, or of the next kind that has timers.
//
//go:noinline
func (v View) firstTimerFrom(k TimerKind) (Timer, bool) {
	return tablesOf(v).timers.First(Timer{Kind: k})
}

// dueTime returns the cluster time at which a timer is due, if the wall clock doesn't jump.
func (v View) dueTime(t Timer) Instant {
	if t.Kind == KeyDateTimer {
		return v.Now().Add(time.Duration(max(0, int64(t.At)-v.Wall())))
	}
	return t.At
}

// NextTimer returns the time of the earliest timer.
func (v View) NextTimer() (at Instant, ok bool) {
	for t, found := v.firstTimerFrom(TaskTimer); found; t, found = v.firstTimerFrom(t.Kind + 1) {
		if due := v.dueTime(t); !ok || due < at {
			at, ok = due, true
		}
	}
	return at, ok
}

// NextExpiry returns the earliest time at which an idempotency key, a token record, a revocation or the record of a deleted
// key expires. These objects have no timers.
//
//go:noinline
func (v View) NextExpiry() (at Instant, ok bool) {
	t := tablesOf(v)
	for _, index := range [...]*table.Index[timedObjectKey]{&t.expiringIdempotency, &t.expiringCallerKeys, &t.expiringTokens, &t.expiringRevocations, &t.expiringKeyDeletions} {
		if k, found := index.Min(); found && (!ok || k.at < at) {
			at, ok = k.at, true
		}
	}
	return at, ok
}

// Due returns a due timer of the kind first or a later one. If there are several, the order is by kind, then by time. But the
// two kinds of stored keys share their turn: the timer that has been due for longer comes first.
func (v View) Due(first TimerKind) (Timer, bool) {
	for t, found := v.firstTimerFrom(first); found; t, found = v.firstTimerFrom(t.Kind + 1) {
		if v.dueTime(t) > v.Now() {
			continue
		}
		if t.Kind == StoredKeyTimer {
			if date, ok := v.firstTimerFrom(KeyDateTimer); ok && date.Kind == KeyDateTimer && v.Wall()-int64(date.At) > int64(v.Now().Sub(t.At)) {
				return date, true
			}
		}
		return t, true
	}
	return Timer{}, false
}

// DeleteTimer deletes a timer whose object no longer exists, so that it doesn't block other timers.
//
//go:noinline
func (s *State) DeleteTimer(t Timer) { tablesOf(s.View).timers.Delete(t) }
