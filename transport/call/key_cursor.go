package call

import (
	"regexp"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
)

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

// NewKeyCursor returns the cursor after the event of a key at a position.
func NewKeyCursor(v state.View, id state.KeyID, at state.EventPosition) KeyCursor {
	const half = 32
	key := uint32(xxhash.Sum64String(string(id))>>half) + uint32(v.Era()) // any 32 bits of the era will do
	return KeyCursor{key, state.HashStream(at.Stream), at.Stream == "" || at.BeganWithEvent(), at.Index}
}

// CursorOfState returns the cursor that belongs to the stored state of a key.
func CursorOfState(v state.View, id state.KeyID) KeyCursor {
	return NewKeyCursor(v, id, v.LastKeyEvent(id))
}

// CursorForCall is like [CursorOfState] for the key of a run. The cursor is also right for the run's own events, if their
// number is added to its index.
func CursorForCall(v state.View, run *state.Run) KeyCursor {
	at := v.LastKeyEvent(run.Sticky.ID)
	if at.Stream == "" {
		at.Stream = state.StreamOfRun(run.ID)
	}
	return NewKeyCursor(v, run.Sticky.ID, at)
}

// ParseKeyCursor reads the result of [KeyCursor.String]. Errors use field as the name of the text.
func ParseKeyCursor(field, text string) (KeyCursor, error) {
	parts := keyCursorPattern.FindStringSubmatch(text)
	if parts == nil {
		return KeyCursor{}, input.Invalid(field, text, "must be the cursor of an event or a state", "omit it to begin with the next event")
	}
	key, _ := strconv.ParseUint(parts[1], 16, 32) // the pattern allows only numbers that fit
	stream, _ := strconv.ParseUint(parts[3], 16, 64)
	index, _ := strconv.ParseInt(parts[4], 10, 64)
	return KeyCursor{uint32(key), stream, parts[2] == state.OpenCursorMark, index}, nil
}

// String returns the cursor as a text that needs no escaping in URLs.
func (c KeyCursor) String() string {
	mark := state.BoundCursorMark
	if c.isOpen {
		mark = state.OpenCursorMark
	}
	return strconv.FormatUint(uint64(c.key), 16) + mark + strconv.FormatUint(c.stream, 16) + "." + strconv.FormatInt(c.Index, 10)
}

// Precedes reports whether the events after c lead to the cursor last, if they are still stored.
func (c KeyCursor) Precedes(last KeyCursor) bool {
	fitsAnyStream := c.isOpen && c.Index == 0
	return c.key == last.key && (fitsAnyStream || c.stream == last.stream) && c.Index <= last.Index
}
