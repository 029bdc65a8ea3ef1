package objects

import (
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"
	"weak"

	"github.com/tidwall/btree"
)

// memory is a range of addresses. It keeps its object alive.
type memory struct {
	start unsafe.Pointer
	size  uintptr
}

// memoryOf returns the memory of a map, a pointer's target, or a slice's items. A map counts as one byte.
func memoryOf(v reflect.Value, l *layout) memory {
	switch l.kind {
	case reflect.Slice:
		return memory{v.UnsafePointer(), uintptr(v.Len()) * l.elem.size}
	case reflect.Pointer:
		return memory{v.UnsafePointer(), l.elem.size}
	}
	return memory{v.UnsafePointer(), 1}
}

func (m memory) address() uintptr { return uintptr(m.start) }

func (m memory) end() uintptr { return m.address() + m.size }

func (m memory) overlaps(other memory) bool {
	return m.address() < other.end() && other.address() < m.end()
}

// claim records that an owner has had a range of memory. It doesn't keep the memory alive.
type claim struct {
	start, end uintptr
	// object becomes nil before Go can use the addresses for another object. The cleanup that removes the claim runs later.
	object weak.Pointer[byte]
	owner  any
	// isDecoded is true if the library has created the object, and false if the program has assigned it.
	isDecoded bool
	// isAccepted is set when the object has been a part of an accepted state.
	isAccepted atomic.Bool
	// isConstant is set if the object belongs to a type with its own JSON.
	isConstant atomic.Bool
	// hasSecondOwner and successor need the mutex of the registry. successor is a larger claim that has replaced this claim.
	hasSecondOwner bool
	successor      *claim
}

// registry contains the claims of the process by their start. They don't overlap.
var registry struct { //nolint:gochecknoglobals // all classes and workers of a process can reach the same package variables
	sync.Mutex

	claims btree.Map[uintptr, *claim]
	// conflicts counts how often an object has got a second owner, so that most calls needn't look at their claims.
	conflicts atomic.Int64
}

// outcome is the result of an attempt to claim memory.
type outcome int

const (
	// unused means that no state has had any of the memory.
	unused outcome = iota
	// reused means that only the same owner has had some of the memory.
	reused
	// taken means that another owner has had some of the memory.
	taken
	// unmanaged means that Go doesn't manage the memory, as with a mapped file, so its lifetime is unknown.
	unmanaged
)

// claimMemory records that owner has the memory m, and returns the claim that covers m. With onlyIfFree, it leaves the claim of
// another owner as it is, and returns that claim. If batch isn't nil, Go must manage m, and a new claim is appended to batch
// instead of getting a cleanup.
func claimMemory(m memory, owner any, isDecoded, onlyIfFree bool, batch *[]*claim) (*claim, outcome) {
	registry.Lock()
	defer registry.Unlock()
	var buffer [2]*claim
	earlier, result := findClaims(m, buffer[:0]), unused
	for _, c := range earlier {
		isOthers := c.owner != owner || c.hasSecondOwner
		if c.isConstant.Load() || isOthers && onlyIfFree {
			return c, taken
		}
		if result = max(result, reused); isOthers {
			result = taken
		}
	}
	var covering *claim
	if len(earlier) == 1 && earlier[0].start <= m.address() && m.end() <= earlier[0].end {
		covering = earlier[0]
	} else if covering = addClaim(m, owner, isDecoded, earlier, batch); covering == nil {
		return nil, unmanaged
	}
	if result == taken && !covering.hasSecondOwner {
		covering.hasSecondOwner = true
		registry.conflicts.Add(1)
	}
	return covering, result
}

// findClaims appends the claims that overlap m to found, and removes the claims of freed objects there. It needs the mutex.
func findClaims(m memory, found []*claim) []*claim {
	registry.claims.Descend(m.end()-1, func(_ uintptr, c *claim) bool {
		if c.end <= m.address() {
			return false
		}
		found = append(found, c)
		return true
	})
	alive := found[:0]
	for _, c := range found {
		if c.object.Value() == nil {
			registry.claims.Delete(c.start)
		} else {
			alive = append(alive, c)
		}
	}
	return alive
}

// addClaim replaces the earlier claims with one claim that covers them and m. They overlap m, so they are parts of the same
// allocation. It returns nil for memory that Go doesn't manage, and needs the mutex.
func addClaim(m memory, owner any, isDecoded bool, earlier []*claim, batch *[]*claim) *claim {
	c := &claim{start: m.address(), end: m.end(), owner: owner, isDecoded: isDecoded && len(earlier) == 0}
	if batch != nil {
		*batch = append(*batch, c)
	} else if !addCleanup(m, c) {
		return nil
	}
	c.object = weak.Make((*byte)(m.start)) // for a package variable, it never becomes nil
	for _, part := range earlier {
		c.start, c.end, c.owner, part.successor = min(c.start, part.start), max(c.end, part.end), part.owner, c
		registry.claims.Delete(part.start)
	}
	registry.claims.Set(c.start, c)
	return c
}

// addCleanup must come before weak.Make, which ends the process for memory that Go doesn't manage. AddCleanup only panics.
func addCleanup(m memory, c *claim) (isManaged bool) {
	defer func() { _ = recover() }()
	runtime.AddCleanup((*byte)(m.start), removeClaim, c)
	return true
}

// releaseBatch runs when a Set is unreachable. Most of its objects have ended with it, and only the others need a cleanup.
func releaseBatch(batch *[]*claim) {
	for _, c := range *batch {
		if object := c.object.Value(); object != nil {
			runtime.AddCleanup(object, removeClaim, c)
		} else {
			removeClaim(c)
		}
	}
}

func removeClaim(c *claim) {
	registry.Lock()
	defer registry.Unlock()
	if current, _ := registry.claims.Get(c.start); current == c {
		registry.claims.Delete(c.start)
	}
}

// isShared reports whether two owners have had the memory of a claim.
func (c *claim) isShared() bool {
	registry.Lock()
	defer registry.Unlock()
	for c.successor != nil {
		c = c.successor
	}
	return c.hasSecondOwner && !c.isConstant.Load()
}

// IsDecoded reports whether the library has created the object of a map or pointer, and no second owner has had it.
func IsDecoded(v reflect.Value) bool {
	m := memoryOf(v, layoutOf(v.Type()))
	registry.Lock()
	defer registry.Unlock()
	found := findClaims(m, nil)
	return len(found) == 1 && found[0].isDecoded && !found[0].hasSecondOwner && !found[0].isConstant.Load()
}
