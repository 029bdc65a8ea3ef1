package sim

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// seenStep is a step of a durable task after the previous log entry, and the time at which it began.
type seenStep struct {
	step  *state.DurableStep
	since time.Duration
}

// recordSteps records the steps of a durable task that the log entry has changed. If the task is evicted without a
// hold, it also records the ended steps of its last attempt.
func (d *entryDiff) recordSteps(id state.TaskRunID) {
	l, ok := d.view.DurableLog(id)
	if !ok || d.previous.durableLogs[id] == l {
		return
	}
	t, _ := d.view.TaskRun(id)
	d.recordHold(d.previous.durableLogs[id], l, t)
	d.previous.durableLogs[id] = l
	if e, found := checkWakers(d.view, t); found {
		d.finals = append(d.finals, e)
	}
	for x := range d.view.DurableSteps(id) {
		e := history.Event{Run: string(t.Run), TaskRun: string(id), Call: x.Position(), Step: x.Node, Attempt: x.Attempt, Order: x.Order}
		if t.Status == state.Evicted && l.Hold == nil && x.Order != 0 && x.Attempt == l.Attempt && l.Contains(x) {
			e.Kind = history.EvictedAfterStep
			d.finals = append(d.finals, e)
		}
		key := string(id) + " " + x.Position()
		old, known := d.previous.steps[key]
		if old.step == x {
			continue
		}
		if x.State == state.StepWithdrawn {
			if known {
				d.recordWithdrawal(e, old.step, t)
			}
			delete(d.previous.steps, key)
			continue
		}
		if !known {
			old.since = d.at
		}
		d.previous.steps[key] = seenStep{x, old.since}
		e.Kind, e.Task, e.From, e.Output = history.StepStored, describeRequest(x), string(x.Child), describeResult(x)
		if !known || old.step.State == state.StepOpen {
			e.Cause = findMessageFault(d.view, t, x)
		}
		if x.Branch > 1 {
			e.Task += fmt.Sprint(" after ", l.Forks[x.Branch-2])
		}
		for i := range x.Conds {
			// A bug can replace a step by one with more conditions. The checker of I21 reports that.
			wasMet := known && i < len(old.step.Conds) && old.step.Conds[i].State == state.CondMet
			switch c := &x.Conds[i]; {
			case c.State != state.CondMet || wasMet:
			case c.IsSleep():
				length, _ := time.ParseDuration(c.Text)
				d.recordDeadline(history.Event{Kind: history.DeadlineExpired, TaskRun: string(id), Cause: "the sleep of a durable task", Since: old.since, Limit: length})
			case !slices.ContainsFunc(d.view.Events(t.Tenant), func(e *state.Event) bool { return meetsCondition(d.view, e, x, c) }):
				e.Detail = string(c.Data)
			}
		}
		d.finals = append(d.finals, e)
	}
}

// recordWithdrawal records that the step old was withdrawn. e identifies the step.
func (d *entryDiff) recordWithdrawal(e history.Event, old *state.DurableStep, t *state.TaskRun) {
	e.Kind, e.Attempt = history.StepWithdrawn, t.Attempt
	if old.Refused != nil {
		e.Status = history.StepWasRefused
	}
	d.finals = append(d.finals, e)
}

// recordHold records the hold of a task that the log entry has evicted. old is the task's previous log, or nil.
func (d *entryDiff) recordHold(old, l *state.DurableLog, t *state.TaskRun) {
	if hasNoNewEviction := old != nil && old.Evictions == l.Evictions; l.Hold == nil || hasNoNewEviction {
		return
	}
	why := map[cause.Code]string{
		cause.CodeChanged: history.HeldForChangedCode, cause.StepNotRepeated: history.HeldForMissingStep,
		cause.StepWaitsForRoom: history.HeldForRoom, cause.StepsInterrupted: history.HeldForStop,
	}[l.Hold.Code]
	d.ends = append(d.ends, history.Event{Kind: history.Held, Run: string(t.Run), TaskRun: string(t.ID), Attempt: l.EvictedAttempt, Cause: why})
}

// meetsCondition reports whether an event is a valid reason for a condition of a wait to be met with its data.
func meetsCondition(v state.View, e *state.Event, x *state.DurableStep, c *state.StepCond) bool {
	return bytes.Equal(e.Payload, c.Data) && summarizeWaits(v, x, c).accepts(e, c)
}

// describeRequest returns everything about a step that must never change after its beginning.
func describeRequest(x *state.DurableStep) string {
	s := fmt.Appendf(nil, "kind %d, key %x, child %q", x.Kind, x.Key, x.Child)
	for i := range x.Conds {
		c := &x.Conds[i]
		s = fmt.Appendf(s, ", %s %d %s %d %s", c.Key, c.At, c.Scope, c.Since, c.Expression)
	}
	return string(s)
}

// describeResult returns the result of a step in the format in which SDKs receive it, or "" if the step is open.
func describeResult(x *state.DurableStep) string {
	switch {
	case x.State == state.StepOpen:
		return ""
	case x.State == state.StepFailed:
		return history.Failed
	case x.Kind != state.StepWait:
		return string(x.Results[0].Data)
	}
	met := map[string][]json.RawMessage{}
	for i := range x.Conds {
		switch c := &x.Conds[i]; {
		case c.State != state.CondMet:
		case c.IsSleep():
			met[c.Key] = []json.RawMessage{fmt.Appendf(nil, `{"sleep_duration":%q}`, c.Text)}
		default:
			met[c.Key] = []json.RawMessage{c.Data}
		}
	}
	text, err := json.Marshal(map[string]any{"CREATE": met})
	if err != nil {
		return err.Error()
	}
	return string(text)
}
