// Package admin implements the gRPC service limpet.v1.Admin, which operators use through the command line and the
// dashboard.
package admin

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/secret"
	"github.com/limpet-dev/limpet/internal/triggerexpr"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/timeline"
)

// Leaver contains the function of a node that the service needs in addition to [clusterapi.Backend].
type Leaver interface {
	// Leave removes this node from the cluster permanently.
	Leave(ctx context.Context) error
}

// Config configures a [Service].
type Config struct {
	Backend clusterapi.Backend
	Hub     *session.Hub
	Leaver  Leaver
	// Explainer explains the state of runs, task runs, pins and workers, and predicts the effect of some calls.
	Explainer Explainer
	// LeaderSettles returns how much longer this node, as a new leader, waits before it declares silent workers lost.
	// Workers need this time to reconnect. nil means that the node doesn't wait.
	LeaderSettles func() time.Duration
	// Snapshots saves and restores backups of the cluster. It is nil if the node doesn't support backups.
	Snapshots Snapshots
	// Timeline contains recent events and statistics of this node. Nodes returns the status of all nodes. Both can be
	// nil.
	Timeline *timeline.Timeline
	Nodes    func(context.Context) []clusterapi.NodeStatus
	// GRPCAddress and ServerURL are the default addresses in new tokens.
	GRPCAddress, ServerURL string
	// Keys decrypt the key that signs new tokens.
	Keys    *secret.Keys
	Version string
	Now     func() time.Time
	// Logger receives the warnings about requests. It can be nil.
	Logger hclog.Logger
}

// Service implements limpet.v1.Admin.
type Service struct {
	limpetv1.UnimplementedAdminServer
	cfg             Config
	calls           *call.Cluster
	overview        overviewCache
	recentRunsCache recentRunsCache
	waitingLists    waitingListCache
	// evaluator evaluates the expressions of a workflow when PlanRun predicts the effect of a new run.
	evaluator triggerexpr.Evaluator
}

// New returns a new service.
func New(cfg Config) *Service {
	if cfg.Timeline == nil {
		cfg.Timeline = timeline.New(cfg.Now)
	}
	return &Service{cfg: cfg, calls: &call.Cluster{Backend: cfg.Backend, Logger: cfg.Logger}}
}

// view returns the current state with the current time. The clock in the state itself stands still between two changes,
// so ages and remaining times would be wrong.
func (s *Service) view() state.View {
	v := s.cfg.Backend.View()
	if idle := s.cfg.Now().UnixNano() - v.Wall(); idle > 0 && v.Wall() > 0 {
		return v.At(v.Now().Add(time.Duration(idle)))
	}
	return v
}

// GetClusterStatus collects the status of every node.
func (s *Service) GetClusterStatus(ctx context.Context, r *limpetv1.GetClusterStatusRequest) (*limpetv1.GetClusterStatusResponse, error) {
	if _, err := s.calls.OperatorTenant(ctx); err != nil {
		return nil, err
	}
	detail := clusterapi.WithHashes
	if r.GetWithoutHashes() {
		detail = clusterapi.WithoutHashes
	}
	st, err := s.calls.ClusterStatus(ctx, detail)
	if err != nil {
		return nil, apierror.Unavailable("%v", err)
	}
	n := s.cfg.Backend.View().Counts()
	out := &limpetv1.GetClusterStatusResponse{
		ClusterId: st.ClusterID, Leader: string(st.Leader), AnsweredBy: string(s.cfg.Backend.Name()), Saturated: st.Saturated, Level: int32(st.Level),
		LiveRuns: int64(n.LiveRuns), Queued: int64(n.Queued), Parked: int64(n.Parked), Held: int64(n.Held),
		Workers: int64(n.Workers), Pins: int64(n.Pins),
	}
	v := s.cfg.Backend.View()
	limits := append(fsm.ClusterLimits(v), fsm.TenantLimits(v, s.cfg.Now().UnixNano(), v.Tenants()...)...)
	for _, x := range st.Nodes {
		limits = append(limits, x.Limits...)
		ends := int64(0)
		if !x.Ports.CertificateEnds.IsZero() {
			ends = x.Ports.CertificateEnds.UnixMilli()
		}
		out.Nodes = append(out.Nodes, &limpetv1.NodeInfo{
			Insecure: x.Ports.Insecure, CertificateEndsMs: ends,
			Name: string(x.Name), State: x.State, Voter: x.Voter, Gossip: x.Gossip, Term: x.Term, Commit: x.Commit,
			Applied: x.Applied, Seq: uint64(x.Seq), StateHash: x.StateHash, Grpc: x.GRPCAddr, Http: x.HTTPAddr, Peer: x.PeerAddr,
			Version: x.Version, UptimeSeconds: int64(x.Since / time.Second), Error: x.Error, Level: int32(x.Level),
			DiskFree: x.DiskFree, DiskSize: x.DiskSize, DiskFails: x.DiskFails, Healthy: x.Healthy, Health: x.Health,
		})
	}
	const ownersPerLimit = 10
	for _, l := range fsm.ClosestToLimits(limits, ownersPerLimit) {
		out.Limits = append(out.Limits, &limpetv1.LimitUse{Name: l.Name, Tenant: l.Tenant, Node: l.Node, Used: int64(l.Used), Max: int64(l.Max)})
	}
	return out, nil
}

