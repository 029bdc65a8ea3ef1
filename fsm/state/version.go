package state

import (
	"cmp"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
)

// SetVersion stores a new version.
func (s *State) SetVersion(v *Version) {
	tablesOf(s.View).versions.Set(v.ID, v)
	s.indexVersion(v)
}

// retireVersion is called when v is no longer the latest version of its workflow. It removes the event triggers and
// shared limits of v from the indexes, because new runs no longer use v.
func (s *State) retireVersion(w *Workflow, v *Version) {
	s.unindexLatestVersion(w, v)
	s.indexIdleVersion(v)
}

// MarkVersionUnused must be called for a new version that doesn't become the latest version of its workflow.
func (s *State) MarkVersionUnused(v *Version) { s.indexIdleVersion(v) }

// indexIdleVersion adds a version to the index of unused versions, if it has no runs and is not the latest version of
// its workflow.
func (s *State) indexIdleVersion(v *Version) {
	w, ok := s.WorkflowByID(v.Workflow)
	if n, _ := tablesOf(s.View).runsOfVersions.Get(v.ID); n == 0 && (!ok || w.Latest != v.ID) {
		tablesOf(s.View).idleVersions.Set(timedObjectKey{Instant(v.CreatedWall), string(v.ID)})
	}
}

// changeRunCount adds sign, which is 1 or -1, to the number of a version's runs.
func (s *State) changeRunCount(id VersionID, sign int) {
	n, _ := tablesOf(s.View).runsOfVersions.Get(id)
	if n += sign; n > 0 {
		tablesOf(s.View).runsOfVersions.Set(id, n)
		// A worker that lacks the latest version can get a run of an unused one.
		if n > 1 {
			return
		}
		if v, ok := s.Version(id); ok {
			tablesOf(s.View).idleVersions.Delete(timedObjectKey{Instant(v.CreatedWall), string(id)})
		}
		return
	}
	tablesOf(s.View).runsOfVersions.Delete(id)
	if v, ok := s.Version(id); ok {
		s.indexIdleVersion(v)
	}
}

// DeleteVersion deletes a version without runs, together with its event triggers.
func (s *State) DeleteVersion(v *Version) {
	if w, ok := s.WorkflowByID(v.Workflow); ok && w.Latest == v.ID {
		s.unindexLatestVersion(w, v)
	}
	s.countVersion(v, -1)
	tablesOf(s.View).versions.Delete(v.ID)
	tablesOf(s.View).versionsByDefinition.Delete(definitionKey{v.Workflow, v.sum, v.ID})
	tablesOf(s.View).idleVersions.Delete(timedObjectKey{Instant(v.CreatedWall), string(v.ID)})
}

// definitionKey orders the versions of a workflow by the checksum of their definition.
type definitionKey struct {
	workflow WorkflowID
	sum      uint64
	version  VersionID
}

func lessDefinition(a, b definitionKey) bool {
	return cmp.Or(cmp.Compare(a.workflow, b.workflow), cmp.Compare(a.sum, b.sum), cmp.Compare(a.version, b.version)) < 0
}

// countVersion adds a version to the totals if sign is 1, and subtracts it if sign is -1.
func (s *State) countVersion(v *Version, sign int) {
	if v.HasPlainKeyLimit() {
		tablesOf(s.View).plainKeyLimits += sign
	}
	tablesOf(s.View).definitionBytes += sign * v.Cost()
	s.addUsage(v.Tenant, Usage{DefinitionBytes: sign * v.Cost()})
}

func (s *State) indexVersion(v *Version) {
	s.countVersion(v, 1)
	v.sum = definition.Sum(v.Definition)
	tablesOf(s.View).versionsByDefinition.Set(definitionKey{v.Workflow, v.sum, v.ID})
}

// SameVersion returns the version of the workflow that has the same definition, or nil. It prefers the latest version.
func (v View) SameVersion(w *Workflow, def []byte) (found *Version) {
	if latest, ok := v.Version(w.Latest); ok && string(latest.Definition) == string(def) {
		return latest
	}
	sum := definition.Sum(def)
	tablesOf(v).versionsByDefinition.Ascend(definitionKey{workflow: w.ID, sum: sum}, func(k definitionKey) bool {
		if k.workflow != w.ID || k.sum != sum {
			return false
		}
		if version, ok := v.Version(k.version); ok && definition.Equal(version.Definition, def) {
			found = version
		}
		return found == nil || found.ID != w.Latest
	})
	return found
}

// OldestIdleVersion returns the oldest unused version, or nil, and the number of unused versions.
func (v View) OldestIdleVersion() (oldest *Version, all int) {
	if k, ok := tablesOf(v).idleVersions.Min(); ok {
		oldest, _ = v.Version(VersionID(k.id))
	}
	return oldest, tablesOf(v).idleVersions.Len()
}

// VersionsOf returns the versions of a workflow, ordered by ID, and the total number of their runs.
func (v View) VersionsOf(w WorkflowID) (list []*Version, runs int) {
	tablesOf(v).versionsByDefinition.Ascend(definitionKey{workflow: w}, func(k definitionKey) bool {
		if k.workflow != w {
			return false
		}
		if x, ok := v.Version(k.version); ok {
			n, _ := tablesOf(v).runsOfVersions.Get(k.version)
			list, runs = append(list, x), runs+n
		}
		return true
	})
	slices.SortFunc(list, func(a, b *Version) int { return cmp.Compare(a.ID, b.ID) })
	return list, runs
}

// CountRunsOfVersion returns the number of runs in memory that use a version.
func (v View) CountRunsOfVersion(id VersionID) int {
	n, _ := tablesOf(v).runsOfVersions.Get(id)
	return n
}

// HasVersionNamed reports whether a version of the workflow has exactly this name.
func (v View) HasVersionNamed(w WorkflowID, name string) (was bool) {
	tablesOf(v).versionsByDefinition.Ascend(definitionKey{workflow: w}, func(k definitionKey) bool {
		if k.workflow == w {
			x, _ := v.Version(k.version)
			was = x.Name == name
		}
		return k.workflow == w && !was
	})
	return was
}

// parse decodes the definition that the version stores, and calls Read with it.
func (v *Version) parse() *refusal.Refusal {
	var d limpetv1.WorkflowDefinition
	if err := proto.Unmarshal(v.Definition, &d); err != nil {
		return refusal.New(refusal.Invalid, "definition", err.Error(), cause.Because(cause.DefinitionUnreadable))
	}
	return v.Read(&d)
}

// Read sets the fields of the version that depend on its definition, and checks them.
func (v *Version) Read(d *limpetv1.WorkflowDefinition) *refusal.Refusal {
	no := v.Spec.Read(d)
	v.isMethod = v.hasShapeOfMethod()
	for i := range v.Tasks {
		v.Tasks[i].Cohort = string(v.ID) + "/" + strconv.Itoa(i)
	}
	return no
}
