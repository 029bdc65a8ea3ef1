package state

import (
	"cmp"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// Workflow is a named list of versions. New runs use the latest version.
type Workflow struct {
	ID          WorkflowID
	Tenant      TenantID
	Name        string // as first registered
	Latest      VersionID
	Versions    int64
	CreatedWall int64
	// OnLost is the policy for runs whose worker is lost. An operator sets it.
	OnLost definition.OnLost
	// Cancelled determines the result that callers get for tasks that were cancelled on purpose. An operator sets it.
	Cancelled limpetv1.Cancelled
	// FiltersChanged is the number of the command that last changed the filters of the workflow. Nodes evaluate the
	// filters before they send an event to the leader. If the filters have changed since, this number shows it, and the
	// event is refused.
	FiltersChanged Seq
	// Declared is the number of the command that registered the latest version, if that version has shared limits. If
	// several workflows share a limit, the latest registration determines its size.
	Declared Seq
	// Pause is nil if the workflow is not paused.
	Pause *Pause
	// Swept is the position in the list of runs up to which the task runs of a paused workflow have left their queues.
	// SweepAt is the time of the next step, during or after a pause, or 0 if nothing is left to do.
	Swept   Seq
	SweepAt Instant
	// Retired is true if the workflow was deleted while it had runs in memory.
	Retired bool
	// Cleanup is the name of the workflow that frees the state of ended runs, or empty. An operator sets it, or the
	// worker that registers the workflow.
	Cleanup string
	// Key contains the settings of an operator for sticky keys. [Workflow.KeyRule] combines them with the code.
	Key KeyRule
	// Keep is set in the free workflow of a stored class. It is the result of [View.ClassKeep] while the class has no worker.
	Keep time.Duration
}

// Fields implements codec.Object.
func (w *Workflow) Fields(c *codec.Codec) {
	codec.Str(c, 1, &w.ID)
	codec.Str(c, 2, &w.Tenant)
	codec.Str(c, 3, &w.Name)
	codec.Str(c, 4, &w.Latest)
	codec.Num(c, 5, &w.Versions)
	codec.Num(c, 6, &w.CreatedWall)
	codec.Num(c, 7, &w.OnLost)
	codec.Num(c, 8, &w.Cancelled)
	codec.Num(c, 9, &w.FiltersChanged)
	codec.Num(c, 10, &w.Declared)
	codec.Opt(c, 11, &w.Pause)
	codec.Num(c, 12, &w.Swept)
	codec.Num(c, 13, &w.SweepAt)
	codec.Flag(c, 14, &w.Retired)
	codec.Str(c, 15, &w.Cleanup)
	codec.Sub(c, 16, &w.Key)
	codec.Num(c, 17, &w.Keep)
}

// workflowNameKey returns the key under which a workflow is found by its name, ignoring case.
func workflowNameKey(t TenantID, name string) string { return string(t) + "/" + naming.Fold(name) }

// workflowSpellingKey returns the key under which a workflow is found by the exact spelling of its name.
func workflowSpellingKey(t TenantID, name string) string { return string(t) + "/" + name }

// Version is one definition of a workflow. Spec and the private fields are derived from Definition.
type Version struct {
	ID          VersionID
	Workflow    WorkflowID
	Tenant      TenantID
	Order       int64
	CreatedWall int64
	Definition  []byte // serialized limpet.v1.WorkflowDefinition

	// Spec is the parsed definition.
	definition.Spec
	sum      uint64 // checksum of the definition, from [definition.Sum]
	isMethod bool   // see class.go
}

// Fields implements codec.Object.
func (v *Version) Fields(c *codec.Codec) {
	codec.Str(c, 1, &v.ID)
	codec.Str(c, 2, &v.Workflow)
	codec.Str(c, 3, &v.Tenant)
	codec.Num(c, 4, &v.Order)
	codec.Num(c, 5, &v.CreatedWall)
	codec.Raw(c, 6, &v.Definition)
}

// recordOverhead is the fixed part of the size of a version, a task or a worker, in bytes.
const recordOverhead = 512

// Cost returns the approximate size of the version in memory, in bytes.
func (v *Version) Cost() int { return len(v.Definition) + recordOverhead*(1+len(v.Tasks)) }

// SetWorkflow stores a workflow. Events start runs of its latest version only.
func (s *State) SetWorkflow(w *Workflow) {
	old, had := s.replaceWorkflow(w)
	s.indexName(w)
	if had && old.Policy() != w.Policy() {
		s.reindexAffectedByLoss(w.ID)
	}
	if had && old.Latest == w.Latest {
		return
	}
	if had {
		if v, ok := s.Version(old.Latest); ok {
			s.retireVersion(old, v)
		}
	}
	if v, ok := s.Version(w.Latest); ok {
		tablesOf(s.View).idleVersions.Delete(timedObjectKey{Instant(v.CreatedWall), string(v.ID)})
		s.indexLatestVersion(w, v)
	}
	if had {
		s.recheckKeysWithPrefix(string(w.ID) + "/")
	}
}

// DeleteWorkflow deletes a workflow that has no versions.
func (s *State) DeleteWorkflow(w *Workflow) {
	if old, had := tablesOf(s.View).workflows.Delete(w.ID); had {
		s.updatePauseIndexes(old, -1)
	}
	s.unindexName(w)
}

// The following methods find workflows by name, ignoring case. If the names of several workflows differ only in case, a search
// that ignores case finds the workflow with the smallest ID. The others are only found by their exact spelling. Below
// level 6 the others are not found, and such names are refused, but log entries of format 1 may have created them.

// indexName adds a workflow to the indexes of names, unless it was deleted.
func (s *State) indexName(w *Workflow) {
	if w.Retired {
		return
	}
	t, key := tablesOf(s.View), workflowNameKey(w.Tenant, w.Name)
	id, taken := t.workflowsByName.Get(key)
	switch {
	case !taken || id == w.ID:
		t.workflowsByName.Set(key, w.ID)
	case id < w.ID:
		t.workflowsBySpelling.Set(workflowSpellingKey(w.Tenant, w.Name), w.ID)
	default:
		if other, ok := s.WorkflowByID(id); ok {
			t.workflowsBySpelling.Set(workflowSpellingKey(other.Tenant, other.Name), id)
		}
		t.workflowsByName.Set(key, w.ID)
	}
}

// unindexName removes a deleted workflow from the indexes of names. If another workflow has the same name, it takes the
// entry.
func (s *State) unindexName(w *Workflow) {
	if w.Retired { // the name was removed when the workflow was retired, and may belong to another workflow now
		return
	}
	t, key := tablesOf(s.View), workflowNameKey(w.Tenant, w.Name)
	if id, _ := t.workflowsByName.Get(key); id != w.ID {
		t.workflowsBySpelling.Delete(workflowSpellingKey(w.Tenant, w.Name))
		return
	}
	t.workflowsByName.Delete(key)
	if t.workflowsBySpelling.Len() == 0 { // no names differ only in case
		return
	}
	t.workflows.Scan(func(id WorkflowID, other *Workflow) bool {
		if other.Retired || workflowNameKey(other.Tenant, other.Name) != key {
			return true
		}
		t.workflowsBySpelling.Delete(workflowSpellingKey(other.Tenant, other.Name))
		t.workflowsByName.Set(key, id)
		return false // stop here, because the first workflow has the smallest ID
	})
}

// FindWorkflow returns the first workflow of a tenant whose name begins with prefix, ignoring case, and that matches.
//
//go:noinline
func (v View) FindWorkflow(t TenantID, prefix string, matches func(*Workflow) bool) (found *Workflow, ok bool) {
	first := workflowNameKey(t, prefix)
	tablesOf(v).workflowsByName.Ascend(first, func(key string, id WorkflowID) bool {
		if !strings.HasPrefix(key, first) {
			return false
		}
		if w, exists := v.WorkflowByID(id); exists && matches(w) {
			found, ok = w, true
		}
		return !ok
	})
	return found, ok
}

// AnyWorkflow returns one workflow of a tenant, if it has any.
func (v View) AnyWorkflow(t TenantID) (*Workflow, bool) {
	return v.FindWorkflow(t, "", func(*Workflow) bool { return true })
}

// Workflow returns a workflow by its name. It prefers the exact spelling, and otherwise ignores case.
func (v View) Workflow(t TenantID, name string) (*Workflow, bool) {
	if tablesOf(v).workflowsBySpelling.Len() > 0 && v.Has(feature.CaseSensitiveNames) {
		if id, ok := tablesOf(v).workflowsBySpelling.Get(workflowSpellingKey(t, name)); ok {
			return v.WorkflowByID(id)
		}
	}
	id, ok := tablesOf(v).workflowsByName.Get(workflowNameKey(t, name))
	w, _ := v.WorkflowByID(id)
	return w, ok
}

// IsSameWorkflow reports whether two names belong to the same workflow. It also works for the names of deleted
// workflows.
func (v View) IsSameWorkflow(t TenantID, a, b string) bool {
	if a == b {
		return true
	}
	if naming.Fold(a) != naming.Fold(b) {
		return false
	}
	x, _ := v.Workflow(t, a)
	y, _ := v.Workflow(t, b)
	return x == y
}

// Policy returns what happens to runs of the workflow when their worker is lost. A run can have its own policy.
func (w *Workflow) Policy() definition.OnLost { return cmp.Or(w.OnLost, definition.OnLostWait) }

// OnLost returns what happens to a run when its worker is lost. The policy of the run comes before the policy of its
// workflow. Without either, the run waits.
func (v View) OnLost(r *Run) definition.OnLost {
	return cmp.Or(v.ChosenOnLost(r), definition.OnLostWait)
}

// ChosenOnLost is like [View.OnLost], but returns OnLostUnset if neither the run nor its workflow has a policy.
func (v View) ChosenOnLost(r *Run) definition.OnLost {
	w, ok := tablesOf(v).workflows.Get(r.Workflow)
	if !ok {
		return r.OnLost
	}
	return cmp.Or(r.OnLost, w.OnLost)
}

// CleanupOf returns the name of the workflow that frees the state which a worker has kept for a run, or an empty string
// if there is none. Only HARD runs have one, because in other runs a task may still use the state on a worker after
// another task has moved the pin. Cleanup runs have none.
func (v View) CleanupOf(r *Run) string {
	if v.StrategyOf(r) != definition.StrategyHard || r.Cleanup {
		return ""
	}
	w, ok := tablesOf(v).workflows.Get(r.Workflow)
	if !ok {
		return ""
	}
	return w.Cleanup
}

// MustOutlast reports whether a draining worker must stay connected until the pinned run has ended. This is the case
// for HARD runs, because no other worker can continue them.
func (v View) MustOutlast(p *Pin) bool { return p.Strategy == definition.StrategyHard }

// MustOutlastAny reports whether a draining worker must stay connected for any of the unfinished runs that are pinned
// to it.
func (v View) MustOutlastAny(id WorkerID) bool {
	for p := range v.PinsOf(id) {
		if v.MustOutlast(p) {
			return true
		}
	}
	return false
}

// MayHaveState reports whether a worker may still have the state that it has kept for runs. The state of a lost process
// is gone, unless the worker has an identity: its next process may find the state on the disk.
func (w *Worker) MayHaveState() bool {
	switch {
	case w.IsSuperseded(), w.Drained:
		return false
	case w.Identity != "":
		return true
	}
	return w.Lease.State != LeaseLost && !w.HasUnsubscribed()
}
