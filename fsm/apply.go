package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
)

// applyCommand gives a command the next sequence number, and applies it. If the command is a repeated request whose
// result is stored, applyCommand returns that result and changes nothing.
func (m *Machine) applyCommand(c Command) Result {
	s := m.st
	seq := s.NextSeq()
	m.firstEffect = len(m.effects)
	id := string(c.GetRequestId())
	keep := isRemembered(c)
	if keep { // the results of all other commands are never stored, so they need no lookup in this large table
		if old, ok := s.StoredResult(id); ok {
			r := storedResult(old)
			r.RequestID, r.Seq, r.Ignored = id, seq, true
			return r
		}
	}
	r, refusal := m.callHandler(c)
	m.finishCommand()
	r.RequestID, r.Seq, r.Refusal = id, seq, refusal
	mayPassLater := refusal != nil && (refusal.Code == CodeBusy || refusal.Code == CodeExhausted)
	if keep && !mayPassLater {
		m.storeResult(id, r)
	}
	return r
}

func (m *Machine) bootstrap(c *limpetv1.Bootstrap) (Result, *Refusal) {
	s := m.st
	if id := s.ClusterID(); id != "" {
		return Result{IDs: []string{id}, Ignored: true}, nil
	}
	if !ids.Valid(c.GetTenantId()) {
		return Result{}, refuse(CodeInvalid, "tenant_id", c.GetTenantId(), cause.MustBeUUID)
	}
	if c.GetClusterId() == "" || c.GetKeyId() == "" || len(c.GetKey()) == 0 {
		return Result{}, refuse(CodeInvalid, "bootstrap", c.GetClusterId(), cause.BootstrapMissing)
	}
	if c.GetSettings() != nil {
		if _, refusal := m.putSettings(&limpetv1.PutSettings{Settings: c.GetSettings()}); refusal != nil {
			return Result{}, refusal
		}
	}
	if level := int(c.GetLevel()); level > s.Level() {
		s.SetLevel(level)
	}
	s.SetClusterID(c.GetClusterId())
	s.SetTenant(&state.Tenant{ID: state.TenantID(c.GetTenantId()), Name: c.GetTenantName(), CreatedWall: s.Wall()})
	s.SetKey(&state.Key{ID: c.GetKeyId(), Private: c.GetKey(), Public: c.GetPublicKey(), CreatedWall: s.Wall()})
	return Result{IDs: []string{c.GetClusterId()}}, nil
}

func (m *Machine) putSettings(c *limpetv1.PutSettings) (Result, *Refusal) {
	s, wrong, got := settings.Read(c.GetSettings())
	if wrong != "" {
		return Result{}, refuse(CodeInvalid, wrong, itoa(got), cause.NegativeSetting)
	}
	m.st.SetSettings(s)
	return Result{}, nil
}
