package state

import (
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// The libraries of all releases register a method of a class in the same way, and the cluster recognizes it by this shape.
// So the shape is part of the log's meaning, and must never change.

// MethodKeyExpression is the expression for the sticky key of every method.
const MethodKeyExpression = "input.key"

// freeSuffix follows the name of a class in the name of its free workflow.
const freeSuffix = "-free"

// IsMethod reports whether the version has the shape of a method: the name CLASS.METHOD, one task named METHOD, and the
// key of its input in the space CLASS.
func (v *Version) IsMethod() bool {
	if v.KeyExpression != MethodKeyExpression || len(v.Tasks) != 1 || v.Tasks[0].Durable {
		return false
	}
	// Each call asks several times, so the parts of the name are compared without joining them.
	rest, hasClass := strings.CutPrefix(v.Name, v.KeySpace)
	method, hasDot := strings.CutPrefix(rest, ".")
	return hasClass && hasDot && method == v.Tasks[0].Name
}

// FreedClass returns the class whose keys a workflow with this name would free. It returns false for other names.
func FreedClass(workflow string) (string, bool) { return strings.CutSuffix(workflow, freeSuffix) }

// MemberOf returns the class and the method of a version of a tenant's workflow. The method is empty if the workflow frees the
// keys of the class. Both are empty for other workflows, also for the free workflow of a space that has no methods.
func (v View) MemberOf(t TenantID, version *Version) (class, method string) {
	if version.IsMethod() {
		return version.KeySpace, version.Tasks[0].Name
	}
	class, isFree := FreedClass(version.Name)
	if !isFree {
		return "", ""
	}
	if _, hasMethod := v.FindWorkflow(t, class+".", func(w *Workflow) bool {
		latest := v.MustVersion(w.Latest)
		return latest.IsMethod() && latest.KeySpace == class
	}); !hasMethod {
		return "", ""
	}
	return class, ""
}

// CallOf is like [View.MemberOf] for a run, which must also use or free a key of the class. It uses the latest version of the
// workflow if the run's own was deleted.
func (v View) CallOf(r *Run) (class, method string) {
	if r.Sticky == nil {
		return "", ""
	}
	version, ok := v.Version(r.Version)
	if !ok {
		flow, exists := v.WorkflowByID(r.Workflow)
		if !exists {
			return "", ""
		}
		version = v.MustVersion(flow.Latest)
	}
	class, method = v.MemberOf(r.Tenant, version)
	if class != r.Sticky.ID.Space() || (method == "") != r.FreesKey() {
		return "", ""
	}
	return class, method
}

// CallTimes contains the time that a worker has spent on the parts of an attempt. No rule reads it.
type CallTimes struct{ Load, Method, Save time.Duration }

// Fields implements codec.Object.
func (t *CallTimes) Fields(c *codec.Codec) {
	codec.Num(c, 1, &t.Load)
	codec.Num(c, 2, &t.Method)
	codec.Num(c, 3, &t.Save)
}

// IsSharedCall reports whether a run is a call of a shared method; see fsm/shared_call.go.
func (v View) IsSharedCall(r *Run) bool {
	version, ok := v.Version(r.Version)
	return ok && version.SharedMethod && r.UsesKey() && v.Has(feature.SharedMethods)
}

// MustNotStartAgain reports whether a call that may run only once has failed with an unknown outcome. A later attempt of its
// parent then gets this failure, instead of a new run.
func (t *TaskRun) MustNotStartAgain() bool {
	hasLostWorker := t.Why != nil && t.Why.Code == cause.RanAtMostOnce
	return t.Status == Failed && (t.IsSpent || hasLostWorker)
}

// IsStoredMethod reports whether the latest version of a workflow is a method of a stored class.
func (v View) IsStoredMethod(id WorkflowID) bool {
	flow, ok := v.WorkflowByID(id)
	return ok && v.MustVersion(flow.Latest).Stored
}

// servesClass reports whether the worker has the label that the libraries set for a class.
func (w *Worker) servesClass(name string) bool {
	options := w.KeyOptions(name)
	return options.InMemory && options.Free == name+freeSuffix
}

// FreesClassWith reports whether a workflow frees the keys of one of the worker's classes.
func (w *Worker) FreesClassWith(flow *Workflow) bool {
	name, hasSuffix := FreedClass(flow.Name)
	return hasSuffix && w.servesClass(name)
}

// CannotWaitFor reports whether the task run t is a method, and r is a call of the same key. The libraries don't let a method
// wait for its own key.
func (v View) CannotWaitFor(t *TaskRun, r *Run) bool {
	own := v.MustRun(t.Run)
	if !own.UsesKey() || r.Sticky == nil || own.Sticky.ID != r.Sticky.ID || !v.Has(feature.OwnCallsInOrder) {
		return false
	}
	version := v.MustVersion(t.Version)
	if !version.IsMethod() || !v.MustVersion(r.Version).IsMethod() {
		return false
	}
	// Only libraries register stored methods. So these don't need the worker's record, which can be deleted between two attempts.
	w, isKnown := v.Worker(t.Worker)
	return version.Stored || isKnown && w.servesClass(r.Sticky.ID.Space())
}
