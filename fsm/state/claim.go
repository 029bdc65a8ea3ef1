package state

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// Claim returns a claim by its ID. A claim is the request of a run or task run for places at limits.
//
//go:noinline
func (v View) Claim(id limitstate.ClaimID) (*limitstate.Claim, bool) {
	return tablesOf(v).claims.Get(id)
}

// ClaimOfTaskRun returns the claim of a task run to the limits of its task. For a task without limits, it is cheaper than
// [View.Claim], because it doesn't build the ID.
//
//go:noinline
func (v View) ClaimOfTaskRun(t *TaskRun) (*limitstate.Claim, bool) {
	if len(v.Task(t).Limits) == 0 {
		return nil, false
	}
	return v.Claim(limitstate.TaskRunClaim(t.ID))
}

// BlockingClaim returns the request for places at limits that keeps a task run from being assigned to a worker, or nil.
// If both the run and the task run have such a request, it returns the request of the run.
//
//go:noinline
func (v View) BlockingClaim(t *TaskRun) *limitstate.Claim {
	if c, ok := v.Claim(limitstate.RunClaim(t.Run)); ok && c.Stage <= limitstate.Waiting {
		return c
	}
	if c, ok := v.ClaimOfTaskRun(t); ok && c.Stage <= limitstate.Waiting {
		return c
	}
	return nil
}

// NewClaim returns a claim of a run without keys. seq is its position in queues.
func (v View) NewClaim(r *Run, seq Seq) *limitstate.Claim {
	c := &limitstate.Claim{Run: r.ID, Seq: seq, Priority: r.Priority}
	if pin, ok := v.Pin(r.ID); ok {
		c.Worker, c.Hard = pin.Worker, pin.Strategy == definition.StrategyHard
	}
	return c
}

// ConcurrencyKey returns the key of a concurrency limit for the run. result is the result of the limit's expression. task
// is empty for a limit of the workflow.
//
// Workflows of a tenant share a limit if they declare it with the same name. Each task has its own queue at a shared
// limit, so that a workflow without workers doesn't block the others.
func (r *Run) ConcurrencyKey(task string, limit *definition.Limit, result string) limitstate.Key {
	value, size := limit.ParseResult(result)
	k := limitstate.Key{Strategy: limit.Strategy, Limit: size}
	if limit.Name == "" {
		k.Key = limitstate.WorkflowKey(string(r.Workflow), limit.Sum, value)
		return k
	}
	k.Key = limitstate.TenantKey(string(r.Tenant), limit.Sum, value)
	if limit.Strategy == definition.GroupRoundRobin {
		k.Key = limitstate.QueueKey(k.Key, r.QueueName(task))
	}
	return k
}

// QueueName returns the name of a task's queue at a shared limit or a rate limit. All task runs in a queue can use the
// same workers.
func (r *Run) QueueName(task string) string {
	return string(r.Version) + "/" + limitstate.ShortValue(task) + r.LabelCohort()
}

// SetClaim stores a claim, which is the request of a run or task run for places at limits. It also updates the indexes
// and the counts of its keys. The caller must not change the claim afterwards.
//
//go:noinline
func (s *State) SetClaim(c *limitstate.Claim) {
	old, had := tablesOf(s.View).claims.Set(c.ID(), c)
	if had {
		s.indexClaim(old, -1)
	}
	s.indexClaim(c, 1)
	if !had || old.Seq != c.Seq || old.Hard != c.Hard || old.Worker != c.Worker {
		if had {
			s.indexHardClaim(old, -1)
		}
		s.indexHardClaim(c, 1)
	}
	if !had || old.Seq != c.Seq || !slices.Equal(old.KeysWithComputedSize(), c.KeysWithComputedSize()) {
		if had {
			s.indexComputedSizes(old, -1)
		}
		s.indexComputedSizes(c, 1)
	}
}

// DeleteClaim deletes the claim of a run or task run, and frees its places at limits.
//
//go:noinline
func (s *State) DeleteClaim(id limitstate.ClaimID) {
	if old, had := tablesOf(s.View).claims.Delete(id); had {
		s.indexClaim(old, -1)
		s.indexHardClaim(old, -1)
		s.indexComputedSizes(old, -1)
	}
}

// The state collects all changes that may let waiting runs or batches continue, so that package fsm can handle them at
// the end of the command. A change is the key of a limit, or one of these marks followed by an ID.
const (
	MarkWorker      = "@" // a worker that has begun or stopped accepting task runs that are pinned to it
	MarkClaim       = "#" // a claim of a run whose pin has changed
	MarkBatch       = "*" // a batch queue
	MarkGroup       = "+" // all queues of a batch group
	MarkBatchWorker = "=" // all batch queues of task runs that are pinned to a worker
)

// NextChange removes and returns one of the changes that may let waiting runs or batches continue, such as a free place
// at a limit. It returns false if no changes are left, which is always the case at the end of a command.
//
//go:noinline
func (s *State) NextChange() (what string, ok bool) {
	t := tablesOf(s.View)
	if len(t.pendingChanges) == 0 {
		return "", false
	}
	last := len(t.pendingChanges) - 1
	what, t.pendingChanges = t.pendingChanges[last], t.pendingChanges[:last]
	return what, true
}

func (s *State) addPendingChange(what string) {
	if t := tablesOf(s.View); len(t.pendingChanges) == 0 || t.pendingChanges[len(t.pendingChanges)-1] != what {
		t.pendingChanges = append(t.pendingChanges, what)
	}
}

