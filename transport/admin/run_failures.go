package admin

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// maxFailureGroups limits the memory of a call, in case that errors differ in more than numbers and IDs.
const maxFailureGroups = 50_000

// ListFailures groups the matching failed runs by workflow, task and error. It also counts the refused calls by their codes.
func (s *Service) ListFailures(ctx context.Context, r *limpetv1.ListRunsRequest) (*limpetv1.ListFailuresResponse, error) {
	v := s.view()
	page, err := s.newRunPage(ctx, v, r)
	if err != nil {
		return nil, err
	}
	f := page.filter
	if f.Statuses = []state.Status{state.Failed}; r.GetStatus() != "" && (page.includesWaiting || !slices.Equal(page.statuses, f.Statuses)) {
		return nil, input.Invalid("status", r.GetStatus(), "must be failed, or empty", "")
	}
	out, groups := &limpetv1.ListFailuresResponse{}, map[runfilter.Failure]*limpetv1.FailureGroup{}
	var refusals classstats.RefusalCounts
	omitsRefused := f.Refusals == runfilter.WithoutRefused
	if omitsRefused {
		f.Refusals = "" // the visit must still count them
	}
	resume, err := s.visitEndedRuns(ctx, v, f, state.RunEnd{}, func(row *runindex.Row) bool {
		if row.Refusal != "" {
			out.TotalRefused++
			refusals.Add(classstats.Refusal{Workflow: runfilter.WorkflowName(v, row.Workflow, row.Version), Code: row.Refusal}, 1)
			if omitsRefused {
				return true
			}
		}
		failure, at := runfilter.FailureOf(v, row), nanosToMillis(row.FinishedWall)
		g := groups[failure]
		if g == nil {
			if out.More = len(groups) == maxFailureGroups; out.GetMore() {
				return false
			}
			g = &limpetv1.FailureGroup{
				Id: failure.ID(), Workflow: runfilter.WorkflowName(v, row.Workflow, row.Version), Task: failure.Task, Pattern: failure.Pattern,
				FirstMs: at, ExampleRun: string(row.End.Run), ExampleError: row.Error,
			}
			groups[failure] = g
		}
		g.Count, g.FirstMs, g.LastMs = g.GetCount()+1, min(g.GetFirstMs(), at), max(g.GetLastMs(), at)
		out.TotalRuns++
		return true
	})
	if err != nil {
		return nil, err
	}
	out.Refusals = mostFrequentRefusals(refusals, page.limit)
	sorted := slices.SortedFunc(maps.Values(groups), func(a, b *limpetv1.FailureGroup) int {
		return cmp.Or(cmp.Compare(b.GetCount(), a.GetCount()), cmp.Compare(b.GetLastMs(), a.GetLastMs()), cmp.Compare(a.GetId(), b.GetId()))
	})
	out.Groups, out.TotalGroups, out.More = sorted[:min(len(sorted), page.limit)], int64(len(sorted)), out.GetMore() || resume != nil
	for _, g := range out.GetGroups() {
		if err := cpubudget.Yield(ctx); err != nil {
			return nil, err
		}
		g.ExampleKey = s.keyOfEndedRun(ctx, v, f.Tenant, g.GetExampleRun())
	}
	return out, nil
}

// mostFrequentRefusals returns up to limit counts, the highest first.
func mostFrequentRefusals(counts classstats.RefusalCounts, limit int) (out []*limpetv1.RefusalCount) {
	for r, calls := range counts {
		out = append(out, &limpetv1.RefusalCount{Workflow: r.Workflow, Code: r.Code, Calls: calls})
	}
	slices.SortFunc(out, func(a, b *limpetv1.RefusalCount) int {
		return cmp.Or(cmp.Compare(b.GetCalls(), a.GetCalls()), cmp.Compare(a.GetWorkflow(), b.GetWorkflow()), cmp.Compare(a.GetCode(), b.GetCode()))
	})
	return out[:min(len(out), limit)]
}

// keyOfEndedRun returns the name of a run's sticky key, which the rows of the history don't contain. It returns "" if the run
// has no key, or if its record can't be read.
func (s *Service) keyOfEndedRun(ctx context.Context, v state.View, tenant state.TenantID, id string) string {
	_, r, err := s.findRunInViewOrHistory(ctx, v, tenant, id)
	if err != nil || r.Sticky == nil {
		return ""
	}
	return r.Sticky.ID.Name()
}

// visitEndedRuns calls visit for the matching runs that have ended, in memory and in the history, beginning with the run that
// ended last, until visit returns false. Unless before is zero, it begins before this position. If it has to stop because
// the search costs too much, it returns the position at which another call can continue.
func (s *Service) visitEndedRuns(
	ctx context.Context, v state.View, f *runfilter.Filter, before state.RunEnd, visit func(*runindex.Row) bool,
) (resume *state.RunEnd, err error) {
	wantsMore := true
	v.VisitEndedBefore(cmp.Or(before, state.RunEnd{At: math.MaxInt64}), func(r *state.Run) bool {
		if f.Matches(v, r) {
			wantsMore = visit(new(runindex.RowOf(r, v.TasksOf(r))))
		}
		if err = cpubudget.Yield(ctx); wantsMore && f.Search.IsExhausted() {
			resume = new(state.EndOf(r))
		}
		return wantsMore && resume == nil && err == nil
	})
	if !wantsMore || resume != nil || err != nil {
		return resume, err
	}
	return s.calls.VisitPast(ctx, v, f, before, func(p *call.PastRun) bool { return visit(p.Row) })
}
