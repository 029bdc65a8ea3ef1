package state

import (
	"cmp"
	"math"
	"time"
)

// This file computes when a stored key expires. fsm/class_expiry.go has the rules.

// Forever is the keep of a stored class whose keys never expire.
const Forever = time.Duration(math.MaxInt64)

// classKeepKey orders workers by tenant and class, and then the longest keep first.
type classKeepKey struct {
	tenant TenantID
	space  string
	keep   time.Duration
	worker WorkerID
}

func lessClassKeep(a, b classKeepKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.space, b.space), cmp.Compare(b.keep, a.keep), cmp.Compare(a.worker, b.worker)) < 0
}

// classKeepKeys returns the worker's entries in the index classKeeps.
func (w *Worker) classKeepKeys() (keys []classKeepKey) {
	for i := range w.Classes {
		if c := &w.Classes[i]; c.Keep != 0 && w.Lease.State != LeaseLost {
			keys = append(keys, classKeepKey{w.Tenant, c.Space, c.Keep, w.ID})
		}
	}
	return keys
}

// FreeWorkflow returns the workflow that frees the keys of a class.
func (v View) FreeWorkflow(t TenantID, class string) (*Workflow, bool) {
	return v.Workflow(t, class+freeSuffix)
}

// ClassKeep returns the longest keep among the workers of a class that have a lease, or else the keep of its last worker. It returns
// 0 if no worker has declared one.
//
//go:noinline
func (v View) ClassKeep(t TenantID, class string) time.Duration {
	if k, ok := tablesOf(v).classKeeps.First(classKeepKey{tenant: t, space: class, keep: Forever}); ok && k.tenant == t && k.space == class {
		return k.keep
	}
	if flow, ok := v.FreeWorkflow(t, class); ok {
		return flow.Keep
	}
	return 0
}

// RestartKeep lets the keep of all keys begin again now.
//
//go:noinline
func (s *State) RestartKeep() { tablesOf(s.View).restoredAt = max(1, s.Now()) }

// OwnKeep returns the time from the latest use of a key until its ExpiresAt. If the key doesn't store that time, its latest commit
// counts as its latest use.
func (v View) OwnKeep(k *StoredKey) time.Duration {
	return cmp.Or(k.Keep, max(1, k.ExpiresAt.Sub(v.Now())+time.Duration(v.Wall()-k.UpdatedWall)))
}

// ExpiryOf returns when a key expires if nobody uses it, or 0 if it never does. The result is never before k.ExpiresAt.
//
//go:noinline
func (v View) ExpiryOf(k *StoredKey) Instant {
	if k.ExpiresAt == 0 || k.Keep == Forever {
		return k.ExpiresAt
	}
	own, current := v.OwnKeep(k), v.ClassKeep(k.ID.Tenant(), k.ID.Space())
	if current == Forever {
		return 0
	}
	at := k.ExpiresAt.Add(max(0, current-own))
	if restoredAt := tablesOf(v).restoredAt; restoredAt != 0 {
		at = max(at, restoredAt.Add(cmp.Or(max(k.Keep, current), own)))
	}
	return at
}

func (c *checker) checkClassKeeps() {
	t, keeps := tablesOf(c.v), 0
	t.workers.Scan(func(_ WorkerID, w *Worker) bool {
		for _, k := range w.classKeepKeys() {
			keeps++
			checkWorkerIndexed(c, w, "classKeeps", t.classKeeps, k)
		}
		return true
	})
	if keeps != t.classKeeps.Len() {
		c.addProblem("indexes: keeps of classes %d/%d (true/indexed)", keeps, t.classKeeps.Len())
	}
}
