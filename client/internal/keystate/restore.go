package keystate

import "reflect"

// RollBack returns to the committed state. After an error, the instance must be closed.
func (s *State) RollBack() (err error) {
	defer catchPanic(&err)
	defer setInCall(s.objects.watched, false)
	s.claimObjectsOfFailedCall()
	s.pending, s.cleared = nil, nil
	s.shared.Store(s.committed)
	return s.restore(s.committed, s.objects.permitRollback)
}

// claimObjectsOfFailedCall lets other keys notice a package variable that the failed call has taken and changed.
func (s *State) claimObjectsOfFailedCall() {
	read := s.latest().value
	if !isEqual(s.value, read) {
		next := &snapshot{value: shallowCopy(read)}
		var err error
		defer catchPanic(&err) // the call may have failed because its state can't be stored
		if _, err = s.findChanges(s.latest(), next, nil); err != nil {
			return
		}
		read = next.value
	}
	_ = s.objects.settle(s.value, read, afterFailure) // only a call that has returned can be refused
}

// FindChange returns the path of a field that has changed since the latest call or the load, or "".
func (s *State) FindChange() (path string) {
	defer func() {
		if recover() != nil { // MarshalJSON can't encode the changed value
			path = "state"
		}
	}()
	if d := findDifference(s.value, s.latest().value, 0); d != nil {
		return d.pathText()
	}
	return ""
}

// DiscardStrayChange prepares the state for a call, and undoes a change that no method has made. It returns the path of the
// changed field, or "" if nothing has changed. After an error, the instance must be closed.
func (s *State) DiscardStrayChange() (path string, err error) {
	defer catchPanic(&err)
	if s.objects == nil { // the instance has refused the state
		return "", nil
	}
	s.objects.callBegan = conflictClock.Load()
	switch path = s.FindChange(); {
	case s.objects.hasChangedOriginal():
		err = errForeignChange
	case path != "":
		err = s.restore(s.latest(), isUnclaimed) // the change of a foreign object may belong to another key's call
	case s.objects.hasSharedObject():
		err = s.settle(s.latest(), afterDecoding)
	}
	return path, err
}

// restore copies a snapshot into the instance's variable. It fails if it must write into an object that mayWrite refuses.
func (s *State) restore(to *snapshot, mayWrite func(object reflect.Value) bool) error {
	s.value.Set(to.references) // the method may have replaced a map with an equal one, or with nil
	if isEqual(s.value, to.value) {
		return s.settle(to, afterDecoding)
	}
	fresh, err := deepCopy(to.value)
	if err != nil {
		return err
	}
	if !refill(s.value, shallowCopy(fresh), mayWrite) {
		s.value.Set(fresh)
		return errForeignChange
	}
	if err := checkExact(s.value, to.value); err != nil {
		return err
	}
	return s.settle(to, afterDecoding)
}

// refill copies the content of fresh into old. It reuses the maps and pointers in the fields of old, because the instance may
// refer to them. It returns false if mayWrite refuses one of these objects.
func refill(old, fresh reflect.Value, mayWrite func(object reflect.Value) bool) bool {
	kind := old.Kind()
	reusesMap := kind == reflect.Map && !old.IsNil()
	reusesPointer := kind == reflect.Pointer && !old.IsNil() && !fresh.IsNil()
	isReused := reusesMap || reusesPointer
	switch {
	case isEqual(old, fresh):
	case isReused && !mayWrite(old):
		return false
	case isReused && kind == reflect.Map:
		old.Clear()
		for key, value := range fresh.Seq2() {
			old.SetMapIndex(key, value)
		}
	case isReused:
		old.Elem().Set(fresh.Elem())
	case kind == reflect.Struct && !infoOf(old.Type()).hasOwnJSON:
		for _, f := range infoOf(old.Type()).fields {
			if !refill(old.FieldByIndex(f.index), fresh.FieldByIndex(f.index), mayWrite) {
				return false
			}
			fresh.FieldByIndex(f.index).Set(old.FieldByIndex(f.index))
		}
		old.Set(fresh)
	default:
		old.Set(fresh)
	}
	return true
}
