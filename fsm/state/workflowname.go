package state

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/naming"
)

// This file finds workflows by name, ignoring case. If the names of several workflows differ only in case, a search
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
