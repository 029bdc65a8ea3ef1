package rpc

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// The published SDKs have no option for sticky keys, so a workflow declares its key with a shared concurrency limit
// named limpet.key.SPACE. The node turns this limit into the field sticky_key, from which the state machine takes the key.
// The limit stays in the definition, and lets the runs of a key take turns.

// declareStickyKey sets the sticky key of the definition d, if one of its concurrency limits declares a key.
func declareStickyKey(ctx context.Context, d *limpetv1.WorkflowDefinition) error {
	limit, at, err := findKeyLimit(d)
	if limit == nil {
		return err
	}
	name := limit.GetName()
	space := strings.TrimPrefix(name, limpetv1.StickyKeyPrefix)
	if why := definition.CheckKeySpace(space); why != nil {
		return refusal.New(fsm.CodeInvalid, at+".name", name, *why)
	}
	if !limit.GetTenantScoped() {
		return input.Invalid(at+".name", name, "declares a sticky key, so the limit must be shared by the workflows of the tenant", "set is_tenant_scoped")
	}
	for _, t := range d.GetTasks() {
		if t.GetBatch() != nil {
			return refusal.New(fsm.CodeInvalid, at+".name", name, cause.Because(cause.StickyKeyOfBatch, t.GetName()))
		}
	}
	// SDKs put the limits of a standalone task on the task. All workflows of a space must limit the same thing: whole runs.
	first := d.GetTasks()[0]
	first.Concurrency = slices.DeleteFunc(first.GetConcurrency(), call.IsKeyLimit)
	if !slices.Contains(d.GetConcurrency(), limit) {
		d.Concurrency = append(d.Concurrency, limit)
	}
	d.StickyKey = &limpetv1.StickyKeyDeclaration{Space: space, Expression: limit.GetExpression()}
	first.Unserved = append(first.Unserved, definition.StickyKeysOption)
	// A sticky key can be a whole number, but the key of a limit can't.
	if strings.Contains(limit.GetExpression(), "//") {
		limit.Expression += "\n" // ends a comment
	}
	limit.Expression = "string(" + limit.GetExpression() + ")"
	return call.CheckExpression(ctx, at+".expression", limit.GetExpression(), expression.Keys, "for example input.chat")
}

// findKeyLimit returns the concurrency limit that declares a sticky key, and its field in the registration. The limit is
// nil if there is none, or after an error.
func findKeyLimit(d *limpetv1.WorkflowDefinition) (found *limpetv1.Concurrency, at string, err error) {
	search := func(field string, limits []*limpetv1.Concurrency, coversRun bool) {
		for i, l := range limits {
			if !call.IsKeyLimit(l) || err != nil {
				continue
			}
			switch here := fmt.Sprintf("%s[%d]", field, i); {
			case !coversRun:
				err = input.Invalid(here+".name", l.GetName(), "declares a sticky key, which belongs to a whole run and not to one of its tasks",
					"move the limit to the workflow")
			case found == nil:
				found, at = l, here
			case strings.HasPrefix(at, field) || !proto.Equal(l, found): // a standalone task may repeat the limit of its workflow
				err = input.Invalid(here+".name", l.GetName(), "declares a second sticky key, but a run can have only one", "combine the values in one expression")
			}
		}
	}
	search("concurrency", d.GetConcurrency(), true)
	for i, t := range d.GetTasks() {
		search(fmt.Sprintf("tasks[%d].concurrency", i), t.GetConcurrency(), len(d.GetTasks()) == 1)
	}
	search("on_failure_task.concurrency", d.GetOnFailure().GetConcurrency(), false)
	if err != nil {
		return nil, "", err
	}
	return found, at, nil
}
