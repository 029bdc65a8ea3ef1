package rest

import (
	"fmt"
	"net/http"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cronexpr"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// maxBulkSchedules limits how many schedules one call can change or delete.
const maxBulkSchedules = fsm.MaxSchedulesAtOnce

type startedRunAnswer struct {
	ID string `json:"externalId"`
}

// startScheduledRunNow starts the run of a cron, or of a waiting one-time schedule, before its time. The next regular
// run of a cron still starts at its own time. In the path, "crons" or "scheduled" stands where other routes have the
// name of a workflow.
func (s *server) startScheduledRunNow(r *http.Request, tenant state.TenantID) (any, error) {
	kind := r.PathValue("workflow")
	if kind != "crons" && kind != "scheduled" {
		return nil, &httpError{http.StatusNotFound, "no such route: " + r.Method + " " + input.Shorten(r.URL.Path)}
	}
	x, err := s.findSchedule(r, tenant, kind == "crons")
	if err != nil {
		return nil, err
	}
	if x.Fired != 0 {
		return nil, input.Invalid("id", string(x.ID), "this schedule has already started its run", "create another schedule")
	}
	_, onLost, _ := request.Metadata("", x.Metadata) // the metadata was checked when the schedule was created
	if kind == "crons" {
		w, ok := s.Backend.View().WorkflowByID(x.Workflow)
		if !ok {
			return nil, newRefusal(fsm.CodeNotFound, "id", string(x.ID), "the workflow of this schedule was deleted", "")
		}
		in := x.Input
		if v, ok := s.Backend.View().Version(w.Latest); ok && x.Declared {
			in = v.CronInput
		}
		id, err := call.NewID()
		if err != nil {
			return nil, err
		}
		if id, err = s.calls.Trigger(r.Context(), tenant, &limpetv1.RunSpec{
			RunId: id, Workflow: w.Name, Input: in, Priority: x.Priority, Metadata: cronexpr.Metadata(x.Metadata, x.Cron, x.Name, time.Now()),
			OnLost: onLost,
		}); err != nil {
			return nil, err
		}
		return startedRunAnswer{id}, nil
	}
	res, err := s.calls.Propose(r.Context(), "start a scheduled run now", &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{
		FireSchedule: &limpetv1.FireSchedule{ScheduleId: string(x.ID), Due: x.Due, Tick: x.Due, Metadata: x.Metadata, OnLost: onLost},
	}})
	if err != nil {
		return nil, err
	}
	return startedRunAnswer{res.IDs[len(res.IDs)-1]}, nil
}

type bulkScheduleRequest struct {
	IDs     []string `json:"scheduledWorkflowRunIds"`
	Updates []struct {
		ID        string `json:"id"`
		TriggerAt string `json:"triggerAt"`
	} `json:"updates"`
}

type bulkScheduleError struct {
	ID    string `json:"id"`
	Error string `json:"error"`
}

type bulkScheduleAnswer struct {
	Deleted []string            `json:"deletedIds,omitempty"`
	Updated []string            `json:"updatedIds,omitempty"`
	Errors  []bulkScheduleError `json:"errors"`
}

// deleteOneTimeSchedules deletes one-time schedules one by one, so that a missing schedule does not prevent the deletion of the
// others.
func (s *server) deleteOneTimeSchedules(r *http.Request, tenant state.TenantID) (any, error) {
	var in bulkScheduleRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	if err := input.Range("scheduledWorkflowRunIds.length", len(in.IDs), 1, maxBulkSchedules); err != nil {
		return nil, err
	}
	out := bulkScheduleAnswer{Deleted: []string{}, Errors: []bulkScheduleError{}}
	for _, id := range in.IDs {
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
	return out, nil
}

// updateOneTimeSchedules changes the time of one-time schedules, one by one.
func (s *server) updateOneTimeSchedules(r *http.Request, tenant state.TenantID) (any, error) {
	var in bulkScheduleRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	if err := input.Range("updates.length", len(in.Updates), 1, maxBulkSchedules); err != nil {
		return nil, err
	}
	out := bulkScheduleAnswer{Updated: []string{}, Errors: []bulkScheduleError{}}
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
