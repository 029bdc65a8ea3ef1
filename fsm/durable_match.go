package fsm

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// stepMatcher finds the positions of the steps in one command. It changes no state.
//
// Steps are stored in the order in which the task first took them. Parallel branches of its function can reach their steps
// in another order in each attempt, for example if one of them computes for longer. So a request gets the first of these:
//
//  1. the first step that asks for the same, among the steps that this attempt has not taken. If that step is withdrawn,
//     the request replaces it.
//  2. the first position that this attempt has not taken, if it has no step or a withdrawn one.
//  3. a refusal, because the code may have changed. The request could also come from a branch that is ahead of the others.
//     Only time can tell, so the node decides what follows (transport/rpc/durable_stall.go).
//
// Below level 7, only the step at the first position that this attempt has not taken can match.
type stepMatcher struct {
	m    *Machine
	task *state.TaskRun
	log  *state.DurableLog

	next    int64          // no earlier position is free
	claimed map[int64]bool // positions of the command's earlier steps; never iterated, because the order of a map is random
	added   int            // number of the command's earlier steps that make the log longer

	// skipped contains the free steps from next up to the position searched, by their identity. So a command with
	// thousands of steps reads each stored step only once. It is never iterated, because the order of a map is random.
	skipped  map[string][]*state.DurableStep
	searched int64
}

func (m *Machine) newStepMatcher(t *state.TaskRun, l *state.DurableLog) *stepMatcher {
	return &stepMatcher{m: m, task: t, log: l, next: l.Node + 1}
}

// match sets the position of x, the next step of the task. It returns the stored step that x repeats, or nil if x is new.
// It refuses x if the task has other steps to repeat, or if there is no room for x.
func (f *stepMatcher) match(x *state.DurableStep) (*state.DurableStep, *Refusal) {
	s := f.m.st
	old, exists := s.StepAt(f.log, f.next)
	for f.claimed[f.next] || (exists && !f.isFree(old)) {
		f.next++
		old, exists = s.StepAt(f.log, f.next)
	}
	x.Task, x.Node, x.Branch = f.task.ID, f.next, f.log.BranchOf(f.next)
	if exists && !isSameStep(old, x) {
		if later := f.searchLaterStep(x); later != nil {
			old, x.Node, x.Branch = later, later.Node, later.Branch
		} else if old.State != state.StepWithdrawn {
			return nil, f.refuseChangedStep(old, x)
		}
	}
	f.claim(x.Node)
	if exists && old.State != state.StepWithdrawn {
		return old, nil
	}
	x.Attempt, x.Seq, x.Wall = f.task.Attempt, s.NextEventSeq(), s.Wall()
	if s.Has(feature.ParallelSteps) {
		x.NextOrder = f.log.Ended + 1
	}
	if exists {
		return nil, f.m.checkRoomForStep(f.log, x, -1)
	}
	f.added++
	return nil, f.m.checkRoomForStep(f.log, x, f.added-1)
}

func (f *stepMatcher) claim(node int64) {
	if node == f.next {
		f.next++
		return
	}
	if f.claimed == nil {
		f.claimed = map[int64]bool{}
	}
	f.claimed[node] = true
}

// isFree reports whether neither the attempt nor the command has taken a stored step.
func (f *stepMatcher) isFree(x *state.DurableStep) bool {
	isTaken := x.Attempt == f.log.Attempt && f.m.st.Has(feature.ParallelSteps)
	return x.Node >= f.next && !f.claimed[x.Node] && !isTaken
}

// searchLaterStep returns the first free step that asks for the same as x, or nil.
func (f *stepMatcher) searchLaterStep(x *state.DurableStep) *state.DurableStep {
	if !f.m.st.Has(feature.ParallelSteps) {
		return nil
	}
	if f.skipped == nil {
		f.skipped = map[string][]*state.DurableStep{}
	}
	wanted := stepIdentity(x)
	for len(f.skipped[wanted]) > 0 {
		old := f.skipped[wanted][0]
		f.skipped[wanted] = f.skipped[wanted][1:]
		if f.isFree(old) {
			return old
		}
	}
	for {
		f.searched = max(f.searched, f.next) + 1
		old, ok := f.m.st.StepAt(f.log, f.searched)
		if !ok {
			return nil
		}
		if !f.isFree(old) {
			continue
		}
		identity := stepIdentity(old)
		if identity == wanted {
			return old
		}
		f.skipped[identity] = append(f.skipped[identity], old)
	}
}

