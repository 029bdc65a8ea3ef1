package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains durable programs with parallel branches, which only workers with an SDK execute. One goroutine runs
// all branches, like the event loop of Python or TypeScript. The operations of a branch are the same in each attempt, but
// the duration of its work is not. So the branches reach their steps in different orders.

const (
	// parallelFlow runs a random program. In approvalFlow, one branch waits for an approval without a time limit, and
	// another branch asks for this approval after some work.
	parallelFlow = "parallel"
	approvalFlow = "approval"
	// lateFlow is deployed after the first programs have tried to start it.
	lateFlow = "late"
	// calmAttempt is the first attempt that works quickly and never asks for its eviction, so that each program ends.
	calmAttempt = 4
	// maxStoredNode is the highest position of a stored step. Higher positions are the placeholders of a trial.
	maxStoredNode = 10_000
	// pythonStatusInterval is how often the SDK for Python repeats which results it waits for.
	pythonStatusInterval = 5 * time.Second
)

func parallelWorkflows() []workflow {
	only := []task{{name: "only", retries: 2, failureRate: 0.25, durable: true}}
	return []workflow{{name: parallelFlow, tasks: only}, {name: approvalFlow, tasks: only}}
}

// sdkActions returns the actions that a worker with an SDK registers.
func sdkActions(old bool) []string {
	return append(actions(old), parallelFlow+":only", approvalFlow+":only")
}

// operationKind is the kind of an operation in a branch.
type operationKind uint8

const (
	doWork         operationKind = iota // compute in the worker's process
	awaitSleep                          // sleep
	awaitChild                          // start a child run, and wait for it
	awaitRace                           // wait for a child run or a sleep; the next step depends on the winner
	leaveChild                          // start a child run that nobody awaits
	awaitLateChild                      // start a run of lateFlow; if that is refused, sleep instead
	rememberValue                       // use a memo
	awaitApproval                       // wait for the approval
	askForApproval                      // ask for the approval, without a step
)

// operation is one statement of a branch. Its number is unique in its program, and makes its steps unique.
type operation struct {
	kind   operationKind
	number int
	sleep  time.Duration
}

// branch is one of the parallel branches of a program.
type branch struct {
	todo      []operation
	busyUntil time.Time  // end of its current work
	awaited   []position // the branch continues when one of these steps has its result
}

// drawBranches returns a random program.
func drawBranches(code *rand.Rand, needsApproval bool) (all []*branch) {
	number := 0
	newBranch := func(kinds ...operationKind) *branch {
		b := &branch{}
		for _, kind := range kinds {
			number++
			b.todo = append(b.todo, operation{kind, number, time.Duration(2+code.IntN(12)) * 100 * time.Millisecond})
		}
		return b
	}
	if needsApproval {
		return []*branch{newBranch(awaitApproval), newBranch(doWork, askForApproval, awaitSleep)}
	}
	kinds := []operationKind{awaitSleep, awaitSleep, awaitChild, awaitRace, awaitRace, leaveChild, awaitLateChild, awaitLateChild, rememberValue}
	draw := func() operationKind { return kinds[code.IntN(len(kinds))] }
	return []*branch{newBranch(doWork, draw(), draw()), newBranch(draw(), doWork, draw())}
}

// parallelRun is one attempt of a program with parallel branches.
type parallelRun struct {
	*streamedSteps
	branches      []*branch
	needsApproval bool
	names         map[position]string // names of the steps that branches have awaited
	seen          int                 // number of the received results that were passed to the branches
	children      int32               // SDKs number the child runs of each attempt
	waitingSince  time.Time
}

