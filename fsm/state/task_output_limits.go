package state

import (
	"iter"
	"strings"
)

// MaxLineBytes limits the total size of the log lines and the streamed output of a run, in bytes. MaxAllLineBytes
// limits the same for all runs in the state. Beyond the limits, log lines and the text of calls are dropped,
// and other streamed output is refused.
const (
	MaxLineBytes    = 8 << 20
	MaxAllLineBytes = 1 << 30
)

// HasRoomForOutput reports whether a run can store more bytes of log lines and streamed output.
func (v View) HasRoomForOutput(run RunID, more int) bool {
	n, _ := tablesOf(v).outputBytesOfRuns.Get(run)
	return n+more <= MaxLineBytes && tablesOf(v).outputBytes+more <= MaxAllLineBytes
}

// reserveOutput adds the size of a log line or of a chunk of streamed output to the output of its run. If there is no
// room, it returns false and adds nothing.
func (s *State) reserveOutput(run RunID, cost int) bool {
	room := s.HasRoomForOutput(run, cost)
	if room {
		s.countOutput(run, cost)
	}
	return room
}

func (s *State) countOutput(run RunID, more int) {
	n, _ := tablesOf(s.View).outputBytesOfRuns.Get(run)
	tablesOf(s.View).outputBytesOfRuns.Set(run, n+more)
	tablesOf(s.View).outputBytes += more
}

// LastChunk returns the last chunk or batch of the latest stream of a task run, or nil.
func (v View) LastChunk(t TaskRunID) (last *Chunk) {
	tablesOf(v).chunks.Descend(string(t)+"/~", func(_ string, x *Chunk) bool {
		if x.Task == t {
			last = x
		}
		return false
	})
	return last
}

// NextChunk returns the index for the next chunk that the current attempt of a task run streams.
func (v View) NextChunk(t *TaskRun) int64 {
	if x := v.LastChunk(t.ID); x != nil && x.Attempt == t.Attempt {
		return x.End()
	}
	return 0
}

// ContinuesStream reports whether the attempt that has added x has also sent all stored chunks before x. Until then, it
// may turn out that its text differs, and that x belongs to a new stream.
func (v View) ContinuesStream(x *Chunk) bool {
	for before := range v.Chunks(x.Task, x.Attempt, 0) {
		if x.AddedBy <= x.Attempt || before.Index >= x.Index {
			break
		}
		if before.SentBy < x.AddedBy {
			return false
		}
	}
	return true
}

func (s *State) deleteOutput(t TaskRunID) {
	var logs, chunks []string
	prefix := string(t) + "/"
	tablesOf(s.View).logs.Ascend(prefix, func(k string, _ *LogLine) bool {
		logs = append(logs, k)
		return strings.HasPrefix(k, prefix)
	})
	tablesOf(s.View).chunks.Ascend(prefix, func(k string, _ *Chunk) bool {
		chunks = append(chunks, k)
		return strings.HasPrefix(k, prefix)
	})
	for _, k := range logs {
		if strings.HasPrefix(k, prefix) {
			tablesOf(s.View).logs.Delete(k)
		}
	}
	for _, k := range chunks {
		if strings.HasPrefix(k, prefix) {
			tablesOf(s.View).chunks.Delete(k)
		}
	}
}

// Logs iterates over the log lines of a task run, in the order in which they arrived.
func (v View) Logs(t TaskRunID) iter.Seq[*LogLine] {
	return func(yield func(*LogLine) bool) { v.eachLog(t, yield) }
}

func (v View) eachLog(t TaskRunID, yield func(*LogLine) bool) {
	prefix := string(t) + "/"
	tablesOf(v).logs.Ascend(prefix, func(k string, l *LogLine) bool {
		return strings.HasPrefix(k, prefix) && yield(l)
	})
}

// Chunks iterates over the chunks of output that a task run has streamed. It begins with the chunk of the given attempt
// that has the index from, and includes later attempts.
func (v View) Chunks(t TaskRunID, attempt int32, from int64) iter.Seq[*Chunk] {
	return func(yield func(*Chunk) bool) { v.eachSingleChunk(t, attempt, from, yield) }
}

func (v View) eachSingleChunk(t TaskRunID, attempt int32, from int64, yield func(*Chunk) bool) {
	first := from
	if x := v.ChunkUpTo(t, attempt, from); x != nil {
		first = x.Index
	}
	v.eachChunk(t, attempt, first, func(x *Chunk) bool {
		if x.Attempt > attempt {
			return x.YieldFrom(0, yield)
		}
		return x.YieldFrom(from, yield)
	})
}

// StoredChunks is like [View.Chunks], but doesn't take batches apart. It omits a batch that begins before from.
func (v View) StoredChunks(t TaskRunID, attempt int32, from int64) iter.Seq[*Chunk] {
	return func(yield func(*Chunk) bool) { v.eachChunk(t, attempt, from, yield) }
}

// ChunkUpTo returns the last chunk or batch in the stream of an attempt that begins at an index or before it, or nil.
func (v View) ChunkUpTo(t TaskRunID, attempt int32, index int64) (last *Chunk) {
	tablesOf(v).chunks.Descend((&Chunk{Task: t, Attempt: attempt, Index: index}).Key(), func(_ string, x *Chunk) bool {
		if x.Task == t && x.Attempt == attempt {
			last = x
		}
		return false
	})
	return last
}

func (v View) eachChunk(t TaskRunID, attempt int32, from int64, yield func(*Chunk) bool) {
	tablesOf(v).chunks.Ascend((&Chunk{Task: t, Attempt: attempt, Index: from}).Key(), func(_ string, x *Chunk) bool {
		return x.Task == t && yield(x)
	})
}

// AddLine stores a log line. It returns false if there is no room.
func (s *State) AddLine(l *LogLine) bool {
	room := s.reserveOutput(l.Run, l.Cost())
	if room {
		tablesOf(s.View).logs.Set(l.Key(), l)
	}
	return room
}

// Chunk returns the chunk at an index in the stream that an attempt of a task run has begun.
func (v View) Chunk(t TaskRunID, attempt int32, index int64) (*Chunk, bool) {
	return tablesOf(v).chunks.Get((&Chunk{Task: t, Attempt: attempt, Index: index}).Key())
}

// ReplaceChunk replaces a stored chunk with one that has the same position and message.
func (s *State) ReplaceChunk(x *Chunk) { tablesOf(s.View).chunks.Set(x.Key(), x) }

// ReplaceWithBatch replaces a stored chunk or batch with a batch that begins with it. It returns false if there is no room.
func (s *State) ReplaceWithBatch(old, batch *Chunk) bool {
	room := s.reserveOutput(old.Run, batch.Cost()-old.Cost())
	if room {
		s.ReplaceChunk(batch)
	}
	return room
}

// DeleteChunk deletes a stored chunk.
func (s *State) DeleteChunk(x *Chunk) {
	tablesOf(s.View).chunks.Delete(x.Key())
	s.countOutput(x.Run, -x.Cost())
}

// AddChunk stores a chunk of streamed output. It returns false if there is no room.
func (s *State) AddChunk(x *Chunk) bool {
	room := s.reserveOutput(x.Run, x.Cost())
	if room {
		tablesOf(s.View).chunks.Set(x.Key(), x)
	}
	return room
}