// refuseChangedStep returns the refusal for the step x, which differs from the stored step old.
func (f *stepMatcher) refuseChangedStep(old, x *state.DurableStep) *Refusal {
	s := f.m.st
	why, at, before, now := cause.StepDiffers, x.Position(), describeStep(old), describeStep(x)
	if s.Has(feature.ParallelSteps) {
		// Users need only the number of the step, as in `limpet run replay --from-step`.
		at = itoa(x.Node)
		if before == now {
			why = [...]cause.Code{
				state.StepWait: cause.ConditionDiffers, state.StepChild: cause.ChildInputDiffers, state.StepMemo: cause.MemoKeyDiffers,
			}[x.Kind]
		}
	}
	return refuse(CodeConflict, "durable_task_external_id", string(x.Task), why, s.Task(f.task).Name, at, before, now)
}

// IsChangedStep reports whether a step was refused because it differs from all steps that the attempt has to repeat.
func IsChangedStep(r *Refusal) bool {
	return r.Why.Code.Name() == cause.StepDiffers.Name() && r.Why.Code != cause.ChildIndexTaken
}

// isSameStep reports whether the new step x asks for the same as the stored step old.
func isSameStep(old, x *state.DurableStep) bool {
	switch {
	case old.Kind != x.Kind:
		return false
	case old.Kind == state.StepWait && old.NextOrder == 0 && old.Conds != nil:
		// Programs that began below level 7 could use another scope in each attempt.
		return slices.Equal(sortedConditions(old, false), sortedConditions(x, false))
	}
	return bytes.Equal(stepKey(old), stepKey(x))
}

// stepIdentity returns a text that is equal for steps that ask for the same.
func stepIdentity(x *state.DurableStep) string { return itoa(x.Kind) + string(stepKey(x)) }

// stepKey returns the key of a step. For a wait that has its conditions, this is a hash of them.
func stepKey(x *state.DurableStep) []byte {
	if x.Conds == nil {
		return x.Key
	}
	sum := sha256.Sum256([]byte(strings.Join(sortedConditions(x, true), "\x01")))
	return sum[:]
}

// sortedConditions returns a text for each condition of a wait, in alphabetical order. The order of the conditions has no
// meaning, and their groups have random names, so both can differ between two attempts.
func sortedConditions(x *state.DurableStep, withScope bool) []string {
	out := make([]string, len(x.Conds))
	for i := range x.Conds {
		c := &x.Conds[i]
		out[i] = strings.Join([]string{c.Key, c.Text, c.EventKey, c.Expression}, "\x00")
		if withScope {
			out[i] += "\x00" + c.Scope
		}
	}
	slices.Sort(out)
	return out
}

// describeStep describes a step in the notation of a program, for errors.
func describeStep(x *state.DurableStep) string {
	switch {
	case x.Kind == state.StepChild:
		return "run(" + truncate(x.Name, maxQuotedValue) + ")"
	case x.Kind == state.StepMemo:
		return "memo()"
	case x.Conds == nil:
		return "wait()"
	}
	var all []string
	for i := range x.Conds {
		if c := &x.Conds[i]; c.IsSleep() {
			all = append(all, "sleep("+truncate(c.Text, maxQuotedValue)+")")
		} else {
			all = append(all, "event("+truncate(c.EventKey, maxQuotedValue)+")")
		}
	}
	return truncate(strings.Join(all, ", "), 2*maxQuotedValue)
}

// positionResult returns the result of a command whose answer is the position of one step.
func positionResult(x *state.DurableStep) Result {
	return Result{IDs: []string{itoa(x.Branch), itoa(x.Node)}}
}

// A task can catch the error of a step, and continue in another way. So later attempts must get the same error, even if
// its cause is gone. But if the task has failed without another step, nothing stored depends on the error. Then the step
// can be withdrawn, and the next attempt takes it anew.

// IsTemporaryRefusal reports whether a step that the state machine has refused can succeed later in the same form.
func IsTemporaryRefusal(r *Refusal) bool {
	isLimitOfTask := r.Why.Code == cause.StepsTooMany || r.Why.Code.Name() == cause.StepsTooLarge.Name()
	mayGetRoom := r.Code == CodeExhausted && !isLimitOfTask
	return r.Code == CodeBusy || mayGetRoom
}

// mustStoreRefusal reports whether the refusal of a new step is stored as a step. A log without room for another step
// refuses all further steps of all attempts anyway.
func (m *Machine) mustStoreRefusal(l *state.DurableLog, r *Refusal) bool {
	return m.st.Has(feature.StoredRefusals) && !IsChangedStep(r) && !IsTemporaryRefusal(r) && l.Steps < maxSteps
}

