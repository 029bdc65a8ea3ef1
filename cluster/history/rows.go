package history

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// VisitRows calls visit for the latest end of each run until visit returns false. The run that ended last comes first.
// Unless end is zero, the visit begins with the last run that ended before this position. Unless wants is nil,
// the store can skip runs whose tags it rejects. The visitor still gets some of these runs.
//
// visit may block for long, because no lock is held and no transaction is open while it runs. If a file is deleted in
// the meantime, its remaining runs are skipped. Damaged data is skipped too, and reported at the end.
func (s *Store) VisitRows(end state.RunEnd, wants runindex.TagFilter, visit runindex.Visitor) error {
	w := s.newWalk(before(cmp.Or(end, maxPosition())))
	w.wants = wants
	read := func() (*state.Archived, error) {
		record, err := w.read()
		return record.run, err
	}
	for e := w.next(); e != nil; e = w.next() {
		if !e.isReplaced && !visit(&e.Row, read) {
			break
		}
	}
	return w.err()
}

// VisitNewestFirst is like [Store.VisitRows] for all runs, but reads the record of each run.
func (s *Store) VisitNewestFirst(visit func(*state.Archived) bool) error {
	var readErr error
	err := s.VisitRows(state.RunEnd{}, nil, func(_ *runindex.Row, read func() (*state.Archived, error)) bool {
		a, err := read()
		readErr = cmp.Or(readErr, err)
		return a == nil || visit(a)
	})
	return errors.Join(err, readErr)
}

// walk returns the rows of all records, beginning with the last. It merges the files, which can overlap in time, and
// the unwritten runs. It holds no transaction between its calls.
type walk struct {
	files    []*historyFile
	reading  *reading
	sources  []*source                  // ordered by head, the latest last; without sources that have ended
	replaced map[state.RunEnd]storedRow // stored rows that unwritten runs replace
	errs     map[string]error           // by the path of the file
	wants    runindex.TagFilter         // nil if the walk must not skip rows

	rest    bound   // the positions that the walk has not passed yet
	current *source // the source of the row that next has returned
	block   blockCache
}

// source is a file, or the unwritten runs.
type source struct {
	chunk // the rows that were read but not returned yet

	file      int // index in walk.files, or -1 for the unwritten runs
	unwritten []newRecord
	buffer    []entry
}

// head returns the position of the next row, or a later position if that row has not been read yet.
func (s *source) head() state.RunEnd {
	if len(s.rows) > 0 {
		return s.rows[len(s.rows)-1].End
	}
	return s.rest.end
}

func (s *Store) newWalk(b bound) *walk {
	unwritten := s.listUnwritten() // before the files, so that a flush can't hide a run
	w := &walk{files: s.disk.list(), rest: b, errs: map[string]error{}}
	w.reading = newReading(w.files)
	related := w.reading.relate(unwritten)
	w.reading.reset()
	w.replaced = related.replaced
	records := slices.DeleteFunc(related.records, func(r newRecord) bool { return r.hasRow || !b.contains(state.EndOf(r.run.Run)) })
	if len(records) > 0 {
		w.sources = append(w.sources, &source{file: -1, unwritten: records, chunk: chunk{rest: upTo(state.EndOf(records[len(records)-1].run.Run))}})
	}
	for i, f := range w.files {
		if c := f.content(); b.contains(c.first) {
			w.sources = append(w.sources, &source{file: i, chunk: chunk{rest: b.limitedTo(c.last)}})
		}
	}
	slices.SortFunc(w.sources, func(a, b *source) int { return comparePositions(a.head(), b.head()) })
	return w
}

// next returns the next row, or nil at the end. The row is valid until the next call.
func (w *walk) next() *entry {
	for len(w.sources) > 0 {
		// Only the head of the last source can have changed since the sources were sorted.
		for i := len(w.sources) - 1; i > 0 && w.sources[i].head().Before(w.sources[i-1].head()); i-- {
			w.sources[i], w.sources[i-1] = w.sources[i-1], w.sources[i]
		}
		s := w.sources[len(w.sources)-1]
		if len(s.rows) == 0 {
			if !w.fill(s) {
				w.sources = w.sources[:len(w.sources)-1]
			}
			continue
		}
		e := &s.rows[len(s.rows)-1]
		s.rows = s.rows[:len(s.rows)-1]
		if !w.rest.contains(e.End) { // a flush has written an unwritten run in the meantime
			continue
		}
		w.rest, w.current = before(e.End), s
		if len(w.replaced) > 0 && !e.isReplaced {
			_, e.isReplaced = w.replaced[e.End]
		}
		return e
	}
	return nil
}

// fill reads the next rows of a source, and returns false if the source has ended.
func (w *walk) fill(s *source) (more bool) {
	if s.file < 0 {
		return s.fillFromUnwritten()
	}
	defer w.reading.reset()
	r := &w.reading.readers[s.file]
	r.page = s.buffer
	if w.wants != nil {
		s.rest = w.reading.reader(s.file).skipPages(s.rest, w.wants)
	}
	s.chunk, more = w.reading.lastChunk(s.file, s.rest)
	s.buffer = r.page
	if r.err != nil {
		w.errs[r.file.path] = r.err
	}
	return more
}

func (s *source) fillFromUnwritten() (more bool) {
	if len(s.unwritten) == 0 {
		return false
	}
	start := max(0, len(s.unwritten)-rowsPerPage)
	s.rows, s.runs = s.buffer[:0], s.runs[:0]
	for _, r := range s.unwritten[start:] {
		s.rows, s.runs = append(s.rows, entry{runindex.RowOfRecord(r.run), r.isReplaced}), append(s.runs, r.run)
	}
	s.buffer, s.unwritten, s.rest = s.rows, s.unwritten[:start], before(s.rows[0].End)
	return true
}

// read returns the record of the row that next has returned. Its run is nil if the record has been deleted. If the
// record was already decoded, the result doesn't contain its encoding.
func (w *walk) read() (storedRun, error) {
	s, p := w.current, w.rest.end
	if s.runs != nil {
		return storedRun{position: p, run: s.runs[len(s.rows)]}, nil
	}
	f := w.files[s.file]
	record, err := f.readRecord(p, &w.block)
	if errors.Is(err, errDamaged) {
		f.isStale.Store(true) // the new index has no rows for the block, so the copier fetches its runs
	}
	if err != nil {
		return storedRun{}, fmt.Errorf("history file %q: %w", f.path, err)
	}
	return record, nil
}

func (w *walk) err() error {
	var errs []error
	for _, f := range w.files {
		if err := w.errs[f.path]; err != nil {
			errs = append(errs, fmt.Errorf("history file %q: %w", f.path, err))
		}
	}
	return errors.Join(errs...)
}
