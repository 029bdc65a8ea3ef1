package bench

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
)

// assignmentLog records which assignments the workers receive while nodes are killed.
type assignmentLog struct {
	mu sync.Mutex
	// assignments contains the time of each assignment, and the time at which the run should have been triggered.
	assignments []assignment
	tasks       map[string]*taskState
	duplicated  int64 // assignments of a task that another worker is executing or that is completed
	resent      int64 // assignments that the same worker has received before, and ignores
	retried     int64 // assignments of a task with another attempt number than before
}

type assignment struct{ at, due time.Time }

type taskState struct {
	worker    string
	attempt   int32
	completed bool
}

// recordAssignment records an assignment, and reports whether the worker should execute it.
func (e *assignmentLog) recordAssignment(w *worker, a *compat.AssignedAction) bool {
	now := time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	seen := e.tasks[a.GetTaskRunExternalId()]
	switch {
	case seen == nil:
		e.tasks[a.GetTaskRunExternalId()] = &taskState{worker: w.id, attempt: a.GetRetryCount()}
	case seen.completed && (seen.attempt != a.GetRetryCount() || seen.worker != w.id):
		e.duplicated++
		return false
	case seen.attempt == a.GetRetryCount() && seen.worker == w.id:
		e.resent++
		return false
	case seen.attempt == a.GetRetryCount():
		e.duplicated++
		return false
	default:
		e.retried++
		seen.worker, seen.attempt = w.id, a.GetRetryCount()
	}
	due, err := strconv.ParseInt(textAfter(a.GetActionPayload(), `"due":`), 10, 64)
	if err == nil {
		e.assignments = append(e.assignments, assignment{now, time.Unix(0, due)})
	}
	return true
}

// recordCompleted records that the server accepted the completion of a task. The server also accepts completions of old
// attempts, but they have no effect.
func (e *assignmentLog) recordCompleted(a *compat.AssignedAction) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if seen := e.tasks[a.GetTaskRunExternalId()]; seen != nil && seen.attempt == a.GetRetryCount() {
		seen.completed = true
	}
}

// measureOutage returns how a kill affected the assignments between the times kill and until. The result gap is the
// longest time without an assignment. The result first is the time from the kill to the first assignment of a run that
// became due after the kill. If there is no such assignment, first is the whole time until the end.
func (e *assignmentLog) measureOutage(kill, until time.Time) (gap, first time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	last, found := kill, false
	sorted := slices.SortedFunc(slices.Values(e.assignments), func(a, b assignment) int { return a.at.Compare(b.at) })
	for _, a := range sorted {
		if a.at.Before(kill) || a.at.After(until) {
			continue
		}
		gap = max(gap, a.at.Sub(last))
		last = a.at
		if !found && a.due.After(kill) {
			first, found = a.at.Sub(kill), true
		}
	}
	if !found {
		first = until.Sub(kill)
	}
	return max(gap, until.Sub(last)), first
}

// FailoverPlan contains the options of the workload [Failover].
type FailoverPlan struct {
	Kills  int
	Rate   float64
	Down   time.Duration // time from a kill until the node is restarted
	Settle time.Duration // time from the restart until the next kill
}

func (p *FailoverPlan) check(c Cluster) error {
	const most = 10_000
	switch {
	case c == nil:
		return &OptionError{"self-cluster", "0", "3 or 5, because this workload kills only nodes that it started itself"}
	case p.Kills < 1 || p.Kills > most:
		return &OptionError{"kills", fmt.Sprint(p.Kills), fmt.Sprintf("1 to %d", most)}
	case p.Down <= 0:
		return &OptionError{"down", p.Down.String(), "more than 0s"}
	case p.Settle <= 0:
		return &OptionError{"settle", p.Settle.String(), "more than 0s"}
	}
	return checkRate(p.Rate)
}

