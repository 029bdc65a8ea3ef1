// Package classstats describes the classes of a tenant for operators: their methods, the room for their keys, and statistics of
// their recent calls. The state has no table of classes, so this package derives them from workflows, workers and runs.
package classstats

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
)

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
	Workflow *state.Workflow
	Version  *state.Version
}

// All returns the classes of a tenant that have methods, ordered by name.
func All(v state.View, tenant state.TenantID) []Class {
	var methods []Method
	for flow := range v.Workflows(tenant) {
		if latest := v.MustVersion(flow.Latest); latest.IsMethod() {
			methods = append(methods, Method{Name: latest.Tasks[0].Name, Workflow: flow, Version: latest})
		}
	}
	slices.SortFunc(methods, func(a, b Method) int {
		return cmp.Or(cmp.Compare(a.Version.KeySpace, b.Version.KeySpace), cmp.Compare(a.Name, b.Name))
	})
	var all []Class
	for _, m := range methods {
		if len(all) == 0 || all[len(all)-1].Name != m.Version.KeySpace {
			all = append(all, Class{Name: m.Version.KeySpace})
		}
		c := &all[len(all)-1]
		c.Methods, c.IsStored = append(c.Methods, m), c.IsStored || m.Version.Stored
	}
	return all
}

// Find returns the class with a name in a result of [All].
func Find(all []Class, name string) (Class, bool) {
	i, found := slices.BinarySearchFunc(all, name, func(c Class, name string) int { return cmp.Compare(c.Name, name) })
	if !found {
		return Class{}, false
	}
	return all[i], true
}

// MethodNames returns the names of the methods in alphabetical order.
func (c Class) MethodNames() []string {
	names := make([]string, len(c.Methods))
	for i, m := range c.Methods {
		names[i] = m.Name
	}
	return names
}
