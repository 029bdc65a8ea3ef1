package sim

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// leaveGracefully stops the worker program gracefully. The order depends on the SDK: some SDKs unsubscribe the worker
// and then finish its tasks, and others pause the worker, finish its tasks and then unsubscribe it.
func (k *worker) leaveGracefully() {
	k.mu.Lock()
	in := k.current
	k.current = nil
	if in != nil {
		k.oldProcesses = append(k.oldProcesses, in) // the process may be frozen, and the end of the fault thaws all replaced processes
	}
	k.mu.Unlock()
	if in == nil {
		return
	}
	in.mu.Lock()
	in.leaving = true
	in.mu.Unlock()
	unsubscribeFirst := k.world.chance(0.5)
	if unsubscribeFirst {
		in.unsubscribe()
	} else {
		in.pause()
	}
	in.waitForTasks()
	if !unsubscribeFirst {
		in.unsubscribe()
	}
	in.stop()
}

// handOverDeadline limits a hand-over, like the drain_timeout of the libraries.
const handOverDeadline = 6 * time.Second

// handOver stops the worker program as the libraries do: the process drains its worker, and ends when its keys have left.
func (k *worker) handOver() {
	in := k.world.currentProcess(k.host)
	if in == nil {
		return
	}
	end := time.Now().Add(handOverDeadline)
	set := &limpetv1.SetWorkerMode{Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Stopping: true, Deadline: int64(handOverDeadline)}
	for isDraining := in.setOwnMode(history.OpHandOver, set); isDraining && time.Now().Before(end) && sleep(in.ctx, 200*time.Millisecond) == nil; {
		w, ok := k.world.observer.latest().view.Worker(state.WorkerID(in.workerID()))
		isDraining = ok && !w.Drained
	}
	if in.ctx.Err() == nil {
		in.endProcess()
	}
}

func (in *workerProcess) isLeaving() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.leaving
}

func (in *workerProcess) isStopping() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.stopping
}

// waitForTasks waits for up to 4 seconds until the worker process has no running tasks.
func (in *workerProcess) waitForTasks() {
	for range 20 {
		in.mu.Lock()
		n := len(in.executions)
		in.mu.Unlock()
		if n == 0 || sleep(in.ctx, 200*time.Millisecond) != nil {
			return
		}
	}
}

// callAboutWorker sends a command with which a worker process changes its own worker, for example its labels. The
// function build creates the command for the id of the worker.
func (in *workerProcess) callAboutWorker(op string, build func(id string) *limpetv1.Command) {
	id := in.workerID()
	if in.sdk != nil && id != "" && in.waitThawed() {
		_, _ = in.sdk.call(in.ctx, history.Event{Op: op, Worker: id, Incarnation: in.name}, func(ctx context.Context) (string, error) {
			ctx, cancel := context.WithTimeout(ctx, sdkCallTimeout)
			defer cancel()
			return "", in.sdk.callService(ctx, build(id), nil)
		})
		return
	}
	if id != "" && in.waitThawed() {
		in.world.clients.propose(in.ctx, in.host, history.Event{Op: op, Worker: id, Incarnation: in.name}, func() *limpetv1.Command { return build(id) })
	}
}

func (in *workerProcess) unsubscribe() {
	in.callAboutWorker(history.OpLeave, func(id string) *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{RemoveWorker: &limpetv1.RemoveWorker{
			TenantId: in.tenant, WorkerId: id, Incarnation: in.name,
		}}}
	})
}

// pause tells the cluster to assign no new tasks to the worker. An SDK then evicts its waiting durable tasks.
func (in *workerProcess) pause() {
	ok := in.setOwnMode(history.OpDrain, &limpetv1.SetWorkerMode{Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED})
	in.mu.Lock()
	defer in.mu.Unlock()
	in.stopping = ok && in.sdk != nil
}

// setOwnMode adds the worker and the caller to set, sends it, and reports whether it was accepted. The simulated nodes don't
// serve the REST API that SDKs use for this, so setOwnMode proposes the command itself.
func (in *workerProcess) setOwnMode(op string, set *limpetv1.SetWorkerMode) bool {
	id := in.workerID()
	if id == "" || !in.waitThawed() {
		return false
	}
	set.TenantId, set.WorkerId, set.ByWorker, set.Incarnation = in.tenant, id, true, in.name
	if w, ok := in.world.observer.latest().view.Worker(state.WorkerID(id)); ok && in.sdk != nil {
		set.Token, set.Incarnation = w.Token, ""
	}
	_, ok := in.world.clients.propose(in.ctx, in.host, history.Event{Op: op, Worker: id, Incarnation: in.name}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: set}}
	})
	return ok
}

// relabel changes the labels of the worker while it is connected.
func (in *workerProcess) relabel() {
	w := in.world
	list := labels(zones()[w.randomIndex(len(zones()))], int64(1+w.randomIndex(maxSizeLabel)))
	list = list[w.randomIndex(2):] // change one or both labels
	in.callAboutWorker(history.OpLabel, func(id string) *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{
			TenantId: in.tenant, WorkerId: id, Labels: list, Incarnation: in.name,
		}}}
	})
}

// reportExit reports the end of the process, as an agent does. It may repeat the report after a new process has
// started.
func (in *workerProcess) reportExit() {
	w, id := in.world, in.workerID()
	if !in.plan.HasAgent || id == "" || in.sdk != nil {
		return
	}
	for range 1 + w.randomIndex(2) {
		w.clients.propose(w.ctx, in.host, history.Event{Op: history.OpExit, Worker: id, Incarnation: in.name}, func() *limpetv1.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_ReportExit{ReportExit: &limpetv1.ReportExit{
				TenantId: in.tenant, WorkerId: id, Incarnation: in.name, Reason: "a drill",
			}}}
		})
		if sleep(w.ctx, w.drawDurationBetween(time.Second, 6*time.Second)) != nil {
			return
		}
	}
}
