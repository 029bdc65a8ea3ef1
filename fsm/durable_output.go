package fsm

import (
	"bytes"
	"slices"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Each attempt of an ordinary task begins a new stream of output. A later attempt of a durable task continues the stream,
// although its function runs from the start and sends the earlier chunks again. Workers number the chunks of each attempt
// from 0, so a chunk is compared with the stored chunk that has its index:
//
//	no stored chunk    The chunk is new, and is added.
//	the same message   The chunk is a repetition. It needs no room, and no subscriber gets it again.
//	another message    The attempt begins a new stream, so that no text is lost.
//
// The rest of a different text makes no sense without its beginning. So subscribers get the new stream from the start of
// the passage that differs, as they get the whole text of an ordinary task again. A passage is the text between two waits.
// The new stream also contains the earlier passages, hidden, so that the next attempt is compared with one stream only.
//
// Chunks and steps arrive in separate calls, in any order. Therefore, steps never decide whether a chunk is a repetition.
// They only shorten the text that is sent again. Subscribers get an added chunk when the chunks before it have been
// compared: see [state.View.ContinuesStream].
//
// A replay closes the stream, because its user expects the whole text again.

// continuesStreams reports whether later attempts of a task run continue its stream of output.
func (m *Machine) continuesStreams(t *state.TaskRun) bool {
	return m.st.Has(feature.ContinuedStreams) && (m.st.Task(t).Durable || m.hasDurableLog(t))
}

// addDurableChunk is like addChunk, but continues the stream of earlier attempts. The caller must own x.
func (m *Machine) addDurableChunk(t *state.TaskRun, x *state.Chunk) bool {
	s, attempt := m.st, t.Attempt
	if !t.Status.Held() && !t.Status.Final() {
		// The chunk is late: its attempt has ended, and the next one has no worker yet.
		attempt--
	}
	x.AddedBy, x.SentBy = attempt, attempt
	if l, ok := s.DurableLog(t.ID); ok {
		x.Steps, x.EndedSteps = l.Steps, l.Ended
	}
	if last := s.LastChunk(t.ID); last == nil {
		// A late chunk must not begin the stream of the next attempt, whose own first chunk would then be ignored.
		x.Attempt = max(0, attempt)
	} else if !last.Closed {
		x.Attempt = last.Attempt
		if x.Index < 0 {
			x.Index = m.nextIndexOfAttempt(last, attempt)
		}
	}
	old, ok := s.Chunk(t.ID, x.Attempt, x.Index)
	switch {
	case !ok || attempt <= x.Attempt:
		return m.addChunk(t, x)
	case bytes.Equal(old.Message, x.Message):
		repeated := *old
		repeated.SentBy = attempt
		s.ReplaceChunk(&repeated)
	case !m.beginDifferentStream(x):
		return false
	}
	m.addRunChangedEffect(t)
	return true
}

// nextIndexOfAttempt returns the index for a chunk that the worker has not numbered: the first index that the attempt
// has not sent. last is the last chunk of the stream.
func (m *Machine) nextIndexOfAttempt(last *state.Chunk, attempt int32) int64 {
	if max(last.Attempt, last.SentBy) >= attempt {
		return last.Index + 1
	}
	// The chunks that the attempt has sent come first, so a binary search finds their end.
	low, high := int64(0), last.Index
	for low < high {
		middle := low + (high-low)/2
		if x, ok := m.st.Chunk(last.Task, last.Attempt, middle); ok && x.SentBy >= attempt {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return low
}

// beginDifferentStream begins a stream for the attempt that has sent x, which differs from the stored chunk with its
// index. The new stream gets x, and all other chunks that the attempt has sent. If there is no room for them, nothing
// changes, and the result is false.
func (m *Machine) beginDifferentStream(x *state.Chunk) bool {
	s, attempt := m.st, x.SentBy
	stored := slices.Collect(s.Chunks(x.Task, x.Attempt, 0))
	passage := startOfDifferentPassage(stored, x)
	sent := slices.DeleteFunc(stored, func(c *state.Chunk) bool { return c.SentBy != attempt || c.Index == x.Index })
	more := x.Cost()
	for _, c := range sent {
		if c.AddedBy != attempt {
			more += c.Cost()
		}
	}
	if !s.HasRoomForOutput(x.Run, more) {
		return false
	}
	for _, c := range sent {
		if c.AddedBy == attempt {
			// The chunk has overtaken x, and doesn't belong to the old text.
			s.DeleteChunk(c)
		}
		n := *c
		n.Attempt, n.AddedBy, n.Hidden = attempt, attempt, c.Index < passage
		if !n.Hidden {
			// The steps of the old text don't divide the new one.
			n.Steps, n.EndedSteps = x.Steps, x.EndedSteps
		}
		s.AddChunk(&n)
	}
	x.Attempt = attempt
	return s.AddChunk(x)
}

// startOfDifferentPassage returns the index at which the passage with the different chunk x begins. If the attempt has
// not sent an earlier chunk of the stream yet, this chunk may differ too, and its passage counts.
func startOfDifferentPassage(stream []*state.Chunk, x *state.Chunk) (start int64) {
	for i, c := range stream {
		if c.Index != int64(i) {
			break
		}
		if i > 0 && c.BeginsPassage(stream[i-1]) {
			start = c.Index
		}
		if c.Index == x.Index || c.SentBy != x.SentBy {
			break
		}
	}
	return start
}

// closeStream makes the next attempt of a task run begin a new stream of output.
func (m *Machine) closeStream(t *state.TaskRun) {
	if last := m.st.LastChunk(t.ID); last != nil && m.continuesStreams(t) {
		closed := *last
		closed.Closed = true
		m.st.ReplaceChunk(&closed)
	}
}
