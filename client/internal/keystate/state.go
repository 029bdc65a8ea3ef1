// Package keystate keeps the state of one instance of a stored class, and computes the commits of its methods.
//
// A worker doesn't learn whether its commit has counted, so it keeps two snapshots until the next call names the version:
//
//	committed --a method returns--> committed and pending --the pending version is named--> Adopt
//	                                                      --the committed one is named----> RollBack
//	                                                      --another one is named----------> Load again
//
// A snapshot has the JSON of each top-level field, and the Go value that another worker would read from this JSON. A
// comparison with that value finds the changes of a method, so only these are encoded. The same comparison with the next
// snapshot proves that the changes can be stored exactly.
package keystate

import (
	"crypto/rand"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/input"
)

// Fields contains the top-level fields of a state, as JSON without white space.
type Fields map[string]string

// Apply makes a change as the cluster does.
func (f Fields) Apply(c *limpetv1.FieldChange) {
	switch old := f[c.GetName()]; c.GetOperation() {
	case limpetv1.FieldChange_REMOVE:
		delete(f, c.GetName())
	case limpetv1.FieldChange_APPEND: // EndCall appends only to lists that have items
		f[c.GetName()] = old[:len(old)-1] + "," + c.GetValue()[1:]
	case limpetv1.FieldChange_SET, limpetv1.FieldChange_OPERATION_UNSPECIFIED:
		f[c.GetName()] = c.GetValue()
	}
}

// Size returns the bytes that count towards the limit of a key.
func (f Fields) Size() (bytes int) {
	for name, text := range f {
		bytes += len(name) + len(text)
	}
	return bytes
}

// TooLargeError is the size of a state that exceeds the limit of a key.
type TooLargeError int

// Error names the size and the limit.
func (e TooLargeError) Error() string {
	return fmt.Sprintf("it would have %d bytes, but the limit is %d; keep larger data in a store of your own", int(e), limpetv1.MaxStoredKeyBytes)
}

// State is the state of one instance. Only Copy and FieldsOf can be called while another method is running.
type State struct {
	stateType reflect.Type
	// value is the variable that the instance uses.
	value              reflect.Value
	committed, pending *snapshot
	// cleared is set from a call of Destroy until the outcome of this call is known.
	cleared *snapshot
	// shared is the latest snapshot, and sharedCommitted the committed one, for other goroutines.
	shared, sharedCommitted atomic.Pointer[snapshot]
}

type snapshot struct {
	version string
	// stored includes the fields and members that the type lacks.
	stored Fields
	// value is never changed, and shares nothing with the instance that the instance can change.
	value reflect.Value
	// varying contains the fields that have got a default such as a random ID. The next commit must store them.
	varying map[string]bool
	// references is a shallow copy of the instance's variable from the time when it had this content.
	references reflect.Value
}

// CheckType returns an error unless t can be the type of a state, and its defaults can be stored.
func CheckType(t reflect.Type) error {
	if isMap := t.Kind() == reflect.Map && t.Key().Kind() == reflect.String; !isMap && t.Kind() != reflect.Struct || infoOf(t).hasOwnJSON {
		return fmt.Errorf("the state is a %v: must be a struct or a map with string keys, without its own methods for JSON or text", t)
	}
	_, err := Load(t, "", nil)
	return err
}

// Load reads a state. It returns an error with the path of a field that doesn't fit the type t.
func Load(t reflect.Type, version string, stored Fields) (_ *State, err error) {
	defer catchPanic(&err)
	s := &State{stateType: t}
	if s.value, s.committed, err = readSnapshot(t, version, stored); err != nil {
		return nil, err
	}
	s.shared.Store(s.committed)
	s.sharedCommitted.Store(s.committed)
	return s, nil
}

// readSnapshot returns a snapshot, and an equal value for the instance.
func readSnapshot(t reflect.Type, version string, stored Fields) (value reflect.Value, _ *snapshot, err error) {
	if value, err = Decode(t, stored); err != nil {
		return value, nil, err
	}
	read := &snapshot{version: version, stored: stored, references: shallowCopy(value)}
	if read.value, err = Decode(t, stored); err != nil || isEqual(value, read.value) {
		return value, read, err
	}
	read.varying = map[string]bool{}
	for _, name := range memberNames(value) {
		other := member(read.value, name)
		read.varying[name] = !other.IsValid() || !isEqual(member(value, name), other)
	}
	if read.value, err = deepCopy(value); err == nil {
		err = checkExact(value, read.value)
	}
	return value, read, err
}

// MoveTo moves the state into the variable of an instance.
func (s *State) MoveTo(variable reflect.Value) {
	variable.Set(s.value)
	s.value = variable
}

// Copy returns a new value with the state after the latest method that has returned.
func (s *State) Copy() (reflect.Value, error) { return Decode(s.stateType, s.shared.Load().stored) }

// FieldsOf returns the fields of a version that the cluster has named, unless it is neither the committed nor the pending one.
// The caller must not change them.
func (s *State) FieldsOf(version string) (_ Fields, isKnown bool) {
	for _, known := range []*snapshot{s.shared.Load(), s.sharedCommitted.Load()} {
		if known.version == version {
			return known.stored, true
		}
	}
	return nil, false
}

