package rest

import (
	"cmp"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// runFilterRequest is the filter in a request's body.
type runFilterRequest struct {
	Since     string   `json:"since"`
	Until     string   `json:"until"`
	Statuses  []string `json:"statuses"`
	Workflows []string `json:"workflowIds"`
	Metadata  []string `json:"additionalMetadata"`
}

// runFilterFieldNames contains the names that the fields of a filter have in a request, for error messages.
type runFilterFieldNames struct{ since, until, statuses, workflows, metadata string }

func newRunFilter(tenant state.TenantID, in *runFilterRequest, at runFilterFieldNames) (*runfilter.Filter, error) {
	f := runfilter.New(tenant)
	var errs [2]error
	f.Since, errs[0] = parseTime(at.since, in.Since, f.Since)
	f.Until, errs[1] = parseTime(at.until, in.Until, f.Until)
	return f, cmp.Or(errs[0], errs[1], f.SetStatuses(at.statuses, in.Statuses), f.SetWorkflows(at.workflows, in.Workflows), f.SetMetadata(at.metadata, in.Metadata))
}

// runFilterFromBody converts the filter from a request's body.
func runFilterFromBody(tenant state.TenantID, in *runFilterRequest) (*runfilter.Filter, error) {
	return newRunFilter(tenant, in, runFilterFieldNames{
		"filter.since", "filter.until", "filter.statuses", "filter.workflowIds", "filter.additionalMetadata",
	})
}

func (q *query) readRunFilter(tenant state.TenantID) *runfilter.Filter {
	f, err := newRunFilter(tenant, &runFilterRequest{
		Since: q.text("since"), Until: q.text("until"), Statuses: q.list("statuses"),
		Workflows: q.list("workflow_ids"), Metadata: q.list("additional_metadata"),
	}, runFilterFieldNames{"since", "until", "statuses", "workflow_ids", "additional_metadata"})
	q.addError(err)
	// Release 236f2ee ignored this parameter, so an unknown operator must not fail the request.
	operator := q.text("additional_metadata_operator")
	f.Search.AnyOf = operator == "" || strings.EqualFold(operator, "OR")
	if !f.Search.AnyOf && !strings.EqualFold(operator, "AND") {
		q.warnings = append(q.warnings, "additional_metadata_operator must be AND or OR; the request is served as with AND")
	}
	if only := q.oneOf("running_filter", "ALL", string(runfilter.OnWorker), string(runfilter.Evicted)); only != "ALL" {
		f.Running = runfilter.RunningFilter(only)
	}
	f.Parent, f.Event, f.Keys = q.id("parent_task_external_id"), q.id("triggering_event_external_id"), q.list("idempotency_keys")
	return f
}