// RemoveNode removes a node from the Raft configuration.
func (s *Service) RemoveNode(ctx context.Context, r *limpetv1.RemoveNodeRequest) (*limpetv1.RemoveNodeResponse, error) {
	if err := input.Name("name", r.GetName()); err != nil {
		return nil, err
	}
	reason := ""
	if r.GetForce() {
		reason = "forced"
	}
	err := s.withAudit(ctx, "cluster remove", r.GetName(), reason, func() error {
		return s.cfg.Backend.RemoveNode(ctx, state.NodeID(r.GetName()), r.GetForce())
	})
	if err != nil {
		return nil, conflictError("name", r.GetName(), err)
	}
	return &limpetv1.RemoveNodeResponse{}, nil
}

// LeaveCluster removes this node from the cluster permanently.
func (s *Service) LeaveCluster(ctx context.Context, _ *limpetv1.LeaveClusterRequest) (*limpetv1.LeaveClusterResponse, error) {
	name := string(s.cfg.Backend.Name())
	if err := s.withAudit(ctx, "cluster leave", name, "", func() error { return s.cfg.Leaver.Leave(ctx) }); err != nil {
		return nil, conflictError("node", name, err)
	}
	return &limpetv1.LeaveClusterResponse{Name: name}, nil
}

// TransferLeadership makes another node the leader.
func (s *Service) TransferLeadership(ctx context.Context, _ *limpetv1.TransferLeadershipRequest) (*limpetv1.TransferLeadershipResponse, error) {
	if err := s.withAudit(ctx, "cluster transfer-leader", "", "", func() error { return s.cfg.Backend.TransferLeadership(ctx) }); err != nil {
		return nil, conflictError("leader", "", err)
	}
	return &limpetv1.TransferLeadershipResponse{}, nil
}

// TriggerRun starts a run. The desired worker can be given by id, by a prefix of the id, or by name.
func (s *Service) TriggerRun(ctx context.Context, r *limpetv1.TriggerRunRequest) (*limpetv1.TriggerRunResponse, error) {
	id, err := s.trigger(ctx, s.calls, r)
	if err != nil {
		return nil, err
	}
	return &limpetv1.TriggerRunResponse{Id: id}, nil
}

// runRequestFields contains the fields that TriggerRunRequest and PlanRunRequest have in common.
type runRequestFields interface {
	GetWorkflow() string
	GetInput() string
	GetMetadata() string
	GetPriority() int32
	GetDesiredWorker() string
}

// trigger checks a request for a new run, starts the run, and returns its id. PlanRun passes calls with a
// [planningBackend], which only predicts the result, so that no run starts.
func (s *Service) trigger(ctx context.Context, calls *call.Cluster, r runRequestFields) (string, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return "", err
	}
	if err := input.Name("name", r.GetWorkflow()); err != nil {
		return "", err
	}
	payload, err := input.Payload("input", []byte(r.GetInput()))
	if err != nil {
		return "", err
	}
	metadata, err := input.Object("metadata", []byte(r.GetMetadata()))
	if err != nil {
		return "", err
	}
	priority := new(r.GetPriority())
	if *priority == 0 {
		priority = nil // use the priority of the workflow
	}
	if _, err := input.Priority("priority", priority); err != nil {
		return "", err
	}
	metadata, onLost, err := request.Metadata("metadata", metadata)
	if err != nil {
		return "", err
	}
	desired := r.GetDesiredWorker()
	if desired != "" {
		if desired, err = s.desiredWorker(ctx, tenant, desired); err != nil {
			return "", err
		}
	}
	id, err := call.NewID()
	if err != nil {
		return "", err
	}
	id, err = calls.Trigger(ctx, tenant, &limpetv1.RunSpec{
		RunId: id, Workflow: r.GetWorkflow(), Input: payload, Metadata: metadata,
		Priority: r.GetPriority(), DesiredWorker: desired, OnLost: onLost,
	})
	if no, ok := errors.AsType[*fsm.Refusal](err); ok {
		return "", no // without the details about a used idempotency key that calls.Trigger adds for SDKs
	}
	return id, err
}
