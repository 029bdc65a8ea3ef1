package history

import (
	"sync"

	"github.com/limpet-dev/limpet/fsm/state"
)

// coverage describes which records a store is known to have.
type coverage struct {
	// gaps counts the events after which records may be missing, and filledGaps is its value at the start of the latest
	// successful round of the [Copier].
	gaps, filledGaps uint64
	// isCertain is false if that round has ended without some nodes, which may have more records.
	isCertain bool
	// gapInstant is the cluster time of a state that has none of the missing runs.
	gapInstant state.Instant
	// comparedFrom is the cluster time from which that round has compared the records.
	comparedFrom state.Instant
	// keptFrom is the cluster time before which the store has deleted records, or has no space for them.
	keptFrom state.Instant
}

// isCompleteFrom reports whether the store has all records from a cluster time on.
func (c coverage) isCompleteFrom(at state.Instant) bool {
	return c.gaps == c.filledGaps && c.isCertain && at >= max(c.comparedFrom, c.keptFrom)
}

// coverageTracker contains the coverage of a store. Its lock is never held while another lock is taken.
type coverageTracker struct {
	newGap chan struct{} // capacity 1: wakes the copier

	mu      sync.Mutex
	current coverage
	skipped map[state.RunID]state.Instant // the latest end of each run that another node has, but could not send
}

func newCoverageTracker() *coverageTracker {
	return &coverageTracker{newGap: make(chan struct{}, 1), current: coverage{isCertain: true}, skipped: map[state.RunID]state.Instant{}}
}

func (t *coverageTracker) get() coverage {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.current
}

func (t *coverageTracker) noteGap(instant state.Instant) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.current.gaps++
	t.current.gapInstant = max(t.current.gapInstant, instant)
	select {
	case t.newGap <- struct{}{}:
	default:
	}
}

// noteFilled records that the first gaps have been filled from a cluster time on.
func (t *coverageTracker) noteFilled(gaps uint64, from state.Instant, isCertain bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current.filledGaps != gaps {
		t.current.filledGaps, t.current.comparedFrom, t.current.isCertain = gaps, from, false
	}
	t.current.isCertain = t.current.isCertain || isCertain
}

// keepFrom records that the store doesn't keep all records before a cluster time.
func (t *coverageTracker) keepFrom(at state.Instant) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.current.keptFrom = max(t.current.keptFrom, at)
}

// noteSkipped records that another node could not send a record, and reports whether this is news.
func (t *coverageTracker) noteSkipped(p state.RunEnd) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.skipped[p.Run] >= p.At {
		return false
	}
	t.skipped[p.Run] = p.At
	return true
}

// hasSkippedLater reports whether another node could not send a later record of the same run.
func (t *coverageTracker) hasSkippedLater(p state.RunEnd) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.skipped[p.Run] > p.At
}

// NoteGap records that runs may have left the state without reaching the store. instant is the cluster time of the
// state that lacks them, or 0 for the current state. The owner must call NoteGap at the start, and before it publishes
// a restored snapshot.
func (s *Store) NoteGap(instant state.Instant) { s.coverage.noteGap(instant) }

// IsComplete reports whether the [Copier] has filled all gaps.
func (s *Store) IsComplete() bool {
	c := s.coverage.get()
	return c.gaps == c.filledGaps
}
