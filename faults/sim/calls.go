package sim

import (
	"cmp"
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// pushEvent pushes an event with the given key. Half of the events have a scope.
func (c *clients) pushEvent(ctx context.Context, host, key string) {
	c.pushEventWithMetadata(ctx, host, key, []byte(`{"by":"sim"}`))
}

// pushEventWithMetadata is like pushEvent. The runs that the event starts get its metadata.
func (c *clients) pushEventWithMetadata(ctx context.Context, host, key string, metadata []byte) {
	w := c.world
	e := &limpetv1.Event{Id: w.uuid(), Key: key, Payload: []byte(`{"n":` + string(rune('0'+w.randomIndex(4))) + `}`), Metadata: metadata, Priority: int32(w.randomIndex(4))}
	e.Wall = time.Now().UnixNano()
	if w.chance(0.5) {
		e.Scope = eventScope
	}
	c.mu.Lock()
	c.events = append(c.events, e.GetId())
	c.mu.Unlock()
	c.propose(ctx, host, history.Event{Op: history.OpEvent, Detail: e.GetId(), Task: key}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: tenant, Events: []*limpetv1.Event{e}}}}
	})
}

// cancelRun cancels a run or some of its tasks. In most cases, the cancellation of a whole run includes its child runs.
func (c *clients) cancelRun(ctx context.Context, host, run string) {
	ids, op := c.randomRunOrTasks(run), history.OpCancel
	switch {
	case ids[0] != run:
		op = history.OpCancelTasks
	case c.world.chance(0.7):
		op = history.OpCancelAll
	}
	c.propose(ctx, host, history.Event{Op: op, Run: run}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: tenant, Ids: ids, Children: op == history.OpCancelAll}}}
	})
}

// retryRun continues a run at its failed and cancelled tasks. The cluster refuses that for other runs.
func (c *clients) retryRun(ctx context.Context, host, run string) {
	c.propose(ctx, host, history.Event{Op: history.OpReplay, Run: run, Mode: "retry"}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: tenant, Ids: []string{run}, KeepCompleted: true}}}
	})
}

// replayRun replays a run or some of its tasks. A run that has failed or was cancelled is often retried instead.
func (c *clients) replayRun(ctx context.Context, host, run string) {
	if r, ok := c.world.observer.latest().view.Run(state.RunID(run)); ok && r.Status.Final() && r.Status != state.Completed && c.world.chance(0.5) {
		c.retryRun(ctx, host, run)
		return
	}
	ids := c.randomRunOrTasks(run)
	c.propose(ctx, host, history.Event{Op: history.OpReplay, Run: run}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: tenant, Ids: ids}}}
	})
}

func (c *clients) releasePin(ctx context.Context, host, run string) {
	c.propose(ctx, host, history.Event{Op: history.OpRelease, Run: run}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{ReleasePin: &limpetv1.ReleasePin{TenantId: tenant, RunId: run, Reason: "a drill", Actor: "sim"}}}
	})
}

// movePin pins a run to another worker.
func (c *clients) movePin(ctx context.Context, host, run, worker string) {
	c.propose(ctx, host, history.Event{Op: history.OpMove, Run: run, Worker: worker}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_MovePin{MovePin: &limpetv1.MovePin{
			TenantId: tenant, RunId: run, WorkerId: worker, Reason: "a drill", Actor: "sim",
		}}}
	})
}

// drainDeadline is the time after which a drain cancels the remaining tasks. It is short, so that many drains reach it.
const drainDeadline = time.Second

// setModeForStep drains or pauses a worker for the time of a step. A drain can name what happens to the worker's sticky
// keys in Targets[1], and its deadline in Amount.
func (c *clients) setModeForStep(ctx context.Context, host, worker string, mode limpetv1.WorkerMode, s Step) {
	set := &limpetv1.SetWorkerMode{WorkerId: worker, Mode: mode, Deadline: int64(cmp.Or(s.Amount, drainDeadline))}
	if len(s.Targets) > 1 {
		set.Keys = limpetv1.DrainKeys(limpetv1.DrainKeys_value[s.Targets[1]])
	}
	c.setMode(ctx, host, set)
	_ = sleep(ctx, s.For)
	c.setMode(ctx, host, &limpetv1.SetWorkerMode{WorkerId: worker, Mode: limpetv1.WorkerMode_WORKER_MODE_ACTIVE, Deadline: int64(drainDeadline)})
}

// setMode drains, pauses or resumes a worker. It adds the tenant, the actor and the reason to set.
func (c *clients) setMode(ctx context.Context, host string, set *limpetv1.SetWorkerMode) {
	op := history.OpDrain
	if set.GetMode() == limpetv1.WorkerMode_WORKER_MODE_ACTIVE {
		op = history.OpResume
	}
	set.TenantId, set.Actor, set.Reason = tenant, "sim", "a drill"
	c.propose(ctx, host, history.Event{Op: op, Worker: set.GetWorkerId()}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: set}}
	})
}
