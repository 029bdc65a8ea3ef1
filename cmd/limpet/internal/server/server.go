// Package server runs one node. It reads the settings, and connects the packages cluster, scheduler and transport.
//
//	server.go                        the parts of a node, its start and its stop
//	settings*.go, passed_checks.go   the settings: their sources, checks and warnings
//	security.go, cluster_keys.go     TLS, and the cluster keys
//	admin_token.go                   the admin token in the data directory
//	renew_secrets.go                 encrypts the secrets in the state again when the cluster key changes
//	backups.go, browser.go           automatic backups, and the port for browsers
//	dashboard.go                     the dashboard and its logins
//	supervise.go                     the checks that a node makes of itself, and its reports to the service manager
//	dev.go                           development clusters and the fault lab
//	*_linux.go, platform_*.go        what differs between operating systems
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/cluster/conditions"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/cluster/schedules"
	"github.com/limpet-dev/limpet/fsm"
	replicated "github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/host/gcpace"
	"github.com/limpet-dev/limpet/internal/host/logs"
	"github.com/limpet-dev/limpet/internal/host/memlimit"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/rpc"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/timeline"
	"github.com/limpet-dev/limpet/transport/tracing"
)

// Options contains the inputs of a node that are not settings.
type Options struct {
	Version string // of this program
	Log     io.Writer
	Lab     LabFlags
	// SignalCopyTime is how long a stopping node ignores further signals, because they may be copies of the first one.
	SignalCopyTime time.Duration
	// Abort must end the process at once, without any output. It is called with a fatal error if Run hasn't returned
	// maxStopTime after it. It may be nil.
	Abort func(error)
}

// Run checks the settings, and runs a node until ctx is done or a fatal error occurs. Call [Settings.Read] first.
func Run(ctx context.Context, s *Settings, options *Options) error {
	if err := s.check(); err != nil {
		return s.withWarnings(err)
	}
	abort := &abortTimer{abort: options.Abort}
	defer abort.cancel()
	tail := logs.NewTail(options.Log)
	defer tail.Detach() // the last line must be the error, because it says what to do
	p, err := newProgram(s, options, abort, tail, logs.NewLimited(&hclog.LoggerOptions{
		Name: s.Name, Level: s.hclogLevel(), Output: tail, JSONFormat: s.LogFormat == "json",
	}))
	if err != nil {
		return err
	}
	return p.run(ctx)
}

// maxStopTime limits the time from a fatal error to the end of the process. An orderly stop takes up to 10 s.
const maxStopTime = 15 * time.Second

// abortTimer is the last resort of a node that must stop. Each step of an orderly stop writes to the log's output, which can be a
// file on the disk that hangs, or a pipe that nobody reads. A supervisor restarts only a process that has ended.
type abortTimer struct {
	abort func(error)
	timer atomic.Pointer[time.Timer]
}

// start may be called only once.
func (a *abortTimer) start(err error) {
	if a.abort != nil {
		a.timer.Store(time.AfterFunc(maxStopTime, func() { a.abort(err) }))
	}
}

func (a *abortTimer) cancel() {
	if t := a.timer.Load(); t != nil {
		t.Stop()
	}
}

// program is one node with its servers.
type program struct {
	options        *Options
	settings       *Settings
	log            hclog.Logger
	node           *cluster.Node
	hub            *session.Hub
	gateway        atomic.Pointer[port.Gateway] // nil until the node is open
	metrics        *metrics.Metrics
	conns          *netlimit.Pool // connections to --grpc and --http
	grpc           *grpcserver.Server
	http           *http.Server
	browser        *browserPort // nil if it is off
	ui             *dashboard.Dashboard
	fatal          chan error
	wallClock      func() time.Time
	effectSink     hubSink
	keys           *secret.Keys // cluster keys, which encrypt the key that signs tokens
	serviceManager *serviceManager
	memory         memlimit.Limit
	logTail        *logs.Tail
	latestBackup   atomic.Int64          // Unix time in seconds; 0 if backup-dir has no backup
	backupError    atomic.Pointer[error] // nil unless the latest automatic backup has failed
	// keyRetryTime is the time for which a new node retries hosts that refuse its cluster key.
	keyRetryTime time.Duration
	traces       *tracing.Exporter // nil if no trace collector is configured

	certificate *tlsfiles.Server // for --grpc and --http; nil without TLS

	timeline      *timeline.Timeline // events of the last minutes, for the dashboard
	calls         *classstats.Recorder
	devClusterDir string          // directory of the development cluster to which the node belongs, or ""
	oidc          *dashboard.OIDC // nil if no identity provider is configured

	budget *budget
}

