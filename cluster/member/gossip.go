package member

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/workergossip"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	nodeRingLabel = "limpet-nodes"
	minJoinPause  = 200 * time.Millisecond
	maxJoinPause  = 5 * time.Second
	// rejoinInterval is how often a node contacts the configured seeds that aren't members according to gossip. After a
	// long partition, both sides have forgotten each other, and nothing else would bring them together.
	rejoinInterval      = 15 * time.Second
	gossipUpdateTimeout = 500 * time.Millisecond
)

// gossip runs the two gossip rings of a node on one port. One ring connects the nodes, with a key that workers don't
// have. The other one connects nodes and workers.
type gossip struct {
	port       *gossipnet.Port
	memberList *memberlist.Memberlist
	nodeRing   *gossipnet.Ring // the transport of memberList
	table      *memberTable
	workerRing *workergossip.Ring
	addr       string
	seeds      []string
	log        hclog.Logger

	// updateLock is a lock for updates of this node's gossip record, which memberlist reads and writes without a lock.
	// It is a channel because the simulated clock of tests can advance while a goroutine waits for a channel, but not
	// for a mutex.
	updateLock chan struct{}
	// stopLock is a lock for leave and close, which must not run at the same time. It guards stopped.
	stopLock chan struct{}
	stopped  bool

	oldestPeerLevel int
	olderNodeAddr   atomic.Pointer[string] // the gossip address of a node that answers only in the ring of workers, or nil

	mu          sync.Mutex
	meta        *limpetv1.GossipMeta
	startNumber int64 // identifies this start of the node, so that others can ignore its earlier messages; increases with each start
	wallClock   func() time.Time
	// serverAddrs returns the peer addresses of the other servers. It may be nil.
	serverAddrs func() []string
}

// GossipConfig configures the gossip of a node.
type GossipConfig struct {
	// Listen is the address to listen on, as host:port. Advertise is the address for other nodes, or "" if it is the
	// same.
	Listen, Advertise string
	// Join lists gossip addresses of other nodes, as host:port. The node tries them until it stops.
	Join []string
	// Transport returns the transport for memberlist. If it returns nil, the node uses TCP and UDP.
	Transport func() (memberlist.Transport, error)
	Keys      *Keys
	// Meta has the addresses and the version of the node. Open fills in the other fields.
	Meta *limpetv1.GossipMeta
	// Wall returns the wall-clock time, which orders the starts of this node.
	Wall func() time.Time
	// OldestPeerLevel is the level that another node must support to work with this one. Refuse gets each node that gossip
	// names, with the reason to refuse its connections, or with nil. It must not block, and may be nil.
	OldestPeerLevel int
	Refuse          func(name string, reason error)
	Log             hclog.Logger
}

// openGossip starts to listen for gossip. It doesn't contact other nodes yet.
func openGossip(ctx context.Context, name string, cfg GossipConfig) (*gossip, error) {
	g := &gossip{seeds: cfg.Join, log: cfg.Log, meta: cfg.Meta, wallClock: cfg.Wall, updateLock: make(chan struct{}, 1), stopLock: make(chan struct{}, 1)}
	g.table = newTable(name, cfg.Keys, func(text string) { cfg.Log.Error(text) })
	g.oldestPeerLevel, g.table.onMember = cfg.OldestPeerLevel, func(m Member) { g.refuseIfOlder(m, cfg.Refuse) }
	g.startNumber = g.table.newStartNumber(g.wallClock())
	g.table.setCluster(cfg.Meta.GetClusterId())
	if err := checkAddresses(cfg.Meta); err != nil {
		return nil, err
	}
	mc := newMemberlistConfig()
	mc.Name = name
	mc.Delegate, mc.Events, mc.Alive, mc.Conflict, mc.Merge = g, g.table, g.table, g.table, g.table
	mc.Logger = cfg.Log.StandardLogger(&hclog.StandardLoggerOptions{InferLevels: true})
	if err := setGossipAddresses(ctx, cfg, mc); err != nil {
		return nil, err
	}
	inner, err := cfg.Transport()
	if inner == nil && err == nil {
		inner, err = gossipnet.Listen(mc.BindAddr, mc.BindPort, mc.Logger)
	}
	if err != nil {
		return nil, fmt.Errorf("start gossip on %q: %w", cfg.Listen, err)
	}
	g.port = gossipnet.Share(inner, func(from, why string) {
		cfg.Log.Warn("refused gossip message; if it is from a node or worker, check its cluster key", "from", from, "reason", why)
	})
	if err = g.open(cfg.Keys, mc); err != nil {
		return nil, errors.Join(fmt.Errorf("start gossip on %q: %w", cfg.Listen, err), g.close())
	}
	return g, nil
}

