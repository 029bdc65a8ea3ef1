package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// reuseWorker handles the registration of a process whose identity may belong to an existing worker. If done is true,
// the process continues as this worker, or its registration is refused. If done is false, the process becomes a new
// worker, which the caller must create.
func (m *Machine) reuseWorker(registered *state.Worker) (res Result, refusal *Refusal, done bool) {
	s := m.st
	w, ok := s.WorkerWithIdentity(registered.Tenant, registered.Identity)
	if !ok {
		return Result{}, nil, false
	}
	sameProcess := registered.Incarnation != "" && w.Incarnation == registered.Incarnation
	isLeasedToOtherToken := w.Lease.State != state.LeaseLost && w.Token != registered.Token
	if !sameProcess && (!w.CanBeReplaced() || isLeasedToOtherToken) {
		holder := []string{truncate(w.Name, maxQuotedValue), string(w.ID), w.Lease.State.String()}
		field := "labels." + limpetv1.LabelIdentity
		return Result{}, refuse(CodeBusy, field, registered.Identity, cause.IdentityTaken, holder...), true
	}
	if w.Generation != registered.Generation {
		m.supersedeWorker(w, registered.Generation)
		return Result{}, nil, false
	}
	m.replaceProcess(w, registered, sameProcess)
	return Result{IDs: []string{string(w.ID)}}, nil, true
}

// replaceProcess makes a process that has just registered the current process of the existing worker w. sameProcess is
// true if it is the same process as before, which registers again.
func (m *Machine) replaceProcess(w, registered *state.Worker, sameProcess bool) {
	s := m.st
	next := *registered
	next.ID, next.Lease, next.Mode = w.ID, w.Lease, w.Mode
	next.RegisteredAt, next.RegisteredWall, next.LastAssigned = w.RegisteredAt, w.RegisteredWall, w.LastAssigned
	next.LeaseLosses, next.LastLeaseLoss, next.QuietUntil = w.LeaseLosses, w.LastLeaseLoss, w.QuietUntil
	next.DrainBy, next.Drained, next.OwnMode, next.Paused = w.DrainBy, w.Drained, w.OwnMode, w.Paused
	next.DrainSince, next.KeepsKeys, next.HandOverAt = w.DrainSince, w.KeepsKeys, w.HandOverAt
	next.DrainKeys, next.Process = w.DrainKeys, w.Process
	// The registration ends a drain that was completed or during which the worker unsubscribed. It also ends a mode that
	// the previous process has set.
	hasLeftDrain := w.HasUnsubscribed() && w.Mode == state.ModeDraining
	isModeOfOldProcess := w.OwnMode && !sameProcess
	if w.Drained || hasLeftDrain || isModeOfOldProcess {
		next.EndOwnMode()
	}
	// Count the used slots again, because the process may have other slot types than before.
	for t := range s.Assignments(w.ID) {
		if t.TakesSlots() {
			next.CountSlots(s.Task(t).Slots, 1)
		}
	}
	for i := range next.Slots {
		next.Slots[i].Units = max(next.Slots[i].Units, next.Used[i].Units)
	}
	if !sameProcess {
		// The previous process has no task runs left, because its lease is lost or it never opened a stream. The new
		// epoch makes the machine refuse assignments that were meant for the previous process.
		next.Lease.Epoch++
		if s.Has(feature.StickyKeys) {
			next.Process++
		}
		next.Lease.Node, next.Lease.Session = "", ""
		m.setLeaseState(&next.Lease, state.LeaseSuspect, m.newRegisteredAgainReason())
	}
	m.storeWorker(&next)
	// The new process may lack an action that pinned runs need.
	m.markTasksOfLostWorker(next.ID)
	m.endLeaseIfDrained(next.ID)
}

// supersedeWorker ends the lease of a worker, because a process has registered with the same identity but another
// generation. The new generation means that the local state of the worker is lost. So the process becomes a new worker.
func (m *Machine) supersedeWorker(w *state.Worker, generation string) {
	why := m.newLeaseEndReason(cause.StateGone, w.Generation, generation)
	if w.Lease.State != state.LeaseLost {
		m.endLease(w, why)
		return
	}
	next := *w
	why.storeIn(&next.Lease)
	m.storeWorker(&next)
	m.markTasksOfLostWorker(next.ID)
}

// CheckProcess returns a refusal if a call doesn't come from the current process of the worker.
func CheckProcess(w *state.Worker, c state.Caller) *Refusal {
	switch {
	case w.IsSuperseded():
		why := cause.Because(cause.WorkerSuperseded).From(storedLeaseReason(&w.Lease))
		return refuseWithReason(CodeFenced, "worker_id", string(w.ID), why)
	case c.Incarnation != "" && c.Incarnation != w.Incarnation:
		return refuse(CodeFenced, "worker_id", string(w.ID), cause.ProcessReplaced)
	case !w.IsSameProcess(c):
		return refuse(CodeDenied, "worker_id", string(w.ID), cause.NotTheWorker)
	}
	return nil
}

// checkHolder returns a refusal unless the caller is the worker that holds a task run, or that held it last.
func (m *Machine) checkHolder(t *state.TaskRun, c state.Caller) *Refusal {
	if w, ok := m.st.Worker(t.Worker); ok && w.IsSameProcess(c) {
		return nil
	}
	return refuse(CodeDenied, "task_run_external_id", string(t.ID), cause.NotTheHolder)
}

// CheckStream returns a refusal if the caller can't open a stream for the worker now.
func CheckStream(w *state.Worker, c state.Caller) *Refusal {
	switch refusal := CheckProcess(w, c); {
	case refusal != nil:
		return refusal
	case c.Incarnation == "" && w.Identity != "" && w.Lease.State == state.LeaseLive:
		return refuse(CodeBusy, "worker_id", string(w.ID), cause.AnotherStreamOpen)
	}
	return nil
}

// reportExit ends the lease of a worker whose process has exited. The agent or the companion of the process sends
// this command.
func (m *Machine) reportExit(c *limpetv1.ReportExit) (Result, *Refusal) {
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	isCurrentProcess := w.IsSameProcess(state.Caller{Incarnation: c.GetIncarnation()})
	if w.Lease.State == state.LeaseLost || c.GetIncarnation() == "" || !isCurrentProcess {
		return Result{IDs: []string{string(w.ID)}, Ignored: true}, nil
	}
	ids := []string{string(w.ID)}
	for t := range m.st.Assignments(w.ID) {
		ids = append(ids, string(t.ID))
	}
	why := leaseEndReason{cause: cause.ProcessExited, text: c.GetReason()}
	if why.text == "" {
		why = m.newLeaseEndReason(cause.ProcessExited)
	}
	m.endLease(w, why)
	return Result{IDs: ids}, nil
}

// newCaller returns the process that sent a command, identified by its token and its incarnation.
func newCaller(c interface {
	GetToken() string
	GetIncarnation() string
},
) state.Caller {
	return state.Caller{Token: c.GetToken(), Incarnation: c.GetIncarnation()}
}
