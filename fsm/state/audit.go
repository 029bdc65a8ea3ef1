package state

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Audit is an entry of the audit log. It describes an action of an operator, or an action that the cluster took because
// of an operator's setting.
type Audit struct {
	Seq    Seq
	Wall   int64
	Tenant TenantID
	// Actor names the caller, such as "token ID" for the holder of a token, or is "limpet" for the cluster.
	Actor string
	// Action is the name of the command in the command line, such as "snapshot restore".
	Action string
	// Target is the name or ID of the object, such as a run, a worker or a node.
	Target string
	From   string
	To     string
	Reason string
	// Why is the reason if the cluster acted by itself.
	Why *cause.Reason
	// Operation is the ID of a request whose commands share this entry, and Runs is the number of runs or keys that they have changed.
	Operation string
	Runs      int64
}

// Fields implements codec.Object.
func (a *Audit) Fields(c *codec.Codec) {
	codec.Num(c, 1, &a.Seq)
	codec.Num(c, 2, &a.Wall)
	codec.Str(c, 3, &a.Tenant)
	codec.Str(c, 4, &a.Actor)
	codec.Str(c, 5, &a.Action)
	codec.Str(c, 6, &a.Target)
	codec.Str(c, 7, &a.From)
	codec.Str(c, 8, &a.To)
	codec.Str(c, 9, &a.Reason)
	codec.Opt(c, 10, &a.Why)
	codec.Str(c, 11, &a.Operation)
	codec.Num(c, 12, &a.Runs)
}

// Audits returns up to limit entries of a tenant, newest first. A limit of 0 returns all stored entries.
func (v View) Audits(t TenantID, limit int) []*Audit {
	var out []*Audit
	tablesOf(v).audits.Reverse(func(_ Seq, a *Audit) bool {
		if a.Tenant == t {
			out = append(out, a)
		}
		return limit == 0 || len(out) < limit
	})
	return out
}

// AuditOfOperation returns the entry that the commands of a tenant's request share, or nil.
//
//go:noinline
func (v View) AuditOfOperation(t TenantID, operation string) (found *Audit) {
	tablesOf(v).audits.Reverse(func(_ Seq, a *Audit) bool {
		if a.Tenant == t && a.Operation == operation {
			found = a
		}
		return found == nil
	})
	return found
}

// ReplaceAudit replaces the stored entry that has the same Seq.
//
//go:noinline
func (s *State) ReplaceAudit(a *Audit) { tablesOf(s.View).audits.Set(a.Seq, a) }

// AddAudit stores an entry of the audit log, and deletes old entries while there are more than limit. Since cluster
// level 5, the tenant with the most entries loses its oldest one, so a tenant can't displace the entries of others.
// Entries of the same command get different sequence numbers.
func (s *State) AddAudit(a *Audit, limit int) {
	last, _, _ := tablesOf(s.View).audits.Max()
	a.Seq, a.Wall = max(tablesOf(s.View).seq, last+1), tablesOf(s.View).stamp.Wall
	tablesOf(s.View).audits.Set(a.Seq, a)
	for tablesOf(s.View).audits.Len() > limit {
		if !s.Has(feature.TenantShares) {
			tablesOf(s.View).audits.PopMin()
			continue
		}
		tablesOf(s.View).audits.Delete(s.nextAuditToDelete())
	}
}

// nextAuditToDelete returns the oldest entry of the tenant that has the most entries.
func (v View) nextAuditToDelete() (oldest Seq) {
	acts, most := map[TenantID]int{}, 0
	tablesOf(v).audits.Scan(func(_ Seq, a *Audit) bool {
		acts[a.Tenant]++
		most = max(most, acts[a.Tenant])
		return true
	})
	tablesOf(v).audits.Scan(func(at Seq, a *Audit) bool {
		oldest = at
		return acts[a.Tenant] < most
	})
	return oldest
}
