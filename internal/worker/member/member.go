// Package member keeps the list of nodes of a worker process up to date, and makes the process a
// gossip member of the cluster.
//
// Gossip gives the nodes a second way to check whether the process lives. Decisions about leases
// are only made in the Raft log.
package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// refreshInterval is the time between requests for the list of nodes.
	refreshInterval = 20 * time.Second
	// retryInterval is the pause after a failed request.
	retryInterval = time.Second
	callTimeout   = 3 * time.Second
	// startTimeout limits how long Start waits for the first answer.
	startTimeout = 5 * time.Second
)

// Config configures a [Member].
type Config struct {
	// Nodes contains the nodes that the member calls. The member updates this set with the list
	// that the nodes return.
	Nodes *nodes.Set
	// Token is an API token with any role.
	Token string
	// Bind is the host:port to listen on. By default, it is a free port at the local address that
	// reaches the node. Advertise is the host:port for other members, if it differs from Bind.
	Bind, Advertise string
	// Disabled disables gossip. The list of nodes is still updated.
	Disabled bool
	// Version is the version of the program, which the process publishes in gossip.
	Version string
	Logger  *slog.Logger
	// Identity is the identity in gossip. By default, the member creates a new one.
	Identity *gossipnet.Identity
	// OnUpdate, if set, gets the gossip address and each answer of a node, for a later [Resume]. The first call comes
	// before any node learns the address.
	OnUpdate func(addr string, res *limpetv1.GetNodesResponse)
	// OnContact, if set, is called after each request for the list of nodes: with the reason if the node was
	// unreachable, and otherwise with nil.
	OnContact func(err error)
}

// Member keeps the list of nodes up to date and takes part in gossip. Call Leave or Close to stop
// its goroutine.
type Member struct {
	cfg    Config
	cancel context.CancelFunc
	done   chan struct{}

	mu           sync.Mutex
	gossip       *gossip
	lastResponse *limpetv1.GetNodesResponse
	// gossipDisabled is true if the server does not support gossip, or if gossip could not start.
	// This is logged once.
	gossipDisabled bool
	// tokenRejected is true if the last node rejected the token. Only refresh uses it.
	tokenRejected bool
}

// Cluster returns the latest response to GetNodes, or nil before the first one. The caller must not change it.
func (m *Member) Cluster() *limpetv1.GetNodesResponse {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lastResponse
}

// Start requests the list of nodes and joins their gossip. It waits up to 5 seconds for the first
// answer, and then continues in the background. It returns an error only if ctx ends. If the server
// does not support gossip, the member works without it.
func Start(ctx context.Context, cfg Config) (*Member, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	m := &Member{cfg: cfg, done: make(chan struct{})}
	first, stop := context.WithTimeout(ctx, startTimeout)
	defer stop()
	for !m.refresh(first) && first.Err() == nil {
		pause(first, retryInterval/10)
	}
	if err := ctx.Err(); err != nil {
		m.Close()
		return nil, fmt.Errorf("join the gossip of the cluster: %w", err)
	}
	run, cancel := context.WithCancel(context.WithoutCancel(ctx))
	m.cancel = cancel
	go m.run(run)
	return m, nil
}

// Name returns the name of the process in gossip, or "" without gossip.
func (m *Member) Name() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gossip == nil {
		return ""
	}
	return m.gossip.id.Name()
}

// Nodes returns the nodes from the last answer, or nil before the first answer.
func (m *Member) Nodes() []*limpetv1.MemberNode {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lastResponse.GetNodes()
}

// Leave tells the other members that the process is leaving, and stops gossip. It returns when this
// is done or ctx ends.
func (m *Member) Leave(ctx context.Context) error {
	m.stop()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gossip == nil {
		return nil
	}
	err := m.gossip.leave(ctx)
	m.gossip = nil
	return err
}

// Close stops gossip without telling the other members, as if the process had died.
func (m *Member) Close() {
	m.stop()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gossip != nil {
		_ = m.gossip.close()
		m.gossip = nil
	}
}

func (m *Member) stop() {
	if m.cancel != nil {
		m.cancel()
		<-m.done
	}
}

func (m *Member) run(ctx context.Context) {
	defer close(m.done)
	for ctx.Err() == nil {
		wait := refreshInterval
		if !m.refresh(ctx) {
			wait = retryInterval
		}
		pause(ctx, wait)
	}
}

func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

