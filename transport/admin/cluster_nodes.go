package admin

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// GetClusterStatus collects the status of every node.
func (s *Service) GetClusterStatus(ctx context.Context, r *limpetv1.GetClusterStatusRequest) (*limpetv1.GetClusterStatusResponse, error) {
	tenant, err := s.calls.OperatorTenant(ctx)
	if err != nil {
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
	v := s.view()
	out.StoredKeys, out.IsDiskNearlyFull = int64(v.StoredTotal().Keys), v.Settings().IsDiskNearlyFull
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
			DiskFree: x.DiskFree, DiskSize: x.DiskSize, DiskFails: x.DiskFails, Healthy: x.Healthy, Health: x.Health, Storage: x.Storage,
		})
	}
	const ownersPerLimit = 10
	for _, l := range fsm.ClosestToLimits(limits, ownersPerLimit) {
		out.Limits = append(out.Limits, &limpetv1.LimitUse{Name: l.Name, Tenant: l.Tenant, Node: l.Node, Used: int64(l.Used), Max: int64(l.Max)})
	}
	if r.GetWithProblems() {
		out.BackupMs = latestBackupMillis(v, tenant, st.Nodes)
		addFullDisks(v, out)
		if err := s.addProblems(ctx, tenant, out); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// addProblems adds the problems of workflows, and the keys that are closest to a limit.
func (s *Service) addProblems(ctx context.Context, own state.TenantID, out *limpetv1.GetClusterStatusResponse) error {
	search := func(keys state.KeyReader) (err error) {
		if out.Problems, out.MoreProblems, err = s.findWorkflowProblems(ctx, keys); err == nil {
			out.FullestKeys, err = findFullestKeys(ctx, keys, own)
		}
		return err
	}
	keys, done, err := s.readKeys(ctx)
	if err == nil {
		defer done()
		err = search(keys)
	}
	if err == nil || ctx.Err() != nil {
		return err
	}
	// Operators need the health of the nodes most when a disk stalls or is damaged.
	s.calls.Warn(ctx, "the keys on the disk were not checked: "+err.Error())
	return search(state.KeyReader{View: s.view(), Rows: noRows{}})
}

// noRows hides all parked keys from a search for problems.
type noRows struct{}

// FirstRow implements state.RowReader.
func (noRows) FirstRow(_, _ string) (string, []byte, error) { return "", nil, nil }

// latestBackupMillis returns the time of the latest automatic or manual backup, or 0. operator is the tenant that operates the cluster.
func latestBackupMillis(v state.View, operator state.TenantID, nodes []clusterapi.NodeStatus) (latest int64) {
	for _, x := range nodes {
		latest = max(latest, x.LatestBackup*int64(time.Second/time.Millisecond))
	}
	for _, a := range v.Audits(operator, 0) {
		if a.Action == saveSnapshotAction {
			return max(latest, nanosToMillis(a.Wall))
		}
	}
	return latest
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
