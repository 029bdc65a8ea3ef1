package limpet

import (
	"context"
	"fmt"
	"sync"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file sends the text of a call. A request for each word would limit a method to a few hundred words per second. So the first
// chunk leaves at once, and later ones wait for the next of the worker's [textRounds].

const (
	// maxTextBatchBytes limits a request with several chunks. Every node accepts this size, whatever its max-message is.
	maxTextBatchBytes = 32 << 10
	// maxUnsentText is the size of the queue at which a method waits for the nodes. Each chunk counts queuedChunkBytes extra.
	maxUnsentText, queuedChunkBytes = 1 << 20, 64
)

// textSender sends the chunks of one attempt of a call, with one request at a time. Its goroutine runs only while it has chunks.
type textSender struct {
	mu sync.Mutex
	// unsent contains the chunks that no node has accepted yet. A nil entry is the last, and reports that the rest is dropped.
	unsent      []*limpetv1.TextChunk
	unsentBytes int
	// next is the index of the next chunk. All chunks before the index sent are accepted or given up.
	next, sent int64
	// Chunks with an index below awaited skip the round, because somebody waits for them. hurry wakes the sender when awaited grows.
	awaited int64
	hurry   chan struct{}
	// progress is closed and replaced after each request. It is nil while the goroutine isn't running.
	progress  chan struct{}
	isDropped bool
}

// sendChunk records a chunk in the running steps, and queues it. It waits only if the queue is full.
func (c *taskContext) sendChunk(text string, isJSON bool) error {
	s := &c.execution.text
	s.mu.Lock()
	c.step.record(text, isJSON) // with the lock, because the record must have the order of the indexes
	if c.Err() == nil && !s.isDropped {
		s.unsentBytes += len(text) + queuedChunkBytes
		c.queueChunk(&limpetv1.TextChunk{Index: s.next, Text: text, IsJson: isJSON})
	}
	s.mu.Unlock()
	s.await(c, func() bool { return s.unsentBytes <= maxUnsentText })
	if err := context.Cause(c); err != nil {
		return fmt.Errorf("stream a chunk: %w", err)
	}
	return nil
}

// dropText tells the readers and the running steps that the rest of the attempt's text is missing.
func (c *taskContext) dropText() {
	s := &c.execution.text
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.step.recordDrop(); !s.isDropped {
		s.isDropped = true
		c.queueChunk(nil)
	}
}

// queueChunk needs the mutex of the sender.
func (c *taskContext) queueChunk(chunk *limpetv1.TextChunk) {
	s := &c.execution.text
	s.unsent, s.next = append(s.unsent, chunk), s.next+1
	if s.progress == nil {
		s.progress, s.hurry = make(chan struct{}), make(chan struct{}, 1)
		go s.run(c.withContext(c.attempt)) // the chunks of a step are sent even if its context ends
	}
}

// flush waits until the chunks so far are accepted or given up, or ctx ends.
func (s *textSender) flush(ctx context.Context) {
	s.mu.Lock()
	end := s.next
	s.mu.Unlock()
	s.await(ctx, func() bool { return s.sent >= end })
}

// await waits until isDone returns true, nothing is left to send, or ctx ends. It calls isDone with the mutex.
func (s *textSender) await(ctx context.Context, isDone func() bool) {
	for ctx.Err() == nil {
		s.mu.Lock()
		progress := s.progress
		mustWait := progress != nil && !isDone()
		if mustWait && s.awaited < s.next {
			s.awaited = s.next
			select {
			case s.hurry <- struct{}{}:
			default:
			}
		}
		s.mu.Unlock()
		if !mustWait {
			return
		}
		select {
		case <-progress:
		case <-ctx.Done():
		}
	}
}

// run sends chunks until the queue is empty.
func (s *textSender) run(task *taskContext) {
	task.start.sendNow() // so that readers usually see the start of the task before its output
	for hasMore := true; hasMore; {
		if stored := s.joinRound(task); stored != nil {
			hasMore = s.endBatch(stored, false)
			continue
		}
		batch, first := s.nextBatch()
		var err error
		if batch[0] == nil {
			_ = putText(task, &limpetv1.PutTextRequest{DroppedIndex: &first}) // the call must complete even if its readers aren't told
		} else if err = putText(task, &limpetv1.PutTextRequest{Chunks: batch}); err != nil && task.Err() == nil {
			text := fmt.Sprintf("limpet: the rest of the call's streamed text is dropped, because a node has refused it: %v. The call goes on", err)
			task.worker.client.cfg.warningLogger().Warn(text, "key", task.scope.key, "run", task.RunID())
			task.putLog("WARN", text, func(error) {}) // the same limit can refuse the line
		}
		hasMore = s.endBatch(batch, err != nil)
	}
}

// joinRound returns the chunks that a round has stored, or nil if the sender must send its next batch itself. The first word,
// text that somebody waits for, a full request, and the report of a drop don't wait for a round.
func (s *textSender) joinRound(task *taskContext) (stored []*limpetv1.TextChunk) {
	s.mu.Lock()
	isUrgent := s.sent == 0 || s.sent < s.awaited || s.unsentBytes > maxTextBatchBytes || s.isDropped
	hurry := s.hurry
	select {
	case <-hurry: // isUrgent includes this change
	default:
	}
	s.mu.Unlock()
	if isUrgent {
		return nil
	}
	return task.worker.texts.join(task, hurry)
}

// nextBatch returns the oldest chunks that fit into one request, and the index of the first chunk.
func (s *textSender) nextBatch() (batch []*limpetv1.TextChunk, first int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	count := 1
	for size := len(s.unsent[0].GetText()); count < min(len(s.unsent), limpetv1.MaxChunksPerCall) && s.unsent[count] != nil; count++ {
		if size += len(s.unsent[count].GetText()); size > maxTextBatchBytes {
			break
		}
	}
	return s.unsent[:count], s.sent
}

// endBatch removes a batch from the queue. After a refusal, it replaces the whole queue by the report of the drop.
func (s *textSender) endBatch(batch []*limpetv1.TextChunk, isRefused bool) (hasMore bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if isRefused {
		s.unsent, s.unsentBytes, s.next, s.isDropped = []*limpetv1.TextChunk{nil}, 0, s.sent+1, true
	} else {
		for _, chunk := range batch {
			s.unsentBytes -= len(chunk.GetText()) + queuedChunkBytes
		}
		s.unsent, s.sent = s.unsent[len(batch):], s.sent+int64(len(batch))
	}
	close(s.progress)
	if len(s.unsent) == 0 {
		s.unsent, s.progress = nil, nil
		return false
	}
	s.progress = make(chan struct{})
	return true
}

func putText(task *taskContext, request *limpetv1.PutTextRequest) error {
	request.TaskRunId, request.Attempt = task.TaskRunID(), task.RetryCount()
	return task.worker.client.call(task, "send the chunk", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := limpetv1.NewMemberClient(conn).PutText(task.worker.withIncarnation(ctx), request)
		return err
	})
}
