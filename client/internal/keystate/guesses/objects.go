package guesses

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"unsafe"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// An object is a map, the array of a slice, or the target of a pointer. After a load, each object is in one place of one key's
// state. This file restores that rule after each call.
//
// An object that a method has put into the state is foreign: it may be new, or belong to a package variable. The state gets a
// copy at once if the instance can't have a reference to the object. Otherwise, a copy would lose later changes through that
// reference, so the object stays until a second key takes it.

// sharingAdvice ends the messages about an object that two keys use.
const sharingAdvice = "assign a new value or a deep copy instead of a shared one, such as a package variable"

// ErrForeignChange means that a state can't be restored without writing to an object that other code may use.
var ErrForeignChange = errors.New("a map, slice or pointer that a method has put into the state has changed, and other code may use it; " + sharingAdvice)

// Owner describes the instance that uses a state.
type Owner struct {
	// Name identifies the class and the key.
	Name string
	// MayKeepReferences is true if the instance can refer to a part of its state from one call to the next.
	MayKeepReferences bool
	// HasFieldOfType reports whether a field of the instance can store a value of a type.
	HasFieldOfType func(reflect.Type) bool
	// Warn reports a problem that doesn't fail the call. Repetitions of a problem have the same topic.
	Warn func(topic, text string)
}

// memory is the range of addresses that an object uses. A map counts as one byte.
type memory struct {
	start unsafe.Pointer
	size  uintptr
}

func memoryOf(v reflect.Value) memory {
	switch v.Kind() {
	case reflect.Slice:
		return memory{v.UnsafePointer(), uintptr(v.Cap()) * v.Type().Elem().Size()}
	case reflect.Pointer:
		return memory{v.UnsafePointer(), v.Type().Elem().Size()}
	}
	return memory{v.UnsafePointer(), 1}
}

func (m memory) end() uintptr { return uintptr(m.start) + m.size }

func (m memory) overlaps(other memory) bool {
	return uintptr(m.start) < other.end() && uintptr(other.start) < m.end()
}

// object describes an object of the state.
type object struct {
	memory memory
	// place is the hash of the object's path in the walk with the number lastWalk, and formerPlace in the walk before.
	place, formerPlace uint64
	lastWalk           int
	index              int32 // in the order of its set
	isForeign          bool
	claim              *claim    // nil unless the object is foreign
	original           *original // nil unless the object is shared, or replaces an object that may be
}

// mayBeConstant reports whether no later call has changed a foreign object. read is its content.
func (o *object) mayBeConstant(read reflect.Value, at position) bool {
	if o.claim == nil {
		return at.inNew
	}
	return o.claim.hasContent(read)
}

// original is a shared object to which the instance may still refer. The state would miss a change of the object.
type original struct {
	value, content reflect.Value
	// entries is the result of hashEntries. It replaces content if the state has only a shallow copy.
	entries uint64
}

func (o *original) hasChanged() bool {
	switch {
	case o == nil:
		return false
	case o.content.IsValid():
		return !statejson.IsEqual(o.value, o.content)
	}
	return hashEntries(o.value) != o.entries
}

// hashEntries returns a hash of a map, without the content of the objects in it.
func hashEntries(v reflect.Value) (hash uint64) {
	for key, value := range v.Seq2() {
		hash += hashShallow(hashShallow(0, statejson.ShallowCopy(key)), statejson.ShallowCopy(value))
	}
	return hash
}

// ObjectSet contains the objects of one state.
type ObjectSet struct {
	Owner

	// isMap is true if the state is a map, whose top-level fields can have any names.
	isMap    bool
	byMemory map[memory]*object
	// order contains the objects as the latest walk has found them.
	order []*object
	// watched contains the objects that have a claim or an original.
	watched []*object
	// opaque contains a hash for each opaque struct that is known to be as a load would make it.
	opaque map[uint64]bool
	walks  int
	// mayOverlap is true if the latest walk may have left overlapping objects in byMemory.
	mayOverlap bool
	// callBegan is the time of conflictClock at the start of the latest call.
	callBegan int64
}

