package state

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// This file is the only definition of a class. The state has no table of classes, but recognizes them by their workflows:
//
//	method         a workflow named CLASS.METHOD with one task named METHOD, whose sticky key is input.key in the space CLASS
//	class          a space of sticky keys in which the latest version of a workflow is a method
//	call           a run of a method that uses a key
//	free workflow  the workflow CLASS-free, whose runs tell a worker to save and drop an instance
//
// The libraries of all releases register these shapes. So they are part of the log's meaning, and must never change.
//
// Callers reach a few more workflows than the rules treat as methods; see [CallableMethod].

// MethodKeyExpression is the expression for the sticky key of every method.
const MethodKeyExpression = "input.key"

// freeSuffix follows the name of a class in the name of its free workflow.
const freeSuffix = "-free"

// hasShapeOfMethod is called once for each version, when its definition is read.
func (v *Version) hasShapeOfMethod() bool {
	return v.KeyExpression == MethodKeyExpression && len(v.Tasks) == 1 && !v.Tasks[0].Durable && v.Name == v.KeySpace+"."+v.Tasks[0].Name
}

// IsMethod reports whether the version is a method. Then KeySpace is the name of its class.
func (v *Version) IsMethod() bool { return v.isMethod }

// CallableMethod returns the name of the method under which HTTP callers, watchers and operators reach a workflow with the given
// sticky key and number of tasks. This is looser than [Version.IsMethod], so that they also reach workflows that were written by
// hand: case, the name of the task and its kind don't matter. No rule of the state machine uses it.
func CallableMethod(workflow, space, keyExpression string, tasks int) (method string, ok bool) {
	if keyExpression != MethodKeyExpression || tasks != 1 || !strings.HasPrefix(strings.ToLower(workflow), strings.ToLower(space)+".") {
		return "", false
	}
	return workflow[min(len(workflow), len(space)+1):], true
}

// CallableMethod applies the function [CallableMethod] to the version.
func (v *Version) CallableMethod() (method string, ok bool) {
	return CallableMethod(v.Name, v.KeySpace, v.KeyExpression, len(v.Tasks))
}

// IsCallable reports whether the version has a [Version.CallableMethod].
func (v *Version) IsCallable() bool {
	_, ok := v.CallableMethod()
	return ok
}

// FreedClass returns the class whose keys a workflow with this name would free. It returns false for other names.
func FreedClass(workflow string) (string, bool) { return strings.CutSuffix(workflow, freeSuffix) }

// Class contains the workflows behind a class.
type Class struct {
	Name string
	// IsStored is true if the latest version of a method commits state.
	IsStored bool
	// Methods is ordered by name.
	Methods []Method
}

// Method is the latest version of a method.
type Method struct {
	Name     string
	Workflow *Workflow
	Version  *Version
}

// MethodNames returns the names of the methods in alphabetical order.
func (c Class) MethodNames() []string {
	names := make([]string, len(c.Methods))
	for i, m := range c.Methods {
		names[i] = m.Name
	}
	return names
}

// Classes is a list that is ordered by name.
type Classes []Class

// Find returns the class with exactly this name.
func (all Classes) Find(name string) (Class, bool) {
	i, found := slices.BinarySearchFunc(all, name, func(c Class, name string) int { return cmp.Compare(c.Name, name) })
	if !found {
		return Class{}, false
	}
	return all[i], true
}

// Has reports whether a class has exactly this name.
func (all Classes) Has(name string) bool {
	_, ok := all.Find(name)
	return ok
}

// Classes returns the classes of a tenant. It reads all its workflows.
func (v View) Classes(t TenantID) (all Classes) {
	var methods []Method
	for flow := range v.Workflows(t) {
		if latest := v.MustVersion(flow.Latest); latest.IsMethod() {
			methods = append(methods, Method{Name: latest.Tasks[0].Name, Workflow: flow, Version: latest})
		}
	}
	slices.SortFunc(methods, func(a, b Method) int {
		return cmp.Or(cmp.Compare(a.Version.KeySpace, b.Version.KeySpace), cmp.Compare(a.Name, b.Name))
	})
	for _, m := range methods {
		if len(all) == 0 || all[len(all)-1].Name != m.Version.KeySpace {
			all = append(all, Class{Name: m.Version.KeySpace})
		}
		c := &all[len(all)-1]
		c.Methods, c.IsStored = append(c.Methods, m), c.IsStored || m.Version.Stored
	}
	return all
}

