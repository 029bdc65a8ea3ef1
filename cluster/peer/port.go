// Package peer connects the nodes of a cluster. It verifies the identity of both nodes of a connection, and exchanges
// frames between them. Other packages decide what the frames mean.
package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

// acceptPause is how long the port waits after an error of the listener before it accepts connections again.
const acceptPause = 50 * time.Millisecond

// Config contains the settings of a [Port].
type Config struct {
	// Name is the name of this node. Keys are the cluster keys that it accepts from other nodes. It proves its own
	// identity with the first one.
	Name string
	Keys [][]byte
	// Listener accepts connections of other nodes.
	Listener net.Listener
	// Advertise is the address at which other nodes reach this node. If it is empty, the address of Listener is used.
	Advertise string
	Dial      func(ctx context.Context, addr string) (net.Conn, error)
	// Serve handles a connection that another node opened for frames, and must close it. from is the verified name of
	// that node.
	Serve func(conn net.Conn, from string)
	// ServeValues is like Serve, for a connection from [Port.DialValues] of a node of the same cluster.
	ServeValues func(conn net.Conn, from string)
	// ServeRepair is like ServeValues, for a connection from [Port.DialRepair].
	ServeRepair func(conn net.Conn, from string)
	// ServeRelay is like ServeValues, for a connection from [Port.DialRelay].
	ServeRelay func(conn net.Conn, from string)
	Log        hclog.Logger
}

// Port accepts and opens all connections between this node and others, except those for gossip. Both ends prove their
// names and the cluster key by mutual TLS. The TLS application protocol determines whether a connection is used by Raft,
// or carries frames, stored values or relayed requests. Port implements raft.StreamLayer.
type Port struct {
	cfg        Config
	identity   atomic.Pointer[identity]
	clusterTag atomic.Pointer[string] // tag of this node's cluster, see clusterTag; empty if the node has none yet
	refusals   sync.Map               // node name -> error; see Refuse

	raftConns chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
	wg        sync.WaitGroup

	mu        sync.Mutex
	openConns map[*trackedConn]struct{} // all accepted and dialed connections; nil after Shutdown
	// Accepted connections whose handshake has not finished. If there are too many, an old one is closed. A real node
	// needs only some milliseconds, so silent strangers cannot keep it out.
	handshakes    netlimit.ConnsByOrigin[netip.Prefix, *trackedConn]
	maxHandshakes int

	raftDialContext context.Context //nolint:containedctx // used for Raft's connections, because Raft provides no context; it ends with EndRaft
	endRaftDials    context.CancelFunc
}

// New creates a port. The caller must call Run to accept connections, and Shutdown to release its resources.
func New(cfg Config) (*Port, error) {
	if cfg.Advertise == "" {
		cfg.Advertise = cfg.Listener.Addr().String()
	}
	p := &Port{cfg: cfg, raftConns: make(chan net.Conn), closed: make(chan struct{}), openConns: map[*trackedConn]struct{}{}, maxHandshakes: netlimit.DivideDescriptors().Peers}
	if err := p.SetKeys(cfg.Keys); err != nil {
		return nil, err
	}
	p.SetCluster("")
	p.raftDialContext, p.endRaftDials = context.WithCancel(context.Background())
	return p, nil
}

// SetKeys changes the cluster keys. It closes the connections that other nodes have opened with a key that is no longer
// accepted. Nodes with a valid key open new ones.
func (p *Port) SetKeys(keys [][]byte) error {
	id, err := newIdentity(p.cfg.Name, keys)
	if err != nil {
		return err
	}
	p.identity.Store(id)
	p.closeConnsIf(func(c *trackedConn) bool { return !id.acceptsCertificate(c.certificate.Load()) })
	return nil
}

// SetCluster sets the id of this node's cluster, and closes Raft connections from other clusters. Nodes that were left
// behind by a recovery may return with a quorum and a higher term, and still have this node in their configuration.
// Nodes that don't know their cluster yet are accepted.
func (p *Port) SetCluster(id string) {
	tag := clusterTag(id)
	if before := p.clusterTag.Swap(&tag); before == nil || *before != tag {
		p.closeConnsIf(p.isOtherCluster)
	}
}

