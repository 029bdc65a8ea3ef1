package bench

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// measurementWindow collects the results of the runs that end between begin and end.
type measurementWindow struct {
	runLatencies Histogram
	isOpen       atomic.Bool
	runs         atomic.Int64
	failed       atomic.Int64
	errs         errorCounts
	usageAtBegin processorUsage
	usageAtEnd   processorUsage
	nodePIDs     []int
	minutes      minuteSeries
}

func (w *measurementWindow) begin() {
	w.usageAtBegin = measureUsage(w.nodePIDs)
	w.minutes.begin()
	w.isOpen.Store(true)
}

func (w *measurementWindow) end() {
	if w.isOpen.Swap(false) {
		w.usageAtEnd = measureUsage(w.nodePIDs)
	}
}

// record counts a run that has ended. The parameter took is the time from its trigger to its result.
func (w *measurementWindow) record(ok bool, took time.Duration) {
	w.runLatencies.Record(took)
	w.minutes.record(took)
	w.runs.Add(1)
	if !ok {
		w.failed.Add(1)
	}
}

func (w *measurementWindow) figures() Figures {
	f := Figures{Runs: w.runs.Load(), Failed: w.failed.Load(), Errors: w.errs.snapshot(), Seconds: w.usageAtEnd.at.Sub(w.usageAtBegin.at).Seconds()}
	if f.Seconds > 0 {
		f.RunsPerSecond = float64(f.Runs) / f.Seconds
	}
	f.setLatency(&w.runLatencies)
	f.setCPU(w.usageAtBegin, w.usageAtEnd)
	f.NodesRSS = residentBytes(w.nodePIDs)
	if len(w.minutes.points) > 1 {
		f.Minutes = w.minutes.points
	}
	return f
}

// closedLoop keeps a fixed number of runs in flight. Each caller triggers a batch of runs, and waits for all results
// before it triggers the next batch.
type closedLoop struct {
	options     *Options
	window      *measurementWindow
	newStarter  func(caller int) batchStarter
	label       string
	duration    time.Duration
	runs        int64        // number of runs after which the measurement ends; 0 to end it after duration
	batch       int          // number of runs that each call triggers; 1 uses calls for single runs
	startedRuns atomic.Int64 // runs that callers have started since the measurement began, if runs is set
	stopped     atomic.Bool
}

// measureLoad measures runs of the session's first workflow, with a fixed number of runs in flight. The figures don't
// include the warm-up.
func (s *targetSession) measureLoad(ctx context.Context, label string, batch int) (Figures, error) {
	return s.measureWorkflow(ctx, s.flow, label, batch)
}

// measureWorkflow is like measureLoad, but measures the given workflow.
func (s *targetSession) measureWorkflow(ctx context.Context, flow workflow, label string, batch int) (Figures, error) {
	return s.newWorkflowLoop(flow, label, batch).run(ctx)
}

// newWorkflowLoop returns a loop that makes the calls of the published SDKs.
func (s *targetSession) newWorkflowLoop(flow workflow, label string, batch int) *closedLoop {
	return s.newClosedLoop(label, batch, func(caller int) batchStarter {
		t := newRunStarter(s, flow, batch, caller)
		return func(ctx context.Context, ends resultChan) error {
			ids, err := t.send(ctx)
			for _, id := range ids {
				s.results.requestResult(caller, id, ends)
			}
			return err
		}
	})
}

// batchStarter starts the next runs of one caller. Unless it returns an error, ends receives the end of each run.
type batchStarter func(ctx context.Context, ends resultChan) error

func (o *Options) newClosedLoop(label string, batch int, newStarter func(caller int) batchStarter) *closedLoop {
	return &closedLoop{
		options: o, window: &measurementWindow{nodePIDs: o.Target.PIDs}, newStarter: newStarter, label: label, batch: batch,
		duration: o.Duration, runs: int64(o.Runs),
	}
}

func (l *closedLoop) run(ctx context.Context) (Figures, error) {
	callers := max(l.options.Outstanding/l.batch, 1)
	errs := make(chan error, callers)
	var group sync.WaitGroup
	for i := range callers {
		group.Go(func() {
			if err := l.runCaller(ctx, i); err != nil {
				l.stopped.Store(true)
				errs <- err
			}
		})
	}
	// With a fixed number of runs, the measurement must end with the last caller, and not at the next report of the progress.
	untilLastCaller, cancel := context.WithCancel(ctx)
	go func() {
		group.Wait()
		cancel()
	}()
	l.timeMeasurement(untilLastCaller)
	group.Wait()
	l.window.end()
	close(errs)
	if err := <-errs; err != nil {
		return Figures{}, err
	}
	if err := ctx.Err(); err != nil {
		return Figures{}, err
	}
	return l.window.figures(), nil
}

