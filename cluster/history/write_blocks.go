package history

import (
	"bytes"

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
	nextBlockStart runPosition
}

// writeRuns writes runs to the buckets of a file.
func writeRuns(tx *bbolt.Tx, runs []*state.Archived) error {
	w := blockWriter{blocks: tx.Bucket([]byte(runsBucket)), ids: tx.Bucket([]byte(idsBucket))}
	w.blocks.FillPercent = 1 // most keys are added at the end
	var b block
	for len(runs) > 0 {
		end, err := w.makeSpace(positionOf(runs[0].Run))
		if err != nil {
			return err
		}
		n := 0
		for n == 0 || n < len(runs) && b.canAdd(runs[n], end) {
			b.add(runs[n])
			n++
		}
		if err := w.writeBlock(&b, runs[:n]); err != nil {
			return err
		}
		runs = runs[n:]
	}
	return nil
}

// writeBlock stores a block, and the ids of its runs and task runs.
func (w *blockWriter) writeBlock(b *block, runs []*state.Archived) error {
	key := b.lastPosition.key()
	for _, a := range runs {
		if err := w.ids.Put(encodeID(string(a.Run.ID)), key); err != nil {
			return err
		}
		for _, t := range a.Tasks {
			if string(t.ID) == string(a.Run.ID) {
				continue
			}
			if err := w.ids.Put(encodeID(string(t.ID)), key); err != nil {
				return err
			}
		}
	}
	return w.blocks.Put(key, b.compress())
}

// makeSpace returns the position before which a new block must end if its first run is at p. Usually, there are no
// later runs, so there is no limit. If p is within an existing block, makeSpace splits that block.
func (w *blockWriter) makeSpace(p runPosition) (end runPosition, err error) {
	key, value := w.blocks.Cursor().Seek(p.key())
	if key == nil {
		return maxPosition(), nil
	}
	if bytes.Equal(key, w.nextBlockKey) && p.before(w.nextBlockStart) {
		return w.nextBlockStart, nil
	}
	key = bytes.Clone(key)
	existing, err := decodeRuns(value)
	if err != nil {
		if last := decodePosition(key); p != last {
			return last, nil
		}
		// The existing block is damaged and ends at p, so the new block replaces it. The ids of the damaged runs are
		// removed, so that searches for them continue on other nodes.
		return p, w.deleteIDs(key)
	}
	i := 0
	for i < len(existing) && existing[i].position.before(p) {
		i++
	}
	if i > 0 {
		if err := w.rewriteBlock(existing[:i]); err != nil {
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
		if err := w.rewriteBlock(existing); err != nil {
			return end, err
		}
	}
	w.nextBlockKey, w.nextBlockStart = key, existing[0].position
	return w.nextBlockStart, nil
}

// rewriteBlock stores a part of an existing block as a separate block, with unchanged records.
func (w *blockWriter) rewriteBlock(list []storedRun) error {
	var b block
	var runs []*state.Archived
	for _, x := range list {
		b.append(x.record, x.position)
		runs = append(runs, x.run)
	}
	return w.writeBlock(&b, runs)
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
