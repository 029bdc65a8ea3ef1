package rpc

import (
	"context"
	"math"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/internal/input"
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
