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
// snapshot proves that the changes can be stored exactly. Package objects refuses a state that shares an object, and settles an
// accepted state, so that the next method finds it as after a load.
package keystate

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate/objects"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// TooLargeError describes a state that exceeds the limit of a key.
type TooLargeError string

// Error names the size, the limit and the largest fields.
func (e TooLargeError) Error() string { return string(e) }

// newTooLargeError also names the largest fields that the state's type lacks. They stay stored, but no method can see them.
func newTooLargeError(stored statejson.Fields, state reflect.Value) TooLargeError {
	const maxNamedFields = 3
	size := func(name string) int { return len(name) + len(stored[name]) }
	names := slices.SortedFunc(maps.Keys(stored), func(a, b string) int { return cmp.Or(cmp.Compare(size(b), size(a)), cmp.Compare(a, b)) })
	var largest, removed []string
	for _, name := range names[:min(len(names), maxNamedFields)] {
		largest = append(largest, fmt.Sprintf("state.%s (%d bytes)", name, size(name)))
		if !slices.Contains(statejson.MemberNames(state), name) {
			removed = append(removed, "state."+name)
		}
	}
	text := fmt.Sprintf("it would have %d bytes, but the limit is %d; largest fields: %s", stored.Size(), limpetv1.MaxStoredKeyBytes, strings.Join(largest, ", "))
	if len(removed) > 0 {
		text += "; the code doesn't declare " + strings.Join(removed, " and ") + ", but a removed field stays stored: to free its room, declare it again, and empty it in a method"
	}
	return TooLargeError(text + "; move a growing list into a StoredList, or keep larger data in a store of your own")
}

// State is the state of one instance. Only Copy and ContentOf can be called while another method is running.
type State struct {
	stateType reflect.Type
	// value is the variable that the instance uses.
	value              reflect.Value
	committed, pending *snapshot
	// cleared is set from a call of Destroy until the outcome of this call is known.
	cleared *snapshot
	// clearedVarying contains the varying fields of cleared. These alone must not store a destroyed key again.
	clearedVarying map[string]bool
	// shared is the latest snapshot, and sharedCommitted the committed one, for other goroutines.
	shared, sharedCommitted atomic.Pointer[snapshot]
	// objects is nil until an instance has the state.
	objects *objects.Set
	// destroyedProblem is the reason to refuse the state that the running method has destroyed, or nil.
	destroyedProblem error
	// replaced contains the types of the accepted objects that were replaced since the latest call of TakeReplaced.
	replaced []reflect.Type
}

type snapshot struct {
	version string
	// stored includes the fields and members that the type lacks.
	stored statejson.Fields
	lists  Lists
	// value is never changed, and shares nothing with the instance that the instance can change.
	value reflect.Value
	// varying contains the fields that have got a default such as a random ID. The next commit must store them.
	varying map[string]bool
	// outdated contains the JSON of the fields that this program writes differently than they are stored, for example with new
	// defaults or names. The next change stores these fields too.
	outdated statejson.Fields
	// references is a shallow copy of the instance's variable from the time when it had this content.
	references reflect.Value
	// inventory lists the objects of the instance's variable from that time.
	inventory objects.Inventory
}

// visibleFields returns the fields with the defaults that the instance has got.
func (s *snapshot) visibleFields() statejson.Fields {
	if len(s.outdated) == 0 {
		return s.stored
	}
	fields := statejson.Fields{}
	maps.Copy(fields, s.stored)
	maps.Copy(fields, s.outdated)
	return fields
}

// findOutdatedFields sets outdated. It must be called before other goroutines use the snapshot.
func (s *snapshot) findOutdatedFields() {
	s.outdated = statejson.Fields{}
	for _, name := range statejson.MemberNames(s.value) {
		stored := s.stored[name]
		if isPlain := stored != "" && !s.varying[name] && !strings.Contains(stored, "{"); isPlain {
			continue
		}
		if seen, p := statejson.EncodeMember(s.value, name); p == nil && seen != stored {
			s.outdated[name] = seen
		}
	}
}

