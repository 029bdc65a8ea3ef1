package check

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// KeyEvents checks invariant I42: the stored events of a key are the events of its completed calls, once and in the order of
// their completion. Each cursor counts exactly the events that led to the state which was seen with it. All cursors of a stream
// have the same prefix, and no other stream has this prefix. A watcher gets the events after its cursor, and a reset only if the key
// has lost its events.
//
// The history must be too short for events to expire or to exceed the limits of their key.
func KeyEvents(h history.History) []Violation {
	c := cursorCheck{violationList: violationList{invariant: "I42"}, prefixes: map[eventStream]string{}, streams: map[string]eventStream{}}
	assigned := map[attempt]time.Duration{}
	seen := map[attempt]keyVersion{} // the earliest version that fits the cursor of a method
	followStoredKeys(h, func(k *storedKeys, e history.Event) {
		switch e.Kind {
		case history.Assigned:
			assigned[attemptOf(e)] = e.At
		case history.MethodBegan, history.SharedMethodBegan:
			if e.Data.Cursor != "" {
				seen[attemptOf(e)] = c.findVersion(e, k.between(e.Key, assigned[attemptOf(e)], e.At))
			}
		case history.EventsRead:
			c.findVersion(e, k.between(e.Key, e.Since, e.Due))
		case history.EventsWatched:
			c.checkWatch(e, k.between(e.Key, e.Since, e.Due))
		case history.CallCompleted:
			began, change, old := k.began[attemptOf(e)], k.changes[attemptOf(e)], k.current(e.Key)
			// After a deletion or an import during the call, its cursor leads to a reset.
			if v, ok := seen[attemptOf(e)]; !ok || v.stream != old.stream || change == nil || began.Kind == history.SharedMethodBegan {
				return
			}
			if prefix, index := splitCursor(began.Data.Cursor); index != old.lastEvent {
				c.add(e, "run %s has completed with the cursor %s, but the earlier commits end with event %d", e.Run, began.Data.Cursor, old.lastEvent)
			} else if len(change.Events) > 0 {
				c.checkPrefix(e, prefix, old.stream)
			}
		}
	})
	return c.list
}

type eventStream struct {
	key    string
	number int
}

type cursorCheck struct {
	violationList

	prefixes map[eventStream]string
	streams  map[string]eventStream // by prefix
}

// splitCursor returns the parts of a cursor. The index is -1 if the cursor is malformed.
func splitCursor(cursor string) (prefix string, index int) {
	prefix, number, _ := strings.Cut(cursor, ".")
	index, err := strconv.Atoi(number)
	if err != nil {
		return prefix, -1
	}
	return prefix, index
}

// findVersion returns the earliest of the possible versions that fits a method or a read. It reports a violation if none fits.
func (c *cursorCheck) findVersion(e history.Event, possible []keyVersion) keyVersion {
	prefix, index := splitCursor(e.Data.Cursor)
	want := possible[len(possible)-1]
	fitting := slices.DeleteFunc(possible, func(v keyVersion) bool {
		hasOtherEvents := e.Kind == history.EventsRead && !slices.Equal(v.events, e.Data.Events)
		return v.lastEvent != index || !slices.Equal(v.list, e.Data.List) || hasOtherEvents
	})
	if len(fitting) == 0 {
		c.add(e, "key %s had the list %v with the cursor %s and the events %v, but the completed calls give %v and the events %v up to the index %d",
			e.Key, e.Data.List, e.Data.Cursor, e.Data.Events, want.list, want.events, want.lastEvent)
		return want
	}
	// The cursor of a key without a position fits any stream, and a backup has the cursors of another era.
	if stream := fitting[0].stream; fitting[0].hasPosition() && e.Op != history.OpBackup && stream == fitting[len(fitting)-1].stream {
		c.checkPrefix(e, prefix, stream)
	}
	return fitting[0]
}

// checkWatch checks the events of a watcher. versions contains the versions that the key has had during the watch.
func (c *cursorCheck) checkWatch(e history.Event, versions []keyVersion) {
	_, index := splitCursor(e.Data.Cursor)
	for i, first := range versions {
		var published []string
		mayReset := false
		for _, v := range versions[i+1:] {
			published, mayReset = append(published, v.published...), mayReset || v.isDestroyed || v.stream != first.stream
		}
		areNext := slices.Equal(e.Data.Events, published[:min(len(published), len(e.Data.Events))])
		if first.lastEvent != index || !areNext {
			continue
		}
		if e.Status == history.WatchReset && !mayReset {
			c.add(e, "a watcher of key %s has got a reset after the cursor %s, but the key has kept its events", e.Key, e.Data.Cursor)
		}
		return
	}
	c.add(e, "a watcher of key %s has got the events %v, which don't follow its cursor %s", e.Key, e.Data.Events, e.Data.Cursor)
}

func (c *cursorCheck) checkPrefix(e history.Event, prefix string, number int) {
	stream := eventStream{e.Key, number}
	if first, ok := c.prefixes[stream]; ok && first != prefix {
		c.add(e, "a cursor of key %s begins with %s, but the earlier cursors of its stream begin with %s", e.Key, prefix, first)
	} else if other, ok := c.streams[prefix]; ok && other != stream {
		c.add(e, "a cursor of key %s begins with %s, like the cursors of an earlier stream", e.Key, prefix)
	}
	c.prefixes[stream], c.streams[prefix] = prefix, stream
}
