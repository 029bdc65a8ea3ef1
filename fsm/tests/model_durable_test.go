package fsm_test

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// modelLog contains the steps of a durable task. In the model, every task can take such steps.
type modelLog struct {
	steps    []*modelDurableStep // of all branches, in the order of their creation
	path     []*modelDurableStep // those of the current branch, by position
	branches int
	attempt  int32 // the attempt that took the latest step, or was evicted last
	ended    int   // number of waits and child runs that have ended
	evicted  int32 // number of the latest evicted attempt; -2 if there is none

	overlapped    bool       // a step has ended during the attempt while another one was open
	replayed      bool       // the task was replayed after its end, and has had no new step or eviction since
	waitingLosses int32      // workers that were lost while the task waited, since its latest progress
	hold          cause.Code // the hold of the latest eviction; empty for none
	holds, checks int        // evictions in a row with this hold, and pauses since then that ended without a ready worker
}

// modelDurableStep is a wait, a child run, or a memo of a durable task. Each wait has one condition.
type modelDurableStep struct {
	kind         state.StepKind
	branch, node int
	state        state.StepState
	refusal      fsm.Code // CodeNone unless the step has failed before it began
	attempt      int32    // the latest attempt that took the step; -1 if the step is withdrawn
	order        int      // the position among the ended waits and child runs, from 1; 0 for other steps
	known        int      // how many results the task can have had when it first took the step
	sleep        time.Duration
	at           state.Instant // the end of the sleep
	event, scope string
	flow         string // the workflow of the child run
	child        *modelRun
	memo         string
	failedChild  *modelRun // of a withdrawn step
}

// asksForSame reports whether two steps ask for the same.
func (x *modelDurableStep) asksForSame(o *modelDurableStep) bool { return x.request() == o.request() }

// request returns a step with only those fields of x that a worker sends.
func (x *modelDurableStep) request() modelDurableStep {
	return modelDurableStep{kind: x.kind, sleep: x.sleep, event: x.event, scope: x.scope, flow: x.flow, memo: x.memo}
}

func (x *modelDurableStep) isAwaitable() bool {
	return x.state == state.StepOpen && x.kind != state.StepMemo
}

// untakenSteps returns the steps of the current branch that the current attempt has not taken, also withdrawn ones.
func (t *modelTask) untakenSteps() []*modelDurableStep {
	if t.log == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(t.log.path), func(x *modelDurableStep) bool { return x.attempt == t.attempt })
}

// nextStepToRepeat returns the first step that the current attempt must still repeat, or nil.
func (t *modelTask) nextStepToRepeat() *modelDurableStep {
	return find(t.untakenSteps(), func(x *modelDurableStep) bool { return x.state != state.StepWithdrawn })
}

// awaitsStep reports whether the current attempt has taken a wait or a child run that is still open.
func (t *modelTask) awaitsStep() bool {
	return t.log != nil && slices.ContainsFunc(t.log.path, func(x *modelDurableStep) bool { return x.isAwaitable() && x.attempt == t.attempt })
}

// useLog returns the log of a task. It begins a log if the task has none.
func (t *modelTask) useLog() *modelLog {
	if t.log == nil {
		t.log = &modelLog{branches: 1, evicted: -2}
	}
	if t.log.attempt != t.attempt {
		t.log.attempt, t.log.overlapped = t.attempt, false
	}
	return t.log
}

// followDurableTask plays several commands for one task run. Independent commands would rarely lead to a task with many
// steps, attempts and holds.
func (m *model) followDurableTask() {
	t := pick(m, m.tasks((*modelTask).isHeld), "task run")
	if t == nil {
		return
	}
	for range 16 {
		what := rapid.SampledFrom([]string{"step", "evict", "step", "child", "step", "fail", "worker", "sleep", "step", "complete"}).Draw(m.rt, "what")
		switch {
		case m.run(t.run.id) != t.run:
			return
		case t.status.Final():
			m.replay([]string{t.id}, " "+t.name())
		case what == "child":
			m.endRandomChild(t)
		case what == "worker":
			m.disturbWorker(t.worker)
		case t.status == state.Evicted && what == "step":
			m.restoreTask(t)
		case !t.isHeld() && t.worker.lease != state.LeaseLive:
			m.disturbWorker(t.worker)
		case what == "sleep", !t.isHeld():
			m.sleepRandomTime()
		case what == "step":
			m.takeStep(t)
		case what == "evict":
			m.evictTask(t)
		case what == "fail":
			m.report(t, rapid.SampledFrom([]string{"failed", "failed for good"}).Draw(m.rt, "report"), t.attempt)
		default:
			m.report(t, "completed", t.attempt)
		}
	}
}

