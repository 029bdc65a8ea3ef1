package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// BacklogPlan contains the options of the workload [Backlog].
type BacklogPlan struct {
	// WaitingRuns lists numbers of waiting runs in ascending order. The benchmark measures the target once with each of
	// these numbers.
	WaitingRuns []int
	LostWorkers int // number of lost workers that the waiting runs are pinned to
	// Turns, if not 0, is how often each number of waiting runs is measured. Then the benchmark starts another cluster
	// for each number after the first, and measures this cluster and the first one alternately. So changes in the speed
	// of the machine affect both. An additional first turn is not counted.
	Turns int
	// NewTarget starts another target like the measured one, and returns a function that stops it. It is only used if
	// Turns is set, and nil if the benchmark can't start targets.
	NewTarget func(context.Context) (Target, func(), error)
}

const (
	maxWaitingRuns = 10_000_000
	maxLostWorkers = 10_000
	maxTurns       = 1000
)

func (p *BacklogPlan) check() error {
	if err := checkCounts("parked", p.WaitingRuns, 0, maxWaitingRuns); err != nil {
		return err
	}
	switch {
	case p.LostWorkers < 1 || p.LostWorkers > maxLostWorkers:
		return &OptionError{"absent", fmt.Sprint(p.LostWorkers), fmt.Sprintf("1 to %d", maxLostWorkers)}
	case p.Turns < 0 || p.Turns > maxTurns:
		return &OptionError{"turns", fmt.Sprint(p.Turns), fmt.Sprintf("0 (no turns) to %d", maxTurns)}
	case p.Turns > 0 && p.NewTarget == nil:
		return &OptionError{"turns", fmt.Sprint(p.Turns), "0, unless you use --self-cluster or --target self without --compare, because each number needs its own cluster"}
	case p.Turns > 0 && len(p.WaitingRuns) == 1:
		return &OptionError{"parked", fmt.Sprint(p.WaitingRuns), "two or more numbers if you use --turns"}
	}
	return nil
}

// Backlog measures one-task runs while HARD runs wait for lost workers. It makes one measurement for each number in
// p.WaitingRuns, or alternating measurements if p.Turns is set.
func Backlog(ctx context.Context, o *Options, p BacklogPlan) (*Result, error) {
	if err := p.check(); err != nil {
		return nil, err
	}
	params := map[string]any{"outstanding": o.Outstanding, "absent": p.LostWorkers, "sticky": o.Sticky}
	if p.Turns > 0 {
		params["turns"] = p.Turns
	}
	r := o.newResult("backlog", params)
	first, err := o.newBacklogSession(ctx, p.LostWorkers)
	if err != nil {
		return nil, err
	}
	defer first.close()
	if p.Turns > 0 {
		r.Phases, err = first.measureAlternately(ctx, &p)
	} else {
		r.Phases, err = first.measureEachBacklog(p.WaitingRuns)
	}
	if err != nil {
		return nil, err
	}
	r.compareFirstAndLastPhase()
	return r, nil
}

// backlogSession is a session with runs that wait for lost workers.
type backlogSession struct {
	*targetSession
	ctx         context.Context //nolint:containedctx // carries the token of its target
	workflow    string
	lostWorkers []string
	waitingRuns int
	label       string  // label of the results for the current number of waiting runs
	idleMemory  []int64 // resident memory of the nodes without waiting runs
}

func (o *Options) newBacklogSession(ctx context.Context, lostWorkerCount int) (*backlogSession, error) {
	hard := oneTaskWorkflow("parked", "hard")
	ctx, s, err := o.newSession(ctx, nil, oneTaskWorkflow("live", o.Sticky))
	if err != nil {
		return nil, err
	}
	b := &backlogSession{targetSession: s, ctx: ctx, workflow: hard.name}
	if err = s.conns.registerWorkflows(ctx, hard); err == nil {
		b.lostWorkers, err = s.newLostWorkers(ctx, hard, lostWorkerCount)
	}
	if err != nil {
		b.close()
		return nil, err
	}
	b.idleMemory = residentBytes(o.Target.PIDs)
	return b, nil
}

