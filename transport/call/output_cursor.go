package call

import (
	"iter"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// missingChunkTimeout is how long a chunk of a task's output waits for chunks with lower indexes that have not arrived.
	// After this time, the chunk is sent without them.
	missingChunkTimeout = 5 * time.Second
	// MissingChunkCheckInterval is how often a reader must call [OutputCursor.Read] while the cursor waits for a chunk.
	MissingChunkCheckInterval = 500 * time.Millisecond
)

// OutputCursor is the position of a reader in the streamed output of one task run. The zero value is the beginning.
// The exported fields mean the same at every node.
type OutputCursor struct {
	// Attempt has begun the stream that is being read.
	Attempt int32
	// Next is the index of the next chunk.
	Next int64
	// AddedBy is the latest attempt of a durable task that has added a chunk before Next.
	AddedBy int32

	missingSince time.Time
	skipped      int64
}

// Read iterates over the chunks after the cursor in order, and moves the cursor past each chunk before it yields it.
// Chunks can reach the cluster out of order, so Read stops at a gap, unless the gap is older than missingChunkTimeout
// or the run has ended.
func (c *OutputCursor) Read(view state.View, run *state.Run, task state.TaskRunID) iter.Seq[*state.Chunk] {
	return func(yield func(*state.Chunk) bool) {
		for x := range view.Chunks(task, c.Attempt, c.Next) {
			if x.Attempt > c.Attempt {
				c.Attempt, c.Next = x.Attempt, 0 // a new stream begins
			}
			beginsOtherStream := x.AddedBy > c.AddedBy && !view.ContinuesStream(x)
			isEarly := x.Index > c.Next || beginsOtherStream
			if isEarly && !run.Status.Final() {
				if c.missingSince.IsZero() {
					c.missingSince = time.Now()
				}
				if time.Since(c.missingSince) < missingChunkTimeout {
					return
				}
			}
			c.skipped = x.Index - c.Next
			c.Next, c.AddedBy, c.missingSince = x.Index+1, max(c.AddedBy, x.AddedBy), time.Time{}
			if !yield(x) {
				return
			}
		}
	}
}

// Skipped returns the number of missing chunks directly before the chunk that Read has yielded last.
func (c *OutputCursor) Skipped() int64 { return c.skipped }

// IsWaiting reports whether the last Read has stopped at a gap.
func (c *OutputCursor) IsWaiting() bool { return !c.missingSince.IsZero() }

// SkipEarlierAttempts moves a cursor that hasn't read anything to the stream of the task run's latest attempt.
func (c *OutputCursor) SkipEarlierAttempts(view state.View, t *state.TaskRun) {
	if c.Next == 0 && !ContinuesStream(view, t) {
		c.Attempt = max(c.Attempt, t.Attempt)
	}
}

// ContinuesStream reports whether later attempts of a task run add to its text, instead of beginning it again.
func ContinuesStream(view state.View, t *state.TaskRun) bool {
	_, hasSteps := view.DurableLog(t.ID)
	return hasSteps || view.Task(t).Durable
}
