package limpet

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const heartbeatInterval = 4 * time.Second

// listen receives assignments from one node at a time, and connects to the next node if the stream
// breaks. It returns nil when ctx ends, or an error if the cluster rejects the worker.
func (w *Worker) listen(ctx context.Context) error {
	var b backoff
	for {
		conn, err := w.client.nodes.Get()
		if err != nil {
			return fmt.Errorf("limpet: %w", err)
		}
		err = w.receiveAssignments(ctx, conn, &b)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // The stream ended because ctx has ended.
		}
		switch status.Code(err) {
		case codes.FailedPrecondition:
			w.log.Error("a newer process with the same identity has replaced this worker, stopping", "error", err)
			return fmt.Errorf("%w: %w", ErrFenced, err)
		case codes.NotFound:
			w.log.Warn("the cluster does not know this worker, registering again", "error", err)
			if err := w.registerAgain(ctx); err != nil && ctx.Err() == nil {
				return err
			}
			continue
		case codes.Unauthenticated, codes.PermissionDenied, codes.InvalidArgument, codes.Unimplemented:
			return fmt.Errorf("listen for assignments: %w", err)
		}
		w.log.Debug("assignment stream failed, connecting to another node", "node", conn.Addr, "error", err)
		w.client.nodes.Abandon(conn, err)
		if status.Code(err) == codes.Unavailable && b.shouldReportOutage() {
			w.client.warnOfOutage("listen for assignments", err)
		}
		b.wait(ctx)
	}
}

// receiveAssignments handles the assignments that a node sends. It returns the error that ended the
// stream.
func (w *Worker) receiveAssignments(ctx context.Context, conn *nodes.Conn, b *backoff) error {
	ctx = metadata.AppendToOutgoingContext(w.withIncarnation(ctx), limpetv1.HeaderFiltersRepeats, "true", limpetv1.HeaderAcceptsState, "true")
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := compat.NewDispatcherClient(conn.ClientConn).ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: w.ID()})
	if err != nil {
		return err
	}
	if _, err := stream.Header(); err == nil {
		w.log.Debug("listening", "node", conn.Addr)
		b.endOutage()
	}
	for {
		a, err := stream.Recv()
		if err != nil {
			return err
		}
		b.Reset()
		switch a.GetActionType() {
		case compat.ActionType_START_STEP_RUN:
			w.start(a) //nolint:contextcheck // An attempt continues if the stream of its assignment breaks.
		case compat.ActionType_CANCEL_STEP_RUN:
			w.cancel(a)
		case compat.ActionType_START_GET_GROUP_KEY, compat.ActionType_START_BATCH:
			w.log.Warn("ignoring assignment of a type that this SDK does not support", "kind", a.GetActionType())
		}
	}
}

// sendHeartbeats sends a heartbeat every 4 seconds until ctx ends.
func (w *Worker) sendHeartbeats(ctx context.Context) {
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	for {
		w.sendHeartbeat(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// sendHeartbeat sends one heartbeat. It tries each node once, until a node answers.
func (w *Worker) sendHeartbeat(ctx context.Context) {
	w.client.nodes.CopyHeartbeat(w.withIncarnation(ctx), func(ctx context.Context, conn grpc.ClientConnInterface) {
		_, _ = compat.NewDispatcherClient(conn).Heartbeat(ctx, &compat.HeartbeatRequest{WorkerId: w.ID()})
	})
	timeout := time.Second
	if w.client.nodes.Transfers.IsLinkFull() {
		timeout = heartbeatInterval // a full link delays all packets
	}
	for range w.client.nodes.Count() {
		conn, err := w.client.nodes.Get()
		if err != nil || ctx.Err() != nil {
			return
		}
		call, cancel := context.WithTimeout(w.withIncarnation(ctx), timeout)
		_, err = compat.NewDispatcherClient(conn.ClientConn).Heartbeat(call, &compat.HeartbeatRequest{WorkerId: w.ID()})
		cancel()
		if err == nil || !isRetryable(err) {
			return
		}
		w.client.nodes.MarkFailed(conn)
	}
}
