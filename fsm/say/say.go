// Package say turns the codes and arguments in the state into text. gRPC, REST, the dashboard and the
// command line all use it, so they show the same text.
package say

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// TaskEvent returns the text for an event of a task run.
func TaskEvent(e taskevent.Event) string {
	switch e.Kind {
	case taskevent.Omitted:
		return fmt.Sprintf("%d earlier events were removed", e.Count)
	case taskevent.Queued:
		return "queued for a worker"
	case taskevent.PinMoved:
		return "the run moved from worker " + e.Text + " to worker " + e.Worker
	case taskevent.Overflowed:
		return "goes to another worker, because worker " + e.Text + " was not available in time; the run stays pinned to it"
	case taskevent.Assigned:
		return "assigned to a worker"
	case taskevent.Started:
		return "started"
	case taskevent.SlotReleased:
		return "released its slots and continues"
	case taskevent.Completed:
		return "completed"
	case taskevent.Failed, taskevent.Cancelled, taskevent.Skipped, taskevent.Reassigned:
		return endText(e)
	case taskevent.Retrying:
		return "waiting to retry"
	case taskevent.Replayed:
		if e.Cause != cause.EndNone {
			return "the run starts again on another worker"
		}
		return "replayed"
	case taskevent.WaitingForBatch:
		return "waiting for its batch"
	case taskevent.BatchFlushed:
		return "sent to a worker in a batch of " + e.Text
	case taskevent.Evicted:
		if e.Why != nil {
			return "left its worker, and " + Reason(*e.Why)
		}
		if e.Text == "" {
			return "left its worker until a step ends"
		}
		return "left its worker until a step ends: " + e.Text
	}
	return "unknown event of a newer version"
}

var endTexts = map[cause.End]string{ //nolint:gochecknoglobals // a table that is never changed
	cause.TaskFailed: "the worker reported an error", cause.ExecutionTimeout: "its execution timeout ended",
	cause.ScheduleTimeout: "no worker took it within its schedule timeout", cause.NotStarted: "the worker did not confirm the start",
	cause.LeaseLost: "the worker was lost", cause.Requeues: "it returned to the queue too often",
	cause.PinLost:         "the worker that the run is pinned to was lost",
	cause.ConditionBroken: "a condition cannot be evaluated", cause.ConditionCostly: "a condition takes too long to evaluate",
	cause.CancelRequested: "on request", cause.CancelledByWorker: "by its worker",
	cause.CancelCondition: "its cancel condition is true", cause.ConditionUnmet: "its wait condition can no longer be met",
	cause.ParentEnded: "a parent failed or was cancelled", cause.SkipCondition: "its skip condition is true",
	cause.ParentsSkipped: "all its parents were skipped", cause.NotNeeded: "no other task failed",
	cause.LimitKeyBroken: "a key expression has no valid value", cause.LimitReached: "a concurrency limit was reached",
	cause.DisplacedByLimit: "a concurrency limit kept a newer run instead", cause.RateBroken: "it needs more than its rate limit allows",
	cause.QueueTTLOver: "its workflow was paused, and it was queued for too long", cause.WorkflowDeleted: "its workflow was deleted",
	cause.StateLimit: "its state would have exceeded a limit", cause.StateChanged: "the state of its key has changed during the call",
	cause.KeyLeft: "its key has left the worker", cause.NoMethod: "no worker has its method",
	cause.NoRoom: "its worker had too little room for its key",
}

func endText(e taskevent.Event) string {
	text := map[taskevent.Kind]string{
		taskevent.Failed: "failed", taskevent.Cancelled: "cancelled", taskevent.Skipped: "skipped", taskevent.Reassigned: "taken from its worker",
	}[e.Kind]
	if why := endTexts[e.Cause]; why != "" {
		text += ": " + why
	}
	return text
}

// Unserved returns why a workflow with the given features can't run, or an empty string if the list is empty.
// untilUpgraded is true if this build has all of them, so that only the level of the cluster is too low.
func Unserved(features []string, untilUpgraded bool) string {
	switch {
	case len(features) == 0:
		return ""
	case untilUpgraded:
		return "the cluster supports " + strings.Join(features, ", ") + " only when all nodes are upgraded"
	}
	return "this version does not support " + strings.Join(features, ", ")
}

// Missing returns a sentence for each part of a workflow definition that has no effect in this cluster. unserved is a
// result of [Unserved]. crons and filtered are true if the workflow has crons or event filters that don't work yet,
// because some nodes run an older version.
func Missing(unserved string, crons, filtered bool) (out []string) {
	if unserved != "" {
		out = append(out, "cannot run: "+unserved)
	}
	if crons {
		out = append(out, "its crons start no runs until all nodes are upgraded")
	}
	if filtered {
		out = append(out, "events start no runs until all nodes are upgraded, because the workflow has filters")
	}
	return out
}

// NoWorker explains the result [cause.NoWorker] of an event, which stores only the code of the reason.
func NoWorker(why cause.Code) string {
	phrases := map[cause.Code]string{
		cause.NamedWorkerUnknown:   "there is no such worker",
		cause.NamedWorkerAmbiguous: "several workers have this name",
		cause.NamedWorkerEnded:     "the worker has ended",
		cause.NamedWorkerDraining:  "the worker is draining",
		cause.NamedWorkerStopping:  "the worker is stopping",
		cause.DesiredWorkerUnfit:   "the worker lacks an action, a label or slots for the workflow",
		cause.NamedWorkerLacksKey:  "the worker doesn't have the sticky key of the run",
	}
	return cmp.Or(phrases[why], string(why))
}

// ScheduleStart returns the result of a schedule that was due.
func ScheduleStart(c cause.Start) string {
	if c == cause.NoStickyKey {
		return "started no run: the schedule gave the run no valid sticky key"
	}
	return EventStart(c, "")
}

// EventStart returns what an event did for a workflow that it triggers. unserved says why the workflow can't run now,
// and is empty if it can.
func EventStart(c cause.Start, unserved string) string {
	switch c {
	case cause.Started:
		return "started a run"
	case cause.Unserved:
		return "started no run: " + cmp.Or(unserved, "the cluster did not support a feature of the workflow")
	case cause.Filtered:
		return "started no run: the workflow has filters, which work only when all nodes are upgraded"
	case cause.KeyTaken:
		return "started no run: another run has the same idempotency key"
	case cause.NoKey:
		return "started no run: the idempotency expression of the workflow has no value for this input"
	case cause.NoStickyKey:
		return "started no run: the event gives the run no valid sticky key"
	case cause.NoWorker:
		return "started no run: the worker in the metadata limpet.worker can't take it"
	case cause.NoScope:
		return "started no run: the workflow has filters, and the event has no scope"
	case cause.OtherScope:
		return "started no run: no filter of the workflow has the scope of the event"
	case cause.NoMatch:
		return "started no run: no filter of the workflow matches the event"
	case cause.FilterBroken:
		return "a filter of the workflow could not be evaluated"
	case cause.Dropped:
		return "started no run: the workflow was paused"
	case cause.Withheld:
		return "started no run: a limit of the tenant or the cluster was reached; trigger the workflow again when some runs have finished"
	}
	return "unknown result of a newer version"
}
