package rest

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// scheduleItem contains the fields that crons and one-time schedules have in common.
type scheduleItem struct {
	Metadata resourceMeta    `json:"metadata"`
	Tenant   string          `json:"tenantId"`
	Version  string          `json:"workflowVersionId"`
	Workflow string          `json:"workflowId"`
	Name     string          `json:"workflowName"`
	Input    json.RawMessage `json:"input"`
	Extra    json.RawMessage `json:"additionalMetadata"`
	Method   string          `json:"method"` // DEFAULT if the workflow declares the schedule, otherwise API
	Priority int32           `json:"priority"`
}

type oneTimeScheduleItem struct {
	scheduleItem
	TriggerAt time.Time `json:"triggerAt"`
	// The fields below describe the run that the schedule has started.
	Run        string     `json:"workflowRunId,omitempty"`
	RunName    string     `json:"workflowRunName,omitempty"`
	RunStatus  string     `json:"workflowRunStatus,omitempty"`
	RunCreated *time.Time `json:"workflowRunCreatedAt,omitempty"`
}

type oneTimeScheduleList struct {
	Rows       []oneTimeScheduleItem `json:"rows"`
	Pagination pagination            `json:"pagination"`
}

func describeSchedule(view state.View, x *state.Schedule) scheduleItem {
	out := scheduleItem{
		Metadata: newResourceMeta(string(x.ID), x.CreatedWall, x.CreatedWall), Tenant: string(x.Tenant), Workflow: string(x.Workflow),
		Input: jsonObject(x.Input), Extra: jsonObject(x.Metadata), Method: "API", Priority: cmp.Or(x.Priority, 1),
	}
	if x.Declared {
		out.Method = "DEFAULT"
	}
	if w, ok := view.WorkflowByID(x.Workflow); ok {
		out.Name, out.Version = w.Name, string(w.Latest)
		if v, ok := view.Version(w.Latest); ok {
			if x.Priority == 0 {
				out.Priority = max(1, v.DefaultPriority)
			}
			if x.Declared {
				out.Input = jsonObject(v.CronInput)
			}
		}
	}
	return out
}

// describeOneTimeSchedule describes a schedule and its run. If the history can't be searched, the description has only
// the ID of the run, so that one run can't make a whole list fail.
func (s *server) describeOneTimeSchedule(ctx context.Context, search *runfilter.Search, view state.View, x *state.Schedule) oneTimeScheduleItem {
	out := oneTimeScheduleItem{scheduleItem: describeSchedule(view, x), TriggerAt: time.Unix(0, cmp.Or(x.Last, x.Due)).UTC(), Run: string(x.Run)}
	switch runView, run, _ := s.runOfSchedule(ctx, search, view, x); {
	case run != nil:
		out.RunName = displayName(newDescriber(runView, false).workflowName(run), run)
		out.RunStatus, out.RunCreated = scheduledRunStatus(run), new(time.Unix(0, run.CreatedWall).UTC())
	case x.Run == "" && x.LastResult == cause.Dropped:
		out.RunStatus = "CANCELLED" // it started no run, because its workflow was paused
	case x.HasFailed() && x.Fired != 0:
		out.RunStatus = "FAILED" // its run could not start
	}
	return out
}

// scheduledRunStatus returns the status of a schedule's run. The SDKs' models of schedules have an older name for
// COMPLETED, and reject the whole answer if it contains the new name.
func scheduledRunStatus(run *state.Run) string {
	if run.Status.Simple() == state.Completed {
		return "SUCCEEDED"
	}
	return sdkStatusName(run.Status)
}

// runOfSchedule returns the run that a one-time schedule has started, from the state or the history, and a view in which
// it can be read. The run is nil if the schedule has started none, or if no node that answers still has it. Runs from the
// history count against the limits of search.
func (s *server) runOfSchedule(ctx context.Context, search *runfilter.Search, view state.View, x *state.Schedule) (state.View, *state.Run, error) {
	if run, ok := view.Run(x.Run); ok || x.Run == "" {
		return view, run, nil
	}
	if err := search.CheckLimits(ctx); err != nil {
		return view, nil, err
	}
	pastView, past, err := call.Past(ctx, s.Backend, x.Tenant, string(x.Run))
	if past != nil {
		search.AddCost(past.Size())
		return pastView, past.Run, nil
	}
	if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeNotFound {
		err = nil // only a node that is down may have the run, and a filter must not fail for that
	}
	return view, nil, err
}

