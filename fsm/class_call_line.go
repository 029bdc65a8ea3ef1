package fsm

import (
	"cmp"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The calls of a key run one at a time. The rules achieve that with a concurrency limit and with pins, so [WaitReasons]
// names limits and pins. Users of classes know neither. They see a line of calls, with one call at its front. This file
// describes that line, and chooses the words for a reason. Clients get the same codes for calls as for other task runs.

// BelongsToClass reports whether a task run calls a method, or frees a key of one of its worker's classes.
func BelongsToClass(v state.View, t *state.TaskRun) bool {
	r, hasRun := v.Run(t.Run)
	p, isPinned := v.Pin(t.Run)
	if !hasRun || !isPinned || !r.FreesKey() {
		return v.IsCall(t)
	}
	w, hasWorker := v.Worker(p.Worker)
	flow, hasWorkflow := v.WorkflowByID(r.Workflow)
	return hasWorker && hasWorkflow && w.FreesClassWith(flow)
}

// CallAhead returns the call at the front of the key's line, if why means that the call t waits for its turn. Otherwise, it
// returns nil.
func CallAhead(v state.View, t *state.TaskRun, why cause.Reason) *state.TaskRun {
	mayBeTurn := why.Code == cause.LimitFull || why.Code == cause.KeyLineFull
	if !mayBeTurn || !v.IsCall(t) {
		return nil
	}
	r := v.MustRun(t.Run)
	key := r.Sticky.ID
	isOtherLimit := why.Code == cause.LimitFull && why.Args[0] != limpetv1.StickyKeyPrefix+key.Space()
	// A shared call has no turn. The search for the front could also read all shared calls of the key, for each of them.
	if v.IsSharedCall(r) || isOtherLimit {
		return nil
	}
	front := holderOfTurn(v, key, why)
	if front == nil {
		front = FrontCall(v, key)
	}
	if front == nil || front.ID == t.ID {
		return nil
	}
	return front
}

// FrontCall returns the call of a key that runs now, or else the call that runs next. It ignores shared calls, and returns
// nil if the key has no other unfinished call.
func FrontCall(v state.View, key state.KeyID) *state.TaskRun {
	for _, stage := range state.KeyStages() {
		r := v.OldestOrdinaryRun(key, stage)
		if r == nil {
			continue
		}
		t := v.MustTaskRun(r.Tasks[0])
		if t.Status != state.Queued || !t.WaitsForLimit {
			return t
		}
		// A newer call has overtaken the oldest one, for example with a higher priority.
		return cmp.Or(holderOfTurn(v, key, WaitReason(v, t)), t)
	}
	return nil
}

// holderOfTurn returns the call of a key that holds the concurrency limit named in why, or nil. Other workflows can use
// the keys of a class too, so the holder can be a run without this key.
func holderOfTurn(v state.View, key state.KeyID, why cause.Reason) *state.TaskRun {
	if why.Code != cause.LimitFull {
		return nil
	}
	r, ok := v.Run(state.RunID(why.Args[4]))
	if !ok || !r.UsesKey() || r.Sticky.ID != key {
		return nil
	}
	return v.MustTaskRun(r.Tasks[0])
}

// CountCallsInLine returns the number of unfinished calls of a key, without the shared calls that run beside them.
func CountCallsInLine(v state.View, key state.KeyID) int {
	count := v.CountUnfinishedKeyRuns(key)
	examined := 0
	for r := range v.KeyRuns(key, state.KeyStaying) {
		if examined++; examined > maxReadyRuns {
			break
		}
		if v.IsSharedCall(r) {
			count--
		}
	}
	return count
}

// LineReason describes the line of a key: the number of calls behind the call front, and the state of that call.
func LineReason(v state.View, front *state.TaskRun) cause.Reason {
	behind := CountCallsInLine(v, v.MustRun(front.Run).Sticky.ID) - 1
	return cause.Because(cause.CallsInLine, itoa(behind), v.Task(front).Name, string(front.Run)).From(frontReason(v, front))
}

// frontReason describes the state of the call at the front of a line.
func frontReason(v state.View, t *state.TaskRun) cause.Reason {
	if t.Status.Held() {
		elapsed := formatDuration(max(0, time.Duration(v.Wall()-t.AssignedWall)))
		if t.KeyState == state.KeyCold {
			return cause.Because(cause.FrontLoads, elapsed)
		}
		return cause.Because(cause.FrontRuns, elapsed)
	}
	if t.IsHeldInDoubt() {
		return cause.Because(cause.FrontInDoubt)
	}
	if isInCrashPause(t) {
		return cause.Because(cause.FrontInCrashPause, formatDuration(t.Deadline.Sub(v.Now())))
	}
	if t.Status == state.Backoff {
		return cause.Because(cause.FrontInBackoff, formatDuration(t.Deadline.Sub(v.Now())))
	}
	p, isPinned := v.Pin(t.Run)
	if !isPinned {
		return cause.Because(cause.FrontWaitsForWorker)
	}
	if w, ok := v.Worker(p.Worker); ok && !w.Fits(v.Task(t).Slots) {
		return cause.Because(cause.FrontWaitsForSlot, w.Name)
	}
	return cause.Because(cause.FrontWaitsToStart)
}

// reasonForCall replaces the concurrency limit of a shared method, which its users haven't declared. It keeps other reasons.
func reasonForCall(v state.View, t *state.TaskRun, why cause.Reason) cause.Reason {
	if why.Code == cause.LimitFull && v.IsSharedCall(v.MustRun(t.Run)) && v.Has(feature.SharedCallLimits) {
		return cause.Because(cause.SharedCallsFull, why.Args[1], why.Args[4])
	}
	return why
}

// GuideTo returns the guide to a reason why the task run t waits. For a call, it has the words of classes.
func GuideTo(v state.View, t *state.TaskRun, why cause.Reason) say.Guide {
	if front := CallAhead(v, t, why); front != nil {
		return say.GuideToTurn(LineReason(v, front))
	}
	if BelongsToClass(v, t) {
		return say.GuideToCall(reasonForCall(v, t, why), string(t.Run), string(t.Worker))
	}
	return say.GuideTo(why, string(t.Run), string(t.Worker))
}

// callTimeoutReason converts the reason for the schedule timeout of a call to the codes for classes.
func callTimeoutReason(v state.View, t *state.TaskRun, timeout cause.Reason) cause.Reason {
	if front := CallAhead(v, t, timeout.Causes[0]); front != nil {
		return cause.Because(cause.CallMissedTurn, append(timeout.Args, v.Task(front).Name, string(front.Run))...)
	}
	timeout.Code, timeout.Causes[0] = cause.CallNotStarted, reasonForCall(v, t, timeout.Causes[0])
	return timeout
}

// A method that ignores its cancellation keeps its key inside the worker. The next calls count as running, but time out without
// having begun. Workers don't report when such a method returns, so the cluster can only name the suspect. No rule depends on it.

// bindingForTurn returns the binding of the key whose turn the held task run t has, or nil if t isn't an ordinary call.
func bindingForTurn(v state.View, t *state.TaskRun) *state.Binding {
	if t.Fence == 0 || !v.Has(feature.InterruptedCalls) || !v.IsCall(t) {
		return nil
	}
	r := v.MustRun(t.Run)
	if b, isBound := v.Binding(r.Sticky.ID); isBound && b.Fence == t.Fence && !v.IsSharedCall(r) {
		return b
	}
	return nil
}

// noteInterruption is called when next replaces the held task run ended, whose attempt has completed, failed or been cancelled.
func (m *Machine) noteInterruption(ended, next *state.TaskRun) {
	old := bindingForTurn(m.st.View, ended)
	if old == nil {
		return
	}
	b := *old
	switch {
	case next.Cause == cause.ExecutionTimeout && unfinishedChild(m.st.View, ended) != nil:
		b.Interrupted, b.SeemsBlocked = ended.Run, false
	case next.Cause == cause.ExecutionTimeout:
		b.Interrupted = cmp.Or(b.Interrupted, ended.Run)
		b.SeemsBlocked = b.SeemsBlocked || b.Interrupted != ended.Run
	case next.Status == state.Cancelled:
		b.Interrupted = cmp.Or(b.Interrupted, ended.Run)
	default:
		b.Interrupted, b.SeemsBlocked = "", false
	}
	if b != *old {
		m.st.SetBinding(new(b))
	}
}

// unfinishedChild returns a run that the call t has started, and may wait for. It examines up to maxReadyRuns children, and
// returns nil if all of them have ended.
func unfinishedChild(v state.View, t *state.TaskRun) *state.Run {
	if !v.Has(feature.AwaitedCalls) || !v.IsCall(t) {
		return nil
	}
	child := v.NextChildRun(t.ID, "")
	for examined := 0; child != nil && examined < maxReadyRuns; examined++ {
		if !child.Status.Final() && !v.CannotWaitFor(t, child) {
			return child
		}
		child = v.NextChildRun(t.ID, child.ID)
	}
	return nil
}

// DelayOfRunningCall names what may keep the running call t from ending: the lock of its folder, a run that it has started, or
// else an earlier call that still holds its key. It returns nil if there is none of them.
func DelayOfRunningCall(v state.View, t *state.TaskRun) *cause.Reason {
	if t.Status != state.Running {
		return nil
	}
	if key := v.MustRun(t.Run).Sticky; key != nil {
		if b, isBound := v.Binding(key.ID); isBound && b.FolderHolder != "" && b.Fence == t.Fence {
			return new(cause.Because(cause.FolderLocked, b.FolderHolder))
		}
	}
	if child := unfinishedChild(v, t); child != nil {
		return new(cause.Because(cause.OwnCallUnfinished, string(child.ID), v.MustVersion(child.Version).Name))
	}
	if b := bindingForTurn(v, t); b != nil && b.Interrupted != "" && b.Interrupted != t.Run {
		return new(cause.Because(cause.KeyMayBeBlocked, string(b.Interrupted)))
	}
	return nil
}
