package limpet

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
)

// Condition is something that a durable task can wait for. Pass it to [DurableContext.WaitFor].
type Condition struct{ alternatives []*alternative }

// alternative is a sleep or an event. One of its fields is set.
type alternative struct {
	sleep *compatv1.SleepMatchCondition
	event *compatv1.UserEventMatchCondition
}

// After returns a condition that is met when the task has waited for the given time.
func After(d time.Duration) *Condition {
	return &Condition{[]*alternative{{sleep: &compatv1.SleepMatchCondition{SleepFor: d.String()}}}}
}

// Event returns a condition that is met by an event with the given key; see [Client.PushWith]. The options select the events that
// count.
func Event(key string, opts ...EventOption) *Condition {
	e := &compatv1.UserEventMatchCondition{Base: &compatv1.BaseMatchCondition{}, UserEventKey: key}
	for _, o := range opts {
		o.event(e)
	}
	return &Condition{[]*alternative{{event: e}}}
}

// Any returns a condition that is met when one of the given conditions is met.
func Any(conditions ...*Condition) *Condition {
	out := &Condition{}
	for _, c := range conditions {
		out.alternatives = append(out.alternatives, c.alternatives...)
	}
	return out
}

// EventOption selects the events that a durable task waits for.
type EventOption interface {
	event(e *compatv1.UserEventMatchCondition)
}

type eventOption func(*compatv1.UserEventMatchCondition)

func (o eventOption) event(e *compatv1.UserEventMatchCondition) { o(e) }

// PushOption configures an event that [Client.PushWith] sends.
type PushOption interface {
	push(r *compat.PushEventRequest)
}

// ScopeOption is the result of [WithScope].
type ScopeOption string

func (o ScopeOption) event(e *compatv1.UserEventMatchCondition) { e.EventScope = new(string(o)) }
func (o ScopeOption) push(r *compat.PushEventRequest)           { r.Scope = new(string(o)) }

// WithScope sets the scope of an event, for example the id of a run. A task that waits for an event with a scope only gets
// events that were pushed with the same scope.
func WithScope(scope string) ScopeOption { return ScopeOption(scope) }

// WithExpression makes only those events count for which a CEL expression is true. It can use the payload of the event as
// input, for example `input.amount > 100`.
func WithExpression(expression string) EventOption {
	return eventOption(func(e *compatv1.UserEventMatchCondition) { e.Base.Expression = expression })
}

// WithLookBack also accepts an event that was pushed at most d before the wait began. It needs [WithScope].
//
// A task receives each of these events once, the oldest first. Its later waits for the same key and scope look back at least
// as far. The cluster keeps events within a limit in bytes.
func WithLookBack(d time.Duration) EventOption {
	return eventOption(func(e *compatv1.UserEventMatchCondition) { e.ConsiderEventsSince = timestamppb.New(time.Now().Add(-d)) })
}

// waitRequest returns the request for a wait, and the keys under which its result contains the data of the conditions.
func waitRequest(all []*Condition) (*compatv1.DurableTaskWaitForRequest, map[*alternative]string, error) {
	out, keys, used := &compatv1.DurableEventListenerConditions{}, map[*alternative]string{}, map[string]int{}
	keyOf := func(a *alternative, name string) string {
		if keys[a] == "" {
			if used[name]++; used[name] > 1 {
				name = fmt.Sprintf("%s (%d)", name, used[name])
			}
			keys[a] = name
		}
		return keys[a]
	}
	for _, c := range all {
		if len(c.alternatives) == 0 {
			return nil, nil, errors.New("limpet: Any needs at least one condition")
		}
		group := uuid.NewString()
		for _, a := range c.alternatives {
			if a.sleep != nil {
				out.SleepConditions = append(out.SleepConditions, &compatv1.SleepMatchCondition{
					Base: &compatv1.BaseMatchCondition{ReadableDataKey: keyOf(a, "sleep:"+a.sleep.GetSleepFor()), OrGroupId: group}, SleepFor: a.sleep.GetSleepFor(),
				})
				continue
			}
			if a.event.ConsiderEventsSince != nil && a.event.GetEventScope() == "" {
				return nil, nil, fmt.Errorf("limpet: event %q: WithLookBack needs WithScope", a.event.GetUserEventKey())
			}
			out.UserEventConditions = append(out.UserEventConditions, &compatv1.UserEventMatchCondition{
				Base: &compatv1.BaseMatchCondition{
					ReadableDataKey: keyOf(a, a.event.GetUserEventKey()), OrGroupId: group, Expression: a.event.GetBase().GetExpression(),
				},
				UserEventKey: a.event.GetUserEventKey(), EventScope: a.event.EventScope, ConsiderEventsSince: a.event.GetConsiderEventsSince(),
			})
		}
	}
	return &compatv1.DurableTaskWaitForRequest{WaitForConditions: out}, keys, nil
}

// WaitResult says which conditions of a wait were met.
type WaitResult struct {
	keys map[*alternative]string
	data map[string][]json.RawMessage // by the keys of the conditions that were met
}

func newWaitResult(payload []byte, keys map[*alternative]string) (*WaitResult, error) {
	var p struct {
		Create map[string][]json.RawMessage `json:"CREATE"`
	}
	if err := json.Unmarshal(payload, &p); err != nil {
		return nil, fmt.Errorf("limpet: could not decode the result of a wait: %w", err)
	}
	return &WaitResult{keys, p.Create}, nil
}

// IsMet reports whether the condition was met. If it is the result of [Any], one of its conditions is enough.
func (r *WaitResult) IsMet(c *Condition) bool { return len(r.dataOf(c)) > 0 }

// Into decodes the payload of the event that has met the condition into out. It returns an error if the condition was not
// met, or if out has the wrong type.
func (r *WaitResult) Into(c *Condition, out any) error {
	data := r.dataOf(c)
	if len(data) == 0 {
		return errors.New("limpet: the condition was not met, so it has no event")
	}
	if err := json.Unmarshal(data[0], out); err != nil {
		return NonRetryable(fmt.Errorf("limpet: could not decode the payload of an event as %T: %w", out, err))
	}
	return nil
}

// dataOf returns the data of the conditions in c that were met.
func (r *WaitResult) dataOf(c *Condition) (list []json.RawMessage) {
	for _, a := range c.alternatives {
		list = append(list, r.data[r.keys[a]]...)
	}
	return list
}
