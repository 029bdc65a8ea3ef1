package history

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// write stores runs from the log in the newest file, and syncs the file. The runs must be ordered by position. The
// caller must hold flushMu.
func (d *databaseFiles) write(runs []*state.Archived) error {
	_, err := d.writeTo(runs, nil, func(records []newRecord) (*historyFile, int, error) {
		f, err := d.currentFile()
		return f, len(records), err
	})
	return err
}

// addCopies stores records from another node, in files of their own. It returns the number of records that were new.
// Each position must occur only once.
func (s *Store) addCopies(records []storedRun) (int, error) {
	slices.SortFunc(records, func(a, b storedRun) int { return comparePositions(a.position, b.position) })
	runs, encoded := make([]*state.Archived, len(records)), make([][]byte, len(records))
	for i, r := range records {
		runs[i], encoded[i] = r.run, r.record
	}
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.disk != nil {
		return s.disk.writeTo(runs, encoded, s.disk.fileForCopies)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	runs = slices.DeleteFunc(runs, func(a *state.Archived) bool { return s.isUnwritten(state.EndOf(a.Run)) })
	for _, a := range runs {
		s.updateIndex(a, 1)
	}
	s.unwrittenRuns = concatRuns(runs, s.unwrittenRuns)
	s.removeOldestInMemory()
	return len(runs), nil
}

// fileChooser returns the file for the last n of some records.
type fileChooser func(records []newRecord) (f *historyFile, n int, err error)

// writeTo stores the runs that are not stored yet, and returns their number. encoded is nil, or contains the record
// of each run. If a file or its index is damaged, writeTo stops using it, and tries once more.
func (d *databaseFiles) writeTo(runs []*state.Archived, encoded [][]byte, choose fileChooser) (written int, err error) {
	for range 2 {
		var n int
		var failed *historyFile
		n, failed, err = d.tryWrite(runs, encoded, choose)
		if written += n; failed == nil {
			break
		}
		err = fmt.Errorf("write history file %q: %w", failed.path, err)
		if !d.handleDamage(failed, err) {
			break
		}
	}
	if err == nil {
		d.deleteExcessFiles()
	}
	return written, err
}

// tryWrite makes the steps that index.go describes. If a file can't be changed, tryWrite returns it with the error.
func (d *databaseFiles) tryWrite(runs []*state.Archived, encoded [][]byte, choose fileChooser) (written int, failed *historyFile, err error) {
	files := newReading(d.list())
	related := files.relate(runs)
	files.close()
	marks := map[*historyFile][]entry{}
	for _, row := range related.replaced {
		marks[row.file] = append(marks[row.file], row.entry)
	}
	for f, rows := range marks {
		if err := d.update(f, func(w *indexWriter) error {
			for _, e := range rows {
				w.markReplaced(e)
			}
			return nil
		}); err != nil {
			return 0, f, err
		}
	}
	for i := range encoded {
		related.records[i].encoded = encoded[i]
	}
	records := slices.DeleteFunc(related.records, func(r newRecord) bool { return r.isStored })
	for len(records) > 0 {
		f, n, err := choose(records)
		if err != nil {
			return written, nil, err
		}
		rest := len(records) - n
		if err := d.update(f, func(w *indexWriter) error { return writeRecords(w, records[rest:]) }); err != nil {
			return written, f, err
		}
		records, written = records[:rest], written+n
	}
	return written, nil, nil
}

// handleDamage reports whether the error of a write means that the file or its index is damaged. It sets a damaged
// file aside, and marks a damaged index as stale.
func (d *databaseFiles) handleDamage(f *historyFile, err error) bool {
	switch {
	case errors.Is(err, errDamagedIndex):
		f.isStale.Store(true)
	case isDamaged(err):
		d.removeFromList(f)
		d.renameDamagedFile(f.path, errors.Join(err, returnPanicsAsErrors(f.close)))
	default:
		return false
	}
	return true
}

// currentFile returns the file for runs from the log. It creates one if necessary.
func (d *databaseFiles) currentFile() (*historyFile, error) {
	if files := d.list(); len(files) > 0 {
		if f := files[len(files)-1]; !f.isForCopies() && !f.isFull(d.targetFileSize(), d.cfg.MaxAge/filesPerStore, time.Now()) {
			return f, nil
		}
	}
	return d.createFile("%010d", &d.nextNumber)
}

// fileForCopies is the fileChooser for records from other nodes. Their files have the same limits of size and time as
// the others, so that old records are deleted in time.
func (d *databaseFiles) fileForCopies(records []newRecord) (f *historyFile, n int, err error) {
	width := state.Instant(d.cfg.MaxAge / filesPerStore)
	last := records[len(records)-1].run.Run.FinishedAt
	for _, o := range d.list() {
		c := o.content()
		fits := c.last == state.RunEnd{} || max(c.last.At, last)-min(c.first.At, last) <= width
		if o.isForCopies() && c.bytes < d.targetFileSize() && fits {
			f = o
		}
	}
	if f == nil {
		if f, err = d.createFile(copyPrefix+"%06d", &d.nextCopyNumber); err != nil {
			return nil, 0, err
		}
	}
	from := max(f.content().last.At, last) - width
	return f, len(records) - slices.IndexFunc(records, func(r newRecord) bool { return r.run.Run.FinishedAt >= from }), nil
}
