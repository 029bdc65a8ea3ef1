package state

import (
	"cmp"
	"math"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// limitAt returns the concurrency limit that a key belongs to, from the latest version of the workflow. It returns
// false if this version no longer has the limit. The limit of a class is an exception; see holdingMethod.
func (v View) limitAt(key string) (l definition.Limit, ok bool) {
	owner, sum, named := limitstate.SplitKey(key)
	if !named {
		return definition.Limit{}, false
	}
	var latest *Version
	if limitstate.IsTenantKey(key) {
		if latest, ok = v.newestVersionDeclaring(limitstate.LimitPrefix(key)); !ok {
			latest, ok = v.holdingMethod(key)
		}
	} else if w, _ := tablesOf(v).workflows.Get(WorkflowID(owner)); w != nil {
		latest, ok = v.Version(w.Latest)
	}
	if ok {
		l, ok = latest.Limit(sum)
	}
	return l, ok
}

// holdingMethod returns the definition of a call that has a place at a key, if its method has become shared. If all methods
// of a class have, no latest version has the limit. But workers with older code still need their calls in turn.
func (v View) holdingMethod(key string) (*Version, bool) {
	c := v.OldestHolder(key, "")
	if c == nil || !v.Has(feature.SharedMethods) {
		return nil, false
	}
	r, ok := v.Run(c.Run)
	if !ok {
		return nil, false
	}
	flow, ok := v.WorkflowByID(r.Workflow)
	if !ok {
		return nil, false
	}
	latest, ok := v.Version(flow.Latest)
	return v.MustVersion(r.Version), ok && latest.SharedMethod
}

// DeclaredMax returns the number of places of a concurrency limit, which the latest version of the workflow declares.
// If an expression computes the number, the value for the newest run with the key applies. If the latest version no
// longer has the limit, there is no maximum.
//
//go:noinline
func (v View) DeclaredMax(key string) int {
	l, ok := v.limitAt(key)
	if !ok {
		return math.MaxInt32
	}
	most := int(l.Max)
	if l.MaxExpression != "" {
		most = v.maxOfNewestClaim(key, v.fixedMaxOfSharedLimit(key, most))
	}
	return most
}

// maxOfNewestClaim returns the size of a concurrency limit at one key. This is the size that the newest run with this
// key has computed. If no run has computed one, the result is fallback.
func (v View) maxOfNewestClaim(key string, fallback int) int {
	key = limitstate.BaseKey(key)
	tablesOf(v).claimEntries.Descend(claimIndexEntry{key: key, role: computedSizeRole, priority: 1}, func(k claimIndexEntry) bool {
		if k.key == key && k.role == computedSizeRole {
			c, _ := tablesOf(v).claims.Get(k.claim)
			fallback = int(c.KeyAt(key).Limit)
		}
		return false
	})
	return fallback
}

// The field Cond of a [Case] usually contains the index of a condition. If the case computes the key of a limit
// instead, Cond contains the index of the limit plus one of these numbers.
const (
	taskLimitOffset = 1000
	runLimitOffset  = 2000
)

// LimitCase returns the [Case] that asks the leader to compute the key of a limit. limit is the index of the limit in
// the task definition, or in the workflow definition if ofRun is true.
func LimitCase(t TaskRunID, ofRun bool, limit int) *Case {
	if ofRun {
		return &Case{Task: t, Cond: runLimitOffset + limit}
	}
	return &Case{Task: t, Cond: taskLimitOffset + limit}
}

// ForKey reports whether the expression of the case computes the key of a limit, and is not a condition of a task.
func (x *Case) ForKey() bool { return x.Cond >= taskLimitOffset && x.Step == "" }

// LimitOf returns the limit whose key the leader computes for the case x, the claim that waits for the key, and the
// index of the key in the claim. It returns nil if the claim has ended.
func (v View) LimitOf(x *Case) (l *definition.Limit, c *limitstate.Claim, at int) {
	t, ok := v.TaskRun(x.Task)
	if !ok || !x.ForKey() {
		return nil, nil, 0
	}
	version, ok := v.Version(t.Version)
	if !ok {
		return nil, nil, 0
	}
	limits, id := v.Task(t).Limits, limitstate.TaskRunClaim(t.ID)
	if at = x.Cond - taskLimitOffset; x.Cond >= runLimitOffset {
		limits, id, at = version.Limits, limitstate.RunClaim(t.Run), x.Cond-runLimitOffset
	}
	c, ok = v.Claim(id)
	if !ok || at >= len(limits) || at >= len(c.Keys) {
		return nil, nil, 0
	}
	return &limits[at], c, at
}

// ChooseLimitKey returns the value of a limit's expression for a run: text or earlier. text is the value in the current
// format. earlier is the value in the format of release 0.0.2, which wrote numbers from 1,000,000 on with an
// exponent, or empty if both are equal. The result is earlier while some nodes may run that release, and while other
// runs have or want a place under this value.
func (v View) ChooseLimitKey(t TenantID, w WorkflowID, l *definition.Limit, text, earlier string) string {
	if earlier == "" || l == nil || l.Strategy == definition.BatchGroupKey || (l.Rate != nil && v.Has(feature.ExactNumbers)) {
		return text
	}
	if !v.Has(feature.ExactNumbers) {
		return earlier
	}
	value, _ := l.ParseResult(earlier)
	key := limitstate.WorkflowKey(string(w), l.Sum, value)
	if l.Name != "" {
		key = limitstate.TenantKey(string(t), l.Sum, value)
	}
	if n := v.CountsAt(key); n.Holding+n.Admitted+n.AdmittedPinned+n.Waiting > 0 {
		return earlier
	}
	return text
}

// ChooseKey is like [View.ChooseLimitKey], for the limit and the run that a question is about.
func (v View) ChooseKey(q *Question, text, earlier string) string {
	l, _, _ := v.LimitOf(q.Case)
	r, ok := v.Run(q.Run)
	if !ok {
		return text
	}
	return v.ChooseLimitKey(r.Tenant, r.Workflow, l, text, earlier)
}

// ChooseIdempotencyKey returns key or earlier, the same idempotency key in two number formats. It follows the rules of
// [View.ChooseLimitKey].
func (v View) ChooseIdempotencyKey(t TenantID, key, earlier string) string {
	if earlier == "" {
		return key
	}
	if _, isTaken := v.IdempotencyRecord(t, earlier); isTaken || !v.Has(feature.ExactNumbers) {
		return earlier
	}
	return key
}

// LimitText returns the name of a shared limit, or the expression of a limit without a name. It is empty if the latest
// version of the workflow no longer has the limit.
//
//go:noinline
func (v View) LimitText(key string) string {
	l, _ := v.limitAt(key)
	return cmp.Or(l.Name, l.Expression)
}

// sharedLimitKey is an entry of the index of shared concurrency limits: one for each workflow whose latest version
// declares the limit.
type sharedLimitKey struct {
	limit   string // beginning of all keys of the limit; see [limitstate.LimitPrefix]
	age     int64  // lower for a version that was registered later
	version VersionID
}

func lessSharedLimit(a, b sharedLimitKey) bool {
	return cmp.Or(cmp.Compare(a.limit, b.limit), cmp.Compare(a.age, b.age), cmp.Compare(a.version, b.version)) < 0
}

func sharedLimitKeys(w *Workflow, v *Version) []sharedLimitKey {
	limits := v.Shared()
	out := make([]sharedLimitKey, len(limits))
	for i := range limits {
		out[i] = sharedLimitKey{limitstate.LimitPrefix(limitstate.TenantKey(string(v.Tenant), limits[i].Sum, "")), -int64(w.Declared), v.ID}
	}
	return out
}

// markSharedLimitChanged adds the keys of a shared limit to the changes for [State.NextChange], because the size of the
// limit may have changed.
func (s *State) markSharedLimitChanged(limit string) {
	n := 0
	s.eachQueueKey(limit+"/", func(key string) {
		if n++; n <= maxRecheckedKeys {
			s.addPendingChange(key)
		}
	})
}

// VersionsDeclaring returns the latest version of each workflow that declares a shared limit. The most recently
// registered version comes first, and defines the size of the limit.
//
//go:noinline
func (v View) VersionsDeclaring(t TenantID, l *definition.Limit) (out []*Version) {
	limit := limitstate.LimitPrefix(limitstate.TenantKey(string(t), l.Sum, ""))
	tablesOf(v).sharedLimits.Ascend(sharedLimitKey{limit: limit, age: math.MinInt64}, func(k sharedLimitKey) bool {
		if k.limit == limit {
			version, _ := v.Version(k.version)
			out = append(out, version)
		}
		return k.limit == limit
	})
	return out
}

// fixedMaxOfSharedLimit returns the size of a shared limit that the newest workflow version with a fixed size declares.
// If all versions compute the size with an expression, the result is fallback.
func (v View) fixedMaxOfSharedLimit(key string, fallback int) int {
	if owner, sum, _ := limitstate.SplitKey(key); limitstate.IsTenantKey(key) {
		for _, version := range v.VersionsDeclaring(TenantID(owner), &definition.Limit{Sum: sum}) {
			if l, _ := version.Limit(sum); l.MaxExpression == "" {
				return int(l.Max)
			}
		}
	}
	return fallback
}

// newestVersionDeclaring returns the most recently registered version that declares a shared limit. This version
// defines the size of the limit.
func (v View) newestVersionDeclaring(limit string) (*Version, bool) {
	k, ok := tablesOf(v).sharedLimits.First(sharedLimitKey{limit: limit, age: math.MinInt64})
	if !ok || k.limit != limit {
		return nil, false
	}
	return v.Version(k.version)
}
