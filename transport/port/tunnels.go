package port

import (
	"context"
	"slices"
	"strconv"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/request"
)

// A tunnel receives the requests for a worker's instances, so only the worker's own process can open it. It doesn't depend on
// the worker's lease or on a leader: the state decides which instances get requests, and the tunnel only carries them.
//
// Behind a load balancer, a worker can reach one node twice, and then closes the second tunnel. So the node prefers the oldest.

const (
	maxTunnelsPerWorker = 16
	// greetingTimeout limits the wait for the worker's first message.
	greetingTimeout = 10 * time.Second
	// workerCheckInterval is how often a tunnel checks that its process is still the worker.
	workerCheckInterval = time.Second
)

var errTunnelEnded = apierror.Unavailable("the tunnel has ended; open another")

// workerTunnel is an open tunnel of a worker.
type workerTunnel struct {
	session *tunnel.Session
	process state.Caller
}

// ServeTunnel implements Member.OpenTunnel. It returns when the tunnel breaks, its token becomes invalid, its process is no longer
// the worker, or the node stops.
func (g *Gateway) ServeTunnel(stream limpetv1.Member_OpenTunnelServer) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	defer context.AfterFunc(g.stopped, cancel)()
	id, err := g.greetWorker(ctx, stream)
	if err == nil {
		err = g.keepTunnel(ctx, stream, id)
	}
	if g.stopped.Err() != nil {
		return apierror.Unavailable("%w", apierror.ErrShuttingDown)
	}
	return err
}

// greetWorker reads the worker's first message, checks the worker, and answers with the name of this node.
func (g *Gateway) greetWorker(ctx context.Context, stream limpetv1.Member_OpenTunnelServer) (state.WorkerID, error) {
	if err := g.cluster.Require(feature.Ports); err != nil {
		return "", err
	}
	var first *limpetv1.TunnelData
	received := make(chan error, 1)
	go func() { // Recv ignores ctx, and returns at the latest with the handler
		var err error
		first, err = stream.Recv()
		received <- err
	}()
	select {
	case err := <-received:
		if err != nil {
			return "", err
		}
	case <-time.After(greetingTimeout):
		return "", apierror.Unavailable("the first message of the tunnel did not arrive within %v", greetingTimeout)
	case <-ctx.Done():
		return "", ctx.Err()
	}
	id, err := input.ID("worker_id", first.GetWorkerId())
	if err != nil {
		return "", err
	}
	if n := len(first.GetData()); n > 0 {
		return "", input.Invalid("data", strconv.Itoa(n)+" bytes", "must be empty in the first message", "")
	}
	if _, err := g.cluster.OwnWorker(ctx, state.WorkerID(id)); err != nil {
		return "", err
	}
	return state.WorkerID(id), stream.Send(&limpetv1.TunnelData{Node: string(g.cfg.Backend.Name())})
}

func (g *Gateway) keepTunnel(ctx context.Context, stream limpetv1.Member_OpenTunnelServer, id state.WorkerID) error {
	session, err := tunnel.NewOpener(tunnel.NewConn(stream, nil)) // the return of the handler ends the stream
	if err != nil {
		return err
	}
	defer func() { _ = session.Close() }()
	t := &workerTunnel{session: session, process: request.Caller(ctx)}
	if err := g.addTunnel(id, t); err != nil {
		return err
	}
	defer g.removeTunnel(id, t)
	tick := time.NewTicker(workerCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-session.Done():
			return errTunnelEnded
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if !t.belongsTo(g.cfg.Backend.View(), id) {
			if _, err := g.cluster.OwnWorker(ctx, id); err != nil {
				return err
			}
		}
	}
}

func (t *workerTunnel) belongsTo(view state.View, id state.WorkerID) bool {
	w, ok := view.Worker(id)
	return ok && fsm.CheckProcess(w, t.process) == nil
}

func (g *Gateway) addTunnel(id state.WorkerID, t *workerTunnel) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.tunnels[id]) >= maxTunnelsPerWorker {
		return apierror.Exhausted("worker_id", string(id), "already has "+strconv.Itoa(maxTunnelsPerWorker)+" tunnels to this node", "keep one tunnel to each node")
	}
	g.tunnels[id] = append(slices.Clip(g.tunnels[id]), t) // findTunnel reads the old list without the lock
	g.metrics.Tunnels.Inc()
	return nil
}

func (g *Gateway) removeTunnel(id state.WorkerID, t *workerTunnel) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tunnels[id] = slices.DeleteFunc(slices.Clone(g.tunnels[id]), func(other *workerTunnel) bool { return other == t })
	if len(g.tunnels[id]) == 0 {
		delete(g.tunnels, id)
	}
	g.metrics.Tunnels.Dec()
}

// findTunnel returns a tunnel of the worker's current process, or nil.
func (g *Gateway) findTunnel(id state.WorkerID) *tunnel.Session {
	g.mu.Lock()
	tunnels := g.tunnels[id]
	g.mu.Unlock()
	view := g.cfg.Backend.View()
	for _, t := range tunnels {
		if t.belongsTo(view, id) {
			return t.session
		}
	}
	return nil
}

// openIn opens a stream in a session, which can be nil. If the session fails or ctx ends, the outcome is NO_TUNNEL.
func openIn(ctx context.Context, session *tunnel.Session, r *limpetv1.PortRequest) (*tunnel.Stream, *limpetv1.PortAnswer) {
	if session != nil {
		if stream, answer, err := session.Open(ctx, r); err == nil {
			return stream, answer
		}
	}
	return nil, &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_TUNNEL}
}
