package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
)

// signalExitBase is the number that shells add to a signal to get the exit code of a program.
const signalExitBase = 128

// process is the process of the program from one start until its end.
type process struct {
	cmd   *exec.Cmd
	group processGroup
	ended chan struct{}
	// exitCode is the exit code that a shell would return. The next field describes it in words. Both are valid after
	// ended is closed.
	exitCode int
	exitText string
	// suspended receives the signal that has suspended the program, such as SIGTSTP. It receives one value for each time.
	suspended chan syscall.Signal
	// forwardedSignals contains the signals that the agent has forwarded to the program.
	forwardedSignals []syscall.Signal
	// mayFinish is true from the signal that asks the program to exit until the signal that kills it.
	mayFinish atomic.Bool
}

// startProcess starts the program. Linux kills the program when the thread that started it ends, so the same thread also waits
// for the program.
func startProcess(cfg *Config, env []string, isDevelopment bool) (*process, error) {
	cmd := exec.Command(cfg.Command[0], cfg.Command[1:]...) //nolint:noctx // a context would kill the program, but the agent first asks it to end
	cmd.Stdin, cmd.Stdout, cmd.Stderr = programInput(cfg.Stdin), cfg.Stdout, cfg.Stderr
	cmd.Env, cmd.SysProcAttr = env, processAttributes()
	// Child processes can keep the output open after the program has ended. Wait only for this time until they close
	// it.
	const leftovers = 2 * time.Second
	cmd.WaitDelay = leftovers
	p := &process{cmd: cmd, ended: make(chan struct{}), suspended: make(chan syscall.Signal)}
	started := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		err := cmd.Start()
		if err == nil {
			p.initGroup()
		}
		started <- err
		if err != nil {
			return
		}
		go p.watchSuspensions() // returns when the program has ended
		if !isDevelopment {
			err = cmd.Wait()
			_ = p.signal(syscall.SIGKILL) // kill the child processes that still run, so that they send no calls after the next start
		} else {
			dismissGuard := p.group.guard()
			err = cmd.Wait()
			p.endGroup()
			dismissGuard()
		}
		p.exitCode, p.exitText = describeExit(cmd.ProcessState, err)
		close(p.ended)
	}()
	if err := <-started; err != nil {
		return nil, startError(cfg.Command[0], err)
	}
	return p, nil
}

// StartError means that a program could not be started.
type StartError struct {
	// Code is the exit code that a shell returns in this case: 126 or 127.
	Code int
	err  error
}

func (e *StartError) Error() string { return e.err.Error() }
func (e *StartError) Unwrap() error { return e.err }

func startError(program string, err error) error {
	code, err := ExplainStartError(program, err)
	return &StartError{Code: code, err: err}
}

// describeExit returns the exit code that a shell would return, and a description of it.
func describeExit(state *os.ProcessState, err error) (code int, how string) {
	if state == nil {
		return 1, fmt.Sprint(err)
	}
	if by, ok := signalThatEnded(state); ok {
		return signalExitBase + int(by), "ended by signal " + by.String()
	}
	return state.ExitCode(), fmt.Sprintf("ended with status %d", state.ExitCode())
}

// stop ends the program with the signal by. It kills the program if it still runs after the time patience, or as soon
// as killNow receives a value. It returns when the program has ended.
func (p *process) stop(by syscall.Signal, patience time.Duration, killNow <-chan os.Signal) {
	p.mayFinish.Store(true)
	_ = p.signal(by)
	p.resume()
	timer := time.NewTimer(patience)
	defer timer.Stop()
	select {
	case <-p.ended:
		return
	case <-timer.C:
	case <-killNow:
	}
	p.mayFinish.Store(false)
	_ = p.signal(syscall.SIGKILL)
	<-p.ended
}

// ExplainStartError adds advice to the error of a program that can't be started. It also returns the exit code that a shell
// would return.
func ExplainStartError(program string, err error) (int, error) {
	const notRunnable, notFound = 126, 127
	code, hint := notRunnable, ""
	switch {
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		code = notFound
		if _, err := os.Stat(program); err == nil {
			hint = "; the file exists, but the interpreter in its first line or its loader does not"
		}
	case errors.Is(err, syscall.ENOEXEC):
		hint = "; a script needs a first line such as #!/bin/sh; or run it with its interpreter: -- sh " + program
	case errors.Is(err, fs.ErrPermission):
		hint = "; make it executable with `chmod +x " + program + "`"
	}
	return code, fmt.Errorf("CMD is %q: could not run the program: %w%s", program, err, hint)
}
