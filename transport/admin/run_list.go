package admin

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

const (
	defaultLimit = 50
	// maxListCost limits the cost of a call that lists runs or pins. The unit is the cost to check the fields of one
	// run.
	maxListCost = 200_000
)

// runFilter converts the conditions of a request to a filter. It ignores the statuses in the request, because each call
// allows others. since_seconds counts back from now.
func runFilter(ctx context.Context, v state.View, tenant state.TenantID, r *limpetv1.ListRunsRequest, now time.Time) (*runfilter.Filter, error) {
	request.WarnOfUnknownWorkflow(ctx, v, tenant, r.GetWorkflow())
	f := runfilter.New(tenant)
	f.ByEnd, f.Refusals = r.GetByEnd(), refusalFilter(r)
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
	return f, cmp.Or(setTimeRange(f, r, now), input.OptionalName("parent", f.Parent), f.SetError("error", r.GetError()), f.SetGroup("group", r.GetGroup()))
}

// setTimeRange sets the times of a filter from a request.
func setTimeRange(f *runfilter.Filter, r *limpetv1.ListRunsRequest, now time.Time) error {
	const latestMillis = math.MaxInt64/int64(time.Millisecond) - 1
	within, err := input.DurationOf("since_seconds", r.GetSinceSeconds(), time.Second)
	if err = cmp.Or(err, input.Range("since_ms", r.GetSinceMs(), 0, latestMillis), input.Range("until_ms", r.GetUntilMs(), 0, latestMillis)); err != nil {
		return err
	}
	if f.Since = r.GetSinceMs() * int64(time.Millisecond); within > 0 {
		f.Since = max(f.Since, now.Add(-within).UnixNano())
	}
	if r.GetUntilMs() > 0 {
		f.Until = (r.GetUntilMs()+1)*int64(time.Millisecond) - 1
	}
	if f.Since > f.Until {
		return input.Invalid("until_ms", time.UnixMilli(r.GetUntilMs()).UTC().Format(time.RFC3339),
			"must not be before the start of the range, which is "+time.Unix(0, f.Since).UTC().Format(time.RFC3339), "")
	}
	return nil
}

// runPosition is the place in a list of runs at which the next page starts: after a run in memory, or after a run in
// the history.
type runPosition struct {
	seq state.Seq
	end state.RunEnd // zero for a run in memory
}

// endSeparator stands between the time and the ID in the text of a position.
const endSeparator = "~"

func (p runPosition) String() string {
	if p.end.Run != "" {
		return strconv.FormatInt(int64(p.end.At), 36) + endSeparator + string(p.end.Run)
	}
	return strconv.FormatUint(uint64(p.seq), 36)
}

func parsePosition(text string) (p runPosition, err error) {
	if text == "" {
		return p, nil
	}
	const base, bits = 36, 63
	number, id, isPast := strings.Cut(text, endSeparator)
	n, err := strconv.ParseUint(number, base, bits)
	if isPast {
		p.end = state.RunEnd{At: state.Instant(n), Run: state.RunID(id)}
	} else {
		p.seq = state.Seq(n)
	}
	if hasBadID := isPast && !ids.Valid(id); err != nil || p == (runPosition{}) || hasBadID {
		return p, invalidCursor(text)
	}
	return p, nil
}

