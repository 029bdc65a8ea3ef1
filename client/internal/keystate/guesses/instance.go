package guesses

import (
	"reflect"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
)

// Instance describes an instance by its type, because Go doesn't show which variables refer to an object.
type Instance struct {
	Type reflect.Type
	// HasHooks is true if the instance has a hook, which may maintain a variable outside of the instance.
	HasHooks bool
	// IsOfLibrary reports whether a type belongs to the library, whose fields never refer to a state.
	IsOfLibrary func(reflect.Type) bool
}

// MayKeepReferences reports whether the instance can refer to a part of its state between calls.
func (i Instance) MayKeepReferences() bool {
	return i.HasHooks || i.hasReferences(jsontype.WithoutPointers(i.Type))
}

// HasFieldOfType reports whether a field of the instance can store a value of the type wanted.
func (i Instance) HasFieldOfType(wanted reflect.Type) bool {
	const depth = 4 // includes the fields of a struct to which the instance points
	return i.hasPartOfType(i.Type, wanted, depth)
}

// hasReferences reports whether a value of the type t can refer to a state.
func (i Instance) hasReferences(t reflect.Type) bool {
	switch kind := t.Kind(); {
	case i.IsOfLibrary(t), t == reflect.TypeFor[time.Time]():
		return false
	case kind == reflect.Struct:
		return slices.ContainsFunc(slices.Collect(t.Fields()), func(f reflect.StructField) bool { return i.hasReferences(f.Type) })
	default:
		return kind > reflect.Complex128 && kind != reflect.String
	}
}

// hasPartOfType reports whether a value of the type t can have a part of the type wanted, at most depth fields or references deep.
func (i Instance) hasPartOfType(t, wanted reflect.Type, depth int) bool {
	switch kind := t.Kind(); {
	case wanted.AssignableTo(t), kind == reflect.Interface, kind == reflect.Func:
		return true
	case depth == 0, i.IsOfLibrary(t):
		return false
	case kind == reflect.Struct:
		return slices.ContainsFunc(slices.Collect(t.Fields()), func(f reflect.StructField) bool { return i.hasPartOfType(f.Type, wanted, depth-1) })
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Array, kind == reflect.Map:
		return i.hasPartOfType(t.Elem(), wanted, depth-1)
	}
	return false
}
