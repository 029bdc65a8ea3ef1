package keystate

import (
	"cmp"
	"reflect"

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
	// IsRollback is true if the state has lost an assigned or shared object, to which the instance may still refer.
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
		change.IsRollback, err = true, s.replaceAll(s.latest())
	default:
		if change.Path = s.FindChange(); change.Path != "" {
			_ = s.objects.ClaimAssigned() // the change is discarded anyway, but other keys must not get its objects
			change.IsRollback, err = s.restore(s.latest())
		}
	}
	return change, err
}

// restore copies a snapshot into the instance's variable. It writes only into objects that the library has decoded, and
// reports whether it has replaced a map or a pointer's target instead.
func (s *State) restore(to *snapshot) (hasReplaced bool, _ error) {
	s.value.Set(to.references) // the method may have replaced a map with an equal one, or with nil
	if s.objects.ClaimAssigned() != nil {
		return true, s.replaceAll(to)
	}
	if !statejson.IsEqual(s.value, to.value) {
		fresh, err := statejson.DeepCopy(to.value)
		if err != nil {
			return false, err
		}
		hasReplaced = refill(s.value, statejson.ShallowCopy(fresh))
		if err := cmp.Or(statejson.CheckExact(s.value, to.value), s.objects.ClaimDecoded()); err != nil {
			return false, err
		}
	}
	if s.objects.HasRejectedObject() {
		return true, s.replaceAll(to)
	}
	s.settle(to)
	return hasReplaced, nil
}

// replaceAll assigns a new copy of a snapshot to the instance's variable.
func (s *State) replaceAll(to *snapshot) error {
	fresh, err := statejson.DeepCopy(to.value)
	if err != nil {
		return err
	}
	s.value.Set(fresh)
	if err := cmp.Or(statejson.CheckExact(s.value, to.value), s.objects.ClaimDecoded()); err != nil {
		return err
	}
	s.settle(to)
	return nil
}

// refill copies the content of fresh into old. It reuses the decoded maps and pointers in the fields of old, because the instance
// may refer to them. It reports whether it has replaced an assigned map or pointer.
func refill(old, fresh reflect.Value) (hasReplaced bool) {
	kind := old.Kind()
	reusesMap := kind == reflect.Map && !old.IsNil()
	reusesPointer := kind == reflect.Pointer && !old.IsNil() && !fresh.IsNil()
	isReused := reusesMap || reusesPointer
	switch {
	case statejson.IsEqual(old, fresh):
	case isReused && !objects.IsDecoded(old):
		old.Set(fresh)
		return true
	case reusesMap:
		old.Clear()
		for key, value := range fresh.Seq2() {
			old.SetMapIndex(key, value)
		}
	case reusesPointer:
		old.Elem().Set(fresh.Elem())
	case kind == reflect.Struct && !statejson.InfoOf(old.Type()).HasOwnJSON:
		for _, f := range statejson.InfoOf(old.Type()).Fields {
			hasReplaced = refill(old.FieldByIndex(f.Index), fresh.FieldByIndex(f.Index)) || hasReplaced
			fresh.FieldByIndex(f.Index).Set(old.FieldByIndex(f.Index))
		}
		old.Set(fresh)
	default:
		old.Set(fresh)
	}
	return hasReplaced
}
