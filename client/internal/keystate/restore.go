package keystate

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/limpet-dev/limpet/client/internal/keystate/objects"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// RollBack returns to the committed state. After an error, the instance must be closed.
func (s *State) RollBack() (err error) {
	defer statejson.CatchPanic(&err)
	_ = s.objects.ClaimAssigned() // the call has failed anyway, but other keys must not get its objects
	s.pending, s.cleared, s.destroyedProblem = nil, nil, nil
	s.shared.Store(s.committed)
	_, err = s.restore(s.committed)
	return err
}

// FindChange returns the path of a field that has changed since the latest call or the load, or "".
func (s *State) FindChange() (path string) {
	defer func() {
		if recover() != nil { // MarshalJSON can't encode the changed value
			path = "state"
		}
	}()
	return statejson.PathOfDifference(s.value, s.latest().value)
}

// StrayChange describes the work of DiscardStrayChange.
type StrayChange struct {
	// Path is the path of a field that no method has changed, or "".
	Path string
	// IsRollback is true if the state has lost an object, to which the instance may still refer.
	IsRollback bool
}

// DiscardStrayChange prepares the state for a call. It undoes a change that no method has made, and replaces the objects that
// another key has taken. After an error, the instance must be closed.
func (s *State) DiscardStrayChange() (change StrayChange, err error) {
	defer statejson.CatchPanic(&err)
	switch {
	case s.objects == nil: // the instance has refused the state
	case s.objects.HasSharedObject(): // no comparison, because the other key may be changing the object
		_ = s.objects.ClaimAssigned() // the key has also had the objects that are inside the shared object by now
		change.IsRollback = true
		_, err = s.replaceAll(s.latest())
	default:
		if change.Path = s.FindChange(); change.Path != "" {
			_ = s.objects.ClaimAssigned() // the change is discarded anyway, but other keys must not get its objects
			change.IsRollback, err = s.restore(s.latest())
		}
	}
	return change, err
}

// TakeReplaced returns the types of the maps, slices and pointers whose objects a rollback or a discarded change has replaced
// since its previous call. Objects that only a failed call or a discarded change has assigned don't count.
func (s *State) TakeReplaced() (types []reflect.Type) {
	types, s.replaced = s.replaced, nil
	return types
}

// restore copies a snapshot into the instance's variable. It keeps unchanged objects, writes only into objects that the library
// has decoded, and reports whether it has replaced an object of the snapshot instead.
func (s *State) restore(to *snapshot) (hasReplaced bool, _ error) {
	s.value.Set(to.references) // the method may have replaced a map with an equal one, or with nil
	if s.objects.ClaimAssigned() != nil {
		return s.replaceAll(to)
	}
	if !statejson.IsEqual(s.value, to.value) {
		fresh, err := statejson.DeepCopy(to.value)
		if err != nil {
			return false, err
		}
		refill(s.value, statejson.ShallowCopy(fresh))
		if err := cmp.Or(statejson.CheckExact(s.value, to.value), s.objects.ClaimDecoded()); err != nil {
			return false, err
		}
	}
	if s.objects.HasRejectedObject() {
		return s.replaceAll(to)
	}
	return s.settleRestored(to), nil
}

// replaceAll is like restore, but keeps no object.
func (s *State) replaceAll(to *snapshot) (hasReplaced bool, _ error) {
	fresh, err := statejson.DeepCopy(to.value)
	if err != nil {
		return false, err
	}
	s.value.Set(fresh)
	if err := cmp.Or(statejson.CheckExact(s.value, to.value), s.objects.ClaimDecoded()); err != nil {
		return false, err
	}
	return s.settleRestored(to), nil
}

// settleRestored is like settle. It first records the objects of the snapshot that the instance's variable has lost.
func (s *State) settleRestored(to *snapshot) (hasReplaced bool) {
	types := s.objects.FindReplaced(to.inventory)
	for _, t := range types {
		if !slices.Contains(s.replaced, t) {
			s.replaced = append(s.replaced, t)
		}
	}
	s.settle(to)
	return len(types) > 0
}

// refill copies the content of the variable fresh into the variable old. It reuses the decoded maps and pointers in the fields of
// old, and all unchanged objects, because the instance may refer to them.
func refill(old, fresh reflect.Value) {
	if statejson.IsEqual(old, fresh) {
		return
	}
	kind := old.Kind()
	if kind == reflect.Struct && !statejson.InfoOf(old.Type()).HasOwnJSON {
		for _, f := range statejson.InfoOf(old.Type()).Fields {
			refill(old.FieldByIndex(f.Index), fresh.FieldByIndex(f.Index))
			fresh.FieldByIndex(f.Index).Set(old.FieldByIndex(f.Index))
		}
		old.Set(fresh)
		return
	}
	keepUnchanged(old, fresh)
	switch {
	case kind == reflect.Map && !old.IsNil() && objects.IsDecoded(old):
		old.Clear()
		for key, value := range fresh.Seq2() {
			old.SetMapIndex(key, value)
		}
	case kind == reflect.Pointer && !old.IsNil() && !fresh.IsNil() && objects.IsDecoded(old):
		old.Elem().Set(fresh.Elem())
	default:
		old.Set(fresh)
	}
}

// keepUnchanged puts the objects of old into the variable fresh wherever both have equal content in the same place. It doesn't
// change old, and doesn't look into a type with its own JSON, whose parts can depend on each other.
func keepUnchanged(old, fresh reflect.Value) {
	info, kind := statejson.InfoOf(fresh.Type()), fresh.Kind()
	isReference := kind == reflect.Map || kind == reflect.Slice || kind == reflect.Pointer
	switch {
	case info.IsFlat, (isReference || kind == reflect.Interface) && (old.IsNil() || fresh.IsNil()):
	case isReference && statejson.IsEqual(old, fresh):
		fresh.Set(old)
	case info.HasOwnJSON:
	case kind == reflect.Pointer:
		keepUnchanged(old.Elem(), fresh.Elem())
	case kind == reflect.Struct:
		for _, f := range info.DeepFields {
			keepUnchanged(old.FieldByIndex(f.Index), fresh.FieldByIndex(f.Index))
		}
	case kind == reflect.Interface:
		fresh.Set(withUnchanged(old.Elem(), fresh.Elem()))
	case !isReference && kind != reflect.Array, statejson.InfoOf(fresh.Type().Elem()).IsFlat:
	case kind == reflect.Map:
		for key, value := range fresh.Seq2() {
			fresh.SetMapIndex(key, withUnchanged(old.MapIndex(key), value))
		}
	default:
		for i := range min(old.Len(), fresh.Len()) {
			keepUnchanged(old.Index(i), fresh.Index(i))
		}
	}
}

// withUnchanged is like keepUnchanged for a value that isn't a variable. old can be invalid, or have another type.
func withUnchanged(old, fresh reflect.Value) reflect.Value {
	if old.IsValid() && old.Type() == fresh.Type() {
		fresh = statejson.ShallowCopy(fresh)
		keepUnchanged(old, fresh)
	}
	return fresh
}
