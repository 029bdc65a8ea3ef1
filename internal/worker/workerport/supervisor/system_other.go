//go:build unix && !linux

package supervisor

import (
	"errors"
	"os"
	"syscall"
)

func ownProgram() (string, error) { return os.Executable() }

// becomeSupervisor returns the attributes of the main process.
func becomeSupervisor() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// descendantsOutside finds nothing, so a process that leaves its group escapes.
func descendantsOutside(int) []int { return nil }

// ForeignSockets is supported only on Linux.
func (*Process) ForeignSockets(int, []Socket) ([]Socket, error) { return nil, errors.ErrUnsupported }
