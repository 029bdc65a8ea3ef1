package port

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// A request asks the worker first, and loads the key only if the worker has no such instance. The state can't tell whether
// an instance is ready: another call may be loading it, or the worker may have dropped it.
//
// For the same reason, a request doesn't just wait for the end of the load call. That call can stand in line behind a long
// method, which has loaded the instance long ago. So one of the waiting requests tries again at each tick, and wakes the others
// when it gets an answer.

const (
	// MaxWait limits the time until a request has its connection.
	MaxWait = time.Minute
	// retryInterval is the time between two tries for a key.
	retryInterval = 100 * time.Millisecond
	// maxFutileLoads is the number of completed loads after which a request stops waiting for an instance.
	maxFutileLoads = 3
)

// obstacle is the reason why a try has brought neither a connection nor an error.
type obstacle uint8

const (
	noObstacle obstacle = iota
	needsLoad
	isLeaving
	lacksTunnel
	isSlow // the worker has not answered in time
)

// connect connects x to the current instance of its key.
func (g *Gateway) connect(x *exchange, key *keyUse) error {
	if g.isFresh(g.now()) {
		if found, ok := fsm.FindInstance(g.cfg.Backend.View(), key.id); ok && !found.IsLeaving && g.reuseConn(x, instanceID{key.id, found.Worker, found.Fence}) {
			return nil
		}
	}
	ctx, cancel := context.WithTimeout(x.ctx, MaxWait)
	defer cancel()
	defer context.AfterFunc(g.stopping, cancel)()
	g.mu.Lock()
	before := key.loads
	g.mu.Unlock()
	var why obstacle
	var worker state.WorkerID
	for hasWaited := false; ctx.Err() == nil; hasWaited = true {
		if err := g.awaitFresh(ctx); err != nil {
			return g.waitError(x, err)
		}
		// Both are read before the try. Otherwise, a load that ends during the try would count as futile, or wake nobody.
		changed, loads := g.watchKey(key)
		began := g.now()
		at, met, err := g.tryConnect(ctx, x)
		if met == noObstacle {
			if hasWaited {
				g.wakeWaiters(key)
			}
			return err
		}
		if ctx.Err() != nil && g.now()-began < slowDialTime {
			break // only the end of the wait has stopped this try, so the earlier obstacle is the reason
		}
		if err := x.checkCaller(); err != nil { // the try may have met the key's deletion, and a load would create it again
			return err
		}
		worker, why = at, met
		switch {
		case why == lacksTunnel || why == isSlow:
		case loads.failed > before.failed:
			return loads.lastFailure
		case why == needsLoad && loads.completed >= before.completed+maxFutileLoads:
			return errFutileLoads
		default:
			g.startLoad(key, loads)
		}
		select {
		case <-changed:
		case <-g.retryTicks(key):
		case <-ctx.Done():
		}
		if err := x.checkCaller(); err != nil {
			return err
		}
	}
	return g.waitError(x, timeoutError(g.describeObstacle(x, key, why, worker)))
}

// waitError returns the error for a request whose wait has ended. It is err, unless the caller has left or the node stops.
func (g *Gateway) waitError(x *exchange, err error) error {
	switch {
	case x.ctx.Err() != nil:
		return errCallerLeft
	case g.stopping.Err() != nil:
		return errStopping
	}
	return err
}

// tryConnect connects x, or returns an obstacle, or a final error. It also returns the key's worker, if there is one.
func (g *Gateway) tryConnect(ctx context.Context, x *exchange) (state.WorkerID, obstacle, error) {
	found, ok := fsm.FindInstance(g.cfg.Backend.View(), x.to.Key)
	id := instanceID{x.to.Key, found.Worker, found.Fence}
	switch {
	case !ok || !found.HasPorts:
		return found.Worker, needsLoad, nil
	case found.IsLeaving:
		return found.Worker, isLeaving, nil
	case g.reuseConn(x, id):
		return found.Worker, noObstacle, nil
	}
	answer := g.dial(ctx, x, id)
	switch outcome := answer.GetOutcome(); {
	case outcome == limpetv1.PortAnswer_CONNECTED:
		return found.Worker, noObstacle, nil
	case outcome == limpetv1.PortAnswer_NO_INSTANCE:
		return found.Worker, needsLoad, nil
	case outcome == limpetv1.PortAnswer_UNKNOWN_PORT:
		return found.Worker, noObstacle, unknownPortError(x.to.Port, answer.GetPorts())
	case outcome != limpetv1.PortAnswer_NO_TUNNEL:
		return found.Worker, noObstacle, serverError(answer.GetError())
	case errors.Is(ctx.Err(), context.DeadlineExceeded) && g.findTunnel(found.Worker) != nil:
		return found.Worker, isSlow, nil
	}
	return found.Worker, lacksTunnel, nil
}

