package fsm

import (
	"math"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
)

// The text that a call streams is provisional: only its result counts. So text never fails a call. A model's answer also has very
// many short chunks, so they are stored in batches, which [state.View.Chunks] takes apart again for readers.
//
// If a chunk has no room, the text of earlier attempts is deleted. If that isn't enough, a mark takes the chunk's place, and all later
// chunks of the attempt are dropped, even small ones. So a reader always has the beginning of the text, and knows if the rest is
// missing. A worker that lacks some text can set the mark itself.

// addChunksOfCall adds chunks and marks to the text of the current attempt of t. The caller must own them.
func (m *Machine) addChunksOfCall(t *state.TaskRun, chunks []*state.Chunk) {
	for len(chunks) > 0 {
		count := m.extendBatch(t, chunks)
		if count == 0 {
			m.addChunkOfCall(t, chunks[0])
		}
		chunks = chunks[max(count, 1):]
	}
}

// extendBatch is a shortcut for the usual case, with the same result as addChunkOfCall: it appends as many of the chunks as possible
// to the batch before them, which it copies only once. It returns their number.
func (m *Machine) extendBatch(t *state.TaskRun, chunks []*state.Chunk) int {
	first, others := chunks[0].Index, int64(len(chunks)-1)
	if first <= 0 || first >= math.MaxInt64-others {
		return 0
	}
	// If one of the chunks is stored already, the search finds it instead of the batch before the first.
	before := m.st.ChunkUpTo(t.ID, t.Attempt, first+others)
	if before == nil || before.IsDropped {
		return 0
	}
	batch, count := before.BatchWith(chunks...)
	if count == 0 || !m.st.ReplaceWithBatch(before, batch) {
		return 0
	}
	m.addRunChangedEffect(t)
	return count
}

// addChunkOfCall adds one chunk or mark.
func (m *Machine) addChunkOfCall(t *state.TaskRun, x *state.Chunk) {
	s := m.st
	if x.Index < 0 {
		x.Index = s.NextChunk(t)
	}
	if x.Index < 0 || x.Index == math.MaxInt64 { // the index after the chunk would overflow, and a repetition would be counted twice
		return
	}
	before := s.ChunkUpTo(t.ID, x.Attempt, x.Index)
	if before != nil && (before.IsDropped || x.Index < before.End()) {
		return
	}
	m.addRunChangedEffect(t)
	if !x.IsDropped {
		if m.storeChunkAfter(before, x) {
			return
		}
		if m.deleteTextOfEarlierAttempts(t); m.storeChunkAfter(before, x) {
			return
		}
	}
	for _, overtaker := range slices.Collect(s.StoredChunks(t.ID, x.Attempt, x.Index)) {
		s.DeleteChunk(overtaker)
	}
	x.IsDropped, x.Message, x.IsJSON = true, nil, false
	s.AddChunk(x)
}

// storeChunkAfter stores x in a batch with before if it can, and otherwise alone. before can be nil. The result is false if there is no room.
func (m *Machine) storeChunkAfter(before, x *state.Chunk) bool {
	if before != nil {
		if batch, count := before.BatchWith(x); count > 0 {
			return m.st.ReplaceWithBatch(before, batch)
		}
	}
	return m.st.AddChunk(x)
}

// deleteTextOfEarlierAttempts keeps the first batch of each attempt, because libraries up to release 0.3.0 count the attempts' texts
// to find their place after a broken connection.
func (m *Machine) deleteTextOfEarlierAttempts(t *state.TaskRun) {
	attempt := int32(-1)
	for _, x := range slices.Collect(m.st.StoredChunks(t.ID, 0, 0)) {
		if x.Attempt == attempt && attempt < t.Attempt {
			m.st.DeleteChunk(x)
		}
		attempt = x.Attempt
	}
}