// NewObjectSet returns the set for a state that has just been decoded. Settle must follow.
func NewObjectSet(owner Owner, state reflect.Value) *ObjectSet {
	return &ObjectSet{Owner: owner, isMap: state.Kind() == reflect.Map, byMemory: map[memory]*object{}, callBegan: conflictClock.Load()}
}

// ForgetConflicts makes the next call ignore the conflicts with other keys that have happened so far.
func (set *ObjectSet) ForgetConflicts() { set.callBegan = conflictClock.Load() }

// SetInCall tells other keys whether a change of the objects can come from a running call. Settle ends the call too.
func (set *ObjectSet) SetInCall(isInCall bool) { setInCall(set.watched, isInCall) }

var useBuffers = sync.Pool{New: func() any { return new([]use) }} //nolint:gochecknoglobals // a cache

// Occasion is the event after which a state is settled.
type Occasion int

const (
	// AfterCall means that a method has returned.
	AfterCall Occasion = iota
	// AfterFailure keeps the records of removed objects, because the rollback brings these objects back.
	AfterFailure
	// AfterDecoding means that unknown objects without a claim come from package statejson.
	AfterDecoding
)

// Settle makes a state behave like read, the equal value that a load would return. It returns an error if the state may
// contain another key's changes.
func (set *ObjectSet) Settle(state, read reflect.Value, when Occasion) error {
	if statejson.InfoOf(state.Type()).IsFlat {
		return nil
	}
	buffer := useBuffers.Get().(*[]use) //nolint:forcetypeassert // the pool has no other values
	defer func() {
		clear(*buffer)
		useBuffers.Put(buffer)
	}()
	defer setInCall(set.watched, false)
	var separations map[uint64]uint64
	for {
		clear(*buffer)
		w := &walk{ObjectSet: set, when: when, separations: separations, known: (*buffer)[:0]}
		w.run(state, read)
		set.mayOverlap, *buffer = true, w.known
		if w.conflict != nil {
			return w.conflict
		}
		if when == AfterFailure {
			return nil
		}
		set.forgetRemovedObjects(w.formerOrder)
		if separations = findSeparations(overlapCandidates(w.known, w.added)); len(separations) == 0 {
			set.mayOverlap = false
			return nil
		}
	}
}

func setInCall(objects []*object, isInCall bool) {
	for _, o := range objects {
		if o.claim != nil {
			o.claim.isInCall.Store(isInCall)
		}
	}
}

func (set *ObjectSet) forgetRemovedObjects(formerOrder []*object) {
	for i := 0; i < len(formerOrder) && len(set.byMemory) > len(set.order); i++ {
		if o := formerOrder[i]; o.lastWalk != set.walks {
			delete(set.byMemory, o.memory)
		}
	}
	if len(set.byMemory) > len(set.order) { // a failed call has left older records
		maps.DeleteFunc(set.byMemory, func(_ memory, o *object) bool { return o.lastWalk != set.walks })
	}
}

// HasSharedObject reports whether another key has taken one of the objects since the last walk.
func (set *ObjectSet) HasSharedObject() bool {
	return slices.ContainsFunc(set.watched, func(o *object) bool { return o.claim != nil && o.claim.isShared.Load() })
}

// HasChangedOriginal reports whether an object has changed of which the state has got a copy.
func (set *ObjectSet) HasChangedOriginal() bool {
	return slices.ContainsFunc(set.watched, func(o *object) bool { return o.original.hasChanged() })
}

// PermitRollback reports whether a rollback may write into an object. A running call of another key fails if it has taken the
// object.
func (set *ObjectSet) PermitRollback(v reflect.Value) bool {
	c := findClaim(v)
	if c == nil {
		return true
	}
	if c.owner != set.Name || c.isShared.Load() {
		return false
	}
	c.restoredAt.Store(conflictClock.Add(1))
	return true
}

// IsUnclaimed reports whether no method has put an object into a state.
func IsUnclaimed(v reflect.Value) bool { return findClaim(v) == nil }
