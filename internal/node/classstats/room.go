package classstats

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

// maxKeyReads limits the keys with unfinished runs that are read. So Room.Waiting and Backlog.Calls can be too low.
const maxKeyReads = 100_000

// keysWithRuns iterates over up to maxKeyReads keys of a class that have unfinished runs, and numbers them from 1.
func keysWithRuns(v state.View, tenant state.TenantID, class string) iter.Seq2[int, state.KeyID] {
	return func(yield func(int, state.KeyID) bool) {
		reads := 0
		for id := range v.KeysWithRuns(tenant, class+"/") {
			if reads++; reads > maxKeyReads || id.Space() != class || !yield(reads, id) {
				return
			}
		}
	}
}

// Room compares the keys of a class with the room that its workers have for them.
type Room struct {
	// Workers counts the workers that can get new keys, and Max is the sum of their max_keys. If one of them has no such limit,
	// IsUnlimited is true and Max is 0.
	Workers, Max int
	IsUnlimited  bool
	// Keys counts the keys that any worker holds, and Idle the keys among them without an unfinished run. Waiting counts the
	// keys that have runs, but no worker.
	Keys, Idle, Waiting int
	// Away and AwayIdle are the parts of Keys and Idle whose worker is away; see [IsAway].
	Away, AwayIdle int
	// Stuck is the part of Keys that can't leave, because saving them keeps failing.
	Stuck int
	// WaitingForDisk is the part of Waiting that can go only to a worker of the disk that has the key's folder.
	WaitingForDisk int
	// Needed counts the waiting keys, and the keys that can't be evicted from the workers that can get new keys. A further worker
	// doesn't help the keys that wait for a disk, so they count only if the class has no worker: the first one may have their disk.
	// Keys that are too large for every worker don't count either.
	Needed   int
	Resource Resource
}

// Add adds the figures of another class, except for its resource.
func (r *Room) Add(other Room) {
	r.Workers += other.Workers
	r.Max += other.Max
	r.IsUnlimited = r.IsUnlimited || other.IsUnlimited
	r.Keys += other.Keys
	r.Idle += other.Idle
	r.Waiting += other.Waiting
	r.WaitingForDisk += other.WaitingForDisk
	r.Stuck += other.Stuck
	r.Away += other.Away
	r.AwayIdle += other.AwayIdle
	r.Needed += other.Needed
}

// AcceptsKeys reports whether a worker of a class can get new keys, as soon as it has room.
func AcceptsKeys(v state.View, w *state.Worker, class string) bool {
	resource := w.Resource(class)
	return w.IsServing() && !v.IsOutdated(w, class) && (resource == nil || resource.Total > 0)
}

// IsAway reports whether a worker is lost, has stopped or has drained. It can still hold keys, but serves no calls.
func IsAway(w *state.Worker) bool { return w.Lease.State == state.LeaseLost || w.Drained }

// RoomOf returns the room for the keys of a class.
func RoomOf(v state.View, tenant state.TenantID, class string) Room {
	room := Room{Keys: v.CountKeysOf(tenant, class), Resource: resourceOf(v, tenant, class)}
	for _, id := range keysWithRuns(v, tenant, class) {
		if _, isBound := v.Binding(id); !isBound {
			room.Waiting++
			if waitsForDisk(v, id) && !room.Resource.isTooLarge(v.KeyNeed(id)) {
				room.WaitingForDisk++
			}
		}
	}
	room.Needed = room.Waiting
	for w := range v.WorkersOfClass(tenant, class) {
		idle := v.CountInPhase(w.ID, state.BindingIdle, class)
		stuck := v.CountInPhase(w.ID, state.BindingStuck, class)
		room.Idle += idle
		room.Stuck += stuck
		if IsAway(w) {
			room.Away += v.CountKeysOn(w.ID, class)
			room.AwayIdle += idle
		}
		if !AcceptsKeys(v, w, class) {
			continue
		}
		limit := w.KeyOptions(class).Max
		room.Workers++
		room.Max += limit
		room.IsUnlimited = room.IsUnlimited || limit == 0
		// A key that is being freed makes room, so it doesn't count.
		room.Needed += stuck + v.CountInPhase(w.ID, state.BindingBusy, class) + v.CountInPhase(w.ID, state.BindingFinishing, class)
		if w.Class(class).NeverEvicts {
			room.Needed += idle
		}
	}
	if room.IsUnlimited {
		room.Max = 0
	}
	if room.Workers > 0 {
		room.Needed -= room.Waiting - room.waitingForAnyWorker()
	}
	return room
}

// waitingForAnyWorker counts the waiting keys that a further worker like the present ones could get.
func (r *Room) waitingForAnyWorker() int {
	return max(0, r.Waiting-r.WaitingForDisk-r.Resource.TooLargeKeys)
}