// clusterIDSize is the length of a cluster's id, a UUID.
const clusterIDSize = 36

const errTooLong = clusterapi.SentinelError("too long for gossip")

// checkAddresses returns an error if the addresses of a node are too long for gossip. It counts all metadata that the
// node may ever publish, so a node that could start once can always start again.
func checkAddresses(meta *limpetv1.GossipMeta) error {
	full := proto.CloneOf(meta)
	full.Version = "" // the version doesn't count, because encodeMeta shortens it if necessary
	full.HasState, full.Leaving, full.LeftBehind = true, true, true
	if len(full.GetClusterId()) < clusterIDSize {
		full.ClusterId = strings.Repeat("x", clusterIDSize)
	}
	over := proto.Size(full) + gossipnet.NodeProofSize - memberlist.MetaMaxSize
	if over <= 0 {
		return nil
	}
	return fmt.Errorf("the addresses of this node are %d bytes %w; use shorter addresses instead of %q (peers), %q (gRPC) and %q (HTTP)",
		over, errTooLong, meta.GetPeerAddr(), meta.GetGrpcAddr(), meta.GetHttpAddr())
}

// encodeMeta encodes the metadata that a node publishes. Memberlist panics if the metadata is too long, so encodeMeta
// shortens the version, which is only for display.
func encodeMeta(meta *limpetv1.GossipMeta) ([]byte, error) {
	if over := proto.Size(meta) + gossipnet.NodeProofSize - memberlist.MetaMaxSize; over > 0 {
		meta = proto.CloneOf(meta)
		v := meta.GetVersion()
		meta.Version = strings.ToValidUTF8(v[:max(0, len(v)-over)], "")
	}
	return proto.Marshal(meta)
}

// open starts both gossip rings on the shared port: the ring of the nodes, and the ring of nodes and workers.
func (g *gossip) open(keys *Keys, mc *memberlist.Config) error {
	ring, err := keys.ringKeys(purposeNodeRing)
	if err != nil {
		return err
	}
	if g.addr, err = g.port.Ring(nodeRingLabel, ring, mc); err != nil {
		return err
	}
	g.nodeRing, _ = mc.Transport.(*gossipnet.Ring)
	if g.memberList, err = memberlist.Create(mc); err != nil {
		return err
	}
	if ring, err = keys.ringKeys(purposeWorkerRing); err != nil {
		return err
	}
	wc := newMemberlistConfig()
	wc.AdvertiseAddr, wc.AdvertisePort = mc.AdvertiseAddr, mc.AdvertisePort
	// Anyone with a worker's token can make memberlist write log lines. So these lines get the lowest log level.
	wc.Logger = g.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Trace})
	g.workerRing, err = workergossip.Open(g.port, ring, wc, g.meta.GetVersion())
	return err
}

// newMemberlistConfig returns a memberlist configuration that finds a dead node within one to two seconds on a LAN. A
// failed probe takes up to 0.4 s, and the suspicion ends after 1.2 s if a second node confirms it.
func newMemberlistConfig() *memberlist.Config {
	mc := memberlist.DefaultLANConfig()
	mc.ProbeInterval, mc.ProbeTimeout = 400*time.Millisecond, 200*time.Millisecond
	mc.SuspicionMult, mc.SuspicionMaxTimeoutMult = 3, 2
	mc.GossipInterval, mc.GossipNodes = 100*time.Millisecond, 3
	mc.PushPullInterval = 10 * time.Second
	mc.TCPTimeout = 2 * time.Second
	mc.GossipVerifyIncoming, mc.GossipVerifyOutgoing = true, true
	// A restarted node can use its name again immediately, even at another address.
	mc.DeadNodeReclaimTime = time.Millisecond
	return mc
}