// runParallelFunction runs the branches of a program until all of them have ended.
func (b *streamedSteps) runParallelFunction(code *rand.Rand, needsApproval bool) stepOutcome {
	p := &parallelRun{streamedSteps: b, branches: drawBranches(code, needsApproval), needsApproval: needsApproval, names: map[position]string{}}
	b.world.recorder.Add(b.event(history.BranchesBegan))
	for {
		p.passResults()
		p.branches = slices.DeleteFunc(p.branches, func(x *branch) bool { return x.isReady() && len(x.todo) == 0 })
		outcome := stepDone
		if len(p.branches) == 0 {
			return outcome
		}
		if i := slices.IndexFunc(p.branches, (*branch).isReady); i >= 0 {
			outcome = p.advance(p.branches[i])
		} else {
			outcome = p.idle()
		}
		if outcome != stepDone {
			return outcome
		}
	}
}

func (x *branch) isWorking() bool { return time.Now().Before(x.busyUntil) }
func (x *branch) isReady() bool   { return len(x.awaited) == 0 && !x.isWorking() }

// passResults passes the new results to their branches, in the order of their arrival.
func (p *parallelRun) passResults() {
	for ; p.seen < len(p.received); p.seen++ {
		at := p.received[p.seen]
		if name, ok := p.names[at]; ok {
			p.recordOutcome(history.ResultSeen, name, at, p.results[at])
		}
	}
	for _, x := range p.branches {
		i := slices.IndexFunc(p.received, func(at position) bool { return slices.Contains(x.awaited, at) })
		if i < 0 {
			continue
		}
		if len(x.awaited) == 1 || p.received[i] == x.awaited[1] {
			x.todo = x.todo[1:]
		} else { // the child run has won a race
			x.todo[0].kind, x.todo[0].number = rememberValue, -x.todo[0].number
		}
		x.awaited = nil
	}
}

// advance executes the next operation of a branch. An operation that waits stays in the branch until it has its result.
func (p *parallelRun) advance(x *branch) stepOutcome {
	op := x.todo[0]
	var awaited []*limpetv1.Command
	switch op.kind {
	case doWork:
		x.busyUntil = time.Now().Add(p.drawWork())
	case askForApproval:
		p.world.recorder.Add(p.event(history.ApprovalRequested))
		p.world.startApprover(p.key.task)
	case rememberValue:
		x.todo = x.todo[1:]
		at, value, outcome := p.take(op, &limpetv1.Command{Kind: &limpetv1.Command_AddMemo{AddMemo: &limpetv1.AddMemo{Key: fmt.Append(nil, op.number)}}}, "")
		if outcome != stepDone || at.node > maxStoredNode {
			return outcome
		}
		return p.useMemo(p, at, value)
	case leaveChild:
		x.todo = x.todo[1:]
		at, _, outcome := p.take(op, p.childStep(op, "plain"), history.NotAwaited)
		if outcome == stepDone && p.sdk.language == compat.SDKS_TYPESCRIPT { // this SDK asks for each result
			p.beginWait(at)
		}
		return outcome
	case awaitSleep:
		awaited = append(awaited, sleepStep(op))
	case awaitChild:
		awaited = append(awaited, p.childStep(op, "plain"))
	case awaitRace:
		awaited = append(awaited, p.childStep(op, "plain"), sleepStep(op))
	case awaitLateChild:
		awaited = append(awaited, p.childStep(op, lateFlow))
	case awaitApproval:
		p.world.recorder.Add(p.event(history.ApprovalAwaited))
		awaited = append(awaited, waitStep(&limpetv1.StepCondition{Key: "approval", Group: "g", EventKey: approvalKey(p.key.task)}))
	}
	if awaited == nil {
		x.todo = x.todo[1:]
	}
	for _, step := range awaited {
		p.refusal = nil
		at, _, outcome := p.take(op, step, "")
		if op.kind == awaitLateChild && strings.Contains(p.refusal.GetErrorMessage(), `"`+lateFlow+`"`) {
			p.recordOutcome(history.AnswerSeen, stepName(op, step), position{p.refusal.GetRef().GetBranchId(), p.refusal.GetRef().GetNodeId()}, history.StepWasRefused)
			x.todo[0].kind = []operationKind{awaitSleep, doWork}[op.number%2]
			return stepDone
		}
		if outcome != stepDone {
			return outcome
		}
		x.awaited, p.names[at] = append(x.awaited, at), stepName(op, step)
		p.beginWait(at)
	}
	return stepDone
}

