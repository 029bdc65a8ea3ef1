package sim

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// seenStep is a step of a durable task after the previous log entry, and the time at which it began.
type seenStep struct {
	step  *state.DurableStep
	since time.Duration
}

// recordSteps records the steps of a durable task that the log entry has changed. If the task is evicted, it also records
// the ended steps of its last attempt.
func (d *entryDiff) recordSteps(id state.TaskRunID) {
	l, ok := d.view.DurableLog(id)
	if !ok || d.previous.durableLogs[id] == l {
		return
	}
	d.previous.durableLogs[id] = l
	t, _ := d.view.TaskRun(id)
	for x := range d.view.DurableSteps(id) {
		e := history.Event{Run: string(t.Run), TaskRun: string(id), Call: x.Position(), Step: x.Node, Attempt: x.Attempt, Order: x.Order}
		if t.Status == state.Evicted && x.Order != 0 && x.Attempt == l.Attempt && l.Contains(x) {
			e.Kind = history.EvictedAfterStep
			d.finals = append(d.finals, e)
		}
		key := string(id) + " " + x.Position()
		old, known := d.previous.steps[key]
		if old.step == x {
			continue
		}
		if !known {
			old.since = d.at
		}
		d.previous.steps[key] = seenStep{x, old.since}
		e.Kind, e.Task, e.From, e.Output = history.StepStored, describeRequest(x), string(x.Child), describeResult(x)
		if x.Branch > 1 {
			e.Task += fmt.Sprint(" after ", l.Forks[x.Branch-2])
		}
		for i := range x.Conds {
			switch c := &x.Conds[i]; {
			case c.State != state.CondMet || known && old.step.Conds[i].State == state.CondMet:
			case c.IsSleep():
				length, _ := time.ParseDuration(c.Text)
				d.recordDeadline(history.Event{Kind: history.DeadlineExpired, TaskRun: string(id), Cause: "the sleep of a durable task", Since: old.since, Limit: length})
			case !slices.ContainsFunc(d.view.Events(t.Tenant), func(e *state.Event) bool { return meetsCondition(e, x, c) }):
				e.Detail = string(c.Data)
			}
		}
		d.finals = append(d.finals, e)
	}
}

// meetsCondition reports whether an event is a valid reason for a condition of a wait to be met with its data.
func meetsCondition(e *state.Event, x *state.DurableStep, c *state.StepCond) bool {
	var input struct{ N int }
	_ = json.Unmarshal(e.Payload, &input) // without a number, the event doesn't satisfy stepExpression
	return e.Key == c.EventKey && bytes.Equal(e.Payload, c.Data) && (c.Scope == "" || c.Scope == e.Scope) &&
		(c.Expression == "" || input.N > 1) && (e.Seq >= x.Seq || c.Since != 0 && e.Wall >= c.Since)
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
