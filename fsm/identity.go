package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// reuseWorker handles the registration of a process whose identity may belong to an existing worker. If done is true,
// the process continues as this worker, or its registration is refused. If done is false, the process becomes a new
// worker, which the caller must create.
func (m *Machine) reuseWorker(n *state.Worker) (res Result, refusal *Refusal, done bool) {
	s := m.st
	w, ok := s.WorkerWithIdentity(n.Tenant, n.Identity)
	if !ok {
		return Result{}, nil, false
	}
	same := n.Incarnation != "" && w.Incarnation == n.Incarnation
	if !same && (!w.CanBeReplaced() || w.Lease.State != state.LeaseLost && w.Token != n.Token) {
		return Result{}, refuse(CodeBusy, "labels."+limpetv1.LabelIdentity, n.Identity, cause.IdentityTaken, truncate(w.Name, maxQuotedValue), string(w.ID), w.Lease.State.String()), true
	}
	if w.Generation != n.Generation {
		m.supersedeWorker(w, n.Generation)
		return Result{}, nil, false
	}
	m.replaceProcess(w, n, same)
	return Result{IDs: []string{string(w.ID)}}, nil, true
}

// replaceProcess makes the process that has registered as n the current process of the existing worker w. same is true
// if it is the same process as before, which registers again.
func (m *Machine) replaceProcess(w, n *state.Worker, same bool) {
	s := m.st
	back := *n
	back.ID, back.Lease, back.Mode = w.ID, w.Lease, w.Mode
	back.RegisteredAt, back.RegisteredWall, back.LastAssigned = w.RegisteredAt, w.RegisteredWall, w.LastAssigned
	back.LeaseLosses, back.LastLeaseLoss, back.QuietUntil = w.LeaseLosses, w.LastLeaseLoss, w.QuietUntil
	back.DrainBy, back.Drained, back.OwnMode, back.Paused = w.DrainBy, w.Drained, w.OwnMode, w.Paused
	// The registration ends a drain that was completed or during which the worker unsubscribed. It also ends a mode that
	// the previous process has set.
	if w.Drained || w.HasUnsubscribed() && w.Mode == state.ModeDraining || w.OwnMode && !same {
		back.EndOwnMode()
	}
	for t := range s.Assignments(w.ID) { // count the used slots again, because the process may have other slot types than before
		if t.TakesSlots() {
			back.CountSlots(s.Task(t).Slots, 1)
		}
	}
	for i := range back.Slots {
		back.Slots[i].Units = max(back.Slots[i].Units, back.Used[i].Units)
	}
	if !same {
		// The previous process has no task runs left, because its lease is lost or it never opened a stream. The new
		// epoch makes the machine refuse assignments that were meant for the previous process.
		back.Lease.Epoch++
		back.Lease.Node, back.Lease.Session = "", ""
		m.setLeaseState(&back.Lease, state.LeaseSuspect, m.newRegisteredAgainReason())
	}
	m.storeWorker(&back)
	// The new process may lack an action that pinned runs need.
	m.markTasksOfLostWorker(back.ID)
	m.endLeaseIfDrained(back.ID)
}

// supersedeWorker ends the lease of a worker, because a process has registered with the same identity but another
// generation. The new generation means that the local state of the worker is lost. So the process becomes a new worker.
func (m *Machine) supersedeWorker(w *state.Worker, generation string) {
	why := m.newLeaseEndReason(cause.StateGone, w.Generation, generation)
	if w.Lease.State != state.LeaseLost {
		m.endLease(w, why)
		return
	}
	n := *w
	why.storeIn(&n.Lease)
	m.storeWorker(&n)
	m.markTasksOfLostWorker(n.ID)
}

// CheckProcess returns a refusal if a call doesn't come from the current process of the worker.
func CheckProcess(w *state.Worker, c state.Caller) *Refusal {
	switch {
	case w.IsSuperseded():
		return refuseWithReason(CodeFenced, "worker_id", string(w.ID), cause.Because(cause.WorkerSuperseded).From(storedLeaseReason(&w.Lease)))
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

// reportExit ends the lease of a worker whose process has exited. The agent that started the process sends this
// command.
func (m *Machine) reportExit(c *limpetv1.ReportExit) (Result, *Refusal) {
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	if w.Lease.State == state.LeaseLost || c.GetIncarnation() == "" || !w.IsSameProcess(state.Caller{Incarnation: c.GetIncarnation()}) {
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