// isOtherCluster reports whether Raft of another cluster has opened the connection.
func (p *Port) isOtherCluster(c *trackedConn) bool {
	its, ours := c.clusterTag.Load(), *p.clusterTag.Load()
	return its != nil && *its != "" && ours != "" && *its != ours
}

// Refuse closes all connections to and from the named node, and allows no new ones. Dials then return reason. If reason
// is nil, the node may connect again. Refuse doesn't block.
func (p *Port) Refuse(name string, reason error) {
	if reason == nil {
		p.refusals.Delete(name)
		return
	}
	p.refusals.Store(name, reason)
	p.closeConnsIf(func(c *trackedConn) bool {
		other := c.nodeName.Load()
		return other != nil && *other == name
	})
}

// admit closes a connection and returns an error if the node at its other end is refused. It records the name first, so
// that a concurrent call of Refuse can't miss the connection.
func (p *Port) admit(conn *trackedConn, name string) error {
	conn.nodeName.Store(&name)
	stored, _ := p.refusals.Load(name)
	reason, isRefused := stored.(error)
	if isRefused {
		_ = conn.Close()
	}
	return reason
}

// Run accepts connections until the port is shut down.
func (p *Port) Run() {
	for {
		conn, err := p.cfg.Listener.Accept()
		if err != nil {
			select {
			case <-p.closed:
				return
			case <-time.After(acceptPause):
				p.cfg.Log.Warn("accept a peer connection", "error", err)
				continue
			}
		}
		t := p.trackConn(conn, false)
		if t == nil {
			continue
		}
		end := p.registerHandshake(t)
		if !p.registerHandler() {
			end()
			continue // Shutdown closes the connection
		}
		go func() {
			defer p.wg.Done()
			p.handleAccepted(t, end)
		}()
	}
}

// registerHandler registers a goroutine that handles a connection, so that Shutdown waits for it. It returns false
// after Shutdown was called.
func (p *Port) registerHandler() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.openConns == nil {
		return false
	}
	p.wg.Add(1)
	return true
}

// handleAccepted performs the handshake of an accepted connection, and then passes it to Raft or to Config.Serve. It
// calls end after the handshake.
func (p *Port) handleAccepted(conn *trackedConn, end func()) {
	s, err := handshakeAsListener(conn.Conn, p.identity.Load())
	end()
	if err != nil {
		_ = conn.Close()
		p.logRefusal(conn.RemoteAddr(), err)
		return
	}
	conn.Conn = s
	certificate := s.ConnectionState().PeerCertificates[0].Raw
	conn.certificate.Store(&certificate)
	if !p.identity.Load().acceptsCertificate(&certificate) { // the keys may have changed during the handshake
		_ = conn.Close()
		return
	}
	if err := p.admit(conn, s.name); err != nil {
		p.logRefusal(conn.RemoteAddr(), err)
		return
	}
	if s.purpose() == framesProtocol {
		p.cfg.Serve(conn, s.name)
		return
	}
	conn.clusterTag.Store(&s.clusterTag)
	if p.isOtherCluster(conn) {
		_ = conn.Close()
		p.logRefusal(conn.RemoteAddr(), fmt.Errorf("node %q, for Raft: %w", s.name, errOtherCluster))
		return
	}
	switch s.purpose() {
	case valuesProtocol:
		p.cfg.ServeValues(conn, s.name)
		return
	case repairProtocol:
		p.cfg.ServeRepair(conn, s.name)
		return
	case relayProtocol:
		p.cfg.ServeRelay(conn, s.name)
		return
	}
	if !p.markAsRaftConn(conn) {
		_ = conn.Close()
		return
	}
	select {
	case p.raftConns <- conn:
	case <-p.closed:
		_ = conn.Close()
	}
}

// registerHandshake registers a handshake until end is called. If there are too many handshakes, it closes the
// connection of another one.
func (p *Port) registerHandshake(conn *trackedConn) (end func()) {
	from := netlimit.Site(conn.RemoteAddr())
	p.mu.Lock()
	out, removed := p.handshakes.MakeRoom(p.maxHandshakes)
	p.handshakes.Add(from, conn)
	p.mu.Unlock()
	if removed {
		_ = out.closeConn()
	}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.handshakes.Remove(from, conn)
	}
}