// loseWorkerOfEvictedParent lets a task of a HARD run start a child run on its worker, evicts the task, and ends the lease
// of the worker.
func (m *model) loseWorkerOfEvictedParent() {
	t := pick(m, m.tasks(func(t *modelTask) bool { return t.isHeld() && t.run.isHard() && t.log == nil }), "parent")
	if t == nil || m.createdRuns >= manyModelRuns {
		return
	}
	child := m.drawSpec()
	child.flow, child.parent, child.key, child.desiredWorkerID, child.wishes = t.run.version.flow, t, "a", t.worker.id, nil
	c := &limpetv1.AddChildren{TenantId: testTenant, TaskRunId: t.id, Attempt: t.attempt, Runs: []*limpetv1.RunSpec{child.proto()}}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: c}}, func() modelAnswer {
		return m.applyStep(t, &modelDurableStep{kind: state.StepChild, flow: child.flow.name}, c.GetAttempt(), child)
	}, "%s takes a step: %s", t.name(), child.text(m))
	m.evictTask(t)
	m.loseLeaseOf(t.worker)
}

// endRandomChild ends a task run of one of the child runs of t.
func (m *model) endRandomChild(t *modelTask) {
	if c := pick(m, m.tasks(func(c *modelTask) bool { return c.run.parent == t && c.isHeld() }), "child"); c != nil {
		m.report(c, rapid.SampledFrom([]string{"failed for good", "completed"}).Draw(m.rt, "report"), c.attempt)
	}
}

// disturbWorker ends the lease of a worker, connects it again, or changes its mode.
func (m *model) disturbWorker(w *modelWorker) {
	switch {
	case w.removed:
	case w.lease != state.LeaseLive:
		m.attach(w, "node-1", true)
	case m.oneIn(2, "mode"):
		m.changeModeOf(w)
	default:
		m.loseLeaseOf(w)
	}
}

func (m *model) takeRandomStep() { m.takeStep(m.pickTask()) }

