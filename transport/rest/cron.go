package rest

import (
	"fmt"
	"net/http"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

type cronItem struct {
	scheduleItem
	Cron    string `json:"cron"`
	Named   string `json:"name,omitempty"`
	Enabled bool   `json:"enabled"`
	// Next is when the cron starts its next run. It is nil if the cron is disabled, or if the leader has not computed
	// the time yet.
	Next *time.Time `json:"nextRunAt,omitempty"`
	// Missed counts the runs that were not started because the cluster was not available at their time.
	Missed int64 `json:"missed"`
	// Warning is set only in the answer to the request that created the cron.
	Warning string `json:"warning,omitempty"`
}

type cronList struct {
	Rows       []cronItem `json:"rows"`
	Pagination pagination `json:"pagination"`
}

func describeCron(view state.View, x *state.Schedule) cronItem {
	out := cronItem{scheduleItem: describeSchedule(view, x), Cron: x.Cron, Named: x.Name, Enabled: !x.Disabled, Missed: x.Missed}
	if x.Due != 0 && !x.Disabled {
		next := time.Unix(0, x.Due).UTC()
		out.Next = &next
	}
	return out
}

func (s *server) createCron(r *http.Request, tenant state.TenantID) (any, error) {
	var in scheduleRequest
	spec, err := s.scheduleSpec(r, &in)
	if err != nil {
		return nil, err
	}
	if err := input.Name("cronName", in.CronName); err != nil {
		return nil, err
	}
	if err := call.CheckCron("cronExpression", in.Cron); err != nil {
		return nil, err
	}
	if in.TriggerAt != "" {
		s.warn(r, "triggerAt has no effect for a cron")
	}
	spec.Name, spec.Cron = in.CronName, in.Cron
	return s.putSchedule(r, tenant, spec, func(v state.View, x *state.Schedule) any {
		out := describeCron(v, x)
		if other, ok := v.OtherCronWithName(x.Workflow, x.Name, x.Cron); ok { // like Hatchet, Limpet accepts such crons
			out.Warning = fmt.Sprintf("the workflow now has several crons with the name %q: each of them starts runs. If the new cron replaces the one with the expression %q, delete cron %s",
				x.Name, other.Cron, other.ID)
		}
		return out
	})
}

func (s *server) listCrons(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f := q.readScheduleFilter("createdAt", "name")
	f.cronName = q.text("cronName")
	if q.err != nil {
		return nil, q.err
	}
	view := s.Backend.View()
	rows, total, err := f.selectPage(r.Context(), view, tenant, true, func(x *state.Schedule) string {
		if f.sortField == "name" {
			return x.Name
		}
		return ""
	})
	if err != nil {
		return nil, err
	}
	out := cronList{Rows: []cronItem{}, Pagination: newPagination(f.limit, f.offset, total)}
	for _, x := range rows {
		out.Rows = append(out.Rows, describeCron(view, x))
	}
	return out, nil
}

func (s *server) getCron(r *http.Request, tenant state.TenantID) (any, error) {
	x, err := s.findSchedule(r, tenant, true)
	if err != nil {
		return nil, err
	}
	return describeCron(s.Backend.View(), x), nil
}

type cronPatch struct {
	Enabled *bool `json:"enabled"`
}

// patchCron turns a cron on or off.
func (s *server) patchCron(r *http.Request, tenant state.TenantID) (any, error) {
	var patch cronPatch
	if err := s.decodeStrict(r, &patch); err != nil {
		return nil, err
	}
	if patch.Enabled == nil {
		return nil, input.Invalid("enabled", "", "is required", `send {"enabled":true} or {"enabled":false}`)
	}
	x, err := s.findSchedule(r, tenant, true)
	if err != nil {
		return nil, err
	}
	return nil, s.calls.SetSchedules(r.Context(), tenant, operatorName(r), &limpetv1.ScheduleChange{Id: string(x.ID), Enabled: patch.Enabled})
}

func (s *server) deleteCron(r *http.Request, tenant state.TenantID) (any, error) {
	return s.deleteSchedule(r, tenant, true)
}
