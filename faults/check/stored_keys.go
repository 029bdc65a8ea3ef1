package check

import (
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// storedKeys computes what each key of a stored class must contain. It applies the changes that methods and operators have
// asked for, in the order in which their calls have succeeded. It never learns what the cluster has stored.
type storedKeys struct {
	versions map[string][]keyVersion   // by key, the oldest first
	began    map[attempt]history.Event // MethodBegan or SharedMethodBegan
	changes  map[attempt]*history.KeyData
	requests map[string]*history.KeyData // imports and deletions, by call
	timers   map[string]committedTimer   // by ID, including removed timers
	// hasFolder contains the keys of a class with a folder. Their stream goes on without state and timers.
	hasFolder map[string]bool
}

// keyVersion is the content of a key after a change.
type keyVersion struct {
	change history.Event
	list   []string
	timers map[string]string // name -> ID
	keep   time.Duration
	// events are the stored events, and lastEvent is the index of the latest one. stream counts the changes that have
	// ended all earlier cursors.
	events            []string
	lastEvent, stream int
	// published contains the events of the change, and isDestroyed is true if the change has first removed all earlier events.
	published   []string
	isDestroyed bool
}

// hasPosition reports whether the key has a stream, whose end invalidates the cursors of this version.
func (v keyVersion) hasPosition() bool {
	return v.lastEvent > 0 || len(v.list) > 0 || len(v.timers) > 0
}

func (v keyVersion) timerIDs() []string { return slices.Sorted(maps.Values(v.timers)) }

// committedTimer is a timer with the event of the change that has set it.
type committedTimer struct {
	history.KeyTimer
	set history.Event
}

// followStoredKeys calls visit for each event, with the contents of the keys before this event.
func followStoredKeys(h history.History, visit func(*storedKeys, history.Event)) {
	k := &storedKeys{
		versions: map[string][]keyVersion{}, began: map[attempt]history.Event{}, changes: map[attempt]*history.KeyData{},
		requests: map[string]*history.KeyData{}, timers: map[string]committedTimer{}, hasFolder: map[string]bool{},
	}
	for _, e := range h {
		visit(k, e)
		switch e.Kind {
		case history.MethodBegan, history.SharedMethodBegan:
			k.began[attemptOf(e)] = e
		case history.MethodReturned:
			k.changes[attemptOf(e)] = e.Data
		case history.FolderRequested:
			k.hasFolder[e.Key] = true
		case history.Invoke:
			k.requests[e.Call] = e.Data
		case history.CallCompleted:
			began, change := k.began[attemptOf(e)], k.changes[attemptOf(e)]
			if old := k.current(e.Key); began.Kind == history.SharedMethodBegan { // it can only end its timer, and the expiry stays
				e.Since, change = old.change.Since, &history.KeyData{Keep: old.keep}
			}
			k.apply(e, change, began.Call)
		case history.KeyReplaced:
			k.apply(e, k.requests[e.Call], "")
		case history.KeyExpired:
			k.apply(e, &history.KeyData{Destroys: true}, "")
		}
	}
}

// apply adds the version after a change. If call is the ID of a timer, this timer is done. A nil change has no effect.
func (k *storedKeys) apply(e history.Event, change *history.KeyData, call string) {
	if change == nil {
		return
	}
	next := keyVersion{change: e, list: change.List, timers: map[string]string{}, keep: change.Keep, published: change.Events, isDestroyed: change.Destroys}
	old := k.current(e.Key)
	next.events, next.lastEvent, next.stream = change.Events, old.lastEvent+len(change.Events), old.stream
	switch {
	case !change.Destroys:
		next.list, next.events = slices.Concat(old.list, change.List), slices.Concat(old.events, change.Events)
		maps.Copy(next.timers, old.timers)
	case e.Kind == history.KeyReplaced && len(change.List) > 0: // an import counts as an event that is gone
		next.lastEvent, next.stream = 1, old.stream+1
	case len(change.Events) == 0:
		next.lastEvent, next.stream = 0, old.stream+1
	}
	maps.DeleteFunc(next.timers, func(name, id string) bool { return id == call || slices.Contains(change.Cancels, name) })
	for _, t := range change.Timers {
		next.timers[t.Name], k.timers[t.ID] = t.ID, committedTimer{t, e}
	}
	if old.hasPosition() && !next.hasPosition() && !k.hasFolder[e.Key] { // for example, the only timer of a key has ended
		next.stream = old.stream + 1
	}
	k.versions[e.Key] = append(k.versions[e.Key], next)
}

func (k *storedKeys) current(key string) keyVersion {
	if all := k.versions[key]; len(all) > 0 {
		return all[len(all)-1]
	}
	return keyVersion{}
}

// between returns the versions that a key has had at any time from begin to end.
func (k *storedKeys) between(key string, begin, end time.Duration) []keyVersion {
	found := []keyVersion{{}}
	for _, v := range k.versions[key] {
		if v.change.At < begin {
			found[0] = v
		} else if v.change.At <= end {
			found = append(found, v)
		}
	}
	return found
}
