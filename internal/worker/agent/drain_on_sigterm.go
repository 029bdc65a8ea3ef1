package agent

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/member"
)

// drainPollInterval is the time between two requests for the progress of a drain.
const drainPollInterval = 500 * time.Millisecond

// ErrDrainIncomplete means that the agent has stopped its program with unsaved keys, or at the end of the drain's time.
var ErrDrainIncomplete = errors.New("the program has stopped before its work was finished and its keys were saved; " +
	"`limpet events` has the details, and --drain-timeout sets the time for this")

// callAnyNode makes a call to one node after another, until one of them answers or ctx is done.
func (a *Agent) callAnyNode(ctx context.Context, call func(context.Context, grpc.ClientConnInterface) error) error {
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+a.cfg.Token)
	var b backoff
	for {
		conn, err := a.nodes.Get()
		if err != nil {
			return err
		}
		try, cancel := context.WithTimeout(ctx, attemptTimeout)
		err = call(try, conn)
		cancel()
		if err == nil || !isRetryable(err) {
			return err
		}
		a.nodes.MarkFailed(conn)
		if !b.wait(ctx) {
			return err
		}
	}
}

// drain waits until the workers have no tasks, and evicts durable tasks that wait. It returns early if the timeout is
// over, the program has ended, or a second signal arrives.
func (a *Agent) drain(ctx context.Context, p *process) {
	incarnation, workers := a.proxy.activeWorkers()
	if len(workers) == 0 || a.cfg.DrainTimeout == 0 {
		return
	}
	const slack = time.Second // the cluster ends the drain at the deadline, so allow time for the response
	ctx, cancel := context.WithTimeout(ctx, a.cfg.DrainTimeout+slack)
	defer cancel()
	// Cancel running calls if the program ends or a second signal arrives.
	go func() {
		select {
		case <-p.ended:
		case <-a.cfg.Signals:
			a.log.Warn("received a second signal, stopping the program now")
		case <-ctx.Done():
			return
		}
		cancel()
	}()
	interval := drainPollInterval
	if a.dev != nil {
		interval = developmentDrainPollInterval
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	logged := map[string]drainProgress{}
	for {
		left := 0
		for _, worker := range workers {
			if !a.isDrained(ctx, worker, incarnation, logged) {
				left++
			}
		}
		if left == 0 {
			a.log.Info("drained", "workers", len(workers))
			return
		}
		// The cluster must know of the drain first. Only then does it run the tasks again, in case a branch was at work.
		a.proxy.evictWaitingTasks()
		select {
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				a.isDrainIncomplete = true
				a.log.Warn("drain timed out; unfinished tasks move to other workers, or wait for this one", "workers", left)
			}
			return
		case <-tick.C:
		}
	}
}

type drainProgress struct {
	blockers int
	keys     int64
}

// isDrained reports whether the program can stop, because no task runs on the worker. HARD runs that are pinned to the
// worker but have no task there, for example because they wait for an event, continue when the program returns. But if
// the state of the worker is in memory, it is lost when the program stops. In this case, isDrained returns true only
// after these runs have ended. The program must also keep running while the drain hands over sticky keys, because it
// executes their free runs. It logs the progress if that differs from the worker's entry in logged.
func (a *Agent) isDrained(ctx context.Context, worker, incarnation string, logged map[string]drainProgress) bool {
	ctx = metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderIncarnation, incarnation)
	d, err := a.drainInfo(ctx, worker)
	if err == nil && !d.GetDrained() && a.cfg.State != StateMemory && member.IsIdle(d) {
		// After this call, the worker gets no new tasks. Request the progress of the drain once more, because a task
		// may have arrived just before.
		if err = a.unsubscribe(ctx, worker); err == nil {
			d, err = a.drainInfo(ctx, worker)
		}
		if err == nil && !member.HasRunningTask(d) {
			a.log.Info("pinned runs without a task continue when the program returns", "worker", worker, "runs", len(d.GetBlockers()))
			return true
		}
	}
	if err != nil {
		a.log.Debug("drain", "worker", worker, "error", err)
		return ctx.Err() == nil && !isRetryable(err) // true if the worker no longer exists or the node does not support drains, because there is nothing to wait for then
	}
	if a.dev != nil && !d.GetDrained() {
		a.dev.OnDraining(d)
	}
	progress := drainProgress{blockers: len(d.GetBlockers()), keys: d.GetKeys()}
	if last, hasLogged := logged[worker]; !d.GetDrained() && (!hasLogged || last != progress) {
		logged[worker] = progress
		a.log.Info("draining", "worker", worker, "blockers", len(d.GetBlockers()), "keys", d.GetKeys(), "eta_seconds", d.GetEtaSeconds())
	}
	if d.GetDrained() && (d.GetIsCutOff() || (d.GetUnsavedKeys() > 0 && a.cfg.State == StateMemory)) {
		a.isDrainIncomplete = true
	}
	return d.GetDrained()
}

func (a *Agent) drainInfo(ctx context.Context, worker string) (d *limpetv1.DrainInfo, err error) {
	keys := limpetv1.DrainKeys_DRAIN_KEYS_KEEP // the next start of the program finds their state on the disk
	if a.cfg.State == StateMemory {
		keys = limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER
	}
	err = a.callAnyNode(ctx, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		res, err := limpetv1.NewMemberClient(conn).DrainWorker(ctx, &limpetv1.DrainWorkerRequest{
			WorkerId: worker, DeadlineMs: a.cfg.DrainTimeout.Milliseconds(), Reason: "its agent is stopping", Keys: keys,
		})
		d = res.GetDrain()
		return err
	})
	return d, err
}

func (a *Agent) unsubscribe(ctx context.Context, worker string) error {
	return a.callAnyNode(ctx, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewDispatcherClient(conn).Unsubscribe(ctx, &compat.WorkerUnsubscribeRequest{WorkerId: worker})
		return err
	})
}