// hasMethodWhere reports whether the latest version of a workflow in the space of a class matches. It reads only the workflows
// whose name begins with the class.
func (v View) hasMethodWhere(t TenantID, class string, matches func(*Version) bool) bool {
	_, ok := v.FindWorkflow(t, class+".", func(w *Workflow) bool {
		latest := v.MustVersion(w.Latest)
		return latest.KeySpace == class && matches(latest)
	})
	return ok
}

// IsStoredClass reports whether a class has a stored method or stored keys.
func (v View) IsStoredClass(t TenantID, class string) bool {
	return v.hasMethodWhere(t, class, func(m *Version) bool { return m.Stored }) || v.HasStoredKeys(t, class)
}

// IsCall reports whether a task run is a call: it runs a method, and its run uses a key.
func (v View) IsCall(t *TaskRun) bool {
	version, hasVersion := v.Version(t.Version)
	r, hasRun := v.Run(t.Run)
	return hasVersion && hasRun && r.UsesKey() && version.IsMethod()
}

// MemberOf returns the class and the method of a version of a tenant's workflow. The method is empty if the workflow frees the
// keys of the class. Both are empty for other workflows, also for the free workflow of a space that has no methods.
func (v View) MemberOf(t TenantID, version *Version) (class, method string) {
	if version.IsMethod() {
		return version.KeySpace, version.Tasks[0].Name
	}
	if class, isFree := FreedClass(version.Name); isFree && v.hasMethodWhere(t, class, (*Version).IsMethod) {
		return class, ""
	}
	return "", ""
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

// IsSharedCall reports whether a run is a call of a shared method; see fsm/class_shared_call.go.
func (v View) IsSharedCall(r *Run) bool {
	version, ok := v.Version(r.Version)
	return ok && version.SharedMethod && r.UsesKey() && v.Has(feature.SharedMethods)
}

// IsStoredMethod reports whether the latest version of a workflow is a method of a stored class.
func (v View) IsStoredMethod(id WorkflowID) bool {
	flow, ok := v.WorkflowByID(id)
	return ok && v.MustVersion(flow.Latest).Stored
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
	if version.Stored {
		return true
	}
	w, isKnown := v.Worker(t.Worker)
	return isKnown && w.servesClass(r.Sticky.ID.Space())
}

// MustNotStartAgain reports whether a call that may run only once has failed with an unknown outcome. A later attempt of its
// parent then gets this failure, instead of a new run.
func (t *TaskRun) MustNotStartAgain() bool {
	hasLostWorker := t.Why != nil && t.Why.Code == cause.RanAtMostOnce
	return t.Status == Failed && (t.IsSpent || hasLostWorker)
}

// CallTimes contains the time that a worker has spent on the parts of an attempt. No rule reads it.
type CallTimes struct{ Load, Method, Save time.Duration }

// Fields implements codec.Object.
func (t *CallTimes) Fields(c *codec.Codec) {
	codec.Num(c, 1, &t.Load)
	codec.Num(c, 2, &t.Method)
	codec.Num(c, 3, &t.Save)
}

// refusedMark is an argument of the reason in a record without contents. It replaces the error of a refused call.
const refusedMark = "refused"

// RefusalOf returns the code of the AppError with which a method has refused the call r, or "" for all other runs. tasks
// contains the task runs of r. If the error was not recorded, the code is [taskerror.NotRecorded]. No rule reads the result.
func RefusalOf(r *Run, tasks []*TaskRun) string {
	isFailedCall := r.Status == Failed && r.UsesKey() && len(tasks) == 1
	if !isFailedCall {
		return ""
	}
	t := tasks[0]
	if t.LacksContents() && slices.Contains(t.Why.Args, refusedMark) {
		return taskerror.NotRecorded
	}
	if code := taskerror.Code(t.Error); taskerror.IsAppCode(code) {
		return code
	}
	return ""
}

// Refusal is like [RefusalOf] for a run in the view.
func (v View) Refusal(r *Run) string {
	if r.Status != Failed {
		return ""
	}
	return RefusalOf(r, v.TasksOf(r))
}
