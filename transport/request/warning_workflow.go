package request

import (
	"context"
	"fmt"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// A filter with a misspelled workflow selects nothing, and an empty result looks like good news. Such a filter can't be
// refused, because it also selects the runs of a workflow that was deleted. So the functions in this file warn.

// WarnOfUnknownWorkflow warns if a filter has the name of a workflow that isn't registered. The name may be empty.
func WarnOfUnknownWorkflow(ctx context.Context, v state.View, tenant state.TenantID, name string) {
	if _, isKnown := v.Workflow(tenant, name); isKnown || name == "" {
		return
	}
	var names []string
	for w := range v.Workflows(tenant) {
		names = append(names, w.Name)
	}
	text := fmt.Sprintf("no workflow %q is registered", input.Shorten(name))
	if near := input.Closest(input.Cut(name, input.MaxName), names); near != "" {
		text += fmt.Sprintf("; did you mean %q?", near)
	}
	Warn(ctx, nil, text)
}

// WarnOfUnknownWorkflowIDs warns about the first of a filter's IDs that belongs to no workflow of the tenant. It ignores
// empty IDs.
func WarnOfUnknownWorkflowIDs(ctx context.Context, v state.View, tenant state.TenantID, ids ...state.WorkflowID) {
	for _, id := range ids {
		if w, ok := v.WorkflowByID(id); id != "" && (!ok || w.Tenant != tenant) {
			Warn(ctx, nil, fmt.Sprintf("no workflow with the ID %q is registered", input.Shorten(string(id))))
			return
		}
	}
}
