package bench

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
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

// isTemporary reports whether a call that returned this error may succeed if it is repeated.
func isTemporary(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.ResourceExhausted || code == codes.DeadlineExceeded || code == codes.Aborted
}

// bulkRequest triggers several runs in one call.
type bulkRequest struct {
	message *compat.BulkTriggerWorkflowRequest
}

func newBulkRequest(one *compatv1.TriggerWorkflowRequest, n int) bulkRequest {
	m := &compat.BulkTriggerWorkflowRequest{}
	for range n {
		m.Workflows = append(m.Workflows, one)
	}
	return bulkRequest{m}
}

func (b bulkRequest) send(ctx context.Context, c compat.WorkflowServiceClient) ([]string, error) {
	res, err := c.BulkTriggerWorkflow(ctx, b.message)
	if err != nil {
		return nil, err
	}
	if got, want := len(res.GetWorkflowRunIds()), len(b.message.GetWorkflows()); got != want {
		return nil, status.Errorf(codes.Internal, "requested %d runs in one call, but the target started %d", want, got)
	}
	return res.GetWorkflowRunIds(), nil
}

// Bulk measures one-task runs that are triggered in batches. The parameter batch is the number of runs that each call
// triggers.
func Bulk(ctx context.Context, o *Options, batch int) (*Result, error) {
	const largestBatch = 1000
	if batch < 1 || batch > largestBatch {
		return nil, &OptionError{"batch", fmt.Sprint(batch), fmt.Sprintf("1 to %d", largestBatch)}
	}
	r := o.newResult("bulk", map[string]any{"outstanding": o.Outstanding, "batch": batch, "sticky": o.Sticky})
	ctx, s, err := o.newSession(ctx, nil, oneTaskWorkflow("bulk", o.Sticky))
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	if r.Figures, err = s.measureLoad(ctx, "bulk", batch); err != nil {
		return nil, err
	}
	r.addWarnings()
	return r, nil
}

// DAG measures runs with two parallel tasks and a third task that needs both.
func DAG(ctx context.Context, o *Options) (*Result, error) {
	flow := workflow{name: newWorkflowName("dag"), sticky: o.Sticky, tasks: []task{{name: "left"}, {name: "right"}, {name: "join", parents: []string{"left", "right"}}}}
	r := o.newResult("dag", map[string]any{"outstanding": o.Outstanding, "sticky": o.Sticky})
	ctx, s, err := o.newSession(ctx, nil, flow)
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	if r.Figures, err = s.measureLoad(ctx, "dag", 1); err != nil {
		return nil, err
	}
	r.set("tasks_per_second", r.RunsPerSecond*float64(len(flow.tasks)))
	r.addWarnings()
	return r, nil
}

// Fanout measures parent runs. Each parent triggers several child runs on its own worker and waits for their results.
func Fanout(ctx context.Context, o *Options, children int) (*Result, error) {
	const most = 1000
	if children < 1 || children > most {
		return nil, &OptionError{"children", fmt.Sprint(children), fmt.Sprintf("1 to %d", most)}
	}
	r := o.newResult("fanout", map[string]any{"outstanding": o.Outstanding, "children": children, "sticky": o.Sticky})
	parent, child := oneTaskWorkflow("parent", o.Sticky), oneTaskWorkflow("child", o.Sticky)
	var broken, elsewhere atomic.Int64
	var s *targetSession
	ctx, s, err := o.newSession(ctx, func(spec *workerPoolConfig) {
		spec.reporters += o.Outstanding // each parent that waits for its children blocks a goroutine for reports
		spec.execute = func(ctx context.Context, w *worker, a *compat.AssignedAction) bool {
			switch {
			case a.GetActionId() == parent.action("task"):
				if err := s.runChildren(ctx, w, a, child.name, children); err != nil {
					s.pool.errs.add(err)
					broken.Add(1)
				}
			case o.Sticky != "none" && parentWorker(a) != w.id:
				elsewhere.Add(1)
			}
			return true
		}
	}, parent, child)
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	if r.Figures, err = s.measureLoad(ctx, "fanout", 1); err != nil {
		return nil, err
	}
	r.set("children_per_second", r.RunsPerSecond*float64(children))
	r.set("parents_that_could_not_spawn", float64(broken.Load()))
	r.set("children_elsewhere", float64(elsewhere.Load()))
	r.addWarnings()
	return r, nil
}

// runChildren triggers n children on the parent's worker and waits for their results.
func (s *targetSession) runChildren(ctx context.Context, w *worker, a *compat.AssignedAction, child string, n int) error {
	req := &compat.BulkTriggerWorkflowRequest{}
	for i := range n {
		one := &compatv1.TriggerWorkflowRequest{
			Name: child, Input: `{"worker":"` + w.id + `"}`, ParentId: &a.WorkflowRunId, ParentTaskRunExternalId: &a.TaskRunExternalId,
			ChildIndex: new(int32(i)),
		}
		if s.Sticky != "none" {
			one.DesiredWorkerId = &w.id
		}
		req.Workflows = append(req.Workflows, one)
	}
	res, err := s.conns.workflowClient(w.connIndex).BulkTriggerWorkflow(ctx, req)
	if err != nil {
		return err
	}
	ends := make(resultChan, n)
	for _, id := range res.GetWorkflowRunIds() {
		s.results.requestResult(w.connIndex, id, ends)
	}
	for range res.GetWorkflowRunIds() {
		select {
		case <-ends:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// parentWorker returns the id of the parent's worker, which the parent has written into the child's input.
func parentWorker(a *compat.AssignedAction) string {
	return textAfter(a.GetActionPayload(), `"worker":`)
}
