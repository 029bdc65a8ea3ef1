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
	// readBytes is the capacity of a pipe, so that one read gets all that was written before.
	readBytes = 64 << 10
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
		_ = reports.Encode(report{Status: "can't be started: " + err.Error()})
		return
	}
	defer processes.input.Close() //nolint:errcheck // nothing is written; this also keeps the garbage collector from closing it
	_ = reports.Encode(report{PID: processes.main})
	mustStop, mustKill, wantsOutput := make(chan struct{}), make(chan struct{}), make(chan struct{}, 1)
	go func() {
		defer close(mustKill)
		stop := sync.OnceFunc(func() { close(mustStop) })
		for next := (order{}); orders.Decode(&next) == nil; next = (order{}) {
			if next.WantsOutput {
				wantsOutput <- struct{}{} // never blocks, because the caller has only one question at a time
			} else {
				stop()
			}
		}
	}()

	for processes.status == "" {
		select {
		case <-childEnded:
			processes.collect()
		case <-wantsOutput:
			_ = reports.Encode(report{Output: output.take(), IsAnswer: true})
		case <-mustKill:
			processes.kill(childEnded)
		case <-mustStop:
			processes.signal(syscall.SIGTERM)
			processes.signal(syscall.SIGCONT)
			_ = reports.Encode(report{Status: "was stopped", Output: output.take()})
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
	_ = reports.Encode(report{Status: processes.status, Output: output.take()})
}

// family is the main process with its process group, and on Linux with all its descendants.
type family struct {
	// main is the ID of the main process, and of its group.
	main int
	// status is empty until the main process has ended.
	status string
	// isGroupGone is true once the group was empty. Another group can then get its ID.
	isGroupGone bool
	// input is the other end of standard input. It stays open and silent, because some servers stop at the end of their input.
	input *os.File
}

func startFamily(command order) (*family, *outputReader, error) {
	attributes := becomeSupervisor()
	input, inputWriter, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer input.Close() //nolint:errcheck // the process has a copy
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer writer.Close() //nolint:errcheck // the process has a copy
	pipe, err := reader.SyscallConn()
	if err != nil {
		return nil, nil, err
	}
	pid, err := syscall.ForkExec(string(command.Path), strings.Split(string(command.Args), "\x00"), &syscall.ProcAttr{
		Dir: string(command.Dir), Env: strings.Split(string(command.Env), "\x00"),
		Files: []uintptr{input.Fd(), writer.Fd(), writer.Fd()}, Sys: attributes,
	})
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", command.Path, err)
	}
	output := &outputReader{pipe: pipe, buffer: make([]byte, readBytes), ended: make(chan struct{})}
	go output.readAll()
	return &family{main: pid, input: inputWriter}, output, nil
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

// outputReader keeps the end of the output. The supervisor reads it, so that a slow or suspended caller never blocks the command.
type outputReader struct {
	pipe  syscall.RawConn // doesn't block
	ended chan struct{}

	mu     sync.Mutex
	buffer []byte
	unsent tail
}

func (r *outputReader) readAll() {
	defer close(r.ended)
	for isOpen := true; isOpen; {
		failure := r.pipe.Read(func(descriptor uintptr) bool {
			n, err := r.readOnce(descriptor)
			isOpen = n != 0
			return !errors.Is(err, syscall.EAGAIN)
		})
		isOpen = isOpen && failure == nil
	}
}

func (r *outputReader) readOnce(descriptor uintptr) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, err := syscall.Read(int(descriptor), r.buffer)
	r.unsent.write(r.buffer[:max(n, 0)])
	return n, err
}

// take returns the end of the output since its previous call, including the bytes that are still in the pipe.
func (r *outputReader) take() []byte {
	_ = r.pipe.Control(func(descriptor uintptr) { _, _ = r.readOnce(descriptor) })
	r.mu.Lock()
	defer r.mu.Unlock()
	bytes := r.unsent.bytes()
	r.unsent = nil
	return bytes
}
