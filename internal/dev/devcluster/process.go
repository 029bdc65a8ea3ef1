package devcluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// Command describes a process to start.
type Command struct {
	Name string   // for error messages
	Args []string // the program and its arguments
	Env  []string // added to the environment of this process
	Log  string   // file to which the process appends its output
	// Detached processes continue when this process dies. On Linux, processes that are not detached get SIGTERM then.
	Detached bool
}

// Process is a child of this process. It has a process group of its own. A nil Process is not running; only Running,
// Signal, Stop and Kill can be called on it.
type Process struct {
	cmd        *exec.Cmd
	done       chan struct{}
	err        error        // result of Wait; only valid after done is closed
	stopSignal atomic.Int32 // last signal from [Process.Signal] that ends a process; 0 if there was none
}

// Start starts the process. The process does not inherit the environment variables for TLS, because a node would read
// them as its own settings.
func (c Command) Start() (*Process, error) {
	if err := os.MkdirAll(filepath.Dir(c.Log), 0o700); err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Name, err)
	}
	log, err := os.OpenFile(c.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Name, err)
	}
	defer func() { _ = log.Close() }()
	// The process can outlive the caller, so it has no context. Signals stop it.
	cmd := exec.CommandContext(context.Background(), c.Args[0], c.Args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Env = log, log, append(childEnv(), c.Env...)
	cmd.SysProcAttr = childAttributes(!c.Detached)
	p := &Process{cmd: cmd, done: make(chan struct{})}
	started := make(chan error)
	go func() {
		// Linux sends the SIGTERM when the thread that started the child ends. Keep the thread, so that no other goroutine
		// can end it.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			p.err = cmd.Wait()
			close(p.done)
		}
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Name, err)
	}
	return p, nil
}

func childEnv() []string {
	return slices.DeleteFunc(os.Environ(), func(e string) bool {
		return strings.HasPrefix(e, "LIMPET_TLS_") || strings.HasPrefix(e, "LIMPET_INSECURE=")
	})
}

// PID returns the process id.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process has ended.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the process has not ended yet. A frozen process is running.
func (p *Process) Running() bool {
	if p == nil {
		return false
	}
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Signal sends a signal to the process and its process group. It does nothing if the process has ended.
func (p *Process) Signal(s syscall.Signal) {
	if !p.Running() {
		return
	}
	if s == syscall.SIGTERM || s == syscall.SIGKILL {
		p.stopSignal.Store(int32(s))
	}
	_ = signalGroup(p.PID(), s)
}

// Stop sends SIGTERM or SIGKILL, and waits until the process has ended. A frozen process continues, so that it can end.
// If the process still runs after timeout, Stop kills it and returns an error.
func (p *Process) Stop(s syscall.Signal, timeout time.Duration) error {
	if !p.Running() {
		return nil
	}
	p.Signal(s)
	p.Signal(thawSignal)
	select {
	case <-p.done:
		return nil
	case <-time.After(timeout):
		p.Kill()
		return fmt.Errorf("still running %s after the signal %q", timeout, s)
	}
}

// Kill kills the process and its process group, and waits until the process has ended.
func (p *Process) Kill() {
	if p.Running() {
		p.Signal(syscall.SIGKILL)
		<-p.done
	}
}

// StopSignal returns the last SIGTERM or SIGKILL that Signal sent, or 0 if the process was never told to end.
func (p *Process) StopSignal() syscall.Signal { return syscall.Signal(p.stopSignal.Load()) }

// ExitCode returns the exit code. It returns -1 if the process is running or was ended by a signal.
func (p *Process) ExitCode() int {
	if p.Running() {
		return -1
	}
	return p.cmd.ProcessState.ExitCode()
}

// Err returns nil if the process has ended with exit code 0. It must not be called before the process has ended.
func (p *Process) Err() error { return p.err }

// describeEnd describes how the process has ended, for example "exit status 1".
func (p *Process) describeEnd() string {
	if p.err == nil {
		return "exit 0"
	}
	return p.err.Error()
}

// Exit reports that a node or worker has ended.
type Exit struct {
	Name, How string
	pid       int
}

// processSpec describes the process of a node or worker.
type processSpec struct {
	name    string
	command Command
	// commandMark is a part of the process's command line. No other program has the same text in its command line.
	commandMark string
	worker      bool // a worker of the demo
}

func (d *Cluster) node(n int) processSpec {
	program := d.Programs[n]
	if program == "" {
		program = d.Program
	}
	m := processSpec{name: d.Name(n), commandMark: "server\x00--name\x00" + d.Name(n) + "\x00"}
	m.command = Command{Name: m.name, Args: append([]string{program}, d.args(n)...), Env: d.Settings, Log: d.logFile(m.name)}
	return m
}

// logFile returns the path of the log of a node or worker.
func (d *Cluster) logFile(name string) string {
	if d.LogDir != "" {
		return filepath.Join(d.LogDir, name+".log")
	}
	return d.Path(name, "log")
}

func (d *Cluster) pidFile(name string) string { return d.Path(name + ".pid") }

// spawn starts a node or worker, and writes its process id to a file, so that other commands find it.
func (d *Cluster) spawn(m processSpec, detached bool) (*Process, error) {
	c := m.command
	if c.Args[0] == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("find this program: %w", err)
		}
		c.Args[0] = self
	}
	if d.Wrap != nil {
		c.Args = d.Wrap(m.name, c.Args)
	}
	c.Detached = detached
	p, err := c.Start()
	if err != nil {
		return nil, err
	}
	if err := files.WriteAtomically(d.pidFile(m.name), []byte(strconv.Itoa(p.PID())+"\n")); err != nil {
		p.Kill()
		return nil, fmt.Errorf("start %s: %w", m.name, err)
	}
	return p, nil
}