// hubSink passes the effects of applied log entries to the hub, which sends tasks to workers and results to clients.
// The node needs a sink when it is created, but the hub can only be created after the node.
type hubSink struct {
	mu  sync.Mutex
	hub *session.Hub
}

func (l *hubSink) currentHub() *session.Hub {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hub
}

func (l *hubSink) countWatchers(key state.KeyID) int {
	if h := l.currentHub(); h != nil {
		return h.CountKeyWatchers(key)
	}
	return 0
}

func (l *hubSink) setHub(h *session.Hub) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hub = h
}

// Wake implements [cluster.Sink].
func (l *hubSink) Wake(effects []fsm.Effect) {
	if h := l.currentHub(); h != nil {
		h.Wake(effects)
	}
}

// Reset implements [cluster.Sink].
func (l *hubSink) Reset() {
	if h := l.currentHub(); h != nil {
		h.Reset()
	}
}

func newProgram(s *Settings, options *Options, abort *abortTimer, tail *logs.Tail, log hclog.Logger) (*program, error) {
	cfg, err := s.clusterConfig()
	if err != nil {
		return nil, s.withWarnings(err)
	}
	cfg.Version, cfg.OldestPeerLevel = options.Version, levels.OldestPeer
	certificate, err := s.LoadCertificate(log.Named("tls"))
	if err != nil {
		return nil, clusterapi.Mark(err, ErrSettings)
	}
	for _, text := range s.securityWarnings() {
		log.Warn(text)
	}
	memory, err := memlimit.Apply(uint64(s.MemoryLimit))
	if err != nil {
		log.Warn("some memory limits could not be read; using the others", "error", err)
	}
	log.Info("memory", "limit", memory.Bytes, "from", memory.Source)
	p := &program{options: options, settings: s, log: log, metrics: metrics.New(options.Version), fatal: make(chan error, 5), keys: secret.NewKeys(cfg.ClusterKey, cfg.OldKeys), certificate: certificate, serviceManager: findServiceManager(), memory: memory, logTail: tail, keyRetryTime: options.Lab.keyRetryTime}
	p.traces = tracing.New(s.Name, options.Version, s.TraceErrorText, os.Getenv, log.Named("traces"))
	meter := memlimit.NewMeter()
	cfg.Memory = func(stateBytes int) (limit, used uint64) { return memory.Bytes, meter.Used(stateBytes) }
	cfg.Raft.ReplayBytes = memory.Bytes / 8
	connections := max(1, netlimit.DivideDescriptors().Callers-s.browserConnections())
	p.conns = netlimit.New(netlimit.Config{Connections: min(cmp.Or(s.MaxConnections, connections), connections), Unauthenticated: p.settings.MaxUnauthenticated, Logger: p.log})
	cfg.Ports, cfg.Connections, cfg.LatestBackup = p.portSecurity, p.conns.AuthenticatedUse, p.latestBackup.Load
	cfg.BackupProblem = p.backupProblem
	cfg.Decide, cfg.Sink, cfg.Logger = scheduler.Decide, &p.effectSink, log
	cfg.Watchers = p.effectSink.countWatchers
	cfg.ServeRelay = func(conn net.Conn) {
		if g := p.gateway.Load(); g != nil {
			g.ServeRelay(conn)
		}
	}
	cfg.BootstrapCommand = p.bootstrapCommand
	cfg.OnIsolated = func(isolated bool) {
		if h := p.effectSink.currentHub(); h != nil {
			h.SetIsolated(isolated)
		}
	}
	cfg.OnRepairing = func(isRepairing bool) {
		if h := p.effectSink.currentHub(); h != nil {
			h.SetRepairing(isRepairing)
		}
	}
	cfg.Fatal = func(err error) {
		abort.start(err)
		p.fatal <- err
	}
	cfg.Wall = time.Now
	p.timeline = timeline.New(time.Now)
	p.timeline.SetLogger(log)
	p.budget = newBudget()
	cfg.Budget = p.budget
	cfg.OnNews = func(at state.Stamp, waited []time.Duration, news []fsm.News) {
		p.timeline.RecordEntry(at, waited, news)
		p.metrics.CountKeyNews(at, news)
	}
	cfg.CommitTime, cfg.ApplyTime = p.metrics.CommitTime, p.metrics.ApplyTime
	cfg.Disk.WriteTime = p.metrics.DiskWriteTime
	if err := options.Lab.apply(&cfg); err != nil {
		return nil, clusterapi.Mark(err, ErrSettings)
	}
	p.wallClock, p.devClusterDir = cfg.Wall, options.Lab.devClusterDir
	if p.oidc, err = s.OIDCConfig(); err != nil {
		return nil, clusterapi.Mark(err, ErrSettings)
	}
	if err := checkClock(p.wallClock()); err != nil {
		return nil, err
	}
	if p.node, err = cluster.Open(context.Background(), cfg); err != nil {
		// The error of memberlist contains only the text of the system's error, so errors.Is does not find it.
		if strings.Contains(err.Error(), ErrAddressInUse.Error()) {
			err = clusterapi.Mark(fmt.Errorf("%w; stop the program that uses the port, or set another --peer or --gossip", err), ErrPortUnavailable)
		}
		return nil, err
	}
	s.linkAdminToken(log)
	p.createServers()
	return p, nil
}

