package rpc

import (
	"context"
	"encoding/json"
	"time"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/request"
)

// maxBlockers limits how many unfinished runs are listed for a draining worker.
const maxBlockers = 50

// memberService implements the service limpet.v1.Member, which Limpet's own clients use.
type memberService struct {
	unimplementedMember
	*Services
	*class.Service
	server *grpcserver.Server // serves the calls in streams
}

// unimplementedMember embeds the default methods one level deeper, so that the methods of [class.Service] take precedence.
type unimplementedMember struct {
	limpetv1.UnimplementedMemberServer
}

// GetNodes returns the addresses of the nodes, and the keys and the label that a worker needs to join their gossip.
func (m *memberService) GetNodes(context.Context, *limpetv1.GetNodesRequest) (*limpetv1.GetNodesResponse, error) {
	out := &limpetv1.GetNodesResponse{MaxMessage: int64(m.cfg.MaxMessage), AcceptsHints: m.cfg.Backend.View().Has(feature.ValueHints)}
	if m.cfg.Membership == nil {
		return out, nil
	}
	known := m.cfg.Membership()
	out.ClusterId, out.GossipKeys, out.GossipLabel = known.ClusterID, known.Keys, known.Label
	out.LeaseTtlMs = known.LeaseTTL.Milliseconds()
	for _, n := range known.Nodes {
		out.Nodes = append(out.Nodes, &limpetv1.MemberNode{Name: n.Name, Grpc: n.GRPC, Http: n.HTTP, Gossip: n.Gossip, Alive: n.Alive})
	}
	return out, nil
}

// DescribeCluster returns the limits of the cluster, and the gRPC addresses of its nodes.
func (m *memberService) DescribeCluster(ctx context.Context, r *limpetv1.GetNodesRequest) (*limpetv1.GetNodesResponse, error) {
	all, err := m.GetNodes(ctx, r)
	out := &limpetv1.GetNodesResponse{MaxMessage: all.GetMaxMessage(), AcceptsHints: all.GetAcceptsHints()}
	for _, n := range all.GetNodes() {
		out.Nodes = append(out.Nodes, &limpetv1.MemberNode{Grpc: n.GetGrpc()})
	}
	return out, err
}

