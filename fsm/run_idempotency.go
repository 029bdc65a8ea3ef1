package fsm

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains the rules for idempotency keys. If several triggers of a tenant have the same key, only the first
// one starts a run, until the key expires. The key is the value of an expression over the input of the run. The node
// that receives the trigger evaluates the expression. The rules only check that the latest version of the workflow
// still has this expression. A run reserves its key in the command that starts the run.
//
// A caller can also choose a key itself. Such a run holds two keys if its workflow has an expression too.

const (
	// MaxKey limits the length of an idempotency key, in bytes.
	MaxKey = 1024
	// maxIdempotencyKeys and maxIdempotencyKeyBytes limit the keys of all tenants together, because every node has them
	// in memory. A tenant can use at most half of what the other tenants leave free.
	maxIdempotencyKeys     = 1_000_000
	maxIdempotencyKeyBytes = 512 << 20
	// maxCallerKeys is the limit for the compact keys of callers, which take about as many bytes then.
	maxCallerKeys = 12_000_000
)

// hasCurrentIdempotencyKey reports whether the idempotency key in given was computed with the expression that version v
// declares. The node that computed the key may have used an older version with the same expression.
func (m *Machine) hasCurrentIdempotencyKey(v *state.Version, given *limpetv1.Verdict) bool {
	if given.GetVersionId() == string(v.ID) {
		return true
	}
	old, ok := m.st.Version(state.VersionID(given.GetVersionId()))
	return ok && old.Workflow == v.Workflow && old.Idempotency != nil && v.Idempotency != nil && old.Idempotency.Expression == v.Idempotency.Expression
}

// idempotencyKey returns the idempotency key of a run, or an empty string if the workflow has no idempotency
// expression.
func (m *Machine) idempotencyKey(v *state.Version, given *limpetv1.Verdict) (string, *Refusal) {
	if v.Idempotency == nil {
		return "", nil
	}
	const field = "idempotency.expression"
	text, key := v.Idempotency.Expression, given.GetKey()
	switch {
	case !m.hasCurrentIdempotencyKey(v, given):
		return "", refuse(CodeBusy, "name", v.Name, cause.VerdictOld)
	case given.GetFault() != "":
		return "", refuse(CodeInvalid, field, text, cause.KeyBroken, given.GetFault())
	case key == "":
		return "", refuse(CodeInvalid, field, text, cause.KeyEmpty)
	case len(key) > MaxKey:
		return "", refuse(CodeInvalid, field, text, cause.KeyTooLong, itoa(MaxKey))
	}
	return key, nil
}

// planIdempotencyKey sets the idempotency key of a run that is about to start, and looks for a run that already has
// this key.
func (m *Machine) planIdempotencyKey(tenant state.TenantID, p *runPlan) *Refusal {
	if m.st.Has(feature.CallerKeys) {
		p.callerKey = p.spec.GetCallerKey()
	}
	if len(p.callerKey) > MaxKey {
		return refuse(CodeInvalid, "caller_key", truncate(p.callerKey, maxQuotedValue), cause.MemoKeyTooLong, itoa(MaxKey))
	}
	if p.callerKey != "" && p.spec.GetCallerKeyTtl() <= 0 {
		return refuse(CodeInvalid, "caller_key_ttl", itoa(p.spec.GetCallerKeyTtl()), cause.TTLMissing)
	}
	var refusal *Refusal
	if p.idempotencyKey, refusal = m.idempotencyKey(p.version, p.spec.GetVerdict()); refusal != nil {
		return refusal
	}
	m.findRunWithSameIdempotencyKey(tenant, p)
	return nil
}

// hasCallerKey reports whether a command starts a run whose caller has chosen an idempotency key.
func hasCallerKey(c Command) bool {
	_, specs := RunSpecsOf(c)
	return slices.ContainsFunc(specs, func(r *limpetv1.RunSpec) bool { return r.GetCallerKey() != "" })
}

// findRunWithSameIdempotencyKey looks for a run that already has the idempotency key of a planned run. The trigger then
// returns this run and starts no new one. The exception is a planned run that repeats a run from the history, or the
// failed child run of a withdrawn step: it takes over the key of that run.
func (m *Machine) findRunWithSameIdempotencyKey(tenant state.TenantID, p *runPlan) {
	if p.callerKey != "" {
		if x, ok := m.st.IdempotencyRecord(tenant, p.callerKey); ok {
			p.existingRun, p.keyTaken = x.Run, true
			return
		}
	}
	if p.idempotencyKey == "" {
		return
	}
	x, ok := m.st.IdempotencyRecord(tenant, p.idempotencyKey)
	if !ok {
		return
	}
	_, inMemory := m.st.Run(x.Run)
	isRetakenChild := p.childKey != "" && m.st.Has(feature.RetakenSteps)
	if (!inMemory || isRetakenChild) && m.st.Has(feature.KeyTakeover) && string(x.Run) == p.spec.GetRepeats() {
		return
	}
	p.existingRun, p.keyTaken = x.Run, true
}

