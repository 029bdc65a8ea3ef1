package bench

import (
	"context"
	"fmt"
	"time"
)

// KeyExpression is the expression for the sticky key of a run, if [Options.Keys] is set.
const KeyExpression = "input.key"

// SDK contains the callers and the running workers of an SDK, for one workflow.
type SDK interface {
	// Run starts a run with a JSON input, and reports whether it has completed.
	Run(ctx context.Context, input string) (completed bool, err error)
	// Close stops the workers, and closes all connections.
	Close()
}

// Throughput measures one-task runs. Each call triggers one run.
func Throughput(ctx context.Context, o *Options) (r *Result, err error) {
	r = o.newThroughputResult("outstanding", o.Outstanding)
	flow := oneTaskWorkflow("throughput", o.Sticky)
	if o.Keys > 0 {
		flow.limitExpression, flow.hasStickyKey = KeyExpression, true
	}
	measure := o.measureProtocol
	if o.StartSDK != nil {
		measure = o.measureSDK
	}
	if r.Figures, err = measure(ctx, flow); err != nil {
		return nil, err
	}
	r.addWarnings()
	return r, nil
}

// newThroughputResult returns a result without figures. loadName and load describe the runs in flight.
func (o *Options) newThroughputResult(loadName string, load any) *Result {
	params := map[string]any{loadName: load, "sticky": o.Sticky}
	if o.Keys > 0 {
		params["keys"], params["client"] = o.Keys, "hatchet"
	}
	if o.StartSDK != nil {
		params["client"] = "go"
	}
	return o.newResult("throughput", params)
}

// measureProtocol measures a workflow with the calls of the published SDKs.
func (o *Options) measureProtocol(ctx context.Context, flow workflow) (Figures, error) {
	ctx, s, err := o.newSession(ctx, nil, flow)
	if err != nil {
		return Figures{}, err
	}
	defer s.close(ctx)
	return s.measureLoad(ctx, "throughput", 1)
}

// measureSDK measures a workflow with the callers and workers of StartSDK.
func (o *Options) measureSDK(ctx context.Context, flow workflow) (Figures, error) {
	sdk, err := o.StartSDK(ctx, o, flow.name)
	if err != nil {
		return Figures{}, err
	}
	defer sdk.Close()
	input := o.runInput()
	return o.newClosedLoop("throughput", 1, func(int) batchStarter {
		return func(ctx context.Context, ends resultChan) error {
			completed, err := sdk.Run(ctx, o.withRandomKey(input))
			if err == nil {
				ends <- runOutcome{ok: completed, at: time.Now()}
			}
			return err
		}
	}).run(ctx)
}

// Loads measures one-task runs with different numbers of runs in flight. The result has a phase for each number in
// inFlight.
func Loads(ctx context.Context, o *Options, inFlight []int) (*Result, error) {
	if err := checkCounts("loads", inFlight, 1, maxOutstanding); err != nil {
		return nil, err
	}
	r := o.newThroughputResult("loads", inFlight)
	for _, n := range inFlight {
		one := *o
		one.Outstanding = n
		load, err := Throughput(ctx, &one)
		if err != nil {
			return nil, err
		}
		r.Phases = append(r.Phases, Phase{Label: fmt.Sprintf("%d in flight", n), X: float64(n), Figures: load.Figures})
	}
	r.copyFrom(&r.Phases[0].Figures)
	r.addWarnings()
	return r, nil
}