// maxRecheckedKeys limits how many keys of a limit are checked for waiting runs at once, when a new version of a
// workflow changes the size of the limit. For all other keys, the new size applies when the next run with the key
// starts or ends.
const maxRecheckedKeys = 10_000

// recheckKeysWithPrefix is called when a new version of a workflow may have changed the size of a limit. It adds up to
// maxRecheckedKeys keys of this limit to the changes for [State.NextChange]. All these keys begin with prefix.
func (s *State) recheckKeysWithPrefix(prefix string) {
	var all []string
	tablesOf(s.View).claimCounts.Ascend(prefix, func(key string, _ limitstate.Counts) bool {
		if !strings.HasPrefix(key, prefix) || len(all) == maxRecheckedKeys {
			return false
		}
		all = append(all, key)
		return true
	})
	for _, key := range slices.Backward(all) {
		s.addPendingChange(key)
	}
}

// setClaimWorkers updates the claims of a run (its requests for places at limits) after a change of its pin. The claims
// contain the worker that the run is pinned to. p is nil if the run has no pin.
func (s *State) setClaimWorkers(r *Run, p *Pin) {
	if v, ok := s.Version(r.Version); !ok || tablesOf(s.View).claims.Len() == 0 || !v.HasLimits() {
		return
	}
	bind := func(id limitstate.ClaimID) {
		c, ok := tablesOf(s.View).claims.Get(id)
		if !ok {
			return
		}
		n := *c
		if n.Worker, n.Hard = "", false; p != nil {
			n.Worker, n.Hard = p.Worker, p.Strategy == definition.StrategyHard
		}
		if n.Worker != c.Worker || n.Hard != c.Hard {
			s.SetClaim(&n)
			s.addPendingChange(MarkClaim + string(id))
		}
	}
	bind(limitstate.RunClaim(r.ID))
	for _, id := range r.Tasks {
		bind(limitstate.TaskRunClaim(id))
	}
}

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

// checkClaims checks that each claim (the request of a run or task run for places at limits) belongs to an unfinished
// run, and that the indexes and counts agree with the claims. It also reports claims that wait although there is room
// for them.
func (c *checker) checkClaims() {
	s, entries, at, heads := tablesOf(c.v), 0, map[string]limitstate.Counts{}, map[claimIndexEntry]bool{}
	s.claims.Scan(func(id limitstate.ClaimID, x *limitstate.Claim) bool {
		if r, ok := s.runs().Get(x.Run); !ok || r.Status.Final() {
			c.addProblem("I15: claim %s is of run %s, which has ended", id, x.Run)
		}
		if x.Hard {
			entries++
		}
		entries += len(x.KeysWithComputedSize()) + len(x.BorrowedKeys())
		for i, k := range x.Keys[:x.CountNeeded()] {
			key := k.Key
			if i < int(x.Taken) {
				key = limitstate.BaseKey(key)
			}
			n := at[key]
			switch {
			case i < int(x.Taken):
				n.Holding++
			case x.Stage == limitstate.Admitted && x.Worker != "":
				n.AdmittedPinned++
			case x.Stage == limitstate.Admitted:
				n.Admitted++
			default:
				continue
			}
			n.Units += k.Units
			at[key] = n
			entries++
			if k.Units > 1 && i >= int(x.Taken) {
				entries++
			}
		}
		if x.Stage == limitstate.Waiting {
			k, wants := waitingEntryOf(x), x.NextKeys()
			n := at[wants[0].Key]
			n.Waiting++
			at[wants[0].Key] = n
			if _, ok := s.claimEntries.Get(k); !ok {
				c.addProblem("indexes: claim %s is not in \"claimEntries\"", id)
			}
			first, _ := c.v.queueHead(k)
			if entries++; !heads[first] {
				heads[first] = true
				entries++
			}
			if c.v.CanAdmit(x) && first == k {
				c.addProblem("I15: claim %s waits, and there is room for it", id)
			}
		}
		return true
	})
	if entries != s.claimEntries.Len() || len(at) != s.claimCounts.Len() {
		c.addProblem("indexes: claims to places %d/%d, keys of limits %d/%d (true/indexed)", entries, s.claimEntries.Len(), len(at), s.claimCounts.Len())
	}
	s.claimCounts.Scan(func(key string, n limitstate.Counts) bool {
		if at[key] != n {
			c.addProblem("sizes: key %q has %+v and counts %+v", key, at[key], n)
		}
		return true
	})
	if len(s.pendingChanges) > 0 {
		c.addProblem("indexes: %d keys, workers and claims were not looked at", len(s.pendingChanges))
	}
	s.tasks().Scan(func(id TaskRunID, t *TaskRun) bool {
		if t.WantsWorker() && t.WaitsForLimit != (c.v.BlockingClaim(t) != nil) {
			c.addProblem("I15: task run %s may not go to a worker: %t, and its claims say %t", id, t.WaitsForLimit, !t.WaitsForLimit)
		}
		return true
	})
}

// checkBatches checks that the batch queues and running batches agree with the task runs.
func (c *checker) checkBatches() {
	again := c.v.Clone()
	tablesOf(again.View).batches = nil
	tablesOf(c.v).tasks().Scan(func(_ TaskRunID, t *TaskRun) bool {
		switch {
		case t.Batch == nil:
		case t.Status == Queued && !t.WaitsForLimit:
			again.indexBatchWaiter(t, 1)
		case t.Status.Held():
			again.indexBatchMember(t, 1)
		}
		return true
	})
	if !tablesOf(c.v).batches.Equal(tablesOf(again.View).batches) {
		c.addProblem("indexes: lines of those that wait for a batch, or batches under way, are not what their members say")
	}
}
