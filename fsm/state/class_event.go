package state

import (
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
)

// This file finds the events of stored keys. fsm/class_event.go explains the rules.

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