// linkAdminToken creates a link to the admin token if the data is in a subdirectory. The token is then also available at its
// documented path, admin.token in the configured data directory.
func (s *Settings) linkAdminToken(log hclog.Logger) {
	if s.DataDir == s.configuredDataDir {
		return
	}
	log.Info("other users can access the configured data directory, so the data is in a subdirectory", "configured", s.configuredDataDir, "directory", s.DataDir)
	err := os.Symlink(filepath.Join(filepath.Base(s.DataDir), "admin.token"), filepath.Join(s.configuredDataDir, "admin.token"))
	if err != nil && !errors.Is(err, fs.ErrExist) {
		log.Warn("could not make a link to the admin token; use the file in the subdirectory", "error", err)
	}
}

// createServers creates the servers for gRPC and HTTP, and everything that they need. They accept connections only
// after run has opened the ports.
func (p *program) createServers() {
	b := p.node
	verifier := auth.NewVerifier(b.View, p.wallClock).WithLeaderClock(p.node.Wall)
	p.metrics.AddNodeMetrics(p.node, p.conns)
	p.hub = session.NewHub(session.Config{Keys: p.keys, Backend: b, Metrics: p.metrics, Logger: p.log.Named("session"), MaxMessage: p.settings.MaxMessage, Wall: p.node.Wall})
	p.effectSink.setHub(p.hub)
	gateway := port.New(port.Config{Backend: b, Hub: p.hub, Metrics: p.metrics, Logger: p.log.Named("port"), Budget: p.budget, Peers: p.node, Memory: p.memory.Bytes})
	p.gateway.Store(gateway)
	p.grpc = grpcserver.NewServer(grpcserver.ServerConfig{
		Verifier: verifier, Metrics: p.metrics, Logger: p.log.Named("grpc"), MaxMessage: p.settings.MaxMessage, EndStreams: p.hub.Shutdown,
		Budget: p.budget, OutsideReason: p.node.Outside, WaitCaughtUp: p.node.CaughtUp, TLS: p.tlsConfig(tlsfiles.RequireCertificate, "h2"),
	})
	tickets := class.TicketConfig{URL: p.settings.BrowserURL, PortDomain: p.settings.portDomain, Keys: p.keys, Now: p.wallClock}
	rpc.New(rpc.Config{
		Backend: b, Hub: p.hub, Metrics: p.metrics, Logger: p.log.Named("rpc"), MaxMessage: p.settings.MaxMessage,
		Membership: p.node.Membership, Keys: p.keys, Tickets: tickets, Ports: gateway,
		Leading: p.node.Leading, ReportWaits: p.node.ReportWaits,
	}).Register(p.grpc)
	p.calls = classstats.NewRecorder(p.node, p.wallClock(), p.node.Wall, p.metrics.CountCall)
	operators := admin.New(admin.Config{
		Backend: b, Hub: p.hub, Leaver: p.node, Snapshots: p.node, GRPCAddress: p.settings.Broadcast, ServerURL: p.settings.ServerURL, Version: p.options.Version, Now: p.wallClock, Keys: p.keys,
		Explainer: explain.Explainer{}, LeaderSettles: p.node.Settles, Timeline: p.timeline, Nodes: p.node.QuickStatus, Logger: p.log.Named("admin"),
		Calls: p.calls, CountWatchers: p.node.CountWatchers, DescribePorts: gateway.Describe, IsInGossip: p.node.IsInWorkerGossip,
	})
	limpetv1.RegisterAdminServer(p.grpc, operators)
	p.grpc.RegisterHealth(p.node.Ready)
	p.ui = p.newDashboard(verifier)
	httpConfig := rest.Config{
		Budget: p.budget, Hub: p.hub, Tickets: tickets, Ports: gateway, Dashboard: p.ui, Explain: operators.Explain, Keys: p.keys, Membership: p.node.Membership, MaxMessage: p.settings.MaxMessage,
		Hosts: p.settings.HTTPHosts, ServerURL: p.settings.ServerURL, MetricsNames: metrics.VisibleNames(p.settings.MetricsNames), LastLines: p.logTail.Lines, Settings: func() []byte { return p.settings.Format(true) },
		Backend: b, Verifier: verifier, Metrics: p.metrics, Ready: p.node.Ready, Checks: p.node.Checks, Outside: p.node.Outside, CaughtUp: p.node.CaughtUp, Version: p.options.Version, Logger: p.log.Named("http"),
	}
	p.http, p.browser = netlimit.NewHTTP(rest.New(httpConfig), p.log.Named("http")), p.newBrowserPort(httpConfig)
	p.http.RegisterOnShutdown(p.ui.Stop) // otherwise, its open streams delay the shutdown
}

