package admin

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// ListTopics returns the topics of the caller's tenant.
func (s *Service) ListTopics(ctx context.Context, r *limpetv1.ListTopicsRequest) (*limpetv1.ListTopicsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	limit, v, out := rowLimit(r.GetLimit(), defaultLimit), s.view(), &limpetv1.ListTopicsResponse{}
	return out, call.SearchTopics(ctx, v, tenant, r.GetSearch(), func(x *state.Topic) bool {
		if out.More = len(out.GetTopics()) == limit; !out.GetMore() {
			out.Topics = append(out.Topics, topicInfo(v, x))
		}
		return !out.GetMore()
	})
}

func topicInfo(v state.View, x *state.Topic) *limpetv1.TopicInfo {
	namespace, name := x.Name()
	newest, _ := v.MessageWall(x, x.Last)
	return &limpetv1.TopicInfo{
		Namespace: namespace, Name: name, Messages: x.CountMessages(), Bytes: int64(x.Cost()) + x.UploadBytes,
		CreatedMs: x.CreatedWall / int64(time.Millisecond), PublishedMs: newest / int64(time.Millisecond),
	}
}

// DeleteTopic deletes a topic with its messages, and returns its last state.
func (s *Service) DeleteTopic(ctx context.Context, r *limpetv1.DeleteTopicRequest) (*limpetv1.DeleteTopicResponse, error) {
	name, err := call.TopicOf(ctx, r)
	if err != nil {
		return nil, err
	}
	v, out := s.view(), &limpetv1.DeleteTopicResponse{Topic: &limpetv1.TopicInfo{Namespace: name.Namespace, Name: name.Name}}
	if x, ok := v.Topic(name.ID()); ok {
		out.Topic = topicInfo(v, x)
	}
	_, err = s.calls.Propose(ctx, "delete a topic", &limpetv1.Command{Kind: &limpetv1.Command_DeleteTopic{
		DeleteTopic: &limpetv1.DeleteTopic{TenantId: string(name.Tenant), Namespace: name.Namespace, Topic: name.Name, Actor: call.CallerActor(ctx)},
	}})
	return out, err
}
