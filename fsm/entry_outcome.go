package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Result is the result of one command. Callers find the result of their command by RequestID.
type Result struct {
	RequestID string
	// Seq is the number of commands that the machine has applied, including this one.
	Seq state.Seq
	// IDs contains the IDs of the objects that the command has created, found or changed, in the order of the request.
	// For example, these are the runs of TriggerRuns, the version and the workflow of PutWorkflow, or the task runs
	// that CancelTasks has cancelled.
	IDs []string
	// Taken contains the indexes in IDs of runs that existed before the command, because they already hold the
	// requested idempotency keys.
	Taken []int
	// Refusal is set if the command was refused. A refused command has changed nothing.
	Refusal *Refusal
	// Ignored is true if the command was accepted but changed nothing, for example because it repeats a report.
	Ignored bool
}

// Outcome is the result of applying one entry.
type Outcome struct {
	Results []Result
	Effects []Effect
	// Timers is the number of timers that have fired.
	Timers int
	// Fenced is the number of workers' reports that were refused because they are about an attempt that is over.
	Fenced int
	// Forgotten contains the finished runs that were removed from the state, in the order in which they ended. Each run
	// is reported once. The history of runs is built from this list.
	Forgotten []*state.Archived
	// Waited contains the queue time of each task run that the entry has assigned.
	Waited []time.Duration
	// News contains the changes to leases and pins, which nodes show in their timeline.
	News []News
}

// LastSeq returns the Seq of the last result, or 0 if there is none. If two nodes get different values for the same
// entry, their states already differed before it.
func (o *Outcome) LastSeq() state.Seq {
	if len(o.Results) == 0 {
		return 0
	}
	return o.Results[len(o.Results)-1].Seq
}

// EffectKind says which kind of object has changed, and how.
type EffectKind uint8

// These are the kinds of changes that effects report.
const (
	// WorkerChanged means that the task runs, the lease or the labels of the worker with this ID have changed. The
	// worker's session must check whether it has to send updates.
	WorkerChanged EffectKind = iota + 1
	// RunChanged means that the run with this ID, or one of its task runs, has changed. For example, it has a new
	// status or has streamed output.
	RunChanged
	// RunFinished means that the run with this ID has ended. Callers that wait for its result can be answered.
	RunFinished
	// Reset means that a snapshot was restored, so all objects may have changed.
	Reset
	// TopicChanged means that the topic with this ID has new messages, or was deleted.
	TopicChanged
)

// Effect tells other parts of the node that a command has changed an object. It contains only the ID of the object;
// readers get the new state from a [state.View].
type Effect struct {
	Kind EffectKind
	ID   string
}
