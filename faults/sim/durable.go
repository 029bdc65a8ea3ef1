package sim

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// Names of workflows with a durable task, which waits, starts child runs and remembers values.
	durableFlow     = "durable"
	durableHardFlow = "durable-hard"
	// durableTimeout is the execution timeout of the durable task. It is long enough for all steps.
	durableTimeout = 30 * time.Second
	// evictAfter is how long a durable task waits at least before it may leave its worker.
	evictAfter = 300 * time.Millisecond
	// stepPollInterval is how often a waiting durable task decides whether it leaves its worker.
	stepPollInterval = 150 * time.Millisecond
	// stepExpression is the expression with which some waits choose their event.
	stepExpression = "input.n > 1"
)

// attemptOf returns the attempt that an assignment is about. For durable tasks, the retry count is smaller than the number
// of the attempt, because it doesn't include evictions.
func attemptOf(a *compat.AssignedAction) attempt {
	if a.DurableTaskInvocationCount != nil {
		return attempt{a.GetTaskRunExternalId(), a.GetDurableTaskInvocationCount() - 1}
	}
	return attempt{a.GetTaskRunExternalId(), a.GetRetryCount()}
}

// stepOutcome is the effect of a step on the function of a durable task.
type stepOutcome uint8

const (
	stepDone    stepOutcome = iota // the function continues
	stepFailed                     // the function fails, and the worker reports this
	attemptOver                    // the task has left its worker, or a later attempt has begun; the worker reports nothing
)

// position identifies a step within its task.
type position struct{ branch, node int64 }

func (p position) String() string { return fmt.Sprintf("%d/%d", p.branch, p.node) }

// stepClient connects the function of a durable task to the cluster.
type stepClient interface {
	// send sends a step or the value of a memo, and waits for the answer. memo is the stored value of a memo, or nil.
	send(step *limpetv1.Command) (at position, memo []byte, outcome stepOutcome)
	// await waits for the results of steps, and records them. It may evict the task instead.
	await(open []position) stepOutcome
}

// runDurableFunction runs the function of a durable task. Its steps are random, but always the same for a task run, as if
// they were the code of a program. The function takes one or two steps, waits for their results, and repeats this.
func (b *execution) runDurableFunction() (outcome stepOutcome) {
	h := fnv.New64a()
	_, _ = h.Write([]byte(b.key.task))
	code := rand.New(rand.NewPCG(h.Sum64(), 1)) //nolint:gosec // must be the same for each attempt
	f, _ := taskOf(b.action)
	var c stepClient = directSteps{b}
	if b.sdk != nil {
		inbox, ok := b.openInbox()
		if !ok {
			return attemptOver
		}
		s := &streamedSteps{execution: b, inbox: inbox, answered: map[position]bool{}, isWait: map[position]bool{}, results: map[position]string{}}
		defer func() { b.world.background.Go(func() { s.finish(outcome) }) }()
		if f.name == parallelFlow || f.name == approvalFlow {
			return s.runParallelFunction(code, f.name == approvalFlow)
		}
		c = s
	}
	if code.IntN(4) == 0 {
		return b.runMessageLoop(c, code)
	}
	for range 2 + code.IntN(2) {
		var open []position
		for range 1 + code.IntN(2) {
			step := drawStep(code)
			if f.declaresKey && step.GetAddChildren() != nil {
				b.chooseKeyOfChild(step.GetAddChildren().GetRuns()[0], code)
			}
			at, memo, outcome := c.send(step)
			if outcome != stepDone {
				return outcome
			}
			b.recordStep(history.StepAnswered, at, "")
			if step.GetAddMemo() == nil {
				open = append(open, at)
			} else if outcome := b.useMemo(c, at, memo); outcome != stepDone {
				return outcome
			}
		}
		if outcome := c.await(open); outcome != stepDone {
			return outcome
		}
	}
	return stepDone
}

// drawStep returns a sleep, a wait for an event with a time limit, a memo or a child run.
func drawStep(code *rand.Rand) *limpetv1.Command {
	sleep := func(d time.Duration) *limpetv1.StepCondition {
		return &limpetv1.StepCondition{Key: "sleep", Group: "g", Sleep: int64(d), SleepText: d.String()}
	}
	wait := func(all ...*limpetv1.StepCondition) *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{Conditions: all}}}
	}
	switch code.IntN(4) {
	case 0:
		return wait(sleep(time.Duration(200+code.IntN(2500)) * time.Millisecond))
	case 1:
		event := &limpetv1.StepCondition{Key: "go", Group: "g", EventKey: "go"}
		if code.IntN(2) == 0 {
			event.Expression = stepExpression
		}
		if code.IntN(2) == 0 {
			event.EventScope, event.Since = eventScope, time.Now().Add(-time.Second).UnixNano()
		}
		return wait(sleep(2*time.Second), event)
	case 2:
		return &limpetv1.Command{Kind: &limpetv1.Command_AddMemo{AddMemo: &limpetv1.AddMemo{Key: []byte{byte(code.IntN(9))}}}}
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{Runs: []*limpetv1.RunSpec{{
		Workflow: []string{"plain", "soft-one"}[code.IntN(2)], Input: []byte("{}"), ChildIndex: code.Int32(),
	}}}}}
}