// CheckType returns an error unless t can be the type of a state, and its defaults can be stored.
func CheckType(t reflect.Type) error {
	isMap := t.Kind() == reflect.Map && t.Key().Kind() == reflect.String
	hasFields := isMap || t.Kind() == reflect.Struct
	if !hasFields || statejson.InfoOf(t).HasOwnJSON {
		return fmt.Errorf("the state is a %v: must be a struct or a map with string keys, without its own methods for JSON or text; "+
			"only the types of its fields can have such methods", t)
	}
	_, err := Load(t, "", nil, nil)
	return err
}

// Load reads a state. It returns an error with the path of a field that doesn't fit the type t.
func Load(t reflect.Type, version string, stored statejson.Fields, lists Lists) (_ *State, err error) {
	defer statejson.CatchPanic(&err)
	s := &State{stateType: t}
	if s.value, s.committed, err = readSnapshot(t, version, stored); err != nil {
		return nil, err
	}
	s.committed.lists = lists
	s.shared.Store(s.committed)
	s.sharedCommitted.Store(s.committed)
	return s, nil
}

// readSnapshot returns a snapshot, and an equal value for the instance.
func readSnapshot(t reflect.Type, version string, stored statejson.Fields) (value reflect.Value, _ *snapshot, err error) {
	if value, err = statejson.Decode(t, stored); err != nil {
		return value, nil, err
	}
	read := &snapshot{version: version, stored: stored}
	if read.value, err = statejson.Decode(t, stored); err != nil || statejson.IsEqual(value, read.value) {
		return value, read, err
	}
	read.varying = map[string]bool{}
	for _, name := range statejson.MemberNames(value) {
		other := statejson.Member(read.value, name)
		read.varying[name] = !other.IsValid() || !statejson.IsEqual(statejson.Member(value, name), other)
	}
	if read.value, err = statejson.DeepCopy(value); err == nil {
		err = statejson.CheckExact(value, read.value)
	}
	return value, read, err
}

// MoveTo moves the state into the variable of an instance.
func (s *State) MoveTo(variable reflect.Value, owner objects.Owner) (err error) {
	defer statejson.CatchPanic(&err)
	s.committed.findOutdatedFields()
	mayHaveDefaults := len(s.committed.outdated) > 0
	if err := objects.ClaimDefaults(s.stateType); err != nil && mayHaveDefaults {
		return err
	}
	variable.Set(s.value)
	s.value, s.objects = variable, objects.NewSet(owner, variable)
	if err := s.objects.ClaimDecoded(); err != nil {
		return err
	}
	s.settle(s.committed)
	return nil
}

// ClaimAfterLoad returns an error if the hook Load has assigned an object that the state can't have. The content of the state must
// be unchanged.
func (s *State) ClaimAfterLoad() (err error) {
	defer statejson.CatchPanic(&err)
	if err = s.objects.ClaimAssigned(); err == nil {
		s.settle(s.committed)
	}
	return err
}

// settle makes the instance's variable behave as if it was loaded from a snapshot. The variable must have the same content, and
// its objects must be claimed.
func (s *State) settle(to *snapshot) {
	s.objects.Settle(to.value)
	to.references, to.inventory = statejson.ShallowCopy(s.value), s.objects.Inventory()
}

// settleAfterCall is like settle, but refuses the state if another key has taken an object while the state was being encoded.
func (s *State) settleAfterCall(to *snapshot) error {
	if s.objects.HasSharedObject() {
		return s.objects.ClaimAfterCall()
	}
	s.settle(to)
	return nil
}

// Fields returns the stored fields after the latest method that has returned. The caller must not change them.
func (s *State) Fields() statejson.Fields { return s.shared.Load().stored }

// Copy returns a new value with the state after the latest method that has returned.
func (s *State) Copy() (reflect.Value, error) {
	return statejson.Decode(s.stateType, s.shared.Load().visibleFields())
}