// takeStep lets a durable task take a step. In most cases, this is one of the steps that an earlier attempt took. t can be
// nil.
func (m *model) takeStep(t *modelTask) {
	if t == nil || m.createdRuns >= manyModelRuns {
		return
	}
	x := &modelDurableStep{kind: state.StepKind(m.draw(1, 3, "kind"))}
	child := m.drawSpec()
	child.parent, child.key, child.desiredWorkerID = t, rapid.SampledFrom([]string{"a", "b"}).Draw(m.rt, "key"), ""
	switch {
	case x.kind == state.StepMemo:
		x.memo = rapid.SampledFrom([]string{"m", "n"}).Draw(m.rt, "memo")
	case x.kind == state.StepWait && m.oneIn(2, "event"):
		x.event, x.scope = rapid.SampledFrom([]string{"go", "stop"}).Draw(m.rt, "event"), rapid.SampledFrom([]string{"", "s1"}).Draw(m.rt, "scope")
	case x.kind == state.StepWait:
		x.sleep = time.Duration(m.draw(0, 9, "seconds")) * time.Second
	}
	if old := pick(m, t.untakenSteps(), "stored step"); old != nil && !m.oneIn(8, "another step") {
		x = new(old.request())
		if x.event != "" && m.oneIn(8, "another scope") {
			x.scope = "s2"
		}
		if x.kind == state.StepChild {
			child.flow = find(m.flows, func(f *modelWorkflow) bool { return f.name == x.flow })
		}
	}
	var lastResult *int64
	if t.log != nil {
		x.known = t.log.ended
	}
	if x.kind == state.StepChild {
		x.flow = child.flow.name
		if t.run.isHard() && !m.oneIn(3, "on any worker") {
			child.desiredWorkerID = t.run.pin.worker.id
		}
		if x.known > 0 && m.oneIn(3, "lacks results") {
			x.known = m.draw(0, x.known-1, "results")
			lastResult = new(int64(x.known))
		}
		if !child.flow.known && !m.oneIn(3, "not deployed") {
			m.registerModelVersion(child.flow.versions[0])
		}
	}
	attempt := t.attempt
	if m.oneIn(12, "another attempt") {
		attempt--
	}
	c := &limpetv1.Command{}
	switch x.kind {
	case state.StepWait:
		cond := &limpetv1.StepCondition{Key: "k", Group: "g", Sleep: int64(x.sleep), SleepText: x.sleep.String(), EventKey: x.event, EventScope: x.scope}
		if x.event != "" {
			cond.SleepText = ""
		}
		c.Kind = &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{TenantId: testTenant, TaskRunId: t.id, Attempt: attempt, Conditions: []*limpetv1.StepCondition{cond}}}
	case state.StepChild:
		c.Kind = &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{TenantId: testTenant, TaskRunId: t.id, Attempt: attempt, Runs: []*limpetv1.RunSpec{child.proto()}, LastResult: lastResult}}
	case state.StepMemo, state.StepOfMethod:
		c.Kind = &limpetv1.Command_AddMemo{AddMemo: &limpetv1.AddMemo{TenantId: testTenant, TaskRunId: t.id, Attempt: attempt, Key: []byte(x.memo)}}
	}
	m.applyAndCompare(c, func() modelAnswer { return m.applyStep(t, x, attempt, child) },
		"%s, attempt %d, takes a step after %d results: sleep=%s event=%q scope=%q memo=%q %s", t.name(), attempt, x.known, x.sleep, x.event, x.scope, x.memo, child.text(m))
}

// refuseStep returns CodeNone if the attempt may take steps, and otherwise the code of the refusal.
func (m *model) refuseStep(t *modelTask, attempt int32) fsm.Code {
	switch {
	case m.run(t.run.id) != t.run:
		return fsm.CodeNotFound
	case !t.isHeld() || t.attempt != attempt:
		return fsm.CodeStale
	}
	return fsm.CodeNone
}

func (m *model) applyStep(t *modelTask, x *modelDurableStep, attempt int32, child modelSpec) modelAnswer {
	if no := m.refuseStep(t, attempt); no != fsm.CodeNone {
		return refusedAnswer(no)
	}
	// A request gets the first untaken step that asks for the same, or else the first untaken position if that is empty.
	untaken := t.untakenSteps()
	old := find(untaken, x.asksForSame)
	if old == nil && len(untaken) > 0 {
		if old = untaken[0]; old.state != state.StepWithdrawn {
			return refusedAnswer(fsm.CodeConflict)
		}
	}
	isNew := old == nil || old.state == state.StepWithdrawn
	if isNew && old != nil && old.asksForSame(x) && old.failedChild != nil && m.run(old.failedChild.id) == old.failedChild &&
		(!old.failedChild.ended || old.failedChild.status() == state.Completed) {
		x.child = old.failedChild // a user has replayed it
		if key := child.flow.id + "/" + child.key; t.children[key] == nil {
			t.children[key] = x.child
		}
	} else if isNew && x.kind == state.StepChild {
		limit := m.settings.maxLiveRuns
		if t.log == nil || !slices.ContainsFunc(t.log.steps, func(o *modelDurableStep) bool { return o.child != nil && o.isAwaitable() }) {
			m.settings.maxLiveRuns += limit/10 + 1 // the reserve for a task without an unfinished child run
			for a := t.run.parent; a != nil && m.run(a.run.id) == a.run; a = a.run.parent {
				m.settings.maxLiveRuns++
			}
		}
		x.refusal = m.startAll([]modelSpec{child}).code
		if m.settings.maxLiveRuns = limit; x.refusal == fsm.CodeExhausted {
			return refusedAnswer(x.refusal) // a lack of room passes, so it isn't stored
		}
		if x.refusal == fsm.CodeNone {
			x.child = t.children[child.flow.id+"/"+child.key]
		} else {
			x.state = state.StepFailed
			m.answerCounts["step with a stored refusal"]++
		}
	}
	if t.status == state.Assigned {
		m.startAttempt(t)
	}
	t.useLog()
	if isNew {
		x = m.addStep(t, x, old)
	} else {
		x, old.attempt = old, attempt
		if old != untaken[0] {
			m.answerCounts["step in another order"]++
		}
	}
	ids := []string{fmt.Sprint(x.branch), fmt.Sprint(x.node)}
	if x.child != nil {
		ids = append(ids, x.child.id)
	}
	return acceptedAnswer(ids...)
}

