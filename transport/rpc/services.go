// Package rpc implements the gRPC services that Hatchet's published SDKs call. It converts their calls to commands, and
// the state of the cluster to their answers.
//
// The package checks the form of a request, and refuses it with the name and the value of the wrong field. The state
// machine checks the rest, for example whether a worker exists or a DAG has a cycle.
package rpc

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/secret"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/session"
)

// callerForTaskRun returns the caller of a gRPC call about a task run: see [request.CallerForWorker].
func callerForTaskRun(ctx context.Context, view state.View, taskRun string) state.Caller {
	if t, ok := view.TaskRun(state.TaskRunID(taskRun)); ok {
		return callerForWorker(ctx, view, string(t.Worker))
	}
	return request.Caller(ctx)
}

// callerForWorker returns the caller of a gRPC call about a worker: see [request.CallerForWorker].
func callerForWorker(ctx context.Context, view state.View, worker string) state.Caller {
	if w, ok := view.Worker(state.WorkerID(worker)); ok {
		return request.CallerForWorker(ctx, w)
	}
	return request.Caller(ctx)
}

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
	// Tickets is empty if the cluster has no port for browsers.
	Tickets class.TicketConfig
}

// Services implements the services of the SDKs.
type Services struct {
	cfg         Config
	cluster     *call.Cluster
	attempts    *auth.AttemptProver
	waitLimiter *waitLimiter
	watchers    *class.Service

	deferredCleanups deferredCleanups
	pollHolds        pollHolds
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
	return &Services{
		cfg: cfg, cluster: cluster, watchers: class.New(class.Config{Cluster: cluster, Hub: cfg.Hub, Metrics: cfg.Metrics}),
		attempts: auth.NewAttemptProver(cfg.Backend.View, cfg.Keys), waitLimiter: newWaitLimiter(cfg.MaxAwaitedRuns),
	}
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
	limpetv1.RegisterMemberServer(r, &memberService{Services: s, server: r})
}

// worker returns a worker of the caller's tenant. It reports a missing worker only after this node has confirmed that
// it is up to date, because an SDK that gets this error stops for good.
func (s *Services) worker(ctx context.Context, id state.WorkerID) (*state.Worker, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	return s.cluster.Worker(ctx, t, "worker_id", id)
}

// ownWorker returns the worker with the given id, which must belong to the process that makes the call. If it seems to
// belong to another process, ownWorker waits until this node is up to date and checks again, because the worker may
// have just registered through another node.
func (s *Services) ownWorker(ctx context.Context, id state.WorkerID) (*state.Worker, error) {
	by := request.Caller(ctx)
	w, err := s.worker(ctx, id)
	if err != nil || fsm.CheckProcess(w, by) == nil {
		return w, err
	}
	if err := s.cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	if w, err = s.worker(ctx, id); err != nil {
		return nil, err
	}
	no := fsm.CheckProcess(w, by)
	switch {
	case no == nil:
		return w, nil
	case no.Code == fsm.CodeFenced && mayBeOlderThanCaller(w):
		return nil, &fsm.Refusal{
			Code: fsm.CodeNotFound, Field: "worker_id", Got: string(id), Want: "belongs to another process in the restored backup", Hint: "register again",
		}
	}
	return nil, no
}

// mayBeOlderThanCaller reports whether a restore has brought back the record of a worker, whose process hasn't connected since.
// A caller with another incarnation is then most likely its successor. Only Limpet's own libraries can register again.
func mayBeOlderThanCaller(w *state.Worker) bool {
	return w.Lease.IsRestored && !w.IsSuperseded() && strings.HasPrefix(w.SDKVersion, limpetv1.OwnSDKVersion)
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
