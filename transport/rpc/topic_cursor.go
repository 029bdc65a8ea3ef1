package rpc

import (
	"context"
	"encoding/base64"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// cursor is the position of a message in a topic. Users store cursors, so their format must not change.
//
// An index alone would be ambiguous: a topic that is created again begins with 1, and a restored topic uses the indexes
// of lost messages again. Readers would then skip messages without noticing it. The field message prevents this.
type cursor struct {
	topic   uint64 // hash of the topic's ID
	index   int64
	message uint64 // hash of the topic's stream and the time of the message
}

// cursorSize is the size of a cursor in bytes, before it is encoded as text.
const cursorSize = 3 * 8

// newCursor returns the cursor of the message with an index, which was stored at the time wall.
func newCursor(x *state.Topic, index, wall int64) cursor {
	var buffer [32]byte
	message := binary.BigEndian.AppendUint64(append(buffer[:0], x.Stream...), uint64(wall))
	return cursor{xxhash.Sum64String(string(x.ID)), index, xxhash.Sum64(message)}
}

// cursorAt returns the cursor of a stored message, or of the removed message before the oldest one.
func cursorAt(v state.View, x *state.Topic, index int64) cursor {
	wall, _ := v.MessageWall(x, index)
	return newCursor(x, index, wall)
}

// String returns the cursor as a text that needs no escaping in URLs.
func (c cursor) String() string {
	var raw [cursorSize]byte
	binary.BigEndian.PutUint64(raw[:], c.topic)
	binary.BigEndian.PutUint64(raw[8:], uint64(c.index))
	binary.BigEndian.PutUint64(raw[16:], c.message)
	return base64.RawURLEncoding.EncodeToString(raw[:])
}

// parseCursor reads a cursor of the given topic.
func parseCursor(topic state.TopicID, text string) (cursor, error) {
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(raw) != cursorSize || raw[8] != 0 { // no index is so large that it needs its first byte
		return cursor{}, refusal.New(fsm.CodeInvalid, "cursor", text, cause.Because(cause.CursorMalformed))
	}
	c := cursor{binary.BigEndian.Uint64(raw), int64(binary.BigEndian.Uint64(raw[8:])), binary.BigEndian.Uint64(raw[16:])}
	if c.topic != xxhash.Sum64String(string(topic)) {
		return cursor{}, refusal.New(fsm.CodeInvalid, "cursor", text, cause.Because(cause.CursorOfOtherTopic))
	}
	return c, nil
}

// check returns the topic of the cursor if all messages after the cursor are in the view, and a refusal otherwise.
func (c cursor) check(v state.View, id state.TopicID) (*state.Topic, error) {
	why := cause.Because(cause.CursorMessageGone)
	switch x, ok := v.Topic(id); {
	case !ok || c.index > x.Last:
	case c.index < x.Removed:
		why = cause.Because(cause.CursorTooOld, itoa(x.Removed-c.index), v.TopicAge(x.Tenant).String())
	case cursorAt(v, x, c.index) == c:
		return x, nil
	}
	return nil, refusal.New(fsm.CodeExpired, "cursor", c.String(), why)
}

// findCursor reads and checks the cursor of a request. Before it refuses the cursor, it waits until this node is up to
// date, because the cursor may come from a node that is ahead.
func (s *Services) findCursor(ctx context.Context, id state.TopicID, text string) (cursor, *state.Topic, error) {
	c, err := parseCursor(id, text)
	if err != nil {
		return c, nil, err
	}
	var refused error
	_, topic, _, err := call.Find(ctx, s.cluster, func(v state.View) (x *state.Topic, ok bool) {
		x, refused = c.check(v, id)
		return x, refused == nil
	})
	if err != nil {
		return c, nil, err
	}
	return c, topic, refused
}