// Value returns the variable that contains the state.
func (s *State) Value() reflect.Value { return s.value }

func (s *State) latest() *snapshot {
	if s.pending != nil {
		return s.pending
	}
	return s.committed
}

// Adopt continues with the state in memory if it has this version. After Destroy, the instance must be closed instead.
func (s *State) Adopt(version string) bool {
	if s.latest().version != version || s.cleared != nil {
		return false
	}
	s.committed, s.pending = s.latest(), nil
	s.sharedCommitted.Store(s.committed)
	return true
}

// CanReturnTo reports whether the stored version shows that the pending commit hasn't counted.
func (s *State) CanReturnTo(version string) bool {
	return version == s.committed.version && (s.pending == nil || version != s.pending.version)
}

// RollBack returns to the committed state.
func (s *State) RollBack() (err error) {
	defer catchPanic(&err)
	s.pending, s.cleared = nil, nil
	s.shared.Store(s.committed)
	return s.restore(s.committed)
}

// DiscardStrayChange undoes a change that no method has made. It returns the path of the changed field, or "" if nothing has changed.
func (s *State) DiscardStrayChange() (path string, err error) {
	defer catchPanic(&err)
	d := findDifference(s.value, s.latest().value, 0)
	if d == nil {
		return "", nil
	}
	return d.pathText(), s.restore(s.latest())
}

// restore copies a snapshot into the instance's variable.
func (s *State) restore(to *snapshot) error {
	s.value.Set(to.references) // the method may have replaced a map with an equal one, or with nil
	if isEqual(s.value, to.value) {
		return nil
	}
	fresh, err := deepCopy(to.value)
	if err != nil {
		return err
	}
	refill(s.value, shallowCopy(fresh))
	if !isEqual(s.value, to.value) { // two fields may share a map
		s.value.Set(fresh)
	}
	to.references = shallowCopy(s.value)
	return nil
}

// refill copies the content of fresh into old. It reuses the maps and pointers in the fields of old, because the instance may
// refer to them.
func refill(old, fresh reflect.Value) {
	switch kind := old.Kind(); {
	case isEqual(old, fresh):
	case kind == reflect.Map && !old.IsNil():
		old.Clear()
		for key, value := range fresh.Seq2() {
			old.SetMapIndex(key, value)
		}
	case kind == reflect.Pointer && !old.IsNil() && !fresh.IsNil():
		old.Elem().Set(fresh.Elem())
	case kind == reflect.Struct && !infoOf(old.Type()).hasOwnJSON:
		for _, f := range infoOf(old.Type()).fields {
			refill(old.FieldByIndex(f.index), fresh.FieldByIndex(f.index))
			fresh.FieldByIndex(f.index).Set(old.FieldByIndex(f.index))
		}
		old.Set(fresh)
	default:
		old.Set(fresh)
	}
}

// Destroy sets the state to its defaults, and makes the next commit remove all stored data first.
func (s *State) Destroy() (err error) {
	defer catchPanic(&err)
	value, cleared, err := readSnapshot(s.stateType, "", nil)
	if err == nil {
		s.value.Set(value)
		s.cleared, cleared.varying = cleared, nil
	}
	return err
}

// EndCall returns the commit for a method that has returned, without timers. After an error, the caller must roll back.
func (s *State) EndCall() (_ *limpetv1.Commit, err error) {
	defer catchPanic(&err)
	replaceNil(s.value)
	commit := &limpetv1.Commit{BaseVersion: s.committed.version, Destroy: s.cleared != nil}
	base := s.committed
	if s.cleared != nil {
		base = s.cleared
	}
	if len(base.varying) == 0 && isEqual(s.value, base.value) {
		base.references = shallowCopy(s.value)
		s.pending = s.cleared
		s.shared.Store(base)
		return commit, nil
	}
	next := &snapshot{version: rand.Text(), stored: Fields{}, value: shallowCopy(base.value), references: shallowCopy(s.value)}
	maps.Copy(next.stored, base.stored)
	if commit.Changes, err = s.findChanges(base, next); err != nil {
		return nil, err
	}
	for _, change := range commit.GetChanges() {
		next.stored.Apply(change)
	}
	if err := checkExact(s.value, next.value); err != nil {
		return nil, err
	}
	if size := next.stored.Size(); size > limpetv1.MaxStoredKeyBytes {
		return nil, TooLargeError(size)
	}
	if len(commit.GetChanges()) > 0 {
		commit.Version, s.pending = next.version, next
		s.shared.Store(next)
	}
	return commit, nil
}

// replaceNil makes the nil maps and slices in the fields of v empty, as another worker would read them. It doesn't follow
// pointers, maps and slices, because other goroutines may be reading their content.
func replaceNil(v reflect.Value) {
	switch kind := v.Kind(); {
	case infoOf(v.Type()).hasOwnJSON:
	case kind == reflect.Map && v.IsNil():
		v.Set(reflect.MakeMap(v.Type()))
	case kind == reflect.Slice && v.IsNil():
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
	case kind == reflect.Struct:
		for _, f := range infoOf(v.Type()).fields {
			replaceNil(v.FieldByIndex(f.index))
		}
	}
}