// dial opens a connection to an instance. If the answer is CONNECTED, x has the connection.
func (g *Gateway) dial(ctx context.Context, x *exchange, id instanceID) *limpetv1.PortAnswer {
	inst, via := g.beginDial(id)
	defer g.endDial(inst)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(inst.life, cancel)() //nolint:contextcheck // the dial also ends with its instance, because a frozen worker doesn't answer
	stream, answer, via := g.openStream(ctx, id.request(x.to.Port), via)
	if stream == nil {
		return answer
	}
	// The worker can take seconds to start the server, and the key may have left meanwhile.
	if found, ok := fsm.FindInstance(g.cfg.Backend.View(), id.key); !ok || !id.matches(found) || found.IsLeaving {
		stream.Abort()
		return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE}
	}
	conn := newServerConn(g, inst, stream, x.to.Port, answer)
	g.mu.Lock()
	defer g.mu.Unlock()
	inst.via = via
	g.attach(x, conn)
	return answer
}

// watchKey returns a channel that is closed when the requests for a key should try again, and the key's loads so far.
func (g *Gateway) watchKey(key *keyUse) (<-chan struct{}, loadState) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if key.changed == nil {
		key.changed = make(chan struct{})
	}
	return key.changed, key.loads
}

func (g *Gateway) wakeWaiters(key *keyUse) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if key.changed != nil {
		close(key.changed)
		key.changed = nil
	}
}

func (g *Gateway) retryTicks(key *keyUse) <-chan time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	if key.nextTry == nil {
		key.nextTry = time.NewTicker(retryInterval)
	}
	return key.nextTry.C
}

// awaitFresh waits until the state is recent enough for forwarding. It waits for a leader only as long as a call does, so that
// the caller of a node that is cut off can soon try another node.
func (g *Gateway) awaitFresh(ctx context.Context) error {
	if g.isFresh(g.now()) {
		return nil
	}
	timeout := time.NewTimer(call.LeaderTimeout)
	defer timeout.Stop()
	for {
		g.mu.Lock()
		refreshed := g.upkeep.refreshed
		g.mu.Unlock()
		if g.isFresh(g.now()) {
			return nil
		}
		select {
		case <-refreshed:
		case <-timeout.C:
			return errNoLeader
		case <-ctx.Done():
			return errNoLeader
		}
	}
}

// describeObstacle returns the reason why the requests for a key have waited in vain.
func (g *Gateway) describeObstacle(x *exchange, key *keyUse, why obstacle, worker state.WorkerID) string {
	switch why { //nolint:exhaustive // the other obstacles wait for a load
	case lacksTunnel:
		return noTunnelText(worker)
	case isSlow:
		return "worker " + string(worker) + " has not connected the request to its server"
	default:
		return g.describeLoad(key) + g.describeProblems(x, key)
	}
}

// describeProblems returns a suffix for an error that names the servers which a load still waits for. Tickets get no details.
// Thousands of requests can time out together, so they share one answer of the worker.
func (g *Gateway) describeProblems(x *exchange, key *keyUse) string {
	if x.to.IsPublic || g.waitError(x, nil) != nil {
		return ""
	}
	g.mu.Lock()
	if now := g.now(); key.problems == nil || now-key.problemsAt >= retryAfterWait {
		key.problems, key.problemsAt = sync.OnceValue(func() string { return g.askForProblems(key.id) }), now
	}
	problems := key.problems
	g.mu.Unlock()
	return problems()
}

func (g *Gateway) askForProblems(key state.KeyID) string {
	var suffix strings.Builder
	ports, _ := g.Describe(g.stopping, key) // without an answer, the error only lacks this part
	for _, p := range ports {
		if p.GetProblem() != "" {
			suffix.WriteString("; port " + input.Shorten(p.GetName()) + ": " + input.ShortenError(input.Clean(p.GetProblem())))
		}
	}
	return suffix.String()
}

func noTunnelText(worker state.WorkerID) string {
	return "worker " + string(worker) + " has no working tunnel to a node; see the worker's log"
}