// statusFilter returns a filter for one-time schedules with one of the statuses. A schedule is SCHEDULED while it waits,
// and then has the status of its run. If the history no longer has the run, the schedule matches no status.
func (s *server) statusFilter(ctx context.Context, search *runfilter.Search, view state.View, statuses []string) func(*state.Schedule) (bool, error) {
	needsHistory := slices.ContainsFunc(statuses, func(name string) bool { return name == "SUCCEEDED" || name == "FAILED" || name == "CANCELLED" })
	return func(x *state.Schedule) (bool, error) {
		switch _, inMemory := view.Run(x.Run); {
		case x.Run == "" && x.LastResult == cause.Dropped:
			return slices.Contains(statuses, "CANCELLED"), nil
		case x.HasFailed() && x.Fired != 0:
			return slices.Contains(statuses, "FAILED"), nil
		case x.Run == "":
			return slices.Contains(statuses, "SCHEDULED"), nil
		case !inMemory && !needsHistory:
			return false, nil
		}
		_, run, err := s.runOfSchedule(ctx, search, view, x)
		return run != nil && slices.Contains(statuses, scheduledRunStatus(run)), err
	}
}

type scheduleRequest struct {
	Input     json.RawMessage `json:"input"`
	Extra     json.RawMessage `json:"additionalMetadata"`
	Priority  *int32          `json:"priority"`
	TriggerAt string          `json:"triggerAt"`
	CronName  string          `json:"cronName"`
	Cron      string          `json:"cronExpression"`
}

// scheduleSpec reads the description of a scheduled run from a request. The caller must set the time in the result.
func (s *server) scheduleSpec(r *http.Request, in *scheduleRequest) (*limpetv1.ScheduleSpec, error) {
	err := s.decodeUpTo(r, s.maxPayloadSize(), in)
	if err != nil {
		return nil, err
	}
	spec := &limpetv1.ScheduleSpec{Workflow: r.PathValue("workflow")}
	if err = input.Name("workflow", spec.GetWorkflow()); err != nil {
		return nil, err
	}
	if spec.Input, err = s.checkInput(in.Input); err != nil {
		return nil, err
	}
	if spec.Metadata, err = input.Object("additionalMetadata", in.Extra); err != nil {
		return nil, err
	}
	if spec.Metadata, _, err = request.Metadata("additionalMetadata", spec.GetMetadata()); err != nil {
		return nil, err
	}
	spec.Priority, err = input.Priority("priority", in.Priority)
	return spec, err
}

// createOneTimeSchedule creates a schedule for one run. If its time has already passed, the run starts at once.
func (s *server) createOneTimeSchedule(r *http.Request, tenant state.TenantID) (any, error) {
	var in scheduleRequest
	spec, err := s.scheduleSpec(r, &in)
	if err != nil {
		return nil, err
	}
	if spec.Due, err = parseDueTime("triggerAt", in.TriggerAt); err != nil {
		return nil, err
	}
	if in.Cron != "" || in.CronName != "" {
		s.warn(r, "cronExpression and cronName have no effect for a single run")
	}
	return s.putSchedule(r, tenant, spec, func(v state.View, x *state.Schedule) any {
		return s.describeOneTimeSchedule(r.Context(), &runfilter.Search{}, v, x)
	})
}

func parseDueTime(field, text string) (int64, error) {
	at, err := input.Time(field, text)
	if err == nil && input.Nanos(at) <= 0 {
		err = input.Invalid(field, text, "must be after 1970", "")
	}
	return input.Nanos(at), err
}

func (s *server) putSchedule(r *http.Request, tenant state.TenantID, spec *limpetv1.ScheduleSpec, describe func(state.View, *state.Schedule) any) (any, error) {
	made, err := s.calls.PutSchedules(r.Context(), tenant, operatorName(r), spec)
	if err != nil {
		if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeNotFound {
			// Don't answer with status 404, because one SDK repeats requests that fail with it.
			wrong := *no
			wrong.Code = fsm.CodeInvalid
			return nil, &wrong
		}
		return nil, err
	}
	return describe(s.Backend.View(), made[0]), nil
}

