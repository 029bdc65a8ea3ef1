package fsm

import (
	"cmp"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// maxAuditRecords limits the audit records of all tenants together. When there are too many, the oldest record of the
// tenant with the most records is deleted.
const maxAuditRecords = 1000

// addAuditRecord adds a record to the audit log. It truncates a long reason.
func (m *Machine) addAuditRecord(a *state.Audit) {
	if a.Why != nil && !m.st.Has(feature.ReasonCodes) {
		a.Reason, a.Why = say.Stored(*a.Why), nil
	}
	a.Reason, a.Actor = truncate(a.Reason, maxTextBytes), cmp.Or(a.Actor, "limpet")
	m.st.AddAudit(a, maxAuditRecords)
}

// addBatchAuditRecord adds one audit record for a command that an operator applied to several objects. One record for
// each object could displace all older records. Commands that changed nothing, and commands without an actor, are not
// recorded.
func (m *Machine) addBatchAuditRecord(tenant, actor, action string, ids []string, reason string, did Result) {
	if actor == "" || did.Ignored {
		return
	}
	target := ids[0]
	if more := len(ids) - 1; more > 0 {
		target += " and " + itoa(more) + " more"
	}
	m.addAuditRecord(&state.Audit{Tenant: state.TenantID(tenant), Actor: actor, Action: action, Target: target, Reason: reason})
}

// addToOperation records that a command has changed count objects, of which first is the first. If an earlier command of the
// same operation has a record like a, that record counts them. Otherwise, a is added.
func (m *Machine) addToOperation(a *state.Audit, first string, count int) {
	var earlier *state.Audit
	if a.Operation != "" {
		earlier = m.st.AuditOfOperation(a.Tenant, a.Operation)
	}
	continuesEarlier := earlier != nil && earlier.Action == a.Action && earlier.Actor == a.Actor && earlier.Reason == truncate(a.Reason, maxTextBytes)
	if continuesEarlier {
		a = new(*earlier)
		first = strings.TrimSuffix(a.Target, " and "+itoa(a.Runs-1)+" more")
	}
	if a.Runs += int64(count); a.Runs > 1 {
		first += " and " + itoa(a.Runs-1) + " more"
	}
	if a.Target = first; continuesEarlier {
		m.st.ReplaceAudit(a)
	} else {
		m.addAuditRecord(a)
	}
}

// recordAct adds an audit record for an operator's action that doesn't change the replicated state.
func (m *Machine) recordAct(c *limpetv1.RecordAct) (Result, *Refusal) {
	if _, ok := m.st.Tenant(state.TenantID(c.GetTenantId())); !ok {
		return Result{}, refuse(CodeInvalid, "tenant_id", c.GetTenantId(), cause.ActTenantUnknown)
	}
	if c.GetAction() == "" {
		return Result{}, refuse(CodeInvalid, "action", "", cause.ActMissing)
	}
	m.addAuditRecord(&state.Audit{
		Tenant: state.TenantID(c.GetTenantId()), Actor: c.GetActor(), Action: c.GetAction(), Target: c.GetTarget(), Reason: c.GetReason(),
	})
	return Result{}, nil
}