// startChild starts a node or worker that ends with this process, and reports its end to [Cluster.Exits].
func (d *Cluster) startChild(m processSpec) (*Process, error) {
	exits := d.Exits()
	p, err := d.spawn(m, false)
	if err != nil {
		return nil, err
	}
	go func() {
		<-p.done
		select {
		case exits <- Exit{m.name, p.describeEnd(), p.PID()}:
		default: // the channel is full, so the caller doesn't read it
		}
	}()
	return p, nil
}

// Exits returns a channel that receives a value when a child of this process has ended. If the caller doesn't read the
// channel, it misses some values.
func (d *Cluster) Exits() chan Exit {
	if d.exits == nil {
		const room = 64
		d.exits = make(chan Exit, room)
	}
	return d.exits
}

// pid returns the process id of a node or worker, or 0 if it is not running.
func (d *Cluster) pid(m processSpec) int {
	pid, err := strconv.Atoi(readValue(d.pidFile(m.name)))
	if err != nil || !isRunningWith(pid, m.commandMark) {
		return 0
	}
	return pid
}

// isRunningWith reports whether the process exists and has mark in its command line. Without this check, the process id
// in an old file could belong to another program. If the command line can't be read, the process counts as the right
// one.
func isRunningWith(pid int, mark string) bool {
	if pid <= 0 {
		return false
	}
	args, known, exists := commandLine(pid)
	return exists && (!known || strings.Contains(args, mark))
}

// isStopped reports whether the process is stopped by a signal. It returns false on systems without /proc.
func isStopped(pid int) bool {
	fields := statFields(pid)
	return len(fields) > 0 && fields[0] == "T"
}

// isExiting reports whether the process has begun to exit, and may still hold locks and ports. Its command line is
// already gone then. A thread that waits for the disk can prolong this. It returns false on systems without /proc.
func isExiting(pid int) bool {
	const flagsField, threadsField, exitingFlag = 6, 17, 0x4 // see proc_pid_stat(5)
	fields := statFields(pid)
	if len(fields) <= threadsField {
		return false
	}
	flags, _ := strconv.ParseUint(fields[flagsField], 10, 64)
	hasEnded := fields[0] == "Z" && fields[threadsField] == "1"
	return flags&exitingFlag != 0 && !hasEnded
}

// statFields returns the fields of /proc/PID/stat, beginning with the state, or nothing if the file can't be read.
func statFields(pid int) []string {
	stat, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	_, after, _ := strings.Cut(string(stat), ") ") // skip the program's name, which is in parentheses and can contain spaces
	return strings.Fields(after)
}

// signal sends a signal to a node or worker. It returns an [Error] if the process is not running.
func (d *Cluster) signal(m processSpec, s syscall.Signal) error {
	pid := d.pid(m)
	if pid == 0 {
		return newErrorf(Conflict, "%s is not running", m.name)
	}
	if err := sendSignal(pid, s); err != nil {
		return fmt.Errorf("signal %s: %w", m.name, err)
	}
	return nil
}

// awaitEnd waits up to 10 seconds until the process of a node or worker has ended.
func (d *Cluster) awaitEnd(ctx context.Context, m processSpec) error {
	const patience, poll = 10 * time.Second, 10 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(poll)
	defer tick.Stop()
	pid, _ := strconv.Atoi(readValue(d.pidFile(m.name)))
	for d.pid(m) != 0 || isExiting(pid) {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s did not exit: %w", m.name, ctx.Err())
		case <-tick.C:
		}
	}
	return nil
}

func logTail(file string) string {
	raw, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	const most = 2000
	return string(raw[max(0, len(raw)-most):])
}