// bootstrapCommand returns the first command of a new cluster. It sets the cluster ID, the first tenant, the signing
// key for tokens and the initial settings.
func (p *program) bootstrapCommand() fsm.Command {
	tenant, key, err := p.firstTenantAndKey()
	if err != nil {
		p.fatal <- err
		return nil
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: tenant, TenantName: "default", ClusterId: uuid.NewString(),
		KeyId: key.GetId(), Key: key.GetPrivate(), PublicKey: key.GetPublic(),
		Settings: &limpetv1.Settings{
			SoftPatience: int64(p.settings.SoftPatience), DeliveryTimeout: int64(p.settings.DeliveryTimeout), CancelChildren: p.settings.CancelChildren,
			RetentionAge: int64(p.settings.MemoryAge), RetentionRuns: p.settings.MemoryRuns, MaxLiveRuns: p.settings.MaxLiveRuns, MaxLiveBytes: p.initialMaxLiveBytes(),
		},
	}}}
}

// firstTenantAndKey returns the ID of the first tenant, and the key that signs tokens. The development clusters of a user share
// both.
func (p *program) firstTenantAndKey() (tenant string, key *limpetv1.PutKey, err error) {
	if p.devClusterDir != "" {
		if shared, err := readDevKey(filepath.Join(p.devClusterDir, devKeyFileName)); err == nil {
			key, err = auth.EncryptKey(p.keys, &limpetv1.PutKey{Id: shared.ID, Private: shared.Private})
			return shared.Tenant, key, err
		}
	}
	key, err = auth.NewKey(p.keys)
	return uuid.NewString(), key, err
}