// logRefusal logs why a connection was refused.
func (p *Port) logRefusal(from net.Addr, err error) {
	if !errors.Is(err, ErrWrongKey) && !errors.Is(err, errRefused) && !errors.Is(err, errOtherCluster) && !errors.Is(err, errOlderRelease) {
		p.cfg.Log.Debug("failed handshake of peer connection", "from", from, "error", err)
		return
	}
	p.cfg.Log.Warn("refused peer connection", "from", from, "error", err)
}

// trackConn registers an open connection, so that Shutdown can close it. own is true if this node's Raft opened the
// connection. After Shutdown, and for Raft's connections after EndRaft, trackConn closes the connection and returns
// nil.
func (p *Port) trackConn(conn net.Conn, own bool) *trackedConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	isShutDown, isDialOfEndedRaft := p.openConns == nil, own && p.raftDialContext.Err() != nil
	if isShutDown || isDialOfEndedRaft {
		_ = conn.Close()
		return nil
	}
	t := &trackedConn{Conn: conn, closeConn: conn.Close, port: p, dialedByRaft: own}
	p.openConns[t] = struct{}{}
	return t
}

// markAsRaftConn marks an accepted connection as one of Raft's. It returns false after EndRaft.
func (p *Port) markAsRaftConn(conn *trackedConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.raftDialContext.Err() != nil {
		return false
	}
	conn.recordData()
	return true
}

// closeSilentRaftConns closes the accepted Raft connections on which nothing has arrived since the given time. The
// other nodes open new ones if necessary.
func (p *Port) closeSilentRaftConns(since time.Time) {
	p.closeConnsIf(func(c *trackedConn) bool { return c.isSilentSince(since) })
}

// EndRaft closes all connections of Raft and prevents new ones. Raft may be reading or sending a snapshot, which it
// doesn't interrupt by itself.
func (p *Port) EndRaft() {
	p.endRaftDials()
	p.closeConnsIf(func(c *trackedConn) bool { return c.dialedByRaft || c.lastData.Load() != nil })
}

// closeConnsIf closes the connections for which match returns true.
func (p *Port) closeConnsIf(match func(*trackedConn) bool) {
	p.mu.Lock()
	var closing []*trackedConn
	for c := range p.openConns {
		if match(c) {
			closing = append(closing, c)
		}
	}
	p.mu.Unlock()
	for _, c := range closing {
		_ = c.Close()
	}
}

// Shutdown closes the port and all its connections, and waits until their handlers have returned.
func (p *Port) Shutdown() {
	_ = p.Close()
	_ = p.cfg.Listener.Close()
	p.endRaftDials()
	p.mu.Lock()
	open := p.openConns
	p.openConns = nil
	p.mu.Unlock()
	for conn := range open {
		_ = conn.Close()
	}
	p.wg.Wait()
}

// dial connects to a node and checks the node's name. If a step of the connection or of the handshake takes longer than
// silence, dial returns an error.
func (p *Port) dial(ctx context.Context, name, addr, purpose string, silence time.Duration) (net.Conn, error) {
	connecting, cancel := context.WithTimeout(ctx, silence)
	defer cancel()
	conn, err := p.cfg.Dial(connecting, addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel = context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	s, err := handshakeAsDialer(ctx, conn, p.identity.Load().dialerConfig(name, purpose, *p.clusterTag.Load()), min(silence, handshakeTimeout))
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	t := p.trackConn(conn, purpose == raftProtocol)
	if t == nil {
		return nil, net.ErrClosed
	}
	t.Conn = s
	if err := p.admit(t, name); err != nil {
		return nil, err
	}
	p.closeConnsToEarlierProcess(t, peerProcess{endpoint{name, addr}, string(s.ConnectionState().PeerCertificates[0].Raw)})
	return t, nil
}

// peerProcess identifies one process of another node. A process creates a certificate when it starts, and a new one
// when its keys change.
type peerProcess struct {
	endpoint

	certificate string
}

// closeConnsToEarlierProcess records that conn leads to now, a process of another node. Then it closes the connections
// to earlier processes of that node at the same address. If a machine loses its power, it doesn't close its
// connections, and the operating system of this node may need minutes to notice.
func (p *Port) closeConnsToEarlierProcess(conn *trackedConn, now peerProcess) {
	conn.remoteProcess.Store(&now)
	p.closeConnsIf(func(c *trackedConn) bool {
		to := c.remoteProcess.Load()
		return to != nil && to.endpoint == now.endpoint && to.certificate != now.certificate
	})
}

// Target returns the address that [Port.Dial] needs for a server. Raft knows only addresses, but Dial also needs the
// name.
func Target(name raft.ServerID, addr raft.ServerAddress) raft.ServerAddress {
	return raft.ServerAddress(string(name) + "@" + string(addr))
}

// Dial implements raft.StreamLayer. The address must come from [Target].
func (p *Port) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if timeout <= 0 {
		timeout = handshakeTimeout
	}
	return p.dialTarget(p.raftDialContext, target, raftProtocol, timeout)
}

