package bench

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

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
