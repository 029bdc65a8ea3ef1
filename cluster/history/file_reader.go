package history

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"sort"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// fileReader reads one file in one transaction. Its methods treat data that they can't read as missing, and record the
// error in err. A file that has been deleted is empty.
type fileReader struct {
	file      *historyFile
	hasBegun  bool
	tx        *bbolt.Tx
	blocks    *bbolt.Bucket // nil if the file can't be read
	ids, rows *bbolt.Bucket // rows is nil if the file has no usable index
	// unindexedUpTo is like the field of [indexState]. It is maxPosition if the file has no usable index.
	unindexedUpTo state.RunEnd
	last          state.RunEnd // position of the last record
	err           error

	// The latest decoded page and block. The next page overwrites the rows of page.
	pageKey, blockKey, intactKey []byte
	page, blockRows              []entry
	blockRuns                    []*state.Archived
}

func (r *fileReader) begin() {
	r.hasBegun = true
	isStale := r.file.isStale.Load() // before the transaction begins, because the reset of the index clears the flag
	r.guard(func() (err error) {
		if r.tx, err = r.file.db.Begin(false); err != nil {
			return err
		}
		r.ids, r.blocks = r.tx.Bucket([]byte(idsBucket)), r.tx.Bucket([]byte(runsBucket))
		key, _ := r.blocks.Cursor().Last()
		r.last = decodePosition(key)
		if isStale {
			r.unindexedUpTo = maxPosition()
			return nil
		}
		s, err := readIndexState(r.tx)
		r.unindexedUpTo, r.rows = s.unindexedUpTo, r.tx.Bucket([]byte(rowsBucket))
		return err
	})
}

func (r *fileReader) close() {
	if r.tx != nil {
		_ = r.tx.Rollback() // a read-only transaction has nothing to undo
	}
}

// guard calls read, and records its error. If the index is damaged, the reader uses the blocks from then on, and the
// store builds the index again.
func (r *fileReader) guard(read func() error) {
	switch err := returnPanicsAsErrors(read); {
	case err == nil || errors.Is(err, bolterrors.ErrDatabaseNotOpen):
	case errors.Is(err, errDamagedIndex):
		r.file.isStale.Store(true)
		r.rows, r.unindexedUpTo = nil, maxPosition()
	default:
		r.err = err
		if boltfile.Damaged(err) { // either a new index repairs the page, or building it sets the file aside
			r.file.isStale.Store(true)
		}
	}
}

// chunk contains successive rows of a file, ordered by position.
type chunk struct {
	rows []entry
	// runs contains the record of each row if the rows were derived from a block. Such rows have no marks.
	runs []*state.Archived
	// rest contains the positions before the rows.
	rest bound
}

// lastChunk returns the last rows within a bound, from one page or one block. It returns no rows if there are none. The
// rows are valid until the next call.
func (r *fileReader) lastChunk(b bound) (c chunk) {
	if r.rows != nil {
		r.guard(func() (err error) {
			c, err = r.lastPage(b)
			return err
		})
	}
	if len(c.rows) == 0 && r.blocks != nil && r.unindexedUpTo != (state.RunEnd{}) {
		r.guard(func() error {
			c = r.lastBlock(b.limitedTo(r.unindexedUpTo))
			return nil
		})
	}
	return c
}

func (r *fileReader) lastPage(b bound) (chunk, error) {
	key, value := seekLast(r.rows.Cursor(), b)
	if key == nil {
		return chunk{}, nil
	}
	if !bytes.Equal(key, r.pageKey) {
		page, err := decodePage(value, r.page)
		if err != nil {
			return chunk{}, err
		}
		r.pageKey, r.page = key, page
	}
	return chunk{rows: r.page[:countWithin(r.page, b)], rest: before(r.page[0].End)}, nil
}

// lastBlock derives rows from a block. It skips damaged blocks.
func (r *fileReader) lastBlock(b bound) chunk {
	c := r.blocks.Cursor()
	key, value := c.Seek(keyOf(b.end)) // the key of a block is its last position, so this block may begin within b
	if key == nil {
		key, value = c.Last()
	}
	for key != nil {
		if !bytes.Equal(key, r.blockKey) {
			r.deriveRows(key, value)
		}
		key, value = c.Prev()
		if n := countWithin(r.blockRows, b); n > 0 {
			return chunk{rows: r.blockRows[:n], runs: r.blockRuns[:n], rest: upTo(decodePosition(key))}
		}
	}
	return chunk{}
}

func (r *fileReader) deriveRows(key, block []byte) {
	r.blockKey, r.blockRows, r.blockRuns = key, nil, nil
	runs, err := decodeRuns(block)
	if err != nil {
		r.err = err
		return
	}
	r.blockRows, r.blockRuns = make([]entry, len(runs)), make([]*state.Archived, len(runs))
	for i, x := range runs {
		r.blockRows[i].Row, r.blockRuns[i] = runindex.RowOfRecord(x.run), x.run
	}
}