// setGossipAddresses sets the listen and advertised addresses in mc. It resolves host names, because memberlist accepts
// only IP addresses.
func setGossipAddresses(ctx context.Context, cfg GossipConfig, mc *memberlist.Config) error {
	host, port, err := splitPort(cfg.Listen)
	if err != nil {
		return err
	}
	mc.BindAddr, mc.BindPort = host, port
	if host == "" {
		mc.BindAddr = "0.0.0.0"
	}
	if host, err = resolveHost(ctx, mc.BindAddr); err != nil {
		return err
	}
	mc.BindAddr, mc.AdvertisePort = host, port
	if cfg.Advertise == "" {
		return nil
	}
	if host, port, err = splitPort(cfg.Advertise); err != nil {
		return err
	}
	mc.AdvertiseAddr, err = resolveHost(ctx, host)
	mc.AdvertisePort = port
	return err
}

func splitPort(addr string) (string, int, error) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, fmt.Errorf("address %q: %w", addr, err)
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("read the port of address %q: %w", addr, err)
	}
	return host, int(port), nil
}

func resolveHost(ctx context.Context, host string) (string, error) {
	if net.ParseIP(host) != nil {
		return host, nil
	}
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
	if err != nil {
		return "", fmt.Errorf("resolve gossip address %q: %w", host, err)
	}
	slices.SortStableFunc(ips, func(a, b net.IP) int { return len(b.To4()) - len(a.To4()) }) // IPv4 first
	return ips[0].String(), nil
}

// join contacts missing seeds and servers until ctx ends: frequently until another node is found, and rarely after
// that.
func (g *gossip) join(ctx context.Context) {
	pause := minJoinPause
	var throttle logThrottle
	for {
		missing := append(g.missingSeeds(), g.missingServerAddrs()...)
		if len(missing) > 0 {
			_, err := g.memberList.Join(missing)
			if err == nil {
				g.olderNodeAddr.Store(nil)
			} else if ctx.Err() == nil {
				g.findOlderReleases(missing)
			}
			switch older := g.olderRelease(); {
			case err == nil:
				pause = rejoinInterval
			case older != "":
				if throttle.shouldLog(time.Now()) {
					g.log.Error(older)
				}
				pause = min(maxJoinPause, 2*pause)
			case len(g.table.aliveMembers()) > 1:
				pause = rejoinInterval
				g.log.Debug("some nodes in join do not answer", "seeds", missing, "error", err)
			default:
				if throttle.shouldLog(time.Now()) {
					g.log.Warn("no other node answers yet: start the other nodes, and check `join` and the cluster key", "seeds", missing, "error", formatErrorsInOneLine(err))
				}
				pause = min(maxJoinPause, 2*pause)
			}
		}
		if len(g.table.aliveMembers()) > 1 {
			pause = rejoinInterval
		} else {
			pause = min(pause, maxJoinPause)
		}
		select {
		case <-ctx.Done():
			return
		case <-g.table.laterStartSeen:
			g.mu.Lock()
			g.startNumber = g.table.newStartNumber(g.wallClock())
			g.mu.Unlock()
			g.announce()
		case <-time.After(pause/2 + rand.N(pause/2+1)): //nolint:gosec // a random pause needs no secure source
		}
	}
}

// logThrottle limits how often a continuing problem is logged. The pause starts at 5 seconds and doubles up to 5
// minutes.
type logThrottle struct {
	nextLog time.Time
	pause   time.Duration
}

// shouldLog reports whether to log the problem now. If so, it starts the next pause.
func (c *logThrottle) shouldLog(now time.Time) bool {
	const first, longest = 5 * time.Second, 5 * time.Minute
	if now.Before(c.nextLog) {
		return false
	}
	c.pause = min(longest, max(first, 2*c.pause))
	c.nextLog = now.Add(c.pause)
	return true
}

// formatErrorsInOneLine joins the errors of a memberlist call into one line. Memberlist's own text has several lines.
func formatErrorsInOneLine(err error) string {
	all, ok := err.(interface{ WrappedErrors() []error })
	if !ok {
		return err.Error()
	}
	texts := make([]string, 0, len(all.WrappedErrors()))
	for _, e := range all.WrappedErrors() {
		texts = append(texts, e.Error())
	}
	return strings.Join(texts, "; ")
}