func (b *backlogSession) measure(label string) (Figures, error) {
	return b.measureLoad(b.ctx, label, 1)
}

func (b *backlogSession) close() { b.targetSession.close(b.ctx) }

// startWaitingRunsUntil starts runs until n runs wait for lost workers. It returns a phase for the result, which doesn't contain the
// figures of a measurement yet.
func (b *backlogSession) startWaitingRunsUntil(n int) (Phase, error) {
	p := Phase{Label: fmt.Sprintf("%d waiting", n), X: float64(n)}
	begin := time.Now()
	waits := func(k int) *compatv1.TriggerWorkflowRequest {
		return &compatv1.TriggerWorkflowRequest{Name: b.workflow, Input: b.runInput(), DesiredWorkerId: &b.lostWorkers[k%len(b.lostWorkers)]}
	}
	if err := b.startWaitingRuns(b.ctx, b.waitingRuns, n, waits); err != nil {
		return p, fmt.Errorf("start the waiting runs: %w", err)
	}
	if n > b.waitingRuns {
		p.set("parked_per_second", float64(n-b.waitingRuns)/time.Since(begin).Seconds())
	}
	if nodes := len(b.idleMemory); n > 0 && nodes > 0 && sum(b.idleMemory) > 0 {
		after := residentBytes(b.Target.PIDs)
		p.set("bytes_per_parked_run_and_node", float64(sum(after)-sum(b.idleMemory))/float64(n*nodes))
	}
	b.waitingRuns, b.label = n, p.Label
	return p, nil
}

// measureEachBacklog measures one-task runs on the same target, once for each number of waiting runs.
func (b *backlogSession) measureEachBacklog(waitingRunCounts []int) ([]Phase, error) {
	var phases []Phase
	for _, n := range waitingRunCounts {
		p, err := b.startWaitingRunsUntil(n)
		if err != nil {
			return nil, err
		}
		f, err := b.measure(p.Label)
		if err != nil {
			return nil, err
		}
		p.copyFrom(&f)
		phases = append(phases, p)
	}
	return phases, nil
}

// measureAlternately compares the first number of waiting runs in p.WaitingRuns with each other number. For each comparison,
// it starts another target and measures both targets alternately.
func (b *backlogSession) measureAlternately(ctx context.Context, p *BacklogPlan) ([]Phase, error) {
	first, err := b.startWaitingRunsUntil(p.WaitingRuns[0])
	if err != nil {
		return nil, err
	}
	var all []*Figures
	phases := []Phase{first}
	for _, n := range p.WaitingRuns[1:] {
		phase, mine, err := b.measureOnNewTarget(ctx, p, n)
		if err != nil {
			return nil, err
		}
		phases, all = append(phases, phase), append(all, mine...)
	}
	phases[0].copyFrom(medianFigures(all))
	return phases, nil
}

// measureOnNewTarget starts a new target with n waiting runs, and measures it alternately with the first target. It
// returns the phase for n waiting runs, and the figures of the first target.
func (b *backlogSession) measureOnNewTarget(ctx context.Context, p *BacklogPlan, n int) (Phase, []*Figures, error) {
	target, end, err := p.NewTarget(ctx)
	if err != nil {
		return Phase{}, nil, err
	}
	defer end()
	o := *b.Options
	o.Target = target
	other, err := o.newBacklogSession(ctx, p.LostWorkers)
	if err != nil {
		return Phase{}, nil, err
	}
	defer other.close()
	phase, err := other.startWaitingRunsUntil(n)
	if err != nil {
		return Phase{}, nil, err
	}
	both := []*backlogSession{b, other}
	figures, err := measureLoadsAlternately(p.Turns, len(both), func(i int, turn string) (Figures, error) { return both[i].measure(both[i].label + turn) })
	if err != nil {
		return Phase{}, nil, err
	}
	phase.copyFrom(medianFigures(figures[1]))
	phase.Ratios = Ratios(figures[0], figures[1])
	return phase, figures[0], nil
}

