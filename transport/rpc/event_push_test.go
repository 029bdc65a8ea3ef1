package rpc_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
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

func TestAnswerToPushRepeatsEvent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		tenant, then := string(f.cluster.Tenant), timestamppb.New(time.Unix(1_000_000_000, 7))
		for request, want := range map[*compat.PushEventRequest]*compat.Event{
			{Key: "e"}: {TenantId: tenant, Key: "e", Payload: "{}", EventTimestamp: timestamppb.Now()},
			{Key: "e", Payload: `{"n":1}`, Scope: new("eu"), AdditionalMetadata: new(""), EventTimestamp: then}: {
				TenantId: tenant, Key: "e", Payload: `{"n":1}`, Scope: new("eu"), AdditionalMetadata: new("{}"), EventTimestamp: then,
			},
			{Payload: `{"n":1}`, Scope: new("eu"), AdditionalMetadata: new(`{"a":"b"}`)}: { // the node drops an event without a key
				TenantId: tenant, Payload: `{"n":1}`, Scope: new("eu"), AdditionalMetadata: new(`{"a":"b"}`), EventTimestamp: timestamppb.Now(),
			},
		} {
			got, err := f.client.Events.Push(t.Context(), request)
			want.EventId = got.GetEventId()
			if diff := cmp.Diff(want, got, protocmp.Transform()); err != nil || diff != "" {
				t.Errorf("%v: %v %s", request, err, diff)
			}
		}
	})
}
