package history

import (
	"errors"
	"slices"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// indexWriter collects changes of a file's index, and stores them at the end of a transaction.
type indexWriter struct {
	tx    *bbolt.Tx
	state indexState

	rows    []entry
	counts  map[workflowKey]*runindex.Summary
	digests map[state.Instant]digest // by the start of the span
}

type workflowKey struct {
	tenant   state.TenantID
	workflow state.WorkflowID
}

// readIndexState returns the stored state of the index, or the zero value if the file has no index.
func readIndexState(tx *bbolt.Tx) (indexState, error) {
	b := tx.Bucket([]byte(stateBucket))
	if b == nil {
		return indexState{}, nil
	}
	return decodeIndexState(b.Get([]byte(stateKey)))
}

// newIndexWriter creates missing buckets. If reset is true, it first deletes the index.
func newIndexWriter(tx *bbolt.Tx, reset bool) (w *indexWriter, err error) {
	w = &indexWriter{tx: tx, counts: map[workflowKey]*runindex.Summary{}, digests: map[state.Instant]digest{}}
	if reset {
		key, _ := tx.Bucket([]byte(runsBucket)).Cursor().Last()
		w.state.unindexedUpTo = decodePosition(key)
	} else if w.state, err = readIndexState(tx); err != nil {
		return nil, err
	}
	for _, name := range []string{rowsBucket, countsBucket, digestsBucket, stateBucket} {
		if reset {
			if err := tx.DeleteBucket([]byte(name)); err != nil && !errors.Is(err, bolterrors.ErrBucketNotFound) {
				return nil, err
			}
		}
		if _, err := tx.CreateBucketIfNotExists([]byte(name)); err != nil {
			return nil, err
		}
	}
	return w, nil
}

func (w *indexWriter) countsOf(row *runindex.Row) *runindex.Summary {
	key := workflowKey{row.Tenant, row.Workflow}
	s := w.counts[key]
	if s == nil {
		s = &runindex.Summary{}
		w.counts[key] = s
	}
	return s
}

// add adds a record to the index, unless it is in the part of the file that has no index yet.
func (w *indexWriter) add(a *state.Archived, isReplaced bool) {
	w.state.latestWall = max(w.state.latestWall, a.Run.FinishedWall)
	if !w.state.unindexedUpTo.Before(state.EndOf(a.Run)) {
		return
	}
	w.rows = append(w.rows, entry{runindex.RowOfRecord(a), isReplaced})
	row := &w.rows[len(w.rows)-1].Row
	counts := w.countsOf(row)
	counts.AddActivity(a.Run, a.Tasks)
	if !isReplaced {
		counts.AddEnd(row, 1)
	}
	d := digestOf(row.End)
	d.add(w.digests[spanStart(row.End.At)])
	w.digests[spanStart(row.End.At)] = d
}

// markReplaced marks a stored row that has no mark yet, and takes back its end.
func (w *indexWriter) markReplaced(e entry) {
	if w.state.unindexedUpTo.Before(e.End) {
		e.isReplaced = true
		w.rows = append(w.rows, e)
		w.countsOf(&e.Row).AddEnd(&e.Row, -1)
	}
}

// store writes the changes and the state.
func (w *indexWriter) store() error {
	w.state.txID = w.tx.ID()
	return errors.Join(w.storeRows(), w.storeCounts(), w.storeDigests(), w.tx.Bucket([]byte(stateBucket)).Put([]byte(stateKey), w.state.encode()))
}

// storeRows merges the rows into the pages. A row replaces a stored row with the same position.
func (w *indexWriter) storeRows() error {
	pages := w.tx.Bucket([]byte(rowsBucket))
	pages.FillPercent = 1 // most keys are added at one end
	rows := w.rows
	byPosition := func(a, b entry) int { return comparePositions(a.End, b.End) }
	if !slices.IsSortedFunc(rows, byPosition) {
		slices.SortFunc(rows, byPosition)
	}
	for len(rows) > 0 {
		// The rows go to the last page that begins before them, or else to the first page.
		c := pages.Cursor()
		key, value := seekLast(c, upTo(rows[0].End))
		if key == nil {
			key, value = c.First()
		}
		n := len(rows)
		var stored []entry
		if key != nil {
			if next, _ := c.Next(); next != nil {
				n = countWithin(rows, before(decodePosition(next)))
			}
			var err error
			if stored, err = decodePage(value, nil); err != nil {
				return err
			}
		}
		if err := replacePage(pages, stored, rows[:n]); err != nil {
			return err
		}
		rows = rows[n:]
	}
	return nil
}

// replacePage replaces the page that contains the rows stored with pages that also contain the rows added.
func replacePage(pages *bbolt.Bucket, stored, added []entry) error {
	merged := mergeRows(stored, added)
	size := rowsPerPage // of the next page
	isBeforeStored := len(stored) > 0 && added[0].End.Before(stored[0].End)
	if isBeforeStored { // the file grows backwards, so the first page is the one that later rows will fill
		size = (len(merged)-1)%rowsPerPage + 1
	}
	for ; len(merged) > 0; size = rowsPerPage {
		size = min(size, len(merged))
		if err := pages.Put(keyOf(merged[0].End), encodePage(merged[:size])); err != nil {
			return err
		}
		isBeforeStored = isBeforeStored && merged[0].End != stored[0].End
		merged = merged[size:]
	}
	if isBeforeStored { // no new page has overwritten the old one
		return pages.Delete(keyOf(stored[0].End))
	}
	return nil
}

func mergeRows(stored, added []entry) []entry {
	merged := make([]entry, 0, len(stored)+len(added))
	for len(stored) > 0 && len(added) > 0 {
		order := comparePositions(stored[0].End, added[0].End)
		if order < 0 {
			merged = append(merged, stored[0])
		} else {
			merged, added = append(merged, added[0]), added[1:]
		}
		if order <= 0 {
			stored = stored[1:]
		}
	}
	return append(append(merged, stored...), added...)
}

func (w *indexWriter) storeCounts() error {
	b := w.tx.Bucket([]byte(countsBucket))
	b.FillPercent = 0.9 // most keys are added after the last key of their tenant
	var stored runindex.Counts
	for workflow, summary := range w.counts {
		for minute, counts := range summary.Minutes {
			key := countsKey(workflow.tenant, minute, workflow.workflow)
			if value := b.Get(key); value != nil {
				if err := decodeCounts(value, &stored); err != nil {
					return err
				}
				counts.Add(&stored)
			}
			if err := b.Put(key, encodeCounts(counts)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *indexWriter) storeDigests() error {
	b := w.tx.Bucket([]byte(digestsBucket))
	b.FillPercent = 0.9
	for start, d := range w.digests {
		key := spanKey(start)
		if value := b.Get(key); value != nil {
			stored, err := decodeDigest(value)
			if err != nil {
				return err
			}
			d.add(stored)
		}
		if err := b.Put(key, encodeDigest(d)); err != nil {
			return err
		}
	}
	return nil
}
