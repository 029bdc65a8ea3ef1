package history

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// # The index
//
// Each file has an index of its records, which changes in the same transactions as the records:
//
//	rowsBucket      a row for each record, for lists; index_tags.go describes searches by sticky key
//	countsBucket    the counts of each tenant, minute and workflow, for summaries
//	digestsBucket   a digest of the positions in each span of cluster time, for the [Copier]
//
// # Runs with several records
//
// A run gets another record each time that it ends again. The invariant is: a stored row is marked as replaced if any
// file contains a later record of its run. The end of a marked row isn't counted, but its activity is.
//
//  1. Before a write, [reading.relate] finds the other records of the new runs.
//  2. The earlier rows get their marks, in one transaction for each file.
//  3. The new records are written. A record that arrives after a later one gets its mark at once.
//
// After a crash between the steps 2 and 3, the log or the next copy delivers the new records again. With the opposite
// order, they would be ignored as duplicates, and the marks would stay missing. Readers make step 1 for the unwritten
// runs, so their results don't depend on the time of the flush.
//
// # Files without an index
//
// Releases up to 0.0.3 know only the blocks and the ids, and may write to the files after a rollback. Their records can
// replace rows in any file. So if the last transaction of a file is from such a release, the indexes of all files
// are stale. The same applies when a file could only be opened after the start, because it has missed marks.
//
// The store deletes stale indexes, and builds them again in small steps, beginning with the latest block. Meanwhile,
// readers derive the rows of the remaining blocks, and look up their runs in the ids of the files to find the marks.

const (
	// indexStepRuns and indexStepBytes limit the records that one transaction adds to the index of an old file.
	indexStepRuns  = 4000
	indexStepBytes = 8 << 20
	// After a step of background work, the pause lasts pauseFactor times as long as the step, and at least minPause.
	pauseFactor = 3
	minPause    = 20 * time.Millisecond
)

// pauseAfter returns the pause after a step of background work that began at the given time.
func pauseAfter(began time.Time) time.Duration { return max(minPause, pauseFactor*time.Since(began)) }

// buildIndexStep makes one step towards a complete index, and reports whether more steps are needed.
func (s *Store) buildIndexStep() (more bool, err error) {
	if s.disk == nil {
		return false, nil
	}
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	f, step := s.disk.nextIndexStep()
	if f == nil {
		if s.disk.isIndexing {
			s.disk.isIndexing = false
			s.log.Info("finished indexing the history")
		}
		return false, nil
	}
	if !s.disk.isIndexing && !f.isIndexed() {
		s.disk.isIndexing = true
		s.log.Info("indexing the history; lists and counts of finished runs are slower until then")
	}
	if err := step(f); err != nil && !s.disk.handleDamage(f, err) {
		return false, fmt.Errorf("index history file %q: %w", f.path, err)
	}
	return true, nil
}

// nextIndexStep returns the next file that needs work, and the function for it. The file is nil if all work is done. All
// stale indexes are deleted first, so that the store can continue where it was after a restart.
func (d *databaseFiles) nextIndexStep() (*historyFile, func(*historyFile) error) {
	files := d.list()
	storeState := func(f *historyFile) error { return d.update(f, func(*indexWriter) error { return nil }) }
	for _, f := range files {
		if f.isStale.Load() {
			return f, storeState
		}
	}
	for _, f := range files {
		if !f.content().isTrusted && d.hasAllMarks(f) {
			return f, storeState
		}
	}
	for _, f := range slices.Backward(files) {
		if !f.isIndexed() {
			return f, d.indexBlocks
		}
	}
	for _, f := range slices.Backward(files) {
		if f.content().untaggedUpTo != (state.RunEnd{}) {
			return f, d.addTags
		}
	}
	return nil, nil
}

// indexBlocks adds the latest blocks that have no rows to the index of a file. Damaged blocks get no rows, so the
// copier fetches their runs again.
func (d *databaseFiles) indexBlocks(f *historyFile) error {
	files := d.list()
	g, i := newReading(files), slices.Index(files, f)
	var chunks []chunk
	rest := upTo(f.content().unindexedUpTo)
	for runs, size := 0, 0; rest.end != (state.RunEnd{}) && runs < d.runsPerStep && size < indexStepBytes; {
		c, _ := g.lastChunk(i, rest)
		chunks, rest, runs = append(chunks, c), c.rest, runs+len(c.runs)
		for _, a := range c.runs {
			size += a.Size()
		}
	}
	g.close()
	if err := g.readers[i].err; errors.Is(err, errDamaged) {
		d.log.Error("a part of a history file is damaged, copying its runs from the other nodes", "file", f.path, "error", err)
		d.coverage.noteGap(0)
	} else if err != nil {
		return err
	}
	return d.update(f, func(w *indexWriter) error {
		w.state.unindexedUpTo = rest.end
		for _, c := range slices.Backward(chunks) {
			for k, a := range c.runs {
				w.add(a, c.rows[k].isReplaced)
			}
		}
		return nil
	})
}

// markAllStale makes readers ignore all indexes, until the store has built them again.
func (d *databaseFiles) markAllStale() {
	for _, f := range d.list() {
		f.isStale.Store(true)
	}
}

// hasAllMarks reports whether the indexes of all files except f are either correct or deleted.
func (d *databaseFiles) hasAllMarks(f *historyFile) bool {
	return d.unopenedError() == nil && !slices.ContainsFunc(d.list(), func(o *historyFile) bool { return o != f && o.isStale.Load() })
}

// isIndexed reports whether all files are open and have a complete index.
func (d *databaseFiles) isIndexed() bool {
	return d.unopenedError() == nil && !slices.ContainsFunc(d.list(), func(f *historyFile) bool { return !f.isIndexed() })
}

// update changes a file and its index in one transaction.
func (d *databaseFiles) update(f *historyFile, change func(*indexWriter) error) error {
	isTrusted, keptFrom := d.hasAllMarks(f), d.coverage.get().keptFrom
	return f.update(func(w *indexWriter) error {
		w.state.isTrusted, w.state.keptFrom = isTrusted, keptFrom
		return change(w)
	})
}
