package fsm

import (
	"bytes"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The events of a commit go to a topic that belongs to the key. It has no name, so only commits can write it. Its messages
// only let watchers catch up: a watcher that has missed one loads the state again. So, unlike other messages, they give way
// early: to newer events of their key, and to the events of other keys if the tenant's topics are short of room.
//
// A cursor consists of the topic's stream and an index. A topic ends with its last message, so the stored key has a copy of both,
// and the next topic continues there. Thus the cursor of a state stays valid while the key is quiet. A key without state, timers and
// a folder has no such copy, and begins another stream.
//
// A method must know its cursor before its commit. So a new stream is named after the run that publishes the first event. If a
// run stores data without an event, the stream begins there, at index 0. So deleting a stored key always makes its cursors invalid.

// These constants are part of the log's meaning.
const (
	// maxKeyEvents and maxKeyEventBytes limit the stored events of a key. They allow the events of four of the largest calls.
	maxKeyEvents     = 4 * limpetv1.MaxCallEvents
	maxKeyEventBytes = 4 * limpetv1.MaxCallEventBytes
	// minKeyEventAge is how long an event is safe from the events of other keys, so that connected watchers get it.
	minKeyEventAge = time.Minute
	// maxEventsRemovedWithKey limits the work for each key of an import or a deletion, which can have many keys.
	maxEventsRemovedWithKey = 16
)

// makeRoomForEvents removes old events of a tenant's keys while its topics use more than half of their room. The other half
// is for published topics. It returns a reason if the new events of the key id don't fit at all.
func (m *Machine) makeRoomForEvents(id state.KeyID, events []string) *cause.Reason {
	if len(events) == 0 {
		return nil
	}
	s, tenant := m.st, id.Tenant()
	more := (&state.Topic{ID: state.KeyTopicID(id)}).Cost()
	for _, event := range events {
		more += state.MessageCost(len(event))
	}
	isCrowded := func() bool { return m.checkRoomForTopics(tenant, s.UsageOf(tenant).TopicBytes+2*more) != nil }
	m.removeOldMessages(state.KeyTopicsOf(tenant), minKeyEventAge, isCrowded)
	if m.checkRoomForTopics(tenant, more) != nil {
		return new(cause.Because(cause.NoRoomForKeyEvents, id.Name(), itoa(more)))
	}
	return nil
}

// commitEvents applies the commit of a run to the events of a key, which end at last. It updates next, the key's data after the
// commit, which can be nil.
func (m *Machine) commitEvents(id state.KeyID, last state.EventPosition, next *state.StoredKey, c *limpetv1.Commit, run state.RunID) {
	if c.GetDestroy() {
		m.removeKeyEvents(id, maxKeyEvents) // all at once, because the stream may continue
	}
	switch {
	case len(c.GetEvents()) > 0: // after destroy, watchers get these events instead of a reset
		if last.Stream == "" {
			last.Stream = state.StreamOfRun(run)
		}
		last.Index = m.appendKeyEvents(id, last, c.GetEvents())
	case c.GetDestroy():
		last = state.EventPosition{}
	}
	if next != nil {
		if next.LastEvent = last; last.Stream == "" {
			next.LastEvent = state.PositionWithoutEvents(run)
		}
	}
}

// bindFirstCursor returns the output of a run that has just committed. before is its key's position before the commit.
//
// A call of a key without a position gets an open cursor, which fits any later stream, because the call may store nothing. If the
// call does begin a stream, that cursor would miss the stream's end, and a deleted key leaves no record of it. So the cursor in the
// output is replaced with the start of this stream. The cursor has a hash of the run's ID, so no other text matches it.
func bindFirstCursor(v state.View, r *state.Run, before state.EventPosition, output []byte) []byte {
	if before.Stream != "" || !v.Has(feature.FirstCallCursors) {
		return output
	}
	begun := v.LastKeyEvent(r.Sticky.ID).Stream
	open := fmt.Appendf(nil, "%s%x.0", state.OpenCursorMark, state.HashStream(state.StreamOfRun(r.ID)))
	if begun == "" || !bytes.Contains(output, open) {
		return output
	}
	return bytes.ReplaceAll(output, open, fmt.Appendf(nil, "%s%x.0", state.BoundCursorMark, state.HashStream(begun)))
}

// appendKeyEvents stores events after the position last, and returns the index of the last one.
func (m *Machine) appendKeyEvents(id state.KeyID, last state.EventPosition, events []string) int64 {
	s := m.st
	topic := state.Topic{
		ID: state.KeyTopicID(id), Tenant: id.Tenant(), Stream: last.Stream, CreatedWall: s.Wall(), Removed: last.Index, Last: last.Index,
	}
	if stored, ok := s.Topic(topic.ID); ok {
		topic = *stored
	}
	for _, event := range events {
		s.AppendMessage(&topic, []byte(event), false)
	}
	for topic.CountMessages() > maxKeyEvents || topic.PayloadBytes() > maxKeyEventBytes {
		s.RemoveMessages(&topic, max(s.Now(), 1), 1)
	}
	s.SetTopic(&topic)
	m.addEffect(TopicChanged, string(topic.ID))
	return topic.Last
}

// removeKeyEvents deletes the topic of a key. It removes up to limit events, and leaves the others to later steps. It wakes the
// key's watchers even if there is no topic, because their cursors may end.
func (m *Machine) removeKeyEvents(id state.KeyID, limit int) {
	topicID := state.KeyTopicID(id)
	if topic, ok := m.st.Topic(topicID); ok {
		m.removeTopic(topic, limit)
	} else {
		m.addEffect(TopicChanged, string(topicID))
	}
}
