package definition

import (
	"cmp"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
)

// ConditionKind is the type of a condition.
type ConditionKind uint8

// Kinds of conditions. The numbers match limpet.v1.ConditionKind.
const (
	// CondParent tests the output of a parent.
	CondParent ConditionKind = iota
	// CondSleep waits for a fixed duration after the parents have ended.
	CondSleep
	// CondEvent waits for an event that arrives after the parents have ended.
	CondEvent
)

// ConditionAction is what happens when at least one condition of each group is true. Skip conditions are checked before
// cancel conditions, and both before queue conditions.
type ConditionAction uint8

// Actions of conditions. The numbers match limpet.v1.ConditionAction.
const (
	ActionQueue ConditionAction = iota
	ActionCancel
	ActionSkip
)

// Condition is one condition of a task. A group is met when one of its conditions is true.
type Condition struct {
	Kind       ConditionKind
	Action     ConditionAction
	Group      string
	Key        string
	Expression string // CEL; an empty expression is always true
	Parent     int    // index in Spec.Tasks
	Sleep      time.Duration
	EventKey   string
	EventScope string // empty matches any scope
}

func parseConditions(field string, t *limpetv1.TaskDefinition, parent map[int]bool, names map[string]int) ([]Condition, *refusal.Refusal) {
	var out []Condition
	for i, c := range t.GetConditions() {
		at := fmt.Sprintf("%s.conditions[%d]", field, i)
		x := Condition{
			Kind: ConditionKind(c.GetKind()), Action: ConditionAction(c.GetAction()), Group: cmp.Or(c.GetGroup(), at), Key: c.GetKey(),
			Expression: c.GetExpression(), Sleep: time.Duration(c.GetSleep()), EventKey: c.GetEventKey(), EventScope: c.GetEventScope(),
		}
		switch x.Kind {
		case CondParent:
			j, ok := names[c.GetParent()]
			if x.Parent = j; !ok || !parent[j] {
				return nil, refusal.New(refusal.Invalid, at+".parent_readable_id", c.GetParent(), cause.Because(cause.ConditionNoParent))
			}
		case CondSleep:
			if x.Sleep <= 0 {
				return nil, refusal.New(refusal.Invalid, at+".sleep_for", x.Sleep.String(), cause.Because(cause.MustBeLonger, "10s"))
			}
		case CondEvent:
			if x.EventKey == "" {
				return nil, refusal.New(refusal.Invalid, at+".user_event_key", "", cause.Because(cause.AwaitedKeyMissing))
			}
		default:
			return nil, refusal.New(refusal.Invalid, at+".kind", fmt.Sprint(x.Kind), cause.Because(cause.ConditionKind))
		}
		if x.Action > ActionSkip {
			return nil, refusal.New(refusal.Invalid, at+".action", fmt.Sprint(x.Action), cause.Because(cause.ConditionAction))
		}
		out = append(out, x)
	}
	return out, nil
}
