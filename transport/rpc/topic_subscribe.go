package rpc

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/transport/call"
)

// maxBatchBytes limits the messages that a reader gets in one response, by their [state.MessageCost]. A larger message
// is sent alone.
const maxBatchBytes = 256 << 10

type topicStream = grpc.ServerStreamingServer[compatv1.StreamMessage]

// Subscribe sends the messages of a topic in order: first the stored ones, and then each new one. It waits for a topic
// that doesn't exist yet.
//
// The subscription stores only its cursor, and reads each batch from the newest state. So a slow reader holds no
// messages in memory. If messages expire before the reader gets them, the stream ends with an error instead of a gap.
func (s *topicService) Subscribe(r *compatv1.SubscribeStreamRequest, stream topicStream) error {
	name, err := call.TopicOf(stream.Context(), r)
	if err != nil {
		return err
	}
	gate, err := s.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ctx, stop := gate.Context(stream.Context())
	defer stop()
	watcher := s.cfg.Hub.WatchTopic(name.ID())
	defer watcher.Close()
	reader, err := s.newTopicReader(ctx, name.ID(), r.GetCursor())
	if err == nil {
		err = stream.SendHeader(nil) // the client gets this header when the position of the subscription is fixed
	}
	for err == nil {
		var batch *compatv1.StreamMessage
		switch batch, err = reader.nextBatch(ctx, s.cfg.Backend.View()); {
		case err != nil:
		case batch != nil:
			err = stream.Send(batch)
		default:
			cpubudget.Release(ctx)
			select {
			case <-ctx.Done():
				err = ctx.Err()
			case <-watcher.C():
			}
		}
	}
	return gate.Reason(err)
}

// topicReader is the position of one subscription.
type topicReader struct {
	topic state.TopicID
	// after is the cursor of the last message that the reader has or doesn't want. It is nil until the topic exists.
	after *cursor
}

// newTopicReader returns a reader that begins after a cursor. If the cursor is empty, the reader begins at the oldest
// message, or at the position of the topic's latest reset.
func (s *topicService) newTopicReader(ctx context.Context, id state.TopicID, cursorText string) (*topicReader, error) {
	if cursorText != "" {
		at, _, err := s.findCursor(ctx, id, cursorText)
		return &topicReader{topic: id, after: &at}, err
	}
	// The caller may have just reset the topic through another node.
	if err := s.cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	reader, view := &topicReader{topic: id}, s.cfg.Backend.View()
	if x, ok := view.Topic(id); ok {
		reader.after = new(cursorAt(view, x, max(x.Removed, x.StartAfter)))
	}
	return reader, nil
}

// nextBatch returns the next response for the reader and moves on, or returns nil if there is no new message. If the
// topic has ended, it returns an error, because the state no longer shows whether the reader got all messages.
func (r *topicReader) nextBatch(ctx context.Context, view state.View) (*compatv1.StreamMessage, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	x, exists := view.Topic(r.topic)
	switch {
	case !exists && r.after == nil:
		return nil, nil //nolint:nilnil // no new message
	case r.after == nil:
		r.after = new(newCursor(x, 0, 0))
	}
	x, err := r.after.check(view, r.topic)
	if err != nil {
		return nil, err
	}
	if r.after.index == x.Last {
		return nil, nil //nolint:nilnil // no new message
	}
	batch, size := &compatv1.StreamMessage{}, 0
	for c := range view.Messages(x, r.after.index) {
		cost := state.MessageCost(len(c.Message))
		if size > 0 && size+cost > maxBatchBytes {
			break
		}
		size += cost
		*r.after = newCursor(x, c.Index, c.Wall)
		batch.Cursor = r.after.String()
		entry := &compatv1.StreamEntry{Payload: c.Message, Cursor: batch.GetCursor(), CreatedAt: timestamppb.New(time.Unix(0, c.Wall))}
		if c.IsReference {
			entry.Payload, entry.PayloadRef = nil, string(c.Message)
		}
		batch.Entries = append(batch.Entries, entry)
	}
	return batch, cpubudget.YieldIfLarge(ctx, size)
}
