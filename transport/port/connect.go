package port

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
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
//
// A leaving key waits for its open requests, and new requests wait for the next instance. That would be a deadlock for a server that
// requests another port of its own key. Nothing identifies such a request, so mayBeAwaited admits all that could be one.

const (
	// MaxWait limits the time until a request has its connection.
	MaxWait = time.Minute
	// retryInterval is the time between two tries for a key.
	retryInterval = 100 * time.Millisecond
	// maxFutileLoads is the number of completed loads after which a request stops waiting for an instance.
	maxFutileLoads = 3
	// outputDelay lets the last lines of a server that has crashed arrive at its worker. They can be slower than the end of a connection.
	outputDelay = 50 * time.Millisecond
)

// obstacle is the reason why a try has brought no connection, if a later one can. A request that waits in vain gets it as its error.
type obstacle string

// A load can remove these obstacles.
const (
	needsLoad obstacle = "the key has no instance that accepts requests"
	isLeaving obstacle = "the key leaves its worker"
)

func lacksTunnel(worker state.WorkerID) obstacle {
	return obstacle("worker " + worker + " has no working tunnel to a node; see the worker's log")
}

// connect connects x to the current instance of its key.
func (g *Gateway) connect(x *exchange) error {
	key := x.key
	if g.isFresh(g.now()) {
		if found, ok := fsm.FindInstance(g.cfg.Backend.View(), key.id); ok && !found.IsLeaving && g.reuseConn(x, instanceID{key.id, found.Worker, found.Fence}) {
			return nil
		}
	}
	ctx, cancel := context.WithTimeout(x.ctx, MaxWait)
	defer cancel()
	defer context.AfterFunc(g.stopping, cancel)()
	_, before := g.watchKey(key)
	why := needsLoad
	for hasWaited := false; ctx.Err() == nil; hasWaited = true {
		if err := g.awaitFresh(ctx); err != nil {
			return g.waitError(x, err)
		}
		// Both are read before the try. Otherwise, a load that ends during the try would count as futile, or wake nobody.
		changed, loads := g.watchKey(key)
		began := g.now()
		met, err := g.tryConnect(ctx, x)
		if met == "" {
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
		switch why = met; {
		case why != needsLoad && why != isLeaving:
		case loads.failed > before.failed:
			return loads.lastFailure
		case why == needsLoad && loads.completed >= before.completed+maxFutileLoads:
			return futileLoadsError(g.describeProblems(x))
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
	if why != needsLoad && why != isLeaving {
		return g.waitError(x, timeoutError(string(why)))
	}
	g.expectReturn(key)
	return g.waitError(x, timeoutError(g.describeLoad(key)+g.describeProblems(x)))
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

// tryConnect connects x, or returns an obstacle, or a final error.
func (g *Gateway) tryConnect(ctx context.Context, x *exchange) (obstacle, error) {
	found, ok := fsm.FindInstance(g.cfg.Backend.View(), x.to.Key)
	id := instanceID{x.to.Key, found.Worker, found.Fence}
	x.isLate = found.IsInGrace && g.mayBeAwaited(ctx, x, found)
	switch {
	case !ok || !found.HasPorts:
		return needsLoad, nil
	case found.IsInGrace && !x.isLate: // a load would only reach the old instance
		return obstacle("the key leaves worker " + found.Worker + " after its open requests, which get their port's grace"), nil
	case found.IsLeaving && !x.isLate:
		return isLeaving, nil
	case g.reuseConn(x, id):
		return "", nil
	}
	began := g.now()
	answer := g.dial(ctx, x, id)
	outcome := answer.GetOutcome()
	isStarting := outcome == limpetv1.PortAnswer_FAILED && firstPort(answer).GetProcess() == limpetv1.PortStatus_PROCESS_STARTING
	if (isStarting || x.ctx.Err() != nil) && g.now()-began >= slowDialTime {
		g.expectReturn(x.key)
	}
	switch {
	case outcome == limpetv1.PortAnswer_CONNECTED:
		return "", nil
	case outcome == limpetv1.PortAnswer_NO_INSTANCE:
		return needsLoad, nil
	case outcome == limpetv1.PortAnswer_UNKNOWN_PORT:
		return "", unknownPortError(x.to.Port, answer.GetPorts())
	case isStarting:
		return "", stillStartingError(answer.GetError())
	case outcome != limpetv1.PortAnswer_NO_TUNNEL:
		return "", serverError(answer.GetError())
	case errors.Is(ctx.Err(), context.DeadlineExceeded) && g.findTunnel(found.Worker) != nil:
		return obstacle("worker " + found.Worker + " has not connected the request to its server"), nil
	}
	return lacksTunnel(found.Worker), nil
}

// firstPort returns the port that an answer describes, or nil.
func firstPort(answer *limpetv1.PortAnswer) *limpetv1.PortStatus {
	if len(answer.GetPorts()) == 0 {
		return nil
	}
	return answer.GetPorts()[0]
}

// mayBeAwaited reports whether an open request of a leaving instance may wait for x: x has a token and is no WebSocket, a request from
// before the leaving is still open, and another port has a connection. The open request can be at any node, so the first fact
// comes from the nodes' reports, and the second from the worker.
func (g *Gateway) mayBeAwaited(ctx context.Context, x *exchange, found fsm.Instance) bool {
	if x.to.IsPublic || x.r.Header["Upgrade"] != nil || !found.HasActiveTraffic {
		return false
	}
	ports, _ := g.Describe(ctx, x.to.Key, false) // without an answer, the request waits
	return slices.ContainsFunc(ports, func(p *limpetv1.PortStatus) bool { return p.GetName() != x.to.Port && p.GetConnections() > 0 })
}

// dial opens a connection to an instance. If the answer is CONNECTED, x has the connection.
func (g *Gateway) dial(ctx context.Context, x *exchange, id instanceID) *limpetv1.PortAnswer {
	g.mu.Lock()
	inst, began := g.useInstance(id), g.now()
	inst.dials = append(inst.dials, began)
	via := inst.via
	g.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(inst.life, cancel)() //nolint:contextcheck // the dial also ends with its instance, because a frozen worker doesn't answer
	stream, answer, via := g.openStream(ctx, id.request(x.to.Port), via)

	g.mu.Lock()
	defer g.mu.Unlock()
	i, _ := slices.BinarySearch(inst.dials, began)
	inst.dials = slices.Delete(inst.dials, i, i+1)
	if stream == nil {
		return answer
	}
	// The worker can take seconds to start the server, and the key may have left meanwhile.
	if found, ok := fsm.FindInstance(g.cfg.Backend.View(), id.key); !ok || !id.matches(found) || (found.IsLeaving && !x.isLate) {
		stream.Abort()
		return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE}
	}
	inst.via = via
	g.attach(x, newServerConn(inst, stream, x.to.Port, firstPort(answer)))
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

// describeProblems returns a suffix for an error that names the servers which a load still waits for.
func (g *Gateway) describeProblems(x *exchange) string {
	var suffix strings.Builder
	for _, p := range g.describeForError(x, false) {
		if p.GetProblem() != "" {
			suffix.WriteString("; port " + input.Shorten(p.GetName()) + ": " + input.ShortenError(input.Clean(p.GetProblem())))
		}
	}
	return suffix.String()
}

// describeOutput returns a suffix for an error, with the last lines of the server that has failed x.
func (g *Gateway) describeOutput(x *exchange) string {
	const maxBytes = 4 << 10
	for _, p := range g.describeForError(x, true) {
		if output := p.GetOutput(); p.GetName() == x.to.Port && output != "" {
			if len(output) > maxBytes {
				output = output[len(output)-maxBytes:]
				output = output[strings.IndexByte(output[:maxBytes-1], '\n')+1:]
			}
			return ". Its last output:\n" + strings.TrimRight(output, "\n")
		}
	}
	return ""
}

// describeForError returns the ports of the instance for the details of an error. It returns nil if the caller gets no details, or the
// worker doesn't answer. Thousands of requests can fail together, so they share one answer.
func (g *Gateway) describeForError(x *exchange, withOutput bool) []*limpetv1.PortStatus {
	if x.to.IsPublic || x.r.Context().Err() != nil || g.stopping.Err() != nil {
		return nil
	}
	shared, _, _ := g.descriptions.Do(fmt.Sprint(withOutput, " ", x.to.Key), func() (any, error) {
		if withOutput {
			g.sleep(outputDelay)
		}
		return g.Describe(g.stopping, x.to.Key, withOutput)
	})
	ports, _ := shared.([]*limpetv1.PortStatus)
	return ports
}
