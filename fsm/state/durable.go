package state

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/table"
)

// DurableLog describes how far a durable task has come. Its steps are separate objects, see [DurableStep]. Each attempt
// executes the task's function from the start, and receives the results of the steps that earlier attempts have taken.
type DurableLog struct {
	Task TaskRunID
	// Attempt is the attempt that has taken the latest step. It has taken all steps up to the position Node, and maybe
	// some later ones. Worker is the worker that ran the attempt, or empty if it was told to free the state of the run.
	Attempt int32
	Node    int64
	Worker  WorkerID
	// Branch is the branch that the task follows. A new branch begins when a user runs the task again from one of its
	// steps. Branches have the numbers 1, 2, and so on. Forks describes all branches but the first.
	Branch int64
	Forks  []Fork
	// Ended is the number of waits and child runs that have ended. Memos and refused steps don't count.
	Ended int64
	// Evictions is the number of attempts that ended with an eviction, and EvictedAttempt is the latest of them. SDKs don't
	// count these attempts as retries. After the cluster was restored from a backup, Evictions also includes the attempt
	// numbers that were skipped then.
	Evictions      int32
	EvictedAttempt int32

	// Hold is the reason why the latest eviction ends after a pause, even if no step ends; see [View.HoldOf]. Holds is the
	// number of evictions in a row with this code, and Checks is how often no worker was ready since the latest one.
	Hold          *cause.Reason
	Holds, Checks int32
	// WaitingLosses is the number of workers that were lost while the task waited, since its latest progress.
	WaitingLosses int32
	// Overlapped is true if a branch has got a result during the latest attempt while another step was open.
	Overlapped bool
	// AwaitsOneCall is true if all open steps are child runs of one call with several runs, and if the function continues
	// only after the last of them, or after a failure.
	AwaitsOneCall bool
	// Reordered is true if two attempts have numbered their child runs differently.
	Reordered bool
	// Replayed is true from the replay of an ended task until its next eviction or new step.
	Replayed bool
	// IsOfMethod is true if the task run is a call, and no durable task; see class_step.go.
	IsOfMethod bool

	// The following fields are set by SetDurableStep.

	Steps int32 // number of steps
	Open  int32 // number of waits and child runs that have not ended
	Bytes int   // total size of the steps
}

// Fork is the beginning of a branch. First is the position of the first step that belongs to the new branch. The steps
// before it belong to the branch Parent.
type Fork struct{ Parent, First int64 }

// Fields implements codec.Object.
func (f *Fork) Fields(c *codec.Codec) {
	codec.Num(c, 1, &f.Parent)
	codec.Num(c, 2, &f.First)
}

// Fields implements codec.Object.
func (l *DurableLog) Fields(c *codec.Codec) {
	codec.Str(c, 1, &l.Task)
	codec.Num(c, 2, &l.Attempt)
	codec.Num(c, 3, &l.Node)
	codec.Name(c, 4, &l.Worker)
	codec.Num(c, 5, &l.Branch)
	codec.Subs(c, 6, &l.Forks)
	codec.Num(c, 7, &l.Ended)
	codec.Num(c, 8, &l.Evictions)
	codec.Num(c, 9, &l.EvictedAttempt)
	codec.Num(c, 10, &l.Steps)
	codec.Num(c, 11, &l.Open)
	codec.Num(c, 12, &l.Bytes)
	codec.Opt(c, 13, &l.Hold)
	codec.Num(c, 14, &l.Holds)
	codec.Num(c, 15, &l.Checks)
	codec.Num(c, 16, &l.WaitingLosses)
	codec.Flag(c, 17, &l.Overlapped)
	codec.Flag(c, 18, &l.Reordered)
	codec.Flag(c, 19, &l.Replayed)
	codec.Flag(c, 20, &l.AwaitsOneCall)
	codec.Flag(c, 21, &l.IsOfMethod)
}

// BranchOf returns the branch in which the task's step at the position node is stored. This is the current branch, or
// an earlier one if the step comes before the beginning of the current branch.
func (l *DurableLog) BranchOf(node int64) int64 {
	b := l.Branch
	for b > 1 && node < l.Forks[b-2].First {
		b = l.Forks[b-2].Parent
	}
	return b
}

