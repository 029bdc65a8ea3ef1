package rpc

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// Limits in bytes for the text of a log line and for its level. Longer texts are cut.

// eventService implements the service EventsService.
type eventService struct {
	compat.UnimplementedEventsServiceServer
	*Services
}

// Push stores an event. The event starts the workflows that it triggers, and ends the wait of tasks that wait for it.
func (e *eventService) Push(ctx context.Context, r *compat.PushEventRequest) (*compat.Event, error) {
	if r.GetKey() == "" && !isLimpetClient(ctx) {
		return e.dropEvent(ctx, r)
	}
	out, err := e.pushEvents(ctx, "", r)
	if err != nil {
		return nil, err
	}
	return out[0], nil
}

// isLimpetClient reports whether the caller is Limpet's command line, dashboard or Go SDK. They send a request id, and the
// published SDKs don't. The agent adds a request id to the calls of its program, but also the program's user agent.
func isLimpetClient(ctx context.Context) bool {
	return request.Header(ctx, limpetv1.HeaderRequestID) != "" && request.Header(ctx, limpetv1.HeaderUserAgent) == ""
}

// dropEvent accepts an event without a key, and logs a warning instead of storing it. The published engine accepts such an
// event too, so programs don't expect an error.
func (e *eventService) dropEvent(ctx context.Context, r *compat.PushEventRequest) (*compat.Event, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := call.NewID()
	if err != nil {
		return nil, err
	}
	e.cfg.Logger.Warn("dropped an event because its key is empty", "tenant", t, "event", id)
	return &compat.Event{
		TenantId: string(t), EventId: id, Payload: r.GetPayload(), EventTimestamp: timestamppb.Now(),
		Scope: r.Scope, AdditionalMetadata: r.AdditionalMetadata,
	}, nil
}

// BulkPush is like Push for several events. Either all of them are pushed or none.
func (e *eventService) BulkPush(ctx context.Context, r *compat.BulkPushEventRequest) (*compat.Events, error) {
	if len(r.GetEvents()) == 0 {
		return &compat.Events{}, nil
	}
	out, err := e.pushEvents(ctx, "events[%d].", r.GetEvents()...)
	return &compat.Events{Events: out}, err
}

// ReplaySingleEvent pushes a stored event again, as a new event.
func (e *eventService) ReplaySingleEvent(ctx context.Context, r *compat.ReplayEventRequest) (*compat.Event, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("event_id", r.GetEventId())
	if err != nil {
		return nil, err
	}
	_, old, err := e.cluster.Event(ctx, t, "event_id", id)
	if err != nil {
		return nil, err
	}
	out, err := e.pushEvents(ctx, "", call.RepeatedEventRequest(old))
	if err != nil {
		return nil, err
	}
	return out[0], nil
}

func (e *eventService) pushEvents(ctx context.Context, prefix string, requests ...*compat.PushEventRequest) ([]*compat.Event, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	cmd := &limpetv1.PushEvents{TenantId: string(t)}
	out := make([]*compat.Event, len(requests))
	pusher := e.newPusher()
	for i, r := range requests {
		at := prefix
		if at != "" {
			at = fmt.Sprintf(prefix, i)
		}
		x, err := pusher.NewEvent(at, r)
		if err != nil {
			return nil, err
		}
		cmd.Events = append(cmd.Events, x)
		out[i] = &compat.Event{
			TenantId: string(t), EventId: x.GetId(), Key: x.GetKey(), Payload: string(x.GetPayload()),
			EventTimestamp: timestamppb.New(time.Unix(0, x.GetWall())), Scope: r.Scope,
		}
		if r.AdditionalMetadata != nil {
			out[i].AdditionalMetadata = new(cmp.Or(string(x.GetMetadata()), "{}"))
		}
	}
	pusher.ReportFiltered = request.Header(ctx, limpetv1.HeaderNoRun) == limpetv1.NoRunAll
	missed, err := pusher.Push(ctx, cmd)
	if err != nil {
		return nil, err
	}
	header := metadata.MD{}              // for data that has no field in the response message
	for _, l := range pusher.Listeners { // task runs that waited for the key of the event; empty unless the client has asked for them
		if raw, err := proto.Marshal(l); err == nil {
			header.Append(limpetv1.HeaderEventListener, string(raw))
		}
	}
	for _, x := range missed {
		header.Append(limpetv1.HeaderNoRun, x.ForPrograms)
		if pusher.ReportFiltered { // only clients that ask get these texts, because some SDKs accept only 8 KB of headers
			header.Append(limpetv1.HeaderNoRunText, input.Cut(x.ForPeople, maxNoRunTextSize))
		}
	}
	if len(header) > 0 {
		_ = grpc.SetHeader(ctx, header) // this fails only if the call has ended
	}
	return out, nil
}

// maxNoRunTextSize limits the text in the header [limpetv1.HeaderNoRunText], in bytes. The text explains why an event
// started no run.
const maxNoRunTextSize = 1000

func (e *eventService) newPusher() *call.EventPusher {
	return &call.EventPusher{Cluster: e.cluster, Metrics: e.cfg.Metrics, Logger: e.cfg.Logger, MaxMessage: e.cfg.MaxMessage}
}