// Failover kills the leader repeatedly, while runs start at a fixed rate.
func Failover(ctx context.Context, o *Options, c Cluster, p FailoverPlan) (*Result, error) {
	if err := p.check(c); err != nil {
		return nil, err
	}
	r := o.newResult("failover", map[string]any{"kills": p.Kills, "rate": p.Rate, "down": p.Down.String(), "settle": p.Settle.String()})
	seen := &assignmentLog{tasks: map[string]*taskState{}}
	ctx, s, err := o.newSession(ctx, func(spec *workerPoolConfig) {
		spec.onAssigned, spec.onCompleted, spec.reporters = seen.recordAssignment, seen.recordCompleted, defaultSenders
	}, oneTaskWorkflow("failover", o.Sticky))
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	const giveUp, forEver, patience = 30 * time.Second, 24 * time.Hour, time.Minute
	l := &openLoop{session: s, rate: p.Rate, senders: defaultSenders, retryFor: giveUp, input: inputWithDueTime(o.runInput())}
	loading, stop := context.WithCancel(ctx)
	defer stop()
	from := measureUsage(nil)
	var missing int64
	var load sync.WaitGroup
	load.Go(func() { _, missing = l.runUntil(ctx, loading, forEver, patience) })
	kills, err := p.killRepeatedly(ctx, o, c)
	stop()
	load.Wait()
	if err != nil {
		return nil, err
	}
	to := measureUsage(nil)
	r.Figures = l.figures(from, to, to.at.Sub(from.at).Seconds())
	seen.summarize(r, kills)
	r.set("lost_runs", float64(missing))
	r.set("not_accepted_runs", float64(l.sent.Load()-l.accepted.Load()))
	r.set("broken_streams", float64(s.pool.brokenStreams.Load()+s.results.brokenStreams.Load()))
	return r, nil
}

// killWindow is the time in which the effects of one kill are measured. It begins with the kill.
type killWindow struct{ at, until time.Time }

func (p *FailoverPlan) killRepeatedly(ctx context.Context, o *Options, c Cluster) ([]killWindow, error) {
	var out []killWindow
	pause(ctx, p.Settle)
	for i := range p.Kills {
		o.progress(float64(i)/float64(p.Kills), fmt.Sprintf("kill %d of %d", i+1, p.Kills))
		n, err := c.Leader(ctx)
		if err != nil {
			return nil, err
		}
		at := time.Now()
		if err := c.Kill(n); err != nil {
			return nil, err
		}
		pause(ctx, p.Down)
		if err := c.Start(ctx, n); err != nil {
			return nil, err
		}
		pause(ctx, p.Settle)
		out = append(out, killWindow{at, time.Now()})
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// summarize adds the times without assignments after all kills to the result.
func (e *assignmentLog) summarize(r *Result, kills []killWindow) {
	var gaps, firsts Histogram
	for i, k := range kills {
		gap, first := e.measureOutage(k.at, k.until)
		gaps.Record(gap)
		firsts.Record(first)
		r.Series = append(r.Series, Point{Second: float64(i + 1), GapMS: ms(gap), FirstMS: ms(first)})
	}
	const p50, p90, p99 = 0.5, 0.9, 0.99
	for name, h := range map[string]*Histogram{"gap": &gaps, "first_assignment": &firsts} {
		r.set(name+"_p50_ms", ms(h.Quantile(p50)))
		r.set(name+"_p90_ms", ms(h.Quantile(p90)))
		r.set(name+"_p99_ms", ms(h.Quantile(p99)))
		r.set(name+"_max_ms", ms(h.Max()))
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	r.set("doubled_tasks", float64(e.duplicated))
	r.set("sent_again_tasks", float64(e.resent))
	r.set("later_attempts", float64(e.retried))
}

// inputWithDueTime returns a function that adds the due time of a run to input, which is the text of a JSON object.
func inputWithDueTime(input string) func(time.Time) string {
	rest := strings.TrimPrefix(input, "{")
	if rest != "}" {
		rest = "," + rest
	}
	return func(due time.Time) string { return `{"due":` + strconv.FormatInt(due.UnixNano(), 10) + rest }
}

// textAfter returns the number or string that follows mark in a JSON text. It returns "" if the text doesn't contain
// mark.
func textAfter(text, mark string) string {
	_, rest, ok := strings.Cut(text, mark)
	if !ok {
		return ""
	}
	rest = strings.TrimLeft(rest, " ")
	if quoted, ok := strings.CutPrefix(rest, `"`); ok {
		word, _, _ := strings.Cut(quoted, `"`)
		return word
	}
	if i := strings.IndexAny(rest, " ,}]"); i >= 0 {
		return rest[:i]
	}
	return rest
}

// Cluster is a cluster on this machine whose nodes the benchmark may kill and restart.
type Cluster interface {
	// Leader returns the index of the leader.
	Leader(ctx context.Context) (int, error)
	// Kill kills the process of the node with index n.
	Kill(n int) error
	// Start starts the node with index n again, and returns when all nodes answer.
	Start(ctx context.Context, n int) error
}
