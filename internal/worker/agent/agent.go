package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

// ErrFenced is returned by [Run] if another process with the same identity has replaced the worker. The agent does not
// restart its program, because the two processes would replace each other forever.
var ErrFenced = errors.New("another process with the same identity has replaced this worker: stop one of them, or give each its own identity and data directory")

// ErrTaken is returned by [Run] if another process already uses the worker's identity when the agent starts.
var ErrTaken = errors.New("another process uses this identity")

// Agent runs one program and forwards its calls to the cluster.
type Agent struct {
	cfg      Config
	dev      *DevMode // nil, except in `limpet dev`
	log      *slog.Logger
	dataDir  *dataDir
	nodes    *nodes.Set
	member   *member.Member
	proxy    *proxy
	addedEnv []string
	// isDrainIncomplete is true if the drain has cut off work, or has left keys unsaved.
	isDrainIncomplete bool
	// endpoint is the address of the agent's gRPC server, to which the program connects.
	endpoint      string
	terminal      *terminal
	reaper        reaper
	caughtSignals chan os.Signal
	// maxIdentityChecks is how many times the agent checks whether another process still uses its identity, before it
	// gives up. Tests use a smaller number than the default.
	maxIdentityChecks int
}

// Run runs the program and restarts it if necessary. It returns the exit code with which the agent should exit. It
// returns an error if the agent failed, or if the program could not be started.
func Run(ctx context.Context, cfg Config) (code int, err error) {
	if err := cfg.setDefaultsAndCheck(); err != nil {
		return 0, err
	}
	a := &Agent{cfg: cfg, log: cfg.Logger, dev: cfg.Dev, maxIdentityChecks: maxIdentityChecks}
	if a.dataDir, err = openDataDir(cfg.DataDir, cfg.Identity); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, a.dataDir.close()) }()
	if a.nodes, err = newNodeSet(cfg.Addrs, cfg.TLS); err != nil {
		return 0, err
	}
	defer a.nodes.Close()
	a.member, err = member.Start(ctx, member.Config{
		Nodes: a.nodes, Token: cfg.Token, Bind: cfg.GossipBind, Advertise: cfg.GossipAdvertise, Disabled: cfg.NoGossip,
		Version: cfg.Version, Logger: cfg.Logger,
	})
	if err != nil {
		return 0, err
	}
	defer a.member.Close()
	a.proxy = newProxy(a.nodes, a.dataDir, cfg.Token, a.member.Name, cfg.Logger)
	if a.dev != nil {
		a.proxy.onServing, a.proxy.attempts = a.dev.OnServing, newAttemptObserver(a.dev.OnAttempt)
	}
	stop, err := a.startLocalServers(ctx)
	if err != nil {
		return 0, err
	}
	defer stop()
	if stopped, err := a.claimIdentity(ctx); err != nil || stopped {
		return 0, err
	}
	a.log.Info("agent started", "identity", a.dataDir.identity, "endpoint", a.endpoint, "nodes", a.nodes.Addrs(), "gossip", a.member.Name() != "")
	return a.runWithRestarts(ctx)
}

func newNodeSet(addrs []string, config func() *tls.Config) (*nodes.Set, error) {
	const every, patience = 10 * time.Second, 3 * time.Second
	return nodes.New(addrs, tlsfiles.Credentials(config),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: every, Timeout: patience, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessage), grpc.MaxCallSendMsgSize(maxMessage)),
	)
}

// startLocalServers starts the local servers for gRPC and HTTP. It also sets the environment variables that make a program connect
// to them.
func (a *Agent) startLocalServers(ctx context.Context) (stop func(), err error) {
	var lc net.ListenConfig
	ln, err := lc.Listen(ctx, "tcp", a.cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen for the program on %q: %w", a.cfg.Listen, err)
	}
	host, _, _ := net.SplitHostPort(ln.Addr().String())
	web, err := lc.Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("listen for the program on %q: %w", host, err), ln.Close())
	}
	server := a.proxy.server()
	rest := restServer(a.member, a.cfg.Token, a.proxy.currentIncarnation, a.cfg.TLS, a.log)
	conns := netlimit.New(netlimit.Config{})             // limits connections, because every user of this machine can connect to the two servers
	go func() { _ = server.Serve(conns.Listener(ln)) }() // returns after Stop
	go func() { _ = rest.Serve(conns.Listener(web)) }()  // returns after Close
	a.endpoint = ln.Addr().String()
	kind := "1"
	if a.dev != nil {
		kind = "dev"
	}
	a.addedEnv = []string{
		"HATCHET_CLIENT_HOST_PORT=" + a.endpoint,
		"HATCHET_CLIENT_TLS_STRATEGY=none",
		"HATCHET_CLIENT_TOKEN=" + a.cfg.Token,
		"HATCHET_CLIENT_SERVER_URL=http://" + web.Addr().String(),
		"HATCHET_CLIENT_API_URL=http://" + web.Addr().String(),
		"LIMPET_ADDR=" + a.endpoint,
		"LIMPET_TOKEN=" + a.cfg.Token,
		"LIMPET_TLS=false",
		"LIMPET_IDENTITY=" + a.dataDir.identity,
		"LIMPET_AGENT=" + kind,
	}
	a.addedEnv = append(a.addedEnv, noProxyVariables(host)...)
	return func() {
		server.Stop()
		_ = rest.Close()
	}, nil
}

