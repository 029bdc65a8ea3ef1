package supervisor

import (
	"context"
	"errors"
)

// Start always fails on Windows.
func Start(Command) (*Process, error) {
	return nil, errors.New("a port can't start a process on Windows; listen at the port's number in the worker's own process, or run the worker in WSL")
}

// Output returns nothing, because no process can be started.
func (*Process) Output(context.Context) string { return "" }

// ForeignSockets is supported only on Linux.
func (*Process) ForeignSockets(int, []Socket) ([]Socket, error) { return nil, errors.ErrUnsupported }

// Stop does nothing, because no process can be started.
func (*Process) Stop() {}

// Kill does nothing, because no process can be started.
func (*Process) Kill() {}