// Contains reports whether a step belongs to the current branch, or to the part of an earlier branch that the current
// one continues.
func (l *DurableLog) Contains(x *DurableStep) bool { return l.BranchOf(x.Node) == x.Branch }

// StepKind is the kind of a step of a durable task.
type StepKind uint8

// The kinds of steps.
const (
	// StepWait waits for sleeps and events.
	StepWait StepKind = iota + 1
	// StepChild starts a child run, and ends with it.
	StepChild
	// StepMemo remembers a value that the worker computes.
	StepMemo
	// StepOfMethod remembers the outcome of a function that a method has run. No durable task has such a step.
	StepOfMethod
)

// StepState is the state of a step.
type StepState uint8

// The states of a step. The result of a step never changes after its end, unless the step is withdrawn.
const (
	StepOpen StepState = iota
	StepDone
	StepFailed
	// StepWithdrawn is a failed step that the next attempt takes anew. It keeps the position free, and names the
	// failed child run.
	StepWithdrawn
)

// DurableStep is one step of a durable task.
type DurableStep struct {
	Task   TaskRunID
	Branch int64
	Node   int64 // position in the branch, from 1
	Kind   StepKind
	State  StepState
	// Unasked counts the attempts that were evicted without having asked for the result, up to [NeverAsked].
	Unasked uint8
	// Attempt is the latest attempt that has taken the step, or -1.
	Attempt int32
	// Key identifies a memo, the workflow and the input of a child run, or a wait whose conditions aren't stored. Name is
	// the name of this workflow, or a description of the wait from its caller.
	Key  []byte
	Name string
	// Seq is the position of the step in the order of events; see [View.NextEventSeq]. Events with a lower number were
	// pushed before the step began.
	Seq     Seq
	Wall    int64
	EndWall int64
	// Order is the position of the step among the waits and child runs of the task in the order in which they ended,
	// from 1.
	Order int64
	// NextOrder is the lowest Order whose result the task can't have had when it first took this step. It is 0 for steps
	// from below level 7.
	NextOrder int64

	Conds      []StepCond // of a wait
	Child      RunID
	ChildIndex int32 // the SDK's number of the child run
	// Results contains the value of a memo, or the outputs of the child run's tasks. The output of a run with a single
	// task has no name.
	Results []StepResult
	// Cause, Error and Why explain the failure of a child run. They have the same meaning as in [TaskRun].
	Cause cause.End
	Error string
	Why   *cause.Reason
	// Refused is set if the step has failed before it began. Why is the reason. Such a step has no Order.
	Refused *StepRefusal

	// The following fields are set only for [StepOfMethod]. Its Name and Count identify it, its Attempt has run it, and it has an
	// Error if its function has raised one.

	Count        int32
	IsAtMostOnce bool
	Streamed     []byte // a JSON array of the chunks that the function has streamed
	// Turn is the position in which the method has got the outcome or the error, or 0. The library chooses it.
	Turn int64
	// ErrorKind is set for an error of an ordinary step. Such an entry is no outcome, and Turn is part of its identity.
	ErrorKind StepErrorKind
	// UnusedBy is one more than the attempt that has returned without asking for the step, or 0.
	UnusedBy int32
	// IsKept is true for an error that stays when an attempt fails.
	IsKept bool
	// Folder is the ID of the folder that the key had when the start or the outcome was stored, or empty.
	Folder string
}

// Values of [DurableStep.Unasked].
const (
	// SurelyUnasked is the value from which the task is taken not to await the step. A single eviction can have crossed the
	// request. Later results still wait for a moment, in case the request comes after all.
	SurelyUnasked = 2
	// NeverAsked is the value from which later results don't wait at all, because a short ttl can end each attempt sooner.
	NeverAsked = 4
)

// StepRefusal contains the fields of the refusal of a step, except for its reason.
type StepRefusal struct {
	Code       refusal.Code
	Field, Got string
}

// Fields implements codec.Object.
func (r *StepRefusal) Fields(c *codec.Codec) {
	codec.Num(c, 1, &r.Code)
	codec.Str(c, 2, &r.Field)
	codec.Str(c, 3, &r.Got)
}

