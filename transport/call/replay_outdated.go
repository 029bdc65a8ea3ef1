package call

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// A caller whose call has failed often makes it again. If an operator then retries the failed call, it counts twice. No node can tell
// which later call was the repetition, so a failed or cancelled call is outdated if its key has any later ordinary call that has
// completed, or that is unfinished and so may complete. In an outage, the repetition fails too. So a later call with the same method
// and input counts whatever its status, and only the last of such calls is retried. A call is also outdated if its key was deleted since.
//
// Other calls that the same retry starts again don't count, so a retry of many calls does what its preview has shown. A call that continues
// with its parent is never outdated, because the parent is its caller.
//
// The later calls are found in the history, which has them for at least as long as the failed call. A record in the key would be gone
// with the key's data, and a class that isn't stored has none.

// laterCallSearch looks for the later calls of several keys in one pass.
type laterCallSearch struct {
	// began is the cluster time of the retry's beginning.
	began state.Instant
	// open contains the failed calls for which nothing was found yet.
	open     map[state.KeyID][]*state.Run
	outdated map[state.RunID]cause.Reason
}

// FindOutdatedCalls checks the runs and task runs with the given ids for later calls of [Replay.Apply]. Without it, each Apply searches
// the history again.
func (r *Replay) FindOutdatedCalls(ctx context.Context, ids []string) error {
	view, tenant := r.cluster.Backend.View(), state.TenantID(r.Options.GetTenantId())
	if r.outdated = map[state.RunID]cause.Reason{}; r.IsForced || len(view.Classes(tenant)) == 0 {
		return nil
	}
	s := &laterCallSearch{began: cmp.Or(state.Instant(r.Options.GetEndedBy()), r.began), open: map[state.KeyID][]*state.Run{}, outdated: r.outdated}
	f, past := runfilter.New(tenant), &pastCollector{cluster: r.cluster, view: view, tenant: tenant}
	f.Since, f.KeyHashes = math.MaxInt64, map[runindex.KeyHash]bool{}
	for _, id := range ids {
		a, err := past.findInStateOrHistory(ctx, id)
		if err != nil {
			return err
		}
		if a == nil || (a.Run.Status != state.Failed && a.Run.Status != state.Cancelled) || !isOrdinaryCall(view, a.Run) {
			continue
		}
		key := a.Run.Sticky.ID
		if d, isDeleted := view.KeyDeletion(key); isDeleted && d.DeletedWall >= a.Run.CreatedWall {
			s.outdated[a.Run.ID] = cause.Because(cause.CallOfDeletedKey)
			continue
		}
		s.open[key], f.KeyHashes[runindex.HashKey(key)] = append(s.open[key], a.Run), true
		f.Since = min(f.Since, a.Run.CreatedWall-int64(ClockTolerance))
	}
	if err := s.searchState(ctx, view); err != nil || len(s.open) == 0 {
		return err
	}
	return s.searchHistory(ctx, r.cluster, view, f)
}

// isOrdinaryCall reports whether a run is a call that can change its key.
func isOrdinaryCall(view state.View, run *state.Run) bool {
	_, method := view.CallOf(run)
	return method != "" && !view.IsSharedCall(run)
}

func (s *laterCallSearch) searchState(ctx context.Context, view state.View) (err error) {
	for key := range s.open {
		for _, stage := range state.KeyStages() {
			for run := range view.KeyRuns(key, stage) {
				s.compare(view, run)
			}
		}
	}
	view.VisitEndedBefore(state.RunEnd{At: math.MaxInt64}, func(run *state.Run) bool {
		s.compare(view, run)
		err = cpubudget.Yield(ctx)
		return err == nil && len(s.open) > 0
	})
	return err
}

func (s *laterCallSearch) searchHistory(ctx context.Context, d *Cluster, view state.View, f *runfilter.Filter) error {
	if err := d.RequireWholeHistory(f); err != nil {
		return err
	}
	for before := (&state.RunEnd{}); before != nil && len(s.open) > 0; {
		var err error
		before, err = d.VisitPast(ctx, view, f, *before, func(p *PastRun) bool {
			if _, a := p.Load(); a != nil && s.compare(view, a.Run) { // the other rows of a busy key need no read
				s.keepOpenHashes(f)
			}
			return len(s.open) > 0
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *laterCallSearch) keepOpenHashes(f *runfilter.Filter) {
	clear(f.KeyHashes)
	for key := range s.open {
		f.KeyHashes[runindex.HashKey(key)] = true
	}
}

// compare marks the calls that a run makes outdated. It reports whether these were the last ones of their key.
func (s *laterCallSearch) compare(view state.View, later *state.Run) (hasClosedKey bool) {
	if later.Sticky == nil || len(s.open[later.Sticky.ID]) == 0 || !isOrdinaryCall(view, later) {
		return false
	}
	key := later.Sticky.ID
	mayTakeEffect := (later.Status == state.Completed || !later.Status.Final()) && !s.isOfThisRetry(view, later)
	s.open[key] = slices.DeleteFunc(s.open[key], func(failed *state.Run) bool {
		isEqual := failed.Workflow == later.Workflow && bytes.Equal(failed.Input, later.Input)
		isOutdated := failed.Seq < later.Seq && (mayTakeEffect || isEqual)
		if isOutdated {
			s.outdated[failed.ID] = cause.Because(cause.CallIsOvertaken, string(later.ID))
		}
		return isOutdated
	})
	if len(s.open[key]) == 0 {
		delete(s.open, key)
		return true
	}
	return false
}

func (s *laterCallSearch) isOfThisRetry(view state.View, run *state.Run) bool {
	if run.Status.Final() {
		return run.ReplayedWall != 0 && run.FinishedAt > s.began
	}
	return run.ReplayedWall != 0 && view.MustTaskRun(run.Tasks[0]).QueuedAt > s.began
}