// checkIdempotencyKeysAreFree refuses planned child runs if another run holds the idempotency key of one of them, or if
// two of them have the same key. Two plans with the same child key are one run.
func checkIdempotencyKeysAreFree(plans []runPlan) *Refusal {
	children := map[string]string{} // child keys by idempotency key; never iterated, because the order of a map is random
	for i := range plans {
		p := &plans[i]
		if p.keyTaken {
			return refuse(CodeConflict, "name", p.spec.GetWorkflow(), cause.IdempotencyKeyTaken, string(p.existingRun))
		}
		if p.idempotencyKey == "" {
			continue
		}
		if other, ok := children[p.idempotencyKey]; ok && other != p.childKey {
			return refuse(CodeConflict, "name", p.spec.GetWorkflow(), cause.KeyTwice, truncate(p.idempotencyKey, maxQuotedValue))
		}
		children[p.idempotencyKey] = p.childKey
	}
	return nil
}

// releaseKey releases an idempotency key before it expires, so that another run can start with it.
func (m *Machine) releaseKey(c *limpetv1.ReleaseKey) (Result, *Refusal) {
	x, ok := m.st.IdempotencyRecord(state.TenantID(c.GetTenantId()), c.GetKey())
	switch {
	case !ok:
		return Result{}, refuse(CodeNotFound, "key", c.GetKey(), cause.KeyFree)
	case c.GetRunId() != "" && c.GetRunId() != string(x.Run):
		return Result{}, refuse(CodeConflict, "run", c.GetRunId(), cause.KeyOfAnother, truncate(x.Key, maxQuotedValue), string(x.Run))
	}
	m.st.DeleteIdempotencyRecord(x)
	if c.GetActor() != "" {
		m.addAuditRecord(&state.Audit{Tenant: x.Tenant, Actor: c.GetActor(), Action: "run release-key", Target: string(x.Run), From: truncate(x.Key, maxQuotedValue)})
	}
	return Result{IDs: []string{string(x.Run)}}, nil
}

// checkRoomForIdempotencyKeys refuses runs if their idempotency keys would leave too little room for other tenants.
func checkRoomForIdempotencyKeys(s state.View, tenant state.TenantID, plans []runPlan) *Refusal {
	more, bytes, moreCompact := 0, 0, 0
	add := func(key string) {
		if key != "" {
			more++
			bytes += (&state.IdempotencyRecord{Key: key}).Cost()
		}
	}
	for i := range plans {
		p := &plans[i]
		if p.existingRun != "" {
			continue
		}
		add(p.idempotencyKey)
		if p.callerKey != "" && s.Has(feature.CompactCallerKeys) {
			moreCompact++
		} else {
			add(p.callerKey)
		}
	}
	if more+moreCompact == 0 {
		return nil
	}
	used := s.UsageOf(tenant)
	n, size := s.CountIdempotencyRecords()
	if more > 0 && exceedsFairShare(s, tenant, sharedResource{n, used.Keys, more, maxIdempotencyKeys}, sharedResource{size, used.KeyBytes, bytes, maxIdempotencyKeyBytes}) {
		return refuse(CodeExhausted, "runs", itoa(more), cause.NoRoomForKey, itoa(n), itoa(size))
	}
	n, size = s.CountCallerKeys()
	if moreCompact > 0 && exceedsFairShare(s, tenant, sharedResource{n, used.CallerKeys, moreCompact, maxCallerKeys}) {
		return refuse(CodeExhausted, "runs", itoa(moreCompact), cause.NoRoomForKey, itoa(n), itoa(size))
	}
	return nil
}

// reserveIdempotencyKeys reserves the idempotency keys of a new run.
func (m *Machine) reserveIdempotencyKeys(r *state.Run, p *runPlan) {
	s := m.st
	switch until := s.Now().Add(time.Duration(p.spec.GetCallerKeyTtl())); {
	case p.callerKey == "":
	case s.Has(feature.CompactCallerKeys):
		s.SetCallerKey(r.Tenant, p.callerKey, r.ID, until)
	default:
		s.SetIdempotencyRecord(&state.IdempotencyRecord{Tenant: r.Tenant, Key: p.callerKey, Run: r.ID, Until: until})
	}
	if rule := p.version.Idempotency; p.idempotencyKey != "" {
		s.SetIdempotencyRecord(&state.IdempotencyRecord{Tenant: r.Tenant, Key: p.idempotencyKey, Run: r.ID, Until: s.Now().Add(rule.TTL), WhileLive: rule.WhileLive})
	}
}

// releaseIdempotencyKeyAtEnd releases the idempotency key of a run that has ended, if the workflow reserves keys only
// for unfinished runs. It does nothing if the key has expired in the meantime and now belongs to another run.
func (m *Machine) releaseIdempotencyKeyAtEnd(r *state.Run) {
	if r.Key == "" {
		return
	}
	if x, ok := m.st.IdempotencyRecord(r.Tenant, r.Key); ok && x.WhileLive && x.Run == r.ID {
		m.st.DeleteIdempotencyRecord(x)
	}
}

// checkIdempotency refuses invalid settings for idempotency keys. It doesn't compile the expression, because the node
// that received the registration has done so.
func checkIdempotency(x *limpetv1.Idempotency) *Refusal {
	switch {
	case x == nil:
	case x.GetTtl() <= 0:
		return refuse(CodeInvalid, "idempotency.ttl_ms", itoa(x.GetTtl()), cause.TTLMissing)
	case x.GetMethod() < 0 || x.GetMethod() > definition.IdempotencyStatus:
		return refuse(CodeInvalid, "idempotency.method", itoa(x.GetMethod()), cause.MethodIsNone)
	}
	return nil
}