// initialMaxLiveBytes returns the initial value of the cluster setting max-live-bytes. If no value is configured, initialMaxLiveBytes
// chooses one for the memory of this node, and the leader later adjusts it to the node with the least memory.
func (p *program) initialMaxLiveBytes() int64 {
	if p.settings.MaxLiveBytes == 0 && p.memory.Bytes > 0 {
		return replicated.ForMemory(p.memory.Bytes)
	}
	return replicated.Chosen(p.settings.MaxLiveBytes)
}

// run opens the ports and serves until ctx is done or a fatal error occurs. It then stops the node without losing data:
// it ends the streams with the status Unavailable, transfers leadership, and closes the log.
func (p *program) run(ctx context.Context) error {
	ctx, endJobs := context.WithCancel(ctx)
	err := p.openPorts(ctx)
	if err == nil {
		p.log.Info("listening", "grpc", p.settings.GRPC, "http", p.settings.HTTP, "peer", p.settings.Peer, "gossip", p.settings.Gossip, "tls", p.certificate != nil)
		if p.browser != nil {
			p.log.Info("listening for browsers", "browser", p.settings.Browser, "url", p.settings.BrowserURL, "origins", p.settings.BrowserOrigins)
		}
		if p.certificate != nil {
			go p.certificate.Watch(ctx)
		}
		raiseTimerSlack()
		go gcpace.Run(ctx)
		conditionCtx, endConditions := p.conditionContext(ctx)
		defer endConditions()
		go conditions.Run(conditionCtx, p.node)
		go schedules.Run(ctx, p.node, time.Now, p.log.Named("schedules"))
		go p.metrics.CountStateChanges(ctx, p.node, p.node.Barrier, p.log.Named("state"))
		go (&tokenKeeper{Dir: p.settings.DataDir, Name: p.settings.Name, ServerURL: p.settings.ServerURL, GRPCAddress: p.settings.Broadcast, Node: p.node, Keys: p.keys, Wall: p.wallClock, Log: p.log}).Run(ctx)
		go p.reloadOnSIGHUP(ctx)
		go renewKeys(ctx, p.node, p.keys, p.log)
		go p.supervise(ctx)
		go p.timeline.Run(ctx, p.node)
		go p.calls.Run(ctx)
		if p.traces != nil {
			go p.traces.Run(ctx, p.node)
		}
		p.notifyManager(serviceReady)
		go p.runBackups(ctx)
		select {
		case <-ctx.Done():
		case err = <-p.fatal:
		}
	}
	endJobs() // otherwise, the jobs above would report errors of the stopping node
	if err != nil {
		p.log.Error("the node stops because of an error", "error", err)
	}
	stopped := p.stop()
	return errors.Join(err, stopped)
}

// openPorts opens the ports for callers, and serves them if all could be opened.
func (p *program) openPorts(ctx context.Context) error {
	type listenedPort struct {
		setting, address string
		serve            func(net.Listener) error
	}
	ports := []listenedPort{
		{"grpc", p.settings.GRPC, func(l net.Listener) error { return p.grpc.Serve(p.conns.Listener(l)) }},
		{"http", p.settings.HTTP, func(l net.Listener) error { return p.http.Serve(p.httpListener(p.conns.Listener(l))) }},
	}
	if p.browser != nil {
		ports = append(ports, listenedPort{"browser", p.settings.Browser, p.serveBrowsers})
	}
	var listeners []net.Listener
	for _, x := range ports {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", x.address)
		if err != nil {
			return portError(x.setting, x.address, err)
		}
		listeners = append(listeners, l)
	}
	for i, l := range listeners {
		go func() {
			if err := ports[i].serve(l); !errors.Is(err, http.ErrServerClosed) {
				p.reportFatal(err)
			}
		}()
	}
	return nil
}

