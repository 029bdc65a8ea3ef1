package keystate

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"unsafe"
)

// An object is a map, the array of a slice, or the target of a pointer. After a load, each object is in one place of one key's
// state. This file restores that rule after each call.
//
// An object that a method has put into the state is foreign: it may be new, or belong to a package variable. The state gets a
// copy at once if the instance can't have a reference to the object. Otherwise, a copy would lose later changes through that
// reference, so the object stays until a second key takes it.

// sharingAdvice ends the messages about an object that two keys use.
const sharingAdvice = "assign a new value or a deep copy instead of a shared one, such as a package variable"

var errForeignChange = errors.New("a map, slice or pointer that a method has put into the state has changed, and other code may use it; " + sharingAdvice)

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
		return !isEqual(o.value, o.content)
	}
	return hashEntries(o.value) != o.entries
}

// hashEntries returns a hash of a map, without the content of the objects in it.
func hashEntries(v reflect.Value) (hash uint64) {
	for key, value := range v.Seq2() {
		hash += hashShallow(hashShallow(0, shallowCopy(key)), shallowCopy(value))
	}
	return hash
}

// objectSet contains the objects of one state.
type objectSet struct {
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

var useBuffers = sync.Pool{New: func() any { return new([]use) }} //nolint:gochecknoglobals // a cache

// occasion is the event after which a state is settled.
type occasion int

const (
	afterCall occasion = iota
	// afterFailure keeps the records of removed objects, because the rollback brings these objects back.
	afterFailure
	// afterDecoding means that unknown objects without a claim come from this package.
	afterDecoding
)

// settle makes a state behave like read, the equal value that a load would return. It returns an error if the state may
// contain another key's changes.
func (set *objectSet) settle(state, read reflect.Value, when occasion) error {
	if infoOf(state.Type()).isFlat {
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
		w := &walk{objectSet: set, when: when, separations: separations, known: (*buffer)[:0]}
		w.run(state, read)
		set.mayOverlap, *buffer = true, w.known
		if w.conflict != nil {
			return w.conflict
		}
		if when == afterFailure {
			return nil
		}
		set.forgetRemovedObjects(w.formerOrder)
		if separations = findSeparations(overlapCandidates(w.known, w.added)); len(separations) == 0 {
			set.mayOverlap = false
			return nil
		}
	}
}

// setInCall tells other keys whether a change of these objects can come from a running call.
func setInCall(objects []*object, isInCall bool) {
	for _, o := range objects {
		if o.claim != nil {
			o.claim.isInCall.Store(isInCall)
		}
	}
}

func (set *objectSet) forgetRemovedObjects(formerOrder []*object) {
	for i := 0; i < len(formerOrder) && len(set.byMemory) > len(set.order); i++ {
		if o := formerOrder[i]; o.lastWalk != set.walks {
			delete(set.byMemory, o.memory)
		}
	}
	if len(set.byMemory) > len(set.order) { // a failed call has left older records
		maps.DeleteFunc(set.byMemory, func(_ memory, o *object) bool { return o.lastWalk != set.walks })
	}
}

// hasSharedObject reports whether another key has taken one of the objects since the last walk.
func (set *objectSet) hasSharedObject() bool {
	return slices.ContainsFunc(set.watched, func(o *object) bool { return o.claim != nil && o.claim.isShared.Load() })
}

func (set *objectSet) hasChangedOriginal() bool {
	return slices.ContainsFunc(set.watched, func(o *object) bool { return o.original.hasChanged() })
}

// permitRollback reports whether a rollback may write into an object. A running call of another key fails if it has taken the
// object.
func (set *objectSet) permitRollback(v reflect.Value) bool {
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

func isUnclaimed(v reflect.Value) bool { return findClaim(v) == nil }