// ReportExit ends the lease of a worker whose process has exited. So the cluster can queue its tasks again at once, and
// doesn't wait until the lease expires.
func (m *memberService) ReportExit(ctx context.Context, r *limpetv1.ReportExitRequest) (*limpetv1.ReportExitResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err != nil {
		return nil, err
	}
	if err := input.Name("incarnation", r.GetIncarnation()); err != nil {
		return nil, err
	}
	res, err := m.cluster.Propose(ctx, "end the lease of worker "+id, &limpetv1.Command{Kind: &limpetv1.Command_ReportExit{
		ReportExit: &limpetv1.ReportExit{TenantId: string(t), WorkerId: id, Incarnation: r.GetIncarnation(), Reason: request.CleanReason(r.GetReason())},
	}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.ReportExitResponse{Requeued: int32(len(res.IDs) - 1)}, nil
}

// DrainWorker drains the worker that makes the call, and returns the runs that the worker still has to finish. Repeated
// calls report the progress.
func (m *memberService) DrainWorker(ctx context.Context, r *limpetv1.DrainWorkerRequest) (*limpetv1.DrainWorkerResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err != nil {
		return nil, err
	}
	deadline, err := millisToNanos("deadline_ms", r.GetDeadlineMs())
	if err != nil {
		return nil, err
	}
	// This call is only for the worker's own process. Operators drain workers with another call, which needs another
	// role.
	by := request.Caller(ctx)
	if by.Incarnation == "" {
		return nil, input.Invalid("header "+limpetv1.HeaderIncarnation, "", "must not be empty", "only a worker can make this call; operators use `limpet worker drain`")
	}
	w, err := m.cluster.OwnWorker(ctx, state.WorkerID(id))
	if err != nil {
		return nil, err
	}
	if w.HasStateInMemory() {
		// An agent signals its program only after the drain, when it is too late for the program to ask for a hand-over.
		process := call.WorkerProcess{Tenant: t, ID: w.ID, Field: "worker_id", Caller: by}
		_, progress, err := m.cluster.HandOver(ctx, process, time.Duration(deadline), request.CleanReason(r.GetReason()), maxBlockers)
		if err != nil {
			return nil, err
		}
		return &limpetv1.DrainWorkerResponse{Drain: progress}, nil
	}
	if w.Mode != state.ModeDraining {
		// During an upgrade, there are no sticky keys yet. The cluster would refuse a drain that mentions them.
		var keys limpetv1.DrainKeys
		if m.cfg.Backend.View().Has(feature.StickyKeys) {
			keys = r.GetKeys()
		}
		_, err := m.cluster.Propose(ctx, "drain worker "+id, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{
			SetWorkerMode: &limpetv1.SetWorkerMode{
				TenantId: string(t), WorkerId: id, Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
				Deadline: deadline, Actor: "worker", Reason: request.CleanReason(r.GetReason()),
				ByWorker: true, Token: by.Token, Incarnation: by.Incarnation, Keys: keys,
			},
		}})
		if err != nil {
			return nil, err
		}
		if w, err = m.cluster.WorkerOfTenant(ctx, state.WorkerID(id)); err != nil {
			return nil, err
		}
	}
	return &limpetv1.DrainWorkerResponse{Drain: call.DrainInfo(clusterapi.ViewNow(m.cfg.Backend), w, maxBlockers)}, nil
}

// FindStaleKeys returns the sticky keys of the request that the calling worker no longer has.
func (m *memberService) FindStaleKeys(ctx context.Context, r *limpetv1.FindStaleKeysRequest) (*limpetv1.FindStaleKeysResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err != nil {
		return nil, err
	}
	process := call.WorkerProcess{Tenant: t, ID: state.WorkerID(id), Field: "worker_id", Caller: request.Caller(ctx)}
	stale, err := m.cluster.FindStaleKeys(ctx, process, r.GetKeys())
	if err != nil {
		return nil, err
	}
	return &limpetv1.FindStaleKeysResponse{Keys: stale}, nil
}

// OpenTunnel carries the connections to the ports of the calling worker's instances.
func (m *memberService) OpenTunnel(stream limpetv1.Member_OpenTunnelServer) error {
	return m.cfg.Ports.ServeTunnel(stream)
}

// These two calls of the libraries contain messages of Hatchet's protocol. [class.Service] implements the others.

// PutClassWorkflow registers a method or the free workflow of a class with options. Unlike PutWorkflow, it refuses a workflow
// that can't run, because only Limpet's own libraries call it.
func (m *memberService) PutClassWorkflow(ctx context.Context, r *limpetv1.PutClassWorkflowRequest) (*limpetv1.PutClassWorkflowResponse, error) {
	var registration compatv1.CreateWorkflowVersionRequest
	if proto.Unmarshal(r.GetWorkflow(), &registration) != nil {
		return nil, input.Invalid("workflow", itoa(len(r.GetWorkflow()))+" bytes", "must be an encoded CreateWorkflowVersionRequest", "")
	}
	if err := class.CheckOptions(m.cluster, registration.GetName(), r.GetOptions()); err != nil {
		return nil, err
	}
	d, err := convertDefinition(ctx, &registration)
	if err != nil {
		return nil, err
	}
	class.ApplyOptions(m.cfg.Backend.View(), d, r.GetOptions())
	markUnknownOptions(d, &registration)
	version, _, err := m.putDefinition(ctx, d)
	if err == nil {
		m.cluster.Warn(ctx, workflowWarnings(m.cfg.Backend.View(), d, version, &registration)...)
	}
	return &limpetv1.PutClassWorkflowResponse{}, err
}

// StartCall starts a call of a method, unless an earlier call had the same idempotency key.
func (m *memberService) StartCall(ctx context.Context, r *limpetv1.StartCallRequest) (*limpetv1.StartCallResponse, error) {
	var trigger compatv1.TriggerWorkflowRequest
	if proto.Unmarshal(r.GetTrigger(), &trigger) != nil {
		return nil, input.Invalid("trigger", itoa(len(r.GetTrigger()))+" bytes", "must be an encoded TriggerWorkflowRequest", "")
	}
	spec, _, err := runSpec("trigger.", &trigger, m.cfg.MaxMessage)
	if err != nil {
		return nil, err
	}
	var envelope struct {
		Key string `json:"key"`
	}
	if json.Unmarshal(spec.GetInput(), &envelope) != nil || envelope.Key == "" {
		return nil, input.Invalid("trigger.input", string(spec.GetInput()), `must have the text "key"`, "")
	}
	key := &class.IdempotencyKey{Field: "idempotency_key", Text: r.GetIdempotencyKey(), StickyKey: envelope.Key, TTL: class.DefaultIdempotencyTTL}
	id, err := m.startRun(ctx, spec, key)
	return &limpetv1.StartCallResponse{RunId: id}, err
}