// addStep stores the new step x, and returns the stored step. withdrawn is the step that x replaces, or nil.
func (m *model) addStep(t *modelTask, x, withdrawn *modelDurableStep) *modelDurableStep {
	l := t.log
	earlier := find(l.steps, func(o *modelDurableStep) bool { return o.child != nil && o.child == x.child })
	x.attempt, x.at = t.attempt, m.now.Add(x.sleep)
	if withdrawn == nil {
		x.branch, x.node = l.branches, len(l.path)+1
		l.steps, l.path = append(l.steps, x), append(l.path, x)
	} else {
		x.branch, x.node = withdrawn.branch, withdrawn.node
		*withdrawn, x = *x, withdrawn
		m.answerCounts["step that replaces a withdrawn one"]++
	}
	if x.refusal == fsm.CodeNone { // the task has made progress
		l.hold, l.replayed, l.waitingLosses, t.requeues = "", false, 0, 0
	}
	switch {
	case x.kind == state.StepWait && x.event == "" && x.sleep == 0:
		m.endStep(t, x, state.StepDone)
	case x.child != nil && m.run(x.child.id) == x.child && x.child.ended:
		m.endStep(t, x, x.child.stepState())
	case x.child != nil && m.run(x.child.id) != x.child && earlier != nil: // only an earlier step has the result of the removed run
		m.endStep(t, x, earlier.state)
	case x.child != nil && m.run(x.child.id) != x.child:
		m.endStep(t, x, state.StepFailed)
	}
	return x
}

// isOnEmptyBranch reports whether the task has begun a new branch, and has taken no step on it.
func (l *modelLog) isOnEmptyBranch() bool {
	return l.branches > 1 && !slices.ContainsFunc(l.path, func(x *modelDurableStep) bool { return x.branch == l.branches })
}

// lastFailures returns the steps of a path on whose failure no other step can depend: refused steps without a later accepted
// step, and failed steps whose result no step has followed.
func lastFailures(path []*modelDurableStep) []*modelDurableStep {
	return slices.DeleteFunc(slices.Clone(path), func(x *modelDurableStep) bool {
		return x.state != state.StepFailed || slices.ContainsFunc(path, func(o *modelDurableStep) bool {
			if x.refusal != fsm.CodeNone {
				return o.state != state.StepWithdrawn && o.refusal == fsm.CodeNone && o.node > x.node
			}
			return o.state != state.StepWithdrawn && o.known >= x.order
		})
	})
}

// withdrawLastFailures lets the next attempt take the last failed steps anew. A retry does this only for refused steps.
func (t *modelTask) withdrawLastFailures(isRetry bool) {
	for _, x := range lastFailures(t.log.path) {
		if isRetry && x.refusal == fsm.CodeNone {
			continue
		}
		maps.DeleteFunc(t.children, func(_ string, r *modelRun) bool { return r == x.child })
		x.failedChild = x.child
		x.state, x.attempt, x.refusal, x.order, x.child = state.StepWithdrawn, -1, fsm.CodeNone, 0, nil
	}
}

// stepState returns the state of a step whose child run has ended.
func (r *modelRun) stepState() state.StepState {
	if r.status() == state.Completed {
		return state.StepDone
	}
	return state.StepFailed
}

