package sim

import (
	"context"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

// execution is one attempt of a task that a worker process executes. It simulates the task function of a user.
type execution struct {
	*workerProcess
	ctx        context.Context //nolint:containedctx // ends when the attempt is cancelled
	cancel     context.CancelFunc
	key        attempt
	run        string
	action     string
	worker     string
	assignment *compat.AssignedAction
	commit     *limpetv1.Commit // set when a method of the stored class has returned
	cursor     string           // belongs to the state that a method of the stored class sees
	// folderError is set if a method of the stored class has not got its folder.
	folderError error
	times       *limpetv1.CallTimes // set if the load of an instance with a resource has failed
}

func (b *execution) event(kind history.Kind) history.Event {
	f, s := taskOf(b.action)
	return history.Event{
		Kind: kind, Worker: b.worker, Incarnation: b.name, Run: b.run, TaskRun: b.key.task, Task: s.name, Attempt: b.key.number, Strategy: f.strategy(),
	}
}

func (b *execution) execute() {
	f, s := taskOf(b.action)
	w := b.world
	// Like the SDKs, report the start in the background. So the report of the end may arrive before the report of the
	// start.
	first := w.anyNode()
	w.background.Go(func() { b.report(history.OpStarted, first) })
	w.recorder.Add(b.beginEvent())
	if !b.prepareInstance(first) {
		return
	}
	if b.plan.StoresClass && isMethod(f.name) {
		b.executeStoredCall(first)
		return
	}
	if b.plan.StoresClass && f.name == classFreeFlow {
		b.closeFreedInstance()
	}
	if isMethod(f.name) {
		b.takeMethodSteps(b.run)
	}
	took := b.drawDuration(s)
	b.callWhileRunning(s, took)
	err := sleep(b.ctx, took)
	if err == nil && f.child != "" && s.name == "a" && b.waitThawed() {
		w.clients.triggerChild(b.ctx, b, f)
	}
	if err == nil && b.waitThawed() {
		b.runClassCode(f)
	}
	outcome := stepDone
	if err == nil && s.durable {
		outcome = b.runDurableFunction()
	}
	if outcome == attemptOver && b.ctx.Err() == nil {
		w.recorder.Add(b.event(history.TaskInterrupted))
		return
	}
	if !b.waitThawed() || err != nil || b.ctx.Err() != nil {
		b.acknowledgeInterruption()
		return
	}
	w.recorder.Add(b.event(history.TaskEnd))
	if sleep(b.workerProcess.ctx, 0) != nil {
		return
	}
	if w.chance(0.2) { // as if the worker had connected to another node
		first = w.anyNode()
	}
	switch {
	case f.name == classFreeFlow && w.savesFail.Load():
		b.report(history.OpFailed, first)
	case outcome == stepFailed || w.chance(s.failureRate):
		op := history.OpFailed
		if w.chance(0.1) {
			op = history.OpFailedWithoutRetry
		}
		b.report(op, first)
	case w.chance(0.01):
		b.report(history.OpCancelled, first)
	default:
		b.report(history.OpCompleted, first)
	}
}

// acknowledgeInterruption records that the attempt was cancelled, or that its process has ended.
func (b *execution) acknowledgeInterruption() {
	b.world.recorder.Add(b.event(history.TaskInterrupted))
	if b.workerProcess.ctx.Err() == nil { // the worker was told to cancel the attempt, and SDKs acknowledge that
		b.report(history.OpCancelled, b.world.anyNode())
	}
}

// drawDuration returns a random duration for the execution of the task.
func (b *execution) drawDuration(s task) time.Duration {
	w := b.world
	switch {
	case w.plan.hasProbes():
		return w.drawDurationBetween(maxOverloadTask/2, maxOverloadTask)
	case s.timeout != 0:
		return w.drawDurationBetween(s.timeout/4, 3*s.timeout)
	case w.chance(0.06):
		return w.drawDurationBetween(2*time.Second, 9*time.Second)
	case w.chance(0.3): // so short that the node may forward only the report of the end
		return w.drawDurationBetween(0, 12*time.Millisecond)
	}
	return w.drawDurationBetween(30*time.Millisecond, 1500*time.Millisecond)
}

// callWhileRunning makes some tasks call a node while they run: they extend their timeout, release their slots, write a
// log line or send a stream event.
func (b *execution) callWhileRunning(s task, took time.Duration) {
	w := b.world
	op := ""
	switch n := w.randomIndex(100); {
	case s.timeout != 0 && n < 70:
		op, took = history.OpExtend, min(took, s.timeout)
	case n < 2:
		op = history.OpExtend
	case n < 5:
		op = history.OpReleaseSlots
	case n < 8:
		op = history.OpLog
	case n < 11:
		op = history.OpStream
	default:
		return
	}
	at := w.drawDurationBetween(0, took)
	w.background.Go(func() {
		if sleep(b.ctx, at) == nil && b.waitThawed() {
			b.report(op, w.anyNode())
		}
	})
}

// timeoutExtension is the time by which tasks extend their execution timeout.
const timeoutExtension = 1200 * time.Millisecond

// report sends a report about the attempt to a node. It repeats the report at random nodes until one of them
// acknowledges it or the worker process ends.
func (b *execution) report(op, node string) {
	if b.sdk != nil {
		b.reportBySDK(op)
		return
	}
	e := b.event(history.Report)
	if e.Op = op; op == history.OpCompleted {
		e.Output = b.output()
	}
	b.world.recorder.Add(e)
	id, remember := b.world.uuid(), b.world.chance(0.5)
	cmd := b.command(op, e.Output)
	for b.waitThawed() {
		ctx, cancel := context.WithTimeout(b.workerProcess.ctx, 4*time.Second)
		status := ""
		err := b.world.call(ctx, b.host, node, func(ctx context.Context, p *nodeProcess) error {
			if op == history.OpCompleted && listChangeOf(b.commit).IsCut() { // the node must add the rows that it reads from its disk
				return b.commitAt(ctx, p, e.Output)
			}
			cmd := &limpetv1.Command{Kind: cmd.GetKind()}
			if remember {
				cmd.RequestId, cmd.Remember = []byte(id), true
			}
			res, err := p.node.Propose(ctx, cmd)
			switch {
			case err != nil:
				return err
			case res.Refusal != nil:
				status = history.RefusedAsOld
			case !res.Ignored && cmd.GetReportCompleted().GetCommit() == nil: // the answer doesn't say whether a commit has counted
				status = history.Accepted
			}
			return nil
		})
		cancel()
		if err == nil {
			e := b.event(history.Reported)
			if e.Op, e.Status = op, status; op == history.OpExtend {
				e.Limit = timeoutExtension
			}
			b.world.recorder.Add(e)
			return
		}
		if sleep(b.workerProcess.ctx, b.world.drawDurationBetween(100*time.Millisecond, 500*time.Millisecond)) != nil {
			return
		}
		node = b.world.anyNode()
	}
}

// output returns the result of the task, which contains the attempt number and the id of the worker.
func (b *execution) output() string { return check.Output(b.key.task, b.key.number, b.worker) }

func (b *execution) command(op, output string) *limpetv1.Command {
	task, attempt := b.key.task, b.key.number
	switch op {
	case history.OpStarted:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{
			TenantId: b.tenant, TaskRunId: task, Attempt: attempt,
		}}}
	case history.OpFailed, history.OpFailedWithoutRetry:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{
			TenantId: b.tenant, TaskRunId: task, Attempt: attempt, Error: "it failed by chance", NoRetry: op == history.OpFailedWithoutRetry, Times: b.times,
		}}}
	case history.OpCancelled:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportCancelled{ReportCancelled: &limpetv1.ReportCancelled{
			TenantId: b.tenant, TaskRunId: task, Attempt: attempt,
		}}}
	case history.OpExtend:
		return &limpetv1.Command{Kind: &limpetv1.Command_RefreshTimeout{RefreshTimeout: &limpetv1.RefreshTimeout{
			TenantId: b.tenant, TaskRunId: task, By: int64(timeoutExtension), Incarnation: b.name,
		}}}
	case history.OpReleaseSlots:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{
			TenantId: b.tenant, TaskRunId: task, Incarnation: b.name,
		}}}
	case history.OpLog:
		return &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{
			TenantId: b.tenant, Incarnation: b.name, Lines: []*limpetv1.LogLine{
				{TaskRunId: task, Attempt: attempt, Level: "INFO", Message: "half of it is done"}, {TaskRunId: task, Attempt: -1, Message: "so is the rest"},
			},
		}}}
	case history.OpStream:
		return &limpetv1.Command{Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{
			TenantId: b.tenant, Incarnation: b.name, Chunks: []*limpetv1.Chunk{{TaskRunId: task, Message: []byte("one")}, {TaskRunId: task, Index: -1, Message: []byte("two")}},
		}}}
	default:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
			TenantId: b.tenant, TaskRunId: task, Attempt: attempt, Output: []byte(output), Commit: b.commit,
		}}}
	}
}

// crashAndRestart ends the process, and starts the worker again within a second.
func (b *execution) crashAndRestart() {
	w := b.world
	b.endProcess()
	w.background.Go(func() {
		if sleep(w.ctx, w.drawDurationBetween(0, time.Second)) == nil {
			b.start()
		}
	})
}