// Refusal returns the error that every attempt gets for a refused step. It returns nil for other steps.
func (x *DurableStep) Refusal() *refusal.Refusal {
	if x.Refused == nil || x.Why == nil {
		return nil
	}
	return &refusal.Refusal{Code: x.Refused.Code, Field: x.Refused.Field, Got: x.Refused.Got, Why: *x.Why}
}

// Precedes reports whether the task is known to have taken x without the result of the ended step other.
func (x *DurableStep) Precedes(other *DurableStep) bool {
	return x.NextOrder != 0 && x.NextOrder <= other.Order
}

// Fields implements codec.Object.
func (x *DurableStep) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Task)
	codec.Num(c, 2, &x.Branch)
	codec.Num(c, 3, &x.Node)
	codec.Num(c, 4, &x.Kind)
	codec.Num(c, 5, &x.State)
	codec.Num(c, 6, &x.Attempt)
	codec.Raw(c, 7, &x.Key)
	codec.Name(c, 8, &x.Name)
	codec.Num(c, 9, &x.Seq)
	codec.Num(c, 10, &x.Wall)
	codec.Num(c, 11, &x.EndWall)
	codec.Num(c, 12, &x.Order)
	codec.Subs(c, 13, &x.Conds)
	codec.Str(c, 14, &x.Child)
	codec.Subs(c, 15, &x.Results)
	codec.Num(c, 16, &x.Cause)
	codec.Str(c, 17, &x.Error)
	codec.Opt(c, 18, &x.Why)
	codec.Num(c, 19, &x.NextOrder)
	codec.Opt(c, 20, &x.Refused)
	codec.Num(c, 21, &x.ChildIndex)
	codec.Num(c, 22, &x.Unasked)
	codec.Num(c, 23, &x.Count)
	codec.Flag(c, 24, &x.IsAtMostOnce)
	codec.Raw(c, 25, &x.Streamed)
	codec.Num(c, 26, &x.Turn)
	codec.Num(c, 27, &x.ErrorKind)
	codec.Num(c, 28, &x.UnusedBy)
	codec.Flag(c, 29, &x.IsKept)
	codec.Str(c, 30, &x.Folder)
}

// StepResult is the value of a memo, or the output of one task of a child run.
type StepResult struct {
	Task string
	Data []byte
}

// Fields implements codec.Object.
func (r *StepResult) Fields(c *codec.Codec) {
	codec.Name(c, 1, &r.Task)
	codec.Raw(c, 2, &r.Data)
}

// StepCond is a sleep or an event that a durable task waits for.
type StepCond struct {
	State CondState
	Key   string // name under which the task receives the data of the condition
	Group string // conditions with the same group are alternatives
	// Text is the duration of a sleep as the caller wrote it, and At is its end.
	Text string
	At   Instant

	EventKey   string
	Scope      string // empty for any scope
	Expression string
	Since      int64 // earlier events count too if they were pushed at this wall time or later; 0 for none
	Data       []byte
	// Event is the sequence number of the event that has met the condition. Since level 7.
	Event Seq

	// The following fields are set only if the condition reads a mailbox; see [StepCond.ReadsMailbox].

	Next      Seq // the condition has passed all events with a lower number
	Listening Seq // when the task first waited for this key and scope; later events count whatever their time is
	Accepted  Seq // the latest event for which the expression was true
	// Turn orders the open conditions of a task: a higher turn gets an event first. EndedBefore is the number of the
	// task's steps that had ended when the wait began.
	Turn        int32
	EndedBefore int64
	// Dropped is true if the cluster may have dropped an event in the window before the condition could read it.
	Dropped bool
}

// Fields implements codec.Object.
func (x *StepCond) Fields(c *codec.Codec) {
	codec.Num(c, 1, &x.State)
	codec.Str(c, 2, &x.Key)
	codec.Str(c, 3, &x.Group)
	codec.Name(c, 4, &x.Text)
	codec.Num(c, 5, &x.At)
	codec.Name(c, 6, &x.EventKey)
	codec.Str(c, 7, &x.Scope)
	codec.Name(c, 8, &x.Expression)
	codec.Num(c, 9, &x.Since)
	codec.Raw(c, 10, &x.Data)
	codec.Num(c, 11, &x.Event)
	codec.Num(c, 12, &x.Next)
	codec.Num(c, 13, &x.Listening)
	codec.Num(c, 14, &x.Accepted)
	codec.Num(c, 15, &x.Turn)
	codec.Num(c, 16, &x.EndedBefore)
	codec.Flag(c, 17, &x.Dropped)
}

