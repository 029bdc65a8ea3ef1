package history

import (
	"bytes"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/fsm/state"
)

// blockWriter stores runs in a file, in blocks. The time spans of the blocks never overlap, so that the latest runs can
// be found first.
type blockWriter struct {
	blocks, ids *bbolt.Bucket

	// nextBlockKey is the key of the block that follows the last written block, and nextBlockStart is the position of
	// its first run. Because of these fields, the following block isn't read again for each run that arrives late.
	nextBlockKey   []byte
	nextBlockStart state.RunEnd
	// damagedKey is the key of the latest block that could not be decoded. Its ids move to the new blocks.
	damagedKey []byte
}

// writeRecords writes records to a file and to its index. The records must be ordered by position.
func writeRecords(index *indexWriter, records []newRecord) error {
	index.rows = slices.Grow(index.rows, len(records))
	w := blockWriter{blocks: index.tx.Bucket([]byte(runsBucket)), ids: index.tx.Bucket([]byte(idsBucket))}
	w.blocks.FillPercent = 1 // most keys are added at the end
	var b block
	for len(records) > 0 {
		end, err := w.makeSpace(state.EndOf(records[0].run.Run))
		if err != nil {
			return err
		}
		n := 0
		for n < len(records) && (n == 0 || b.canAdd(records[n].run, end)) { // each block gets at least one record
			r := records[n]
			b.add(r)
			if !r.hasRow { // now, because the encoding has loaded the run into the processor's cache
				index.add(r.run, r.isReplaced)
			}
			n++
		}
		if err := w.writeBlock(&b, records[:n], w.damagedKey, end == maxPosition()); err != nil {
			return err
		}
		records = records[n:]
	}
	return nil
}

// writeBlock stores a block, and the ids of its runs and task runs. An id that refers to a later block stays unchanged,
// unless that block has the key movedFrom. isLast means that there is no later block.
func (w *blockWriter) writeBlock(b *block, records []newRecord, movedFrom []byte, isLast bool) error {
	key := keyOf(b.lastPosition)
	put := func(text string) error {
		id := encodeID(text)
		if !isLast {
			if old := w.ids.Get(id); bytes.Compare(old, key) > 0 && !bytes.Equal(old, movedFrom) {
				return nil
			}
		}
		return w.ids.Put(id, key)
	}
	for _, r := range records {
		if err := put(string(r.run.Run.ID)); err != nil {
			return err
		}
		for _, t := range r.run.Tasks {
			if string(t.ID) == string(r.run.Run.ID) {
				continue
			}
			if err := put(string(t.ID)); err != nil {
				return err
			}
		}
	}
	return w.blocks.Put(key, b.compress())
}

// makeSpace returns the position before which a new block must end if its first run is at p. Usually, there are no
// later runs, so there is no limit. If p is within an existing block, makeSpace splits that block.
func (w *blockWriter) makeSpace(p state.RunEnd) (end state.RunEnd, err error) {
	key, value := w.blocks.Cursor().Seek(keyOf(p))
	if key == nil {
		return maxPosition(), nil
	}
	if bytes.Equal(key, w.nextBlockKey) && p.Before(w.nextBlockStart) {
		return w.nextBlockStart, nil
	}
	key = bytes.Clone(key)
	existing, err := decodeRuns(value)
	if err != nil {
		w.damagedKey = key
		if last := decodePosition(key); p != last {
			return last, nil
		}
		// The existing block is damaged and ends at p, so the new block replaces it. The ids of the damaged runs are
		// removed, so that searches for them continue on other nodes.
		return p, w.deleteIDs(key)
	}
	i := 0
	for i < len(existing) && existing[i].position.Before(p) {
		i++
	}
	if i > 0 {
		if err := w.rewriteBlock(existing[:i], key); err != nil {
			return end, err
		}
	}
	if i < len(existing) && existing[i].position == p { // the block already contains this run
		i++
	}
	if i == len(existing) { // the new block also ends at p, so it gets the key of the existing block and replaces it
		return p, nil
	}
	if existing = existing[i:]; i > 0 {
		if err := w.rewriteBlock(existing, key); err != nil {
			return end, err
		}
	}
	w.nextBlockKey, w.nextBlockStart = key, existing[0].position
	return w.nextBlockStart, nil
}

// rewriteBlock stores a part of the block with the given key as a separate block, with unchanged records.
func (w *blockWriter) rewriteBlock(list []storedRun, key []byte) error {
	var b block
	records := make([]newRecord, len(list))
	for i, x := range list {
		records[i] = newRecord{run: x.run, encoded: x.record}
		b.add(records[i])
	}
	return w.writeBlock(&b, records, key, false)
}

// deleteIDs removes all ids that refer to the block with the given key.
func (w *blockWriter) deleteIDs(key []byte) error {
	var unused [][]byte
	if err := w.ids.ForEach(func(id, at []byte) error {
		if bytes.Equal(at, key) {
			unused = append(unused, bytes.Clone(id))
		}
		return nil
	}); err != nil {
		return err
	}
	for _, id := range unused {
		if err := w.ids.Delete(id); err != nil {
			return err
		}
	}
	return nil
}
