package journal

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// pageSize is the alignment of frames, so that a write never touches a page of an earlier frame.
const pageSize = 4096

// magic is the beginning of each file. Its last byte is the version of the format.
const magic = "limpetj\x01"

// headerSize is the length of the header: magic, generation, seed and checksum.
const headerSize = len(magic) + 8 + 8 + 8

// File is a file of the journal. It has a fixed size. A new file must contain a header without frames. The journal
// writes only whole pages.
type File interface {
	io.ReaderAt
	io.WriterAt
	// Sync blocks until all written data is on the disk.
	Sync() error
	Close() error
	Name() string
}

// segment is one file of the journal. The first page contains the header, and frames follow.
type segment struct {
	file       File
	size       int64
	generation uint64
	seed       uint64 // random seed of the frames' checksums, so that the data of an entry can't contain a valid frame
	nextOffset int64  // offset of the next frame
	// isWritable is true if a frame may be written. It is false while the entries are moved to the backend, and after a
	// failed write, whose effect is unknown.
	isWritable bool
	// droppedAt is the offset of the invalid last frame that readFrames has ignored, or 0.
	droppedAt int
}

// openFile opens a file of the journal. At the first start it creates the file with its header and its full size, so
// that it never grows.
func openFile(path string, size int64, first bool) (File, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, os.ErrNotExist) {
		if !first {
			return nil, MissingFileError{fmt.Sprintf("the journal file %q is missing", path)}
		}
		if err := files.WriteAtomically(path, NewFileContent(size)); err != nil {
			return nil, fmt.Errorf("create %q: %w", path, err)
		}
		f, err = os.OpenFile(path, os.O_RDWR, 0)
	}
	if err != nil {
		return nil, fmt.Errorf("open the journal: %w", err)
	}
	return newDiskFile(f), nil
}

// NewFileContent returns the initial content of a file: a header without frames.
func NewFileContent(size int64) []byte {
	b := make([]byte, size)
	copy(b, encodeHeader(1, 0))
	return b
}

func encodeHeader(gen, seed uint64) []byte {
	b := binary.BigEndian.AppendUint64([]byte(magic), gen)
	b = binary.BigEndian.AppendUint64(b, seed)
	return binary.BigEndian.AppendUint64(b, xxhash.Sum64(b))
}

// reset starts a new generation, which invalidates all frames.
func (g *segment) reset(gen uint64) error {
	g.isWritable = false
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails
	seed := binary.BigEndian.Uint64(random[:])
	page := make([]byte, pageSize)
	copy(page, encodeHeader(gen, seed))
	if _, err := g.file.WriteAt(page, 0); err != nil {
		return fmt.Errorf("write the header of the journal: %w", err)
	}
	if err := g.file.Sync(); err != nil {
		return fmt.Errorf("sync the header of the journal: %w", err)
	}
	g.generation, g.seed, g.nextOffset, g.isWritable = gen, seed, pageSize, true
	return nil
}

func (g *segment) fits(n int) bool { return g.nextOffset+int64(n) <= g.size }

// append writes a frame after the existing ones.
func (g *segment) append(frame []byte) error {
	g.isWritable = false
	if _, err := g.file.WriteAt(frame, g.nextOffset); err != nil {
		return fmt.Errorf("write the journal: %w", err)
	}
	if err := g.file.Sync(); err != nil {
		return fmt.Errorf("sync the journal: %w", err)
	}
	g.nextOffset += int64(len(frame))
	g.isWritable = true
	return nil
}

// readFrames reads the header and returns the frames of the current generation. The last frame may be incomplete after
// a crash, because its write was never reported as successful. If a valid frame follows an invalid one, the file is
// damaged.
func (g *segment) readFrames() ([]frame, error) {
	raw := make([]byte, g.size)
	if _, err := g.file.ReadAt(raw, 0); errors.Is(err, io.EOF) {
		return nil, damagedError(fmt.Sprintf("its file %q has less than %d bytes", g.file.Name(), g.size))
	} else if err != nil {
		return nil, fmt.Errorf("read the journal %q: %w", g.file.Name(), err)
	}
	g.generation, g.seed = binary.BigEndian.Uint64(raw[len(magic):]), binary.BigEndian.Uint64(raw[len(magic)+8:])
	whole := xxhash.Sum64(raw[:headerSize-8]) == binary.BigEndian.Uint64(raw[headerSize-8:])
	if version := raw[len(magic)-1]; whole && string(raw[:len(magic)-1]) == magic[:len(magic)-1] && version != magic[len(magic)-1] {
		return nil, clusterapi.Mark(fmt.Errorf("the journal %q has format %d, but this version reads format %d: start the node with the version that wrote it", g.file.Name(), version, magic[len(magic)-1]), ErrNewer)
	}
	if string(raw[:headerSize]) != string(encodeHeader(g.generation, g.seed)) {
		return nil, g.damagedErrorAt(0)
	}
	var out []frame
	at := pageSize
	for at < len(raw) {
		f, n, err := readFrame(raw[at:], g.generation, g.seed)
		if err != nil {
			return nil, fmt.Errorf("journal %q at %d: %w", g.file.Name(), at, err)
		}
		if n == 0 {
			break
		}
		out = append(out, f)
		at += n
	}
	for later := at; later < len(raw); later += pageSize {
		if _, n, err := readFrame(raw[later:], g.generation, g.seed); n > 0 || err != nil {
			return nil, g.damagedErrorAt(at)
		}
	}
	if beginsFrame(raw[at:], g.generation, g.seed) {
		g.droppedAt = at
	}
	return out, nil
}

func (g *segment) damagedErrorAt(at int) error {
	return damagedError(fmt.Sprintf("its file %q cannot be read at byte %d", g.file.Name(), at))
}

const (
	// ErrDamaged means that this node has lost entries that it had acknowledged to others.
	ErrDamaged = clusterapi.SentinelError("the log is damaged")
	// ErrNewer means that a newer version of Limpet wrote the journal, in an unknown format.
	ErrNewer = clusterapi.SentinelError("another version of Limpet wrote the log")
	// ReplaceNode tells the operator what to do after ErrDamaged.
	ReplaceNode = "if the other nodes have a leader, move the data directory away, and start this node with an empty one: it copies " +
		"the data from them; if they have none, keep the directory, and start the missing nodes or see `limpet recover --help`; " +
		"if this is the only node of its cluster, start it with an empty directory, and load a backup with `limpet snapshot restore`"
)

// MissingFileError means that a file of the data directory is missing. It wraps [ErrDamaged].
type MissingFileError struct {
	// Finding says which file is missing.
	Finding string
}

// Error implements error.
func (e MissingFileError) Error() string { return e.Finding + ": put it back, or " + ReplaceNode }

// Unwrap returns [ErrDamaged].
func (MissingFileError) Unwrap() error { return ErrDamaged }

func damagedError(what string) error {
	return clusterapi.Mark(fmt.Errorf("the journal of the log is damaged, %s: %s", what, ReplaceNode), ErrDamaged)
}
