package history

import (
	"errors"
	"fmt"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
)

// reading answers questions that concern several files, above all whether a run has other records. It begins a
// transaction for each file when it first needs the file. A goroutine may only have one reading at a time.
type reading struct{ readers []fileReader }

// newReading returns a reading of the files, which the caller must close.
func newReading(files []*historyFile) *reading {
	g := &reading{readers: make([]fileReader, len(files))}
	for i, f := range files {
		g.readers[i].file = f
	}
	return g
}

func (g *reading) reader(i int) *fileReader {
	r := &g.readers[i]
	if !r.hasBegun {
		r.begin()
	}
	return r
}

func (g *reading) close() {
	for i := range g.readers {
		g.readers[i].close()
	}
}

// reset ends the transactions and forgets their errors, so that the reading can be used again.
func (g *reading) reset() {
	for i := range g.readers {
		if r := &g.readers[i]; r.hasBegun {
			r.close()
			*r = fileReader{file: r.file}
		}
	}
}

// err returns the errors of all files. It ignores damaged blocks: their runs are missing, like runs that the node has
// never stored.
func (g *reading) err() error {
	var errs []error
	for i := range g.readers {
		if r := &g.readers[i]; r.err != nil && !errors.Is(r.err, errDamaged) {
			errs = append(errs, fmt.Errorf("history file %q: %w", r.file.path, r.err))
		}
	}
	return errors.Join(errs...)
}

// lastChunk returns the last rows of the i-th file within a bound, like [fileReader.lastChunk]. It also sets the marks
// of derived rows. If several files contain a record, only the last of them gets a row, so the result can be empty
// although there are earlier rows. more is false if there are none.
func (g *reading) lastChunk(i int, b bound) (c chunk, more bool) {
	c = g.reader(i).lastChunk(b)
	if c.runs == nil {
		return c, len(c.rows) > 0
	}
	marked := chunk{rest: c.rest, rows: make([]entry, 0, len(c.rows)), runs: make([]*state.Archived, 0, len(c.rows))}
	for k, e := range c.rows {
		var isDuplicate bool
		if e.isReplaced, isDuplicate = g.findOtherRecords(i, e.End); !isDuplicate {
			marked.rows, marked.runs = append(marked.rows, e), append(marked.runs, c.runs[k])
		}
	}
	return marked, true
}

// findOtherRecords reports whether the run of a record in the i-th file has a later record, and whether a later file
// contains the same record.
func (g *reading) findOtherRecords(i int, p state.RunEnd) (isReplaced, isDuplicate bool) {
	id := encodeID(string(p.Run))
	for k := range g.readers {
		if g.readers[k].file.content().last.Before(p) {
			continue
		}
		latest, ok := g.reader(k).latestRow(p.Run, id)
		if ok && p.Before(latest.End) {
			isReplaced = true
		}
		if ok && k > i && !isDuplicate {
			_, isDuplicate = g.reader(k).rowAt(p)
		}
	}
	return isReplaced, isDuplicate
}

// visitRange calls visit for the rows of the i-th file within a range, beginning with the last.
func (g *reading) visitRange(i int, r timeRange, visit func(*entry)) {
	if g.readers[i].file.content().last.At < r.from {
		return
	}
	for b := before(state.RunEnd{At: r.to}); r.from < r.to && b.end.At >= r.from; {
		c, more := g.lastChunk(i, b)
		if !more {
			return
		}
		for k := len(c.rows) - 1; k >= 0 && c.rows[k].End.At >= r.from; k-- {
			visit(&c.rows[k])
		}
		b = c.rest
	}
}

// rowAt returns the row at a position with its mark, and the number of its file. The number is -1 if there is no row.
func (g *reading) rowAt(p state.RunEnd) (e entry, file int) {
	for i := range slices.Backward(g.readers) {
		if c := g.readers[i].file.content(); c.last.Before(p) || p.Before(c.first) {
			continue
		}
		r := g.reader(i)
		if e, ok := r.rowAt(p); ok {
			if !r.isIndexed(p) {
				e.isReplaced, _ = g.findOtherRecords(i, p)
			}
			return e, i
		}
	}
	return entry{}, -1
}

// newRecord is a record that is to be stored, and its relation to the stored records.
type newRecord struct {
	run     *state.Archived
	encoded []byte // the record as another node has sent it, or nil
	// hasRow is true if a file has a row for the record. isStored is true if that file can also read the record.
	hasRow, isStored bool
	// isReplaced is true if a file, or the list of new records, contains a later record of the run.
	isReplaced bool
}

// relations describes how new records and stored records affect each other.
type relations struct {
	records []newRecord
	// replaced contains the stored rows that the new records replace, and that aren't marked yet.
	replaced map[state.RunEnd]storedRow
}

// storedRow is a row and its file.
type storedRow struct {
	entry

	file *historyFile
}

// relate compares runs with the stored records and with each other. The runs must be ordered by position, and each
// position must occur only once.
func (g *reading) relate(runs []*state.Archived) relations {
	out := relations{records: make([]newRecord, len(runs)), replaced: map[state.RunEnd]storedRow{}}
	later := make(map[state.RunID]struct{}, len(runs))
	for i, a := range slices.Backward(runs) {
		record := &out.records[i]
		record.run = a
		n := len(later)
		later[a.Run.ID] = struct{}{}
		record.isReplaced = len(later) == n
		g.relateToFiles(record, out.replaced)
	}
	return out
}

// relateToFiles searches the files for other records of the same run.
func (g *reading) relateToFiles(record *newRecord, replaced map[state.RunEnd]storedRow) {
	p := state.EndOf(record.run.Run)
	id := encodeID(string(p.Run))
	for i := range g.readers {
		if !g.readers[i].file.content().mayContain(id) {
			continue
		}
		r := g.reader(i)
		if !r.file.content().last.Before(p) && !p.Before(r.file.content().first) {
			if _, ok := r.rowAt(p); ok {
				record.hasRow, record.isStored = true, record.isStored || r.isBlockIntact(p)
			}
		}
		switch latest, ok := r.latestRow(p.Run, id); {
		case !ok || latest.End == p:
		case p.Before(latest.End):
			record.isReplaced = true
		case !r.isIndexed(latest.End):
			if isReplaced, _ := g.findOtherRecords(i, latest.End); !isReplaced {
				replaced[latest.End] = storedRow{latest, r.file}
			}
		case !latest.isReplaced:
			replaced[latest.End] = storedRow{latest, r.file}
		}
	}
}
