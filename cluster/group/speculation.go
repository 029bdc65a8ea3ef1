package group

import (
	"errors"
	"fmt"
	"sync"

	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// speculations is a queue of the leader's entries in flight, with the state after each one; see [Machine]. Raft passes
// the leader the same byte slice that it proposed, so an entry is identified by the address of its bytes.
type speculations struct {
	mu    sync.Mutex
	queue []propose.Speculation
}

// storeSpeculation stores the result that the leader computed for an entry before it proposed the entry.
func (f *Machine) storeSpeculation(s propose.Speculation) {
	f.speculations.mu.Lock()
	defer f.speculations.mu.Unlock()
	f.speculations.queue = append(f.speculations.queue, s)
}

// forgetSpeculations removes all results that this node computed in advance as the leader. It is called when the
// leader's duties end or are paused. If the entries are committed later, they are applied normally.
func (f *Machine) forgetSpeculations() {
	f.speculations.mu.Lock()
	defer f.speculations.mu.Unlock()
	f.speculations.queue = nil
}

// takeResult returns the result that the leader computed in advance for an entry. It removes this result and all
// earlier ones.
func (s *speculations) takeResult(data []byte) (propose.Speculation, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.queue {
		if isSameSlice(s.queue[i].Data, data) {
			found := s.queue[i]
			s.queue = s.queue[i+1:]
			return found, true
		}
	}
	return propose.Speculation{}, false
}

// isSameSlice reports whether a and b are the same bytes in memory, and not empty.
func isSameSlice(a, b []byte) bool { return len(a) > 0 && len(a) == len(b) && &a[0] == &b[0] }

// errNotDeterministic means that applying an entry had another result than the leader had computed in advance.
var errNotDeterministic = errors.New(
	"an applied entry had another result than its speculative execution: the state machine is not deterministic")

// applyEntry applies an entry, or adopts the result that the leader computed in advance. The caller must hold mu.
func (f *Machine) applyEntry(data []byte) (fsm.Outcome, error) {
	speculation, canAdopt := f.speculations.takeResult(data)
	canAdopt = canAdopt && speculation.From == f.stamp().Instant
	if canAdopt && !f.cfg.CheckSpeculation {
		f.fsm, f.adoptedSpeculation = nil, &speculation // the outdated machine would keep a whole old state in memory
		return speculation.Outcome, nil
	}
	entry, err := f.packer.Decode(data)
	if err != nil {
		return fsm.Outcome{}, err
	}
	outcome := f.mutableMachine().Apply(entry)
	if canAdopt {
		got, want := f.fsm.View().Hash(), speculation.View.Hash()
		if got != want || len(outcome.Effects) != len(speculation.Outcome.Effects) {
			return fsm.Outcome{}, fmt.Errorf("%w: hash %x, not %x", errNotDeterministic, got, want)
		}
	}
	return outcome, nil
}

// mutableMachine returns a state machine with the newest state, which the caller may change. The caller must hold mu.
func (f *Machine) mutableMachine() *fsm.Machine {
	if f.adoptedSpeculation != nil {
		f.fsm, f.adoptedSpeculation = fsm.Fork(f.adoptedSpeculation.View), nil
	}
	return f.fsm
}

// view returns an immutable view of the newest state. The caller must hold mu.
func (f *Machine) view() state.View {
	if f.adoptedSpeculation != nil {
		return f.adoptedSpeculation.View
	}
	return f.fsm.View()
}

// deferredView returns a function that returns the current state. While entries of an old release are replayed, the
// state is converted only if the function is called. The caller must hold mu.
func (f *Machine) deferredView() func() state.View {
	if f.adoptedSpeculation == nil {
		if early, ok := f.fsm.Format1State(); ok {
			return sync.OnceValue(early.View)
		}
	}
	v := f.view()
	return func() state.View { return v }
}

// stamp returns the stamp of the newest entry. The caller must hold mu.
func (f *Machine) stamp() state.Stamp {
	if f.adoptedSpeculation != nil {
		return state.Stamp{Instant: f.adoptedSpeculation.View.Now(), Wall: f.adoptedSpeculation.View.Wall()}
	}
	return f.fsm.Stamp()
}
