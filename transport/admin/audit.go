package admin

import (
	"context"
	"errors"
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// addToAudit adds an action of the caller to the audit log.
func (s *Service) addToAudit(ctx context.Context, tenant state.TenantID, action, target, reason string) error {
	_, err := s.calls.Propose(ctx, "record the action in the audit log", auditCommand(ctx, tenant, action, target, reason))
	return err
}

// auditCommand returns the command that adds an action of the caller to the audit log.
func auditCommand(ctx context.Context, tenant state.TenantID, action, target, reason string) *limpetv1.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{
		TenantId: string(tenant), Actor: call.CallerActor(ctx), Action: action, Target: target, Reason: reason,
	}}}
}

// withAudit calls act, which changes the cluster, and records the action in the audit log. If the target is this node,
// withAudit records the action before it calls act, because a node that has left the cluster can't write to the audit
// log. If act then fails, it records the failure too.
func (s *Service) withAudit(ctx context.Context, action, target, reason string, act func() error) error {
	tenant, err := s.calls.OperatorTenant(ctx)
	if err != nil {
		return err
	}
	record := func(action, reason string) error { return s.addToAudit(ctx, tenant, action, target, reason) }
	if target != string(s.cfg.Backend.Name()) {
		if err := act(); err != nil {
			return err
		}
		if err := record(action, reason); err != nil {
			return fmt.Errorf("the change was made, but it could not be recorded in the audit log: %w", err)
		}
		return nil
	}
	if err := record(action, reason); err != nil {
		return err
	}
	if err := act(); err != nil {
		return errors.Join(err, record(action+": failed", err.Error()))
	}
	return nil
}

// ListAudit returns the actions of operators, newest first.
func (s *Service) ListAudit(ctx context.Context, r *limpetv1.ListAuditRequest) (*limpetv1.ListAuditResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	limit := rowLimit(r.GetLimit(), defaultLimit)
	out := &limpetv1.ListAuditResponse{}
	for _, a := range call.AuditLog(s.view(), tenant, limit) {
		out.Acts = append(out.Acts, &limpetv1.AuditInfo{
			Seq: uint64(a.Seq), AtMs: nanosToMillis(a.Wall), Actor: a.Actor, Action: a.Action, Target: a.Target, From: a.From, To: a.To, Reason: a.Reason,
		})
	}
	return out, nil
}
