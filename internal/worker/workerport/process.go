package workerport

// This file starts the processes of ports. Each process has a goroutine, which first waits until its predecessor is gone. So a
// port never has two processes, however starts, restarts and the close overlap, and the close needs to wait only for the last one.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

const (
	// The pause between two dials grows with the time that has passed, so it adds at most a tenth to a start.
	minDialPause = 2 * time.Millisecond
	maxDialPause = 100 * time.Millisecond

	listenHint = "the server must listen on 127.0.0.1 at the port's number, which is also in PORT; localhost can mean ::1, which Limpet doesn't use"
)

// ErrReplaced is wrapped by the error of a start whose process didn't listen before the next start of the same port.
var ErrReplaced = errors.New("another start has replaced the process")

type processState int

const (
	starting processState = iota
	listening
	ended
)

// process is one attempt to run a port's command.
type process struct {
	port      *port
	command   *Command
	isRestart bool
	// stop ends the process with SIGTERM. Its argument is the reason.
	stop context.CancelCauseFunc
	// started is closed when the process listens, or has failed before that with startErr.
	started  chan struct{}
	startErr error
	// gone is closed when the process, its descendants and all its predecessors have ended.
	gone chan struct{}

	// The instance's mu guards state and isSlow, which is true if the start has taken longer than slowStart.
	state  processState
	isSlow bool
}

// Start starts the process of a port, and returns when it listens. It first ends the port's previous process, unless the command
// is invalid. If ctx ends before the process listens, Start ends the process. An error contains the last output.
//
// If the process later ends by itself, the next request starts it again. A process that has never listened isn't started again.
func (inst *Instance) Start(ctx context.Context, name string, command Command) error {
	return inst.BeginStart(ctx, name, command)()
}

// BeginStart is like [Instance.Start], but returns the wait as a function, which the caller must call. The order of the calls
// of BeginStart decides which process replaces the other.
func (inst *Instance) BeginStart(ctx context.Context, name string, command Command) (wait func() error) {
	proc, err := inst.replaceProcess(ctx, name, &Command{slices.Clone(command.Args), command.Dir, maps.Clone(command.Env)})
	return func() error {
		if err == nil {
			err = proc.awaitStart(ctx)
		}
		if err != nil {
			return fmt.Errorf("start the process of the port %q: %w", name, err)
		}
		return nil
	}
}