// missingServerAddrs returns possible gossip addresses of Raft servers that aren't alive in gossip. It combines their
// hosts with this node's gossip port. All seeds may have moved since the node started, and then only these addresses
// can reconnect the node with the others.
func (g *gossip) missingServerAddrs() (out []string) {
	_, port, err := net.SplitHostPort(g.addr)
	if err != nil || g.serverAddrs == nil {
		return nil
	}
	known := map[string]bool{g.addr: true}
	for _, m := range g.table.aliveMembers() {
		known[m.Addr] = true
	}
	for _, peer := range g.serverAddrs() {
		host, _, err := net.SplitHostPort(peer)
		if at := net.JoinHostPort(host, port); err == nil && !known[at] {
			known[at] = true
			out = append(out, at)
		}
	}
	return out
}

// missingSeeds returns the seeds that aren't the address of a living member. Members have IP addresses, so seeds with a
// host name are always included.
func (g *gossip) missingSeeds() []string {
	known := map[string]bool{g.addr: true}
	for _, m := range g.table.aliveMembers() {
		known[m.Addr] = true
	}
	return slices.DeleteFunc(slices.Clone(g.seeds), func(s string) bool { return known[s] })
}

// publish changes this node's metadata and announces the change. It doesn't wait until all other nodes have received
// it.
func (g *gossip) publish(change func(*limpetv1.GossipMeta)) {
	g.mu.Lock()
	before := proto.CloneOf(g.meta)
	change(g.meta)
	same := proto.Equal(before, g.meta)
	g.mu.Unlock()
	if !same {
		g.announce()
	}
}

// announce sends this node's metadata to the other members again.
func (g *gossip) announce() {
	g.updateLock <- struct{}{}
	defer func() { <-g.updateLock }()
	if err := g.memberList.UpdateNode(gossipUpdateTimeout); err != nil {
		g.log.Debug("failed to publish changes in gossip", "error", err) // the next periodic synchronization repeats the update
	}
}

// pingNewWorkers pings each worker that joins, until ctx ends. This shows whether the node can reach the worker at all.
func (g *gossip) pingNewWorkers(ctx context.Context) { g.workerRing.PingNew(ctx) }

// joinWorkerRing connects this node with the other nodes in the ring of workers, until ctx ends.
func (g *gossip) joinWorkerRing(ctx context.Context) {
	g.workerRing.Join(ctx, func() []string {
		var addrs []string
		for _, m := range g.table.aliveMembers() {
			addrs = append(addrs, m.Addr)
		}
		return addrs
	})
}

// ownMeta returns a copy of the metadata that this node publishes.
func (g *gossip) ownMeta() *limpetv1.GossipMeta {
	g.mu.Lock()
	defer g.mu.Unlock()
	return proto.CloneOf(g.meta)
}

// leave informs the other nodes that this node has left. After close it does nothing, because memberlist would panic.
func (g *gossip) leave(timeout time.Duration) error {
	g.stopLock <- struct{}{}
	defer func() { <-g.stopLock }()
	if g.stopped {
		return nil
	}
	return g.memberList.Leave(timeout)
}

// close stops gossip without telling the other nodes. If leave is running, close waits for it.
func (g *gossip) close() (err error) {
	g.stopLock <- struct{}{}
	defer func() { <-g.stopLock }()
	g.stopped = true
	if g.memberList != nil {
		err = g.memberList.Shutdown()
	}
	if g.workerRing != nil {
		err = errors.Join(err, g.workerRing.Close())
	}
	return errors.Join(err, g.port.Close())
}

// NodeMeta implements memberlist.Delegate. It returns the node's metadata with a proof of the cluster key.
func (g *gossip) NodeMeta(int) []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	b, err := encodeMeta(g.meta)
	if err != nil {
		return nil
	}
	return gossipnet.SignNode(g.table.keys.derivedKeys(purposeProofs)[0], g.table.self, g.addr, g.startNumber, b)
}

// NotifyMsg implements memberlist.Delegate. Nodes don't send such messages.
func (*gossip) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (*gossip) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (*gossip) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (*gossip) MergeRemoteState([]byte, bool) {}