func invalidCursor(text string) error {
	return input.Invalid("cursor", text, "must be the value of `next` from an earlier answer", "omit it to start with the newest run")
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
	withSummaries   bool
	err             error // ends the page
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

// pastFilter returns the filter for the history, or nil if the page can't contain finished runs.
func (l *runPage) pastFilter() *runfilter.Filter {
	if l.includesWaiting && len(l.statuses) == 0 {
		return nil
	}
	f := *l.filter
	f.Statuses = l.statuses
	return &f
}

// addInMemory adds a run in memory to the page if the filter matches it. It returns false when the page is full or the call
// has reached its cost limit.
func (l *runPage) addInMemory(ctx context.Context, v state.View, r *state.Run) bool {
	matches := l.matches(v, r)
	if isPastPage := matches && l.isFull(); isPastPage || l.cost+l.filter.Cost() > maxListCost {
		l.endAt(l.lastPosition)
		return false
	}
	if matches {
		info := runInfo(v, r)
		if !r.Status.Final() {
			l.waitReasons.reasonFor(v, r).copyTo(info)
			l.cost += len(r.Tasks)
		}
		l.add(ctx, v, info)
	}
	l.lastPosition = runPosition{seq: r.Seq}
	return l.err == nil
}

// addPast adds a matching run from the history to the page. It returns false when the page is full.
func (l *runPage) addPast(ctx context.Context, p *call.PastRun) bool {
	if l.isFull() {
		l.endAt(l.lastPosition)
		return false
	}
	if v, a := p.Load(); a != nil {
		l.add(ctx, v, runInfo(v, a.Run))
	}
	l.lastPosition = runPosition{end: p.End}
	return l.err == nil
}

// add appends a run of v to the page.
func (l *runPage) add(ctx context.Context, v state.View, info *limpetv1.RunInfo) {
	if l.withSummaries {
		l.err = addCallSummary(ctx, v, info)
	}
	l.answer.Runs = append(l.answer.Runs, info)
}

func (l *runPage) isFull() bool { return len(l.answer.GetRuns()) == l.limit }

// endAt makes the next page begin after a position.
func (l *runPage) endAt(p runPosition) { l.answer.More, l.answer.Next = true, p.String() }

// newRunPage returns an empty page for the conditions of a request.
func (s *Service) newRunPage(ctx context.Context, v state.View, r *limpetv1.ListRunsRequest) (*runPage, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	statuses, waiting, err := parseStatuses(refusedAsFailed(r.GetStatus()))
	if err != nil {
		return nil, err
	}
	f, err := runFilter(ctx, v, tenant, r, s.cfg.Now())
	if err != nil {
		return nil, err
	}
	if !waiting { // with waiting, a run can also match without one of these statuses, so runPage.matches checks them
		f.Statuses = statuses
	}
	return &runPage{filter: f, statuses: statuses, includesWaiting: waiting, limit: rowLimit(r.GetLimit(), defaultLimit), answer: &limpetv1.ListRunsResponse{}}, nil
}

// ListRuns returns the runs of the tenant. Runs in memory come first, the newest first. Runs in the history follow,
// beginning with the run that ended last.
func (s *Service) ListRuns(ctx context.Context, r *limpetv1.ListRunsRequest) (*limpetv1.ListRunsResponse, error) {
	v := s.view()
	l, err := s.newRunPage(ctx, v, r)
	if err != nil {
		return nil, err
	}
	from, err := parsePosition(r.GetCursor())
	if err != nil {
		return nil, err
	}
	l.withSummaries = r.GetWithCallSummaries()
	if l.lastPosition = from; from.end.Run == "" {
		v.RunsBefore(from.seq, func(run *state.Run) bool {
			// A run that has returned from the history is at the position of its replay.
			isTooOld := !l.filter.ByEnd && max(run.CreatedWall, run.ReplayedWall) < l.filter.Since-int64(call.ClockTolerance)
			return ctx.Err() == nil && !isTooOld && l.addInMemory(ctx, v, run)
		})
	}
	f := l.pastFilter()
	if l.err != nil || l.answer.GetMore() || f == nil {
		return l.answer, l.err
	}
	resume, err := s.calls.VisitPast(ctx, v, f, from.end, func(p *call.PastRun) bool { return l.addPast(ctx, p) })
	if resume != nil {
		l.endAt(runPosition{end: *resume})
	}
	return l.answer, cmp.Or(err, l.err)
}

// CountRuns counts the runs that ListRuns would return on all its pages.
func (s *Service) CountRuns(ctx context.Context, r *limpetv1.ListRunsRequest) (*limpetv1.CountRunsResponse, error) {
	v, out := s.view(), &limpetv1.CountRunsResponse{}
	l, err := s.newRunPage(ctx, v, r)
	if err != nil {
		return nil, err
	}
	out.More, err = visitRunsInMemory(ctx, v, l.filter, func(run *state.Run) {
		if l.matches(v, run) {
			out.Count++
		}
	})
	f := l.pastFilter()
	if err != nil || out.GetMore() || f == nil {
		return out, err
	}
	resume, err := s.calls.VisitPast(ctx, v, f, state.RunEnd{}, func(*call.PastRun) bool {
		out.Count++
		return true
	})
	out.More = resume != nil
	return out, err
}

// visitRunsInMemory calls visit for all runs of the filter's tenant. more is true if it has stopped early, because visit has
// used up the filter's limit for metadata.
func visitRunsInMemory(ctx context.Context, v state.View, f *runfilter.Filter, visit func(*state.Run)) (more bool, err error) {
	for r := range v.Runs(true) {
		if err := cpubudget.Yield(ctx); err != nil || f.Search.IsExhausted() {
			return true, err
		}
		if r.Tenant == f.Tenant {
			visit(r)
		}
	}
	return false, nil
}

// In the statuses of a request, refusedStatus selects the calls that have ended with an AppError. Their real status is failedStatus.
const refusedStatus, failedStatus = "refused", "failed"

// refusedAsFailed replaces refusedStatus in a list of statuses. [refusalFilter] makes the distinction instead.
func refusedAsFailed(statuses string) string {
	words := strings.Split(statuses, ",")
	for i, word := range words {
		if strings.EqualFold(strings.TrimSpace(word), refusedStatus) {
			words[i] = failedStatus
		}
	}
	return strings.Join(words, ",")
}

// refusalFilter returns the condition of a request for its failed runs. The status failed includes the refused calls, unless
// the request leaves them out.
func refusalFilter(r *limpetv1.ListRunsRequest) runfilter.RefusalFilter {
	words := strings.Fields(strings.ReplaceAll(strings.ToLower(r.GetStatus()), ",", " "))
	switch wantsRefused := slices.Contains(words, refusedStatus); {
	case wantsRefused && !slices.Contains(words, failedStatus):
		return runfilter.OnlyRefused
	case !wantsRefused && r.GetWithoutRefused():
		return runfilter.WithoutRefused
	}
	return ""
}