// DialValues opens a connection for a transfer of stored values, so that the transfer delays no other messages. The address
// must come from [Target].
func (p *Port) DialValues(ctx context.Context, target raft.ServerAddress) (net.Conn, error) {
	return p.dialTarget(ctx, target, valuesProtocol, handshakeTimeout)
}

// DialRepair is like DialValues, for a transfer in the other direction: this node asks for the other node's values.
func (p *Port) DialRepair(ctx context.Context, target raft.ServerAddress) (net.Conn, error) {
	return p.dialTarget(ctx, target, repairProtocol, handshakeTimeout)
}

// DialRelay is like DialValues, for the bytes of requests that the other node passes on to the ports of instances.
func (p *Port) DialRelay(ctx context.Context, target raft.ServerAddress) (net.Conn, error) {
	return p.dialTarget(ctx, target, relayProtocol, handshakeTimeout)
}

func (p *Port) dialTarget(ctx context.Context, target raft.ServerAddress, purpose string, silence time.Duration) (net.Conn, error) {
	name, addr, ok := strings.Cut(string(target), "@")
	if !ok {
		return nil, fmt.Errorf("%q does not name a node", target)
	}
	return p.dial(ctx, name, addr, purpose, silence)
}

// Accept implements net.Listener for Raft.
func (p *Port) Accept() (net.Conn, error) {
	select {
	case conn := <-p.raftConns:
		return conn, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener for Raft. Connections for frames stay open until Shutdown.
func (p *Port) Close() error {
	p.closeOnce.Do(func() { close(p.closed) })
	return nil
}

// Addr implements net.Listener. It returns the advertised address.
func (p *Port) Addr() net.Addr { return advertisedAddr(p.cfg.Advertise) }

// advertisedAddr is an address of the form host:port, in which the host may be a DNS name.
type advertisedAddr string

// Network implements net.Addr.
func (advertisedAddr) Network() string { return "tcp" }

// String implements net.Addr.
func (a advertisedAddr) String() string { return string(a) }

// trackedConn is a connection that is registered at its port until it is closed.
type trackedConn struct {
	net.Conn                   // replaced by the secureConn after the handshake
	closeConn     func() error // closes the original connection; never changes, because the port may call it at any time
	port          *Port
	lastData      atomic.Pointer[time.Time]   // when data for Raft last arrived; nil if the connection isn't used by Raft
	dialedByRaft  bool                        // whether this node's Raft opened the connection
	clusterTag    atomic.Pointer[string]      // tag of the cluster of the node that opened the connection for Raft; nil for other connections
	certificate   atomic.Pointer[[]byte]      // certificate of the other node if it opened the connection; nil before the handshake has ended
	nodeName      atomic.Pointer[string]      // verified name of the other node; nil before the handshake has ended
	remoteProcess atomic.Pointer[peerProcess] // the process that this node connected to; nil if another node opened the connection
}

// Read implements net.Conn.
func (c *trackedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && c.lastData.Load() != nil {
		c.recordData()
	}
	return n, err
}

func (c *trackedConn) recordData() {
	now := time.Now()
	c.lastData.Store(&now)
}

// isSilentSince reports whether nothing has arrived for Raft since the given time. It returns false if the connection
// isn't used by Raft.
func (c *trackedConn) isSilentSince(since time.Time) bool {
	at := c.lastData.Load()
	return at != nil && !at.After(since)
}

// Close implements net.Conn.
func (c *trackedConn) Close() error {
	c.port.mu.Lock()
	delete(c.port.openConns, c)
	c.port.mu.Unlock()
	return c.closeConn()
}