// IsSleep reports whether the condition is a sleep, and not an event.
func (x *StepCond) IsSleep() bool { return x.EventKey == "" }

// stepBytes is the approximate size of a step without its data.
const stepBytes = 200

// Size returns the approximate size of the step in bytes.
func (x *DurableStep) Size() int {
	n := stepBytes + len(x.Key) + len(x.Name) + len(x.Error) + len(x.Streamed) + x.Why.Size()
	if x.Refused != nil {
		n += len(x.Refused.Field) + len(x.Refused.Got)
	}
	for i := range x.Conds {
		c := &x.Conds[i]
		n += stepBytes + len(c.Key) + len(c.Group) + len(c.Text) + len(c.EventKey) + len(c.Scope) + len(c.Expression) + len(c.Data)
	}
	for i := range x.Results {
		n += len(x.Results[i].Task) + len(x.Results[i].Data)
	}
	return n
}

// ResultSize returns the size of the events that a wait has received, in bytes.
func (x *DurableStep) ResultSize() (n int) {
	for i := range x.Conds {
		n += len(x.Conds[i].Data)
	}
	return n
}

// Position returns the branch and the node of the step as one text, for example "1/7". It identifies the step within its
// task.
func (x *DurableStep) Position() string { return fmt.Sprintf("%d/%d", x.Branch, x.Node) }

func (x *DurableStep) key() string { return stepKey(x.Task, x.Branch, x.Node) }

// stepKey returns a key such as "TASK/00000001/00000007". With fmt.Sprintf, the keys would take a quarter of the time that
// the end of a sleep needs.
func stepKey(t TaskRunID, branch, node int64) string {
	const zeros = "00000000"
	b, n := strconv.FormatInt(branch, 10), strconv.FormatInt(node, 10)
	return string(t) + "/" + zeros[min(len(b), len(zeros)):] + b + "/" + zeros[min(len(n), len(zeros)):] + n
}

func updateIndex[T any](x *table.Index[T], key T, add bool) {
	if add {
		x.Set(key)
	} else {
		x.Delete(key)
	}
}

// nextSleep returns the earliest end of the open sleeps that the step waits for, or 0.
func (x *DurableStep) nextSleep() (at Instant) {
	if x.State != StepOpen {
		return 0
	}
	for i := range x.Conds {
		if c := &x.Conds[i]; c.State == CondOpen && c.At != 0 && (at == 0 || c.At < at) {
			at = c.At
		}
	}
	return at
}

// stepEventKey orders the events that durable tasks wait for by tenant, event key and scope.
type stepEventKey struct {
	tenant TenantID
	key    string
	scope  string
	step   string
	cond   int
}

func lessStepEvent(a, b stepEventKey) bool {
	if a.tenant != b.tenant {
		return a.tenant < b.tenant
	}
	if a.key != b.key {
		return a.key < b.key
	}
	if a.scope != b.scope {
		return a.scope < b.scope
	}
	if a.step != b.step {
		return a.step < b.step
	}
	return a.cond < b.cond
}

// childStepKey orders the steps that wait for the end of a child run by this run.
type childStepKey struct {
	run  RunID
	step string
}

func lessChildStep(a, b childStepKey) bool {
	if a.run != b.run {
		return a.run < b.run
	}
	return a.step < b.step
}

// DurableLog returns the log of a durable task. A task without steps and evictions has none.
func (v View) DurableLog(t TaskRunID) (*DurableLog, bool) {
	if l, ok := v.StepLog(t); ok && !l.IsOfMethod {
		return l, true
	}
	return nil, false
}

// StepLog is like DurableLog, but also returns the log of a call that has steps.
//
//go:noinline
func (v View) StepLog(t TaskRunID) (*DurableLog, bool) { return tablesOf(v).durableLogs.Get(t) }