// keysAboveMax counts the waiting keys for which max_keys leaves no room.
func (r *Room) keysAboveMax() int {
	if r.Max == 0 {
		return 0
	}
	return max(0, min(r.waitingForAnyWorker(), r.Needed-r.Max))
}

// missingWorkers counts the further workers that the waiting keys need, because of max_keys or because of their amounts.
func (r *Room) missingWorkers() int {
	if keys := r.keysAboveMax(); keys > 0 {
		return max((keys*r.Workers+r.Max-1)/r.Max, r.Resource.MissingWorkers)
	}
	return r.Resource.MissingWorkers
}

// waitsForDisk reports whether a key without a worker is held up by the disk of its folder. A short wait at a disk with a worker
// doesn't count, because each eviction causes one.
func waitsForDisk(v state.View, id state.KeyID) bool {
	r := v.OldestKeyRun(id, state.KeyReady)
	if r == nil || r.NeededDisk() == "" {
		return false
	}
	return !v.DiskHasWorker(id.Tenant(), r.NeededDisk()) || v.Wall()-max(r.CreatedWall, r.ReplayedWall) >= int64(minBacklogAge)
}

// A key is listed only if its oldest unfinished call is at least minBacklogAge old.
const minBacklogAge = time.Second

// Backlog describes the unfinished calls of a class. The statistics lack them, although they can be the slowest.
type Backlog struct {
	Calls int
	// Oldest contains the keys with the oldest unfinished calls. The score is the age of that call.
	Oldest TopKeys
}

// BacklogOf reads up to maxKeyReads keys of a class that have unfinished calls.
func BacklogOf(ctx context.Context, v state.View, tenant state.TenantID, class string) (b Backlog, err error) {
	for reads, id := range keysWithRuns(v, tenant, class) {
		if reads%keysPerYield == 0 {
			if err := cpubudget.Yield(ctx); err != nil {
				return b, err
			}
		}
		b.Calls += v.CountUnfinishedKeyRuns(id)
		for _, stage := range state.KeyStages() {
			r := v.OldestKeyRun(id, stage)
			if r == nil {
				continue
			}
			if age := v.Wall() - max(r.CreatedWall, r.ReplayedWall); age >= int64(minBacklogAge) {
				c, _ := CallOf(v, r)
				b.Oldest.Offer(RankedKey{Key: id, Score: age, Run: r.ID, Call: c})
			}
		}
	}
	return b, nil
}

const (
	// The advice mentions evictions only if there is at least one for every minEvictedShare calls.
	minEvictedShare = 10
	// If the median load takes at least slowLoad, users notice that their key was evicted.
	slowLoad = 100 * time.Millisecond
)

// Advice states whether more workers would shorten the waits of a class.
type Advice struct{ Code, Text string }

// Advise returns the advice for a class, based on its current room and its calls in the last minute.
func Advise(v state.View, tenant state.TenantID, c state.Class, room Room, stats *Stats) Advice {
	advice := adviseOnWorkers(v, tenant, c, room, stats)
	if room.Stuck == 0 {
		return advice
	}
	warning := fmt.Sprintf("Saving keeps failing for %s; see `limpet key list --state stuck`. "+
		"Don't restart their workers, because that loses the unsaved changes.", count(room.Stuck, "key", "keys"))
	if advice.Code == "ENOUGH" {
		return Advice{"STUCK", warning}
	}
	return Advice{advice.Code, warning + " " + advice.Text}
}