// endStep ends a wait or a child run. If the task has left its worker to wait for the step, it is queued again. Of all holds,
// only the one of an interrupted task ends with a step.
func (m *model) endStep(t *modelTask, x *modelDurableStep, as state.StepState) {
	l := t.log
	l.ended++
	x.state, x.order = as, l.ended
	if x.attempt != l.attempt || !slices.Contains(l.path, x) {
		return
	}
	if l.hold == cause.StepsInterrupted {
		l.hold = ""
	}
	if t.isHeld() && t.attempt == l.attempt && slices.ContainsFunc(l.steps, (*modelDurableStep).isAwaitable) {
		l.overlapped = true
	}
	if t.status == state.Evicted && l.hold == "" {
		m.queueTask(t)
	}
}

// eachOpenStep visits the open waits and child runs of all tasks.
func (m *model) eachOpenStep(visit func(t *modelTask, x *modelDurableStep)) {
	for _, t := range m.tasks(func(t *modelTask) bool { return t.log != nil }) {
		for _, x := range t.log.steps {
			if x.isAwaitable() {
				visit(t, x)
			}
		}
	}
}

// endStepsOf ends the steps that wait for a run.
func (m *model) endStepsOf(r *modelRun) {
	m.eachOpenStep(func(t *modelTask, x *modelDurableStep) {
		if x.child == r {
			m.endStep(t, x, r.stepState())
		}
	})
}

// rememberRandomValue sends the value of a memo.
func (m *model) rememberRandomValue() {
	t := m.pickTask()
	if t == nil {
		return
	}
	attempt := t.attempt - int32(m.draw(0, 1, "earlier"))
	c := &limpetv1.SetMemo{TenantId: testTenant, TaskRunId: t.id, Attempt: attempt, Branch: 1, Node: 1, Value: []byte("1")}
	var x *modelDurableStep
	if t.log != nil {
		if x = pick(m, t.log.steps, "step"); x != nil {
			c.Branch, c.Node = int64(x.branch), int64(x.node)
		}
	}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_SetMemo{SetMemo: c}}, func() modelAnswer {
		switch {
		case m.run(t.run.id) != t.run, x == nil, x.kind != state.StepMemo:
			return refusedAnswer(fsm.CodeNotFound)
		case x.state == state.StepDone:
			return repeatedAnswer()
		case x.attempt != attempt: // a later attempt has taken the step too, and computes its own value
			return refusedAnswer(fsm.CodeStale)
		}
		if t.isHeld() {
			t.useLog()
		}
		x.state = state.StepDone
		return acceptedAnswer()
	}, "%s, attempt %d, remembers the value of step %d/%d", t.name(), attempt, c.GetBranch(), c.GetNode())
}

func (m *model) evictRandomTask() { m.evictTask(m.pickTask()) }

// evictTask takes a task away from its worker. Sometimes, the node that received the request has not seen the end of the
// latest step, or asks for a hold. t can be nil.
func (m *model) evictTask(t *modelTask) {
	if t == nil {
		return
	}
	attempt, seen, unsure := t.attempt, 0, m.oneIn(8, "unsure")
	if t.log != nil {
		seen = max(0, t.log.ended-m.draw(0, 1, "not seen"))
	}
	if m.oneIn(8, "again") {
		attempt--
	}
	c := &limpetv1.EvictTask{TenantId: testTenant, TaskRunId: t.id, Attempt: attempt, EndedSteps: int64(seen), Unsure: unsure}
	hold := rapid.SampledFrom([]cause.Code{"", "", t.hold(), cause.CodeChanged, "", cause.StepWaitsForRoom}).Draw(m.rt, "hold")
	if hold == cause.CodeChanged || hold == cause.StepWaitsForRoom {
		c.Hold = &limpetv1.Why{Code: string(hold)}
	}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_EvictTask{EvictTask: c}}, func() modelAnswer {
		if m.run(t.run.id) == t.run && t.log != nil && t.log.evicted == attempt && t.attempt > attempt {
			return repeatedAnswer(t.id)
		}
		if no := m.refuseStep(t, attempt); no != fsm.CodeNone {
			return refusedAnswer(no)
		}
		l := t.useLog()
		t.run.started = true
		hasResult := unsure || l.ended > seen || !t.awaitsStep()
		m.evictAttempt(t, t.holdAfterEviction(cause.Code(c.GetHold().GetCode()), hasResult), hasResult || l.overlapped)
		return acceptedAnswer(t.id)
	}, "evict %s, attempt %d, %d steps have ended, unsure=%t hold=%q", t.name(), attempt, seen, unsure, c.GetHold().GetCode())
}

