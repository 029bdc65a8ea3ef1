package workerport

// This file starts the processes of ports. Each process has a goroutine, which first waits until its predecessor is gone. So a
// port never has two processes, however starts, restarts and the close overlap, and the close needs to wait only for the last one.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

const (
	// The pause between two dials grows with the time that has passed, so it adds at most a tenth to a start.
	minDialPause = 2 * time.Millisecond
	maxDialPause = 100 * time.Millisecond

	// A start that keeps failing is repeated at least so often that it runs for one part in failedStartShare of the time. So the
	// repair of a server that fails quickly takes effect within seconds.
	failedStartShare = 5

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
	port    *port
	command *Command
	// isAwaited is true if a caller waits for the start, and so gets its error.
	isAwaited bool
	listeners ownListeners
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
// can never work. If ctx ends before the process listens, Start ends the process. An error contains the last output. With
// [Command.NoWait], Start returns at once, and ignores ctx.
//
// If the start fails, also because ctx has ended, or if the process later ends by itself, the next request starts it again.
// [Command.InLoad] has the exception.
func (inst *Instance) Start(ctx context.Context, name string, command Command) error {
	return inst.BeginStart(ctx, name, command)()
}

// BeginStart is like [Instance.Start], but returns the wait as a function, which the caller must call. The order of the calls
// of BeginStart decides which process replaces the other.
func (inst *Instance) BeginStart(ctx context.Context, name string, command Command) (wait func() error) {
	proc, err := inst.replaceProcess(ctx, name, command)
	return func() error {
		if err == nil && !command.NoWait {
			err = proc.awaitStart(ctx)
		}
		if err != nil {
			return fmt.Errorf("start the process of the port %q: %w", name, err)
		}
		return nil
	}
}

func (inst *Instance) replaceProcess(ctx context.Context, name string, command Command) (_ *process, err error) {
	p := inst.port(name)
	if p == nil {
		return nil, errNoSuchPort
	}
	if err := command.check(); err != nil {
		return nil, err
	}
	command.Args, command.Env = slices.Clone(command.Args), maps.Clone(command.Env)
	if command.Dir, err = filepath.Abs(command.Dir); err != nil { // a restart must not depend on the host's later directory
		return nil, fmt.Errorf("find the working directory: %w", err)
	}
	inst.mu.Lock()
	defer inst.mu.Unlock()
	if inst.isClosed {
		return nil, ErrClosed
	}
	if ctx.Err() != nil && !command.NoWait {
		return nil, context.Cause(ctx)
	}
	p.command, p.restartAt, p.nextPause = &command, time.Time{}, 0
	p.needsReload = p.needsReload && inst.wasReady // otherwise, the load itself has started its server again
	return p.launch(!command.NoWait), nil          //nolint:contextcheck // the process outlives its start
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

// launch replaces the port's process with a new run of its command. The caller must hold the instance's mu.
func (p *port) launch(isAwaited bool) *process {
	ctx, stop := context.WithCancelCause(context.Background())
	proc := &process{port: p, command: p.command, isAwaited: isAwaited, stop: stop, started: make(chan struct{}), gone: make(chan struct{})}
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
			proc.recordEnd(ctx, proc.notStartedError(context.Cause(ctx)), nil, 0)
			<-previous.gone
			return
		}
	}
	began := time.Now()
	running, err := proc.spawn(ctx)
	if err != nil {
		proc.recordEnd(ctx, proc.notStartedError(err), nil, 0)
		return
	}
	proc.port.inst.mu.Lock()
	proc.port.running = running
	proc.port.inst.mu.Unlock()
	go func() {
		select {
		case <-proc.port.inst.host.killed:
			running.Kill()
		case <-running.Gone():
		}
	}()

	hasListened, refusal := proc.awaitListening(ctx, running)
	if hasListened {
		began = time.Now()
		select {
		case <-running.Ended():
		case <-ctx.Done():
		}
	}
	running.Stop()
	<-running.Ended()
	program, address := proc.command.Args[0], proc.port.address()
	switch err = context.Cause(ctx); {
	case refusal != nil:
		err = fmt.Errorf("%s was stopped: %w", program, refusal)
	case err != nil && !hasListened:
		err = fmt.Errorf("%w, and the process didn't listen yet at %s; %s", err, address, listenHint)
	case err != nil:
		err = fmt.Errorf("%s was stopped: %w", program, err)
	case hasListened:
		err = fmt.Errorf("%s %s", program, running.Status())
	default:
		err = fmt.Errorf("before it listened at %s, %s %s", address, program, running.Status())
	}
	proc.recordEnd(ctx, err, running, time.Since(began))
	<-running.Gone()
}

