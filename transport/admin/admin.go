// Package admin implements the gRPC service limpet.v1.Admin, which operators use through the command line and the
// dashboard.
package admin

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/call"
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
	// CountWatchers returns the number of a key's watchers at all nodes, and whether a node has not reported its number. It can be nil.
	CountWatchers func(context.Context, state.KeyID) (watchers int64, isIncomplete bool)
	// DescribePorts asks the worker of a key about the ports of its instance. It can be nil.
	DescribePorts func(ctx context.Context, key state.KeyID, withOutput bool) ([]*limpetv1.PortStatus, error)
	// IsInGossip reports whether this node's gossip has had a worker's process of this name. It can be nil.
	IsInGossip func(process string) bool
	// Calls records the statistics of classes. If it is nil, they count only the calls that are in memory during requests.
	Calls *classstats.Recorder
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
	storedSizes     storedSizeCache
	waitingLists    waitingListCache
	// maxParkedKeys is maxSortedParkedKeys, except in tests.
	maxParkedKeys int
	// evaluator evaluates the expressions of a workflow when PlanRun predicts the effect of a new run.
	evaluator triggerexpr.Evaluator
}

// New returns a new service.
func New(cfg Config) *Service {
	if cfg.Timeline == nil {
		cfg.Timeline = timeline.New(cfg.Now)
	}
	if cfg.Calls == nil {
		cfg.Calls = classstats.NewRecorder(cfg.Backend, cfg.Now(), cfg.Now, nil)
	}
	return &Service{cfg: cfg, calls: &call.Cluster{Backend: cfg.Backend, Logger: cfg.Logger}, maxParkedKeys: maxSortedParkedKeys}
}

// view returns the current state with the current time. The clock in the state itself stands still between two changes,
// so ages and remaining times would be wrong.
func (s *Service) view() state.View { return s.cfg.Backend.View().AtWall(s.cfg.Now()) }
