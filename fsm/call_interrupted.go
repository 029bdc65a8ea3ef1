package fsm

import (
	"cmp"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A method that ignores its cancellation keeps its key inside the worker. The next calls count as running, but time out without
// having begun. Workers don't report when such a method returns, so the cluster can only name the suspect. No rule depends on it.

// bindingForTurn returns the binding of the key whose turn the held task run t has, or nil if t isn't an ordinary call.
func bindingForTurn(v state.View, t *state.TaskRun) *state.Binding {
	if t.Fence == 0 || !v.Has(feature.InterruptedCalls) || !IsCall(v, t) {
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

// InterruptionBefore names the earlier call that may keep the running call t from beginning. It returns nil without such a call.
func InterruptionBefore(v state.View, t *state.TaskRun) *cause.Reason {
	if b := bindingForTurn(v, t); b != nil && b.Interrupted != "" && b.Interrupted != t.Run && t.Status == state.Running {
		return new(cause.Because(cause.KeyMayBeBlocked, string(b.Interrupted)))
	}
	return nil
}
