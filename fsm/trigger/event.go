// Package trigger defines the records of events, filters, schedules and webhooks, which start runs.
package trigger

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Event is an event that a client or a webhook has sent.
type Event struct {
	ID       string
	Tenant   ids.Tenant
	Key      string
	Payload  []byte // JSON object
	Metadata []byte
	Scope    string
	Seq      clock.Seq
	Wall     int64
	// Starts contains the results for the workflows that the event triggers. A workflow has a result for each filter
	// that matches.
	Starts []Start
	// Woke contains runs with a task that was waiting for the event. If there are many, it contains only the first
	// ones.
	Woke []ids.Run
	// Webhook is the name of the webhook that received the event. It is empty for other events.
	Webhook string
	// Priority is the priority of the runs that the event starts, or 0 for the default of each workflow. Since level 7.
	Priority int32
}

// Start is the result of an event for one workflow that it triggers: a new run, or the reason why no run started.
type Start struct {
	Workflow ids.Workflow
	Cause    cause.Start
	// Run is the run that already has the idempotency key, if Cause is KeyTaken.
	Run ids.Run
	// Filter is the filter that matched the event. If the evaluation of a filter failed, it is this filter, and Fault
	// is the error. If Cause is NoKey, Fault is the error of the idempotency expression. If it is NoWorker, Fault is the
	// code of the reason.
	Filter FilterID
	Fault  string
}

// Fields implements codec.Object.
func (x *Start) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Workflow)
	codec.Num(c, 2, &x.Cause)
	codec.Str(c, 3, &x.Run)
	codec.Str(c, 4, &x.Filter)
	codec.Str(c, 5, &x.Fault)
}

// RunOf returns the ID of the run that the event starts for a workflow. If the workflow has filters, each matching
// filter f starts its own run. The ID depends only on the event, w and f, so that all nodes compute the same one.
func (e *Event) RunOf(w ids.Workflow, f FilterID) ids.Run {
	if f != "" {
		return ids.Run(ids.Derive(e.ID, string(w)+"/"+string(f)))
	}
	return ids.Run(ids.ForTask(ids.Run(e.ID), int(ids.Hash(string(w))), 2))
}

// Fields implements codec.Object.
func (e *Event) Fields(c *codec.Codec) {
	codec.Str(c, 1, &e.ID)
	codec.Str(c, 2, &e.Tenant)
	codec.Str(c, 3, &e.Key)
	codec.Raw(c, 4, &e.Payload)
	codec.Raw(c, 5, &e.Metadata)
	codec.Str(c, 6, &e.Scope)
	codec.Num(c, 7, &e.Seq)
	codec.Num(c, 8, &e.Wall)
	codec.Subs(c, 9, &e.Starts)
	codec.Name(c, 10, &e.Webhook)
	codec.Strs(c, 11, &e.Woke)
	codec.Num(c, 12, &e.Priority)
}

// Cost returns the approximate size of the event in bytes.
func (e *Event) Cost() int {
	const start = 64 // approximate size of a [Start] without its texts, in bytes
	n := len(e.Key) + len(e.Scope) + len(e.Webhook) + len(e.Payload) + len(e.Metadata) + len(e.Starts)*start
	for i := range e.Starts {
		n += len(e.Starts[i].Filter) + len(e.Starts[i].Fault)
	}
	for _, id := range e.Woke {
		n += len(id)
	}
	return n
}
