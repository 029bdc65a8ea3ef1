package journal

import (
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"
)

// A frame contains the entries of one call of StoreLogs. It consists of a checksum of the following fields, the length
// without padding, the generation, a sequence number, and the entries. It is padded to whole pages.
//
// These constants are the offsets of its fields.
const (
	offsetLength  = 8
	offsetGen     = offsetLength + 8
	offsetSeq     = offsetGen + 8
	offsetEntries = offsetSeq + 8
)

// frame contains the log entries that one call of StoreLogs has written to the journal.
type frame struct {
	seq  uint64
	logs []*raft.Log
}

// appendFrame appends an encoded frame to b. [sealFrame] must fill in the remaining fields.
func appendFrame(b []byte, logs []*raft.Log) []byte {
	b = append(b, make([]byte, offsetEntries)...)
	for _, l := range logs {
		b = binary.AppendUvarint(b, l.Index)
		b = binary.AppendUvarint(b, l.Term)
		b = append(b, byte(l.Type))
		b = binary.AppendVarint(b, appendedAtNanos(l))
		b = binary.AppendUvarint(b, uint64(len(l.Data)))
		b = append(b, l.Data...)
		b = binary.AppendUvarint(b, uint64(len(l.Extensions)))
		b = append(b, l.Extensions...)
	}
	binary.BigEndian.PutUint64(b[offsetLength:], uint64(len(b)))
	if over := len(b) % pageSize; over > 0 {
		b = append(b, make([]byte, pageSize-over)...)
	}
	return b
}

// appendedAtNanos returns the time at which the leader received an entry, in Unix nanoseconds, or 0 if it is unknown.
func appendedAtNanos(l *raft.Log) int64 {
	if l.AppendedAt.IsZero() {
		return 0
	}
	return l.AppendedAt.UnixNano()
}

// sealFrame fills in the generation, the sequence number and the checksum of the encoded frame b.
func sealFrame(b []byte, gen, seed, seq uint64) {
	binary.BigEndian.PutUint64(b[offsetGen:], gen)
	binary.BigEndian.PutUint64(b[offsetSeq:], seq)
	n := binary.BigEndian.Uint64(b[offsetLength:])
	binary.BigEndian.PutUint64(b, checksum(b[offsetLength:n], seed))
}

func checksum(b []byte, seed uint64) uint64 {
	d := xxhash.NewWithSeed(seed)
	_, _ = d.Write(b)
	return d.Sum64()
}

var errUndecodableFrame = errors.New("a frame with a correct checksum cannot be decoded; a newer version may have written it")

// readFrame decodes the frame at the beginning of b. It returns the length of the frame including padding, or 0 if b
// doesn't begin with a valid frame of this generation.
func readFrame(b []byte, gen, seed uint64) (frame, int, error) {
	if len(b) < pageSize {
		return frame{}, 0, nil
	}
	n := binary.BigEndian.Uint64(b[offsetLength:])
	if n < offsetEntries || n > uint64(len(b)) || binary.BigEndian.Uint64(b[offsetGen:]) != gen ||
		binary.BigEndian.Uint64(b) != checksum(b[offsetLength:n], seed) {
		return frame{}, 0, nil
	}
	f := frame{seq: binary.BigEndian.Uint64(b[offsetSeq:])}
	d := decoder{input: b[offsetEntries:n]}
	for len(d.input) > 0 && !d.invalid {
		l := &raft.Log{Index: d.uvarint(), Term: d.uvarint(), Type: raft.LogType(d.byte())}
		if at := d.varint(); at != 0 {
			l.AppendedAt = time.Unix(0, at)
		}
		l.Data, l.Extensions = d.bytes(), d.bytes()
		f.logs = append(f.logs, l)
	}
	if d.invalid {
		return frame{}, 0, errUndecodableFrame
	}
	return f, int(n+pageSize-1) / pageSize * pageSize, nil
}

// beginsFrame reports whether b, which is not a valid frame, begins with the remains of a frame of this generation.
// Otherwise b is old content of the file.
func beginsFrame(b []byte, gen, seed uint64) bool {
	if len(b) < pageSize {
		return false
	}
	if binary.BigEndian.Uint64(b[offsetGen:]) == gen {
		return true
	}
	// The damage may be in the generation itself.
	repaired := slices.Clone(b)
	binary.BigEndian.PutUint64(repaired[offsetGen:], gen)
	_, n, _ := readFrame(repaired, gen, seed)
	return n > 0
}

// decoder reads the fields of entries. After an error, invalid is true and all methods return zero values.
type decoder struct {
	input   []byte
	invalid bool
}

func (d *decoder) skip(n int) {
	if d.invalid = d.invalid || n <= 0; !d.invalid {
		d.input = d.input[n:]
	}
}

func (d *decoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.input)
	d.skip(n)
	return v
}

func (d *decoder) varint() int64 {
	v, n := binary.Varint(d.input)
	d.skip(n)
	return v
}

func (d *decoder) byte() byte {
	if d.invalid = d.invalid || len(d.input) == 0; d.invalid {
		return 0
	}
	v := d.input[0]
	d.input = d.input[1:]
	return v
}

// bytes reads a length and returns a copy of as many bytes, or nil if the length is 0.
func (d *decoder) bytes() []byte {
	n := d.uvarint()
	if d.invalid = d.invalid || n > uint64(len(d.input)); d.invalid || n == 0 {
		return nil
	}
	v := append([]byte(nil), d.input[:n]...)
	d.input = d.input[n:]
	return v
}