// noProxyVariables returns environment variables that exclude host from HTTP proxies, because a proxy can't reach the
// agent. Some libraries read only one of the two names.
func noProxyVariables(host string) []string {
	exempt := strings.Join(slices.DeleteFunc([]string{os.Getenv("no_proxy"), os.Getenv("NO_PROXY"), host}, func(s string) bool { return s == "" }), ",")
	return []string{"no_proxy=" + exempt, "NO_PROXY=" + exempt}
}

// environment returns the environment variables for the program. These are the agent's own variables, with those in
// addedEnv added or replaced.
func (a *Agent) environment() []string {
	ours := map[string]bool{}
	for _, e := range a.addedEnv {
		name, _, _ := strings.Cut(e, "=")
		ours[name] = true
	}
	inherited := os.Environ()
	if a.dev != nil {
		inherited = a.dev.Env
	}
	var out []string
	executable := a.cfg.Executable
	for _, e := range inherited {
		if name, value, _ := strings.Cut(e, "="); name == "LIMPET_BIN" {
			executable = cmp.Or(value, executable)
		} else if !ours[name] {
			out = append(out, e)
		}
	}
	if executable != "" {
		out = append(out, "LIMPET_BIN="+executable)
	}
	return append(out, a.addedEnv...)
}

// startProgram starts the program with a new incarnation, an ID with which the cluster distinguishes this start from
// earlier ones.
func (a *Agent) startProgram() (*process, error) {
	incarnation, generation := uuid.NewString(), a.dataDir.generation
	if a.cfg.State == StateMemory {
		generation = limpetv1.MemoryGenerationPrefix + uuid.NewString()
	}
	if err := a.dataDir.recordStart(incarnation); err != nil {
		return nil, err
	}
	a.proxy.recordStart(incarnation, generation)
	a.reaper.mu.Lock()
	defer a.reaper.mu.Unlock()
	defer a.terminal.prepareStart()()
	p, err := startProcess(&a.cfg, a.environment(), a.dev != nil)
	if err != nil {
		return nil, err
	}
	a.reaper.program = p.cmd.Process.Pid
	a.log.Info("started the program", "pid", p.cmd.Process.Pid, "incarnation", incarnation)
	return p, nil
}

// superviseProgram waits until the program ends, and returns true if the agent has stopped it. If ctx is done or a
// signal arrives, the agent drains the workers and then stops the program. If another process has replaced the program,
// the agent stops it without a drain.
func (a *Agent) superviseProgram(ctx context.Context, p *process) (stopped bool) {
	signalsHandled := make(chan struct{})
	go func() {
		defer close(signalsHandled)
		a.handleProgramSignals(p)
	}()
	defer func() { <-signalsHandled }()
	by := syscall.SIGTERM
	select {
	case <-p.ended:
		return false
	case <-a.proxy.fenced:
		a.log.Error("a newer process has replaced the program, stopping it")
	case <-ctx.Done():
		defer a.warnOfKeptKeys(ctx)
		a.drain(context.WithoutCancel(ctx), p)
	case s := <-a.cfg.Signals:
		a.log.Info("stopping; a second signal ends the wait for tasks", "signal", fmt.Sprint(s))
		defer a.warnOfKeptKeys(ctx)
		a.drain(ctx, p)
		if s, ok := s.(syscall.Signal); ok {
			by = s
		}
	}
	if a.dev != nil {
		a.dev.OnDrained()
	}
	p.stop(by, a.cfg.StopTimeout, a.cfg.Signals)
	return true
}
