package workerport

// This file makes sure that a connection has reached the port's own process. A reservation only keeps Limpet from giving a
// number to another instance. Any server can still take the number while the port's process starts or reloads, as Vite does if
// its own number is busy. A listener that a daemon has opened for the process, as with `docker run -p`, counts as the process's.
//
// A connection counts only if all sockets that listen after the dial were known to be the process's before the dial. They have
// then held the number all the time. A check on one side alone would miss a server that comes or goes during the dial.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/internal/worker/workerport/supervisor"
)

// refusalAge is the time for which a refusal of the same listeners is repeated without a new search. It is below listenPatience.
const refusalAge = 500 * time.Millisecond

var errForeignListener = errors.New("the port's process hasn't started this server, so it gets no requests; it can be another key's. " +
	"If a daemon runs your server, pass the number in its arguments or in PORT, or launch it without the port's start")

// ownListeners remembers which listeners belong to a process, because a search of /proc takes milliseconds.
type ownListeners struct {
	known atomic.Pointer[[]supervisor.Socket]

	// mu admits one search at a time, however many requests wait.
	mu        sync.Mutex
	refused   []supervisor.Socket
	refusal   error
	refusedAt time.Time
}

func containsAll(known *[]supervisor.Socket, listeners []supervisor.Socket) bool {
	return known != nil && len(listeners) > 0 && !slices.ContainsFunc(listeners, func(s supervisor.Socket) bool { return !slices.Contains(*known, s) })
}

// dial connects to the server of a running process. The error wraps errForeignListener if another server has the number.
func (proc *process) dial(ctx context.Context, running *supervisor.Process) (*net.TCPConn, error) {
	p := proc.port
	for {
		known := proc.listeners.known.Load()
		c, err := p.dial(ctx)
		if err != nil {
			return nil, err
		}
		listeners, err := findListeners(p.number)
		if containsAll(known, listeners) {
			return c, nil
		}
		if err == nil {
			err = proc.learnListeners(running, listeners)
		}
		if errors.Is(err, errors.ErrUnsupported) {
			if runtime.GOOS == "linux" && !p.inst.host.hasWarnedOfListeners.Swap(true) {
				go p.warn("this worker can't check that a port's own process has the port's number", err)
			}
			return c, nil
		}
		_ = c.Close()
		if err != nil {
			return nil, err
		}
	}
}

// learnListeners remembers the listeners if they all belong to the process, and otherwise returns an error.
func (proc *process) learnListeners(running *supervisor.Process, listeners []supervisor.Socket) error {
	own, address := &proc.listeners, proc.port.address()
	if len(listeners) == 0 { // the listener has just closed, or a rule of the firewall forwards the number
		return fmt.Errorf("a server without a listening socket answers at %s: %w", address, errForeignListener)
	}
	own.mu.Lock()
	defer own.mu.Unlock()
	if containsAll(own.known.Load(), listeners) {
		return nil
	}
	if slices.Equal(own.refused, listeners) && time.Since(own.refusedAt) < refusalAge {
		return own.refusal
	}
	foreign, err := running.ForeignSockets(proc.port.number, listeners)
	if err != nil {
		return err
	}
	for _, socket := range foreign {
		// Only root can see the sockets of Docker's daemon. No key of another user's worker can become root by accident.
		if socket.User != 0 || hasWorkerOfRoot() {
			own.refused, own.refusedAt = listeners, time.Now()
			own.refusal = fmt.Errorf("another server, of the user %d, listens at %s: %w", socket.User, address, errForeignListener)
			return own.refusal
		}
	}
	own.known.Store(&listeners)
	return nil
}

// hasWorkerOfRoot reports whether a worker that runs as root may have reserved a number on this machine.
func hasWorkerOfRoot() bool {
	table, err := os.ReadFile("/proc/net/udp")
	for line := range strings.Lines(string(table)) {
		const addressField, userField = 1, 7
		if fields := strings.Fields(line); len(fields) > userField && fields[userField] == "0" {
			_, hex, _ := strings.Cut(fields[addressField], ":")
			if number, _ := strconv.ParseInt(hex, 16, 32); number >= firstNumber && number < firstNumber+numberCount {
				return true
			}
		}
	}
	return err != nil || os.Geteuid() == 0
}