// measureLoadsAlternately measures several loads alternately, until it has measured each load as many times as turns
// says. It returns the figures of each load. The function measure measures a load once; its parameter turn is a text
// for the progress display, for example ", turn 2 of 5".
func measureLoadsAlternately(turns, loads int, measure func(load int, turn string) (Figures, error)) ([][]*Figures, error) {
	all, order := make([][]*Figures, loads), make([]int, loads)
	for i := range order {
		order[i] = i
	}
	for turn := range turns + 1 { // don't count turn 0, in which the memory of the nodes still grows
		for _, i := range order {
			f, err := measure(i, fmt.Sprintf(", turn %d of %d", turn, turns))
			if err != nil {
				return nil, err
			}
			if turn > 0 {
				all[i] = append(all[i], &f)
			}
		}
		slices.Reverse(order) // reverse the order, because the first measurement may have an advantage
	}
	return all, nil
}

// medianFigures returns the figures of the turn with the median throughput. If the number of turns is even, it returns
// the slower one of the two in the middle.
func medianFigures(all []*Figures) *Figures {
	sorted := slices.SortedFunc(slices.Values(all), func(a, b *Figures) int { return cmp.Compare(a.RunsPerSecond, b.RunsPerSecond) })
	return sorted[(len(sorted)-1)/2]
}

// newLostWorkers connects n workers and disconnects them without unsubscribing, so that the nodes treat them as lost.
// It returns their ids.
func (s *targetSession) newLostWorkers(ctx context.Context, flow workflow, n int) ([]string, error) {
	inner, stop := context.WithCancel(ctx)
	f := newWorkerPool(inner, s.conns, workerPoolConfig{actions: flow.actions(), slots: 1, reporters: 1})
	err := f.addWorkers(inner, n)
	stop()
	f.goroutines.Wait()
	if err != nil {
		return nil, err
	}
	const breakSeen = 500 * time.Millisecond // time for the nodes to notice that the streams have ended
	pause(ctx, breakSeen)
	var ids []string
	for _, w := range f.currentWorkers() {
		ids = append(ids, w.id)
	}
	return ids, nil
}

// startWaitingRuns starts runs that have to wait, until there are n of them. The parameter have is the number of runs that
// wait already. The function run returns the request for run number k.
func (s *targetSession) startWaitingRuns(ctx context.Context, have, n int, run func(k int) *compatv1.TriggerWorkflowRequest) error {
	const batch, atOnce = 250, 8
	var next atomic.Int64
	next.Store(int64(have))
	errs := make(chan error, atOnce)
	var group sync.WaitGroup
	for i := range atOnce {
		group.Go(func() {
			for {
				from := int(next.Add(batch)) - batch
				if from >= n {
					return
				}
				s.progress(float64(from-have)/float64(n-have), fmt.Sprintf("starting %d waiting runs", n))
				if err := s.startWaitingRunBatch(ctx, i, run, from, min(from+batch, n)); err != nil {
					errs <- err
					return
				}
			}
		})
	}
	group.Wait()
	close(errs)
	return <-errs
}

func (s *targetSession) startWaitingRunBatch(ctx context.Context, node int, run func(k int) *compatv1.TriggerWorkflowRequest, from, to int) error {
	req := &compat.BulkTriggerWorkflowRequest{}
	for k := from; k < to; k++ {
		req.Workflows = append(req.Workflows, run(k))
	}
	return repeatWhileTemporary(ctx, func() error {
		_, err := s.conns.workflowClient(node).BulkTriggerWorkflow(ctx, req)
		return err
	})
}

var errStillRefused = errors.New("the target refused new runs until the time was over")

// repeatWhileTemporary repeats a trigger until it has no temporary error. If ctx ends after the target has refused the
// trigger for lack of room, the error wraps errStillRefused and the latest refusal, which names the limit.
func repeatWhileTemporary(ctx context.Context, trigger func() error) error {
	var refusal error
	for {
		err := trigger()
		if err == nil || !isTemporary(err) {
			return err
		}
		if status.Code(err) == codes.ResourceExhausted {
			refusal = err
		}
		if pause(ctx, reportPause) {
			continue
		}
		if refusal != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return fmt.Errorf("%w: %w", errStillRefused, refusal)
		}
		return ctx.Err()
	}
}
