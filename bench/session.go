package bench

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/internal/text/choice"
)

// Options contains the options that all workloads have.
type Options struct {
	Target   Target
	Workers  int
	Payload  int // size of each run's input in bytes
	Duration time.Duration
	Warmup   time.Duration
	Sticky   string
	// Runs, if not 0, ends a measurement after this number of runs instead of after Duration.
	Runs int
	// Outstanding is the number of runs in flight.
	Outstanding int
	// Keys, if not 0, gives each run of the workload throughput a random one of this many sticky keys.
	Keys int
	// StartSDK, if not nil, replaces the callers and workers of the workload throughput.
	StartSDK func(ctx context.Context, o *Options, workflow string) (SDK, error)
	// Progress, if not nil, is called with the progress of the workload, from 0 to 1.
	Progress func(share float64, text string)
}

// Check returns an [OptionError] if an option has an invalid value.
func (o *Options) Check() error {
	for _, c := range []struct {
		bad  bool
		name string
		got  any
		want string
	}{
		{o.Workers < 1 || o.Workers > maxWorkers, "workers", o.Workers, fmt.Sprintf("1 to %d", maxWorkers)},
		{o.Payload < 0 || o.Payload > maxPayload, "payload", o.Payload, fmt.Sprintf("0 to %d bytes", maxPayload)},
		{o.Duration <= 0, "duration", o.Duration, "more than 0s"},
		{o.Warmup < 0, "warmup", o.Warmup, "0s or more"},
		{o.Keys < 0 || o.Keys > maxKeys, "keys", o.Keys, fmt.Sprintf("0 to %d", maxKeys)},
		{o.Runs < 0, "runs", o.Runs, "0 or more; 0 uses --duration"},
		{o.Outstanding < 1 || o.Outstanding > maxOutstanding, "outstanding", o.Outstanding, fmt.Sprintf("1 to %d", maxOutstanding)},
		{o.Keys > 0 && o.Sticky == "none", "sticky", o.Sticky, "soft or hard with --keys"},
		{!slices.Contains(StickyStrategies(), o.Sticky), "sticky", o.Sticky, choice.Or(StickyStrategies())},
	} {
		if c.bad {
			return &OptionError{c.name, fmt.Sprint(c.got), c.want}
		}
	}
	return nil
}

const (
	maxPayload     = 3 << 20
	maxOutstanding = 100_000
	maxKeys        = 1_000_000
	maxWorkers     = 100_000
)

// OptionError reports an option with an invalid value.
type OptionError struct{ Option, Got, Want string }

// Error names the option, its value and the valid values.
func (e *OptionError) Error() string {
	return fmt.Sprintf("--%s is %q: must be %s", e.Option, e.Got, e.Want)
}

func (o *Options) progress(share float64, text string) {
	if o.Progress != nil {
		o.Progress(min(max(share, 0), 1), text)
	}
}

// newResult returns a Result for a workload that contains its options, but no figures yet.
func (o *Options) newResult(workload string, params map[string]any) *Result {
	all := map[string]any{"workers": o.Workers, "payload": o.Payload}
	maps.Copy(all, params)
	return &Result{Workload: workload, Target: o.Target.Name, At: time.Now().UTC(), Machine: ThisMachine(), Params: all}
}

// runInput returns the input of a run: a JSON object of Payload bytes, or an empty one if Payload is very small.
func (o *Options) runInput() string {
	const around = len(`{"p":""}`)
	if o.Payload <= around {
		return "{}"
	}
	return `{"p":"` + strings.Repeat("x", o.Payload-around) + `"}`
}

// withRandomKey adds the field of [KeyExpression] to a result of runInput, if runs have keys.
func (o *Options) withRandomKey(input string) string {
	if o.Keys == 0 {
		return input
	}
	separator := ","
	if input == "{}" {
		separator = ""
	}
	return `{"key":"k` + strconv.Itoa(rand.IntN(o.Keys)) + `"` + separator + input[1:] //nolint:gosec // needs no secure random number
}

// targetSession is a target with registered workflows, connected workers and open result streams.
type targetSession struct {
	*Options
	conns   *connections
	flow    workflow
	pool    *workerPool
	results *resultWatcher
	stop    context.CancelFunc
}

// newWorkflowName returns a unique name for a workflow.
func newWorkflowName(kind string) string {
	const short = 8
	return "bench-" + kind + "-" + uuid.NewString()[:short]
}

// oneTaskWorkflow returns a workflow with one task.
func oneTaskWorkflow(kind, sticky string) workflow {
	return workflow{name: newWorkflowName(kind), sticky: sticky, tasks: []task{{name: "task"}}}
}

// newSession connects to the target, registers the given workflows, and connects their workers. Measurements use the
// first workflow. The function adjust can change the configuration of the workers; it can be nil. The returned context
// contains the token. The caller must close the session.
func (o *Options) newSession(ctx context.Context, adjust func(*workerPoolConfig), flows ...workflow) (context.Context, *targetSession, error) {
	w, err := dial(o.Target)
	if err != nil {
		return ctx, nil, err
	}
	ctx, stop := context.WithCancel(w.authorize(ctx))
	s := &targetSession{Options: o, conns: w, flow: flows[0], stop: stop}
	const fewest, most = 8, 2048
	spec := workerPoolConfig{reporters: min(max(o.Outstanding*len(s.flow.tasks), fewest), most)}
	for _, f := range flows {
		spec.actions = append(spec.actions, f.actions()...)
	}
	if adjust != nil {
		adjust(&spec)
	}
	// Give the workers only about twice as many slots as they can use at once, like real workers have. With more slots,
	// assignments would wait in this process, and the latencies would not show how the server queues runs.
	spec.slots = 2 * (spec.reporters + o.Workers - 1) / o.Workers
	s.pool = newWorkerPool(ctx, w, spec)
	if err = w.registerWorkflows(ctx, flows...); err == nil {
		if err = s.pool.addWorkers(ctx, o.Workers); err == nil {
			s.results, err = newResultWatcher(ctx, w)
		}
	}
	if err != nil {
		s.close(ctx)
		return ctx, nil, err
	}
	return ctx, s, nil
}

// close unsubscribes the workers and closes all connections.
func (s *targetSession) close(ctx context.Context) {
	s.pool.unsubscribe(context.WithoutCancel(ctx))
	s.stop()
	s.pool.goroutines.Wait()
	if s.results != nil {
		s.results.goroutines.Wait()
	}
	s.conns.Close()
}

// StickyStrategies returns the allowed values of Options.Sticky.
func StickyStrategies() []string { return []string{"none", "soft", "hard"} }
