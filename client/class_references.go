package limpet

import (
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// This file decides whether an instance can refer to a part of its state. It looks only at types, because shared methods and
// goroutines may be changing the instance's fields.

// mayKeepReferences reports whether an instance can refer to a part of its state between calls. A hook can do so with a variable
// outside of the instance.
func mayKeepReferences(instance Stateful) bool {
	return hasHooks(instance) || hasReferences(jsontype.WithoutPointers(reflect.TypeOf(instance)))
}

// hasReferences reports whether a value of the type t can refer to a state. The library's own structs never do.
func hasReferences(t reflect.Type) bool {
	switch {
	case isOwnStruct(t), t == reflect.TypeFor[time.Time]():
		return false
	case t.Kind() == reflect.Struct:
		return slices.ContainsFunc(slices.Collect(t.Fields()), func(f reflect.StructField) bool { return hasReferences(f.Type) })
	}
	return !statejson.IsScalar(t.Kind())
}

// mayReferTo reports whether the fields of an instance can refer to the object of a map, slice or pointer of one of these types,
// or to a part of such an object.
func mayReferTo(instance Stateful, replaced []reflect.Type) bool {
	if len(replaced) == 0 {
		return false
	}
	t := jsontype.WithoutPointers(reflect.TypeOf(instance))
	_, hasRollback := instance.(RollbackHandler)
	search := referenceSearch{ownPackage: t.PkgPath(), countsHidden: !hasRollback, seen: map[searchedType]bool{}}
	for _, reference := range replaced {
		if search.references = append(search.references, reference); reference.Kind() != reflect.Map {
			search.addPointersInto(reference.Elem())
		}
	}
	return search.finds(searchedType{Type: t})
}

// referenceSearch searches a type for references to replaced objects.
type referenceSearch struct {
	// references contains the types of all maps, slices and pointers that can refer to these objects.
	references []reflect.Type
	ownPackage string
	// countsHidden is true if functions and interfaces count. In a class with Rollback, that hook must renew their references.
	countsHidden bool
	seen         map[searchedType]bool
}

type searchedType struct {
	reflect.Type

	// isForeign is true inside a struct of another package than the instance's, such as an HTTP client.
	isForeign bool
}

// addPointersInto adds the references to a variable of the type t, and to the variables inside it.
func (s *referenceSearch) addPointersInto(t reflect.Type) {
	s.references = append(s.references, reflect.PointerTo(t))
	switch t.Kind() {
	case reflect.Array:
		s.references = append(s.references, reflect.SliceOf(t.Elem()))
		s.addPointersInto(t.Elem())
	case reflect.Struct:
		for _, f := range statejson.InfoOf(t).Fields {
			s.addPointersInto(t.FieldByIndex(f.Index).Type)
		}
	}
}

func (s *referenceSearch) finds(t searchedType) bool {
	if s.seen[t] || isOwnStruct(t.Type) {
		return false
	}
	s.seen[t] = true
	findsIn := func(part reflect.Type) bool { return s.finds(searchedType{part, t.isForeign}) }
	switch kind := t.Kind(); kind {
	case reflect.Func:
		return s.countsHidden && !t.isForeign
	case reflect.Interface:
		canHoldOne := slices.ContainsFunc(s.references, func(r reflect.Type) bool { return r.Implements(t.Type) })
		return s.countsHidden && (!t.isForeign || canHoldOne)
	case reflect.Struct:
		if t.Type == reflect.TypeFor[sync.Map]() { // its fields don't show the type of its values
			return s.countsHidden
		}
		if t.Name() != "" {
			t.isForeign = t.PkgPath() != s.ownPackage
		}
		return slices.ContainsFunc(slices.Collect(t.Fields()), func(f reflect.StructField) bool { return findsIn(f.Type) })
	case reflect.Map, reflect.Slice, reflect.Pointer:
		isMatch := slices.ContainsFunc(s.references, func(r reflect.Type) bool { return r.ConvertibleTo(t.Type) })
		return isMatch || kind == reflect.Map && findsIn(t.Key()) || findsIn(t.Elem())
	case reflect.Array, reflect.Chan:
		return findsIn(t.Elem())
	}
	return false
}
