package state

import (
	"cmp"
	"iter"

	"github.com/limpet-dev/limpet/fsm/cause"
)

// This file has the data about calls that are in doubt after a restore. fsm/class_doubt.go explains the rules.

// RestoredWall returns the date of the latest restore in Unix nanoseconds, or 0 if there was none since level 11.
//
//go:noinline
func (v View) RestoredWall() int64 { return tablesOf(v).restoredWall }

// SavedWall returns the date of the state that the latest restore has restored.
//
//go:noinline
func (v View) SavedWall() int64 { return tablesOf(v).savedWall }

// SetRestoreDates sets the results of [View.SavedWall] and [View.RestoredWall].
//
//go:noinline
func (s *State) SetRestoreDates(saved, restored int64) {
	tablesOf(s.View).savedWall, tablesOf(s.View).restoredWall = saved, restored
}

// IsHeldInDoubt reports whether a call waits for an operator. Its reason then names the step, unless the whole method is held.
func (t *TaskRun) IsHeldInDoubt() bool {
	return t.Status == Backoff && t.Why != nil && (t.Why.Code == cause.StepInDoubt || t.Why.Code == cause.MethodInDoubt)
}

type tenantTaskKey struct {
	tenant TenantID
	task   TaskRunID
}

func lessTenantTask(a, b tenantTaskKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.task, b.task)) < 0
}

// HeldCalls iterates in their order over a tenant's calls that are held in doubt, and whose IDs follow after. The state must not
// change during the iteration.
func (v View) HeldCalls(tenant TenantID, after TaskRunID) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachHeldCall(tenant, after, yield) }
}

//go:noinline
func (v View) eachHeldCall(tenant TenantID, after TaskRunID, yield func(*TaskRun) bool) {
	tablesOf(v).tasksInDoubt.Ascend(tenantTaskKey{tenant, after + "\x00"}, func(k tenantTaskKey) bool {
		return k.tenant == tenant && yield(v.MustTaskRun(k.task))
	})
}

// checkHeldCalls checks the index of held calls, and that only calls in doubt are held.
func (c *checker) checkHeldCalls() {
	s, held := c.v, 0
	tablesOf(s).tasks().Scan(func(id TaskRunID, t *TaskRun) bool {
		if !t.IsHeldInDoubt() {
			return true
		}
		held++
		if _, ok := tablesOf(s).tasksInDoubt.Get(tenantTaskKey{t.Tenant, id}); !ok {
			c.addProblem("indexes: task run %s is not in %q", id, "tasksInDoubt")
		}
		if r, ok := s.Run(t.Run); ok && r.Doubt <= 0 {
			c.addProblem("calls: %s is held, but not in doubt", id)
		}
		return true
	})
	if held != tablesOf(s).tasksInDoubt.Len() {
		c.addProblem("indexes: held calls %d/%d (true/indexed)", held, tablesOf(s).tasksInDoubt.Len())
	}
}
