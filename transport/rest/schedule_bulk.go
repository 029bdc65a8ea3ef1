package rest

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// maxBulkSchedules limits how many schedules a request can name, and how many one command deletes.
const maxBulkSchedules = fsm.MaxSchedulesAtOnce

type bulkScheduleRequest struct {
	IDs     []string               `json:"scheduledWorkflowRunIds"`
	Filter  *scheduleFilterRequest `json:"filter"`
	Updates []struct {
		ID        string `json:"id"`
		TriggerAt string `json:"triggerAt"`
	} `json:"updates"`
}

type scheduleFilterRequest struct {
	Workflow string   `json:"workflowId"`
	Run      string   `json:"parentWorkflowRunId"`
	TaskRun  string   `json:"parentStepRunId"`
	Metadata []string `json:"additionalMetadata"`
}

// filter checks the conditions of the request. It refuses a filter without conditions, which would select all schedules.
func (in *scheduleFilterRequest) filter() (*scheduleFilter, error) {
	workflow, errWorkflow := input.OptionalID("filter.workflowId", in.Workflow)
	run, errRun := input.OptionalID("filter.parentWorkflowRunId", in.Run)
	taskRun, errTaskRun := input.OptionalID("filter.parentStepRunId", in.TaskRun)
	pairs, errPairs := runfilter.ParsePairs("filter.additionalMetadata", in.Metadata)
	if err := cmp.Or(errWorkflow, errRun, errTaskRun, errPairs); err != nil {
		return nil, err
	}
	if workflow == "" && run == "" && taskRun == "" && len(pairs) == 0 {
		return nil, input.Invalid("filter", "{}", "must contain a condition", "set workflowId, parentWorkflowRunId, parentStepRunId or additionalMetadata")
	}
	return &scheduleFilter{
		workflow: state.WorkflowID(workflow), run: state.RunID(run), taskRun: state.TaskRunID(taskRun), search: runfilter.Search{Pairs: pairs},
	}, nil
}

type bulkScheduleError struct {
	ID    string `json:"id"`
	Error string `json:"error"`
}

// deletedSchedules and updatedSchedules always contain both lists, because the SDKs require them even if they are empty.
type deletedSchedules struct {
	Deleted []string            `json:"deletedIds"`
	Errors  []bulkScheduleError `json:"errors"`
}

type updatedSchedules struct {
	Updated []string            `json:"updatedIds"`
	Errors  []bulkScheduleError `json:"errors"`
}

// deleteOneTimeSchedules deletes the one-time schedules with the IDs in the request, or those that match its filter.
func (s *server) deleteOneTimeSchedules(r *http.Request, tenant state.TenantID) (any, error) {
	var in bulkScheduleRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	out := &deletedSchedules{Deleted: []string{}, Errors: []bulkScheduleError{}}
	if in.Filter == nil {
		if err := input.Range("scheduledWorkflowRunIds.length", len(in.IDs), 1, maxBulkSchedules); err != nil {
			return nil, err
		}
		s.deleteEachSchedule(r, tenant, in.IDs, out)
		return out, nil
	}
	if len(in.IDs) > 0 {
		return nil, input.Invalid("filter", "", "can't be combined with scheduledWorkflowRunIds", "send only one of them")
	}
	ids, err := s.matchingScheduleIDs(r.Context(), tenant, in.Filter)
	if err != nil {
		return nil, err
	}
	for first := 0; first < len(ids); first += maxBulkSchedules {
		chunk := ids[first:min(first+maxBulkSchedules, len(ids))]
		res, err := s.calls.Propose(r.Context(), "delete schedules", &limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{
			DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: string(tenant), Ids: chunk, Actor: operatorName(r)},
		}})
		switch no, isRefusal := apierror.RefusalOf(err); {
		case err == nil:
			out.Deleted = append(out.Deleted, res.IDs...)
		case isRefusal && no.Code == fsm.CodeNotFound: // a schedule was deleted after the search, so the command had no effect
			s.deleteEachSchedule(r, tenant, chunk, out)
		default:
			return nil, err // the client can repeat the call to delete the remaining schedules
		}
	}
	return out, nil
}

// matchingScheduleIDs returns the IDs of the one-time schedules that match a filter. It also finds schedules that were
// just created through another node.
func (s *server) matchingScheduleIDs(ctx context.Context, tenant state.TenantID, in *scheduleFilterRequest) (ids []string, err error) {
	f, err := in.filter()
	if err != nil {
		return nil, err
	}
	if err = s.calls.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	request.WarnOfUnknownWorkflowIDs(ctx, s.Backend.View(), tenant, f.workflow)
	matches, err := f.selectAll(ctx, s.Backend.View(), tenant, false)
	for _, x := range matches {
		ids = append(ids, string(x.ID))
	}
	return ids, err
}

// deleteEachSchedule deletes one-time schedules one by one, so that a missing schedule does not prevent the deletion of
// the others. It adds the results to out.
func (s *server) deleteEachSchedule(r *http.Request, tenant state.TenantID, ids []string, out *deletedSchedules) {
	for _, id := range ids {
		_, err := s.findScheduleByID(r.Context(), tenant, id, false)
		if err == nil {
			err = s.calls.DeleteSchedules(r.Context(), tenant, operatorName(r), id)
		}
		if err != nil {
			out.Errors = append(out.Errors, bulkScheduleError{id, err.Error()})
			continue
		}
		out.Deleted = append(out.Deleted, id)
	}
}

// updateOneTimeSchedules changes the time of one-time schedules, one by one.
func (s *server) updateOneTimeSchedules(r *http.Request, tenant state.TenantID) (any, error) {
	var in bulkScheduleRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	if in.Filter != nil {
		return nil, unknownMemberError("filter")
	}
	if err := input.Range("updates.length", len(in.Updates), 1, maxBulkSchedules); err != nil {
		return nil, err
	}
	out := updatedSchedules{Updated: []string{}, Errors: []bulkScheduleError{}}
	for i, u := range in.Updates {
		due, err := parseDueTime(fmt.Sprintf("updates[%d].triggerAt", i), u.TriggerAt)
		if err == nil {
			err = s.calls.SetSchedules(r.Context(), tenant, operatorName(r), &limpetv1.ScheduleChange{Id: u.ID, Due: due})
		}
		if err != nil {
			out.Errors = append(out.Errors, bulkScheduleError{u.ID, err.Error()})
			continue
		}
		out.Updated = append(out.Updated, u.ID)
	}
	return out, nil
}
