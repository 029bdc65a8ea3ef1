package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// convertConditions converts the conditions that a task waits for in addition to its parents. It compiles their
// expressions, so that the registration fails if an expression is wrong, and not the first run. Some SDKs send an empty
// message for a task without conditions.
//
// An expression can use a feature that Limpet doesn't support. If Limpet refused the registration, the worker's other
// workflows would stop too. So convertConditions returns a description of each such expression in unsupported, and only
// the runs of this workflow are refused.
func convertConditions(ctx context.Context, at string, c *compatv1.TaskConditions) (out []*limpetv1.Condition, unsupported []string, err error) {
	if len(c.GetParentOverrideConditions())+len(c.GetSleepConditions())+len(c.GetUserEventConditions()) == 0 {
		return nil, nil, nil
	}
	x := &conditionConverter{}
	for i, p := range c.GetParentOverrideConditions() {
		field := fmt.Sprintf("%s.conditions.parent_override_conditions[%d]", at, i)
		if d := x.convertBase(ctx, field, p.GetBase(), limpetv1.ConditionKind_CONDITION_KIND_PARENT); d != nil {
			d.Parent = p.GetParentReadableId()
			x.err = input.OptionalName(field+".parent_readable_id", d.GetParent())
		}
	}
	for i, p := range c.GetSleepConditions() {
		field := fmt.Sprintf("%s.conditions.sleep_conditions[%d]", at, i)
		if d := x.convertBase(ctx, field, p.GetBase(), limpetv1.ConditionKind_CONDITION_KIND_SLEEP); d != nil {
			d.Expression = "" // a sleep ignores its expression
			if length, err := time.ParseDuration(p.GetSleepFor()); err == nil && length <= 0 {
				d.Sleep = 1 // the sleep ends at once; 0 would mean that it has no duration
			} else if d.Sleep, x.err = parseTimeout(field+".sleep_for", p.GetSleepFor()); x.err == nil && d.GetSleep() == 0 {
				x.err = input.Invalid(field+".sleep_for", p.GetSleepFor(), "must be a duration", "for example 10s")
			}
		}
	}
	for i, p := range c.GetUserEventConditions() {
		field := fmt.Sprintf("%s.conditions.user_event_conditions[%d]", at, i)
		if d := x.convertBase(ctx, field, p.GetBase(), limpetv1.ConditionKind_CONDITION_KIND_EVENT); d != nil {
			d.EventKey, d.EventScope = p.GetUserEventKey(), p.GetEventScope()
			x.err = cmp.Or(input.OptionalName(field+".user_event_key", d.GetEventKey()), input.OptionalName(field+".event_scope", d.GetEventScope()))
			if p.GetConsiderEventsSince() != nil {
				x.err = input.Invalid(field+".consider_events_since", p.GetConsiderEventsSince().String(),
					"earlier events are not supported; a condition uses only events that are pushed after the task's parents have ended", "omit it")
			}
		}
	}
	return x.out, x.unsupported, x.err
}

// conditionConverter collects the converted conditions. After the first error it converts no more.
type conditionConverter struct {
	out         []*limpetv1.Condition
	unsupported []string
	err         error
}

func (x *conditionConverter) convertBase(ctx context.Context, field string, b *compatv1.BaseMatchCondition, kind limpetv1.ConditionKind) *limpetv1.Condition {
	if x.err != nil || b == nil { // Hatchet ignores a condition without a base too
		return nil
	}
	if x.err = checkConditionNames(field, b); x.err != nil {
		return nil
	}
	d := &limpetv1.Condition{Kind: kind, Group: b.GetOrGroupId(), Key: b.GetReadableDataKey(), Expression: b.GetExpression()}
	switch b.GetAction() {
	case compatv1.Action_QUEUE, compatv1.Action_CREATE:
		d.Action = limpetv1.ConditionAction_CONDITION_ACTION_QUEUE
	case compatv1.Action_CANCEL:
		d.Action = limpetv1.ConditionAction_CONDITION_ACTION_CANCEL
	case compatv1.Action_SKIP:
		d.Action = limpetv1.ConditionAction_CONDITION_ACTION_SKIP
	default:
		x.err = input.Invalid(field+".base.action", itoa(int32(b.GetAction())), "must be CREATE, QUEUE, CANCEL or SKIP", "")
		return nil
	}
	if d.GetExpression() != "" && kind != limpetv1.ConditionKind_CONDITION_KIND_SLEEP {
		err := call.CheckExpression(ctx, field+".base.expression", d.GetExpression(), expression.Conditions, "")
		if wrong, ok := errors.AsType[*input.Error](err); ok && errors.Is(err, expression.ErrUnsupported) {
			const longest = 200
			x.unsupported = append(x.unsupported, fmt.Sprintf("the expression %q (%s)", input.Cut(d.GetExpression(), longest), input.Cut(expression.Reason(wrong.Cause), longest)))
		} else if err != nil {
			x.err = err
			return nil
		}
	}
	x.out = append(x.out, d)
	return d
}

// maxConditionKey limits the key under which a task receives the data of a condition, in bytes. SDKs form the key from
// the name of an event or a task, and add some bytes to it.
const maxConditionKey = 2 * input.MaxName

// checkConditionNames checks the key and the group of a condition.
func checkConditionNames(field string, b *compatv1.BaseMatchCondition) error {
	return cmp.Or(
		input.Text(field+".base.readable_data_key", b.GetReadableDataKey(), maxConditionKey),
		input.OptionalName(field+".base.or_group_id", b.GetOrGroupId()),
	)
}
