package class

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/session"
)

// NoLimit is a [Waiter.Limit] for a wait without a timeout.
const NoLimit time.Duration = -1

// recheckInterval is how often a [Waiter] calls its functions if the run doesn't change.
const recheckInterval = 15 * time.Second

// Waiter waits for the end of one run, which is a call or a run of any other workflow. The wait has no state in the cluster, so
// the caller can continue it at any node.
type Waiter struct {
	Backend clusterapi.Backend // can be nil if Read is set
	Hub     *session.Hub
	// Limit is the longest wait, or [NoLimit]. With 0, the run is read once.
	Limit time.Duration
	// NodeEnd is closed when the node can't serve the caller any longer, and Evicted when another caller needs its place.
	// Both can be nil.
	NodeEnd, Evicted <-chan struct{}

	// Read replaces the search for the run in memory, unless it is nil. It is also called every recheckInterval, so that it can
	// check the caller's token.
	Read func() (state.View, *state.Run, error)
	// Follow, which needs Read, is called with each state of the run, unless it is nil. isIdle is true if the run hasn't changed
	// for a while. If Follow awaits a chunk of output, it is soon called again.
	Follow func(view state.View, run *state.Run, isIdle bool) (awaitsChunk bool, err error)
}

// WaitResult is the last state of an awaited run.
type WaitResult struct {
	View state.View
	// Run is nil if it has ended and left the memory. It is unfinished if the wait has reached its limit, or was interrupted.
	Run *state.Run
	// IsInterrupted is true if NodeEnd or Evicted has ended the wait for an unfinished run.
	IsInterrupted bool
}

// Wait waits until the run has ended. Meanwhile, the caller has no permit for a processor. Errors come from ctx, Read or Follow.
func (w *Waiter) Wait(ctx context.Context, id state.RunID) (WaitResult, error) {
	watch := w.Hub.Watch
	if w.Follow != nil {
		watch = w.Hub.WatchChanges
	}
	changes := watch()
	defer changes.Close()
	changes.Add(id)
	var timeout, recheck <-chan time.Time
	if w.Limit > 0 {
		timeout = time.After(w.Limit)
	}
	if w.Read != nil {
		recheck = time.Tick(recheckInterval)
	}
	var isIdle, isInterrupted bool
	for isOver := w.Limit == 0; ; {
		view, run, err := w.read(id)
		var awaitsChunk bool
		if err == nil && w.Follow != nil {
			awaitsChunk, err = w.Follow(view, run, isIdle)
		}
		switch {
		case err != nil:
			return WaitResult{}, err
		case run == nil || run.Status.Final():
			return WaitResult{View: view, Run: run}, nil
		case isOver:
			return WaitResult{View: view, Run: run, IsInterrupted: isInterrupted}, nil
		}
		var retry <-chan time.Time
		if awaitsChunk {
			retry = time.After(call.MissingChunkCheckInterval)
		}
		cpubudget.Release(ctx)
		isIdle = false
		select {
		case <-changes.C():
		case <-retry:
		case <-recheck:
			isIdle = true
		case <-timeout:
			isOver = true
		case <-w.Evicted:
			isOver, isInterrupted = true, true
		case <-w.NodeEnd:
			isOver, isInterrupted = true, true
		case <-ctx.Done():
			return WaitResult{}, ctx.Err()
		}
	}
}

func (w *Waiter) read(id state.RunID) (state.View, *state.Run, error) {
	if w.Read != nil {
		return w.Read()
	}
	view := w.Backend.View()
	run, _ := view.Run(id)
	return view, run, nil
}

// GetCall returns the workflow, the key, the status and the instance of a run, and the reason if it has failed.
func (s *Service) GetCall(ctx context.Context, r *limpetv1.GetCallRequest) (*limpetv1.GetCallResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("run_id", r.GetRunId())
	if err != nil {
		return nil, err
	}
	view, run, err := s.Cluster.Run(ctx, t, "run_id", state.RunID(id))
	if err == nil && !run.Status.Final() { // the caller may have seen the end at another node
		if err = s.Cluster.WaitUpToDate(ctx); err == nil {
			view, run, err = s.Cluster.Run(ctx, t, "run_id", run.ID)
		}
	}
	if err != nil {
		return nil, err
	}
	out := &limpetv1.GetCallResponse{Workflow: runfilter.WorkflowName(view, run.Workflow, run.Version), Status: run.Status.Simple().String()}
	if run.UsesKey() {
		out.Key = run.Sticky.ID.Key()
	}
	out.InstanceId, out.IsNewInstance = InstanceOf(view, run)
	if task := call.CauseOfEnd(view, run); task != nil {
		out.Code, out.Error = call.ErrorCode(task), input.Clean(taskerror.Message(call.ErrorText(task)))
	}
	return out, nil
}
