//go:build unix

package supervisor

// This file is the supervisor's process. One goroutine both collects and signals the processes, so the ID of a child can't
// pass to another process between these steps.

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// A process that isn't a child ends without a signal, so the supervisor also polls while it waits for the last ones.
	firstEndPause = time.Millisecond
	maxEndPause   = 100 * time.Millisecond
	// outputPatience limits the wait for the end of the output, which a process outside the supervisor's reach can keep open.
	outputPatience = time.Second
	readBytes      = 32 << 10
)

func init() { //nolint:gochecknoinits // a supervisor must not run the program's main function
	heldCount, err := strconv.Atoi(os.Getenv(markVariable))
	if err != nil {
		return
	}
	for descriptor := ordersDescriptor; descriptor < firstHeldDescriptor+heldCount; descriptor++ {
		syscall.CloseOnExec(descriptor)
	}
	supervise(json.NewDecoder(os.NewFile(ordersDescriptor, "orders")), json.NewEncoder(os.NewFile(reportsDescriptor, "reports")))
	syscall.Exit(0)
}

// supervise returns when all processes of the command have ended. It ignores errors of reports, because the end of the orders
// shows that the caller is gone.
func supervise(orders *json.Decoder, reports *json.Encoder) {
	// A service manager signals all processes of a service, but only the caller decides about the end. The signals are caught
	// and not ignored, because the command would inherit that. This also undoes the companion's setting.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE)
	childEnded := make(chan os.Signal, 1)
	signal.Notify(childEnded, syscall.SIGCHLD)

	var command order
	if orders.Decode(&command) != nil {
		return
	}
	processes, output, err := startFamily(command)
	if err != nil {
		_ = reports.Encode(report{End: End{Status: "can't be started: " + err.Error()}})
		return
	}
	_ = reports.Encode(report{PID: processes.main})
	mustStop, mustKill := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(mustKill)
		for stop := sync.OnceFunc(func() { close(mustStop) }); orders.Decode(new(order)) == nil; {
			stop()
		}
	}()

	for processes.status == "" {
		select {
		case <-childEnded:
			processes.collect()
		case <-mustKill:
			processes.kill(childEnded)
		case <-mustStop:
			processes.signal(syscall.SIGTERM)
			processes.signal(syscall.SIGCONT)
			_ = reports.Encode(report{End: End{"was stopped", output.text()}})
			// The grace doesn't end with the main process, which can be a shell that dies before its server has cleaned up.
			processes.wait(childEnded, time.After(command.Grace), mustKill)
			processes.kill(childEnded)
			return
		}
	}
	processes.kill(childEnded)
	select {
	case <-output.ended:
	case <-time.After(outputPatience):
	}
	_ = reports.Encode(report{End: End{processes.status, output.text()}})
}

// family is the main process with its process group, and on Linux with all its descendants.
type family struct {
	// main is the ID of the main process, and of its group.
	main int
	// status is empty until the main process has ended.
	status string
	// isGroupGone is true once the group was empty. Another group can then get its ID.
	isGroupGone bool
}

func startFamily(command order) (*family, *tail, error) {
	attributes := becomeSupervisor()
	input, err := os.Open(os.DevNull)
	if err != nil {
		return nil, nil, err
	}
	defer input.Close() //nolint:errcheck // the process has a copy
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer writer.Close() //nolint:errcheck // the process has a copy
	pid, err := syscall.ForkExec(string(command.Path), strings.Split(string(command.Args), "\x00"), &syscall.ProcAttr{
		Dir: string(command.Dir), Env: strings.Split(string(command.Env), "\x00"),
		Files: []uintptr{input.Fd(), writer.Fd(), writer.Fd()}, Sys: attributes,
	})
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", command.Path, err)
	}
	output := &tail{ended: make(chan struct{})}
	go output.read(reader)
	return &family{main: pid}, output, nil
}

// collect removes the children that have ended, and reports whether any process is left.
func (f *family) collect() (hasProcesses bool) {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
		case pid <= 0:
			f.isGroupGone = f.isGroupGone || (f.status != "" && syscall.Kill(-f.main, 0) != nil)
			return err == nil || !f.isGroupGone
		case pid != f.main || f.status != "":
		case status.Signaled():
			f.status = fmt.Sprintf("was ended by signal %d (%v)", int(status.Signal()), status.Signal())
		default:
			f.status = fmt.Sprintf("has exited with status %d", status.ExitStatus())
		}
	}
}

// signal sends s to each process once, because some servers take a second SIGTERM as an order to skip their cleanup.
func (f *family) signal(s syscall.Signal) {
	others := descendantsOutside(f.main)
	if !f.isGroupGone {
		_ = syscall.Kill(-f.main, s)
	}
	for _, pid := range others {
		_ = syscall.Kill(pid, s)
	}
}

// wait returns when no process is left, or when timeout or cancel is ready.
func (f *family) wait(childEnded <-chan os.Signal, timeout <-chan time.Time, cancel <-chan struct{}) {
	for f.collect() {
		select {
		case <-childEnded:
		case <-time.After(maxEndPause):
		case <-timeout:
			return
		case <-cancel:
			return
		}
	}
}

// kill returns when no process is left. It repeats the signal, because a process can fork between the search and the signal.
func (f *family) kill(childEnded <-chan os.Signal) {
	for pause := firstEndPause; f.collect(); pause = min(2*pause, maxEndPause) {
		f.signal(syscall.SIGKILL)
		f.wait(childEnded, time.After(pause), nil)
	}
}

// tail keeps the end of the output. The supervisor reads it, so that a slow or suspended caller never blocks the command.
type tail struct {
	mu    sync.Mutex
	bytes []byte
	ended chan struct{}
}

func (t *tail) read(from *os.File) {
	defer close(t.ended)
	for buffer := make([]byte, readBytes); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		t.mu.Lock()
		t.bytes = append(t.bytes, buffer[max(0, n-MaxOutputBytes):n]...)
		if excess := len(t.bytes) - MaxOutputBytes; excess > 0 {
			t.bytes = t.bytes[:copy(t.bytes, t.bytes[excess:])]
		}
		t.mu.Unlock()
	}
}

func (t *tail) text() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.TrimSpace(strings.ToValidUTF8(string(t.bytes), "?"))
}