func (m *model) restoreRandomTask() {
	evicted := m.tasks(func(t *modelTask) bool { return t.status == state.Evicted })
	if t := pick(m, evicted, "evicted"); t != nil && !m.oneIn(8, "any") {
		m.restoreTask(t)
	} else if t := m.pickTask(); t != nil {
		m.restoreTask(t)
	}
}

func (m *model) restoreTask(t *modelTask) {
	c := &limpetv1.RestoreTask{TenantId: testTenant, TaskRunId: t.id}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_RestoreTask{RestoreTask: c}}, func() modelAnswer {
		switch {
		case m.run(t.run.id) != t.run:
			return refusedAnswer(fsm.CodeNotFound)
		case t.status != state.Evicted:
			return repeatedAnswer(t.id)
		}
		m.queueTask(t)
		return acceptedAnswer(t.id)
	}, "restore %s", t.name())
}

// branchRandomTask runs a task again from one of its steps.
func (m *model) branchRandomTask() {
	t := pick(m, m.tasks(func(t *modelTask) bool { return t.log != nil }), "durable task")
	if t == nil {
		return
	}
	node := m.draw(1, len(t.log.path)+1, "node")
	c := &limpetv1.BranchTask{TenantId: testTenant, TaskRunId: t.id, Node: int64(node)}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_BranchTask{BranchTask: c}}, func() modelAnswer {
		switch {
		case m.run(t.run.id) != t.run, node > len(t.log.path):
			return refusedAnswer(fsm.CodeNotFound)
		case t.run.lacksStateInReplay([]*modelTask{t}):
			return refusedAnswer(fsm.CodeConflict)
		case t.run.ended && !m.isWithinTenantLimits(1):
			return refusedAnswer(fsm.CodeExhausted)
		}
		t.startBranch(node)
		m.replayRun(t.run, []*modelTask{t})
		return acceptedAnswer(t.id, fmt.Sprint(node), fmt.Sprint(t.log.branches))
	}, "branch %s at step %d", t.name(), node)
}

// startBranch begins a new branch of a task's steps. The child runs of the replaced steps can start again.
func (t *modelTask) startBranch(node int) {
	for _, x := range t.log.path[node-1:] {
		for _, key := range sortedKeys(t.children) {
			if t.children[key] == x.child {
				delete(t.children, key)
			}
		}
	}
	t.log.branches++
	t.log.path, t.log.hold = slices.Clone(t.log.path[:node-1]), ""
}

func (m *model) compareSteps(v state.View, got *state.TaskRun, x *modelTask) {
	l, ok := v.DurableLog(got.ID)
	if ok != (x.log != nil) {
		m.failWithScript("task run %s has a log of steps: %t, want %t", x.name(), ok, x.log != nil)
	}
	if !ok {
		return
	}
	if int(l.Steps) != len(x.log.steps) || int(l.Ended) != x.log.ended || int(l.Branch) != x.log.branches {
		m.failWithScript("task run %s has %d steps, %d ended, branch %d; want %d, %d, %d", x.name(), l.Steps, l.Ended, l.Branch, len(x.log.steps), x.log.ended, x.log.branches)
	}
	var hold cause.Code
	if why := v.HoldOf(got); why != nil {
		hold = why.Code
	}
	if hold != x.hold() || got.Requeues != x.requeues {
		m.failWithScript("task run %s has the hold %q and %d requeues, want %q and %d", x.name(), hold, got.Requeues, x.hold(), x.requeues)
	}
	for _, want := range x.log.steps {
		s, ok := v.DurableStep(got.ID, int64(want.branch), int64(want.node))
		refusal := fsm.CodeNone
		if ok && s.Refused != nil {
			refusal = s.Refused.Code
		}
		if !ok || s.State != want.state || s.Kind != want.kind || s.Attempt != want.attempt || int(s.Order) != want.order || refusal != want.refusal {
			m.failWithScript("step %d/%d of task run %s is %+v, want %+v", want.branch, want.node, x.name(), s, want)
		}
	}
}