// scheduleFilter selects and orders schedules for a list.
type scheduleFilter struct {
	workflow      state.WorkflowID
	name          string // of the workflow
	cronName      string
	matchesStatus func(*state.Schedule) (bool, error) // nil selects every status
	run           state.RunID
	taskRun       state.TaskRunID
	search        runfilter.Search
	limit, offset int
	newestFirst   bool
	sortField     string
}

func (q *query) readScheduleFilter(orders ...string) scheduleFilter {
	f := scheduleFilter{
		workflow: state.WorkflowID(q.id("workflowId")), name: q.text("workflowName"),
		run: state.RunID(q.id("parentWorkflowRunId")), taskRun: state.TaskRunID(q.id("parentStepRunId")),
		newestFirst: q.oneOf("orderByDirection", "DESC", "ASC") == "DESC",
	}
	var err error
	f.search.Pairs, err = runfilter.ParsePairs("additionalMetadata", q.list("additionalMetadata"))
	q.addError(err)
	f.sortField = q.text("orderByField")
	if f.sortField == "" {
		f.sortField = orders[0]
	} else if !slices.Contains(orders, f.sortField) {
		q.addError(input.Invalid("orderByField", f.sortField, "must be "+strings.Join(orders, " or "), ""))
	}
	f.limit, f.offset = q.limitAndOffset(defaultRows)
	return f
}

// selectAll returns the tenant's matching schedules. If cron is true, it selects only crons, and otherwise only one-time
// schedules.
func (f *scheduleFilter) selectAll(ctx context.Context, v state.View, tenant state.TenantID, cron bool) (rows []*state.Schedule, err error) {
	for _, x := range v.Schedules(tenant) {
		if err = f.search.CheckLimits(ctx); err != nil {
			return nil, err
		}
		w, _ := v.WorkflowByID(x.Workflow)
		matchesWorkflow := f.workflow == "" || x.Workflow == f.workflow
		matchesName := f.name == "" || (w != nil && v.IsSameWorkflow(tenant, w.Name, f.name))
		matchesParent := (f.run == "" || x.ParentRun == f.run) && (f.taskRun == "" || x.ParentTaskRun == f.taskRun)
		if (x.Cron != "") != cron || !matchesWorkflow || !matchesName || !matchesParent || !f.search.Matches(x.Metadata) {
			continue
		}
		matches := f.cronName == "" || x.Name == f.cronName
		if matches && f.matchesStatus != nil {
			if matches, err = f.matchesStatus(x); err != nil {
				return nil, err
			}
		}
		if matches {
			rows = append(rows, x)
		}
	}
	return rows, f.search.CheckLimits(ctx)
}

// selectPage returns one page of the result of selectAll, and the number of all matches. key returns the text by which a
// schedule is sorted. Schedules with equal keys are sorted by age.
func (f *scheduleFilter) selectPage(
	ctx context.Context, v state.View, tenant state.TenantID, cron bool, key func(*state.Schedule) string,
) (rows []*state.Schedule, total int, err error) {
	if rows, err = f.selectAll(ctx, v, tenant, cron); err != nil {
		return nil, 0, err
	}
	slices.SortStableFunc(rows, func(a, b *state.Schedule) int {
		order := cmp.Or(cmp.Compare(key(a), key(b)), cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.ID, b.ID))
		if f.newestFirst {
			return -order
		}
		return order
	})
	total = len(rows)
	return rows[min(f.offset, total):min(f.offset+f.limit, total)], total, f.search.CheckLimits(ctx)
}

// listOneTimeSchedules lists the one-time schedules that are waiting, and the newest of those that have started their run.
func (s *server) listOneTimeSchedules(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f := q.readScheduleFilter("triggerAt", "createdAt")
	// SDKs ask for PENDING together with QUEUED. No run has this status.
	statuses := q.words("statuses", "SCHEDULED", "PENDING", "QUEUED", "RUNNING", "SUCCEEDED", "FAILED", "CANCELLED")
	if q.err != nil {
		return nil, q.err
	}
	view := s.Backend.View()
	if len(statuses) > 0 {
		f.matchesStatus = s.statusFilter(r.Context(), &f.search, view, statuses)
	}
	rows, total, err := f.selectPage(r.Context(), view, tenant, false, func(x *state.Schedule) string {
		if f.sortField == "createdAt" {
			return ""
		}
		return time.Unix(0, cmp.Or(x.Last, x.Due)).UTC().Format("2006-01-02T15:04:05.000000000")
	})
	if err != nil {
		return nil, err
	}
	out := oneTimeScheduleList{Rows: []oneTimeScheduleItem{}, Pagination: newPagination(f.limit, f.offset, total)}
	for _, x := range rows {
		out.Rows = append(out.Rows, s.describeOneTimeSchedule(r.Context(), &f.search, view, x))
	}
	return out, nil
}

