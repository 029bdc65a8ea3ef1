// Package output defines the records of a task's output: log lines, and chunks of a stream that clients can subscribe
// to. The messages of topics are chunks too.
package output

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"

	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// recordOverhead is the approximate size of a line or a chunk without its text, in bytes.
const recordOverhead = 128

// Line is one line of a task's log.
type Line struct {
	Task     ids.TaskRun
	Run      ids.Run
	Seq      clock.Seq
	Attempt  int32
	Wall     int64 // the sender's clock, Unix nanoseconds
	Level    string
	Message  string
	Metadata []byte
}

// Fields implements codec.Object.
func (l *Line) Fields(c *codec.Codec) {
	codec.Str(c, 1, &l.Task)
	codec.Str(c, 2, &l.Run)
	codec.Num(c, 3, &l.Seq)
	codec.Num(c, 4, &l.Attempt)
	codec.Num(c, 5, &l.Wall)
	codec.Str(c, 6, &l.Level)
	codec.Str(c, 7, &l.Message)
	codec.Raw(c, 8, &l.Metadata)
}

// Key returns a key that sorts the log lines of a task run in the order in which they arrived.
func (l *Line) Key() string { return fmt.Sprintf("%s/%016x", l.Task, uint64(l.Seq)) }

// Chunk is a part of a task's output stream, or a message of a topic. A message has no run, and its field Task contains
// the name of the topic's stream.
type Chunk struct {
	Task    ids.TaskRun
	Run     ids.Run
	Attempt int32 // the attempt that has begun the stream
	Index   int64 // position in the stream; starts at 0
	Wall    int64
	Message []byte
	IsJSON  bool // true if a method has streamed a value, and no text

	// The following fields are only for calls of methods.

	// Count is the number of chunks in a batch, or 0 for a single chunk. In a batch, Index and Wall belong to the first chunk, and
	// Message has all messages one after the other. Sizes has a varint for each message: twice its length, plus 1 if it is JSON.
	Count int64
	Sizes []byte
	// IsDropped marks the place at which the rest of a stream was dropped. Such a chunk has no message, and is the last one.
	IsDropped bool

	// The following fields are only for durable tasks, whose later attempts continue a stream.

	// AddedBy is the attempt that has sent the chunk first, and SentBy is the latest attempt that has sent it.
	AddedBy, SentBy int32
	// Steps and EndedSteps count the steps of the task when the chunk was added.
	Steps      int32
	EndedSteps int64
	// Hidden means that subscribers don't get the chunk, because they have it from the previous stream.
	Hidden bool
	// Closed means that no later attempt continues the stream, because the task was replayed after this chunk.
	Closed bool

	// The following fields are only for topics.

	// IsReference means that Message contains the ID of an upload, which has the payload.
	IsReference bool
	// At is the cluster time at which the message was stored.
	At clock.Instant
}

// BeginsPassage reports whether the task has waited between the chunk before and x: a step has begun, and a step has
// ended. One of the two is not enough, because a step can overtake a chunk, and other branches end steps at any time.
func (x *Chunk) BeginsPassage(before *Chunk) bool {
	return x.Steps > before.Steps && x.EndedSteps > before.EndedSteps
}

// Fields implements codec.Object.
func (x *Chunk) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Task)
	codec.Str(c, 2, &x.Run)
	codec.Num(c, 3, &x.Index)
	codec.Num(c, 4, &x.Wall)
	codec.Raw(c, 5, &x.Message)
	codec.Num(c, 6, &x.Attempt)
	codec.Num(c, 7, &x.AddedBy)
	codec.Num(c, 8, &x.SentBy)
	codec.Num(c, 9, &x.Steps)
	codec.Num(c, 10, &x.EndedSteps)
	codec.Flag(c, 11, &x.Hidden)
	codec.Flag(c, 12, &x.Closed)
	codec.Flag(c, 13, &x.IsReference)
	codec.Num(c, 14, &x.At)
	codec.Flag(c, 15, &x.IsJSON)
	codec.Num(c, 16, &x.Count)
	codec.Raw(c, 17, &x.Sizes)
	codec.Flag(c, 18, &x.IsDropped)
}

// Key returns a key that sorts the chunks of a task run by attempt, and then by their position in the stream.
func (x *Chunk) Key() string {
	var number [8]byte
	key := append(append(make([]byte, 0, 64), x.Task...), '/') // this is several times as fast as fmt.Sprintf
	key = append(hex.AppendEncode(key, binary.BigEndian.AppendUint32(number[:0], uint32(x.Attempt))), '/')
	return string(hex.AppendEncode(key, binary.BigEndian.AppendUint64(number[:0], uint64(x.Index))))
}

// Cost returns the approximate size of the line in bytes.
func (l *Line) Cost() int { return recordOverhead + len(l.Level) + len(l.Message) + len(l.Metadata) }

// Cost returns the approximate size of the chunk in bytes. The mark for dropped text costs nothing, so that it always has room.
func (x *Chunk) Cost() int {
	if x.IsDropped {
		return 0
	}
	return recordOverhead + len(x.Message) + len(x.Sizes)
}