// RetryCount returns the attempt number that SDKs receive with a task run. Evictions don't count for them.
func (v View) RetryCount(t TaskRunID, attempt int32) int32 {
	if l, ok := v.DurableLog(t); ok {
		return max(0, attempt-l.Evictions)
	}
	return attempt
}

// DurableStep returns a step of a durable task.
//
//go:noinline
func (v View) DurableStep(t TaskRunID, branch, node int64) (*DurableStep, bool) {
	return tablesOf(v).durableSteps.Get(stepKey(t, branch, node))
}

// StepByKey returns the step with a key from [View.StepsOfChild], [View.StepListeners] or [Timer].
//
//go:noinline
func (v View) StepByKey(key string) (*DurableStep, bool) { return tablesOf(v).durableSteps.Get(key) }

// StepOfCase returns the step of a durable task that waits for the result of a case.
func (v View) StepOfCase(x *Case) (*DurableStep, bool) {
	branch, node, _ := strings.Cut(x.Step, "/")
	b, _ := strconv.ParseInt(branch, 10, 64)
	n, _ := strconv.ParseInt(node, 10, 64)
	step, ok := v.DurableStep(x.Task, b, n)
	return step, ok && x.Cond < len(step.Conds)
}

// DurableSteps iterates over the steps of a durable task, ordered by branch and node. The state must not change during
// the iteration.
func (v View) DurableSteps(t TaskRunID) iter.Seq[*DurableStep] {
	return func(yield func(*DurableStep) bool) { v.eachDurableStep(t, yield) }
}

func (v View) eachDurableStep(t TaskRunID, yield func(*DurableStep) bool) {
	prefix := string(t) + "/"
	tablesOf(v).durableSteps.Ascend(prefix, func(k string, x *DurableStep) bool {
		return strings.HasPrefix(k, prefix) && yield(x)
	})
}

// endedStepKey orders the waits and child runs of a durable task by [DurableStep.Order].
type endedStepKey struct {
	task         TaskRunID
	order        int64
	branch, node int64
}

func lessEndedStep(a, b endedStepKey) bool {
	if a.task != b.task {
		return a.task < b.task
	}
	return a.order < b.order
}

func endedStepKeyOf(x *DurableStep) endedStepKey {
	return endedStepKey{x.Task, x.Order, x.Branch, x.Node}
}

// EndedSteps iterates over the waits and child runs of a durable task in the order in which they ended, except for the
// first skip of them. The state must not change during the iteration.
func (v View) EndedSteps(t TaskRunID, skip int64) iter.Seq[*DurableStep] {
	return func(yield func(*DurableStep) bool) { v.eachEndedStep(t, skip, yield) }
}

func (v View) eachEndedStep(t TaskRunID, skip int64, yield func(*DurableStep) bool) {
	tablesOf(v).endedSteps.Ascend(endedStepKey{task: t, order: skip + 1}, func(k endedStepKey) bool {
		if k.task != t {
			return false
		}
		x, ok := v.DurableStep(t, k.branch, k.node)
		return !ok || yield(x)
	})
}

// StepsOfChild returns the keys of the steps that wait for the end of a run.
func (v View) StepsOfChild(r RunID) (steps []string) {
	tablesOf(v).stepsOfChildren.Ascend(childStepKey{run: r}, func(k childStepKey) bool {
		if k.run == r {
			steps = append(steps, k.step)
		}
		return k.run == r
	})
	return steps
}

// StepListener is a condition of a step that waits for an event.
type StepListener struct {
	Step string
	Cond int // index in the conditions of the step
}

// StepListeners returns the conditions of durable tasks that wait for an event with a key and a scope. Conditions without
// a scope accept every scope. They come first.
func (v View) StepListeners(t TenantID, key, scope string) (out []StepListener) {
	for _, wanted := range slices.Compact([]string{"", scope}) {
		tablesOf(v).stepEvents.Ascend(stepEventKey{tenant: t, key: key, scope: wanted}, func(k stepEventKey) bool {
			same := k.tenant == t && k.key == key && k.scope == wanted
			if same {
				out = append(out, StepListener{k.step, k.cond})
			}
			return same
		})
	}
	return out
}

