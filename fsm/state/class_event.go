package state

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
)

// This file has the positions and cursors in the events of stored keys. fsm/class_event.go explains the rules.

// KeyEventAge is how long the events of keys are stored at most. It is part of the log's meaning.
const KeyEventAge = time.Hour

// KeyTopicID returns the ID of the topic with the events of a key.
func KeyTopicID(id KeyID) TopicID { return TopicID(string(id.Tenant()) + keyMark + id.Name()) }

// EventPosition names an event of a key, or the start of a stream if Index is 0. A key without stored data and without events
// has no position, which is the zero value.
type EventPosition struct {
	Stream TaskRunID // see [Topic.Stream]
	Index  int64
}

// StreamOfRun returns the stream that begins with an event of a run. No task run has this ID, because it is not a UUID.
func StreamOfRun(run RunID) TaskRunID { return TaskRunID(eventStreamMark + run) }

const eventStreamMark = "k"

// A cursor ends with one of these marks, [HashStream] in hexadecimal, a dot and an index. An open cursor fits any stream while its
// index is 0.
const (
	OpenCursorMark  = "_"
	BoundCursorMark = "-"
)

// HashStream returns the number that stands for a stream in cursors.
func HashStream(stream TaskRunID) uint64 { return xxhash.Sum64String(string(stream)) }

// BeganWithEvent reports whether the position is in a [StreamOfRun]. The key had no position before the first event of such a stream.
func (p EventPosition) BeganWithEvent() bool {
	return strings.HasPrefix(string(p.Stream), eventStreamMark)
}

// PositionWithoutEvents returns the start of the stream that a run begins if it stores data without publishing an event.
func PositionWithoutEvents(run RunID) EventPosition {
	return EventPosition{Stream: TaskRunID("q" + run)}
}

// PositionAfterImport returns the position for key number i of the import with the given Seq. The import counts as an event
// that is gone, so that no earlier cursor is valid.
func PositionAfterImport(seq Seq, i int) EventPosition {
	return EventPosition{TaskRunID("i" + strconv.FormatInt(int64(seq), 10) + "-" + strconv.Itoa(i)), 1}
}

// LastKeyEvent returns the position of a key's latest event, which may have been removed.
func (v View) LastKeyEvent(id KeyID) EventPosition {
	if k, ok := v.StoredKey(id); ok {
		return k.LastEvent
	}
	if x, ok := v.Topic(KeyTopicID(id)); ok {
		return EventPosition{x.Stream, x.Last}
	}
	return EventPosition{}
}

// KeyCursor is the position of a watcher in the events of a key. It means the same at every node. Users store cursors, and the
// libraries add to their index, so the format must not change.
//
// An index alone would be ambiguous: a deleted key begins with 1 again, and a restored key uses the indexes of lost events again.
type KeyCursor struct {
	key    uint32 // hash of the key and the era
	stream uint64 // hash of the stream
	// isOpen makes the cursor fit any stream while the index is 0. It marks the cursors of a key without a position. A call may
	// add its events to such a cursor, so the cursors of a stream that began with an event have the mark too, and are equal to the call's.
	isOpen bool
	// Index is the index of the last event that the watcher has, or 0 at the start of a stream.
	Index int64
}

var keyCursorPattern = regexp.MustCompile(`^([0-9a-f]{1,8})([-_])([0-9a-f]{1,16})\.(\d{1,18})$`)

// KeyCursorAt returns the cursor after the event of a key at a position.
func (v View) KeyCursorAt(id KeyID, at EventPosition) KeyCursor {
	const half = 32
	key := uint32(xxhash.Sum64String(string(id))>>half) + uint32(v.Era()) // any 32 bits of the era will do
	return KeyCursor{key, HashStream(at.Stream), at.Stream == "" || at.BeganWithEvent(), at.Index}
}

// streamOfFolder is the stream in the cursors of a key that has a folder, but no position yet. Such a cursor is open, because the
// key's first commit names the stream. But it ends with the key.
const streamOfFolder = "folder"

// CursorOfState returns the cursor that belongs to the stored state of a key.
func (v View) CursorOfState(id KeyID) KeyCursor {
	if k, ok := v.StoredKey(id); ok {
		return v.CursorOfStoredKey(k)
	}
	return v.KeyCursorAt(id, v.LastKeyEvent(id))
}

// CursorOfStoredKey is like [View.CursorOfState], for a key that can be parked.
func (v View) CursorOfStoredKey(k *StoredKey) KeyCursor {
	c := v.KeyCursorAt(k.ID, k.LastEvent)
	if k.LastEvent.Stream == "" && k.Folder != nil {
		c.stream = HashStream(streamOfFolder)
	}
	return c
}

// CursorForCall is like [View.CursorOfState] for the key of a run. The cursor is also right for the run's own events, if their
// number is added to its index.
func (v View) CursorForCall(run *Run) KeyCursor {
	at := v.LastKeyEvent(run.Sticky.ID)
	if at.Stream == "" {
		at.Stream = StreamOfRun(run.ID)
	}
	return v.KeyCursorAt(run.Sticky.ID, at)
}

// ParseKeyCursor reads the result of [KeyCursor.String]. It returns false for other texts.
func ParseKeyCursor(text string) (KeyCursor, bool) {
	parts := keyCursorPattern.FindStringSubmatch(text)
	if parts == nil {
		return KeyCursor{}, false
	}
	key, _ := strconv.ParseUint(parts[1], 16, 32) // the pattern allows only numbers that fit
	stream, _ := strconv.ParseUint(parts[3], 16, 64)
	index, _ := strconv.ParseInt(parts[4], 10, 64)
	return KeyCursor{uint32(key), stream, parts[2] == OpenCursorMark, index}, true
}

// String returns the cursor as a text that needs no escaping in URLs.
func (c KeyCursor) String() string {
	mark := BoundCursorMark
	if c.isOpen {
		mark = OpenCursorMark
	}
	return strconv.FormatUint(uint64(c.key), 16) + mark + strconv.FormatUint(c.stream, 16) + "." + strconv.FormatInt(c.Index, 10)
}

// Precedes reports whether the events after c lead to the cursor last, if they are still stored.
func (c KeyCursor) Precedes(last KeyCursor) bool {
	hasLostFolder := c.stream == HashStream(streamOfFolder) && last.stream == HashStream("")
	fitsAnyStream := c.isOpen && c.Index == 0 && !hasLostFolder
	return c.key == last.key && (fitsAnyStream || c.stream == last.stream) && c.Index <= last.Index
}
