// Package workerport has the ports of a worker's instances: it reserves their numbers, runs their processes, and connects the
// requests of nodes to them. Go workers use it directly, and the companion uses it for Python and TypeScript.
//
// A request must never reach the server of another instance. Four rules ensure that:
//
//  1. A number is reserved among all workers of the machine until the instance has closed and its processes have ended
//     (number.go). So no other instance's server listens there.
//  2. A request names its instance with the fence. The instance admits a connection only after the dial, under the lock with
//     which it closes (forward.go). In the other order, a slow dial could reach the next owner of the number.
//  3. A process starts only after its predecessor is gone, and only if nothing else listens at the number (process.go).
//  4. On Linux, a port with a process admits a connection only if the listener serves that process (listener.go).
//
// Package supervisor ends the processes if the worker dies.
package workerport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

const maxNameBytes = 32

// ErrClosed is returned for an instance that is closed, and by a host that was killed.
var ErrClosed = errors.New("the instance's ports are closed")

var errNoSuchPort = errors.New("the instance has no such port")

// timing has the time limits of a host. Only tests change them.
type timing struct {
	// stopGrace is the time between SIGTERM and SIGKILL.
	stopGrace time.Duration
	// closeTimeout limits the wait for a process that can't be killed, such as a process that hangs in a network file system.
	closeTimeout time.Duration
	// restorePatience limits the wait for a number that a supervisor of the previous companion still holds.
	restorePatience time.Duration
	// listenPatience is how long a request repeats a refused dial. The server may be reloading itself, or may have just died.
	listenPatience time.Duration
	// slowStart is the time after which a process that doesn't listen gets a warning. It may be listening at another address.
	// It also limits the wait of [Instance.Output].
	slowStart time.Duration
	// restartPatience limits a request's wait for a start that no caller awaits. The process goes on, so that a slow server comes up too.
	restartPatience time.Duration
	// The first restart has no pause. The second one has firstPause, which then doubles up to maxPause. A process that has
	// listened for maxPause begins anew. Requests wait through a pause of up to shortPause, and fail during a longer one.
	firstPause, shortPause, maxPause time.Duration
}

// Host has the instances with ports of one worker. Its methods are safe for use by multiple goroutines.
type Host struct {
	logger *slog.Logger
	timing timing
	killed chan struct{}

	hasWarnedOfListeners atomic.Bool

	mu        sync.Mutex
	instances map[instanceID]*Instance // nil after Kill
}

type instanceID struct {
	space, key string
	fence      int64
}

// Spec describes the ports of an instance.
type Spec struct {
	// Space is the name of the class, with its namespace.
	Space, Key string
	Fence      int64
	Ports      []PortSpec
	// Lock is the lock of the instance's folder, or nil. The instance and its supervisors keep copies until their end.
	Lock *os.File
	// OnNeedsReload, unless it is nil, is called once, in a new goroutine, when [Instance.NeedsReload] becomes true. That waits for the
	// first [Instance.Ready], because the load can still start its server again.
	OnNeedsReload func()
}

// PortSpec describes one port.
type PortSpec struct {
	Name string
	// Grace limits how long [Instance.Drain] waits for the port's connections.
	Grace time.Duration
	// HasPublicAddress makes the nodes send the caller's address in Host and Origin.
	HasPublicAddress bool
	// Number and Started are set only to restore an instance that has outlived its host. The next request runs Started, unless it
	// has InLoad, in which case the instance needs a reload.
	Number  int
	Started *Command
}

// NewHost returns a host without instances. It has no goroutine, and opens nothing.
func NewHost(logger *slog.Logger) *Host {
	return &Host{logger: logger, killed: make(chan struct{}), instances: map[instanceID]*Instance{}, timing: timing{
		slowStart: 10 * time.Second,
		stopGrace: 5 * time.Second, closeTimeout: 30 * time.Second, restorePatience: 5 * time.Second,
		listenPatience: 2 * time.Second, restartPatience: 30 * time.Second,
		firstPause: 250 * time.Millisecond, shortPause: 2 * time.Second, maxPause: 30 * time.Second,
	}}
}

// CheckName returns an error unless name can be the name of a port.
func CheckName(name string) error {
	isForbidden := func(r rune) bool {
		return r != '_' && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
	}
	if name == "" || len(name) > maxNameBytes || strings.ContainsFunc(name, isForbidden) {
		return fmt.Errorf("the port's name is %q: must be 1 to %d ASCII letters, digits and underscores", name, maxNameBytes)
	}
	return nil
}

