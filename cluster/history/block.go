package history

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/klauspost/compress/s2"

	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// blockBytes is the approximate size of the records that are stored together as one value of the database. Records
	// contain the same few names of workers, workflows and tenants, so they compress well together. Fewer values also
	// waste less space in the file. But to read one run, its whole value must be decompressed.
	blockBytes = 32 << 10
	// maxDecompressedBytes limits the size of a value after decompression. No valid value is larger, even if a run
	// contains as much data as it may.
	maxDecompressedBytes = 256 << 20
	// checksumSize is the length of the checksum at the beginning of each value of the database.
	checksumSize = 4
	// compressedMark is the byte that follows the checksum of a compressed value. The first releases stored
	// uncompressed records, which begin with a small number instead.
	compressedMark byte = 0xff
)

// block collects the records of successive runs, which are then stored as one value of the database. The zero value is
// an empty block.
type block struct {
	uncompressed, record []byte
	compressed           []byte // buffer for the compressed block, which the next block reuses
	lastPosition         state.RunEnd
}

// canAdd reports whether the block has space for another run, and whether the order of the runs allows it. All runs of
// a block must be in the order in which they ended, and must come before the position end.
func (b *block) canAdd(a *state.Archived, end state.RunEnd) bool {
	p := state.EndOf(a.Run)
	return len(b.uncompressed)+a.Size() <= blockBytes && b.lastPosition.Before(p) && p.Before(end)
}

// add appends a record. It keeps the encoding of another node, which may have fields that this version doesn't know.
func (b *block) add(r newRecord) {
	if r.encoded == nil {
		b.record = r.run.Encode(b.record[:0])
		r.encoded = b.record
	}
	b.append(r.encoded, state.EndOf(r.run.Run))
}

func (b *block) append(record []byte, p state.RunEnd) {
	b.uncompressed = append(binary.AppendUvarint(b.uncompressed, uint64(len(record))), record...)
	b.lastPosition = p
}

// compress returns the compressed block with its checksum. It also empties the block, so that the block can be used
// again.
func (b *block) compress() []byte {
	const head = checksumSize + 1
	b.compressed = slices.Grow(b.compressed[:0], head+s2.MaxEncodedLen(len(b.uncompressed)))
	out := b.compressed[:cap(b.compressed)]
	out = out[:head+len(s2.Encode(out[head:], b.uncompressed))]
	out[checksumSize] = compressedMark
	binary.BigEndian.PutUint32(out, crc32.ChecksumIEEE(out[checksumSize:]))
	b.uncompressed = b.uncompressed[:0]
	return bytes.Clone(out) // bbolt keeps a reference until the transaction ends
}

// hasValidChecksum reports whether the checksum of a stored block is correct.
func hasValidChecksum(sealed []byte) bool {
	return len(sealed) > checksumSize && binary.BigEndian.Uint32(sealed) == crc32.ChecksumIEEE(sealed[checksumSize:])
}

// storedRun is a run that was read from a stored block. It contains the original record too, because the record may
// have fields that this version doesn't know.
type storedRun struct {
	position state.RunEnd
	record   []byte
	run      *state.Archived
}

// decodeRuns returns all runs of a stored block. They don't use the memory of sealed.
func decodeRuns(sealed []byte) (list []storedRun, err error) {
	err = visitRecords(sealed, func(record []byte) (bool, error) {
		a, err := state.DecodeArchived(record)
		if err == nil {
			list = append(list, storedRun{state.EndOf(a.Run), record, a})
			return true, nil
		}
		return false, fmt.Errorf("%w: %w", errDamaged, err)
	})
	return list, err
}

// blockCache contains the records of the block that was read last.
type blockCache struct{ records [][]byte }

// load replaces the records with the records of a stored block.
func (c *blockCache) load(sealed []byte) error {
	c.records = c.records[:0]
	return visitRecords(sealed, func(record []byte) (bool, error) {
		c.records = append(c.records, record)
		return true, nil
	})
}

// findLast returns the last record for which matches returns true. Its run is nil if no record matches. findLast only
// decodes the records that contain the text id.
func (c *blockCache) findLast(id string, matches func(*state.Archived) bool) (storedRun, error) {
	text := []byte(id)
	for _, record := range slices.Backward(c.records) {
		if !bytes.Contains(record, text) {
			continue
		}
		a, err := state.DecodeArchived(record)
		if err != nil {
			return storedRun{}, err
		}
		if matches(a) {
			return storedRun{state.EndOf(a.Run), record, a}, nil
		}
	}
	return storedRun{}, nil
}

// visitRecords calls visit for each record of a stored block, until visit returns false or an error. The records
// don't use the memory of sealed. The first releases stored each record separately, without compression.
func visitRecords(sealed []byte, visit func(record []byte) (more bool, err error)) error {
	if !hasValidChecksum(sealed) {
		return fmt.Errorf("%w: the checksum of a record is wrong", errDamaged)
	}
	body := sealed[checksumSize:]
	if body[0] != compressedMark {
		_, err := visit(bytes.Clone(body))
		return err
	}
	if size, err := s2.DecodedLen(body[1:]); err == nil && size > maxDecompressedBytes {
		return fmt.Errorf("%w: a record has a size of %d bytes, but the limit is %d", errDamaged, size, maxDecompressedBytes)
	}
	plain, err := s2.Decode(nil, body[1:])
	if err != nil {
		return fmt.Errorf("%w: %w", errDamaged, err)
	}
	for len(plain) > 0 {
		n, size := binary.Uvarint(plain)
		if size <= 0 || n > uint64(len(plain)-size) {
			return fmt.Errorf("%w: a record is incomplete", errDamaged)
		}
		if more, err := visit(plain[size : size+int(n)]); !more || err != nil {
			return err
		}
		plain = plain[size+int(n):]
	}
	return nil
}
