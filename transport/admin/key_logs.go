package admin

import (
	"cmp"
	"context"
	"math"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// The log of a sticky key consists of the lines of all its runs. Runs can overlap, and can log after their end, so the order
// of the runs doesn't tell where the latest lines are. A search therefore covers all runs. It stays cheap because the index
// of the history has the number of each run's last line: the search reads only records with lines that the answer can
// still contain.

const (
	// maxKeyLogBytes limits the lines of a key in one answer. Each line counts with lineOverhead bytes for its other fields.
	maxKeyLogBytes = 3 << 20
	lineOverhead   = 128
	// trimDivisor lets the collected lines exceed their limits by an eighth, so that they aren't sorted after each run.
	trimDivisor = 8
)

// listKeyLogs answers ListLogs for a sticky key.
func (s *Service) listKeyLogs(ctx context.Context, tenant state.TenantID, r *limpetv1.ListLogsRequest) (*limpetv1.ListLogsResponse, error) {
	key, err := call.ParseKeyName("sticky_key", tenant, r.GetStickyKey())
	if err != nil {
		return nil, err
	}
	v, f := s.view(), runfilter.New(tenant)
	key = exactKey(v, v.Classes(tenant), key)
	f.StickyKey, f.MinLastLine = key, state.Seq(min(r.GetAfter(), math.MaxInt64-1)+1)
	log := &keyLog{filter: f, limit: rowLimit(r.GetLimit(), defaultLogLines)}
	if _, err := visitRunsInMemory(ctx, v, f, func(run *state.Run) {
		if run.Sticky != nil && run.Sticky.ID == key {
			log.addRun(v, run)
		}
	}); err != nil {
		return nil, err
	}
	resume, err := s.calls.VisitPast(ctx, v, f, state.RunEnd{}, func(p *call.PastRun) bool {
		if past, a := p.Load(); a != nil {
			log.addRun(past, a.Run)
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	if resume != nil {
		request.Warn(ctx, nil, "the search has stopped before the oldest runs of the history, so lines can be missing; lower the limit, or try again when the node has indexed its history")
	}
	log.trim()
	return &limpetv1.ListLogsResponse{Lines: log.lines, More: log.hasDropped || resume != nil}, nil
}

// keyLog collects the latest lines of runs, which can come in any order.
type keyLog struct {
	// filter.MinLastLine is the lowest number of a line that the answer can still contain.
	filter     *runfilter.Filter
	limit      int
	lines      []*limpetv1.LoggedLine
	bytes      int
	hasDropped bool
}

func (k *keyLog) addRun(v state.View, r *state.Run) {
	for _, t := range v.TasksOf(r) {
		name := cmp.Or(v.Task(t).Name, runfilter.WorkflowName(v, r.Workflow, r.Version))
		for l := range v.Logs(t.ID) {
			if l.Seq >= k.filter.MinLastLine {
				line := loggedLine(l, name)
				k.lines, k.bytes = append(k.lines, line), k.bytes+lineBytes(line)
			}
		}
	}
	if len(k.lines) > k.limit+k.limit/trimDivisor || k.bytes > maxKeyLogBytes+maxKeyLogBytes/trimDivisor {
		k.trim()
	}
}

// trim sorts the lines, and drops the earliest ones until the rest is within the limits. It always keeps the last line.
func (k *keyLog) trim() {
	slices.SortStableFunc(k.lines, func(a, b *limpetv1.LoggedLine) int { return cmp.Compare(a.GetSeq(), b.GetSeq()) })
	for len(k.lines) > k.limit || (len(k.lines) > 1 && k.bytes > maxKeyLogBytes) {
		k.filter.MinLastLine = state.Seq(k.lines[0].GetSeq() + 1)
		k.bytes -= lineBytes(k.lines[0])
		k.lines, k.hasDropped = k.lines[1:], true
	}
}

func lineBytes(l *limpetv1.LoggedLine) int {
	return lineOverhead + len(l.GetTask()) + len(l.GetLevel()) + len(l.GetMessage())
}
