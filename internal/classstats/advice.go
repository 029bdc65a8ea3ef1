package classstats

import (
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// The advice mentions evictions only if there is at least one for every minEvictedShare calls.
	minEvictedShare = 10
	// If the median load takes at least slowLoad, users notice that their key was evicted.
	slowLoad = 100 * time.Millisecond
)

// Advice states whether more workers would shorten the waits of a class.
type Advice struct{ Code, Text string }

// Advise returns the advice for a class, based on its current room and its calls in the last minute.
func Advise(v state.View, tenant state.TenantID, c Class, room Room, stats *Stats) Advice {
	recent := stats.Total.LastMinute
	switch full := countWorkersWithoutSlot(v, tenant, c); {
	case room.Workers == 0 && room.Waiting == 0:
		return Advice{"NO_WORKER", "No worker accepts new keys of this class. Start one."}
	case room.Workers == 0:
		return Advice{"NO_WORKER", fmt.Sprintf("No worker accepts new keys of this class, and %s. Start one.", count(room.Waiting, "key waits", "keys wait"))}
	case !room.IsUnlimited && room.Waiting > 0 && room.Needed > room.Max:
		missing := min(room.Waiting, room.Needed-room.Max)
		workers := (missing*room.Workers + room.Max - 1) / room.Max
		return Advice{"NO_ROOM", fmt.Sprintf("Add %s, or raise max_keys. The workers have room for %s, and %s for room, because the keys in memory have calls, or are never evicted.",
			count(workers, "worker", "workers"), count(room.Max, "key", "keys"), count(missing, "key waits", "keys wait"))}
	case full > 0:
		return Advice{"NO_SLOTS", fmt.Sprintf("Add a worker, or raise slots. All slots are in use on %d of %s, so further calls of their keys must wait.",
			full, count(room.Workers, "worker", "workers"))}
	case recent.Evictions > 0 && recent.Evictions*minEvictedShare >= recent.Calls && !hasFreeRoom(room):
		return adviseOnEvictions(recent, stats.Total.Load.Percentile(50))
	case room.IsUnlimited:
		return Advice{"ENOUGH", "No key waits for room or for a slot. The class has no max_keys, so watch the memory and the processor of its workers."}
	case room.Needed >= room.Max:
		return Advice{"ENOUGH", fmt.Sprintf("No key waits yet, but the next new key will: the workers have room for %s, and none can leave.", count(room.Max, "key", "keys"))}
	}
	return Advice{"ENOUGH", fmt.Sprintf("No further worker is needed: %s can start at once. More workers don't speed up a single key, whose calls run one at a time.",
		count(room.Max-room.Needed, "more key", "more keys"))}
}

func adviseOnEvictions(recent Counts, medianLoad time.Duration) Advice {
	facts := fmt.Sprintf("In the last minute, %s to make room, during %s.",
		count(int(recent.Evictions), "key has left memory", "keys have left memory"), count(int(recent.Calls), "call", "calls"))
	if medianLoad < slowLoad {
		return Advice{"ENOUGH", fmt.Sprintf("No further worker is needed, although the workers are full. %s "+
			"A call of an evicted key waits briefly for room, but its load is quick (median %s).", facts, roughly(medianLoad))}
	}
	return Advice{"EVICTING", fmt.Sprintf("Add a worker, or raise max_keys, unless your keys rarely come back. %s "+
		"An evicted key needs a load for its next call (median %s).", facts, roughly(medianLoad))}
}

// hasFreeRoom reports whether at least a tenth of the room is free, for example because a worker has just been added.
func hasFreeRoom(room Room) bool {
	return room.IsUnlimited || 10*(room.Max-room.Keys-room.Waiting) >= room.Max && room.Max-room.Keys > room.Waiting
}

// countWorkersWithoutSlot counts the workers that accept keys, but have no slot for an ordinary method.
func countWorkersWithoutSlot(v state.View, tenant state.TenantID, c Class) (full int) {
	for _, m := range c.Methods {
		if m.Version.SharedMethod {
			continue
		}
		for w := range v.WorkersOfClass(tenant, c.Name) {
			if AcceptsKeys(v, w, c.Name) && !w.Fits(m.Version.Tasks[0].Slots) {
				full++
			}
		}
		break // all ordinary methods need the same slot
	}
	return full
}

func count(n int, singular, plural string) string {
	if n == 1 {
		return "1 " + singular
	}
	return fmt.Sprintf("%d %s", n, plural)
}

func roughly(d time.Duration) string {
	if d < time.Millisecond {
		return "under 1ms"
	}
	return say.Duration(d.Round(time.Millisecond))
}
