package format1

import (
	"io"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Machine replays entries of log format 1. To keep builds fast, its state is hidden behind an interface value, and its
// methods are not inlined. Otherwise, importers would compile all tables of the state again.
type Machine struct{ hidden any }

func unwrapMachine(m *Machine) *machine {
	h, _ := m.hidden.(*machine)
	return h
}

// NewMachine returns a machine that has not replayed any entry yet.
//
//go:noinline
func NewMachine() *Machine { return &Machine{newMachine(newState())} }

// ReadSnapshot builds a machine from a snapshot that release 0.0.1 could have written. It returns an error for a
// snapshot with records or fields that the release did not have.
//
//go:noinline
func ReadSnapshot(r io.Reader) (*Machine, error) {
	m, err := readSnapshot(r)
	if err != nil {
		return nil, err
	}
	return &Machine{m}, nil
}

// Replay applies an entry. It returns the result of each command, and the finished runs that the entry removed from the
// state, encoded as the history stores them, oldest end first.
//
//go:noinline
func (m *Machine) Replay(e *limpetv1.Entry) (results []Result, removed [][]byte) {
	return unwrapMachine(m).replay(e)
}

// Clone returns an independent copy. It takes the same time for a state of any size.
//
//go:noinline
func (m *Machine) Clone() *Machine { return &Machine{newMachine(unwrapMachine(m).st.clone())} }

// WriteSnapshot writes the state as a snapshot.
//
//go:noinline
func (m *Machine) WriteSnapshot(w io.Writer) error {
	return View{st: unwrapMachine(m).st}.WriteSnapshot(w)
}

// Stamp returns the cluster time and the wall time of the latest entry, both in nanoseconds.
//
//go:noinline
func (m *Machine) Stamp() (instant, wall int64) {
	s := unwrapMachine(m).st.stamp
	return int64(s.Instant), s.Wall
}
