package output

import (
	"encoding/binary"
	"slices"
	"time"
)

// These limits are part of the log's meaning.
const (
	// maxBatchBytes limits the cost of a batch. Each further command copies its batch, because views share the old one.
	maxBatchBytes = 2 << 10
	// maxBatchTime limits the error in the time of a chunk, which is the time of its batch.
	maxBatchTime = time.Second
)

// End returns the index after a chunk or a batch.
func (x *Chunk) End() int64 { return x.Index + max(x.Count, 1) }

// BatchWith appends the leading chunks that follow x directly and fit. x can be a batch, and stays unchanged. BatchWith returns the
// new batch and the number of appended chunks. If that is 0, the batch is x.
func (x *Chunk) BatchWith(chunks ...*Chunk) (batch *Chunk, count int) {
	batch = x
	for _, next := range chunks {
		if next.Index != batch.End() || next.IsDropped || batch.Cost()+len(next.Message) > maxBatchBytes || next.Wall-x.Wall > int64(maxBatchTime) {
			break
		}
		if count == 0 {
			batch = new(*x)
			batch.Sizes, batch.Message = slices.Clip(x.Sizes), append(make([]byte, 0, sizeWith(x, chunks)), x.Message...) // views share x
			if x.Count == 0 {
				batch.Count, batch.Sizes, batch.IsJSON = 1, x.appendSize(nil), false
			}
		}
		batch.Count, batch.Sizes, batch.Message = batch.Count+1, next.appendSize(batch.Sizes), append(batch.Message, next.Message...)
		count++
	}
	return batch, count
}

// sizeWith returns the size of the messages of x and chunks, up to the size of a batch.
func sizeWith(x *Chunk, chunks []*Chunk) int {
	size := len(x.Message)
	for i := 0; i < len(chunks) && size < maxBatchBytes; i++ {
		size += len(chunks[i].Message)
	}
	return min(size, maxBatchBytes)
}

func (x *Chunk) appendSize(sizes []byte) []byte {
	size := uint64(len(x.Message)) << 1
	if x.IsJSON {
		size |= 1
	}
	return binary.AppendUvarint(sizes, size)
}

// YieldFrom passes the chunks of a batch to yield, from the index from on. A single chunk is passed as it is. The result is false if
// yield has returned false.
func (x *Chunk) YieldFrom(from int64, yield func(*Chunk) bool) bool {
	if x.Count == 0 {
		return x.Index < from || yield(x)
	}
	for index, sizes, messages := x.Index, x.Sizes, x.Message; index < x.End(); index++ {
		size, n := binary.Uvarint(sizes)
		length := size >> 1
		if index >= from {
			one := &Chunk{Task: x.Task, Run: x.Run, Attempt: x.Attempt, Index: index, Wall: x.Wall, Message: messages[:length:length], IsJSON: size&1 == 1}
			if !yield(one) {
				return false
			}
		}
		sizes, messages = sizes[n:], messages[length:]
	}
	return true
}
