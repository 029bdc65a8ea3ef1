package limpet

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	drainPollInterval = 200 * time.Millisecond
	// shutdownTimeout limits the time for the last reports of aborted tasks, and the time for
	// leaving the cluster.
	shutdownTimeout = 5 * time.Second
	// DefaultDrainTimeout is the time that a stopping worker has for its tasks if
	// [WithDrainTimeout] is not used.
	DefaultDrainTimeout = 30 * time.Second
)

// drainUntil drains the worker. If the cluster rejects the worker in the meantime, for example because a newer process
// has replaced it, the channel ended receives the error. Then drainUntil stops the drain and returns this error.
func (w *Worker) drainUntil(ctx context.Context, ended <-chan error, classes *classStop) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		var watch sync.WaitGroup
		if len(w.instances) > 0 {
			watch.Go(func() {
				classes.watchDrain(ctx)
				cancel()
			})
		}
		w.drain(ctx)
		cancel()
		watch.Wait()
	}()
	select {
	case err = <-ended:
		cancel()
		<-done
	case <-done:
	}
	return err
}

// drain asks the cluster to drain the worker, and waits until the worker has no tasks and no sticky keys left, but
// not longer than the drain timeout. If no later process can continue the runs that are pinned to the worker, drain also
// waits for these runs. With a timeout of 0, it returns at once.
func (w *Worker) drain(ctx context.Context) {
	w.log.Info("draining", "timeout", w.drainTimeout)
	if w.drainTimeout == 0 {
		w.evictWaitingTasks(ctx)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, w.drainTimeout)
	defer cancel()
	tick := time.NewTicker(drainPollInterval)
	defer tick.Stop()
	for {
		isDrained := w.isDrained(ctx)
		w.steps.evictWaiting()
		if isDrained && w.isIdle() {
			w.log.Info("drained")
			return
		}
		select {
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				w.log.Warn("drain timed out; unfinished tasks move to other workers, or wait for this one")
			}
			return
		case <-tick.C:
		}
	}
}

// evictWaitingTasks evicts the waiting durable tasks: they leave this worker and continue later, possibly on another
// one. It returns when no task is waiting any more, or after shutdownTimeout.
func (w *Worker) evictWaitingTasks(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, shutdownTimeout)
	defer cancel()
	if w.steps.hasWaiting() {
		// The cluster must know of the drain first. Only then does it run the tasks again, in case a goroutine was at work.
		w.isDrained(ctx)
	}
	for w.steps.evictWaiting() {
		if !sleep(ctx, drainPollInterval) {
			return
		}
	}
}

func (w *Worker) isIdle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.running) == 0
}

// isDrained starts or continues the drain in the cluster, and reports whether the cluster has no
// more tasks for the worker.
func (w *Worker) isDrained(ctx context.Context) bool {
	var d *limpetv1.DrainInfo
	err := w.client.call(ctx, "drain the worker", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		res, err := limpetv1.NewMemberClient(conn).DrainWorker(w.withIncarnation(ctx), &limpetv1.DrainWorkerRequest{
			WorkerId: w.ID(), DeadlineMs: w.drainTimeout.Milliseconds(), Reason: "the worker is stopping",
		})
		d = res.GetDrain()
		return err
	})
	if err == nil {
		w.drainAnsweredAt.Store(new(time.Now()))
	}
	if errors.Is(err, nodes.ErrClosed) {
		return true // the client was closed before its worker, so no node can be asked
	}
	if code := status.Code(err); code == codes.Unimplemented || code == codes.NotFound {
		return true // the server does not support drains or does not know the worker, so only the running tasks count
	}
	if err != nil {
		return false
	}
	canLeavePins := w.canContinuePinnedRuns() && member.IsIdle(d)
	return d.GetDrained() || canLeavePins
}

// canContinuePinnedRuns reports whether a later process can continue the runs that are pinned to this worker. This
// needs an identity, with which the later process becomes the same worker. A worker with a generation may lose its
// state when it stops, so the result is false for it.
func (w *Worker) canContinuePinnedRuns() bool {
	return w.labels[limpetv1.LabelIdentity] != nil && w.labels[limpetv1.LabelGeneration] == nil
}

// abortTasks cancels the running tasks, and waits up to shutdownTimeout for their last reports. The
// cause of the cancellation is ErrFenced if listenErr wraps it, otherwise ErrStopped.
func (w *Worker) abortTasks(listenErr error) {
	cause := ErrStopped
	if errors.Is(listenErr, ErrFenced) {
		cause = ErrFenced
	}
	w.mu.Lock()
	w.stopped = true
	for _, e := range w.running {
		e.cancel(cause)
	}
	w.mu.Unlock()
	waitAtMost(&w.backgroundWork, shutdownTimeout)
	w.stopReporting()
}

// waitAtMost waits until the goroutines of a group have ended, or until the timeout is over.
func waitAtMost(group *sync.WaitGroup, timeout time.Duration) {
	done := make(chan struct{})
	go func() {
		group.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(timeout):
	}
}

// sleep waits for a duration. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// leaveCluster removes the worker from the cluster and from gossip.
func (w *Worker) leaveCluster() {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	err := w.client.call(ctx, "remove the worker", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewDispatcherClient(conn).Unsubscribe(w.withIncarnation(ctx), &compat.WorkerUnsubscribeRequest{WorkerId: w.ID()})
		return err
	})
	if err != nil && status.Code(err) != codes.NotFound {
		w.log.Warn("failed to remove the worker from the cluster, its lease will expire", "error", err)
	}
	if err := w.member.Leave(ctx); err != nil {
		w.log.Debug("leave gossip", "error", err)
	}
}
