package limpet

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/api/compat/v1"
)

// cleanupRetries is how often a cleanup run, or the free run of a [KeySpace], is tried again.
const cleanupRetries = 3

// EndedRun is a run that no longer needs the state which its tasks have kept in a worker. See [WithCleanup].
type EndedRun struct {
	// ID is the id of the run, as returned by [Context.RunID].
	ID string `json:"run_id"`
	// Reason is "completed", "failed" or "cancelled" if the run has ended, and "moved" if it continues on another worker.
	Reason string `json:"reason"`
	// Metadata is the metadata of the run.
	Metadata map[string]json.RawMessage `json:"metadata"`
}

// WithCleanup sets a function that frees the state which tasks have kept in their worker, such as a loaded model. The
// workflow must be [Hard]. When a run has ended or has moved to another worker, the function is called on the worker
// that the run was pinned to. This also happens if the run was cancelled or timed out while no task was running.
//
// The function is called once for each run and worker, after the run's tasks on this worker have returned. It must accept
// runs that it doesn't know, because the worker may have restarted. If it returns an error, it is called up to three more
// times. It uses one slot of the worker. If the worker is lost, its state is lost too, and the function is not called.
//
// In the cluster, each call is a run of another workflow, which has the name of this workflow with the suffix "-cleanup".
func WithCleanup(free func(ctx context.Context, run EndedRun) error) WorkflowOption {
	return workflowOption(func(w *workflow) {
		w.cleanup = newCleanupWorkflow(w.client, w.request.GetName()+"-cleanup", "cleanup", EndedRun.isUsedBy, free)
		w.cleanup.request.Sticky = new(compatv1.StickyStrategy_HARD)
	})
}

// isUsedBy reports whether an attempt uses the state of the run.
func (r EndedRun) isUsedBy(e *execution) bool { return e.run == r.ID }

// cleanupTimeout limits an attempt. It is long, because it includes the wait for tasks that were cancelled.
const cleanupTimeout = time.Hour

// newCleanupWorkflow returns a workflow with one task, which calls free when no attempt on its worker uses the state that
// the input names.
func newCleanupWorkflow[In any](c *Client, name, task string, isUsedBy func(In, *execution) bool, free func(context.Context, In) error) *workflow {
	w := newWorkflow(c, name)
	t := addTask(w, task, func(ctx Context, in In) (struct{}, error) {
		if err := ctx.Worker().worker.awaitTasks(ctx, func(e *execution) bool { return isUsedBy(in, e) }); err != nil {
			return struct{}{}, err
		}
		return struct{}{}, free(ctx, in)
	})
	t.Retries = cleanupRetries
	t.Timeout = cleanupTimeout.String()
	w.request.Tasks = append(w.request.Tasks, t)
	return w
}

// awaitTasks waits until the worker executes no matching attempt. An attempt that was cancelled, or replaced by a retry,
// may need some time to return.
func (w *Worker) awaitTasks(ctx context.Context, matches func(*execution) bool) error {
	for {
		w.mu.Lock()
		running := slices.Collect(maps.Keys(w.unfinished))
		w.mu.Unlock()
		i := slices.IndexFunc(running, matches)
		if i < 0 {
			return nil
		}
		select {
		case <-running[i].done:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