// ContentOf returns the fields and lists of a version for a shared call, unless it is neither the committed nor the pending one.
// The caller must not change them.
func (s *State) ContentOf(version string) (_ statejson.Fields, _ Lists, isKnown bool) {
	for _, known := range []*snapshot{s.shared.Load(), s.sharedCommitted.Load()} {
		if known.version != version {
			continue
		}
		if version != "" && len(known.varying) > 0 { // the caller must find these defaults, because they can still be lost
			return known.stored, known.lists, true
		}
		return known.visibleFields(), known.lists, true
	}
	return nil, nil, false
}

// FindVaryingDefault returns the name of a field that isn't stored, and whose default differs after each load, or "".
func (s *State) FindVaryingDefault() string {
	for _, name := range slices.Sorted(maps.Keys(s.committed.varying)) {
		if s.committed.varying[name] {
			return name
		}
	}
	return ""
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

// Destroy sets the state to its defaults, and makes the next commit remove all stored data first.
func (s *State) Destroy() (err error) {
	defer statejson.CatchPanic(&err)
	s.destroyedProblem = cmp.Or(s.destroyedProblem, s.objects.ClaimAfterCall(), objects.ClaimDefaults(s.stateType))
	value, cleared, err := readSnapshot(s.stateType, "", nil)
	if err != nil {
		return err
	}
	s.value.Set(value)
	s.cleared, s.clearedVarying, cleared.varying = cleared, cleared.varying, nil
	s.destroyedProblem = cmp.Or(s.destroyedProblem, s.objects.ClaimDecoded())
	return nil
}

// EndCall returns the commit for a method that has returned, without timers and lists. After an error, the caller must roll back.
func (s *State) EndCall() (_ *limpetv1.Commit, err error) {
	defer statejson.CatchPanic(&err)
	// The claim comes first, so that a refused call doesn't encode a map that another key may be changing.
	if err := cmp.Or(s.objects.ClaimAfterCall(), s.destroyedProblem); err != nil {
		return nil, err
	}
	commit := &limpetv1.Commit{BaseVersion: s.committed.version, Destroy: s.cleared != nil}
	base := s.committed
	if s.cleared != nil {
		base = s.cleared
	}
	if len(base.varying) == 0 && statejson.IsEqual(s.value, base.value) {
		if err := s.settleAfterCall(base); err != nil {
			return nil, err
		}
		s.pending = s.cleared
		s.shared.Store(base)
		return commit, nil
	}
	next, changes, err := s.nextSnapshot(base, base.outdated)
	if err != nil && len(base.outdated) > 0 {
		next, changes, err = s.nextSnapshot(base, nil) // unchanged fields must not fail a call, for example if the key is almost full
	}
	if err != nil {
		return nil, err
	}
	if err := s.settleAfterCall(next); err != nil {
		return nil, err
	}
	commit.Changes = changes
	if len(commit.GetChanges()) > 0 {
		commit.Version, s.pending = next.version, next
		s.shared.Store(next)
	}
	return commit, nil
}

// nextSnapshot returns a snapshot of the instance's variable, and its changes since base. They include the outdated fields.
func (s *State) nextSnapshot(base *snapshot, outdated statejson.Fields) (*snapshot, []*limpetv1.FieldChange, error) {
	next := &snapshot{version: rand.Text(), stored: statejson.Fields{}, lists: base.lists, value: statejson.ShallowCopy(base.value)}
	maps.Copy(next.stored, base.stored)
	changes, err := s.findChanges(base, next, outdated)
	if err != nil {
		return nil, nil, err
	}
	for _, change := range changes {
		next.stored.Apply(change)
	}
	if next.stored.Size() > limpetv1.MaxStoredKeyBytes {
		return nil, nil, newTooLargeError(next.stored, s.value)
	}
	return next, changes, nil
}

// findChanges returns the changes since base, and makes them in next.value. Fields that aren't stored yet count as changed, so
// that readers without the class see their defaults.
// It returns an error unless the changes can be stored exactly.
func (s *State) findChanges(base, next *snapshot, outdated statejson.Fields) (changes []*limpetv1.FieldChange, _ error) {
	isMap := s.value.Kind() == reflect.Map
	if isMap {
		next.value.Set(reflect.MakeMap(s.stateType))
	}
	// unchecked shares the fields that are known to be exact with next, so that the final comparison skips their content.
	unchecked := statejson.ShallowCopy(s.value)
	statejson.CopyObject(unchecked)
	current := statejson.WithCurrentNames(s.stateType, base.stored)
	for _, name := range statejson.MemberNames(s.value) {
		value, old, stored := statejson.Member(s.value, name), statejson.Member(base.value, name), current[name]
		if seen := outdated[name]; seen != "" {
			stored = updateShape(value.Type(), stored, seen)
		}
		isKnown := stored != "" && stored == base.stored[name] && !base.varying[name]
		if isKnown && statejson.IsEqual(value, old) {
			statejson.SetMember(next.value, name, old)
			statejson.SetMember(unchecked, name, old)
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
		if read.IsValid() {
			statejson.SetMember(unchecked, name, read)
		} else {
			var p *statejson.Problem
			change.Operation = limpetv1.FieldChange_SET
			if change.Value, read, p = s.encodeField(base, name, stored); p != nil {
				return nil, p.In(name)
			}
		}
		statejson.SetMember(next.value, name, read)
		changes = append(changes, change)
	}
	var removed []string
	for name := range base.stored {
		isRenamed := current[name] == ""
		isDeleted := isMap && !statejson.Member(s.value, name).IsValid()
		if isRenamed || isDeleted {
			removed = append(removed, name)
		}
	}
	slices.Sort(removed)
	for _, name := range removed {
		changes = append(changes, &limpetv1.FieldChange{Name: name, Operation: limpetv1.FieldChange_REMOVE})
	}
	return changes, statejson.CheckExact(unchecked, next.value)
}

// encodeNewItems returns the items that the list value has after all items of old, and the whole list as other workers would
// read it. That list is invalid if value has changed in another way, or can't be stored.
func encodeNewItems(value, old reflect.Value) (text string, read reflect.Value) {
	if value.Kind() == reflect.Interface {
		value, old = value.Elem(), old.Elem()
	}
	if value.Kind() != reflect.Slice || old.Kind() != reflect.Slice || value.Type() != old.Type() || !statejson.InfoOf(value.Type()).IsList ||
		value.Len() <= old.Len() || !statejson.IsEqual(value.Slice(0, old.Len()), old) {
		return "", read
	}
	added := value.Slice(old.Len(), value.Len())
	encoded, p := statejson.AppendJSON(nil, added, 0)
	text, items := string(encoded), reflect.New(value.Type()).Elem()
	if p != nil || statejson.DecodeInto(text, items) != nil || !statejson.IsEqual(added, items) {
		return "", read
	}
	return text, reflect.AppendSlice(old, items) // only a discarded snapshot can have used the spare capacity of old
}

// encodeField returns the new JSON of a top-level field, and the value that other workers would read from it.
func (s *State) encodeField(base *snapshot, name, stored string) (text string, read reflect.Value, p *statejson.Problem) {
	if text, p = statejson.EncodeMember(s.value, name); p != nil {
		return "", read, p
	}
	if strings.Contains(stored, "{") {
		if seen, p := statejson.EncodeMember(base.value, name); p == nil && seen != stored {
			// With the members of an old shape, a type's own UnmarshalJSON may read another value.
			merged := keepUnknownMembers(statejson.PartType(s.stateType, name), stored, seen, text)
			if read, p := statejson.DecodeMember(s.stateType, name, merged); p == nil && statejson.IsEqual(statejson.Member(s.value, name), read) {
				return merged, read, nil
			}
		}
	}
	read, p = statejson.DecodeMember(s.stateType, name, text)
	return text, read, p
}
