package call

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// Past returns a tenant's finished run that is no longer in the state, and a view in which it can be read. id is the id
// of the run or of one of its task runs. If the history has no such run, the returned run is nil. If only nodes that don't
// answer can have it, the error is a refusal with [fsm.CodeNotFound] that says so.
func Past(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, id string) (state.View, *state.Archived, error) {
	view := b.View()
	a, err := findPast(ctx, b.Past, tenant, id)
	if a == nil {
		return view, nil, err
	}
	return view.Past(a), a, nil
}

// findPast implements [Past] with one of the backend's methods for the search.
func findPast(
	ctx context.Context, search func(context.Context, state.TenantID, string) (*state.Archived, error), tenant state.TenantID, id string,
) (*state.Archived, error) {
	var a *state.Archived
	err := cpubudget.Wait(ctx, func() (err error) { // let other work use the processor, because the search may wait for other nodes
		// A later record can lack the task run, because the run has changed to a version without its task.
		if a, err = search(ctx, tenant, id); a != nil && string(a.Run.ID) != id {
			if a, err = search(ctx, tenant, string(a.Run.ID)); a != nil && !slices.ContainsFunc(a.Tasks, func(t *state.TaskRun) bool { return string(t.ID) == id }) {
				a = nil
			}
		}
		return err
	})
	if _, busy := errors.AsType[*cpubudget.BusyError](err); busy {
		return nil, err
	}
	if errors.Is(err, clusterapi.ErrOnlyOnSilentNodes) {
		return nil, apierror.NotFound("id", id, "the nodes that answer have no such run, but a node that is down may have it in its history",
			"check the ID, or try again when all nodes run")
	}
	if err != nil {
		return nil, apierror.Unavailable("could not search the history for run %q: %v", id, err)
	}
	if a == nil || a.Run.Tenant != tenant {
		return nil, nil
	}
	return a, nil
}

// RefusalForPastRun returns a better refusal for a command that has not found its run. If the run is in the history, the new
// refusal says that the run has ended. RefusalForPastRun returns all other refusals unchanged.
func RefusalForPastRun(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, no *fsm.Refusal) *fsm.Refusal {
	if no == nil || no.Code != fsm.CodeNotFound || !ids.Valid(no.Got) {
		return no
	}
	_, a, err := Past(ctx, b, tenant, no.Got)
	if err != nil || a == nil {
		return no
	}
	return &fsm.Refusal{
		Code: fsm.CodeConflict, Field: no.Field, Got: no.Got,
		Want: "the run ended with status " + a.Run.Status.String() + " and moved to the history",
		Hint: "to run all its tasks again, use `limpet run replay " + string(a.Run.ID) + "`; `limpet run retry` runs only the failed ones",
	}
}

// RemovePastRuns returns the given ids of runs and task runs without those that are in the history. Their runs have ended,
// so there is nothing to cancel. RemovePastRuns keeps all ids after an unknown one, because the command is refused anyway.
func RemovePastRuns(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, ids []string) []string {
	view := b.View()
	out := make([]string, 0, len(ids))
	for i, id := range ids {
		if fsm.RunOfID(view, tenant, id) != nil {
			out = append(out, id)
		} else if a, _ := findPast(ctx, b.Past, tenant, id); a == nil {
			return append(out, ids[i:]...)
		}
	}
	return out
}

const (
	// maxPastRecords and maxPastBytes limit how many records one call of [Cluster.VisitPast] reads. Some have megabytes. Rows
	// have no limit, because they are a hundred times cheaper.
	maxPastRecords = 50_000
	maxPastBytes   = 512 << 20
	// rowsPerYield is the number of rows after which a search lets other calls use the processor.
	rowsPerYield = 1024
	// lookupsBeforeSet is the number of rows that a search looks up in the state. It then collects the IDs of all runs in
	// the state, which costs more at first, and less for each row.
	lookupsBeforeSet = 20_000
	// ClockTolerance is how much further back a search for a time reads, because the clocks of leaders can differ.
	ClockTolerance = time.Minute
)

// PastRun is a run in the history that a search has found. It is valid until the visit returns.
type PastRun struct {
	*runindex.Row

	search *pastSearch
	read   func() (*state.Archived, error)
	record *state.Archived
}