func (inst *Instance) replaceProcess(ctx context.Context, name string, command *Command) (*process, error) {
	p := inst.port(name)
	if p == nil {
		return nil, errors.New("the instance has no such port")
	}
	resolved, err := command.resolve(p.number)
	if err != nil {
		return nil, err
	}
	command.Dir = resolved.Dir // a restart must not depend on the host's later directory
	inst.mu.Lock()
	defer inst.mu.Unlock()
	if inst.isClosed {
		return nil, ErrClosed
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	p.command, p.restartAt, p.nextPause = nil, time.Time{}, 0
	return p.launch(command, false), nil //nolint:contextcheck // the process outlives its start
}

func (proc *process) awaitStart(ctx context.Context) error {
	select {
	case <-proc.started:
	case <-ctx.Done():
		proc.port.inst.mu.Lock()
		if proc.state == starting {
			proc.stop(context.Cause(ctx))
		}
		proc.port.inst.mu.Unlock()
		// The wait for the last output is limited, because the predecessor can take long to end.
		select {
		case <-proc.started:
		case <-time.After(proc.port.inst.host.timing.stopGrace):
			return context.Cause(ctx)
		}
	}
	return proc.startErr
}

// launch replaces the port's process. The caller must hold the instance's mu.
func (p *port) launch(command *Command, isRestart bool) *process {
	ctx, stop := context.WithCancelCause(context.Background())
	proc := &process{port: p, command: command, isRestart: isRestart, stop: stop, started: make(chan struct{}), gone: make(chan struct{})}
	previous := p.process
	if previous != nil {
		previous.stop(ErrReplaced)
	}
	p.process = proc
	p.inst.notify()
	go proc.run(ctx, previous)
	return proc
}

// run is the life of a process. ctx ends when the process must be stopped.
func (proc *process) run(ctx context.Context, previous *process) {
	defer close(proc.gone)
	if previous != nil {
		select {
		case <-previous.gone:
		case <-ctx.Done():
			proc.recordEnd(ctx, context.Cause(ctx), 0)
			<-previous.gone
			return
		}
	}
	running, err := proc.spawn(ctx)
	if err != nil {
		proc.recordEnd(ctx, err, 0)
		return
	}
	go func() {
		select {
		case <-proc.port.inst.host.killed:
			running.Kill()
		case <-running.Gone():
		}
	}()

	var uptime time.Duration
	hasListened := proc.awaitListening(ctx, running)
	if hasListened {
		began := time.Now()
		select {
		case <-running.Ended():
		case <-ctx.Done():
		}
		uptime = time.Since(began)
	}
	running.Stop()
	<-running.Ended()
	switch err = context.Cause(ctx); {
	case err != nil && !hasListened:
		err = fmt.Errorf("%w, and the process didn't listen yet at %s; %s", err, proc.port.address(), listenHint)
	case err != nil:
	case hasListened:
		err = fmt.Errorf("%s %s", proc.command.Args[0], running.End().Status)
	default:
		err = fmt.Errorf("before it listened at %s, %s %s", proc.port.address(), proc.command.Args[0], running.End().Status)
	}
	if output := running.End().Output; output != "" {
		err = fmt.Errorf("%w. Its last output:\n%s", err, output)
	}
	proc.recordEnd(ctx, err, uptime)
	<-running.Gone()
}

func (proc *process) spawn(ctx context.Context) (*supervisor.Process, error) {
	p := proc.port
	command, err := proc.command.resolve(p.number)
	if err != nil {
		return nil, err
	}
	if p.isListening(ctx) {
		return nil, fmt.Errorf("another server already listens at %s", p.address())
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	command.Grace, command.Held = p.inst.host.timing.stopGrace, p.heldFiles()
	return supervisor.Start(command)
}

func (p *port) isListening(ctx context.Context) bool {
	c, err := p.dial(ctx)
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// awaitListening completes the start when the process listens. It returns false if the process has ended or must be stopped.
func (proc *process) awaitListening(ctx context.Context, running *supervisor.Process) bool {
	p := proc.port
	slow := time.After(p.inst.host.timing.slowStart)
	for began := time.Now(); !p.isListening(ctx); {
		select {
		case <-slow:
			p.inst.mu.Lock()
			proc.isSlow = true
			p.inst.mu.Unlock()
			go p.warn("still waiting for the process of a port", p.notListeningError())
		case <-time.After(dialPause(began)):
		case <-running.Ended():
			return false
		case <-ctx.Done():
			return false
		}
	}
	p.inst.mu.Lock()
	defer p.inst.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}
	proc.state, p.command = listening, proc.command
	close(proc.started)
	p.inst.notify()
	return true
}

func (p *port) notListeningError() error {
	return fmt.Errorf("the process doesn't listen at %s yet; %s", p.address(), listenHint)
}

func dialPause(began time.Time) time.Duration {
	return min(max(time.Since(began)/10, minDialPause), maxDialPause)
}

// recordEnd publishes the end of a process, and sets the time of the next restart. uptime is how long the process has listened.
func (proc *process) recordEnd(ctx context.Context, err error, uptime time.Duration) {
	p, limits := proc.port, proc.port.inst.host.timing
	p.inst.mu.Lock()
	defer p.inst.mu.Unlock()
	if ctx.Err() == nil && (proc.state == listening || proc.isRestart) { // otherwise, a caller has caused the end or gets the error
		go p.warn("the process of a port has ended; the next request starts it again", err) // the log can block
	}
	if proc.state == starting {
		proc.startErr = err
		close(proc.started)
	}
	proc.state = ended
	if p.process == proc {
		if uptime >= limits.maxPause {
			p.nextPause = 0
		}
		p.failure, p.restartAt = err, time.Now().Add(p.nextPause)
		p.nextPause = min(max(2*p.nextPause, limits.firstPause), limits.maxPause)
	}
	p.inst.notify()
}