// findSchedule returns the schedule in the path of a request. It returns an error if the schedule is not of the wanted
// kind: a cron or a one-time schedule.
func (s *server) findSchedule(r *http.Request, tenant state.TenantID, cron bool) (*state.Schedule, error) {
	id, err := input.ID("id", r.PathValue("schedule"))
	if err != nil {
		return nil, err
	}
	return s.findScheduleByID(r.Context(), tenant, id, cron)
}

// findScheduleByID is like findSchedule, for an ID that is not in the path.
func (s *server) findScheduleByID(ctx context.Context, tenant state.TenantID, id string, cron bool) (*state.Schedule, error) {
	x, err := s.calls.Schedule(ctx, tenant, id)
	if err == nil && (x.Cron != "") != cron {
		return nil, newRefusal(fsm.CodeNotFound, "id", id, "not a schedule of this kind", "use the routes with /crons/ for cron schedules, and with /scheduled/ for one-time schedules")
	}
	return x, err
}

func (s *server) getOneTimeSchedule(r *http.Request, tenant state.TenantID) (any, error) {
	x, err := s.findSchedule(r, tenant, false)
	if err != nil {
		return nil, err
	}
	return s.describeOneTimeSchedule(r.Context(), &runfilter.Search{}, s.Backend.View(), x), nil
}

type schedulePatch struct {
	TriggerAt string `json:"triggerAt"`
}

func (s *server) patchOneTimeSchedule(r *http.Request, tenant state.TenantID) (any, error) {
	var patch schedulePatch
	if err := s.decodeStrict(r, &patch); err != nil {
		return nil, err
	}
	due, err := parseDueTime("triggerAt", patch.TriggerAt)
	if err != nil {
		return nil, err
	}
	x, err := s.findSchedule(r, tenant, false)
	if err != nil {
		return nil, err
	}
	if err := s.calls.SetSchedules(r.Context(), tenant, operatorName(r), &limpetv1.ScheduleChange{Id: string(x.ID), Due: due}); err != nil {
		return nil, err
	}
	return s.getOneTimeSchedule(r, tenant)
}

func (s *server) deleteOneTimeSchedule(r *http.Request, tenant state.TenantID) (any, error) {
	return s.deleteSchedule(r, tenant, false)
}

func (s *server) deleteSchedule(r *http.Request, tenant state.TenantID, cron bool) (any, error) {
	x, err := s.findSchedule(r, tenant, cron)
	if err != nil {
		return nil, err
	}
	return emptyAnswer{}, s.calls.DeleteSchedules(r.Context(), tenant, operatorName(r), string(x.ID))
}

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
		if id, err = class.Start(r.Context(), s.calls, tenant, &limpetv1.RunSpec{
			RunId: id, Workflow: w.Name, Input: in, Priority: x.Priority, Metadata: cronexpr.Metadata(x.Metadata, x.Cron, x.Name, time.Now()),
			OnLost: onLost,
		}, nil); err != nil {
			return nil, err
		}
		return startedRunAnswer{id}, nil
	}
	fault, err := s.calls.CheckSchedule(r.Context(), s.Backend.View(), x)
	if err != nil {
		return nil, err
	}
	if fault != nil { // the command would use up the schedule without a run
		return nil, fault.Err
	}
	res, err := s.calls.Propose(r.Context(), "start a scheduled run now", &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{
		FireSchedule: &limpetv1.FireSchedule{ScheduleId: string(x.ID), Due: x.Due, Tick: x.Due, Metadata: x.Metadata, OnLost: onLost},
	}})
	if err != nil {
		return nil, err
	}
	return startedRunAnswer{res.IDs[len(res.IDs)-1]}, nil
}
