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
//	caller:     an empty order, which asks for SIGTERM, and for SIGKILL after the grace. The end of the pipe asks for SIGKILL.
//	supervisor: a report with the status and the last output, when the main process has ended or a stop has begun
//
// The supervisor exits when all processes have ended. On Linux, it is the same build as its caller. Elsewhere, an upgrade can
// have replaced the program's file, so later releases must understand these lines.
package supervisor

import (
	"os"
	"time"
)

// MaxOutputBytes is how much of the end of a command's output a supervisor keeps.
const MaxOutputBytes = 4 << 10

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

// End describes how a command has ended.
type End struct {
	// Status completes a sentence about the process, such as "has exited with status 1".
	Status string `json:"status,omitempty"`
	// Output is the end of standard output and standard error.
	Output string `json:"output,omitempty"`
}

// Process is a running command with its supervisor. Its methods are safe for use by multiple goroutines.
type Process struct {
	supervisor  *os.Process
	orders      *os.File
	end         End
	ended, gone chan struct{}
}

// Ended returns a channel that is closed when the main process has ended, or the supervisor has begun to stop it.
func (p *Process) Ended() <-chan struct{} { return p.ended }

// End is valid after the channel of [Process.Ended] is closed.
func (p *Process) End() End { return p.end }

// Gone returns a channel that is closed when all processes of the command have ended.
func (p *Process) Gone() <-chan struct{} { return p.gone }
