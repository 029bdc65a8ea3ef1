package rpc

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func newParentCondition(name string, base *compatv1.BaseMatchCondition) *compatv1.TaskConditions {
	return &compatv1.TaskConditions{ParentOverrideConditions: []*compatv1.ParentOverrideMatchCondition{{ParentReadableId: name, Base: base}}}
}

func newSleepCondition(text string, base *compatv1.BaseMatchCondition) *compatv1.TaskConditions {
	return &compatv1.TaskConditions{SleepConditions: []*compatv1.SleepMatchCondition{{SleepFor: text, Base: base}}}
}

func newEventCondition(key string, scope *string, base *compatv1.BaseMatchCondition) *compatv1.TaskConditions {
	return &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{{UserEventKey: key, EventScope: scope, Base: base}}}
}

func TestConvertConditions(t *testing.T) {
	const queue, cancel, skip = limpetv1.ConditionAction_CONDITION_ACTION_QUEUE, limpetv1.ConditionAction_CONDITION_ACTION_CANCEL, limpetv1.ConditionAction_CONDITION_ACTION_SKIP
	for _, c := range []struct {
		name     string
		in       *compatv1.TaskConditions
		want     []*limpetv1.Condition
		unserved string
	}{
		{"none", nil, nil, ""},
		{"an empty list", &compatv1.TaskConditions{}, nil, ""},
		{"a parent", newParentCondition("a", &compatv1.BaseMatchCondition{ReadableDataKey: "k", OrGroupId: "g", Action: compatv1.Action_SKIP, Expression: "output.n > 1"}), []*limpetv1.Condition{
			{Kind: limpetv1.ConditionKind_CONDITION_KIND_PARENT, Action: skip, Parent: "a", Key: "k", Group: "g", Expression: "output.n > 1"},
		}, ""},
		{"a sleep, which ignores its expression", newSleepCondition("10s", &compatv1.BaseMatchCondition{Action: compatv1.Action_CREATE, Expression: "never looked at ("}), []*limpetv1.Condition{
			{Kind: limpetv1.ConditionKind_CONDITION_KIND_SLEEP, Action: queue, Sleep: int64(10 * time.Second)},
		}, ""},
		{"an event", newEventCondition("paid", new("shop"), &compatv1.BaseMatchCondition{Action: compatv1.Action_CANCEL}), []*limpetv1.Condition{
			{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, Action: cancel, EventKey: "paid", EventScope: "shop"},
		}, ""},
		{"one of each", &compatv1.TaskConditions{
			ParentOverrideConditions: newParentCondition("a", &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE}).GetParentOverrideConditions(),
			SleepConditions:          newSleepCondition("1m", &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE}).GetSleepConditions(),
			UserEventConditions:      newEventCondition("e", nil, &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE}).GetUserEventConditions(),
		}, []*limpetv1.Condition{
			{Kind: limpetv1.ConditionKind_CONDITION_KIND_PARENT, Parent: "a"},
			{Kind: limpetv1.ConditionKind_CONDITION_KIND_SLEEP, Sleep: int64(time.Minute)},
			{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "e"},
		}, ""},
		{"an unsupported expression", newEventCondition("e", nil, &compatv1.BaseMatchCondition{Expression: "input.frobnicate()", Action: compatv1.Action_QUEUE}), []*limpetv1.Condition{
			{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "e", Expression: "input.frobnicate()"},
		}, `"input.frobnicate()"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, unserved, err := convertConditions(t.Context(), "tasks[0]", c.in)
			if diff := cmp.Diff(c.want, got, protocmp.Transform()); err != nil || diff != "" {
				t.Errorf("%v %s", err, diff)
			}
			if text := strings.Join(unserved, ""); (c.unserved == "") != (text == "") || !strings.Contains(text, c.unserved) {
				t.Errorf("got unserved expression %q, want %q", text, c.unserved)
			}
		})
	}
}

func TestInvalidConditionError(t *testing.T) {
	past := newEventCondition("e", nil, &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE})
	past.UserEventConditions[0].ConsiderEventsSince = timestamppb.New(time.Unix(1, 0))
	queue := &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE}
	long := strings.Repeat("x", 1<<16)
	// The conversion must report the error of the wrong condition, although the conditions after it are valid.
	two := newParentCondition(long, queue)
	two.SleepConditions, two.UserEventConditions = newSleepCondition("10s", queue).GetSleepConditions(), newEventCondition("e", nil, queue).GetUserEventConditions()
	for want, c := range map[string]*compatv1.TaskConditions{
		"parent_override_conditions[0].parent_readable_id":        two,
		`sleep_conditions[0].sleep_for "soon"`:                    newSleepCondition("soon", queue),
		"user_event_conditions[0].user_event_key":                 newEventCondition(long, nil, queue),
		"user_event_conditions[0].event_scope":                    newEventCondition("e", &long, queue),
		"user_event_conditions[0].consider_events_since":          past,
		`user_event_conditions[0].base.action "9"`:                newEventCondition("e", nil, &compatv1.BaseMatchCondition{Action: 9}),
		`parent_override_conditions[0].base.expression "output."`: newParentCondition("a", &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE, Expression: "output."}),
	} {
		if _, _, err := convertConditions(t.Context(), "tasks[0]", c); err == nil || !strings.Contains(err.Error(), "tasks[0].conditions."+want) {
			text := "nothing"
			if err != nil {
				text = err.Error()
			}
			t.Errorf("got error %.300s, want %s", text, want)
		}
	}
}
