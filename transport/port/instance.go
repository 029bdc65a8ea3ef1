package port

import (
	"bufio"
	"context"
	"slices"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
)

// Connections belong to an instance, and not to a key. A request finds them by the fence in the current state, so it can't get
// a connection to an earlier instance.

const (
	// maxIdleTime is shorter than the keep-alive time of common servers, which is 2 s or more. If a server closed a connection
	// just as a request arrives, the request would fail, because the node never repeats it.
	maxIdleTime = 1500 * time.Millisecond
	// maxIdleConns limits the idle connections to one instance.
	maxIdleConns = 256

	// An instance stops being active after quietTime without traffic. With open answers or WebSockets, more bytes are likely,
	// so it takes quietTimeWhileOpen.
	quietTime          = time.Second
	quietTimeWhileOpen = 5 * time.Second
	// slowDialTime is the time from which a dial counts as traffic, because the worker is then starting the server. Quick dials
	// don't count, or each try during a load would cost two reports.
	slowDialTime = 500 * time.Millisecond
	// slowStartTime is the time from which a dial protects its key's room. Until then, the protection after the load is enough.
	slowStartTime = fsm.RoomPatience / 2
)

// instanceID identifies an instance.
type instanceID struct {
	key    state.KeyID
	worker state.WorkerID
	fence  int64
}

func (id instanceID) matches(found fsm.Instance) bool {
	return found.Worker == id.worker && found.Fence == id.fence
}

func (id instanceID) request(port string) *limpetv1.PortRequest {
	return &limpetv1.PortRequest{WorkerId: string(id.worker), Space: id.key.Space(), Key: id.key.Key(), Fence: id.fence, Port: port}
}

// instance is an instance that this node uses, or has reported as used.
type instance struct {
	id instanceID
	// life ends when the node forgets the instance.
	life context.Context //nolint:containedctx // ends the dials
	end  context.CancelFunc
	// lastTraffic is the time of the latest byte, or 0 before the first request.
	lastTraffic atomic.Int64
	// isActive is true if the upkeep knows of the current traffic.
	isActive atomic.Bool

	exchanges map[*exchange]struct{}
	idle      []*serverConn   // the longest idle first
	dials     []time.Duration // when each open dial has begun, the oldest first
	via       string          // the node that has relayed the latest connection, or ""
	grace     time.Duration   // the longest among the ports in use

	reported   limpetv1.KeyTraffic_State // or unknownTraffic
	reportedAt time.Duration
}

// serverConn is a connection to one port of an instance.
type serverConn struct {
	inst      *instance
	stream    *tunnel.Stream
	reader    *bufio.Reader // reads and writes pass through the current exchange
	writer    *bufio.Writer
	port      string
	server    serverAddress
	grace     time.Duration
	idleSince time.Duration
}

func newServerConn(inst *instance, stream *tunnel.Stream, port string, status *limpetv1.PortStatus) *serverConn {
	return &serverConn{
		inst: inst, stream: stream, reader: bufio.NewReader(nil), writer: bufio.NewWriter(nil), port: port, server: newServerAddress(status),
		grace: time.Duration(min(max(status.GetGraceMs(), 0), limpetv1.MaxPortGrace.Milliseconds())) * time.Millisecond,
	}
}

// recordTraffic notes the time of a byte. It wakes the upkeep after a pause, so that the cluster soon learns that the key is in use.
func (g *Gateway) recordTraffic(inst *instance, now time.Duration) {
	inst.lastTraffic.Store(int64(max(now, 1)))
	if !inst.isActive.Load() && !inst.isActive.Swap(true) {
		g.wake()
	}
}

// useInstance returns the instance with an ID, and creates it if necessary. The caller must hold mu.
func (g *Gateway) useInstance(id instanceID) *instance {
	inst := g.instances[id]
	if inst == nil {
		inst = &instance{id: id, exchanges: map[*exchange]struct{}{}}
		inst.life, inst.end = context.WithCancel(context.Background())
		g.instances[id] = inst
	}
	return inst
}

// waitForServer returns how long the oldest dial has waited for a connection to an instance. A caller that may return counts as a long wait.
// The caller must hold mu.
func (g *Gateway) waitForServer(inst *instance, now time.Duration) time.Duration {
	switch {
	case g.expectsCaller(inst.id.key, now):
		return MaxWait
	case len(inst.dials) > 0:
		return now - inst.dials[0]
	}
	return 0
}

// reuseConn assigns an idle connection of an instance to x. It returns false if the port has no idle connection.
func (g *Gateway) reuseConn(x *exchange, id instanceID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	inst := g.instances[id]
	if inst == nil {
		return false
	}
	for i, conn := range slices.Backward(inst.idle) {
		if conn.port != x.to.Port {
			continue
		}
		inst.idle = slices.Delete(inst.idle, i, i+1)
		if conn.stream.IsIdle() { // otherwise, the server has closed it, or has sent bytes that are no answer to x
			g.attach(x, conn)
			return true
		}
		_ = conn.stream.Close()
	}
	return false
}

// attach assigns a connection to x, and registers x for the checks of the upkeep. The caller must hold mu.
func (g *Gateway) attach(x *exchange, conn *serverConn) {
	inst := conn.inst
	x.conn = conn
	inst.exchanges[x] = struct{}{}
	if conn.grace > inst.grace {
		inst.grace = conn.grace
		if inst.reported != limpetv1.KeyTraffic_STATE_NONE {
			inst.reported = unknownTraffic // the cluster must learn the longer grace
		}
	}
	g.recordTraffic(inst, g.now())
	if inst.life.Err() != nil {
		x.cut(errInstanceGone)
	}
}

