package session

import (
	"sync"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// Watcher notifies one caller of changes in runs. The caller must close it.
type Watcher struct {
	hub  *Hub
	wake chan struct{}
	// everyChange is true if the watcher is notified of every change of a run, and not only of its end.
	everyChange   bool
	feed          *metadataFeed // nil unless the watcher was created by Follow
	metadataEntry runfilter.Pair
	followsCalls  bool // counts in Hub.callWatchers; protected by the hub's lock

	mu            sync.Mutex
	runs          smallSet[state.RunID] // watched runs
	changed       smallSet[state.RunID] // runs that may have changed since the last call of Changed
	missedChanges bool                  // true if Changed lacks some of the runs that have changed
}

// maxPendingChanges limits how many changed runs a watcher from [Hub.Follow] stores until its caller reads them. The
// watcher drops further ones, and reports this to its caller through MissedChanges.
const maxPendingChanges = 100_000

// maxReusedChanges limits the size of a map of changed runs that is used again. Maps don't shrink, so after a burst of
// changes, each later call of Changed would take as long as for the burst.
const maxReusedChanges = 1024

// Watch returns a watcher that is notified when runs end. Use Add to select the runs.
func (h *Hub) Watch() *Watcher {
	return &Watcher{hub: h, wake: make(chan struct{}, 1)}
}

// WatchChanges returns a watcher that is notified of every change of a run. Use Add to select the runs.
func (h *Hub) WatchChanges() *Watcher {
	w := h.Watch()
	w.everyChange = true
	return w
}

// WatchTopic returns a watcher whose channel receives a value when a topic gets messages or is deleted. Read the state
// after the call.
func (h *Hub) WatchTopic(id state.TopicID) *Watcher {
	w := h.Watch()
	w.Add(watchKeyOf(id))
	return w
}

// WatchKey is like WatchTopic for the events of a key. With withCalls, the channel also receives a value when a run of the
// key changes.
func (h *Hub) WatchKey(id state.KeyID, withCalls bool) *Watcher {
	w := h.WatchTopic(state.KeyTopicID(id))
	if withCalls {
		w.Add(watchKeyOf(id))
		h.mu.Lock()
		defer h.mu.Unlock()
		w.followsCalls = true
		h.callWatchers++
	}
	return w
}

// CountKeyWatchers returns the number of open watchers from [Hub.WatchKey].
func (h *Hub) CountKeyWatchers(id state.KeyID) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	set := h.watchers[watchKeyOf(state.KeyTopicID(id))]
	return set.len()
}

// watchKeyOf returns the key of a topic or a sticky key among the watched runs. No run has this ID, because it is not a UUID.
func watchKeyOf[T state.TopicID | state.KeyID](id T) state.RunID { return state.RunID(id) }

// Add starts watching a run. Read the state after the call, because there is no notification for a run that had already
// ended.
func (w *Watcher) Add(run state.RunID) {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	set := w.hub.watchers[run]
	set.add(w)
	w.hub.watchers[run] = set
	w.mu.Lock()
	defer w.mu.Unlock()
	w.runs.add(run)
}

// Remove stops watching a run.
func (w *Watcher) Remove(run state.RunID) {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	w.removeLocked(run)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.runs.remove(run)
	w.changed.remove(run)
}

func (w *Watcher) removeLocked(run state.RunID) {
	set := w.hub.watchers[run]
	set.remove(w)
	if set.len() == 0 {
		delete(w.hub.watchers, run)
	} else {
		w.hub.watchers[run] = set
	}
}

// Close releases the watcher. It may be called more than once.
func (w *Watcher) Close() {
	if w.feed != nil {
		w.feed.removeFollower(w)
	}
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	if w.followsCalls {
		w.followsCalls = false
		w.hub.callWatchers--
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for run := range w.runs.all {
		w.removeLocked(run)
	}
	w.runs.clear()
	w.changed.clear()
}

// C returns a channel that receives a value when there are changes to read with [Watcher.Changed].
func (w *Watcher) C() <-chan struct{} { return w.wake }

// Changed returns the runs that may have changed since the last call. Read the state to find out what has changed.
func (w *Watcher) Changed() []state.RunID {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changedLocked()
}

func (w *Watcher) changedLocked() []state.RunID {
	out := make([]state.RunID, 0, w.changed.len())
	for run := range w.changed.all {
		out = append(out, run)
	}
	if len(out) > maxReusedChanges {
		w.changed = smallSet[state.RunID]{}
	} else {
		w.changed.clear()
	}
	return out
}

// takeChanged returns the result of Changed. The result behind is true if this lacks some runs, because the watcher has
// missed changes since the last call.
func (w *Watcher) takeChanged() (runs []state.RunID, behind bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	behind, w.missedChanges = w.missedChanges, false
	return w.changedLocked(), behind
}

// MissedChanges reports whether the watcher has missed changes, because it was too slow or the node restored a
// snapshot.
func (w *Watcher) MissedChanges() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.missedChanges
}

// addChanged records that a run has changed, and wakes the watcher's caller. If the watcher watches selected runs, the
// caller of addChanged must hold the hub's lock. If it follows runs by metadata, it stores up to maxPendingChanges
// runs, and drops further ones.
func (w *Watcher) addChanged(run state.RunID) {
	w.mu.Lock()
	if w.changed.len() < maxPendingChanges || w.runs.len() > 0 {
		w.changed.add(run)
	} else if !w.changed.has(run) {
		w.missedChanges = true
	}
	w.mu.Unlock()
	w.signal()
}

// setMissedChanges records that the watcher has missed changes, and that nobody knows which runs have changed.
func (w *Watcher) setMissedChanges() {
	w.mu.Lock()
	w.missedChanges = true
	w.mu.Unlock()
	w.signal()
}

func (w *Watcher) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// smallSet is a set that needs no allocation for its first member. Most watchers wait for one run, and most runs have one
// watcher. The zero value is empty.
type smallSet[T comparable] struct {
	first    T
	hasFirst bool
	others   map[T]struct{}
}

func (s *smallSet[T]) has(x T) bool {
	_, isAmongOthers := s.others[x]
	return isAmongOthers || (s.hasFirst && s.first == x)
}

func (s *smallSet[T]) add(x T) {
	switch {
	case s.has(x):
	case !s.hasFirst:
		s.first, s.hasFirst = x, true
	case s.others == nil:
		s.others = map[T]struct{}{x: {}}
	default:
		s.others[x] = struct{}{}
	}
}

func (s *smallSet[T]) remove(x T) {
	if s.first == x {
		*s = smallSet[T]{others: s.others}
	}
	delete(s.others, x)
}

// clear removes all members, and keeps their memory for new ones.
func (s *smallSet[T]) clear() {
	clear(s.others)
	*s = smallSet[T]{others: s.others}
}

func (s *smallSet[T]) len() int {
	if s.hasFirst {
		return len(s.others) + 1
	}
	return len(s.others)
}

// all yields the members in any order.
func (s *smallSet[T]) all(yield func(T) bool) {
	if s.hasFirst && !yield(s.first) {
		return
	}
	for x := range s.others {
		if !yield(x) {
			return
		}
	}
}