// timeMeasurement starts the measurement after the warm-up, reports its progress, and ends it.
func (l *closedLoop) timeMeasurement(ctx context.Context) {
	const tick = 200 * time.Millisecond
	defer l.stopped.Store(true)
	if l.options.Warmup > 0 {
		l.options.progress(0, l.label+": warming up")
		pause(ctx, l.options.Warmup)
	}
	l.window.begin()
	for start := time.Now(); !l.stopped.Load() && ctx.Err() == nil; {
		elapsed := time.Since(start) // read first, so that the last whole minute is finished before the end
		l.window.minutes.finishMinuteIfDue(l.window.nodePIDs)
		share := float64(elapsed) / float64(l.duration)
		if l.runs > 0 {
			share = float64(l.window.runs.Load()) / float64(l.runs)
		}
		l.options.progress(share, l.label)
		if l.runs == 0 && elapsed >= l.duration {
			l.window.end()
			return
		}
		wait := tick
		if l.runs == 0 {
			wait = min(tick, l.duration-time.Since(start))
		}
		pause(ctx, wait)
		if l.runs > 0 && l.startedRuns.Load() > l.runs {
			return // all runs have started; the caller ends the measurement when the last one has ended
		}
	}
}

// runCaller triggers a batch of runs, waits for their results, and repeats this until the measurement ends. The
// parameter n is the index of the caller.
func (l *closedLoop) runCaller(ctx context.Context, n int) error {
	startBatch := l.newStarter(n)
	ends := make(resultChan, l.batch)
	for !l.stopped.Load() && ctx.Err() == nil {
		measured := l.window.isOpen.Load()
		if measured && l.runs > 0 && l.startedRuns.Add(int64(l.batch)) > l.runs+int64(l.batch)-1 {
			return nil
		}
		begin := time.Now()
		if err := startBatch(ctx, ends); err != nil {
			if err = l.handleError(ctx, err); err != nil {
				return err
			}
			continue
		}
		for range l.batch {
			select {
			case <-ctx.Done():
				return nil
			case end := <-ends:
				if l.window.isOpen.Load() && (measured || l.runs == 0) {
					l.window.record(end.ok, end.at.Sub(begin))
				}
			}
		}
	}
	return nil
}

// handleError counts an error of a trigger. It returns the error if the measurement must stop because of it, otherwise
// nil.
func (l *closedLoop) handleError(ctx context.Context, err error) error {
	l.window.errs.add(err)
	switch {
	case l.stopped.Load(), hasEnded(ctx):
		return nil
	case isTemporary(err):
		pause(ctx, reportPause)
		return nil
	default:
		return err
	}
}

func hasEnded(ctx context.Context) bool { return ctx.Err() != nil }

// runStarter triggers the runs of one caller. It uses the same request message for all calls.
type runStarter struct {
	conns       *connections
	node        int
	single      *compatv1.TriggerWorkflowRequest
	batch       int
	ids         []string
	bulkRequest bulkRequest
	nextInput   func() string // nil if all runs have the same input
}

func newRunStarter(s *targetSession, flow workflow, batch, node int) *runStarter {
	t := &runStarter{
		conns: s.conns, node: node, single: &compatv1.TriggerWorkflowRequest{Name: flow.name, Input: s.runInput()}, batch: batch, ids: make([]string, 1),
	}
	switch {
	case flow.hasStickyKey:
		input := s.runInput()
		t.nextInput = func() string { return s.withRandomKey(input) }
	case flow.limitExpression != "": // each run has its own key for the concurrency limit
		runs := 0
		t.nextInput = func() string {
			runs++
			return fmt.Sprintf(`{"key":"%p-%d"}`, t, runs)
		}
	}
	if batch > 1 {
		t.bulkRequest = newBulkRequest(t.single, batch)
	}
	return t
}

func (t *runStarter) send(ctx context.Context) ([]string, error) {
	if t.batch > 1 {
		return t.bulkRequest.send(ctx, t.conns.workflowClient(t.node))
	}
	if t.nextInput != nil {
		t.single.Input = t.nextInput()
	}
	res, err := t.conns.workflowClient(t.node).TriggerWorkflow(ctx, t.single)
	if err != nil {
		t.node++ // try another node next time
		return nil, err
	}
	t.ids[0] = res.GetWorkflowRunId()
	return t.ids, nil
}

// minuteSeries divides a measurement into minutes, which show whether the speed and the memory stay level. After begin,
// any goroutine may call record. Only one goroutine at a time may use the other methods and points.
type minuteSeries struct {
	began   time.Time
	current atomic.Pointer[minuteSample]
	points  []Point
}

// minuteSample contains the runs that have ended in one minute.
type minuteSample struct {
	began     time.Time
	runs      atomic.Int64
	latencies Histogram
}

func (s *minuteSeries) begin() {
	s.began = time.Now()
	s.current.Store(&minuteSample{began: s.began})
}

func (s *minuteSeries) record(took time.Duration) {
	sample := s.current.Load()
	sample.runs.Add(1)
	sample.latencies.Record(took)
}

// finishMinuteIfDue adds a point if another whole minute has passed since begin. The point has the memory of the given
// processes.
func (s *minuteSeries) finishMinuteIfDue(nodePIDs []int) {
	const p99 = 0.99
	now, end := time.Now(), time.Duration(len(s.points)+1)*time.Minute
	if now.Sub(s.began) < end {
		return
	}
	sample := s.current.Swap(&minuteSample{began: now})
	s.points = append(s.points, Point{
		Second: end.Seconds(), Runs: float64(sample.runs.Load()) / now.Sub(sample.began).Seconds(),
		P99: ms(sample.latencies.Quantile(p99)), RSS: sum(residentBytes(nodePIDs)),
	})
}
