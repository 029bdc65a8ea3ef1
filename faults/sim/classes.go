package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains a class as the libraries register it, its callers, and the operators who disturb it. The class has the
// keys of stickykeys.go, so a scenario uses only one of the two files.

// shareOfPlansWithClasses is the share of the scenarios without other sticky keys that use the class.
const shareOfPlansWithClasses = 0.25

// Names of the workflows of the class, and of an ordinary task that has its keys.
const (
	sayMethod       = keySpace + ".say"
	relayMethod     = keySpace + ".relay"  // calls another key
	remindMethod    = keySpace + ".remind" // starts a call of its own key
	classFreeFlow   = keySpace + "-free"   // sometimes calls another key
	classCallerFlow = "class-caller"       // waits for a call of its own key
)

// inTurn returns a workflow with one task, whose runs take turns with all other calls of their key.
func inTurn(name string, t task) workflow {
	l := newLimit(1, definition.GroupRoundRobin)
	l.Name, l.TenantScoped, l.Expression = limpetv1.StickyKeyPrefix+keySpace, true, classKeyExpression
	return workflow{name: name, hasKeyInInput: true, limits: []*limpetv1.Concurrency{l}, tasks: []task{t}}
}

// classWorkflows returns the workflows that the operation UseClasses registers.
func classWorkflows() []workflow {
	return []workflow{
		inTurn(sayMethod, task{name: "say", retries: 1, failureRate: 0.25}),
		inTurn(relayMethod, task{name: "relay"}),
		inTurn(remindMethod, task{name: "remind", failureRate: 0.1}),
		inTurn(classCallerFlow, task{name: "only"}),
		{name: classFreeFlow, tasks: []task{{name: "free", retries: 1000, failureRate: 0.1}}},
	}
}

const classKeyExpression = "input.key"

func isMethod(workflow string) bool { return strings.HasPrefix(workflow, keySpace+".") }

// addClasses makes a part of the scenarios use the class, and stop workers with a hand-over.
func (d randomizer) addClasses(p *Plan) {
	if slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Operation == UseStickyKeys }) || !d.chance(shareOfPlansWithClasses) {
		return
	}
	p.ServeClass()
	use := len(p.Steps)
	p.Steps = append(p.Steps, Step{At: time.Second, For: p.Length - 2*time.Second, Operation: UseClasses})
	for range 1 + d.IntN(2) {
		s := Step{At: d.randomDuration(3*time.Second, p.Length-8*time.Second), For: d.randomDuration(0, 2*time.Second), Operation: WorkerHandOver}
		stopsAll, one := d.chance(0.4), d.randomWorker(p)
		for i := range p.Workers {
			if s.Targets = []string{fmt.Sprintf("w%d", i+1)}; stopsAll || s.Targets[0] == one {
				p.Steps = append(p.Steps, s)
			}
		}
	}
	switch {
	case !d.chance(shareOfStoredClasses):
	case p.Seed/16%2 == 1 && (p.OldLevel == 0 || p.OldLevel >= feature.WorkerClasses.Level()): // older builds refuse the workers of a live class
		d.makeClassLive(p)
		p.Steps[use].Operation = UseLiveClass
	default:
		p.StoreClass()
		p.Steps[use].Operation = UseStoredClass
	}
}

// ServeClass adds the class's free workflow and state=memory to the key label of each worker. The options max, idle and age
// stay unchanged.
func (p *Plan) ServeClass() {
	for i := range p.Workers {
		words := slices.DeleteFunc(strings.Fields(p.Workers[i].Keys), func(word string) bool {
			return strings.HasPrefix(word, "free=") || strings.HasPrefix(word, "state=")
		})
		p.Workers[i].Keys = strings.Join(append(words, "free="+classFreeFlow, "state=memory"), " ")
	}
}

// useClasses registers the class, and calls it for the given time.
func (w *world) useClasses(host string, length time.Duration) {
	end := time.Now().Add(length)
	if w.registerClassBy(end, func() bool { return w.registerWorkflows(host, classWorkflows()) }) {
		w.callClass(host, end)
	}
}

