// Package rpc implements the gRPC services that Hatchet's published SDKs call. It converts their calls to commands, and
// the state of the cluster to their answers.
//
// The package checks the form of a request, and refuses it with the name and the value of the wrong field. The state
// machine checks the rest, for example whether a worker exists or a DAG has a cycle.
package rpc

import (
	"context"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/session"
)

// Config configures [New].
type Config struct {
	Backend clusterapi.Backend
	Hub     *session.Hub
	Metrics *metrics.Metrics
	Logger  hclog.Logger
	// MaxMessage limits payloads and results in bytes. 0 means [grpcserver.DefaultMaxMessage].
	MaxMessage int
	// RegisterTimeout is how long a registration waits until no other process has the worker's identity. 0 means
	// [DefaultRegisterTimeout].
	RegisterTimeout time.Duration
	// Membership returns the data that a worker needs to join the gossip. It is nil if workers can't join.
	Membership func() clusterapi.Membership
	// Leading reports whether this node is the leader. If it is nil, clients are told that it isn't.
	Leading func() bool
	// ReportWaits finds the calls of a worker that wait in a circle. If it is nil, none are found.
	ReportWaits func(context.Context, *limpetv1.ReportWaitsRequest) *limpetv1.ReportWaitsResponse
	// Keys decrypt the signing keys. From these, the services derive the secret that a worker receives with each
	// attempt and returns in its reports.
	Keys *secret.Keys
	// MaxAwaitedRuns limits how many runs all result streams of this node together wait for. 0 means as many as fit
	// into an eighth of the memory.
	MaxAwaitedRuns int
	// Ports receives the tunnels of workers.
	Ports *port.Gateway
	// Tickets is empty if the cluster has no port for browsers.
	Tickets class.TicketConfig
}

// Services implements the services of the SDKs.
type Services struct {
	cfg         Config
	cluster     *call.Cluster
	reports     *call.Reporter
	waitLimiter *waitLimiter

	deferredCleanups deferredCleanups
	pollDelays       pollDelays
}

// New returns the services. Call [Services.Register] to add them to a server.
func New(cfg Config) *Services {
	if cfg.MaxMessage == 0 {
		cfg.MaxMessage = grpcserver.DefaultMaxMessage
	}
	if cfg.RegisterTimeout == 0 {
		cfg.RegisterTimeout = DefaultRegisterTimeout
	}
	cluster := &call.Cluster{Backend: cfg.Backend, Logger: cfg.Logger}
	reports := &call.Reporter{Cluster: cluster, Attempts: auth.NewAttemptProver(cfg.Backend.View, cfg.Keys), Metrics: cfg.Metrics, MaxMessage: cfg.MaxMessage}
	return &Services{cfg: cfg, cluster: cluster, reports: reports, waitLimiter: newWaitLimiter(cfg.MaxAwaitedRuns)}
}

// Register adds the SDKs' six services and Limpet's own member service to a server. Methods that Limpet doesn't
// implement return Unimplemented with the name of the method.
func (s *Services) Register(r *grpcserver.Server) {
	compat.RegisterDispatcherServer(r, &dispatcherService{Services: s})
	compat.RegisterWorkflowServiceServer(r, &workflowService{Services: s})
	compat.RegisterEventsServiceServer(r, &eventService{Services: s})
	compatv1.RegisterAdminServiceServer(r, &adminService{Services: s})
	compatv1.RegisterV1DispatcherServer(r, &durableService{Services: s})
	compatv1.RegisterV1StreamsServer(r, &topicService{Services: s})
	limpetv1.RegisterMemberServer(r, &memberService{Services: s, server: r, Service: &class.Service{
		Cluster: s.cluster, Reporter: s.reports, Tickets: s.cfg.Tickets, FindCircles: s.cfg.ReportWaits, CountUnusedSteps: s.cfg.Metrics.CountUnusedSteps,
		Watchers: class.NewWatchers(class.WatchConfig{Cluster: s.cluster, Hub: s.cfg.Hub, Metrics: s.cfg.Metrics}),
	}})
}

func itoa[T ~int | ~int32 | ~int64](n T) string { return strconv.FormatInt(int64(n), 10) }

// adminService implements v1.AdminService. Despite its name, this service is for SDKs, and its calls need no admin
// token.
type adminService struct {
	compatv1.UnimplementedAdminServiceServer
	*Services
}

// workflowService implements the service WorkflowService.
type workflowService struct {
	compat.UnimplementedWorkflowServiceServer
	*Services
}

// dispatcherService implements the service Dispatcher.
type dispatcherService struct {
	compat.UnimplementedDispatcherServer
	*Services
}

// checkEnum returns v as a number. It returns an error for a value that is not in names, which an SDK newer than this
// build can send.
func checkEnum[T ~int32](field string, v T, names map[int32]string) (int32, error) {
	if _, ok := names[int32(v)]; !ok {
		return 0, input.Invalid(field, itoa(int32(v)), "this version does not support the value", "")
	}
	return int32(v), nil
}

// parseNanos parses a duration and returns it in nanoseconds.
func parseNanos(field, text string) (int64, error) {
	d, err := input.Duration(field, text)
	return int64(d), err
}

// millisToNanos converts n milliseconds to nanoseconds.
func millisToNanos(field string, n int64) (int64, error) {
	d, err := input.DurationOf(field, n, time.Millisecond)
	return int64(d), err
}