// drawWork returns the duration of some work in this attempt.
func (p *parallelRun) drawWork() time.Duration {
	switch w := p.world; {
	case p.key.number >= calmAttempt:
		return 0
	case p.key.number == 0 && p.needsApproval, p.key.number > 0 && w.chance(0.25):
		return w.drawDurationBetween(3*time.Second, 7*time.Second)
	default:
		return w.drawDurationBetween(0, 500*time.Millisecond)
	}
}

// take sends a step, and records its answer with a status.
func (p *parallelRun) take(op operation, step *limpetv1.Command, status string) (position, []byte, stepOutcome) {
	at, memo, outcome := p.send(step)
	if outcome == stepDone && at.node <= maxStoredNode {
		e := p.event(history.StepAnswered)
		e.Call, e.Status = at.String(), status
		p.world.recorder.Add(e)
		p.recordOutcome(history.AnswerSeen, stepName(op, step), at, history.Accepted)
	}
	return at, memo, outcome
}

func (p *parallelRun) recordOutcome(kind history.Kind, name string, at position, outcome string) {
	e := p.event(kind)
	e.Detail, e.Call, e.Output = name, at.String(), outcome
	p.world.recorder.Add(e)
}

// stepName returns a name for a step that doesn't depend on its position.
func stepName(op operation, step *limpetv1.Command) string {
	kind := "wait"
	if step.GetAddChildren() != nil {
		kind = "child"
	} else if step.GetAddMemo() != nil {
		kind = "memo"
	}
	return fmt.Sprint(kind, " ", op.number)
}

func waitStep(c *limpetv1.StepCondition) *limpetv1.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{Conditions: []*limpetv1.StepCondition{c}}}}
}

func sleepStep(op operation) *limpetv1.Command {
	return waitStep(&limpetv1.StepCondition{Key: "sleep", Group: "g", SleepText: (op.sleep + time.Duration(op.number)*time.Millisecond).String()})
}

func (p *parallelRun) childStep(op operation, workflow string) *limpetv1.Command {
	p.children++
	return &limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{Runs: []*limpetv1.RunSpec{{
		Workflow: workflow, Input: fmt.Appendf(nil, `{"step":%d}`, op.number), ChildIndex: p.children - 1,
	}}}}}
}

// beginWait asks for the result of a step. Python names only the new step, unless it has connected again.
func (p *parallelRun) beginWait(at position) {
	if len(p.pending()) == 0 {
		p.waitingSince = time.Now()
	}
	p.awaited = append(p.awaited, at)
	switch {
	case !p.asksForResults():
	case p.sdk.language == compat.SDKS_PYTHON && len(p.inbox) == 0:
		p.askForResults([]position{at})
	default:
		p.askForResults(p.pending())
	}
}

// idle waits for a message while each branch works or waits. It may evict the task instead.
func (p *parallelRun) idle() stepOutcome {
	interval, isWaiting := statusInterval, len(p.pending()) > 0
	if p.sdk.language == compat.SDKS_PYTHON {
		interval = pythonStatusInterval
	}
	if isWaiting && p.asksForResults() && time.Since(p.lastList) > interval && p.askForResults(p.pending()) {
		p.lastList = time.Now()
	}
	// SDKs don't know whether a branch is at work. A program that needs its work done must have a long enough ttl.
	mayInterruptWork := !p.needsApproval && p.key.number == 2
	mayEvict := p.key.number < calmAttempt && (!slices.ContainsFunc(p.branches, (*branch).isWorking) || mayInterruptWork)
	switch {
	case !isWaiting || !p.isOpen:
	case (mayEvict || p.isStopping()) && p.wantsEviction(p.waitingSince):
		return p.evict()
	case p.key.number < calmAttempt && p.world.chance(0.003):
		p.steps.interrupt()
	}
	return p.skipMessage()
}