// refuseStep answers the new step x with a refusal. If the refusal is stored, the command counts as accepted, and its
// caller finds the refusal in the step. The caller must own l and x.
func (m *Machine) refuseStep(l *state.DurableLog, x *state.DurableStep, r *Refusal) (Result, *Refusal) {
	if !m.mustStoreRefusal(l, r) {
		return positionResult(x), r
	}
	x.Key, x.Conds = stepKey(x), nil
	x.State, x.EndWall, x.Why = state.StepFailed, m.st.Wall(), new(truncateReason(r.Why))
	x.Name = truncate(x.Name, maxQuotedValue)
	x.Refused = &state.StepRefusal{Code: r.Code, Field: r.Field, Got: r.Got}
	m.markTaskStarted(l.Task)
	m.storeTakenStep(l, x)
	m.addRunChangedEffect(m.st.MustTaskRun(l.Task))
	return positionResult(x), nil
}

// prepareStepsForReplay is called before a replay resets the durable task t. If the task has not completed, the failed
// steps that have ended it are withdrawn.
func (m *Machine) prepareStepsForReplay(t *state.TaskRun) {
	if !t.Status.Final() || !m.st.Has(feature.RetakenSteps) {
		return
	}
	l := *m.st.MustDurableLog(t.ID)
	l.Replayed = true
	m.st.SetDurableLog(&l)
	m.withdrawSteps(t.ID, failuresToRetake(m.st.View, t))
}

// failuresToRetake returns the failed steps that have ended the durable task t. Its replay takes them again.
func failuresToRetake(s state.View, t *state.TaskRun) []*state.DurableStep {
	l, hasLog := s.DurableLog(t.ID)
	if !hasLog || !t.Status.Final() || t.Status == state.Completed {
		return nil
	}
	// A branch without steps of its own has replaced the steps that followed the failures.
	if n := len(l.Forks); n > 0 {
		if _, hasStep := s.DurableStep(t.ID, l.Branch, l.Forks[n-1].First); !hasStep {
			return nil
		}
	}
	// Such a child has completed, so a new one would repeat its work.
	lacksOnlyResult := func(x *state.DurableStep) bool {
		return x.Cause == cause.EndNone && x.Why != nil && x.Why.Code == cause.ResultNotRecorded
	}
	return slices.DeleteFunc(lastFailures(s, l, true), lacksOnlyResult)
}

// withdrawLastRefusals withdraws the refused steps after which a durable task has taken no other step.
func (m *Machine) withdrawLastRefusals(id state.TaskRunID) {
	if m.st.Has(feature.RetakenSteps) {
		m.withdrawSteps(id, lastFailures(m.st.View, m.st.MustDurableLog(id), false))
	}
}

// lastFailures returns the refused steps after which a durable task has taken no other step. If withEnded is true, it also
// returns such waits and child runs that have failed.
func lastFailures(s state.View, l *state.DurableLog, withEnded bool) []*state.DurableStep {
	var failed []*state.DurableStep
	var lastAccepted, nextOrder, lastOldWall int64
	for x := range s.DurableSteps(l.Task) {
		if !l.Contains(x) || x.State == state.StepWithdrawn {
			continue
		}
		if x.State == state.StepFailed {
			failed = append(failed, x)
		}
		if x.Refused == nil {
			lastAccepted = max(lastAccepted, x.Node)
		}
		nextOrder = max(nextOrder, x.NextOrder)
		// Only their time shows which results the steps from below level 7 have followed.
		if x.NextOrder == 0 {
			lastOldWall = max(lastOldWall, x.Wall)
		}
	}
	return slices.DeleteFunc(failed, func(x *state.DurableStep) bool {
		isLastRefusal := x.Refused != nil && x.Node > lastAccepted
		isLastResult := x.Refused == nil && x.Order >= nextOrder && x.EndWall > lastOldWall
		return !isLastRefusal && (!isLastResult || !withEnded)
	})
}

// withdrawSteps withdraws failed steps of a durable task, so that its next attempt takes them anew.
func (m *Machine) withdrawSteps(id state.TaskRunID, steps []*state.DurableStep) {
	s := m.st
	children := map[state.RunID]bool{} // never iterated, because the order of a map is random
	for _, x := range steps {
		children[x.Child] = true
		s.SetDurableStep(new(*s.MustDurableLog(id)), &state.DurableStep{
			Task: id, Branch: x.Branch, Node: x.Node, Kind: x.Kind, State: state.StepWithdrawn, Attempt: notTaken,
			Key: stepKey(x), Name: x.Name, Wall: x.Wall, Child: x.Child,
		})
	}
	s.DeleteChildKeys(id, func(run state.RunID) bool { return children[run] })
}
