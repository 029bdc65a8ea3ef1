package workerport

// This file connects the requests of nodes to ports.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

// dialTimeout limits a dial that gets no answer, because the server's queue of connections is full.
const dialTimeout = 30 * time.Second

// errNotReady means that the instance admits no connections.
var errNotReady = errors.New("the instance isn't ready")

var errSlowStart = errors.New("the port's process was started, but doesn't listen")

// Handle answers the request of a node. If it returns a connection, the caller must close it. The connection has the methods
// of a [net.TCPConn]. Handle waits while the port's process starts, and starts a process that has ended again.
func (h *Host) Handle(ctx context.Context, request *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
	h.mu.Lock()
	inst := h.instances[instanceID{request.GetSpace(), request.GetKey(), request.GetFence()}]
	h.mu.Unlock()
	if inst == nil {
		return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE}, nil
	}
	p := inst.port(request.GetPort())
	if request.GetPort() == "" {
		answer := inst.describe(limpetv1.PortAnswer_DESCRIBED)
		if request.GetWithOutput() {
			for i, status := range answer.GetPorts() {
				status.Output = inst.ports[i].output(ctx)
			}
		}
		return answer, nil
	}
	if p == nil {
		return inst.describe(limpetv1.PortAnswer_UNKNOWN_PORT), nil
	}
	c, err := p.connect(ctx)
	if errors.Is(err, errNotReady) {
		return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE}, nil
	}
	inst.mu.Lock()
	defer inst.mu.Unlock()
	answer := &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_CONNECTED, Ports: []*limpetv1.PortStatus{p.status()}}
	if err != nil {
		answer.Outcome, answer.Error = limpetv1.PortAnswer_FAILED, strings.ToValidUTF8(err.Error(), "?")
		return answer, nil
	}
	return answer, c
}

// describe returns an answer with all ports.
func (inst *Instance) describe(outcome limpetv1.PortAnswer_Outcome) *limpetv1.PortAnswer {
	inst.mu.Lock()
	defer inst.mu.Unlock()
	if !inst.admitsConnections() { // the ports still show why a load hangs
		outcome = limpetv1.PortAnswer_NO_INSTANCE
	}
	answer := &limpetv1.PortAnswer{Outcome: outcome}
	for _, p := range inst.ports {
		answer.Ports = append(answer.Ports, p.status())
	}
	return answer
}

// status describes the port. The caller must hold the instance's mu.
func (p *port) status() *limpetv1.PortStatus {
	status := &limpetv1.PortStatus{
		Name: p.name, Number: int32(p.number), GraceMs: p.grace.Milliseconds(), Restarts: int32(p.restarts), Connections: int32(len(p.conns)),
		HasPublicAddress: p.hasPublicAddress,
	}
	switch {
	case p.process != nil && p.process.state == starting:
		status.Process = limpetv1.PortStatus_PROCESS_STARTING
		if p.process.isSlow {
			status.Problem = p.notListeningError().Error()
		}
		return status
	case p.process != nil && p.process.state == listening:
		status.Process = limpetv1.PortStatus_PROCESS_RUNNING
		return status
	case p.command != nil:
		status.Process = limpetv1.PortStatus_PROCESS_ENDED
	}
	if p.failure != nil {
		status.Problem = strings.ToValidUTF8(p.failure.Error(), "?")
	}
	return status
}

// connect returns a connection to the port's server.
func (p *port) connect(ctx context.Context) (*conn, error) {
	inst := p.inst
	var refusedSince time.Time
	for {
		server, running, err := p.awaitServer(ctx)
		if errors.Is(err, errSlowStart) {
			err = withOutput(err, p.output(ctx))
		}
		if err != nil {
			return nil, err
		}
		dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
		var tcp *net.TCPConn
		if server == nil {
			tcp, err = p.dial(dialCtx)
		} else {
			tcp, err = server.dial(dialCtx, running)
		}
		cancel()

		inst.mu.Lock()
		isSameServer := inst.admitsConnections() && p.process == server && (server == nil || server.state == listening)
		changed := inst.changed
		if err == nil && isSameServer {
			c := &conn{tcp, p}
			p.conns[c] = struct{}{}
			inst.mu.Unlock()
			return c, nil
		}
		inst.mu.Unlock()

		if err == nil {
			_ = tcp.Close()
		}
		switch {
		case !isSameServer:
			refusedSince = time.Time{}
		case refusedSince.IsZero():
			refusedSince = time.Now()
		case time.Since(refusedSince) < inst.host.timing.listenPatience:
			pause(ctx, dialPause(refusedSince), changed)
		case server != nil:
			return nil, withOutput(fmt.Errorf("the port's process runs, but accepts no connection: %w", err), running.Output(ctx))
		default:
			return nil, fmt.Errorf("the instance has started no process for the port, and its own code doesn't listen on 127.0.0.1; call start in load: %w", err)
		}
	}
}

// awaitServer waits until the port's process listens, and starts it again if it has ended. If the instance's own code may listen,
// it returns nil at once. A request waits for only one start that fails.
func (p *port) awaitServer(ctx context.Context) (*process, *supervisor.Process, error) {
	inst, limits := p.inst, p.inst.host.timing
	giveUp := time.Now().Add(limits.restartPatience)
	var awaited *process
	inst.mu.Lock()
	defer inst.mu.Unlock()
	for {
		proc, wait := p.process, limits.restartPatience
		switch {
		case !inst.admitsConnections():
			return nil, nil, errNotReady
		case ctx.Err() != nil:
			return nil, nil, context.Cause(ctx)
		case proc != nil && proc.state == starting:
			awaited = proc
			if !proc.isAwaited {
				if wait = time.Until(giveUp); wait <= 0 {
					return nil, nil, fmt.Errorf("%w at %s after %v; %s", errSlowStart, p.address(), limits.restartPatience, listenHint)
				}
			}
		case proc != nil && proc == awaited && proc.state == ended:
			return nil, nil, p.failure
		case p.command == nil || (proc != nil && proc.state == listening):
			return proc, p.running, nil
		default:
			if wait = time.Until(p.restartAt); wait > limits.shortPause {
				return nil, nil, fmt.Errorf("the port's process keeps ending, so its next start is in %v: %w", wait.Round(time.Second), p.failure)
			}
			if wait <= 0 {
				p.restarts++
				awaited = p.launch(false) //nolint:contextcheck // the process outlives the request
				continue
			}
		}
		changed := inst.changed
		inst.mu.Unlock()
		pause(ctx, wait, changed)
		inst.mu.Lock()
	}
}

// conn is a connection that its port counts until it is closed.
type conn struct {
	*net.TCPConn

	port *port
}

// Close implements net.Conn.
func (c *conn) Close() error {
	err := c.TCPConn.Close()
	inst := c.port.inst
	inst.mu.Lock()
	defer inst.mu.Unlock()
	delete(c.port.conns, c)
	if len(c.port.conns) == 0 {
		inst.notify()
	}
	return err
}
