package state

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// This file indexes the resident keys whose due timers wait for their turn. fsm/class_backlog.go explains the rules.

// BacklogPlace records when a key joined a backlog, and its worker. Worker is empty if it has none.
type BacklogPlace struct {
	Worker    WorkerID
	SinceWall int64
}

// Fields implements codec.Object.
func (p *BacklogPlace) Fields(c *codec.Codec) {
	codec.Name(c, 1, &p.Worker)
	codec.Num(c, 2, &p.SinceWall)
}

// BacklogID names the backlog of one class and one worker.
type BacklogID struct {
	// Class is the result of [KeyID.Class].
	Class  KeyID
	Worker WorkerID
}

// BacklogEntry is a key in a backlog.
type BacklogEntry struct {
	Backlog   BacklogID
	SinceWall int64 // always positive
	Key       KeyID
}

func backlogEntryOf(k *StoredKey) BacklogEntry {
	return BacklogEntry{BacklogID{k.ID.Class(), k.Backlog.Worker}, k.Backlog.SinceWall, k.ID}
}

func compareBacklogEntries(a, b BacklogEntry) int {
	return cmp.Or(cmp.Compare(a.Backlog.Class, b.Backlog.Class), cmp.Compare(a.Backlog.Worker, b.Backlog.Worker),
		cmp.Compare(a.SinceWall, b.SinceWall), cmp.Compare(a.Key, b.Key))
}

func lessInBacklog(a, b BacklogEntry) bool { return compareBacklogEntries(a, b) < 0 }

// CountBacklogKeys returns the number of keys in all backlogs.
//
//go:noinline
func (v View) CountBacklogKeys() int { return tablesOf(v).backlogs.Len() }

// Backlogs returns the oldest entry of each backlog, ordered by class.
//
//go:noinline
func (v View) Backlogs() (oldest []BacklogEntry) {
	index := &tablesOf(v).backlogs
	for e, ok := index.Min(); ok; e, ok = index.First(BacklogEntry{Backlog: BacklogID{e.Backlog.Class, e.Backlog.Worker + "\x00"}}) {
		oldest = append(oldest, e)
	}
	return oldest
}

// OldestInBacklog returns up to limit keys of a backlog.
//
//go:noinline
func (v View) OldestInBacklog(id BacklogID, limit int) (keys []KeyID) {
	tablesOf(v).backlogs.Ascend(BacklogEntry{Backlog: id}, func(e BacklogEntry) bool {
		if e.Backlog != id || len(keys) >= limit {
			return false
		}
		keys = append(keys, e.Key)
		return true
	})
	return keys
}

// reindexBacklog is called after next has replaced old. Each can be nil.
func (s *State) reindexBacklog(old, next *StoredKey) {
	if old != nil && old.Backlog != nil {
		tablesOf(s.View).backlogs.Delete(backlogEntryOf(old))
	}
	if next != nil && next.Backlog != nil {
		tablesOf(s.View).backlogs.Set(backlogEntryOf(next))
	}
}

func (c *checker) checkBacklogs() {
	var want []BacklogEntry
	for k := range c.v.ResidentKeys("", "") {
		if k.Backlog != nil {
			want = append(want, backlogEntryOf(k))
		}
	}
	slices.SortFunc(want, compareBacklogEntries)
	if got := tablesOf(c.v).backlogs.Items(); !slices.Equal(got, want) {
		c.addProblem("indexes: \"backlogs\" has %v instead of %v", got, want)
	}
}
