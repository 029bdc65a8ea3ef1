package rest

import (
	"cmp"
	"context"
	"iter"
	"net/http"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

type runList struct {
	Pagination pagination    `json:"pagination"`
	Rows       []taskSummary `json:"rows"`
}

type statusCount struct {
	Status string `json:"status"`
	Count  int    `json:"count"`
	// Running is present for the status RUNNING.
	Running *runningCount `json:"runningDetailCount,omitempty"`
}

// runningCount divides the running runs into runs with an evicted task, and all others.
type runningCount struct {
	Evicted  int `json:"evicted"`
	OnWorker int `json:"onWorker"`
}

// row is one row in a list of runs: a run or one of its task runs.
type row struct {
	run  *state.Run
	task *state.TaskRun // nil if the row is the whole run
}

const (
	// lookaheadRows limits how many rows a list counts after the current page. If there are more, the answer reports too few
	// pages, but at least one after the current page.
	lookaheadRows = 10_000
	// lookaheadRuns and lookaheadBytes limit in the same way how many records of the history a list reads to count rows.
	lookaheadRuns  = 500
	lookaheadBytes = 4 << 20
)

// historyLookahead is the number of runs and bytes that may still be read after the current page.
type historyLookahead struct{ runs, bytes int }

// countRun counts the run a, and reports whether the list may read further runs.
func (l *historyLookahead) countRun(a *state.Archived) bool {
	l.runs--
	l.bytes -= a.Size()
	return l.runs >= 0 && l.bytes >= 0
}

// listRuns lists runs or task runs. Runs in the state come first, and the newest of them at the top. Runs from the
// history follow, beginning with the run that ended last.
func (s *server) listRuns(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f := q.readRunFilter(tenant)
	f.Worker = state.WorkerID(q.id("worker_id"))
	tasks, payloads := q.flag("only_tasks", false), q.flag("include_payloads", true)
	limit, offset := q.limitAndOffset(defaultRows)
	if q.err != nil {
		return nil, q.err
	}
	ctx, view := r.Context(), s.Backend.View()
	list := runRows
	if tasks {
		list = taskRows
	}
	p := rowPicker{limit: limit, offset: offset}
	for at := range list(ctx, view, f) {
		if p.add(at); p.total > offset+limit+lookaheadRows {
			break
		}
	}
	const hint = "request fewer rows, or set include_payloads=false"
	size := 0
	for _, at := range p.picked {
		size += at.size(view, payloads)
	}
	if err := checkAnswerSize(size, hint); err != nil {
		return nil, err
	}
	out := runList{Rows: p.describe(newDescriber(view, payloads))}
	ahead := historyLookahead{runs: lookaheadRuns, bytes: lookaheadBytes}
	if p.total <= offset+limit+lookaheadRows {
		more, err := s.eachPastRun(ctx, view, f, tasks, func(run *call.PastRun) bool {
			isFull := len(p.picked) == limit
			if !tasks && !f.NeedsRecord(run.Row) && (isFull || p.total < offset) {
				p.total++
				return p.total <= offset+limit+lookaheadRows
			}
			past, a := run.Load()
			if a != nil && isFull && !ahead.countRun(a) {
				p.total = max(p.total, offset+limit+1) // the number of further rows is unknown, so report one more page
				return false
			}
			for at := range loadedRows(ctx, run, f, tasks) {
				if !p.add(at) {
					continue
				}
				if size += at.size(past, payloads); size <= maxAnswerSize {
					out.Rows = append(out.Rows, newDescriber(past, payloads).row(at))
				}
			}
			return size <= maxAnswerSize
		})
		if err != nil {
			return nil, err
		}
		if more && len(p.picked) < limit {
			s.warn(r, "the list lacks the oldest runs of the history; use a shorter time, or add statuses or workflows")
		}
	}
	if err := checkAnswerSize(size, hint); err != nil {
		return nil, err
	}
	out.Pagination = newPagination(limit, offset, p.total)
	return out, nil
}

// rowPicker selects the rows of one page, and counts all rows.
type rowPicker struct {
	limit, offset, total int
	picked               []row
}

// add counts a row, and adds it to the page if it belongs there. It returns true if it has added the row.
func (p *rowPicker) add(at row) bool {
	on := p.total >= p.offset && len(p.picked) < p.limit
	if on {
		p.picked = append(p.picked, at)
	}
	p.total++
	return on
}

func (p *rowPicker) describe(d *describer) []taskSummary {
	out := []taskSummary{}
	for _, at := range p.picked {
		out = append(out, d.row(at))
	}
	return out
}

func (d *describer) row(at row) taskSummary {
	if at.task != nil {
		return d.task(at.run, at.task)
	}
	return d.run(at.run)
}

// eachPastRun calls visit for the matching runs in this node's history until visit returns false. If tasks is true, it visits
// the runs that may have matching task runs. more reports whether it has stopped at the limit for records. If the search in
// the metadata had to stop before the end, eachPastRun returns an error, because the list would be incomplete.
func (s *server) eachPastRun(ctx context.Context, view state.View, f *runfilter.Filter, tasks bool, visit func(*call.PastRun) bool) (more bool, err error) {
	if err = f.Search.CheckLimits(ctx); err != nil || !f.HasFinalStatus() {
		return false, err
	}
	ofRuns := f
	if tasks && !slices.Equal(f.Statuses, []state.Status{state.Failed}) { // only a failed task gives its status to its run
		ofRuns = new(*f)
		ofRuns.Statuses = nil
	}
	resume, err := s.calls.VisitPast(ctx, view, ofRuns, state.RunEnd{}, visit)
	return resume != nil, cmp.Or(err, ofRuns.Search.CheckLimits(ctx), f.Search.CheckLimits(ctx))
}

// loadedRows iterates over the rows of a run that eachPastRun has visited.
func loadedRows(ctx context.Context, run *call.PastRun, f *runfilter.Filter, tasks bool) iter.Seq[row] {
	return func(yield func(row) bool) {
		switch past, a := run.Load(); {
		case a == nil:
		case tasks:
			taskRows(ctx, past, f)(yield)
		default:
			yield(row{run: a.Run})
		}
	}
}

type runCount struct {
	Count int `json:"count"`
	// More reports that there may be more runs, because the history goes back further than the search.
	More bool `json:"more,omitempty"`
}

// countRuns returns the number of rows in the list of runs.
func (s *server) countRuns(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f, rows := q.readRunFilter(tenant), runRows
	f.Worker = state.WorkerID(q.id("worker_id"))
	tasks := q.flag("only_tasks", false)
	if tasks {
		rows = taskRows
	}
	if q.err != nil {
		return nil, q.err
	}
	ctx, view, out := r.Context(), s.Backend.View(), runCount{}
	for range rows(ctx, view, f) {
		out.Count++
	}
	var err error
	out.More, err = s.eachPastRun(ctx, view, f, tasks, func(run *call.PastRun) bool {
		if !tasks {
			out.Count++
			return true
		}
		for range loadedRows(ctx, run, f, tasks) {
			out.Count++
		}
		return true
	})
	return out, err
}

// listRunIDs returns the IDs of all runs that match the filter of the request.
func (s *server) listRunIDs(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f := q.readRunFilter(tenant)
	if q.err != nil {
		return nil, q.err
	}
	const bytesPerID, hint = 39, "use a shorter time, or add statuses or workflows"
	ctx, view, ids := r.Context(), s.Backend.View(), []string{}
	for run := range f.Runs(ctx, view) {
		ids = append(ids, string(run.ID))
	}
	more, err := s.eachPastRun(ctx, view, f, false, func(run *call.PastRun) bool {
		ids = append(ids, string(run.End.Run))
		return len(ids)*bytesPerID <= maxAnswerSize
	})
	if more {
		s.warn(r, "the list lacks the oldest runs of the history; "+hint)
	}
	return ids, cmp.Or(err, checkAnswerSize(len(ids)*bytesPerID, hint))
}

// getTaskMetrics counts the runs that match the filter of the request, by status. Despite the name of the route, a run
// with several tasks counts once, as in the published engine. The counts include the history, as the list of runs does.
func (s *server) getTaskMetrics(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f := q.readRunFilter(tenant)
	if q.err != nil {
		return nil, q.err
	}
	ctx, view, counts, evicted := r.Context(), s.Backend.View(), map[string]int{}, 0
	for run := range f.Runs(ctx, view) {
		counts[sdkStatusName(run.Status)]++
		if run.Status.Simple() == state.Running && hasEvictedTask(view, run) {
			evicted++
		}
	}
	more, err := s.eachPastRun(ctx, view, f, false, func(run *call.PastRun) bool {
		counts[sdkStatusName(run.Status)]++
		return true
	})
	if err != nil {
		return nil, err
	}
	if more {
		s.warn(r, "the counts lack the oldest runs of the history; use a later time for since")
	}
	out := []statusCount{}
	for _, status := range runfilter.AllStatuses() {
		x := statusCount{Status: status.String(), Count: counts[status.String()]}
		if status == state.Running {
			x.Running = &runningCount{Evicted: evicted, OnWorker: x.Count - evicted}
		}
		out = append(out, x)
	}
	return out, nil
}

func hasEvictedTask(view state.View, run *state.Run) bool {
	return slices.ContainsFunc(run.Tasks, func(id state.TaskRunID) bool {
		t, ok := view.TaskRun(id)
		return ok && t.Status == state.Evicted
	})
}

// runRows iterates over the runs in the view that match f, with one row for each.
func runRows(ctx context.Context, view state.View, f *runfilter.Filter) iter.Seq[row] {
	return func(yield func(row) bool) {
		for run := range f.Runs(ctx, view) {
			if !yield(row{run: run}) {
				return
			}
		}
	}
}

// taskRows iterates over the task runs that match f. Blocked task runs are left out, because SDKs don't see them yet.
func taskRows(ctx context.Context, view state.View, f *runfilter.Filter) iter.Seq[row] {
	return func(yield func(row) bool) {
		for run, t := range f.TaskRuns(ctx, view) {
			if t.Status != state.Blocked && !yield(row{run, t}) {
				return
			}
		}
	}
}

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
	f.Search.AnyOf = q.oneOf("additional_metadata_operator", "OR", "AND") == "OR"
	if only := q.oneOf("running_filter", "ALL", string(runfilter.OnWorker), string(runfilter.Evicted)); only != "ALL" {
		f.Running = runfilter.RunningFilter(only)
	}
	f.Parent, f.Event, f.Keys = q.id("parent_task_external_id"), q.id("triggering_event_external_id"), q.list("idempotency_keys")
	return f
}
