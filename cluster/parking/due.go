package parking

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file loads the parked keys whose timers or expiries are due, and the keys of deleted tenants. The command that loads a key
// also starts its timers or deletes it, so no key is loaded ahead of its time.
// Timers that find no room in the window of their class stay on the disk.

// afterAllRanks is the rank of the position in an empty index.
const afterAllRanks = math.MaxInt64

// dueClass is the progress in one class with parked keys.
type dueClass struct {
	// positions has a place in each index before which the index is empty. Loaded rows stay in pebble's files for a while, so a
	// search from the beginning would become slower and slower.
	positions map[state.KeyIndex]state.IndexEntry
	waiting   window
	// isBehind is true if the latest command has left due timers on the disk.
	isBehind bool
	// lateLoads counts the keys that were loaded for timers since the class has fallen behind.
	lateLoads int
	turns     int
}

// dueLoader contains the state of loadDueKeys.
type dueLoader struct {
	*Duty

	classes map[state.KeyID]*dueClass
	// The positions of all classes are valid for the state with this era and command.
	era   int64
	seq   state.Seq
	turns int
}

func (d *Duty) loadDueKeys(ctx context.Context) {
	l := &dueLoader{Duty: d, classes: map[state.KeyID]*dueClass{}}
	d.repeat(ctx, d.wakeDue, duePause, func() (bool, error) {
		v := d.cfg.Node.View()
		l.followRowChanges(v)
		d.cfg.SetNextDue(l.nextDue(v))
		ready := slices.DeleteFunc(v.ParkedClasses(), func(p *state.ParkedClass) bool {
			c := l.class(p.ID)
			c.waiting = c.waiting.stillWaiting(v)
			return len(l.indexesToRead(v, p.ID)) == 0
		})
		if len(ready) == 0 {
			return false, nil
		}
		l.turns++
		began := time.Now()
		err := l.load(ctx, inTurn(ready, l.turns))
		if err == nil && slices.ContainsFunc(ready, func(p *state.ParkedClass) bool { return l.class(p.ID).isBehind }) {
			pauseAfterCommand(ctx, began)
		}
		return true, err
	})
}

func (l *dueLoader) class(id state.KeyID) *dueClass {
	if l.classes[id] == nil {
		l.classes[id] = &dueClass{positions: map[state.KeyIndex]state.IndexEntry{}}
	}
	return l.classes[id]
}

// followRowChanges moves the positions back to the keys that were parked since the last call.
func (l *dueLoader) followRowChanges(v state.View) {
	if v.Era() == l.era && v.Seq() <= l.seq { // a reader's state can be ahead of the node's next view
		return
	}
	changes, areComplete := v.RowChangesAfter(l.era, l.seq)
	l.era, l.seq = v.Era(), v.Seq()
	for id, c := range l.classes {
		if _, exists := v.ParkedClass(id); !exists {
			delete(l.classes, id)
		} else if !areComplete {
			clear(c.positions)
		}
		for _, change := range changes {
			for i, index := range state.DueIndexes() {
				if rank := change.FirstDue[i]; rank != 0 && rank <= c.positions[index].Rank {
					c.positions[index] = state.IndexEntry{Rank: rank}
				}
			}
		}
	}
}

// nextDue returns the earliest future time of a position, or 0.
func (l *dueLoader) nextDue(v state.View) (next state.Instant) {
	for _, c := range l.classes {
		for _, index := range state.DueIndexes() {
			rank := c.positions[index].Rank
			at := v.DueTimeOfRank(index, rank)
			if isFirst := next == 0 || at < next; isFirst && rank != afterAllRanks && at > v.Now() {
				next = at
			}
		}
	}
	return next
}

// isDue reports whether the keys with a rank must be loaded. Only the keys of deleted tenants are read from [state.BySize].
func isDue(v state.View, index state.KeyIndex, rank int64) bool {
	return rank != afterAllRanks && (index == state.BySize || v.DueTimeOfRank(index, rank) <= v.Now())
}

func hasTimers(index state.KeyIndex) bool { return index == state.ByDelay || index == state.ByDate }

// indexesToRead returns the indexes of a class that may have keys to load now.
func (l *dueLoader) indexesToRead(v state.View, class state.KeyID) []state.KeyIndex {
	c, indexes := l.class(class), []state.KeyIndex{state.ByExpiry} // an expired key needs no memory
	if _, isLive := v.LiveTenant(class.Tenant()); !isLive {
		indexes = []state.KeyIndex{state.BySize}
	} else if u := l.usageOf(class); c.waiting.room(u.waitingKeys) > 0 && hasMemoryForTimers(v, class, u.timerBytes) {
		indexes = append(indexes, state.ByDelay, state.ByDate)
	}
	return slices.DeleteFunc(indexes, func(index state.KeyIndex) bool { return !isDue(v, index, c.positions[index].Rank) })
}

// load proposes one command with due keys of the classes. If that fails, the positions stay as they were.
func (l *dueLoader) load(ctx context.Context, classes []*state.ParkedClass) error {
	r, err := l.cfg.Node.ReadValues(ctx)
	if err != nil {
		return err
	}
	b := newBatch(state.KeyReader{View: r.View(), Rows: r})
	l.followRowChanges(r.View())
	var crowded []string
	earlier := map[*dueClass]dueClass{}
	for i := 0; i < len(classes) && err == nil && !b.isFull(); i++ {
		id := classes[i].ID
		c := l.class(id)
		earlier[c] = dueClass{positions: maps.Clone(c.positions), lateLoads: c.lateLoads}
		if err = l.addDueKeys(b, id); isCrowdedForTimers(r.View(), id, c.lateLoads) {
			crowded = append(crowded, string(id))
		}
	}
	if r.Close(); err == nil && len(b.ids) > 0 {
		err = propose(ctx, l.cfg.Node, b.loadCommand(crowded...))
	}
	if err != nil {
		for c, old := range earlier {
			c.positions, c.lateLoads = old.positions, old.lateLoads
		}
	}
	return err
}

// addDueKeys adds due keys of a class to b, and moves the positions past them.
func (l *dueLoader) addDueKeys(b *batch, class state.KeyID) error {
	v, c := b.keys.View, l.class(class)
	indexes, room := l.indexesToRead(v, class), c.waiting.room(l.usageOf(class).waitingKeys)
	c.turns, c.isBehind = c.turns+1, false
	for _, index := range inTurn(indexes, c.turns) {
		for from := c.positions[index]; ; from.Key += "\x00" {
			first, exists, err := b.keys.FirstInIndex(index, class, from)
			if err != nil {
				return err
			}
			if !exists {
				first.Rank = afterAllRanks
			}
			if c.positions[index], from = first, first; !isDue(v, index, first.Rank) {
				break
			}
			id := class + state.KeyID(first.Key)
			if slices.Contains(b.ids, string(id)) { // a timer with a delay is in two indexes
				continue
			}
			if isWindowFull := hasTimers(index) && room == 0; isWindowFull || b.isFull() {
				c.isBehind = c.isBehind || hasTimers(index)
				break
			}
			if err := b.add(id); err != nil {
				return err
			}
			if hasTimers(index) {
				c.waiting, c.lateLoads, room = append(c.waiting, id), c.lateLoads+1, room-1
			}
		}
	}
	if !c.isBehind && slices.ContainsFunc(indexes, hasTimers) {
		c.lateLoads = 0
	}
	return nil
}
