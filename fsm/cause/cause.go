// Package cause defines codes for why a lease, an attempt or a task run ended, and why a task run waits. The cluster
// decides by these codes and never by a text. The numbers and codes are stored in logs and snapshots, so their meaning
// must never change.
package cause

import "slices"

// Lease is the reason why a lease is suspect or lost. The numbers match limpet.v1.LeaseCause.
type Lease uint8

// These are the reasons why a lease is suspect or lost.
const (
	// LeaseNone means that the lease is live, or that an old version without causes wrote it.
	LeaseNone Lease = iota
	// Registered means that the worker has registered but not opened a stream yet.
	Registered
	// StreamEnded means that the worker's stream broke or was closed.
	StreamEnded
	// NodeGone means that the node with the worker's stream has left, failed or restarted, or that the cluster
	// continues from a saved state, such as a backup.
	NodeGone
	// Silent means that no heartbeat arrived for a whole lease TTL.
	Silent
	// SilentAfterStream means that the stream ended and no heartbeat arrived afterwards.
	SilentAfterStream
	// NoStream means that heartbeats arrived but the worker opened no stream.
	NoStream
	// ProcessGone means that no node can reach the worker's process.
	ProcessGone
	// ProcessExited means that the program that started the process reported its exit.
	ProcessExited
	// Unsubscribed means that the worker disconnected on purpose.
	Unsubscribed
	// StateGone means that another process has registered with the identity of this worker, but without the worker's
	// local state.
	StateGone
	// Drained means that the worker was draining and had no task runs left.
	Drained
	// DrainDeadline means that the deadline of the drain has passed.
	DrainDeadline
)

var leaseCauseNames = [...]string{ //nolint:gochecknoglobals // a table that is never changed
	"NONE", "REGISTERED", "STREAM_ENDED", "NODE_GONE", "SILENT", "SILENT_AFTER_STREAM", "NO_STREAM", "PROCESS_GONE", "PROCESS_EXITED",
	"UNSUBSCRIBED", "STATE_GONE", "DRAINED", "DRAIN_DEADLINE",
}

// String returns the name in capitals, such as "SILENT".
func (c Lease) String() string { return nameOrUnknown(leaseCauseNames[:], int(c)) }

// MissedHeartbeats reports whether the lease was lost because heartbeats or a stream were missing. All other causes are
// events, such as the exit of the process.
func (c Lease) MissedHeartbeats() bool { return c >= Silent && c <= NoStream }

// End is the reason why an attempt or a task run did not complete.
type End uint8

// Reasons for the end of an attempt or a task run.
const (
	// EndNone means that the task run has completed or not ended, or that an old version without causes ended it.
	EndNone End = iota
	// TaskFailed means that the worker reported a failure.
	TaskFailed
	// ExecutionTimeout means that the task ran for too long.
	ExecutionTimeout
	// ScheduleTimeout means that the task run was not assigned to a worker in time.
	ScheduleTimeout
	// NotStarted means that the worker received the task run but did not report its start.
	NotStarted
	// LeaseLost means that the lease of the worker was lost.
	LeaseLost
	// Requeues means that the task run was requeued too often.
	Requeues
	// PinLost means that the run's pinned worker was lost and that the run is set to fail in this case.
	PinLost
	// ConditionBroken means that a condition can't be evaluated.
	ConditionBroken
	// ConditionCostly means that a condition takes too long to evaluate.
	ConditionCostly
	// CancelRequested means that a client cancelled the task run.
	CancelRequested
	// CancelledByWorker means that the worker cancelled the task run.
	CancelledByWorker
	// CancelCondition means that the task's cancel condition was true.
	CancelCondition
	// ConditionUnmet means that a condition of the task can no longer become true.
	ConditionUnmet
	// ParentEnded means that a parent task failed or was cancelled.
	ParentEnded
	// SkipCondition means that the task's skip condition was true.
	SkipCondition
	// ParentsSkipped means that all parent tasks were skipped.
	ParentsSkipped
	// NotNeeded means that the task runs only after a failure, and no task failed.
	NotNeeded
	// LimitKeyBroken means that the expression for the key of a concurrency limit or a batch failed.
	LimitKeyBroken
	// LimitReached means that a concurrency limit was reached and its strategy cancels new runs.
	LimitReached
	// DisplacedByLimit means that a concurrency limit cancelled the task run in favour of a newer run.
	DisplacedByLimit
	// RateBroken means that a rate limit can never grant the units that the task run needs, or that an expression of
	// the limit failed.
	RateBroken
	// QueueTTLOver means that the task run was queued for too long while its workflow was paused.
	QueueTTLOver
	// WorkflowDeleted means that the workflow was deleted while it was paused.
	WorkflowDeleted
	// StateLimit means that the commit of a call would have exceeded a limit on stored state.
	StateLimit
	// StateChanged means that the stored state or the worker of a key changed while its call was running.
	StateChanged
	// KeyLeft means that a shared call was still running when its key had to leave the worker.
	KeyLeft
	// NoMethod means that workers serve the class of a call, but none of them has its method.
	NoMethod
	// NoRoom means that the worker of a call lacked the amount of its key or space for its folder, so that the call has not begun.
	NoRoom
)