// StepListenersOfOtherScopes returns up to limit conditions of durable tasks that wait for an event with a key, but
// don't accept the scope.
func (v View) StepListenersOfOtherScopes(t TenantID, key, scope string, limit int) (out []StepListener) {
	tablesOf(v).stepEvents.Ascend(stepEventKey{tenant: t, key: key}, func(k stepEventKey) bool {
		if k.tenant != t || k.key != key || len(out) == limit {
			return false
		}
		if k.scope != "" && k.scope != scope {
			out = append(out, StepListener{k.step, k.cond})
		}
		return true
	})
	return out
}

// SetDurableLog stores the log of a durable task. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetDurableLog(l *DurableLog) { tablesOf(s.View).durableLogs.Set(l.Task, l) }

// SetDurableStep stores a step together with the log of its task. The caller must own both, and must not change them
// afterwards.
func (s *State) SetDurableStep(l *DurableLog, x *DurableStep) {
	old, had := tablesOf(s.View).durableSteps.Set(x.key(), x)
	before := l.Bytes
	if had {
		s.indexStep(old, x, false)
		l.countStep(old, -1)
	}
	l.countStep(x, 1)
	s.indexStep(x, old, true)
	s.SetDurableLog(l)
	s.countDurableBytes(l.Task, l.Bytes-before)
}

func (l *DurableLog) countStep(x *DurableStep, sign int) {
	l.Steps += int32(sign)
	l.Bytes += sign * x.Size()
	if x.State == StepOpen && (x.Kind == StepWait || x.Kind == StepChild) {
		l.Open += int32(sign)
	}
}

// countDurableBytes adds more bytes for the steps of a task run to the size of all payloads. If the run has not ended,
// it also adds them to the usage of the tenant.
func (s *State) countDurableBytes(id TaskRunID, more int) {
	tablesOf(s.View).payloadBytes += more
	if t, ok := s.TaskRun(id); ok && s.hasLiveRun(t) {
		s.addLiveUsage(t.Tenant, 0, more)
	}
}

// indexStep adds a step to the indexes if add is true, and otherwise removes it. other is the version of the step that x
// replaces or is replaced by, or nil. Conditions that wait in both versions stay in the index, because a wait can have a
// thousand conditions, which events meet one at a time.
func (s *State) indexStep(x, other *DurableStep, add bool) {
	if x.Kind == StepOfMethod {
		updateIndex(&tablesOf(s.View).namedSteps, namedStepKeyOf(x), add)
		return
	}
	s.indexLookback(x, other, add)
	if x.Order != 0 {
		updateIndex(&tablesOf(s.View).endedSteps, endedStepKeyOf(x), add)
	}
	if x.State != StepOpen {
		return
	}
	t, ok := s.TaskRun(x.Task)
	if !ok {
		return
	}
	at, key := x.nextSleep(), x.key()
	if add {
		s.setTimer(StepTimer, at, key)
	} else {
		s.stopTimer(StepTimer, at, key)
	}
	if x.Child != "" {
		updateIndex(&tablesOf(s.View).stepsOfChildren, childStepKey{x.Child, key}, add)
	}
	for i := range x.Conds {
		if c := &x.Conds[i]; !c.IsSleep() && c.State == CondOpen && !other.waitsFor(i, c.EventKey, c.Scope) {
			updateIndex(&tablesOf(s.View).stepEvents, stepEventKey{t.Tenant, c.EventKey, c.Scope, key, i}, add)
		}
	}
}

// waitsFor reports whether the condition with an index waits for an event with the given key and scope. x can be nil.
func (x *DurableStep) waitsFor(cond int, key, scope string) bool {
	if x == nil || x.State != StepOpen || cond >= len(x.Conds) {
		return false
	}
	c := &x.Conds[cond]
	return c.State == CondOpen && c.EventKey == key && c.Scope == scope
}

