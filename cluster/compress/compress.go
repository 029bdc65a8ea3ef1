// Package compress compresses log entries and snapshots for the disk and for the network, with checksums. It also reads
// data that isn't compressed.
package compress

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync"

	"github.com/klauspost/compress/s2"

	"github.com/limpet-dev/limpet/fsm"
)

const (
	// compressedMark is the first byte of a compressed entry. No other entry starts with this byte, and a build that
	// doesn't know it stops.
	compressedMark byte = 1
	// minCompressed is the size in bytes from which an entry is compressed.
	minCompressed = 512
	// maxDecompressed limits the size of an entry after decompression, in bytes. No valid entry is larger, but a
	// damaged one could claim any size.
	maxDecompressed = 256 << 20
	// maxKeptBuffer is the largest buffer that is kept for the next entry, in bytes.
	maxKeptBuffer = 4 << 20
	// checksumSize is the length of the checksum after the first byte. The checksum detects damage that would still
	// decompress to valid commands.
	checksumSize = 4
)

// Packer encodes and decodes log entries. The commands of an entry repeat a few ids of workers, workflows and runs, and
// each entry is copied about a dozen times on its way to the disks of all nodes. So Packer compresses each entry as an
// S2 block. The zero value is ready to use, and the methods are safe for concurrent use.
type Packer struct{ buffers sync.Pool }

// getBuffer returns an empty buffer. The caller must call release when it no longer uses the buffer.
func (p *Packer) getBuffer() (b *[]byte, release func()) {
	b, ok := p.buffers.Get().(*[]byte)
	if !ok {
		b = new([]byte)
	}
	*b = (*b)[:0]
	return b, func() {
		if cap(*b) <= maxKeptBuffer {
			p.buffers.Put(b)
		}
	}
}

// Encode returns the bytes of an entry for the log.
func (p *Packer) Encode(e *fsm.Entry) ([]byte, error) {
	plain, release := p.getBuffer()
	defer release()
	var err error
	if *plain, err = e.Append(*plain); err != nil {
		return nil, err
	}
	from := *plain
	if len(from) >= minCompressed {
		block, release := p.getBuffer()
		defer release()
		*block = s2.Encode((*block)[:cap(*block)], from)
		if 1+checksumSize+len(*block) < len(from) {
			data := append(make([]byte, 0, 1+checksumSize+len(*block)), compressedMark)
			data = binary.LittleEndian.AppendUint32(data, checksum(*block))
			return append(data, *block...), nil
		}
	}
	return append(make([]byte, 0, len(from)), from...), nil
}

var (
	// errChecksum means that the bytes of an entry were changed after it was written.
	errChecksum = errors.New("wrong checksum: the log is damaged")
	errTooLarge = errors.New("too large")
)

func checksum(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)) }

// Decode decodes an entry of the log. The caller may change data afterwards. Decode returns an error if the data is
// damaged.
func (p *Packer) Decode(data []byte) (*fsm.Entry, error) {
	if len(data) == 0 || data[0] != compressedMark {
		return fsm.DecodeEntry(data)
	}
	if len(data) < 1+checksumSize || binary.LittleEndian.Uint32(data[1:]) != checksum(data[1+checksumSize:]) {
		return nil, fmt.Errorf("unpack log entry: %w", errChecksum)
	}
	if size := EntrySize(data); size > maxDecompressed {
		return nil, fmt.Errorf("unpack log entry: %w: it has %d bytes, but the limit is %d", errTooLarge, size, maxDecompressed)
	}
	plain, release := p.getBuffer()
	defer release()
	var err error
	if *plain, err = s2.Decode((*plain)[:cap(*plain)], data[1+checksumSize:]); err != nil {
		return nil, fmt.Errorf("unpack log entry: %w", err)
	}
	return fsm.DecodeEntry(*plain) // the entry doesn't refer to the buffer
}

// Snapshot returns a writer that compresses a snapshot into w, as an S2 stream. The caller must close it to complete
// the stream. This doesn't close w.
func Snapshot(w io.Writer) *s2.Writer {
	return s2.NewWriter(w, s2.WriterConcurrency(1), s2.WriterBlockSize(snapshotBlockSize))
}

// snapshotBlockSize is the block size for the compression, in bytes. A writer keeps two blocks in its own pool, which
// survives two garbage collections. With blocks of a megabyte, many snapshots between collections could use all memory.
const snapshotBlockSize = 64 << 10

// compressedStreamMark is the first byte of a compressed snapshot. Other snapshots start with the kind of their first
// record, which is a small number.
const compressedStreamMark byte = 0xff

// ReadSnapshot returns a reader for the uncompressed content of a snapshot, whether the snapshot is compressed or not.
func ReadSnapshot(r io.Reader) io.Reader {
	br := bufio.NewReader(r)
	if first, err := br.Peek(1); err != nil || first[0] != compressedStreamMark {
		return br // this includes empty snapshots and errors, which the caller finds when it reads
	}
	return s2.NewReader(br, s2.ReaderAllocBlock(snapshotBlockSize))
}

// EntrySize returns the size of an entry before its compression, in bytes. The cost of applying an entry depends on
// this size, and its use of the disk depends on len(data).
func EntrySize(data []byte) int {
	if len(data) > 1+checksumSize && data[0] == compressedMark {
		if n, err := s2.DecodedLen(data[1+checksumSize:]); err == nil {
			return n
		}
	}
	return len(data)
}
