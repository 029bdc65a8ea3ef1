package objects

import (
	"cmp"
	"reflect"
	"runtime"
	"slices"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// Owner describes the key and the instance that use a state.
type Owner struct {
	// ID identifies the key in the process. It must be comparable, and must not keep the instance alive.
	ID any
	// MayKeepReferences is true if the instance can refer to a part of its state from one call to the next.
	MayKeepReferences bool
}

// object describes an object of a state.
type object struct {
	memory memory
	layout *layout // of the map, slice or pointer
	claim  *claim  // nil in a trial walk, and for memory that Go doesn't manage
	// lastWalk is the number of the latest walk that has found the object, and index its position in that walk.
	lastWalk int
	index    int32
	// ownValue is the number of the value with its own JSON in which that walk has found the object, or 0.
	ownValue int32
	// isHidden and inOpaque describe the place of the object in that value.
	isHidden, inOpaque bool
	// isUnordered is true if index doesn't show the place of the object, as below an entry of a map.
	isUnordered bool
	// mayOverlap is true if the object is new to the state, but its memory isn't.
	mayOverlap bool
}

// Set contains the objects of one state, so that a call needs the registry only for its new objects.
type Set struct {
	owner Owner
	// variable is a pointer to the state, so a pointer into the state overlaps it like any other object.
	variable reflect.Value
	layout   *layout
	byMemory map[memory]*object
	// order contains the objects as the latest walk has found them. spareOrder is the buffer for the next walk.
	order, spareOrder []*object
	walks             int
	// unsettled contains the objects in which Settle has work.
	unsettled map[memory]*object
	// checkedConflicts is a value of registry.conflicts at which no object was shared.
	checkedConflicts int64
	// wasRefused is true if the latest walk has found a problem, so that known objects can be shared or overlap.
	wasRefused bool
}

// NewSet returns an empty set for the state in a variable.
func NewSet(owner Owner, variable reflect.Value) *Set {
	pointer := variable.Addr()
	return &Set{owner: owner, variable: pointer, layout: layoutOf(pointer.Type()), byMemory: map[memory]*object{}}
}

// ClaimAssigned records that the key has had all objects of the state, after the program's code has run. It returns an error if
// the state is refused. It doesn't change the state, and reads a map only if its values can contain objects.
func (set *Set) ClaimAssigned() error {
	if set.layout.elem.isFlat {
		return nil
	}
	return set.claim(&walk{})
}

// ClaimAfterCall is like ClaimAssigned. It also refuses the state if the method has begun with an object that another key has
// taken since, because the method may have copied that key's changes.
func (set *Set) ClaimAfterCall() error {
	hadSharedObject := set.HasSharedObject()
	if err := set.ClaimAssigned(); err != nil || !hadSharedObject {
		return err
	}
	return statejson.NewProblem("has had an object that another key has taken during this call, so the keys' data could be mixed; " +
		"assign copies of package variables: maps.Clone(value) or slices.Clone(value)")
}

// ClaimDecoded is like ClaimAssigned, but the library has created all objects that the key hasn't had before.
func (set *Set) ClaimDecoded() error {
	w := &walk{isDecoded: true}
	// A cleanup for each object would slow down a load. Later walks have no batch, because a batch lasts as long as the set.
	if set.walks == 0 {
		w.batch = new([]*claim)
		defer runtime.AddCleanup(set, releaseBatch, w.batch)
	}
	return set.claim(w)
}

func (set *Set) claim(w *walk) error {
	conflicts := registry.conflicts.Load()
	w.checksClaims = set.wasRefused || conflicts != set.checkedConflicts
	w.run(set)
	problem := w.problem
	if problem == nil && (w.reusesMemory || set.wasRefused) {
		problem = set.findOverlap()
	}
	problem = cmp.Or(problem, w.secondPlace) // an overlap comes first, because it includes the objects inside
	if set.wasRefused = problem != nil; set.wasRefused {
		return problem
	}
	set.checkedConflicts = conflicts
	return nil
}

// HasSharedObject reports whether another key has taken one of the objects since they were claimed. It doesn't read the state.
func (set *Set) HasSharedObject() bool {
	conflicts := registry.conflicts.Load()
	if conflicts == set.checkedConflicts {
		return false
	}
	if slices.ContainsFunc(set.order, func(o *object) bool { return o.claim != nil && o.claim.isShared() }) {
		return true
	}
	set.checkedConflicts = conflicts
	return false
}

// HasRejectedObject reports whether the state has an object that only a failed call or a discarded change has assigned.
func (set *Set) HasRejectedObject() bool {
	for _, o := range set.unsettled {
		if !o.claim.isDecoded && !o.claim.isAccepted.Load() {
			return true
		}
	}
	return false
}

// findOverlap finds two objects with different ranges that have memory in common, such as a list and a part of it.
func (set *Set) findOverlap() *statejson.Problem {
	var suspects, others []memory
	for _, o := range set.order {
		switch {
		case o.inOpaque || o.isHidden || o.claim.isConstant.Load():
		case o.mayOverlap || set.wasRefused:
			suspects = append(suspects, o.memory)
		default:
			others = append(others, o.memory)
		}
	}
	slices.SortFunc(suspects, func(a, b memory) int {
		return cmp.Or(cmp.Compare(a.address(), b.address()), cmp.Compare(b.size, a.size))
	})
	for i := 1; i < len(suspects); i++ {
		if suspects[i].overlaps(suspects[i-1]) {
			return newTwoPlacesProblem(set.placeOf(suspects[i]), set.placeOf(suspects[i-1]))
		}
	}
	for _, m := range others {
		i, overlaps := slices.BinarySearchFunc(suspects, m, func(suspect, m memory) int {
			if suspect.overlaps(m) {
				return 0
			}
			return cmp.Compare(suspect.address(), m.address())
		})
		if overlaps {
			return newTwoPlacesProblem(set.placeOf(suspects[i]), set.placeOf(m))
		}
	}
	return nil
}

// placeOf returns the first place of an object of the state.
func (set *Set) placeOf(m memory) place {
	w := &walk{isTrial: true, wanted: m}
	w.run(NewSet(set.owner, set.variable.Elem()))
	return w.wantedPlace
}
