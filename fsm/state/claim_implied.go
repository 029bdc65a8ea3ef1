package state

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// The calls of a class take turns at a limit whose value is their sticky key. Most calls find no other call of their key, so
// nobody competes for their place. The state stores no claim for such a run. Its claim is implied: it follows from the run.
// fsm/limits/implied.go has the rules.

// HasOnlyKeyLimit reports whether the version has a single task, which waits for nothing but its turn among the runs of its
// sticky key.
func (v *Version) HasOnlyKeyLimit() bool {
	if v.KeyExpression == "" || len(v.Limits) != 1 || len(v.Tasks) != 1 || v.Conditional {
		return false
	}
	limit, task := &v.Limits[0], &v.Tasks[0]
	space, isForKeys := strings.CutPrefix(limit.Name, limpetv1.StickyKeyPrefix)
	isKeyLimit := isForKeys && space == v.KeySpace && limit.Strategy == definition.GroupRoundRobin && limit.MaxExpression == ""
	return isKeyLimit && len(task.Limits) == 0 && task.Batch == nil
}

// HasPlainKeyLimit reports whether the version has the limit of a space of sticky keys, but no sticky key. Nodes of release 0.0.3
// and earlier have stored such versions.
func (v *Version) HasPlainKeyLimit() bool {
	return v.KeyExpression == "" && slices.ContainsFunc(v.Shared(), func(l definition.Limit) bool {
		return strings.HasPrefix(l.Name, limpetv1.StickyKeyPrefix)
	})
}

// HasPlainKeyLimits reports whether runs without a sticky key may ask for places at the limit of a key.
//
//go:noinline
func (v View) HasPlainKeyLimits() bool { return tablesOf(v).plainKeyLimits > 0 }

// HasImpliedClaim reports whether a run needs a place at the limit of its sticky key, but has no stored claim.
func (v View) HasImpliedClaim(r *Run) bool {
	if !r.UsesKey() || r.Status.Final() || !v.MustVersion(r.Version).HasOnlyKeyLimit() {
		return false
	}
	_, isStored := v.Claim(limitstate.RunClaim(r.ID))
	return !isStored
}

// ClaimOfRun returns the claim of a run to the limits of its workflow, whether it is stored or implied. An implied claim is
// Idle until the first assignment of the run, and Holding from then on.
func (v View) ClaimOfRun(r *Run) (*limitstate.Claim, bool) {
	if !v.HasImpliedClaim(r) {
		return v.Claim(limitstate.RunClaim(r.ID))
	}
	c := v.NewClaim(r, r.Seq)
	c.Keys = []limitstate.Key{r.ConcurrencyKey("", &v.MustVersion(r.Version).Limits[0], r.Sticky.ID.Key())}
	c.Stage = limitstate.Idle
	if v.MustTaskRun(r.Tasks[0]).Worker != "" {
		c.Stage, c.Taken = limitstate.Holding, 1
	}
	return c, true
}