// refresh requests the list of nodes from the current node. It returns false if that failed.
func (m *Member) refresh(ctx context.Context) bool {
	conn, err := m.cfg.Nodes.Get()
	if err != nil {
		return false
	}
	call, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+m.cfg.Token), callTimeout)
	defer cancel()
	res, err := limpetv1.NewMemberClient(conn).GetNodes(call, &limpetv1.GetNodesRequest{})
	code := status.Code(err)
	isUnreachable := code == codes.Unavailable || code == codes.DeadlineExceeded
	if m.cfg.OnContact != nil && ctx.Err() == nil {
		var reason error
		if isUnreachable {
			reason = fmt.Errorf("%s: %s", conn.Addr, status.Convert(err).Message())
		}
		m.cfg.OnContact(reason)
	}
	switch {
	case err == nil:
		m.tokenRejected = false
	case code == codes.Unimplemented:
		m.disableGossip("the server does not support gossip for workers", nil)
		return true
	case ctx.Err() != nil:
		return false
	default:
		wasRejected := m.tokenRejected
		if m.tokenRejected = code == codes.Unauthenticated; m.tokenRejected && !wasRejected {
			m.cfg.Logger.Warn("the cluster rejected the token; restart with a valid token of this cluster", "node", conn.Addr, "error", err)
		}
		m.cfg.Logger.Debug("failed to get the list of nodes", "node", conn.Addr, "error", err)
		if isUnreachable {
			m.cfg.Nodes.MarkFailed(conn)
		}
		return false
	}
	m.setNodes(res)
	m.updateGossip(conn.Addr, res)
	return true
}

func (m *Member) setNodes(res *limpetv1.GetNodesResponse) {
	var addrs []string
	for _, n := range res.GetNodes() {
		if n.GetGrpc() != "" {
			addrs = append(addrs, n.GetGrpc())
		}
	}
	slices.Sort(addrs)
	m.cfg.Nodes.SetAddrs(addrs)
}

// updateGossip starts gossip if it is not running, updates its keys, and joins the nodes.
func (m *Member) updateGossip(node string, res *limpetv1.GetNodesResponse) {
	g := m.ensureGossip(node, res)
	if g == nil {
		return
	}
	if m.cfg.OnUpdate != nil {
		m.cfg.OnUpdate(g.addr, res)
	}
	if err := errors.Join(g.keys.Set(res.GetGossipKeys()), g.join(res.GetNodes())); err != nil {
		m.cfg.Logger.Debug("gossip", "error", err)
	}
}

// ensureGossip stores the answer of a node, and starts gossip if it is not running. It returns nil without gossip.
func (m *Member) ensureGossip(node string, res *limpetv1.GetNodesResponse) *gossip {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastResponse = res
	if m.cfg.Disabled || m.gossipDisabled || len(res.GetNodes()) == 0 {
		return nil
	}
	if m.gossip == nil {
		g, err := openGossip(&m.cfg, node, res)
		if err != nil {
			m.gossipDisabled = true
			m.cfg.Logger.Warn("failed to join gossip; if this process crashes, the cluster will notice it later", "error", err)
			return nil
		}
		m.gossip = g
	}
	return m.gossip
}

// disableGossip logs the reason once and disables gossip.
func (m *Member) disableGossip(text string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.gossipDisabled {
		m.gossipDisabled = true
		m.cfg.Logger.Debug(text, "error", err)
	}
}

// IsIdle reports whether a draining worker has no task, and no sticky key that it must still hand over. Runs that are
// pinned to it can still be unfinished.
func IsIdle(d *limpetv1.DrainInfo) bool {
	return d.GetKeys() == 0 && !slices.ContainsFunc(d.GetBlockers(), func(b *limpetv1.DrainBlocker) bool { return b.GetTaskRunId() != "" })
}

// HasRunningTask reports whether a draining worker has confirmed the start of a task that has not ended.
func HasRunningTask(d *limpetv1.DrainInfo) bool {
	return slices.ContainsFunc(d.GetBlockers(), func(b *limpetv1.DrainBlocker) bool { return b.GetTaskRunId() != "" && b.GetStatus() == "RUNNING" })
}

// WarnIdentityInUse logs a warning if another process uses the identity with which a worker is
// about to register. The registration then waits until that process has ended. The argument fix
// says how to choose another identity. If conn does not send the API token, ctx must contain it.
func WarnIdentityInUse(ctx context.Context, conn grpc.ClientConnInterface, log *slog.Logger, identity, fix string) {
	const timeout = time.Second // short, because the worker can't register before this call has returned
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	got, err := limpetv1.NewMemberClient(conn).GetPlace(ctx, &limpetv1.GetPlaceRequest{Identity: identity})
	if err != nil || !got.GetHeld() {
		return // no warning is needed: the identity is free, or the registration will return the same error
	}
	log.Warn("waiting to register: another process uses the identity of this worker. Stop that process, or "+fix,
		"identity", identity, "worker", got.GetWorkerId(), "name", got.GetWorkerName(), "lease", got.GetLease(), "since", time.Duration(got.GetLeaseSeconds())*time.Second, "connected_to", got.GetNode())
}