// deleteDurableLog deletes the log of a task run with its steps, and returns their size.
func (s *State) deleteDurableLog(t TaskRunID) int {
	l, ok := s.StepLog(t)
	if !ok {
		return 0
	}
	for _, x := range slices.Collect(s.DurableSteps(t)) {
		s.indexStep(x, nil, false)
		tablesOf(s.View).durableSteps.Delete(x.key())
	}
	tablesOf(s.View).durableLogs.Delete(t)
	var cases []string
	tablesOf(s.View).cases.Ascend(stepCasePrefix(t), func(k string, _ *Case) bool {
		mine := strings.HasPrefix(k, stepCasePrefix(t))
		if mine {
			cases = append(cases, k)
		}
		return mine
	})
	for _, k := range cases {
		tablesOf(s.View).cases.Delete(k)
	}
	return l.Bytes
}

// durableBytes returns the size of the steps of a task run.
func (v View) durableBytes(t TaskRunID) int {
	if l, ok := v.StepLog(t); ok {
		return l.Bytes
	}
	return 0
}

// rebuildDurable builds the indexes of steps, and counts their size. The indexes of runs and task runs must be
// complete.
func (s *State) rebuildDurable() {
	tablesOf(s.View).durableSteps.Scan(func(_ string, x *DurableStep) bool {
		s.indexStep(x, nil, true)
		return true
	})
	tablesOf(s.View).durableLogs.Scan(func(id TaskRunID, l *DurableLog) bool {
		s.countDurableBytes(id, l.Bytes)
		return true
	})
}

// checkDurable checks the logs of durable tasks, their steps, and the indexes of both. It returns the size of all steps.
func (c *checker) checkDurable(used map[TenantID]Usage) (payload int) {
	s := tablesOf(c.v)
	events, children, named, found := 0, 0, 0, map[TaskRunID]*DurableLog{}
	var last *DurableStep // the previous step in the table, which is ordered by task, branch and node
	orders := map[string]bool{}
	s.durableSteps.Scan(func(key string, x *DurableStep) bool {
		sum := found[x.Task]
		if sum == nil {
			sum = &DurableLog{}
			found[x.Task] = sum
		}
		sum.countStep(x, 1)
		if x.Order != 0 {
			sum.Ended = max(sum.Ended, x.Order)
			if orders[fmt.Sprint(x.Task, x.Order)] {
				c.addProblem("durable tasks: two steps of %s have ended as number %d", x.Task, x.Order)
			}
			orders[fmt.Sprint(x.Task, x.Order)] = true
			if k, _ := s.endedSteps.Get(endedStepKeyOf(x)); k != endedStepKeyOf(x) {
				c.addProblem("indexes: step %s is not in \"endedSteps\"", key)
			}
		}
		if x.Kind == StepOfMethod {
			named++
			c.checkNamedStep(x)
		}
		c.checkStepPosition(x, last)
		last = x
		if x.State != StepOpen {
			return true
		}
		if at := x.nextSleep(); at != 0 {
			c.timers++
			if _, ok := s.timers.Get(Timer{StepTimer, at, key}); !ok {
				c.addProblem("indexes: the sleep of step %s is not in \"timers\"", key)
			}
		}
		if x.Child != "" {
			children++
			if _, ok := s.stepsOfChildren.Get(childStepKey{x.Child, key}); !ok {
				c.addProblem("indexes: the child run of step %s is not in \"stepsOfChildren\"", key)
			}
		}
		t, _ := c.v.TaskRun(x.Task)
		for i := range x.Conds {
			if x.Conds[i].IsSleep() || x.Conds[i].State != CondOpen || t == nil {
				continue
			}
			events++
			if _, ok := s.stepEvents.Get(stepEventKey{t.Tenant, x.Conds[i].EventKey, x.Conds[i].Scope, key, i}); !ok {
				c.addProblem("indexes: an event of step %s is not in \"stepEvents\"", key)
			}
		}
		return true
	})
	s.durableLogs.Scan(func(id TaskRunID, l *DurableLog) bool {
		want := found[id]
		if want == nil {
			want = &DurableLog{}
		}
		delete(found, id)
		if want.Steps != l.Steps || want.Open != l.Open || want.Bytes != l.Bytes || want.Ended > l.Ended {
			c.addProblem("sizes: durable task %s has %d steps, %d open, %d ended, %d bytes, and counts %d, %d, %d, %d",
				id, want.Steps, want.Open, want.Ended, want.Bytes, l.Steps, l.Open, l.Ended, l.Bytes)
		}
		payload += l.Bytes
		t, ok := c.v.TaskRun(id)
		if !ok {
			c.addProblem("durable tasks: the log of %s has no task run", id)
			return true
		}
		_, hasStep := c.v.DurableStep(id, l.BranchOf(l.Node), l.Node)
		if lacksStep := l.Node != 0 && !hasStep; lacksStep || l.Attempt > t.Attempt {
			c.addProblem("durable tasks: %s is at step %d of attempt %d, which does not exist", id, l.Node, l.Attempt)
		}
		if r, ok := c.v.Run(t.Run); ok && !r.Status.Final() {
			used[t.Tenant] = used[t.Tenant].plus(Usage{Bytes: l.Bytes})
		}
		return true
	})
	if named != s.namedSteps.Len() {
		c.addProblem("indexes: named steps %d/%d (true/indexed)", named, s.namedSteps.Len())
	}
	if len(found) > 0 || events != s.stepEvents.Len() || children != s.stepsOfChildren.Len() || len(orders) != s.endedSteps.Len() {
		c.addProblem("indexes: steps without a log %d, events of steps %d/%d, steps of child runs %d/%d, ended steps %d/%d (true/indexed)",
			len(found), events, s.stepEvents.Len(), children, s.stepsOfChildren.Len(), len(orders), s.endedSteps.Len())
	}
	return payload
}