// portError adds the name of the setting to an error about a port that can't be opened.
func portError(setting, addr string, err error) error {
	next := "use an address of this machine"
	if errors.Is(err, ErrAddressInUse) {
		next = "stop the program that uses the port, or choose another port"
	}
	return clusterapi.Mark(fmt.Errorf("--%s is %q: %w; %s", setting, addr, err, next), ErrPortUnavailable)
}

func (p *program) reportFatal(err error) {
	if err != nil {
		p.fatal <- err
	}
}

func (p *program) stop() error {
	p.log.Info("stopping; a second signal stops at once")
	p.notifyManager(serviceStopping)
	second := make(chan os.Signal, 1)
	time.AfterFunc(p.options.SignalCopyTime, func() { signal.Notify(second, os.Interrupt, syscall.SIGTERM) })
	const patience = 10 * time.Second
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	go func() {
		select {
		case <-second:
			os.Exit(1)
		case <-ctx.Done():
		}
	}()
	p.gateway.Load().Stop() // before gRPC, which would wait for the tunnels
	const calls = 3 * time.Second
	short, done := context.WithTimeout(ctx, calls)
	defer done()
	// gRPC closes its connections only after it has told each of them that the node stops. That can take minutes if they
	// have many unread calls.
	context.AfterFunc(short, p.conns.CloseAll)
	p.grpc.Stop(short)
	err := p.hub.Close(short)
	if !errors.Is(err, context.DeadlineExceeded) && err != nil {
		p.log.Warn("could not close all worker sessions", "error", err)
	}
	err = p.http.Shutdown(short)
	p.browser.stop(ctx)
	return errors.Join(err, p.closeNode(ctx))
}

// closeNode closes the node, but waits only until ctx is done. If the disk hangs, the node may never close.
func (p *program) closeNode(ctx context.Context) error {
	closed := make(chan error, 1)
	go func() { closed <- p.node.Close(ctx) }()
	select {
	case err := <-closed:
		return err
	case <-ctx.Done():
		return errors.New("the node did not stop in time")
	}
}

// budget is the processor time that all expensive work in the process shares.
type budget = cpubudget.Budget

func newBudget() *budget {
	return cpubudget.New(cpubudget.Config{Quota: cpubudget.Quota(os.DirFS("/"))})
}

// conditionContext returns a context for evaluating the conditions of waiting tasks, which can need much processor
// time. The budget treats all evaluations in such contexts as one caller. Call end after the evaluation.
func (p *program) conditionContext(ctx context.Context) (within context.Context, end func()) {
	return p.budget.BeginPatient(ctx, cpubudget.Caller{Tenant: "conditions"})
}

// The errors with which a node stops, besides those of the package cluster. The command chooses its exit code by them.
const (
	ErrSettings        = clusterapi.SentinelError("the settings are not valid")
	ErrKeyMismatch     = clusterapi.SentinelError("the cluster key differs from that of the other nodes")
	ErrClockNotSet     = clusterapi.SentinelError("the clock of this machine is wrong")
	ErrPortUnavailable = clusterapi.SentinelError("a port is not available")
)

// checkClock returns an error if the clock of this machine was never set, for example because its battery is empty.
// Tokens that such a node creates would have expired before anybody could use them.
func checkClock(now time.Time) error {
	if written := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC); now.Before(written) {
		return clusterapi.Mark(fmt.Errorf("the clock of this machine shows %s, which is before the release of this program; set the clock, for example with NTP, then start this node again",
			now.UTC().Format(time.DateTime)), ErrClockNotSet)
	}
	return nil
}