func approvalKey(task string) string { return "approval-" + task }

// startApprover approves a task whenever it waits for that, until the scenario ends. Some approvals are too large for
// the worker, so that the wait fails.
func (w *world) startApprover(task string) {
	if _, exists := w.approvers.LoadOrStore(task, true); exists {
		return
	}
	payload := []byte(`{}`)
	if w.chance(0.25) {
		payload = fmt.Appendf(nil, `{"text":%q}`, strings.Repeat("x", sdkMaxMessage))
	}
	w.background.Go(func() {
		for sleep(w.ctx, time.Second) == nil {
			v := w.observer.latest().view
			if t, ok := v.TaskRun(state.TaskRunID(task)); ok && !t.Status.Final() && len(v.StepListeners(tenant, approvalKey(task), "")) > 0 {
				push := &limpetv1.PushEvents{TenantId: tenant, Events: []*limpetv1.Event{{Id: w.uuid(), Key: approvalKey(task), Payload: payload}}}
				w.clients.propose(w.ctx, "c1", history.Event{Op: history.OpApprove, TaskRun: task}, func() *limpetv1.Command {
					return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: push}}
				})
			}
		}
	})
}

// useParallelBranches starts programs with parallel branches. It stops the worker of the program that needs an approval,
// cancels another program at times, and deploys lateFlow last.
func (w *world) useParallelBranches(host string) {
	if !w.observer.latest().view.Has(feature.DurableHolds) {
		return // below this level, each attempt must take its steps in the same order
	}
	for _, f := range parallelWorkflows() {
		if !w.deploy(host, f.definition()) {
			return
		}
	}
	if run, ok := w.clients.trigger(w.ctx, host, &limpetv1.RunSpec{Workflow: approvalFlow}); ok && w.chance(0.5) {
		w.background.Go(func() { w.stopWorkerOfWaitingRun(w.ctx, state.RunID(run)) })
	}
	w.clients.trigger(w.ctx, host, &limpetv1.RunSpec{Workflow: parallelFlow})
	run, ok := w.clients.trigger(w.ctx, host, &limpetv1.RunSpec{Workflow: parallelFlow})
	if sleep(w.ctx, w.drawDurationBetween(2*time.Second, 5*time.Second)) != nil {
		return
	}
	if ok && w.chance(0.3) {
		w.clients.cancelRun(w.ctx, host, run)
	}
	plain, _ := taskOf("plain:only")
	late := plain.definition()
	late.Name = lateFlow
	w.deploy(host, late)
}

// deploy registers a workflow, and reports whether the cluster has confirmed that.
func (w *world) deploy(host string, d *limpetv1.WorkflowDefinition) bool {
	encoded, err := proto.Marshal(d)
	if err != nil {
		w.fail("%v", err)
		return false
	}
	put := &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: w.uuid(), VersionId: w.uuid(), Definition: encoded}
	_, ok := w.clients.propose(w.ctx, host, history.Event{Op: history.OpRegisterWorkflow, Task: d.GetName()}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: put}}
	})
	return ok
}

// stopWorkerOfWaitingRun restarts the worker of a run gracefully, if the run begins to wait there within four seconds.
func (w *world) stopWorkerOfWaitingRun(ctx context.Context, run state.RunID) {
	for range 8 {
		if sleep(ctx, 500*time.Millisecond) != nil {
			return
		}
		v := w.observer.latest().view
		r, ok := v.Run(run)
		if !ok {
			continue
		}
		t := v.MustTaskRun(r.Tasks[0])
		if l, ok := v.DurableLog(t.ID); ok && l.Open > 0 && t.Status == state.Running {
			if k, ok := v.Worker(t.Worker); ok {
				w.runStep(Step{Operation: WorkerLeave, Targets: []string{k.Name}, For: 500 * time.Millisecond})
			}
			return
		}
	}
}