func adviseOnWorkers(v state.View, tenant state.TenantID, c state.Class, room Room, stats *Stats) Advice {
	recent, forAnyWorker := stats.Total.LastMinute, room.waitingForAnyWorker()
	resource := room.Resource
	switch full, withQueue := countWorkersWithoutSlot(v, tenant, c); {
	case room.Workers == 0 && room.Waiting == 0:
		return Advice{"NO_WORKER", "No worker accepts new keys of this class. " + resource.startAdvice()}
	case room.Workers == 0 && room.WaitingForDisk > 0:
		return Advice{"NO_WORKER", fmt.Sprintf("No worker accepts new keys of this class, and %s. Start the workers of the disks that have their folders; "+
			"see `limpet disk list`.", count(room.Waiting, "key waits", "keys wait"))}
	case room.Workers == 0:
		return Advice{"NO_WORKER", fmt.Sprintf("No worker accepts new keys of this class, and %s. %s", count(room.Waiting, "key waits", "keys wait"), resource.startAdvice())}
	case resource.MissingWorkers > 0 && resource.WaitingKeys > 0:
		return adviseOnMissingAmount(room)
	case resource.TooLargeKeys > 0:
		return adviseOnTooLargeKeys(resource)
	case room.keysAboveMax() > 0:
		return Advice{"NO_ROOM", fmt.Sprintf("Add %s, or raise max_keys. The workers have room for %s, and %s for room, because the keys in memory have calls, or are never evicted.",
			count(room.missingWorkers(), "worker", "workers"), count(room.Max, "key", "keys"), count(room.keysAboveMax(), "key waits", "keys wait"))}
	case room.WaitingForDisk > 0 && (forAnyWorker == 0 || full == 0):
		return Advice{"NO_DISK", fmt.Sprintf("%s. A worker with another disk doesn't help: start a worker for each lost disk in `limpet disk list`, "+
			"or raise max_keys and slots.", count(room.WaitingForDisk, "key waits for the disk of its folder", "keys wait for the disks of their folders"))}
	case full > 0 && forAnyWorker > 0, full == room.Workers && withQueue > 0:
		return Advice{"NO_SLOTS", fmt.Sprintf("Add a worker, or raise slots. All slots are in use on %d of %s, and further calls wait. A new worker gets only new keys.",
			full, count(room.Workers, "worker", "workers"))}
	case withQueue > 0:
		return Advice{"NO_SLOTS", fmt.Sprintf("Raise slots, or spread the keys with a lower max_keys. Calls wait for a slot on %d of %s. "+
			"Another worker doesn't help, because their keys stay where they are.", withQueue, count(room.Workers, "worker", "workers"))}
	case recent.Evictions > 0 && recent.Evictions*minEvictedShare >= recent.Calls && !hasFreeRoom(room):
		return adviseOnEvictions(room, recent, stats.Total.Load.Percentile(50))
	case full > 0:
		return Advice{"ENOUGH", fmt.Sprintf("No key waits for a slot, although all slots are in use on %d of %s. "+
			"More workers don't speed up a single key, whose calls run one at a time.", full, count(room.Workers, "worker", "workers"))}
	case resource.Name != "" && (room.IsUnlimited || room.Needed < room.Max):
		return adviseOnEnoughAmount(resource)
	case room.IsUnlimited:
		return Advice{"ENOUGH", "No key waits for room or for a slot. The class has no max_keys, so watch the memory and the processor of its workers."}
	case room.Needed >= room.Max:
		return Advice{"ENOUGH", fmt.Sprintf("No key waits yet, but the next new key will: the workers have room for %s, and none can leave.", count(room.Max, "key", "keys"))}
	}
	return Advice{"ENOUGH", fmt.Sprintf("No further worker is needed: %s can start at once. More workers don't speed up a single key, whose calls run one at a time.",
		count(room.Max-room.Needed, "more key", "more keys"))}
}

func adviseOnEvictions(room Room, recent Counts, medianLoad time.Duration) Advice {
	facts := fmt.Sprintf("In the last minute, %s to make room, during %s.",
		count(int(recent.Evictions), "key has left memory", "keys have left memory"), count(int(recent.Calls), "call", "calls"))
	if medianLoad < slowLoad {
		return Advice{"ENOUGH", fmt.Sprintf("No further worker is needed, although the workers are full. %s "+
			"A call of an evicted key waits briefly for room, but its load is quick (median %s).", facts, roughly(medianLoad))}
	}
	remedy := "Add a worker, or raise max_keys"
	if hasFreePlaces(room) { // so the resource is the limit
		remedy = "Add a worker"
	}
	return Advice{"EVICTING", fmt.Sprintf("%s, unless your keys rarely come back. %s "+
		"An evicted key needs a load for its next call (median %s).", remedy, facts, roughly(medianLoad))}
}

// hasFreeRoom reports whether new keys need no evictions, for example because a worker has just been added. Of a resource, a whole
// worker must be free, because the remainders on the others can be too small for any key.
func hasFreeRoom(room Room) bool {
	return hasFreePlaces(room) && room.Resource.UsedWorkers < room.Workers
}

// hasFreePlaces reports whether at least a tenth of the sum of max_keys is free.
func hasFreePlaces(room Room) bool {
	return room.IsUnlimited || 10*(room.Max-room.Keys-room.Waiting) >= room.Max && room.Max-room.Keys > room.Waiting
}

// countWorkersWithoutSlot counts the workers that accept keys, but have no slot for an ordinary method. withQueue counts those
// among them for whose slots something waits. A call that waits for the running call of its own key doesn't count.
func countWorkersWithoutSlot(v state.View, tenant state.TenantID, c state.Class) (full, withQueue int) {
	for _, m := range c.Methods {
		if m.Version.SharedMethod {
			continue
		}
		for w := range v.WorkersOfClass(tenant, c.Name) {
			if AcceptsKeys(v, w, c.Name) && !w.Fits(m.Version.Tasks[0].Slots) {
				full++
				withQueue += min(1, v.CountParked(w.ID))
			}
		}
		break // all ordinary methods need the same slot
	}
	return full, withQueue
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