// Open reserves the numbers of an instance's ports. Requests reach the instance after [Instance.Ready], and no longer reach an
// earlier instance with the same key and fence. The caller must call [Instance.Close].
func (h *Host) Open(spec Spec) (_ *Instance, err error) {
	inst := &Instance{host: h, id: instanceID{spec.Space, spec.Key, spec.Fence}, onNeedsReload: spec.OnNeedsReload, changed: make(chan struct{})}
	defer func() {
		if err != nil {
			inst.release()
		}
	}()
	if spec.Lock != nil {
		if inst.lock, err = duplicate(spec.Lock); err != nil {
			return nil, fmt.Errorf("share the lock of the key's folder: %w", err)
		}
	}
	for _, wanted := range spec.Ports {
		if err := CheckName(wanted.Name); err != nil {
			return nil, err
		}
		if inst.port(wanted.Name) != nil {
			return nil, fmt.Errorf("two ports have the name %q: each port needs a name of its own", wanted.Name)
		}
		p := &port{inst: inst, name: wanted.Name, grace: wanted.Grace, hasPublicAddress: wanted.HasPublicAddress, command: wanted.Started, conns: map[*conn]struct{}{}}
		if p.number, p.reservation, err = reserve(wanted.Number, h.timing.restorePatience); err != nil {
			return nil, fmt.Errorf("reserve a number for the port %q: %w", wanted.Name, err)
		}
		inst.ports = append(inst.ports, p)
	}
	slices.SortFunc(inst.ports, func(a, b *port) int { return strings.Compare(a.name, b.name) })
	for _, p := range inst.ports {
		if p.command != nil && p.command.InLoad {
			p.failure = errors.New("the process has ended with the companion")
			p.requireReload(p.failure)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.instances == nil {
		return nil, ErrClosed
	}
	h.instances[inst.id] = inst
	return inst, nil
}

// Kill cuts all connections, and sends SIGKILL to all processes, as if this process had died. It doesn't wait. Each instance
// must still be closed.
func (h *Host) Kill() {
	h.mu.Lock()
	instances := h.instances
	h.instances = nil
	h.mu.Unlock()
	if instances == nil {
		return
	}
	close(h.killed)
	for _, inst := range instances {
		inst.beginClose()
	}
}

// Instance has the ports of one instance. Its methods are safe for use by multiple goroutines.
type Instance struct {
	host      *Host
	id        instanceID
	ports     []*port  // ordered by name
	lock      *os.File // nil without a folder
	closeOnce sync.Once

	// mu also guards the changing fields of the ports and their processes.
	mu                          sync.Mutex
	isReady, wasReady, isClosed bool
	isDrained                   bool   // from a drain until the next Ready
	onNeedsReload               func() // nil after its call
	// changed is closed and replaced after each change that a request or a drain can wait for.
	changed chan struct{}
}

type port struct {
	inst        *Instance
	name        string
	grace       time.Duration
	number      int
	reservation reservation

	hasPublicAddress bool

	conns map[*conn]struct{}
	// command belongs to the latest Start. If it is nil, the instance's own code may listen.
	command *Command
	// process is the latest process, or nil.
	process *process
	// running is set while a process runs, and pastOutput has the output of its predecessors.
	running    *supervisor.Process
	pastOutput string
	// needsReload is true if the process that the instance's load has awaited has ended by itself.
	needsReload bool
	// failure is the reason why the last process has ended or never listened.
	failure  error
	restarts int
	// restartAt is the earliest time of the next restart, and nextPause is the pause after the next failure.
	restartAt time.Time
	nextPause time.Duration
}

// port returns nil for an unknown name.
func (inst *Instance) port(name string) *port {
	for _, p := range inst.ports {
		if p.name == name {
			return p
		}
	}
	return nil
}

// notify wakes all waiters. The caller must hold inst.mu.
func (inst *Instance) notify() {
	close(inst.changed)
	inst.changed = make(chan struct{})
}

// Number returns the number of a port on 127.0.0.1, or 0 for an unknown name.
func (inst *Instance) Number(name string) int {
	if p := inst.port(name); p != nil {
		return p.number
	}
	return 0
}

// Ready admits connections, after the instance's load or after a drain.
func (inst *Instance) Ready() {
	inst.mu.Lock()
	defer inst.mu.Unlock()
	inst.isReady, inst.wasReady, inst.isDrained = !inst.isClosed, true, false
	inst.announceReload()
	inst.notify()
}

// NeedsReload reports whether a process that the instance's load has awaited has ended by itself. No port of the instance admits
// connections then, so a node asks for a load. The caller should close the instance before its next call.
func (inst *Instance) NeedsReload() bool {
	inst.mu.Lock()
	defer inst.mu.Unlock()
	return inst.needsReload()
}

func (inst *Instance) needsReload() bool {
	return slices.ContainsFunc(inst.ports, func(p *port) bool { return p.needsReload })
}

// admitsConnections needs inst.mu.
func (inst *Instance) admitsConnections() bool { return inst.isReady && !inst.needsReload() }

// requireReload records the end of a process that the load has awaited. Once the instance is open, the caller must hold its mu.
//
// It cuts the connections of the other ports, because nodes would reuse them, and a request could change the instance after its save.
// The port's own connections stay, because they can still hold the process's last answer.
func (p *port) requireReload(reason error) {
	p.needsReload = true
	for _, other := range p.inst.ports {
		if other != p {
			other.cutConnections()
		}
	}
	go p.warn("the process of a port has ended; load has waited for it, so the instance is loaded again before its next call or request", reason)
	p.inst.announceReload()
}

// announceReload needs inst.mu.
func (inst *Instance) announceReload() {
	if inst.wasReady && inst.onNeedsReload != nil && inst.needsReload() {
		go inst.onNeedsReload()
		inst.onNeedsReload = nil
	}
}

// CallEnded lets the next request start an ended process without a pause, because the call may have repaired its files.
func (inst *Instance) CallEnded() {
	inst.mu.Lock()
	defer inst.mu.Unlock()
	for _, p := range inst.ports {
		if !p.restartAt.IsZero() {
			p.restartAt = time.Time{}
			inst.notify()
		}
	}
}

// Drain refuses new connections, and waits until the open ones have ended, at most for their port's grace or until ctx ends.
// Then it cuts the remaining ones, because a server that the instance shuts down would wait for them. If [Instance.Ready] is
// called meanwhile, Drain returns and cuts nothing.
//
// A repeated drain means that the instance's save has failed, maybe for want of a server, which no request can start any more. So it
// starts the ended processes as a request would, and waits for them.
func (inst *Instance) Drain(ctx context.Context) { inst.BeginDrain(ctx)() }

// BeginDrain is like [Instance.Drain], but returns the wait as a function.
func (inst *Instance) BeginDrain(ctx context.Context) (wait func()) {
	began := time.Now()
	inst.mu.Lock()
	defer inst.mu.Unlock()
	var restarted []*port
	for _, p := range inst.ports {
		hasEnded := p.command != nil && (p.process == nil || p.process.state == ended)
		if hasEnded && inst.isDrained && !inst.isClosed && !inst.needsReload() && ctx.Err() == nil {
			p.restarts++
			restarted = append(restarted, p.launch(false).port) //nolint:contextcheck // the process outlives the drain
		}
	}
	inst.isReady, inst.isDrained = false, true
	inst.notify()
	return func() {
		for _, p := range restarted {
			p.waitWhileStarting(ctx)
		}
		for ctx.Err() == nil {
			var remaining time.Duration
			inst.mu.Lock()
			for _, p := range inst.ports {
				if len(p.conns) > 0 && !inst.isReady {
					remaining = max(remaining, p.grace-time.Since(began))
				}
			}
			changed := inst.changed
			inst.mu.Unlock()
			if remaining == 0 {
				break
			}
			pause(ctx, remaining, changed)
		}
		inst.mu.Lock()
		defer inst.mu.Unlock()
		if !inst.isReady {
			inst.cutConnections()
		}
	}
}

// cutConnections closes all connections, and wakes all waiters. The caller must hold inst.mu.
func (inst *Instance) cutConnections() {
	for _, p := range inst.ports {
		p.cutConnections()
	}
	inst.notify()
}

func (p *port) cutConnections() {
	for c := range p.conns {
		_ = c.TCPConn.Close()
	}
	clear(p.conns)
}

// Close cuts all connections, and ends the processes with SIGTERM, and with SIGKILL after 5 s. It returns when they have ended,
// and the numbers are free. Further calls wait for the first one.
//
// If a process can't be killed, Close logs a warning and returns after 30 s. The supervisor then still holds the number and the
// folder's lock.
func (inst *Instance) Close() {
	inst.closeOnce.Do(func() {
		h := inst.host
		h.mu.Lock()
		if h.instances[inst.id] == inst {
			delete(h.instances, inst.id)
		}
		h.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), h.timing.closeTimeout)
		defer cancel()
		for _, last := range inst.beginClose() {
			select {
			case <-last.gone:
			case <-ctx.Done():
				last.port.warn("a process of a port can't be killed, so its number and its folder stay locked", ctx.Err())
			}
		}
		inst.release()
	})
}

// beginClose cuts the connections, and asks the processes to end. It returns the last process of each port.
func (inst *Instance) beginClose() (processes []*process) {
	inst.mu.Lock()
	defer inst.mu.Unlock()
	inst.isReady, inst.isClosed = false, true
	inst.cutConnections()
	for _, p := range inst.ports {
		if p.process != nil {
			p.process.stop(ErrClosed)
			processes = append(processes, p.process)
		}
	}
	return processes
}

func (inst *Instance) release() {
	for _, p := range inst.ports {
		_ = p.reservation.Close()
	}
	if inst.lock != nil {
		_ = inst.lock.Close()
	}
}

func (p *port) warn(message string, err error) {
	p.inst.host.logger.Warn(message, "class", p.inst.id.space, "key", p.inst.id.key, "port", p.name, "error", err)
}

// pause returns after the given time, or earlier if ctx ends or wake is closed.
func pause(ctx context.Context, length time.Duration, wake <-chan struct{}) {
	timer := time.NewTimer(length)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
}
