package classstats

import (
	"github.com/limpet-dev/limpet/fsm/state"
)

// maxKeyReads limits the keys with unfinished runs that [RoomOf] reads. So Room.Waiting can be too low.
const maxKeyReads = 100_000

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
	// Needed counts the waiting keys, and the keys that can't be evicted from the workers that can get new keys.
	Needed int
}

// Add adds the figures of another class.
func (r *Room) Add(other Room) {
	r.Workers += other.Workers
	r.Max += other.Max
	r.IsUnlimited = r.IsUnlimited || other.IsUnlimited
	r.Keys += other.Keys
	r.Idle += other.Idle
	r.Waiting += other.Waiting
	r.Away += other.Away
	r.AwayIdle += other.AwayIdle
	r.Needed += other.Needed
}

// AcceptsKeys reports whether a worker of a class can get new keys, as soon as it has room.
func AcceptsKeys(v state.View, w *state.Worker, class string) bool {
	return w.Lease.State == state.LeaseLive && w.Mode == state.ModeActive && !v.IsOutdated(w, class)
}

// IsAway reports whether a worker is lost, has stopped or has drained. It can still hold keys, but serves no calls.
func IsAway(w *state.Worker) bool { return w.Lease.State == state.LeaseLost || w.Drained }

// RoomOf returns the room for the keys of a class.
func RoomOf(v state.View, tenant state.TenantID, class string) Room {
	room := Room{Keys: v.CountKeysOf(tenant, class), Waiting: countWaitingKeys(v, tenant, class)}
	room.Needed = room.Waiting
	for w := range v.WorkersOfClass(tenant, class) {
		idle := v.CountInPhase(w.ID, state.BindingIdle, class)
		room.Idle += idle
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
		room.Needed += v.CountInPhase(w.ID, state.BindingBusy, class) + v.CountInPhase(w.ID, state.BindingFinishing, class)
		if w.Class(class).NeverEvicts {
			room.Needed += idle
		}
	}
	if room.IsUnlimited {
		room.Max = 0
	}
	return room
}

func countWaitingKeys(v state.View, tenant state.TenantID, class string) (waiting int) {
	reads := 0
	for id := range v.KeysWithRuns(tenant, class+"/") {
		if reads++; reads > maxKeyReads || id.Space() != class {
			break
		}
		if _, isBound := v.Binding(id); !isBound {
			waiting++
		}
	}
	return waiting
}
