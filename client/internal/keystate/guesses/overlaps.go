package guesses

import (
	"cmp"
	"slices"
)

// use is one place at which a walk has found an object.
type use struct {
	memory

	place        uint64
	depth, order int32
	// hasStayed is true if the object had this place before the call.
	hasStayed bool
}

// compareRights orders the uses of one memory. The first use keeps the memory, because the instance most likely refers to it.
func compareRights(a, b use) int {
	switch {
	case a.hasStayed && !b.hasStayed:
		return -1
	case b.hasStayed && !a.hasStayed:
		return 1
	}
	return cmp.Or(cmp.Compare(b.size, a.size), cmp.Compare(a.order, b.order))
}

// findSeparations maps each place that needs a copy to the place that keeps the memory. It returns only the outermost places,
// because their copies also separate the objects inside.
func findSeparations(uses []use) map[uint64]uint64 {
	slices.SortFunc(uses, func(a, b use) int { return cmp.Compare(uintptr(a.start), uintptr(b.start)) })
	var separations map[uint64]uint64
	var depth int32
	for len(uses) > 0 {
		count := 1
		for end := uses[0].end(); count < len(uses) && uintptr(uses[count].start) < end; count++ {
			end = max(end, uses[count].end())
		}
		keeper := slices.MinFunc(uses[:count], compareRights)
		for _, u := range uses[:count] {
			if u == keeper || !u.overlaps(keeper.memory) {
				continue
			}
			if separations == nil || u.depth < depth {
				separations, depth = map[uint64]uint64{}, u.depth
			}
			if u.depth == depth {
				separations[u.place] = keeper.place
			}
		}
		uses = uses[count:]
	}
	return separations
}

// overlapCandidates returns the new uses, and the known uses that may overlap them. Known uses don't overlap each other, so
// most calls needn't sort them.
func overlapCandidates(known, added []use) []use {
	const few = 32
	if len(added) > few {
		return append(added, known...)
	}
	if len(added) == 0 {
		return nil
	}
	candidates := added
	for _, u := range known {
		if slices.ContainsFunc(added, func(other use) bool { return u.overlaps(other.memory) }) {
			candidates = append(candidates, u)
		}
	}
	return candidates
}
