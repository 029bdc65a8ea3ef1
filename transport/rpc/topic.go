package rpc

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"math"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// topicService implements v1.V1Streams. fsm/topic.go has an overview of topics.
type topicService struct {
	compatv1.UnimplementedV1StreamsServer
	*Services
}

// Publish stores one message.
func (s *topicService) Publish(ctx context.Context, r *compatv1.PublishStreamMessageRequest) (*compatv1.PublishStreamMessageResponse, error) {
	if err := input.Range("producer_seq", r.GetProducerSeq(), 0, maxProducerNumber); err != nil {
		return nil, err
	}
	_, err := s.PublishBatch(ctx, &compatv1.PublishStreamMessagesRequest{
		Namespace: r.GetNamespace(), Topic: r.GetTopic(), ProducerId: r.GetProducerId(), FirstProducerSeq: r.GetProducerSeq(),
		Entries: []*compatv1.StreamPublishEntry{{Payload: r.GetPayload(), PayloadRef: r.GetPayloadRef()}},
	})
	if err != nil {
		return nil, err
	}
	return &compatv1.PublishStreamMessageResponse{}, nil
}

// maxProducerNumber limits the numbers of a producer's messages, so that the next number can't overflow.
const maxProducerNumber = math.MaxInt64 / 2

// PublishBatch stores all messages of a request, or none.
func (s *topicService) PublishBatch(ctx context.Context, r *compatv1.PublishStreamMessagesRequest) (*compatv1.PublishStreamMessagesResponse, error) {
	name, err := call.TopicOf(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := input.OptionalName("producer_id", r.GetProducerId()); err != nil {
		return nil, err
	}
	if err := input.Range("first_producer_seq", r.GetFirstProducerSeq(), 0, maxProducerNumber); err != nil {
		return nil, err
	}
	if r.GetProducerId() == "" && r.GetFirstProducerSeq() != 0 {
		return nil, input.Invalid("producer_id", "", "must not be empty if the messages have numbers", "")
	}
	c := &limpetv1.PublishMessages{
		TenantId: string(name.Tenant), Namespace: name.Namespace, Topic: name.Name, Producer: r.GetProducerId(), First: r.GetFirstProducerSeq(),
	}
	for _, e := range r.GetEntries() {
		if _, err := input.OptionalID("payload_ref", e.GetPayloadRef()); err != nil {
			return nil, err
		}
		c.Messages = append(c.Messages, &limpetv1.TopicMessage{Payload: e.GetPayload(), UploadId: strings.ToLower(e.GetPayloadRef())})
	}
	if no := fsm.CheckMessages(c); no != nil {
		return nil, no
	}
	// Messages without a producer have no numbers. The state must remember the command, or a repeat would add them again.
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_PublishMessages{PublishMessages: c}, Remember: c.GetProducer() == ""}
	if _, err := s.cluster.Propose(ctx, "publish to a topic", cmd); err != nil {
		return nil, err
	}
	return &compatv1.PublishStreamMessagesResponse{}, nil
}

// GetTopicMetadata describes a topic. It includes all messages that were stored before the call, through any node,
// because callers use the latest cursor to read only newer messages.
func (s *topicService) GetTopicMetadata(ctx context.Context, r *compatv1.GetStreamTopicMetadataRequest) (*compatv1.StreamTopicMetadata, error) {
	name, err := call.TopicOf(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := s.cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	view := s.cfg.Backend.View()
	topic, ok := view.Topic(name.ID())
	if !ok {
		return nil, refusal.New(fsm.CodeNotFound, "topic", name.Name, cause.Because(cause.TopicUnknown))
	}
	wall, _ := view.MessageWall(topic, topic.Last)
	return &compatv1.StreamTopicMetadata{
		Namespace: name.Namespace, Topic: name.Name, TenantId: string(name.Tenant), MessageCount: topic.CountMessages(),
		LatestCursor: new(newCursor(topic, topic.Last, wall).String()), LastPublishedAt: timestamppb.New(time.Unix(0, wall)),
	}, nil
}

// Reset sets the position at which readers without a cursor begin. It deletes no messages.
func (s *topicService) Reset(ctx context.Context, r *compatv1.ResetStreamTopicRequest) (*compatv1.ResetStreamTopicResponse, error) {
	name, err := call.TopicOf(ctx, r)
	if err != nil {
		return nil, err
	}
	c := &limpetv1.ResetTopic{TenantId: string(name.Tenant), Namespace: name.Namespace, Topic: name.Name}
	if r.GetCursor() != "" {
		at, topic, err := s.findCursor(ctx, name.ID(), r.GetCursor())
		if err != nil {
			return nil, err
		}
		c.Stream, c.After = string(topic.Stream), at.index
	}
	if _, err := s.cluster.Propose(ctx, "reset a topic", &limpetv1.Command{Kind: &limpetv1.Command_ResetTopic{ResetTopic: c}}); err != nil {
		return nil, err
	}
	return &compatv1.ResetStreamTopicResponse{}, nil
}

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