// useMemo records the value of a memo. If no value is stored, the function computes one and uses it, like the SDKs.
func (b *execution) useMemo(c stepClient, at position, value []byte) stepOutcome {
	if value == nil {
		value = fmt.Appendf(nil, "%q", b.world.uuid())
		set := &limpetv1.SetMemo{Branch: at.branch, Node: at.node, Value: value}
		if _, _, outcome := c.send(&limpetv1.Command{Kind: &limpetv1.Command_SetMemo{SetMemo: set}}); outcome != stepDone {
			return outcome
		}
	}
	b.recordStep(history.StepTaken, at, string(value))
	return stepDone
}

func (b *execution) recordStep(kind history.Kind, at position, result string) {
	e := b.event(kind)
	e.Call, e.Output = at.String(), result
	b.world.recorder.Add(e)
}

// recordAnswer records an answer that is neither the position of a step nor its result.
func (b *execution) recordAnswer(kind history.Kind, detail string) {
	e := b.event(kind)
	e.Detail = detail
	b.world.recorder.Add(e)
}

// wantsEviction reports whether a task that has waited since began leaves its worker now, and records the request. A
// worker that stops evicts all waiting tasks.
func (b *execution) wantsEviction(began time.Time) bool {
	if !b.isStopping() && (time.Since(began) <= evictAfter || !b.world.chance(0.2)) {
		return false
	}
	b.world.recorder.Add(b.event(history.EvictionRequested))
	return true
}

func evictCommand(endedSteps int64) *limpetv1.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_EvictTask{EvictTask: &limpetv1.EvictTask{EndedSteps: endedSteps, Reason: "it waits"}}}
}

// directSteps takes the steps of a worker without an SDK. It sends each command to a random node, and reads the results
// from the states of random nodes.
type directSteps struct{ *execution }

func (b directSteps) await(open []position) stepOutcome {
	for began := time.Now(); len(open) > 0; {
		if sleep(b.ctx, stepPollInterval) != nil || !b.waitThawed() {
			return attemptOver
		}
		v, ok := b.readState()
		if !ok {
			continue
		}
		id := state.TaskRunID(b.key.task)
		if t, ok := v.TaskRun(id); ok && t.Attempt > b.key.number {
			return attemptOver
		}
		isBehind := false
		open = slices.DeleteFunc(open, func(at position) bool {
			x, ok := v.DurableStep(id, at.branch, at.node)
			isBehind = isBehind || !ok || x.Attempt != b.key.number
			// A node that is behind can still have a withdrawn step at this position.
			if ok = ok && x.State != state.StepOpen && x.State != state.StepWithdrawn && x.Attempt == b.key.number; ok {
				b.recordStep(history.StepTaken, at, describeResult(x))
			}
			return ok
		})
		// The request says how many results the task has received. A node that hasn't seen this attempt repeat a step counts
		// its result, although the task has not taken it.
		if l, ok := v.DurableLog(id); ok && len(open) > 0 && !isBehind && b.wantsEviction(began) {
			b.evict(l.Ended)
			return attemptOver
		}
	}
	return stepDone
}

// evict takes the task away from its worker. Some attempts send another command later, when the next attempt may have
// begun: they repeat the request as if they had missed the answer, or take a step as if their code ignored the eviction.
func (b directSteps) evict(endedSteps int64) {
	switch _, _, outcome := b.send(evictCommand(endedSteps)); {
	case outcome != stepDone: // the attempt may still be the current one, and then another step would be accepted
	case b.world.chance(0.5) || sleep(b.workerProcess.ctx, b.world.drawDurationBetween(0, 4*time.Second)) != nil:
	case b.world.chance(0.5):
		b.send(evictCommand(endedSteps))
	default:
		if at, _, outcome := b.send(&limpetv1.Command{Kind: &limpetv1.Command_AddMemo{AddMemo: &limpetv1.AddMemo{}}}); outcome == stepDone {
			b.recordStep(history.StepAnswered, at, "")
		}
	}
}

// readState returns the state of a random node.
func (b directSteps) readState() (v state.View, ok bool) {
	ctx, cancel := context.WithTimeout(b.ctx, 2*time.Second)
	defer cancel()
	got := make(chan state.View, 1)
	if b.world.call(ctx, b.host, b.world.anyNode(), func(_ context.Context, p *nodeProcess) error {
		got <- p.node.View()
		return nil
	}) != nil {
		return v, false
	}
	return <-got, true
}