var endCauseNames = [...]string{ //nolint:gochecknoglobals // a table that is never changed
	"NONE", "TASK_FAILED", "EXECUTION_TIMEOUT", "SCHEDULE_TIMEOUT", "NOT_STARTED", "LEASE_LOST", "REQUEUES", "PIN_LOST",
	"CONDITION_BROKEN", "CONDITION_TOO_COSTLY", "CANCEL_REQUESTED", "CANCELLED_BY_WORKER", "CANCEL_CONDITION", "CONDITION_UNMET",
	"PARENT_ENDED", "SKIP_CONDITION", "PARENTS_SKIPPED", "NOT_NEEDED", "LIMIT_KEY_BROKEN", "LIMIT_REACHED", "DISPLACED_BY_LIMIT",
	"RATE_LIMIT_BROKEN", "QUEUE_TTL", "WORKFLOW_DELETED", "STATE_LIMIT", "STATE_CHANGED", "KEY_LEFT", "NO_METHOD",
	"NO_ROOM",
}

// String returns the name in capitals, such as "TASK_FAILED".
func (c End) String() string { return nameOrUnknown(endCauseNames[:], int(c)) }

// IsTimeout reports whether the task run exceeded its execution or schedule timeout.
func (c End) IsTimeout() bool { return c == ExecutionTimeout || c == ScheduleTimeout }

// CancelledOnPurpose reports whether the task run was cancelled on purpose: by a client, by its worker or by its cancel
// condition.
func (c End) CancelledOnPurpose() bool {
	return c == CancelRequested || c == CancelledByWorker || c == CancelCondition
}

// Start is the result of an event for one workflow that it triggers, or the result of a schedule that was due.
type Start uint8

// Results of an event or a schedule.
const (
	// Started means that a run was started.
	Started Start = iota + 1
	// Unserved means that the workflow uses a feature that this cluster does not support.
	Unserved
	// Filtered means that the workflow has filters and that nodes with an older build do not support them.
	Filtered
	// Withheld means that a limit of the tenant or the cluster prevented the run. The event was still accepted, because
	// task runs waited for it.
	Withheld
	// KeyTaken means that another run has the idempotency key.
	KeyTaken
	// NoKey means that the expression for the idempotency key failed or returned no key.
	NoKey
	// NoScope means that the workflow has filters but the event has no scope.
	NoScope
	// OtherScope means that the workflow has filters, but none for the event's scope.
	OtherScope
	// NoMatch means that no filter for the event's scope matched.
	NoMatch
	// FilterBroken means that a filter for the event's scope could not be evaluated.
	FilterBroken
	// Dropped means that the workflow is paused and that its schedules start no runs during a pause.
	Dropped
	// NoStickyKey means that the run would have no valid sticky key.
	NoStickyKey
	// NoWorker means that the worker in the metadata limpet.worker can't take the run.
	NoWorker
)

// Intended reports whether the result is what the workflow's author intended: a run, or no run because of a filter or a
// pause.
func (c Start) Intended() bool {
	return c == Started || c == OtherScope || c == NoMatch || c == Dropped
}

var startCauseNames = [...]string{ //nolint:gochecknoglobals // a table that is never changed
	"NONE", "STARTED", "UNSERVED", "FILTERED", "WITHHELD", "KEY_TAKEN", "NO_KEY", "NO_SCOPE", "OTHER_SCOPE", "NO_MATCH", "FILTER_BROKEN", "DROPPED",
	"NO_STICKY_KEY", "NO_WORKER",
}

// String returns the name in capitals, such as "STARTED".
func (c Start) String() string { return nameOrUnknown(startCauseNames[:], int(c)) }

// ParseStart returns the value for a name in capitals, or 0 if this version does not know the name.
func ParseStart(word string) Start {
	return Start(max(0, slices.Index(startCauseNames[:], word)))
}

func nameOrUnknown(names []string, at int) string {
	if at < len(names) {
		return names[at]
	}
	return "UNKNOWN"
}
