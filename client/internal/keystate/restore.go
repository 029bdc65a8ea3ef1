package keystate

import (
	"reflect"

	"github.com/limpet-dev/limpet/client/internal/keystate/guesses"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// RollBack returns to the committed state. After an error, the instance must be closed.
func (s *State) RollBack() (err error) {
	defer statejson.CatchPanic(&err)
	defer s.objects.SetInCall(false)
	s.claimObjectsOfFailedCall()
	s.pending, s.cleared = nil, nil
	s.shared.Store(s.committed)
	return s.restore(s.committed, s.objects.PermitRollback)
}

// claimObjectsOfFailedCall lets other keys notice a package variable that the failed call has taken and changed.
func (s *State) claimObjectsOfFailedCall() {
	read := s.latest().value
	if !statejson.IsEqual(s.value, read) {
		next := &snapshot{value: statejson.ShallowCopy(read)}
		var err error
		defer statejson.CatchPanic(&err) // the call may have failed because its state can't be stored
		if _, err = s.findChanges(s.latest(), next, nil); err != nil {
			return
		}
		read = next.value
	}
	_ = s.objects.Settle(s.value, read, guesses.AfterFailure) // only a call that has returned can be refused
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

// DiscardStrayChange prepares the state for a call, and undoes a change that no method has made. It returns the path of the
// changed field, or "" if nothing has changed. After an error, the instance must be closed.
func (s *State) DiscardStrayChange() (path string, err error) {
	defer statejson.CatchPanic(&err)
	if s.objects == nil { // the instance has refused the state
		return "", nil
	}
	s.objects.ForgetConflicts()
	switch path = s.FindChange(); {
	case s.objects.HasChangedOriginal():
		err = guesses.ErrForeignChange
	case path != "":
		err = s.restore(s.latest(), guesses.IsUnclaimed) // the change of a foreign object may belong to another key's call
	case s.objects.HasSharedObject():
		err = s.settle(s.latest(), guesses.AfterDecoding)
	}
	return path, err
}

// restore copies a snapshot into the instance's variable. It fails if it must write into an object that mayWrite refuses.
func (s *State) restore(to *snapshot, mayWrite func(object reflect.Value) bool) error {
	s.value.Set(to.references) // the method may have replaced a map with an equal one, or with nil
	if statejson.IsEqual(s.value, to.value) {
		return s.settle(to, guesses.AfterDecoding)
	}
	fresh, err := statejson.DeepCopy(to.value)
	if err != nil {
		return err
	}
	if !refill(s.value, statejson.ShallowCopy(fresh), mayWrite) {
		s.value.Set(fresh)
		return guesses.ErrForeignChange
	}
	if err := statejson.CheckExact(s.value, to.value); err != nil {
		return err
	}
	return s.settle(to, guesses.AfterDecoding)
}

// refill copies the content of fresh into old. It reuses the maps and pointers in the fields of old, because the instance may
// refer to them. It returns false if mayWrite refuses one of these objects.
func refill(old, fresh reflect.Value, mayWrite func(object reflect.Value) bool) bool {
	kind := old.Kind()
	reusesMap := kind == reflect.Map && !old.IsNil()
	reusesPointer := kind == reflect.Pointer && !old.IsNil() && !fresh.IsNil()
	isReused := reusesMap || reusesPointer
	switch {
	case statejson.IsEqual(old, fresh):
	case isReused && !mayWrite(old):
		return false
	case isReused && kind == reflect.Map:
		old.Clear()
		for key, value := range fresh.Seq2() {
			old.SetMapIndex(key, value)
		}
	case isReused:
		old.Elem().Set(fresh.Elem())
	case kind == reflect.Struct && !statejson.InfoOf(old.Type()).HasOwnJSON:
		for _, f := range statejson.InfoOf(old.Type()).Fields {
			if !refill(old.FieldByIndex(f.Index), fresh.FieldByIndex(f.Index), mayWrite) {
				return false
			}
			fresh.FieldByIndex(f.Index).Set(old.FieldByIndex(f.Index))
		}
		old.Set(fresh)
	default:
		old.Set(fresh)
	}
	return true
}
