package companion

// This file serves the ports of the worker's instances, with package workerport. It adds these lines to the protocol, in which N
// names an instance's ports and M a request. Both are unique in the process, also among the IDs of folders.
//
//	library:   {"has_ports": true, "instances": [...]}     in the first line
//	companion: {"ports": true}                             in the line with the name
//	library:   {"open_ports": {"id": N, "space": ..., "key": ..., "fence": F, "folder": ID or 0,
//	                           "ports": [{"name": ..., "grace_ms": ..., "address": "local" or "public"}]}}
//	companion: {"answer": {"id": N, "numbers": {NAME: NUMBER}}} or {"answer": {"id": N, "error": TEXT}}
//	library:   {"start": {"id": M, "instance": N, "port": NAME, "arguments": [...], "cwd": ..., "env": {...},
//	                      "no_wait": BOOL, "in_load": BOOL}}
//	companion: {"answer": {"id": M}} when the process listens or at once with no_wait, or {"answer": {"id": M, "error": TEXT}}
//	companion: {"ended": N}            after ports_ready: a process with in_load has listened and then ended, so the library replaces
//	                                   its instance
//	library:   {"port_output": {"id": M, "instance": N, "port": NAME}}
//	companion: {"answer": {"id": M, "output": TEXT}} or {"answer": {"id": M, "error": TEXT}}
//	library:   {"call_ended": N}       has no answer; the next request starts an ended process without a pause
//	library:   {"cancel_start": M}     ends the process unless it listens already; the start still gets its answer
//	library:   {"ports_ready": N}      has no answer; requests are forwarded from now on
//	library:   {"drain_ports": {"id": M, "instance": N, "timeout_ms": T}}     answered when all connections have ended or are cut
//	library:   {"close_ports": {"id": M, "instance": N}}                      answered when all processes have ended
//	companion: {"lost": N}             the numbers couldn't be reserved again, so the library drops its instance
//
// The processes and the reservations end with the companion. So its successor gets all instances in "instances", as in open_ports
// and with "is_ready". Each port also has its "number", and its latest "start", which the next request repeats. That start
// keeps "in_load" only if it has succeeded, and the successor then sends "ended". The library repeats its unanswered lines.
//
// The lines of one instance take effect in their order, but in other goroutines. So neither a slow process nor a full pipe keeps
// the companion from reading its input, and from watching its parent.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/workerport"
)

var errStartCancelled = errors.New("the start was cancelled")

// portServer has the ports of a worker's instances. Only the goroutine that reads the library's lines calls apply and killAll.
type portServer struct {
	library *output
	log     *slog.Logger
	host    *workerport.Host
	folders *folderServer // nil without a disk
	// ctx ends when all ports must be closed.
	ctx    context.Context //nolint:containedctx // it is the lifetime of the server
	cancel context.CancelFunc
	// restoring counts the instances of the previous companion that haven't yet reserved their numbers again.
	restoring sync.WaitGroup

	mu        sync.Mutex
	instances map[int64]*portInstance
	starts    map[int64]context.CancelCauseFunc
}

// portInstance is an instance from its line open_ports until its processes have ended.
type portInstance struct {
	// ports is nil if they couldn't be opened. Only steps use it.
	ports *workerport.Instance
	// lastStep is closed when the latest step has taken effect.
	lastStep chan struct{}
}

// newPortServer starts to restore the instances of the first line.
func newPortServer(ctx context.Context, cfg *config, folders *folderServer, library *output) *portServer {
	s := &portServer{
		library: library, log: slog.New(library), folders: folders,
		instances: map[int64]*portInstance{}, starts: map[int64]context.CancelCauseFunc{},
	}
	s.ctx, s.cancel = context.WithCancel(ctx)
	s.host = workerport.NewHost(s.log)
	for _, request := range cfg.Instances {
		s.restoring.Add(1)
		s.open(request, func(_ *workerport.Instance, err error) {
			s.restoring.Done()
			if err != nil && s.ctx.Err() == nil {
				library.send(message{Lost: &request.ID})
				s.log.Warn("an instance has lost its ports while the companion was restarted", "class", request.Space, "key", request.Key, "error", err)
			}
		})
	}
	return s
}

// runTunnels keeps the worker's tunnels until the server is closed. It begins after the restoration, during which a node would
// take an instance for unloaded.
func (s *portServer) runTunnels(tunnels member.Tunnels, isRegistered <-chan struct{}) {
	s.restoring.Wait()
	select {
	case <-isRegistered:
		tunnels.Handle, tunnels.Logger = s.host.Handle, s.log
		tunnels.Run(s.ctx)
	case <-s.ctx.Done():
	}
}