func (proc *process) notStartedError(reason error) error {
	return fmt.Errorf("%s wasn't started: %w", proc.command.Args[0], reason)
}

func (proc *process) spawn(ctx context.Context) (*supervisor.Process, error) {
	p := proc.port
	command, err := proc.command.resolve(p.number)
	if err != nil {
		return nil, err
	}
	if c, err := p.dial(ctx); err == nil {
		_ = c.Close()
		return nil, fmt.Errorf("another server already listens at %s", p.address())
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	command.Grace, command.Held = p.inst.host.timing.stopGrace, p.heldFiles()
	return supervisor.Start(command)
}

// awaitListening completes the start when the process listens. It returns false if the process has ended or must be stopped, and
// also an error if another server has taken the number.
func (proc *process) awaitListening(ctx context.Context, running *supervisor.Process) (hasListened bool, refusal error) {
	p, limits := proc.port, proc.port.inst.host.timing
	began, slow := time.Now(), time.After(limits.slowStart)
	for lastFree := began; ; {
		c, err := proc.dial(ctx, running)
		if err == nil {
			_ = c.Close()
			break
		}
		// One refusal proves nothing: a search can miss a socket while it passes from one process to another.
		if !errors.Is(err, errForeignListener) {
			lastFree = time.Now()
		} else if time.Since(lastFree) > limits.listenPatience {
			return false, err
		}
		select {
		case <-slow:
			p.inst.mu.Lock()
			proc.isSlow = true
			p.inst.mu.Unlock()
			go func() {
				p.warn("still waiting for the process of a port", withOutput(p.notListeningError(), running.Output(ctx)))
			}()
		case <-time.After(dialPause(began)):
		case <-running.Ended():
			return false, nil
		case <-ctx.Done():
			return false, nil
		}
	}
	p.inst.mu.Lock()
	defer p.inst.mu.Unlock()
	if ctx.Err() != nil {
		return false, nil
	}
	proc.state = listening
	close(proc.started)
	p.inst.notify()
	return true, nil
}

func (p *port) notListeningError() error {
	return fmt.Errorf("the process doesn't listen at %s yet; %s", p.address(), listenHint)
}

func dialPause(began time.Time) time.Duration {
	return min(max(time.Since(began)/10, minDialPause), maxDialPause)
}

// recordEnd publishes the end of a process, and sets the time of the next restart. running is nil if the process couldn't be
// started. lasted is how long the process has listened, or how long its start has taken if it never has.
func (proc *process) recordEnd(ctx context.Context, reason error, running *supervisor.Process, lasted time.Duration) {
	p, limits := proc.port, proc.port.inst.host.timing
	var output string
	if running != nil {
		output = running.Output(ctx)
	}
	err, hasListened := withOutput(reason, output), proc.state == listening // only this goroutine changes the state
	p.inst.mu.Lock()
	defer p.inst.mu.Unlock()
	p.keepOutput(output, reason)
	if p.running == running {
		p.running = nil
	}
	switch {
	case ctx.Err() != nil, proc.isAwaited && !hasListened: // a caller has caused the end, or gets the error
	case proc.isAwaited && proc.command.InLoad:
		p.requireReload(err)
	default:
		go p.warn("the process of a port has ended; the next request starts it again", err) // the log can block
	}
	if !hasListened {
		proc.startErr = err
		close(proc.started)
	}
	proc.state = ended
	if p.process == proc {
		if !hasListened {
			p.nextPause = min(p.nextPause, max(limits.shortPause, (failedStartShare-1)*lasted))
		} else if lasted >= limits.maxPause {
			p.nextPause = 0
		}
		p.failure, p.restartAt = err, time.Now().Add(p.nextPause)
		p.nextPause = min(max(2*p.nextPause, limits.firstPause), limits.maxPause)
	}
	p.inst.notify()
}