// findChanges returns the changes since base, and makes them in next.value. Fields that aren't stored yet count as changed, so
// that readers without the class see their defaults.
func (s *State) findChanges(base, next *snapshot) (changes []*limpetv1.FieldChange, _ error) {
	isMap := s.value.Kind() == reflect.Map
	if isMap {
		next.value.Set(reflect.MakeMap(s.stateType))
	}
	for _, name := range memberNames(s.value) {
		value, old, stored := member(s.value, name), member(base.value, name), base.stored[name]
		isKnown := stored != "" && !base.varying[name]
		if isKnown && isEqual(value, old) {
			setMember(next.value, name, old)
			continue
		}
		if name == "" || input.Text("name", name, limpetv1.MaxStoredNameBytes) != nil {
			return nil, fmt.Errorf("state has the field %.300q: must be a text of 1 to %d bytes without NUL", name, limpetv1.MaxStoredNameBytes)
		}
		change := &limpetv1.FieldChange{Name: name, Operation: limpetv1.FieldChange_APPEND}
		var read reflect.Value
		if isKnown && strings.HasPrefix(stored, "[") && stored != "[]" {
			change.Value, read = encodeNewItems(value, old)
		}
		if !read.IsValid() {
			var p *problem
			change.Operation = limpetv1.FieldChange_SET
			if change.Value, read, p = s.encodeField(base, name); p != nil {
				return nil, p.in(name)
			}
		}
		setMember(next.value, name, read)
		changes = append(changes, change)
	}
	if isMap {
		for _, name := range memberNames(base.value) {
			if !member(s.value, name).IsValid() {
				changes = append(changes, &limpetv1.FieldChange{Name: name, Operation: limpetv1.FieldChange_REMOVE})
			}
		}
	}
	return changes, nil
}

// encodeNewItems returns the items that the list value has after all items of old, and the whole list as other workers would
// read it. That list is invalid if value has changed in another way, or can't be stored.
func encodeNewItems(value, old reflect.Value) (text string, read reflect.Value) {
	if value.Kind() == reflect.Interface {
		value, old = value.Elem(), old.Elem()
	}
	if value.Kind() != reflect.Slice || old.Kind() != reflect.Slice || value.Type() != old.Type() || !infoOf(value.Type()).isList ||
		value.Len() <= old.Len() || !isEqual(value.Slice(0, old.Len()), old) {
		return "", read
	}
	encoded, p := encode(nil, value.Slice(old.Len(), value.Len()), 0)
	text, items := string(encoded), reflect.New(value.Type()).Elem()
	if p != nil || decode(text, items) != nil {
		return "", read
	}
	return text, reflect.AppendSlice(old, items) // the snapshot of old never looks at its spare capacity
}

// encodeField returns the new JSON of a top-level field, and the value that other workers would read from it.
func (s *State) encodeField(base *snapshot, name string) (text string, read reflect.Value, p *problem) {
	if text, p = encodeMember(s.value, name); p != nil {
		return "", read, p
	}
	if stored := base.stored[name]; strings.Contains(stored, "{") {
		if seen, p := encodeMember(base.value, name); p == nil && seen != stored {
			// With the members of an old shape, a type's own UnmarshalJSON may read another value.
			merged := keepUnknownMembers(stored, seen, text)
			if read, p := decodeMember(s.stateType, name, merged); p == nil && isEqual(member(s.value, name), read) {
				return merged, read, nil
			}
		}
	}
	read, p = decodeMember(s.stateType, name, text)
	return text, read, p
}

// memberNames returns the names of the top-level fields of a state.
func memberNames(state reflect.Value) (names []string) {
	if state.Kind() == reflect.Map {
		for key := range state.Seq() {
			names = append(names, key.String())
		}
		slices.Sort(names)
		return names
	}
	return infoOf(state.Type()).names
}

// member returns a top-level field of a state. The result is invalid if a map lacks the name.
func member(state reflect.Value, name string) reflect.Value {
	if state.Kind() == reflect.Map {
		return state.MapIndex(reflect.ValueOf(name).Convert(state.Type().Key()))
	}
	return state.FieldByIndex(infoOf(state.Type()).byName[name].index)
}

func setMember(state reflect.Value, name string, value reflect.Value) {
	if state.Kind() != reflect.Map {
		member(state, name).Set(value)
		return
	}
	state.SetMapIndex(reflect.ValueOf(name).Convert(state.Type().Key()), value)
}

func shallowCopy(v reflect.Value) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	return out
}

func deepCopy(state reflect.Value) (reflect.Value, error) {
	fields, err := Encode(state)
	if err != nil {
		return reflect.Value{}, err
	}
	return Decode(state.Type(), fields)
}

// catchPanic turns a panic of the user's SetDefaults, MarshalJSON or UnmarshalJSON into an error.
func catchPanic(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("panic in a method of the state: %v", p)
	}
}