// seekLast moves a cursor to the last key within a bound. The key is nil if no key is within the bound.
func seekLast(c *bbolt.Cursor, b bound) (key, value []byte) {
	end := keyOf(b.end)
	switch key, value = c.Seek(end); {
	case key == nil:
		return c.Last()
	case b.isInclusive && bytes.Equal(key, end):
		return key, value
	}
	return c.Prev()
}

func countWithin(rows []entry, b bound) int {
	return sort.Search(len(rows), func(i int) bool { return !b.contains(rows[i].End) })
}

// isIndexed reports whether a position is in the part of the file that the index covers.
func (r *fileReader) isIndexed(p state.RunEnd) bool { return r.unindexedUpTo.Before(p) }

// rowAt returns the row at a position.
func (r *fileReader) rowAt(p state.RunEnd) (e entry, ok bool) {
	rows := r.lastChunk(upTo(p)).rows
	if len(rows) == 0 || rows[len(rows)-1].End != p {
		return entry{}, false
	}
	return rows[len(rows)-1], true
}

// blockKeyOf returns the key of the block with the latest record that contains an encoded id, or nil.
func (r *fileReader) blockKeyOf(id []byte) (key []byte) {
	if r.blocks != nil {
		r.guard(func() error {
			key = r.ids.Get(id)
			return nil
		})
	}
	return key
}

// latestRow returns the row of the latest record of a run. id is the run's encoded id.
func (r *fileReader) latestRow(run state.RunID, id []byte) (e entry, ok bool) {
	key := r.blockKeyOf(id)
	if key == nil {
		return entry{}, false
	}
	var previousBlock state.RunEnd
	r.guard(func() error {
		previousKey, _ := seekLast(r.blocks.Cursor(), before(decodePosition(key)))
		previousBlock = decodePosition(previousKey)
		return nil
	})
	for b := upTo(decodePosition(key)); previousBlock.Before(b.end); {
		c := r.lastChunk(b)
		for i := len(c.rows) - 1; i >= 0 && previousBlock.Before(c.rows[i].End); i-- {
			if c.rows[i].End.Run == run {
				return c.rows[i], true
			}
		}
		b = c.rest
	}
	return entry{}, false
}

// isBlockIntact reports whether the block for a position has the right checksum.
func (r *fileReader) isBlockIntact(p state.RunEnd) (ok bool) {
	r.guard(func() error {
		key, value := r.blocks.Cursor().Seek(keyOf(p))
		if ok = key != nil && (bytes.Equal(key, r.intactKey) || hasValidChecksum(value)); ok {
			r.intactKey = key
		}
		return nil
	})
	return ok
}

// addCounts adds the stored counts that q selects to a summary. It ignores q.Without.
func (r *fileReader) addCounts(q runindex.Query, to *runindex.Summary) {
	prefix, workflow := tenantPrefix(q.Tenant), encodeID(string(q.Workflow))
	var counts runindex.Counts
	r.scanIndex(countsBucket, countsKey(q.Tenant, q.Since, ""), func(key, value []byte) (bool, error) {
		rest, ok := bytes.CutPrefix(key, prefix)
		if !ok {
			return false, nil
		}
		if isOtherWorkflow := q.Workflow != "" && !slices.Equal(rest[8:], workflow); isOtherWorkflow {
			return true, nil
		}
		err := decodeCounts(value, &counts)
		to.At(runindex.Minute(binary.BigEndian.Uint64(rest) ^ minuteSign)).Add(&counts)
		return true, err
	})
}

// visitDigests calls visit for each stored digest whose span begins within a range.
func (r *fileReader) visitDigests(spans timeRange, visit func(state.Instant, digest)) {
	r.scanIndex(digestsBucket, spanKey(spans.from), func(key, value []byte) (bool, error) {
		at := decodePosition(key).At
		if !spans.contains(at) {
			return false, nil
		}
		d, err := decodeDigest(value)
		visit(at, d)
		return true, err
	})
}

// scanIndex calls visit for the keys of a bucket from start on, until visit returns false or an error. The result of a
// failed scan is incomplete, so even a damaged index counts as an error of the reader.
func (r *fileReader) scanIndex(bucket string, start []byte, visit func(key, value []byte) (more bool, err error)) {
	if r.rows == nil {
		return
	}
	r.guard(func() error {
		c := r.tx.Bucket([]byte(bucket)).Cursor()
		for key, value := c.Seek(start); key != nil; key, value = c.Next() {
			if more, err := visit(key, value); err != nil {
				r.err = err
				return err
			} else if !more {
				break
			}
		}
		return nil
	})
}