// send repeats the command at random nodes until one of them answers. It continues after the attempt was cancelled,
// like a message that is already on its way.
func (b directSteps) send(step *limpetv1.Command) (position, []byte, stepOutcome) {
	b.addAttempt(step)
	id := []byte(b.world.uuid())
	for b.waitThawed() {
		var at position
		var memo []byte
		ctx, cancel := context.WithTimeout(b.workerProcess.ctx, 4*time.Second)
		err := b.world.call(ctx, b.host, b.world.anyNode(), func(ctx context.Context, p *nodeProcess) error {
			res, err := p.node.Propose(ctx, &limpetv1.Command{Kind: step.GetKind(), RequestId: id})
			switch {
			case err != nil:
				return err
			case res.Refusal != nil:
				return res.Refusal
			case len(res.IDs) >= 2:
				_, _ = fmt.Sscan(res.IDs[0]+" "+res.IDs[1], &at.branch, &at.node) // the state machine has written the numbers
			}
			if x, ok := p.node.View().DurableStep(state.TaskRunID(b.key.task), at.branch, at.node); ok && x.Kind == state.StepMemo && x.State == state.StepDone {
				memo = x.Results[0].Data
			}
			return nil
		})
		cancel()
		var no *fsm.Refusal
		switch {
		case err == nil:
			return at, memo, stepDone
		case errors.As(err, &no) && fsm.IsChangedStep(no):
			b.recordAnswer(history.StepRefused, no.Error())
			return position{}, nil, stepFailed
		case errors.As(err, &no) && no.Code != fsm.CodeBusy && no.Code != fsm.CodeExhausted:
			return position{}, nil, attemptOver
		}
		_ = sleep(b.workerProcess.ctx, b.world.drawDurationBetween(50*time.Millisecond, 300*time.Millisecond))
	}
	return position{}, nil, attemptOver
}

// addAttempt adds the tenant, the task run and the attempt to a command for a step.
func (b *execution) addAttempt(step *limpetv1.Command) {
	task, attempt := b.key.task, b.key.number
	switch k := step.GetKind().(type) {
	case *limpetv1.Command_AddWait:
		k.AddWait.TenantId, k.AddWait.TaskRunId, k.AddWait.Attempt = b.tenant, task, attempt
	case *limpetv1.Command_AddMemo:
		k.AddMemo.TenantId, k.AddMemo.TaskRunId, k.AddMemo.Attempt = b.tenant, task, attempt
	case *limpetv1.Command_SetMemo:
		k.SetMemo.TenantId, k.SetMemo.TaskRunId, k.SetMemo.Attempt = b.tenant, task, attempt
	case *limpetv1.Command_EvictTask:
		k.EvictTask.TenantId, k.EvictTask.TaskRunId, k.EvictTask.Attempt = b.tenant, task, attempt
	case *limpetv1.Command_AddChildren:
		k.AddChildren.TenantId, k.AddChildren.TaskRunId, k.AddChildren.Attempt = b.tenant, task, attempt
		for _, r := range k.AddChildren.GetRuns() {
			r.RunId, r.ParentRunId, r.ParentTaskRunId = b.world.uuid(), b.run, task
		}
	}
}

// useDurableTasks starts runs that consist of one durable task, and pushes events for them. An operator restores tasks that
// have left their workers, and runs some tasks again from one of their first steps.
func (w *world) useDurableTasks(host string, specs []*limpetv1.RunSpec) {
	var runs []string
	w.clients.pushMessages(host)
	for _, spec := range specs {
		if run, ok := w.clients.trigger(w.ctx, host, spec); ok {
			runs = append(runs, run)
		}
	}
	for _, run := range runs {
		if sleep(w.ctx, w.drawDurationBetween(200*time.Millisecond, 1500*time.Millisecond)) != nil {
			return
		}
		w.clients.pushEvent(w.ctx, host, "go")
		w.clients.pushMessages(host)
		w.clients.propose(w.ctx, host, history.Event{Op: history.OpRestoreTask, Run: run}, func() *limpetv1.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_RestoreTask{RestoreTask: &limpetv1.RestoreTask{TenantId: tenant, TaskRunId: run, Actor: "sim"}}}
		})
		if node := int64(1 + w.randomIndex(2)); w.chance(0.5) {
			w.clients.propose(w.ctx, host, history.Event{Op: history.OpReplay, Run: run, Step: node}, func() *limpetv1.Command {
				return &limpetv1.Command{Kind: &limpetv1.Command_BranchTask{BranchTask: &limpetv1.BranchTask{TenantId: tenant, TaskRunId: run, Node: node, Actor: "sim"}}}
			})
		}
	}
}