// Load returns the record of the run, and a view that contains only this run. The record is nil if it can't be read. If
// there was an error, the search then ends with it.
func (p *PastRun) Load() (state.View, *state.Archived) {
	s := p.search
	if p.record == nil {
		a, err := p.read()
		if err != nil {
			s.err = apierror.Unavailable("%v", err)
		}
		if a == nil {
			return s.view, nil
		}
		p.record, s.records, s.bytes = a, s.records+1, s.bytes+a.Size()
	}
	return s.view.Past(p.record), p.record
}

// pastSearch is the progress of one search in the history.
type pastSearch struct {
	view                          state.View
	rows, lookups, records, bytes int
	runsInState                   map[state.RunID]struct{} // nil until lookupsBeforeSet
	err                           error
}

// isInState reports whether a run has returned to the state, or has left it only after the view was taken.
func (s *pastSearch) isInState(id state.RunID) bool {
	if s.lookups++; s.lookups < lookupsBeforeSet {
		_, ok := s.view.Run(id)
		return ok
	}
	if s.runsInState == nil {
		s.runsInState = make(map[state.RunID]struct{}, s.view.Counts().Runs)
		for r := range s.view.Runs(false) {
			s.runsInState[r.ID] = struct{}{}
		}
	}
	_, ok := s.runsInState[id]
	return ok
}

// VisitPast calls visit for the runs in this node's history that match f and are not in view, beginning with the run that
// ended last, until visit returns false. Unless before is zero, it begins before this position. If it stops because it has
// read too many records, it returns the position at which another search can continue.
func (d *Cluster) VisitPast(
	ctx context.Context, view state.View, f *runfilter.Filter, before state.RunEnd, visit func(*PastRun) bool,
) (resume *state.RunEnd, err error) {
	if !f.HasFinalStatus() {
		return nil, nil
	}
	if !d.Backend.IsHistoryComplete() {
		request.Warn(ctx, nil, "this node is still copying the history from the other nodes, so finished runs can be missing")
	}
	s := &pastSearch{view: view}
	// Both clocks must agree that the search has gone far enough. The cluster time stands still while the cluster is down, and
	// the runs of a restored backup have old dates at new positions.
	run, oldestWall := &PastRun{}, max(f.Since, 0)-int64(ClockTolerance)
	oldestEnd := view.Now().Add(-time.Duration(view.Wall() - oldestWall))
	err = d.Backend.PastRows(before, f.TagFilter(), func(row *runindex.Row, read func() (*state.Archived, error)) bool {
		if row.FinishedWall < oldestWall && row.End.At < oldestEnd {
			return false
		}
		if s.rows++; s.rows%rowsPerYield == 0 {
			s.err = cpubudget.Yield(ctx)
		}
		if ctx.Err() != nil {
			return false
		}
		if s.err != nil || !f.MatchesRow(view, row) || s.isInState(row.End.Run) {
			return s.err == nil
		}
		*run = PastRun{Row: row, search: s, read: read}
		matches := true
		if f.NeedsRecord(row) {
			past, a := run.Load()
			matches = a != nil && f.Matches(past, a.Run)
		}
		if matches && !visit(run) {
			return false
		}
		if run.record != nil {
			s.err = cmp.Or(s.err, cpubudget.Yield(ctx))
		}
		if s.records >= maxPastRecords || s.bytes > maxPastBytes || f.Search.IsExhausted() {
			resume = new(row.End)
		}
		return s.err == nil && resume == nil
	})
	if err != nil {
		return nil, apierror.Unavailable("%v", err)
	}
	return resume, cmp.Or(s.err, ctx.Err())
}

// RequireWholeHistory returns an error if a filter can select finished runs that this node hasn't copied yet. A change
// must not leave them out. During an upgrade, a replay can't use the history anyway.
func (d *Cluster) RequireWholeHistory(f *runfilter.Filter) error {
	if f.HasFinalStatus() && d.Backend.View().Has(feature.RunRetries) && !d.Backend.IsHistoryComplete() {
		return apierror.Unavailable("node %q is still copying the history from the other nodes; try again soon, or at another node", d.Backend.Name())
	}
	return nil
}
