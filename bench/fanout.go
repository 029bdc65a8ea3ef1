package bench

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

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
