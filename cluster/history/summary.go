package history

import (
	"maps"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// Summary returns the counts of the runs that q selects, for the minutes from q.Since on.
func (s *Store) Summary(q runindex.Query) (*runindex.Summary, error) {
	files, unwritten := s.snapshot()
	defer files.close()
	sum := summing{query: q, out: &runindex.Summary{}}
	for i := range files.readers {
		sum.addFile(files, i)
	}
	related := files.relate(unwritten)
	without := slices.Compact(slices.SortedFunc(slices.Values(q.Without), comparePositions))
	for _, r := range related.records {
		p := state.EndOf(r.run.Run)
		sum.out.Last = laterOf(sum.out.Last, p)
		if !r.hasRow {
			_, hasReturned := slices.BinarySearchFunc(without, p, comparePositions)
			sum.addRecord(r.run, r.isReplaced || hasReturned)
		}
	}
	for _, row := range related.replaced {
		sum.takeBack(&row.Row)
	}
	for _, p := range without {
		if _, isTakenBack := related.replaced[p]; isTakenBack {
			continue
		}
		if e, file := files.rowAt(p); file >= 0 && !e.isReplaced {
			sum.takeBack(&e.Row)
		}
	}
	maps.DeleteFunc(sum.out.Minutes, func(m runindex.Minute, _ *runindex.Counts) bool { return m < q.Since })
	return sum.out, files.err()
}

// snapshot returns the files and the unwritten runs as they are between two writes. Writes continue while the caller
// reads them. The caller must close the reading.
func (s *Store) snapshot() (*reading, []*state.Archived) {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	files := newReading(s.disk.list())
	for i := range files.readers {
		files.reader(i)
	}
	return files, s.listUnwritten()
}

// summing adds up the counts for a query.
type summing struct {
	query runindex.Query
	out   *runindex.Summary
}

func (s summing) selects(row *runindex.Row) bool {
	return row.Tenant == s.query.Tenant && (s.query.Workflow == "" || row.Workflow == s.query.Workflow)
}

// addFile adds the stored counts of the i-th file, and its records that have no index yet.
func (s summing) addFile(files *reading, i int) {
	r := files.reader(i)
	s.out.Last = laterOf(s.out.Last, r.last)
	if runindex.MinuteOf(r.file.content().latestWall) < s.query.Since {
		return
	}
	r.addCounts(s.query, s.out)
	if r.err != nil {
		return
	}
	for rest := upTo(r.unindexedUpTo); rest.end != (state.RunEnd{}); {
		c, _ := files.lastChunk(i, rest)
		for k, a := range c.runs {
			s.addRecord(a, c.rows[k].isReplaced)
		}
		rest = c.rest
	}
}

func (s summing) addRecord(a *state.Archived, isReplaced bool) {
	if row := runindex.RowOf(a.Run, a.Tasks); s.selects(&row) {
		s.out.AddActivity(a.Run, a.Tasks)
		if !isReplaced {
			s.out.AddEnd(&row, 1)
		}
	}
}

func (s summing) takeBack(row *runindex.Row) {
	if s.selects(row) {
		s.out.AddEnd(row, -1)
	}
}
