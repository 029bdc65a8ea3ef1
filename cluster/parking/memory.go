package parking

import (
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file keeps loads within the limit stored-memory-bytes. A loaded key stays on its worker for the idle time of its class, and
// can't be parked meanwhile. So as the memory fills, the duty takes these steps, in this order:
//
//  1. Keys that are loaded for timers leave their workers after these calls. Their class is "crowded".
//  2. So do keys that are loaded for other calls.
//  3. Timers wait, first in the classes with many unfinished ones.
//  4. Above the limit, where commits can't grow keys any more, large heads wait, and at last all heads.

const (
	// runBytes is roughly the memory of a run.
	runBytes = 2 << 10
	// maxShare limits the result of memoryShare.
	maxShare = 32 << 20
	// maxLateLoads is the number of keys that stay on their workers if many timers are due together. Their idle times end together
	// too, and their free runs then delay other calls.
	maxLateLoads = 2000
)

func memoryLimit(v state.View) int { return new(v.Settings()).StoredMemory() }

// memoryShare returns a small part of the limit, in bytes. It is the room for unused keys, and the distance between the steps.
func memoryShare(v state.View) int { return min(memoryLimit(v)/8, maxShare) }

// isMemoryBusy is true early, because one of several tenants can use only half of the limit.
func isMemoryBusy(v state.View) bool { return v.StoredTotal().MemoryBytes >= memoryLimit(v)/4 }

// isCrowdedForTimers decides about step 1.
func isCrowdedForTimers(v state.View, class state.KeyID, lateLoads int) bool {
	hasLoadedMany := lateLoads > maxLateLoads || (lateLoads > 0 && v.StoredTotal().MemoryBytes >= memoryShare(v))
	return (hasLoadedMany || isMemoryBusy(v)) && canEvict(v, class)
}

// isCrowdedForCalls decides about step 2.
func isCrowdedForCalls(v state.View, class state.KeyID) bool {
	return isShortOfMemory(v, class) && canEvict(v, class)
}

// isShortOfMemory reports whether the tenant of a key or a class has reached step 2.
func isShortOfMemory(v state.View, id state.KeyID) bool {
	return fsm.FreeStoredMemory(v, id.Tenant()) < 2*memoryShare(v)
}

// canEvict is false for a class without workers, whose options are unknown.
func canEvict(v state.View, class state.KeyID) (hasWorker bool) {
	for w := range v.WorkersOfClass(class.Tenant(), class.Space()) {
		if w.Class(class.Space()).NeverEvicts {
			return false
		}
		hasWorker = true
	}
	return hasWorker
}

// hasMemoryForTimers reports whether more timers of a class may start, whose unfinished timers need timerBytes. They never get more
// memory than remains free for others, so a broken class doesn't stop the other classes.
func hasMemoryForTimers(v state.View, class state.KeyID, timerBytes int) bool {
	free, share := fsm.FreeStoredMemory(v, class.Tenant()), memoryShare(v)
	if timerBytes < free-share {
		return true
	}
	return timerBytes < minWindow*runBytes && free > share/2 && canEvict(v, class)
}

// hasMemoryToLoad reports whether the tenant of a key is below step 4. That is still true when its commits begin to fail, so that
// calls can read and shrink keys.
func hasMemoryToLoad(v state.View, id state.KeyID) bool {
	return fsm.FreeStoredMemory(v, id.Tenant()) >= -memoryShare(v)
}

// hasMemoryForHead reports whether a head of the given size may be loaded for a call.
func hasMemoryForHead(v state.View, id state.KeyID, bytes int) bool {
	isSmallAndFits := bytes <= runBytes && fsm.FreeStoredMemory(v, id.Tenant()) >= -memoryLimit(v)/4
	return isSmallAndFits || hasMemoryToLoad(v, id)
}