// registerClassBy waits until the cluster has the rules for classes, and calls register until it succeeds. It returns false if
// that hasn't happened by the time end.
func (w *world) registerClassBy(end time.Time, register func() bool) bool {
	for !w.observer.latest().view.Has(feature.OwnCallsInOrder) || !register() {
		if time.Now().After(end) || sleep(w.ctx, time.Second) != nil {
			return false
		}
	}
	return true
}

// callClass calls the class until the time end, while an operator changes runs and workflows.
func (w *world) callClass(host string, end time.Time) {
	for time.Now().Before(end) {
		key := w.randomStickyKey()
		for range 1 + w.randomIndex(3) {
			w.background.Go(func() { w.callRepeatedly(host, key) })
		}
		if w.chance(0.5) {
			w.background.Go(func() { w.disturbClass(host) })
		}
		if sleep(w.ctx, w.drawDurationBetween(0, 2*time.Second)) != nil {
			return
		}
	}
}

// classInput is the input of a call. Once is its idempotency key, which the libraries don't put there.
type classInput struct {
	Call string `json:"call,omitempty"`
	Key  string `json:"key"`
	Once string `json:"once,omitempty"`
	// Caller is the key that callBackMethod calls, and Timer the ID of the timer that calls ringMethod.
	Caller string `json:"caller,omitempty"`
	Timer  string `json:"input,omitempty"`
}

// callerKeyTTL is longer than any scenario.
const callerKeyTTL = time.Hour

// callRepeatedly calls a random method with an idempotency key. It repeats the call as a new request, like an HTTP client that
// has got no answer. All answers must name the same run.
func (w *world) callRepeatedly(host, key string) {
	flows := []string{sayMethod, sayMethod, relayMethod, relayMethod, remindMethod, remindMethod, classCallerFlow}
	flow, once, first := flows[w.randomIndex(len(flows))], w.uuid(), ""
	for range 3 {
		spec := &limpetv1.RunSpec{Workflow: flow, CallerKey: "call/" + once, CallerKeyTtl: int64(callerKeyTTL)}
		run := w.startCall(w.ctx, host, spec, classInput{Key: key, Once: once})
		if first != "" && run != "" && run != first && !w.plan.restoresBackup() {
			w.fail("a repeated call with the idempotency key %s was answered with the runs %s and %s", once, first, run)
		}
		if run != "" {
			first = run
		}
		if run != "" && w.plan.storesClass() && w.chance(0.3) {
			w.clients.subscribe(host, run)
		}
		if isSatisfied := run != "" && w.chance(0.6); isSatisfied || sleep(w.ctx, w.drawDurationBetween(0, 2*time.Second)) != nil {
			return
		}
	}
}

// startCall triggers a run with the key in its input. It returns the run, also if an earlier call has started it, or "".
func (w *world) startCall(ctx context.Context, host string, spec *limpetv1.RunSpec, in classInput) string {
	in.Call = w.uuid()
	input, err := json.Marshal(in)
	if err != nil {
		w.fail("%v", err)
	}
	e := history.Event{Op: history.OpTrigger, Task: spec.GetWorkflow(), Call: in.Call, Parent: spec.GetParentRunId()}
	metadata := map[string]string{keySpace: in.Key}
	if in.Key == releasedKey {
		metadata[limpetv1.MetadataRelease] = "true"
	}
	res, _ := w.clients.propose(ctx, host, e, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{
			RunId: w.uuid(), Workflow: spec.GetWorkflow(), Input: input, Metadata: w.encodeMetadata(metadata),
			CallerKey: spec.GetCallerKey(), CallerKeyTtl: spec.GetCallerKeyTtl(), ParentRunId: spec.GetParentRunId(), ParentTaskRunId: spec.GetParentTaskRunId(),
		}}}}}
	})
	if len(res.IDs) == 0 {
		return ""
	}
	return res.IDs[0]
}

