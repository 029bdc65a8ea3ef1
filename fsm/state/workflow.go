package state

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/internal/naming"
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
