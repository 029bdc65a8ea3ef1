package call

import (
	"cmp"
	"context"
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/runindex"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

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