// disturbClass makes a random call of an operator. Only a cancellation with DiscardState may end a free run.
func (w *world) disturbClass(host string) {
	view := w.observer.latest().view
	runsWhere := func(matches func(*state.Run) bool) (ids []string) {
		for r := range view.Runs(false) {
			if r.Sticky != nil && matches(r) {
				ids = append(ids, string(r.ID))
			}
		}
		return ids
	}
	cancel := func(e history.Event, ids []string) {
		w.clients.propose(w.ctx, host, e, func() *limpetv1.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: tenant, Ids: ids, DiscardState: e.Op == history.OpDiscardState}}}
		})
	}
	switch n := w.randomIndex(12); {
	case n < 3:
		w.releaseStickyKey(host, w.keyToRelease())
	case n < 6:
		if failed := runsWhere(func(r *state.Run) bool { return r.Status == state.Failed || r.Status == state.Cancelled }); len(failed) > 0 {
			w.clients.retryRun(w.ctx, host, failed[w.randomIndex(len(failed))])
		}
	case n < 9: // like a program that cancels all runs of a list
		isAll := w.chance(0.3)
		cancel(history.Event{Op: history.OpCancelTasks}, runsWhere(func(r *state.Run) bool { return !r.Status.Final() && (isAll || r.FreesKey()) }))
	case n < 10:
		w.proposeForOperator(host, history.OpPauseWorkflow, &limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{
			TenantId: tenant, Workflow: classFreeFlow, Paused: w.chance(0.7), QueueTtl: new(int64(time.Second)), Actor: "sim",
		}}})
	case n < 11:
		// Only a worker's label makes it a free workflow, and SDKs can register that label only after the class.
		if view.UsageOf(tenant).Workers == 0 {
			return
		}
		if run := w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: classFreeFlow}, classInput{}); run != "" {
			w.fail("a client has started the run %s of the free workflow", run)
		}
	default:
		if free := runsWhere(func(r *state.Run) bool { return r.FreesKey() && !r.Status.Final() }); len(free) > 0 {
			cancel(history.Event{Op: history.OpDiscardState, Run: free[0]}, free[:1])
		}
	}
}

// callPatience is how long a task waits for a call. Keys can call each other, and nothing here breaks such a circle.
const callPatience = 8 * time.Second

// runClassCode does what the code of a task in classWorkflows does after its work.
func (b *execution) runClassCode(f workflow) {
	w, own := b.world, b.metadata()[keySpace]
	key, waits := w.randomStickyKey(), w.chance(0.8)
	switch {
	case f.name == sayMethod && b.key.number > 0 && b.sdk == nil: // the last attempt may have failed in its save
		b.renewFence()
		return
	case f.name == remindMethod:
		key, waits = own, false
	case f.name == callBackMethod:
		key, waits = b.input().Caller, false
	case f.name == classCallerFlow:
		key = own
	case f.name == relayMethod, f.name == peekMethod && w.chance(0.2):
		waits = waits && key != own
	case f.name == classFreeFlow && !w.plan.hasProbes() && w.chance(0.2): // its wait for room would delay the probes
		freed, _ := b.freedKey()
		waits = waits && freed != keySpace+"/"+key
	default:
		return
	}
	flow := []string{sayMethod, sayMethod, sayMethod, remindMethod}[w.randomIndex(4)]
	in := classInput{Key: key}
	if b.plan.StoresClass && f.name == relayMethod && w.chance(0.5) {
		flow, in.Caller = callBackMethod, own
	}
	if b.class != nil && w.chance(0.3) {
		flow = []string{peekMethod, peekMethod, watchMethod, onceMethod}[w.randomIndex(4)]
	}
	run := w.startCall(b.ctx, b.host, &limpetv1.RunSpec{Workflow: flow, ParentRunId: b.run, ParentTaskRunId: b.key.task}, in)
	if run == "" || !waits {
		_ = sleep(b.ctx, w.drawDurationBetween(0, 300*time.Millisecond))
		return
	}
	ctx, cancel := context.WithTimeout(b.ctx, callPatience)
	defer cancel()
	_ = w.clients.waitForResult(ctx, b.host, run)
}

// renewFence requests a new fence for the task's key, and records the answer for the checker of I29.
func (b *execution) renewFence() {
	old := b.beginEvent()
	res, ok := b.world.clients.propose(b.ctx, b.host, history.Event{Op: history.OpRenewFence}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_RenewFence{RenewFence: &limpetv1.RenewFence{
			TenantId: b.tenant, TaskRunId: b.key.task, Fence: old.Fence, Incarnation: b.name,
		}}}
	})
	if ok {
		e := old
		e.Kind, e.Order = history.FenceReceived, old.Fence
		e.Fence, _ = strconv.ParseInt(res.IDs[0], 10, 64) // the checker of I29 reports a 0
		b.world.recorder.Add(e)
	}
}
