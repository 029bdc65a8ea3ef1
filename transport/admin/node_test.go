package admin_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// statusNode is a node that returns the given status of the cluster.
type statusNode struct {
	*transporttest.Node
	status clusterapi.ClusterStatus
	err    error
}

func (a *statusNode) ClusterStatus(context.Context, clusterapi.StatusDetail) (clusterapi.ClusterStatus, error) {
	return a.status, a.err
}

// wantMessage compares an answer with the expected one. Durations may differ by up to 0.1 s, because each log entry
// advances the cluster's clock a little.
func wantMessage(t *testing.T, what string, got, want proto.Message) {
	t.Helper()
	if diff := cmp.Diff(want, got, protocmp.Transform(), cmpopts.EquateApprox(0, 0.1)); diff != "" {
		t.Errorf("%s differs (-want +got):\n%s", what, diff)
	}
}

func TestClusterStatusHasAllFields(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startHardRun(t)
		ends := time.Date(2031, 2, 3, 4, 5, 6, 0, time.UTC)
		node := &statusNode{Node: b.node, status: clusterapi.ClusterStatus{ClusterID: "c", Leader: "n2", Saturated: true, Level: 3, Nodes: []clusterapi.NodeStatus{{
			Name: "n2", State: "leader", Voter: true, Gossip: "alive", PeerAddr: "peer:1", GRPCAddr: "grpc:2", HTTPAddr: "http:3", Version: "v4", Level: 5, Term: 6,
			Commit: 7, Applied: 8, Seq: 9, StateHash: "0a", Workers: 11, Since: 12 * time.Second, Ports: clusterapi.Ports{Insecure: true, CertificateEnds: ends},
			DiskFree: 13, DiskSize: 14, DiskFails: true, Healthy: true, Health: "well", Error: "none",
			Limits: []fsm.LimitUse{{Name: "memory-bytes", Node: "n2", Used: 15, Max: 16}},
		}, {Name: "n3"}}}}
		got, err := admin.New(admin.Config{Backend: node, Hub: b.node.Hub, Now: b.cluster.Wall}).GetClusterStatus(b.ctx, &limpetv1.GetClusterStatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		limits := map[string]*limpetv1.LimitUse{}
		for _, l := range got.GetLimits() {
			limits[l.GetName()] = l
		}
		for _, want := range []*limpetv1.LimitUse{
			{Name: "max-live-runs", Used: 1, Max: int64(b.cluster.View().MaxLiveRuns())},
			{Name: "tokens", Tenant: "default", Max: 10_000},
			{Name: "memory-bytes", Node: "n2", Used: 15, Max: 16},
		} {
			wantMessage(t, "the limit", limits[want.GetName()], want)
		}
		got.Limits = nil
		wantMessage(t, "the status", got, &limpetv1.GetClusterStatusResponse{
			ClusterId: "c", Leader: "n2", AnsweredBy: "n1", Saturated: true, Level: 3, LiveRuns: 1, Held: 1, Workers: 1, Pins: 1, Nodes: []*limpetv1.NodeInfo{{
				Name: "n2", State: "leader", Voter: true, Gossip: "alive", Peer: "peer:1", Grpc: "grpc:2", Http: "http:3", Version: "v4", Level: 5, Term: 6,
				Commit: 7, Applied: 8, Seq: 9, StateHash: "0a", UptimeSeconds: 12, Insecure: true, CertificateEndsMs: ends.UnixMilli(),
				DiskFree: 13, DiskSize: 14, DiskFails: true, Healthy: true, Health: "well", Error: "none",
			}, {Name: "n3"}},
		})
	})
}

func TestClusterStatusHasHashesUnlessTheyAreLeftOut(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		s := admin.New(admin.Config{Backend: b.node, Hub: b.node.Hub, Now: b.cluster.Wall})
		for _, without := range []bool{false, true, false} {
			got, err := s.GetClusterStatus(b.ctx, &limpetv1.GetClusterStatusRequest{WithoutHashes: without})
			if err != nil || (got.GetNodes()[0].GetStateHash() == "") != without {
				t.Errorf("without_hashes %t: got %v, %v", without, got, err)
			}
		}
	})
}

// explainedReason converts a reason to the message in which Explain returns it, with the given evidence.
func explainedReason(r cause.Reason, evidence ...string) *limpetv1.ExplainedReason {
	g := say.GuideTo(r, "", "")
	return &limpetv1.ExplainedReason{Code: r.Code.Name(), Class: string(g.Urgency), Summary: g.Summary, ClearsWhen: g.Clears, Action: g.Do, Evidence: evidence}
}

func TestExplainNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		node := &statusNode{Node: b.node, status: clusterapi.ClusterStatus{Leader: "well", Nodes: []clusterapi.NodeStatus{
			{Name: "well", State: "leader", Voter: true, Since: 90 * time.Second},
			{Name: "away", State: "unreachable", Voter: true, Gossip: "dead", Error: "no route", DiskFails: true},
			{Name: "new", State: "joining", Applied: 7},
			{Name: "empty", State: clusterapi.StateAbstaining, Voter: true},
			{Name: "newer", State: "unreachable", Gossip: "left", Error: "refused"},
			{Name: "full", State: "follower", Voter: true, DiskFails: true},
		}}}
		s := admin.New(admin.Config{Backend: node, Hub: b.node.Hub, Now: b.cluster.Wall, Explainer: explain.Explainer{}})
		quorum := explainedReason(cause.Because(cause.NoQuorum), "2 of 4 voting nodes are reachable, and 3 are needed")
		for _, leader := range []state.NodeID{"well", ""} {
			node.status.Leader = leader
			for _, want := range []*limpetv1.Explanation{
				{Id: "well", State: "leader", StateSeconds: 90},
				{Id: "away", State: "unreachable", StateSeconds: -1, Reasons: []*limpetv1.ExplainedReason{
					explainedReason(cause.Because(cause.NodeUnreachable), "no route", "gossip state: dead"), explainedReason(cause.Because(cause.DiskFails)),
				}},
				{Id: "new", State: "joining", StateSeconds: -1, Reasons: []*limpetv1.ExplainedReason{explainedReason(cause.Because(cause.NodeWithoutVote), "applied log entries: 7")}},
				{Id: "empty", State: clusterapi.StateAbstaining, StateSeconds: -1, Reasons: []*limpetv1.ExplainedReason{explainedReason(cause.Because(cause.NodeAbstains), "applied log entries: 0")}},
				{Id: "newer", State: "unreachable", StateSeconds: -1, Reasons: []*limpetv1.ExplainedReason{explainedReason(cause.Because(cause.NodeUnreachable), "refused", "gossip state: left")}},
				{Id: "full", State: "follower", StateSeconds: -1, Reasons: []*limpetv1.ExplainedReason{explainedReason(cause.Because(cause.DiskFails))}},
			} {
				want.Kind, want.Name, want.Node, want.Seq, want.Current = "node", want.GetId(), "n1", uint64(b.cluster.View().Seq()), true
				if leader == "" {
					want.Reasons = append([]*limpetv1.ExplainedReason{quorum}, want.GetReasons()...)
				}
				if len(want.GetReasons()) > 0 {
					want.Primary = want.GetReasons()[0].GetCode()
				}
				got, err := s.Explain(b.ctx, &limpetv1.ExplainRequest{Id: want.GetId()})
				if err != nil {
					t.Fatal(err)
				}
				wantMessage(t, "the node", got, want)
			}
		}
		node.err = errors.New("no time")
		if got, err := s.Explain(b.ctx, &limpetv1.ExplainRequest{Kind: "node", Id: "well"}); status.Code(apierror.Status(err)) != codes.Unavailable {
			t.Errorf("without the status of the cluster: got %v, error %v; want Unavailable", got, err)
		}
	})
}

// If there is no leader, Explain must report this first, because a run can't continue before there is one. If the
// leader is new, Explain must report that silent workers still have time to reconnect.
func TestExplainAddsLeaderReasons(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		away, full := b.registerWorkers(t, b.cluster.Tenant, "gpu", 1)[0], explainedReason(cause.Because(cause.NoQuorum), "1 of 2 voting nodes are reachable, and 2 are needed")
		pinned, free := b.startPinnedRuns(t, b.cluster.Tenant, "hard", away)[0], b.startPinnedRuns(t, b.cluster.Tenant, "soft", "")[0]
		gone, cancel := context.WithCancel(b.ctx)
		cancel()
		for _, c := range []struct {
			name    string
			ctx     context.Context //nolint:containedctx // the context of the call
			run     string
			leader  state.NodeID
			settles time.Duration
			before  []*limpetv1.ExplainedReason
			after   []*limpetv1.ExplainedReason
		}{
			{"healthy", b.ctx, pinned, "n1", 0, nil, nil},
			{"new leader", b.ctx, pinned, "n1", 1500 * time.Millisecond, nil, []*limpetv1.ExplainedReason{explainedReason(cause.Because(cause.LeaderSettling, "2s"))}},
			{"new leader, but the run doesn't wait for it", b.ctx, free, "n1", time.Second, nil, nil},
			{"no leader, but the state is current", b.ctx, pinned, "", 0, nil, nil},
			{"no leader", gone, pinned, "", 0, []*limpetv1.ExplainedReason{full}, nil},
			{"leader not reachable", gone, pinned, "n1", 0, nil, nil},
		} {
			b.cluster.SetLeader(c.ctx != gone)
			node := &statusNode{Node: b.node, status: clusterapi.ClusterStatus{Leader: c.leader, Nodes: []clusterapi.NodeStatus{{Voter: true}, {Voter: true, Error: "away"}}}}
			s := admin.New(admin.Config{Backend: node, Hub: b.node.Hub, Now: b.cluster.Wall, Explainer: explain.Explainer{}, LeaderSettles: func() time.Duration { return c.settles }})
			got, err := s.Explain(c.ctx, &limpetv1.ExplainRequest{Id: c.run})
			if err != nil {
				t.Fatal(c.name, err)
			}
			run, _ := b.cluster.View().Run(state.RunID(c.run))
			want := explain.Explainer{}.Run(b.cluster.View(), run)
			want.Node, want.Seq, want.Current = "n1", uint64(b.cluster.View().Seq()), c.ctx != gone
			want.Reasons = slices.Concat(c.before, want.GetReasons(), c.after)
			want.Primary = want.GetReasons()[0].GetCode()
			wantMessage(t, c.name, got, want)
		}
	})
}
