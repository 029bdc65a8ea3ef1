package rpc

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/session"
)

// protocolVersion is the engine version that SDKs see, and not Limpet's version. SDKs choose their features by it, and
// workers of the Python SDK 2 don't start below a minimum. The value is high, so that new SDKs can raise their minimum.
// SDKs check for 0.78.23 (slot types), 0.80.0 (durable tasks), 0.88.1 (batches) and 0.111.0 (time of a retry).
const protocolVersion = "v0.200.0"

// pingCheckInterval is how often a node looks for new pings of a worker. A ping counts as a heartbeat at that moment, so this
// is also how long a dead worker can seem alive. It must be shorter than the time that gossip needs to notice a death.
const pingCheckInterval = time.Second

// GetVersion returns the version of the SDK protocol. SDKs use it to decide which calls they can make.
func (d *dispatcherService) GetVersion(context.Context, *compat.GetVersionRequest) (*compat.GetVersionResponse, error) {
	return &compat.GetVersionResponse{Version: protocolVersion}, nil
}

// ListenV2 sends a worker its assignments until the stream ends.
func (d *dispatcherService) ListenV2(r *compat.WorkerListenRequest, stream grpc.ServerStreamingServer[compat.AssignedAction]) error {
	return d.listen(r, stream, false)
}

// Listen is the version of ListenV2 for older SDKs, which send no heartbeats. While the stream is open, the worker
// counts as alive.
func (d *dispatcherService) Listen(r *compat.WorkerListenRequest, stream grpc.ServerStreamingServer[compat.AssignedAction]) error {
	return d.listen(r, stream, true)
}

func (d *dispatcherService) listen(r *compat.WorkerListenRequest, stream grpc.ServerStreamingServer[compat.AssignedAction], vouches bool) error {
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err != nil {
		return err
	}
	// If this node has lost the majority of the cluster, return an error at once, so that the worker uses another node.
	gate, err := d.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ctx, stop := gate.Context(stream.Context())
	w, err := d.cluster.OwnWorker(ctx, state.WorkerID(id))
	stop()
	if err != nil {
		return gate.Reason(err)
	}
	var isAlive func() bool
	var aliveInterval time.Duration
	if vouches {
		isAlive = func() bool { return true }
		// An agent of release 0.2.0 or earlier passes the header on, but not the pings.
		if request.Header(ctx, limpetv1.HeaderPings) != "" && request.Header(ctx, limpetv1.HeaderUserAgent) == "" {
			isAlive, aliveInterval = netlimit.ConnOfCall(ctx).WatchReads(), pingCheckInterval
		}
	}
	var encodeState func(state.View, *state.Run, *state.StoredKey) []byte
	if request.Header(ctx, limpetv1.HeaderAcceptsState) != "" {
		encodeState = class.EncodeState
	}
	return d.cfg.Hub.Serve(stream.Context(), session.Stream{
		Worker:         w.ID,
		Caller:         request.Caller(stream.Context()),
		Send:           stream.Send,
		IsAlive:        isAlive,
		AliveInterval:  aliveInterval,
		FiltersRepeats: request.Header(ctx, limpetv1.HeaderFiltersRepeats) != "",
		EncodeState:    encodeState,
		Opened: func() {
			// The headers tell the caller that the stream is open. If they can't be sent, the stream's context ends.
			_ = stream.SendHeader(metadata.MD{})
		},
	})
}

// Heartbeat records that a worker is alive. It works without a leader.
func (d *dispatcherService) Heartbeat(ctx context.Context, r *compat.HeartbeatRequest) (*compat.HeartbeatResponse, error) {
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err != nil {
		return nil, err
	}
	_, err = d.cluster.OwnWorker(ctx, state.WorkerID(id))
	switch {
	case err == nil:
		d.cfg.Backend.RecordHeartbeat(state.WorkerID(id))
	case status.Code(apierror.Status(err)) == codes.Unavailable:
		// This node can't check whether the worker exists. It returns no error, because an error could make the worker
		// exit.
	default:
		return nil, err
	}
	return &compat.HeartbeatResponse{}, nil
}

// Unsubscribe removes a worker that is leaving the cluster.
func (d *dispatcherService) Unsubscribe(ctx context.Context, r *compat.WorkerUnsubscribeRequest) (*compat.WorkerUnsubscribeResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err != nil {
		return nil, err
	}
	by := request.Caller(ctx)
	_, err = d.cluster.Propose(ctx, "remove worker "+id, &limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{
		RemoveWorker: &limpetv1.RemoveWorker{TenantId: string(t), WorkerId: id, Token: by.Token, Incarnation: by.Incarnation},
	}})
	if err != nil {
		return nil, err
	}
	return &compat.WorkerUnsubscribeResponse{TenantId: string(t), WorkerId: id}, nil
}
