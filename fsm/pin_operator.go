package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains the commands with which operators change pins. Each command must contain a reason, which is
// written to the audit log.

func (m *Machine) releasePin(c *limpetv1.ReleasePin) (Result, *Refusal) {
	r, p, refusal := m.findMovablePin(c.GetTenantId(), c.GetRunId(), c.GetReason(), "release")
	if refusal != nil {
		return Result{}, refusal
	}
	if r.Sticky != nil {
		return Result{}, refuse(CodeConflict, "run_id", c.GetRunId(), cause.StickyKeyDecides, r.Sticky.ID.Name())
	}
	m.addAuditRecord(&state.Audit{
		Tenant: r.Tenant, Actor: c.GetActor(), Action: "pin release", Target: string(r.ID),
		From: string(p.Worker), Reason: c.GetReason(),
	})
	m.clearPin(r, p)
	return Result{IDs: []string{string(r.ID)}}, nil
}

// movePin pins a run to another worker.
func (m *Machine) movePin(c *limpetv1.MovePin) (Result, *Refusal) {
	s := m.st
	r, p, refusal := m.findMovablePin(c.GetTenantId(), c.GetRunId(), c.GetReason(), "move")
	if refusal != nil {
		return Result{}, refusal
	}
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	if w.ID == p.Worker {
		return Result{IDs: []string{string(r.ID), string(w.ID)}, Ignored: true}, nil
	}
	if refusal := checkMoveTarget(s.View, r, w); refusal != nil {
		return Result{}, refusal
	}
	m.addAuditRecord(&state.Audit{
		Tenant: r.Tenant, Actor: c.GetActor(), Action: "pin move", Target: string(r.ID),
		From: string(p.Worker), To: string(w.ID), Reason: c.GetReason(),
	})
	m.pinRun(movedPin(s.View, p, w.ID, state.PinOperator))
	return Result{IDs: []string{string(r.ID), string(w.ID)}}, nil
}

// checkMoveTarget refuses a worker if a run can't be moved to it.
func checkMoveTarget(s state.View, r *state.Run, w *state.Worker) *Refusal {
	switch {
	case r.Sticky != nil:
		return refuse(CodeConflict, "worker_id", string(w.ID), cause.StickyKeyDecides, r.Sticky.ID.Name())
	case w.Lease.State != state.LeaseLive:
		return refuse(CodeConflict, "worker_id", string(w.ID), cause.TargetLeaseNotLive, w.Lease.State.String())
	case w.Mode != state.ModeActive:
		return refuse(CodeConflict, "worker_id", string(w.ID), cause.TargetWorkerInactive, w.Mode.String())
	}
	v := s.MustVersion(r.Version)
	if gaps := runObjections(s, w, v, r, 1); len(gaps) > 0 {
		why := cause.Because(cause.TargetWorkerUnfit).From(gaps[0].reason())
		return refuseWithReason(CodeConflict, "worker_id", string(w.ID), why)
	}
	return nil
}

// CanMoveTo reports whether the pin of a run can be moved to a worker.
func CanMoveTo(v state.View, r *state.Run, w *state.Worker) bool {
	return r.Tenant == w.Tenant && checkMoveTarget(v, r, w) == nil
}

// findMovablePin returns a run and its pin, which an operator wants to move or release. It refuses this while a worker
// runs a task of the run: otherwise, two workers could run its tasks at the same time. reason is the operator's reason,
// which must not be empty. verb names the operation in the refusal, for example "move".
func (m *Machine) findMovablePin(tenant, run, reason, verb string) (*state.Run, *state.Pin, *Refusal) {
	s := m.st
	r, ok := s.Run(state.RunID(run))
	if !ok || string(r.Tenant) != tenant {
		return nil, nil, refuse(CodeNotFound, "run_id", run, cause.RunUnknown)
	}
	p, ok := s.Pin(r.ID)
	switch {
	case !ok:
		return nil, nil, refuse(CodeConflict, "run_id", run, cause.PinMissing)
	case r.Status.Final():
		return nil, nil, refuse(CodeConflict, "run_id", run, cause.RunOver)
	case reason == "":
		return nil, nil, refuse(CodeInvalid, "reason", "", cause.PinReasonMissing)
	}
	if hasActiveTask(s.View, r, "") {
		return nil, nil, refuse(CodeConflict, "run_id", run, cause.RunAtWork, verb)
	}
	return r, p, nil
}
