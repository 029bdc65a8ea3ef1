// Package supervisor runs a command so that none of its processes outlives the caller, even after kill -9.
//
// A killed process can't clean up, and the kernel's signal for a parent's death reaches only direct children. So each command
// gets a supervisor: the current program, started again, which this package takes over during its initialization. A Go worker
// therefore needs no other program. The supervisor has a session of its own, so that signals for the caller's process group
// don't reach it, and it learns of the caller's death from the end of a pipe.
//
// The caller and the supervisor exchange lines of JSON over two pipes:
//
//	caller:     an order with the command
//	supervisor: a report with the process ID
//	caller:     any number of orders that ask for output
//	supervisor: for each, a report with the output since the previous report
//	caller:     an empty order, which asks for SIGTERM, and for SIGKILL after the grace. The end of the pipe asks for SIGKILL.
//	supervisor: a report with the status and the remaining output, when the main process has ended or a stop has begun
//
// The supervisor exits when all processes have ended. On Linux, it is the same build as its caller. Elsewhere, an upgrade can
// have replaced the program's file, so later releases must understand these lines.
package supervisor

import (
	"os"
	"sync"
	"time"
)

// Command describes a process. No text may contain a zero byte.
type Command struct {
	// Path is the absolute path of the program. Args starts with the program's name.
	Path string
	Args []string
	Dir  string
	// Env is the complete environment, as NAME=VALUE.
	Env []string
	// Grace is the time between SIGTERM and SIGKILL after [Process.Stop].
	Grace time.Duration
	// Held contains files that stay open until all processes have ended. The processes don't inherit them.
	Held []*os.File
}

// Socket identifies an open socket on Linux. User is the ID of the user who has created it.
type Socket struct{ Inode, User uint32 }

// Process is a running command with its supervisor. Its methods are safe for use by multiple goroutines.
type Process struct {
	supervisor  *os.Process
	orders      *os.File
	status      string
	ended, gone chan struct{}
	// question holds a channel while an order for output is unanswered. The answer closes that channel.
	question chan chan struct{}

	mu     sync.Mutex
	output tail
}

// Ended returns a channel that is closed when the main process has ended, or the supervisor has begun to stop it.
func (p *Process) Ended() <-chan struct{} { return p.ended }

// Status completes a sentence about the process, such as "has exited with status 1". It is valid after the channel of
// [Process.Ended] is closed.
func (p *Process) Status() string { return p.status }

// Gone returns a channel that is closed when all processes of the command have ended.
func (p *Process) Gone() <-chan struct{} { return p.gone }
