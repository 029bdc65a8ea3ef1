package bench

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// openLoop triggers runs at a fixed rate, even if the server answers slowly.
type openLoop struct {
	session *targetSession
	rate    float64
	senders int
	// retryFor is how long a failed trigger is repeated at other nodes. If it is 0, triggers are not repeated.
	retryFor time.Duration
	// If dropLateTriggers is set, runs that were due but not triggered when the load ends are dropped. Otherwise, they are
	// triggered late.
	dropLateTriggers bool
	// input returns the input of a run. If it is nil, all runs have the input of the session.
	input func(due time.Time) string

	latencies     Histogram                 // latencies of all runs
	currentSecond atomic.Pointer[Histogram] // latencies of the runs that end in the current second; may be nil
	sent          atomic.Int64              // number of runs for which a call was made
	accepted      atomic.Int64
	done          atomic.Int64
	failed        atomic.Int64
	refused       atomic.Int64 // calls that ended with ResourceExhausted
	errs          errorCounts
	freeRuns      sync.Pool
}

// unfinishedRun is a run that was triggered at a fixed rate and whose result is still missing. Its latency is recorded when
// the result arrives.
type unfinishedRun struct {
	loop *openLoop
	due  time.Time
}

func (r *unfinishedRun) finished(ok bool, at time.Time) {
	l := r.loop
	l.latencies.Record(at.Sub(r.due))
	if h := l.currentSecond.Load(); h != nil {
		h.Record(at.Sub(r.due))
	}
	if !ok {
		l.failed.Add(1)
	}
	l.done.Add(1)
	l.freeRuns.Put(r)
}

// run triggers runs for the time length, and then waits up to patience for the missing results. It returns the number
// of runs that were due, and the number of accepted runs without a result.
func (l *openLoop) run(ctx context.Context, length, patience time.Duration) (due int, missing int64) {
	return l.runUntil(ctx, ctx, length, patience)
}

// runUntil is like run, but also stops triggering runs when loadContext ends.
func (l *openLoop) runUntil(ctx, loadContext context.Context, length, patience time.Duration) (due int, missing int64) {
	const ahead = 65536 // maximum number of runs that are due but not triggered yet
	l.freeRuns.New = func() any { return &unfinishedRun{} }
	arrivals := make(chan time.Time, ahead)
	var group sync.WaitGroup
	var over atomic.Bool
	for i := range l.senders {
		group.Go(func() {
			req := &compatv1.TriggerWorkflowRequest{Name: l.session.flow.name, Input: l.session.runInput()}
			for at := range arrivals {
				if !over.Load() {
					l.send(ctx, i, req, at)
				}
			}
		})
	}
	due = sendDueTimes(loadContext, l.rate, length, arrivals)
	over.Store(l.dropLateTriggers)
	close(arrivals)
	group.Wait()
	const poll = 5 * time.Millisecond
	for end := time.Now().Add(patience); l.done.Load() < l.accepted.Load() && time.Now().Before(end) && pause(ctx, poll); {
	}
	return due, l.accepted.Load() - l.done.Load()
}

func (l *openLoop) send(ctx context.Context, node int, req *compatv1.TriggerWorkflowRequest, due time.Time) {
	if l.input != nil {
		req.Input = l.input(due)
	}
	l.sent.Add(1)
	for ctx.Err() == nil {
		res, err := l.session.conns.workflowClient(node).TriggerWorkflow(ctx, req)
		if err == nil {
			r, ok := l.freeRuns.Get().(*unfinishedRun)
			if !ok {
				r = &unfinishedRun{}
			}
			r.loop, r.due = l, due
			l.accepted.Add(1)
			l.session.results.requestResult(node, res.GetWorkflowRunId(), r)
			return
		}
		l.errs.add(err)
		if status.Code(err) == codes.ResourceExhausted {
			l.refused.Add(1)
		}
		if !isTemporary(err) || time.Since(due) >= l.retryFor {
			return
		}
		node++
		pause(ctx, reconnectPause)
	}
}

// figures returns the figures for all runs that have ended, with the processor time that was used between from and to.
func (l *openLoop) figures(from, to processorUsage, seconds float64) Figures {
	f := Figures{Runs: l.done.Load(), Failed: l.failed.Load(), Errors: l.errs.snapshot(), Seconds: seconds}
	f.RunsPerSecond = float64(f.Runs) / seconds
	f.setLatency(&l.latencies)
	f.setCPU(from, to)
	return f
}

const (
	maxRate        = 1_000_000
	defaultSenders = 1024
	resultTimeout  = 30 * time.Second // maximum time to wait for results
)

func checkRate(rate float64) error {
	if rate <= 0 || rate > maxRate {
		return &OptionError{"rate", fmt.Sprint(rate), fmt.Sprintf("more than 0 and at most %d", maxRate)}
	}
	return nil
}

// Latency measures one-task runs that start at a fixed rate. The latency of a run includes the time between its due
// time and its trigger.
func Latency(ctx context.Context, o *Options, rate float64) (*Result, error) {
	if err := checkRate(rate); err != nil {
		return nil, err
	}
	r := o.newResult("latency", map[string]any{"rate": rate, "sticky": o.Sticky})
	ctx, s, err := o.newSession(ctx, nil, oneTaskWorkflow("latency", o.Sticky))
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	if o.Warmup > 0 {
		o.progress(0, "latency: warming up")
		(&openLoop{session: s, rate: rate, senders: defaultSenders}).run(ctx, o.Warmup, resultTimeout)
	}
	o.progress(0, "latency")
	l := &openLoop{session: s, rate: rate, senders: defaultSenders}
	from := measureUsage(o.Target.PIDs)
	due, missing := l.run(ctx, o.Duration, resultTimeout)
	r.Figures = l.figures(from, measureUsage(o.Target.PIDs), o.Duration.Seconds())
	r.NodesRSS = residentBytes(o.Target.PIDs)
	r.set("due_runs", float64(due))
	r.set("unfinished_runs", float64(missing))
	r.addWarnings()
	return r, ctx.Err()
}

// sendDueTimes sends a time to out for each run that is due, at a fixed rate. When length has passed or the context has
// ended, it returns how many times it has sent. A slow receiver doesn't change the due times of later runs. So
// latencies that are measured from these times include delays that a slow server caused before the trigger (no
// coordinated omission).
func sendDueTimes(ctx context.Context, rate float64, length time.Duration, out chan<- time.Time) int {
	start := time.Now()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for i := 0; ; i++ {
		offset := time.Duration(float64(i) / rate * float64(time.Second))
		if offset >= length {
			return i
		}
		due := start.Add(offset)
		if wait := time.Until(due); wait > 0 {
			timer.Reset(wait)
			select {
			case <-ctx.Done():
				return i
			case <-timer.C:
			}
		}
		select {
		case <-ctx.Done():
			return i
		case out <- due:
		}
	}
}
