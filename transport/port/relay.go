package port

import (
	"context"
	"net"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
)

// A worker behind a load balancer or an agent may have a tunnel to only one node. The other nodes find that node by asking, because
// a record in the replicated state would be wrong just when it matters: after a node has died, and before there is a leader.
//
// The relaying node copies bytes, and checks nothing about the instance. It uses only its own tunnels, so a stream can't circle.

// Peers connects a node to the other nodes of its cluster.
type Peers interface {
	// RelayNodes returns the names of the other nodes. Nodes that seem to be down come last.
	RelayNodes() []string
	// DialRelay opens a connection that the other node passes to [Gateway.ServeRelay].
	DialRelay(ctx context.Context, node string) (net.Conn, error)
}

// relayPatience is how long requests wait for an answer, or for a new connection to a node, before they ask the next node. It is
// also the least time between two dials of one node.
const relayPatience = time.Second

// relay is a connection to another node.
type relay struct {
	// ready is closed when the dial has ended, or has taken relayPatience.
	ready   <-chan struct{}
	session *tunnel.Session // nil unless the dial has succeeded
}

// opening is the result of asking one route for a stream. via is the relaying node, or "" for this node's own tunnel.
type opening struct {
	stream *tunnel.Stream
	answer *limpetv1.PortAnswer
	via    string
}

// openStream opens a stream to a worker, through this node's tunnel or else through another node. It asks the node first before
// the others, and returns the node that has relayed the stream, or "". The stream is nil unless the outcome is CONNECTED.
//
// A route that is cut off is silent until its session's keep-alive ends it. But a route is also silent while the worker starts
// a server, so openStream can't give up on it. Instead, it also asks the next route, and takes the first answer. That repeats
// nothing, because no byte of the request has been sent yet.
func (g *Gateway) openStream(ctx context.Context, r *limpetv1.PortRequest, first string) (stream *tunnel.Stream, answer *limpetv1.PortAnswer, via string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	openings := make(chan opening)
	go g.askRoute(ctx, r, "", openings)
	patience := time.NewTimer(relayPatience)
	defer patience.Stop()
	var nodes []string // not asked yet
	for pending, isListed := 1, false; pending > 0 && ctx.Err() == nil; {
		select {
		case o := <-openings:
			if o.answer.GetOutcome() != limpetv1.PortAnswer_NO_TUNNEL {
				return o.stream, o.answer, o.via
			}
			pending--
		case <-patience.C:
		case <-ctx.Done():
			continue
		}
		if !isListed {
			nodes, isListed = g.listRelays(first), true
		}
		if len(nodes) > 0 {
			go g.askRoute(ctx, r, nodes[0], openings)
			nodes, pending = nodes[1:], pending+1
			patience.Reset(relayPatience)
		}
	}
	return nil, &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_TUNNEL}, ""
}

// askRoute asks the node via for a stream, or this node's tunnel if via is "". It sends the result to openings, unless ctx ends first.
func (g *Gateway) askRoute(ctx context.Context, r *limpetv1.PortRequest, via string, openings chan<- opening) {
	var session *tunnel.Session
	if via == "" {
		session = g.findTunnel(state.WorkerID(r.GetWorkerId()))
	} else {
		session = g.findRelay(ctx, via)
	}
	stream, answer := openIn(ctx, session, r)
	select {
	case openings <- opening{stream, answer, via}:
	case <-ctx.Done():
		if stream != nil {
			stream.Abort()
		}
	}
}

// listRelays returns the other nodes, beginning with the node first.
func (g *Gateway) listRelays(first string) []string {
	if g.cfg.Peers == nil {
		return nil
	}
	nodes := g.cfg.Peers.RelayNodes()
	if i := slices.Index(nodes, first); i > 0 {
		return slices.Concat(nodes[i:i+1], nodes[:i], nodes[i+1:])
	}
	return nodes
}

// findRelay returns the session with a node, and dials it if necessary. It returns nil if the node can't be reached now.
func (g *Gateway) findRelay(ctx context.Context, node string) *tunnel.Session {
	g.mu.Lock()
	r := g.relays[node]
	if r == nil {
		dialing, endWait := context.WithTimeout(g.stopped, relayPatience)
		r = &relay{ready: dialing.Done()}
		g.relays[node] = r
		go g.keepRelay(node, r, endWait)
	}
	g.mu.Unlock()
	select {
	case <-r.ready:
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return r.session
}

// keepRelay dials a node, calls endWait, and removes the relay after its connection has ended.
func (g *Gateway) keepRelay(node string, r *relay, endWait func()) {
	began := g.now()
	session, err := g.dialRelay(node)
	g.mu.Lock()
	r.session = session
	g.mu.Unlock()
	endWait()
	if err != nil {
		g.cfg.Logger.Debug("could not connect to a node that may relay requests for ports", "node", node, "error", err)
	} else {
		select {
		case <-session.Done():
		case <-g.stopped.Done():
		}
		_ = session.Close()
	}
	g.sleep(began + relayPatience - g.now())
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.relays, node)
}

func (g *Gateway) dialRelay(node string) (*tunnel.Session, error) {
	conn, err := g.cfg.Peers.DialRelay(g.stopped, node)
	if err != nil {
		return nil, err
	}
	return tunnel.NewOpener(conn)
}

// ServeRelay connects the streams of another node to this node's tunnels, until the connection breaks or the node stops. It closes
// the connection.
func (g *Gateway) ServeRelay(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	session, err := tunnel.NewAcceptor(conn)
	if err != nil {
		return
	}
	defer func() { _ = session.Close() }()
	defer context.AfterFunc(g.stopped, func() { _ = session.Close() })()
	_ = session.Serve(func(ctx context.Context, r *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
		stream, answer := openIn(ctx, g.findTunnel(state.WorkerID(r.GetWorkerId())), r)
		if stream == nil {
			return answer, nil
		}
		return answer, stream
	})
}
