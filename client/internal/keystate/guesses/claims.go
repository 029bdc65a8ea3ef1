package guesses

import (
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// A method can put any object into its state, and Go doesn't show whether a package variable refers to the object too. So the
// process remembers the first key that has taken each object, for as long as the object exists.

//nolint:gochecknoglobals // package variables are shared by all classes and workers of a process
var (
	// claims maps a claimID to its *claim.
	claims sync.Map
	// conflictClock orders the conflicts about objects and the starts of calls.
	conflictClock atomic.Int64
)

type claimID struct {
	address    uintptr
	objectType reflect.Type
}

// claim records that a method has put an object into the state of a key.
type claim struct {
	object weak.Pointer[byte]
	owner  string
	// content is a copy of the object from the end of the latest method that has put it into a state.
	content atomic.Pointer[reflect.Value]
	// hasKeyData is set if a later call of the key has changed the object. Other changes count as the program's, such as a new
	// price, although the call that takes the object can have made them. Only a look at each claimed object before each call could
	// tell the two apart, and Go ends the process if another goroutine writes a map during that look.
	hasKeyData atomic.Bool
	// isInCall is set while a call runs whose state has the object.
	isInCall atomic.Bool
	// isShared is set when a second key has taken the object.
	isShared atomic.Bool
	// disputedAt is the latest time at which another key has found the object changed, and restoredAt the time of the owner's
	// latest rollback in the object. Both come from conflictClock.
	disputedAt, restoredAt atomic.Int64
}

// findClaim returns the claim for an object, or nil.
func findClaim(v reflect.Value) *claim {
	found, _ := claims.Load(claimID{v.Pointer(), v.Type()})
	if c, ok := found.(*claim); ok && c.object.Value() != nil { // a new object can have the address of a collected object
		return c
	}
	return nil
}

// addClaim claims an object, unless another key was faster. It returns the valid claim, or nil for memory that Go doesn't manage.
func addClaim(v, content reflect.Value, owner string) *claim {
	defer func() { _ = recover() }() // AddCleanup panics for such memory, for example a mapped file
	id, pointer := claimID{v.Pointer(), v.Type()}, (*byte)(v.UnsafePointer())
	c := &claim{owner: owner}
	c.content.Store(&content)
	runtime.AddCleanup(pointer, removeCollectedClaim, id)
	c.object = weak.Make(pointer)
	for {
		claims.LoadOrStore(id, c)
		if valid := findClaim(v); valid != nil {
			runtime.KeepAlive(pointer)
			return valid
		}
		removeCollectedClaim(id)
	}
}

func removeCollectedClaim(id claimID) {
	found, _ := claims.Load(id)
	if c, ok := found.(*claim); ok && c.object.Value() == nil {
		claims.CompareAndDelete(id, c)
	}
}

// hasContent reports whether the object was equal to content when it was claimed. Two slices of one array can have different
// lengths, so only their common items count.
func (c *claim) hasContent(content reflect.Value) bool {
	claimed := *c.content.Load()
	if content.Kind() != reflect.Slice {
		return statejson.IsEqual(claimed, content)
	}
	common := min(content.Len(), claimed.Len())
	return statejson.IsEqual(claimed.Slice(0, common), content.Slice(0, common))
}

// hasGrown reports whether the object is a map that has more entries than when it was claimed.
func (c *claim) hasGrown(content reflect.Value) bool {
	return content.Kind() == reflect.Map && content.Len() > c.content.Load().Len()
}