// checkStepPosition checks that the steps of each branch have no gaps, and that the state of a step agrees with its
// conditions or its child run. before is the step before x in the table.
func (c *checker) checkStepPosition(x, before *DurableStep) {
	l, ok := c.v.StepLog(x.Task)
	if !ok {
		return // checkDurable reports this
	}
	first := int64(1)
	switch {
	case before != nil && before.Task == x.Task && before.Branch == x.Branch:
		first = before.Node + 1
	case x.Branch > 1 && int(x.Branch)-2 < len(l.Forks):
		first = l.Forks[x.Branch-2].First
	}
	if x.Node != first || x.Branch < 1 || int(x.Branch) > len(l.Forks)+1 || x.Attempt > l.Attempt {
		c.addProblem("durable tasks: step %s of %s follows no other step", x.Position(), x.Task)
	}
	if r, ok := c.v.Run(x.Child); x.Kind == StepChild && x.State == StepOpen && (!ok || r.Status.Final()) {
		c.addProblem("durable tasks: step %s of %s waits for run %s, which has ended", x.Position(), x.Task, x.Child)
	}
	if x.Kind != StepWait {
		return
	}
	open, met := 0, map[string]bool{} // met is by group, and never iterated, because the order of a map is random
	for i := range x.Conds {
		k := &x.Conds[i]
		met[k.Group] = met[k.Group] || k.State == CondMet
		if k.State == CondMet && k.At > c.v.Now() {
			c.addProblem("durable tasks: a sleep of step %s of %s has ended early", x.Position(), x.Task)
		}
	}
	for i := range x.Conds {
		if !met[x.Conds[i].Group] {
			open++
		}
	}
	waitsForNothing, endedEarly := x.State == StepOpen && open == 0, x.State == StepDone && open > 0
	if waitsForNothing || endedEarly {
		c.addProblem("durable tasks: step %s of %s has the state %d, and waits for %d of its conditions", x.Position(), x.Task, x.State, open)
	}
}

// checkEvicted checks a durable task that waits without a worker. The end of a step or of a hold must be able to wake it.
func (c *checker) checkEvicted(t *TaskRun) {
	l, ok := c.v.DurableLog(t.ID)
	awaits, isOnHold := ok && c.v.AwaitsStep(l), c.v.HoldOf(t) != nil
	canWake := awaits || isOnHold
	looksRunning := t.ExecuteBy != 0 || t.LentTo != "" || t.Lender != "" || t.Released
	if !canWake || isOnHold != (t.Deadline != 0) || looksRunning {
		c.addProblem("durable tasks: task run %s is evicted and waits for a step: %t, deadline %d, slots lent to %q and by %q", t.ID, awaits, t.Deadline, t.LentTo, t.Lender)
	}
}
