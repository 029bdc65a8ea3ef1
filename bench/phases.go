package bench

import (
	"context"
	"fmt"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// checkCounts returns an error unless the numbers are ascending and between minimum and maximum.
func checkCounts(option string, counts []int, minimum, maximum int) error {
	for i, n := range counts {
		isAscending := i == 0 || n > counts[i-1]
		if n < minimum || n > maximum || !isAscending {
			return &OptionError{option, fmt.Sprint(counts), fmt.Sprintf("numbers from %d to %d in ascending order", minimum, maximum)}
		}
	}
	if len(counts) == 0 {
		return &OptionError{option, "", "at least one number"}
	}
	return nil
}

// compareFirstAndLastPhase adds the ratios between the last and the first phase to the result, for example of their throughput. It
// copies the other figures of the result from the first phase.
func (r *Result) compareFirstAndLastPhase() {
	first, last := r.Phases[0].Figures, r.Phases[len(r.Phases)-1].Figures
	r.copyFrom(&first)
	if first.RunsPerSecond > 0 && first.P99 > 0 {
		r.set("last_to_first_runs_per_second", last.RunsPerSecond/first.RunsPerSecond)
		r.set("last_to_first_p99", last.P99/first.P99)
	}
	if first.NodesCPU > 0 {
		r.set("last_to_first_nodes_cpu", last.NodesCPU/first.NodesCPU)
	}
	r.addWarnings()
}

// Workers measures one-task runs while different numbers of workers are connected. The result has a phase for each
// number in counts.
func Workers(ctx context.Context, o *Options, counts []int) (*Result, error) {
	const idle = 4 * time.Second
	if err := checkCounts("counts", counts, 1, maxWorkers); err != nil {
		return nil, err
	}
	r := o.newResult("workers", map[string]any{"outstanding": o.Outstanding, "sticky": o.Sticky})
	delete(r.Params, "workers")
	first := *o
	first.Workers = counts[0]
	ctx, s, err := first.newSession(ctx, nil, oneTaskWorkflow("workers", o.Sticky))
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	for _, n := range counts {
		begin := time.Now()
		more := n - len(s.pool.currentWorkers())
		s.progress(0, fmt.Sprintf("connecting %d workers", n))
		if err := s.pool.addWorkers(ctx, more); err != nil {
			return nil, err
		}
		took := time.Since(begin).Seconds()
		// Measure the processor time that the nodes need without runs, mostly for heartbeats of workers.
		from := measureUsage(o.Target.PIDs)
		pause(ctx, idle)
		to := measureUsage(o.Target.PIDs)
		f, err := s.measureLoad(ctx, fmt.Sprintf("%d workers", n), 1)
		if err != nil {
			return nil, err
		}
		if more > 0 {
			f.set("attached_per_second", float64(more)/took)
		}
		if from.nodesKnown && to.nodesKnown && f.NodesCPU > 0 {
			const percent, thousand = 100, 1000
			share := (to.nodeSeconds - from.nodeSeconds) / to.at.Sub(from.at).Seconds()
			f.set("idle_nodes_cpu_percent", share*percent)
			f.set("nodes_cpu_seconds_per_1000_runs_above_idle", f.NodesCPU-share/f.RunsPerSecond*thousand)
		}
		f.set("broken_streams", float64(s.pool.brokenStreams.Load()))
		r.Phases = append(r.Phases, Phase{Label: fmt.Sprintf("%d workers", n), X: float64(n), Figures: f})
	}
	r.compareFirstAndLastPhase()
	return r, nil
}

// LimitsPlan contains the options of the workload [Limits].
type LimitsPlan struct {
	// Turns is how often each workflow is measured. Measurements of the workflow with a limit and the workflow without
	// a limit alternate. An additional first turn is not counted.
	Turns int
	// Waiting, if not 0, repeats the measurements while this number of runs waits for a concurrency limit. Keys is the
	// number of different limit keys of these waiting runs.
	Waiting, Keys int
}

func (p *LimitsPlan) check() error {
	switch {
	case p.Turns < 1 || p.Turns > maxTurns:
		return &OptionError{"turns", fmt.Sprint(p.Turns), fmt.Sprintf("1 to %d", maxTurns)}
	case p.Waiting < 0 || p.Waiting > maxWaitingRuns:
		return &OptionError{"waiting", fmt.Sprint(p.Waiting), fmt.Sprintf("0 to %d", maxWaitingRuns)}
	case p.Keys < 1 || p.Keys > maxWaitingRuns:
		return &OptionError{"keys", fmt.Sprint(p.Keys), fmt.Sprintf("1 to %d", maxWaitingRuns)}
	}
	return nil
}

// Limits measures the cost of a concurrency limit that never delays a run, because each run has its own key. It
// compares runs with and without this limit. If p.Waiting is set, it repeats the comparison while other runs wait for a
// limit.
func Limits(ctx context.Context, o *Options, p LimitsPlan) (*Result, error) {
	if err := p.check(); err != nil {
		return nil, err
	}
	r := o.newResult("limits", map[string]any{"outstanding": o.Outstanding, "sticky": o.Sticky, "turns": p.Turns, "waiting": p.Waiting, "keys": p.Keys})
	free, keyed, stuck := oneTaskWorkflow("free", o.Sticky), oneTaskWorkflow("keyed", o.Sticky), oneTaskWorkflow("stuck", "none")
	keyed.limitExpression, stuck.limitExpression = "input.key", "input.key"
	ctx, s, err := o.newSession(ctx, nil, free, keyed)
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	if err = s.conns.registerWorkflows(ctx, stuck); err != nil {
		return nil, err
	}
	r.Phases, err = s.measureWorkflowsAlternately(ctx, p.Turns, []workflow{free, keyed}, "no limit", "a key for each run")
	if err == nil && p.Waiting > 0 {
		err = s.startWaitingRuns(ctx, 0, p.Waiting, func(k int) *compatv1.TriggerWorkflowRequest {
			return &compatv1.TriggerWorkflowRequest{Name: stuck.name, Input: fmt.Sprintf(`{"key":"waits-%d"}`, k%p.Keys)}
		})
		var more []Phase
		if err == nil {
			beside := fmt.Sprintf(", while %d runs wait for %d other keys", p.Waiting, p.Keys)
			more, err = s.measureWorkflowsAlternately(ctx, p.Turns, []workflow{free, keyed}, "no limit"+beside, "a key for each run"+beside)
		}
		r.Phases = append(r.Phases, more...)
	}
	if err != nil {
		return nil, err
	}
	r.copyFrom(&r.Phases[0].Figures)
	r.addWarnings()
	return r, nil
}

// measureWorkflowsAlternately measures the workflows alternately, and compares each workflow with the first one.
func (s *targetSession) measureWorkflowsAlternately(ctx context.Context, turns int, flows []workflow, labels ...string) ([]Phase, error) {
	all, err := measureLoadsAlternately(turns, len(flows), func(i int, turn string) (Figures, error) { return s.measureWorkflow(ctx, flows[i], labels[i]+turn, 1) })
	if err != nil {
		return nil, err
	}
	phases := make([]Phase, len(flows))
	for i := range phases {
		phases[i].Label, phases[i].X = labels[i], float64(i)
		phases[i].copyFrom(medianFigures(all[i]))
		if i > 0 {
			phases[i].Ratios = Ratios(all[0], all[i])
		}
	}
	return phases, nil
}