// apply handles the fields of a line that are about ports. It never blocks.
func (s *portServer) apply(u update) {
	if request := u.OpenPorts; request != nil && s.instance(request.ID) == nil {
		s.open(*request, func(ports *workerport.Instance, err error) {
			result := answer{ID: request.ID}
			if err == nil {
				result.Numbers = map[string]int{}
				for _, port := range request.Ports {
					result.Numbers[port.Name] = ports.Number(port.Name)
				}
			}
			s.answer(result, err)
		})
	}
	if u.Start != nil {
		s.start(*u.Start)
	}
	if u.CancelStart != nil {
		s.mu.Lock()
		if cancel := s.starts[*u.CancelStart]; cancel != nil {
			cancel(errStartCancelled)
		}
		s.mu.Unlock()
	}
	if u.PortsReady != nil {
		s.enqueue(*u.PortsReady, func(ports *workerport.Instance, _ func()) {
			if ports != nil {
				ports.Ready()
			}
		})
	}
	if request := u.PortOutput; request != nil {
		s.enqueue(request.Instance, func(ports *workerport.Instance, admitNext func()) {
			admitNext()
			if ports == nil {
				s.answer(answer{ID: request.ID}, fmt.Errorf("read the output of the port %q: %w", request.Port, workerport.ErrClosed))
				return
			}
			text, err := ports.Output(s.ctx, request.Port)
			s.answer(answer{ID: request.ID, Output: &text}, err)
		})
	}
	if u.CallEnded != nil {
		s.enqueue(*u.CallEnded, func(ports *workerport.Instance, _ func()) {
			if ports != nil {
				ports.CallEnded()
			}
		})
	}
	if request := u.DrainPorts; request != nil {
		s.enqueue(request.Instance, func(ports *workerport.Instance, admitNext func()) {
			ctx, cancel := context.WithTimeout(s.ctx, time.Duration(request.TimeoutMs)*time.Millisecond)
			defer cancel()
			wait := func() {}
			if ports != nil {
				wait = ports.BeginDrain(ctx)
			}
			admitNext()
			wait()
			s.answer(answer{ID: request.ID}, nil)
		})
	}
	if request := u.ClosePorts; request != nil {
		s.enqueue(request.Instance, func(ports *workerport.Instance, admitNext func()) {
			if ports != nil {
				ports.Close()
			}
			s.forget(request.Instance)
			admitNext()
			s.answer(answer{ID: request.ID}, nil)
		})
	}
}

// open reserves the numbers of an instance, once its folder is locked, and passes the result to report.
func (s *portServer) open(request portsRequest, report func(*workerport.Instance, error)) {
	spec := workerport.Spec{Space: request.Space, Key: request.Key, Fence: request.Fence}
	spec.OnNeedsReload = func() { s.library.send(message{Ended: &request.ID}) }
	for _, port := range request.Ports {
		wanted := workerport.PortSpec{Name: port.Name, Grace: time.Duration(port.GraceMs) * time.Millisecond, HasPublicAddress: port.Address == "public", Number: port.Number}
		if port.Start != nil {
			wanted.Started = new(port.Start.command())
		}
		spec.Ports = append(spec.Ports, wanted)
	}
	awaitLock := func() (*os.File, error) { return nil, nil }
	if request.Folder != 0 {
		awaitLock = s.folders.lockOf(request.Folder)
	}
	opened := make(chan struct{})
	inst := &portInstance{lastStep: opened}
	s.mu.Lock()
	s.instances[request.ID] = inst
	s.mu.Unlock()
	go func() {
		var err error
		if spec.Lock, err = awaitLock(); err == nil {
			inst.ports, err = s.host.Open(spec)
		}
		if err != nil {
			s.forget(request.ID)
		} else if request.IsReady {
			inst.ports.Ready()
		}
		close(opened)
		report(inst.ports, err)
	}()
}

func (s *portServer) start(request startRequest) {
	ctx, cancel := context.WithCancelCause(s.ctx)
	s.mu.Lock()
	s.starts[request.ID] = cancel
	s.mu.Unlock()
	s.enqueue(request.Instance, func(ports *workerport.Instance, admitNext func()) {
		defer cancel(nil)
		wait := func() error {
			return fmt.Errorf("start the process of the port %q: %w", request.Port, workerport.ErrClosed)
		}
		if ports != nil {
			wait = ports.BeginStart(ctx, request.Port, request.command())
		}
		admitNext()
		err := wait()
		s.mu.Lock()
		delete(s.starts, request.ID)
		s.mu.Unlock()
		s.answer(answer{ID: request.ID}, err)
		if err != nil && errors.Is(context.Cause(ctx), errStartCancelled) { // the library no longer waits for the error
			s.log.Warn("the process of a port didn't listen in time", "error", err)
		}
	})
}

// enqueue runs step in a new goroutine, after the instance's earlier steps have returned or have called admitNext. The step gets
// nil if the instance is unknown, or its ports couldn't be opened.
func (s *portServer) enqueue(id int64, step func(ports *workerport.Instance, admitNext func())) {
	inst := s.instance(id)
	if inst == nil {
		go step(nil, func() {})
		return
	}
	previous, done := inst.lastStep, make(chan struct{})
	inst.lastStep = done
	go func() {
		admitNext := sync.OnceFunc(func() { close(done) })
		defer admitNext()
		<-previous
		step(inst.ports, admitNext)
	}()
}

func (s *portServer) instance(id int64) *portInstance {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.instances[id]
}

func (s *portServer) forget(id int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.instances, id)
}

func (s *portServer) answer(result answer, err error) {
	if err != nil {
		result.Error = err.Error()
	}
	if s.ctx.Err() == nil {
		s.library.send(message{Answer: &result})
	}
}

// killAll cuts all connections, and kills all processes. The returned channel is closed when they have ended, and the numbers
// are free. It accepts a nil receiver.
func (s *portServer) killAll() <-chan struct{} {
	done := make(chan struct{})
	if s == nil {
		close(done)
		return done
	}
	s.cancel()
	s.host.Kill()
	s.mu.Lock()
	defer s.mu.Unlock()
	var closing sync.WaitGroup
	for _, inst := range s.instances {
		closing.Go(func() {
			if <-inst.lastStep; inst.ports != nil {
				inst.ports.Close()
			}
		})
	}
	go func() {
		closing.Wait()
		close(done)
	}()
	return done
}
