package rpc_test

import (
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The published engine accepts an empty key in Push, and refuses it in BulkPush.
func TestEventWithEmptyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		node := transporttest.New(t, transporttest.Config{}).Nodes[0]
		client := node.Client(t)
		request := &compat.PushEventRequest{Payload: "{}"}
		for _, c := range []struct {
			caller   string
			headers  []string
			accepted bool
		}{
			{"a published SDK", nil, true},
			{"a published SDK with an agent", []string{limpetv1.HeaderRequestID, uuid.NewString(), limpetv1.HeaderUserAgent, "grpc-c/29.0.0"}, true},
			{"a client of Limpet", []string{limpetv1.HeaderRequestID, uuid.NewString()}, false},
		} {
			event, err := client.Events.Push(metadata.AppendToOutgoingContext(transporttest.Context(t), c.headers...), request)
			if !c.accepted {
				transporttest.WantError(t, err, transporttest.Invalid("key"))
				continue
			}
			if err != nil || event.GetEventId() == "" {
				t.Fatalf("%s got %v and %v, want an event with an id", c.caller, event, err)
			}
			_, err = client.Events.ReplaySingleEvent(transporttest.Context(t), &compat.ReplayEventRequest{EventId: event.GetEventId()})
			transporttest.WantError(t, err, transporttest.Error{Code: codes.NotFound, Got: event.GetEventId()})
		}
		_, err := client.Events.BulkPush(transporttest.Context(t), &compat.BulkPushEventRequest{Events: []*compat.PushEventRequest{request}})
		transporttest.WantError(t, err, transporttest.Invalid("events[0].key"))
	})
}
