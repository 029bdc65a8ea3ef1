package limits

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A claim and its index entries are a large part of the cost of a call of a class. But a run that is alone at its sticky key
// can't wait at the limit of this key, and delays nobody there. So such a run gets no stored claim, and the limiter lets its
// task run pass like any task run without a claim.
//
// When a second run joins the key, the first run's claim is stored before anything else happens, in the stage that it would
// have reached; see [state.View.ClaimOfRun]. From then on, it is an ordinary claim.
//
// The invariant is: a run with an implied claim is the only unfinished run of its key. [state.View.Check] tests it. Other runs
// don't ask for its place, because the limit's value of each run is its sticky key. That is not so for versions from before
// sticky keys that have a limit with the same name. While the state has such a version, all claims are stored. Nodes don't
// register new ones. One exception remains: a replayed run keeps its sticky key, but gets the limit's value from the latest
// version if its own was deleted. It can then take the place of another key, but it doesn't use that key's state.

// ImpliesClaim reports whether a new run of the version v needs no stored claim. The run must be stored already. If the
// result is true, the caller queues its task run, and doesn't call [Limiter.RunCreated].
func (l *Limiter) ImpliesClaim(r *state.Run, v *state.Version, verdict *limpetv1.Verdict) bool {
	if !r.UsesKey() || !l.st.Has(feature.ImpliedClaims) || !v.HasOnlyKeyLimit() || l.st.HasPlainKeyLimits() {
		return false
	}
	values := verdict.GetLimits()
	hasValueOfKey := verdict.GetVersionId() == string(v.ID) && len(values) == 1 && values[0] == r.Sticky.ID.Key()
	return hasValueOfKey && l.st.OnlyKeyRun(r.Sticky.ID) != nil
}

// KeyJoined is called before a new or replayed run is stored that has the sticky key of an unfinished run. It stores the
// claim of that run, if it is implied.
func (l *Limiter) KeyJoined(key state.KeyID) {
	first := l.st.OnlyKeyRun(key)
	if first == nil || !l.st.HasImpliedClaim(first) {
		return
	}
	c, _ := l.st.ClaimOfRun(first)
	if c.Stage == limitstate.Idle {
		l.advance(c, l.hasQueuedTask(c))
		l.updateWaitsForLimit(c) // a replay with another expression can have given the place to a run of another key
	} else {
		l.st.SetClaim(c)
	}
}
