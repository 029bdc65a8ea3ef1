package admin

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

const (
	defaultLimit = 50
	// maxListCost limits the cost of a call that lists runs or pins. The unit is the cost to check the fields of one
	// run.
	maxListCost = 200_000
)

// runFilter converts the conditions of a request to a filter. It ignores the statuses in the request, because ListRuns
// handles them.
func (s *Service) runFilter(v state.View, tenant state.TenantID, r *limpetv1.ListRunsRequest) (*runfilter.Filter, error) {
	f := runfilter.New(tenant)
	f.WorkflowName, f.IDPrefix, f.Parent = r.GetWorkflow(), strings.ToLower(r.GetIdPrefix()), r.GetParent()
	if r.GetWorker() != "" {
		w, err := findWorker(v, tenant, r.GetWorker())
		if err != nil {
			return nil, err
		}
		f.PinnedTo = w.ID
	}
	if r.GetStickyKey() != "" {
		var err error
		if f.StickyKey, err = call.ParseKeyName("sticky_key", tenant, r.GetStickyKey()); err != nil {
			return nil, err
		}
	}
	if text := r.GetMetadata(); text != "" {
		key, value, ok := strings.Cut(text, "=")
		if !ok || key == "" {
			return nil, input.Invalid("metadata", text, "must be key=value", "")
		}
		f.Search.Pairs = []runfilter.Pair{{Key: key, Value: value}}
	}
	since, err := input.DurationOf("since_seconds", r.GetSinceSeconds(), time.Second)
	if err != nil {
		return nil, err
	}
	if since > 0 {
		f.Since = s.cfg.Now().Add(-since).UnixNano()
	}
	return f, input.OptionalName("parent", f.Parent)
}

// runPosition is the place in a list of runs at which the next page starts: after a run in memory, or after a run in
// the history.
type runPosition struct {
	seq     state.Seq
	endedAt int64 // end of the run in Unix nanoseconds; 0 for a run in memory
	id      state.RunID
}

func (p runPosition) String() string {
	if p.endedAt != 0 {
		return strconv.FormatInt(p.endedAt, 36) + "." + string(p.id)
	}
	return strconv.FormatUint(uint64(p.seq), 36)
}

func parsePosition(text string) (p runPosition, err error) {
	if text == "" {
		return p, nil
	}
	const base, bits = 36, 64
	ended, id, past := strings.Cut(text, ".")
	if past {
		p.endedAt, err = strconv.ParseInt(ended, base, bits)
		p.id = state.RunID(id)
	} else {
		var n uint64
		n, err = strconv.ParseUint(text, base, bits)
		p.seq = state.Seq(n)
	}
	if err != nil || p == (runPosition{}) || past && !ids.Valid(id) {
		return p, input.Invalid("cursor", text, "must be the value of `next` from an earlier answer", "omit it to start with the newest run")
	}
	return p, nil
}

// runPage collects one page of a list of runs.
type runPage struct {
	filter          *runfilter.Filter
	statuses        []state.Status // empty for any status, unless waiting is set
	includesWaiting bool           // also list the unfinished runs that wait
	limit           int
	cost            int // cost of finding out why runs wait; the filter counts its own cost
	answer          *limpetv1.ListRunsResponse
	lastPosition    runPosition // position of the last run that was checked
	waitReasons     waitReasonCache
}

func (l *runPage) matches(v state.View, r *state.Run) bool {
	if !l.filter.Matches(v, r) {
		return false
	}
	if !l.includesWaiting || slices.Contains(l.statuses, r.Status.Simple()) {
		return true
	}
	l.cost += len(r.Tasks)
	return findBlockingTask(v, r) != nil
}

// canContainEndedRuns reports whether the page can contain finished runs, so that the history must be searched.
func (l *runPage) canContainEndedRuns() bool {
	return len(l.statuses) == 0 && !l.includesWaiting || slices.ContainsFunc(l.statuses, state.Status.Final)
}

// add adds a run to the page if the filter matches it. It returns false when the page is full or the call has reached
// its cost limit.
func (l *runPage) add(v state.View, r *state.Run, at runPosition) bool {
	meant := l.matches(v, r)
	if full := len(l.answer.GetRuns()) == l.limit; meant && full || l.cost+l.filter.Cost() > maxListCost {
		l.answer.More, l.answer.Next = true, l.lastPosition.String()
		return false
	}
	if meant {
		info := runInfo(v, r)
		if !r.Status.Final() {
			why := l.waitReasons.reasonFor(v, r)
			info.WaitsFor, info.WaitsDetail = why.code, why.detail
			l.cost += len(r.Tasks)
		}
		l.answer.Runs = append(l.answer.Runs, info)
	}
	l.lastPosition = at
	return true
}

// ListRuns returns the runs of the tenant. Runs in memory come first, the newest first. Runs in the history follow,
// beginning with the run that ended last.
func (s *Service) ListRuns(ctx context.Context, r *limpetv1.ListRunsRequest) (*limpetv1.ListRunsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	v := s.view()
	statuses, waiting, err := parseStatuses(r.GetStatus())
	if err != nil {
		return nil, err
	}
	f, err := s.runFilter(v, tenant, r)
	if err != nil {
		return nil, err
	}
	if !waiting { // with waiting, a run can also match without one of these statuses, so runPage.matches checks them
		f.Statuses = statuses
	}
	from, err := parsePosition(r.GetCursor())
	if err != nil {
		return nil, err
	}
	l := &runPage{filter: f, statuses: statuses, includesWaiting: waiting, limit: rowLimit(r.GetLimit(), defaultLimit), answer: &limpetv1.ListRunsResponse{}, lastPosition: from}
	if from.endedAt == 0 {
		v.RunsBefore(from.seq, func(run *state.Run) bool {
			return ctx.Err() == nil && run.CreatedWall >= f.Since-int64(time.Minute) && l.add(v, run, runPosition{seq: run.Seq}) // search one minute more, because the clocks of different leaders can differ
		})
	}
	if l.answer.GetMore() || !l.canContainEndedRuns() {
		return l.answer, nil
	}
	return l.answer, s.addPastRuns(ctx, v, l, from)
}

// addPastRuns continues the page with runs in the history.
func (s *Service) addPastRuns(ctx context.Context, v state.View, l *runPage, from runPosition) error {
	passed := from.endedAt == 0
	more, err := call.PastRuns(ctx, s.cfg.Backend, func(a *state.Archived) bool {
		run := a.Run
		if run.FinishedWall < l.filter.Since {
			return false
		}
		if !passed && run.FinishedWall >= from.endedAt {
			passed = run.ID == from.id
			return true
		}
		if _, still := v.Run(run.ID); still {
			return true
		}
		return l.add(v.Past(a), run, runPosition{endedAt: run.FinishedWall, id: run.ID})
	})
	l.answer.More = l.answer.GetMore() || more
	return err
}