// detach ends the use of the connection of x. It reports whether it has kept the connection for another request; otherwise, the
// caller must close it.
func (g *Gateway) detach(x *exchange, isReusable bool) (isKept bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	conn, inst := x.conn, x.conn.inst
	delete(inst.exchanges, x)
	if !isReusable || len(inst.idle) >= maxIdleConns || inst.life.Err() != nil {
		return false
	}
	conn.idleSince = g.now()
	inst.idle = append(inst.idle, conn)
	return true
}

// checkCurrent returns an error unless the bytes that an instance has sent until now can be passed on.
func (g *Gateway) checkCurrent(id instanceID, now time.Duration) error {
	if !g.isFresh(now) {
		return errCutOff
	}
	if found, ok := fsm.FindInstance(g.cfg.Backend.View(), id.key); !ok || !id.matches(found) {
		return errInstanceGone
	}
	return nil
}

// checkInstance plans the cuts of the exchanges that must end, and returns the instance's other traffic. It returns false if the
// instance is gone. view must have the present time, and be newer than the instance.
func (g *Gateway) checkInstance(inst *instance, view state.View, current *round) (traffic limpetv1.KeyTraffic_State, exists bool) {
	found, exists := fsm.FindInstance(view, inst.id.key)
	exists = exists && inst.id.matches(found)
	now := g.now()
	var cutAll error
	switch {
	case !exists:
		cutAll = errInstanceGone
	case !g.isFresh(now):
		cutAll = errCutOff
	}
	isEnding := cutAll != nil || found.IsLeaving || g.stopping.Err() != nil
	exchanges, expired, waited := g.inspect(inst, now, isEnding, exists)
	for _, conn := range expired {
		_ = conn.stream.Close()
	}
	current.exchanges += len(exchanges)
	var awaiting, answers, sockets int
	hasEarlyRequest := false
	for _, x := range exchanges {
		if x.hasPlannedCut {
			continue
		}
		why := cutAll
		if why == nil && isEnding {
			why = g.findReasonToCut(x, view, found, now)
		}
		if why == nil && current.checksCallers {
			why = x.checkCaller()
		}
		if why == nil {
			current.stalled = appendIfStalled(current.stalled, x, now)
		}
		hasEarlyRequest = hasEarlyRequest || (why == nil && !x.isLate)
		switch phase := x.phase.Load(); {
		case why != nil:
			current.planCut(x, why)
		case phase == awaitsAnswer:
			awaiting++
		case phase == copiesAnswer:
			answers++
		default:
			sockets++
		}
	}
	limit, last := quietTime, time.Duration(inst.lastTraffic.Load())
	if answers+sockets > 0 {
		limit = quietTimeWhileOpen
	}
	switch {
	case isEnding && awaiting+answers == 0:
		return limpetv1.KeyTraffic_STATE_NONE, exists
	case found.IsInGrace && hasEarlyRequest: // admits late requests; see mayBeAwaited
		return limpetv1.KeyTraffic_STATE_ACTIVE, exists
	case found.IsInGrace: // late requests must not admit further ones, or the key would stay for its whole grace
		return limpetv1.KeyTraffic_STATE_QUIET, exists
	case waited >= slowStartTime && view.Has(feature.SlowLoads):
		return limpetv1.KeyTraffic_STATE_STARTING, exists
	case awaiting > 0 || waited >= slowDialTime || (last != 0 && now-last < limit):
		return limpetv1.KeyTraffic_STATE_ACTIVE, exists
	case answers > 0:
		return limpetv1.KeyTraffic_STATE_QUIET, exists
	}
	return limpetv1.KeyTraffic_STATE_NONE, exists
}

// inspect returns the exchanges of an instance, and removes the idle connections that the caller must close. It forgets an instance
// that doesn't exist in the same step, so that no exchange can join it unseen.
func (g *Gateway) inspect(inst *instance, now time.Duration, isEnding, exists bool) (exchanges []*exchange, expired []*serverConn, waited time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !exists {
		g.forget(inst)
	}
	exchanges = make([]*exchange, 0, len(inst.exchanges))
	for x := range inst.exchanges {
		exchanges = append(exchanges, x)
	}
	for _, conn := range inst.idle {
		if isEnding || now-conn.idleSince >= maxIdleTime {
			expired = append(expired, conn)
		}
	}
	inst.idle = slices.Delete(inst.idle, 0, len(expired))
	return exchanges, expired, g.waitForServer(inst, now)
}

// forget removes an instance. The caller must hold mu.
func (g *Gateway) forget(inst *instance) {
	inst.end()
	delete(g.instances, inst.id)
}

// findReasonToCut returns nil if x can go on although its key leaves or this node stops.
func (g *Gateway) findReasonToCut(x *exchange, view state.View, found fsm.Instance, now time.Duration) error {
	phase, conn := x.phase.Load(), x.conn
	switch {
	case g.stopping.Err() != nil && (phase == isWebSocket || now >= time.Duration(g.upkeep.stopDeadline.Load())):
		return errNodeStopped
	case !found.IsLeaving:
		return nil
	case phase == isWebSocket || view.Now() >= fsm.PortDeadline(view, x.to.Key, conn.grace):
		return errKeyLeaves
	case found.End == state.KeyIdle && phase == copiesAnswer && now-time.Duration(conn.inst.lastTraffic.Load()) >= quietTime:
		return errKeyLeaves // it has been silent for the key's whole idle time
	}
	return nil
}
