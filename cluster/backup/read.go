package backup

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Reasons why a file can't be read as a backup.
const (
	ErrNoBackup  = clusterapi.SentinelError("the file doesn't start with the header of a backup")
	ErrWrongSize = clusterapi.SentinelError("the size of the backup differs from its header")
	ErrDamaged   = clusterapi.SentinelError("the backup is damaged")
)

// File is an open backup. Its header has been read, but not its content.
type File struct {
	clusterapi.Snapshot
	// OnRead is called while Verify, State and Values read the content, with the number of bytes so far. Each pass over the content
	// counts from 0. It may be nil.
	OnRead func(bytes int64)

	file       *os.File
	isVerified bool
}

// Open opens a backup file and reads its header. It returns an error if the file is not a backup, or is incomplete. The
// caller must close the result.
func Open(path string) (*File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open the backup: %w", err)
	}
	info, err := readHeader(f)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), f.Close())
	}
	return &File{Snapshot: info, file: f}, nil
}

// Receive reads a backup and stores it in an unnamed file in dir. It returns an error if the backup is incomplete or
// damaged. The system deletes the file when it is closed or the process ends. If dir is empty, Receive uses a directory
// for temporary files.
func Receive(dir string, from io.Reader) (b *File, err error) {
	if dir == "" {
		dir = files.TempDir()
	}
	f, err := os.CreateTemp(dir, "received-*.part")
	if err != nil {
		return nil, fmt.Errorf("store the backup: %w", err)
	}
	_ = os.Remove(f.Name())
	defer func() {
		if err != nil {
			_ = f.Close()
		}
	}()
	// The checksum is computed on the way. A second pass would take minutes, in which nothing notices that the sender is gone.
	sum := sha256.New()
	if _, err = io.CopyN(f, from, headerSize); err == nil {
		_, err = io.Copy(io.MultiWriter(f, sum), from)
	} else if err == io.EOF { //nolint:errorlint // an error that only wraps io.EOF is a failure of from
		err = nil // readHeader reports the size
	}
	if err != nil {
		return nil, fmt.Errorf("store the backup: %w", err)
	}
	if _, err = f.Seek(0, io.SeekStart); err != nil {
		return nil, fmt.Errorf("store the backup: %w", err)
	}
	info, err := readHeader(f)
	if err != nil {
		return nil, err
	}
	b = &File{Snapshot: info, file: f}
	return b, b.compareChecksum(sum)
}

// Close closes the file.
func (b *File) Close() error { return b.file.Close() }

func readHeader(f *os.File) (info clusterapi.Snapshot, err error) {
	raw := make([]byte, headerSize)
	if n, err := io.ReadFull(f, raw); err != nil {
		return info, clusterapi.Mark(fmt.Errorf("the file has %d bytes, but the header of a backup has %d: it is not a backup, or is incomplete", n, headerSize), ErrNoBackup)
	}
	var h header
	if err := json.Unmarshal(raw, &h); err != nil || h.Format < 1 {
		return info, clusterapi.Mark(errors.New("the file is not a backup, or its header is damaged"), ErrNoBackup)
	}
	if h.Format > formatVersion {
		return info, fmt.Errorf("the backup has format %d, but this version supports up to %d: %w", h.Format, formatVersion, state.ErrNewer)
	}
	info = clusterapi.Snapshot{Level: h.Level, ClusterID: h.ClusterID, Seq: h.Seq, Taken: h.Taken, Bytes: h.Bytes}
	if n, err := hex.Decode(info.Sum[:], []byte(h.Sum[:min(len(h.Sum), 2*sha256.Size)])); err != nil || n != sha256.Size {
		return info, clusterapi.Mark(errors.New("the header of the backup has no valid checksum: the file is damaged"), ErrDamaged)
	}
	stat, err := f.Stat()
	if err != nil {
		return info, fmt.Errorf("get the size of the backup: %w", err)
	}
	if have := stat.Size() - headerSize; have != h.Bytes {
		return info, clusterapi.Mark(fmt.Errorf("the file has %d bytes after the header, but must have %d: it is incomplete, or data was added to it", have, h.Bytes), ErrWrongSize)
	}
	return info, nil
}

// Reader returns a reader for the whole file, including the header.
func (b *File) Reader() io.Reader { return io.NewSectionReader(b.file, 0, headerSize+b.Bytes) }

// Verify reads the whole file and compares it with its checksum. After a success, further calls do nothing.
func (b *File) Verify() error {
	if b.isVerified {
		return nil
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, b.content()); err != nil {
		return fmt.Errorf("read the backup: %w", err)
	}
	return b.compareChecksum(sum)
}

// compareChecksum marks the file as verified if sum, which has read the whole content, matches the header.
func (b *File) compareChecksum(sum hash.Hash) error {
	if string(sum.Sum(nil)) != string(b.Sum[:]) {
		return clusterapi.Mark(fmt.Errorf("the content has the checksum %x, but the header has %x: the file is damaged", sum.Sum(nil), b.Sum), ErrDamaged)
	}
	b.isVerified = true
	return nil
}

func (b *File) content() *countingReader {
	return &countingReader{reader: io.NewSectionReader(b.file, headerSize, b.Bytes), onRead: b.OnRead}
}

// State reads the state from the backup. It increases the time and the sequence number of the state to at least after
// and seq, see [state.ReadSnapshotAfter]. If the state can't be decoded, the error contains the position in the file.
func (b *File) State(after state.Stamp, seq state.Seq) (*state.State, error) {
	in := b.content()
	s, err := state.ReadSnapshotAfter(compress.ReadSnapshot(in), after, seq)
	if errors.Is(err, state.ErrNewer) {
		return nil, err
	}
	if err != nil {
		return nil, clusterapi.Mark(fmt.Errorf("the backup is damaged before byte %d: %w", headerSize+in.bytes, err), ErrDamaged)
	}
	if err := b.Verify(); err != nil {
		return nil, err
	}
	hasWrongSeq := after == (state.Stamp{}) && s.Seq() != b.Seq // with a stamp, the sequence number may have been increased
	if s.Level() != b.Level || s.ClusterID() != b.ClusterID || hasWrongSeq {
		return nil, clusterapi.Mark(fmt.Errorf("the header has level %d, cluster %q and seq %d, but the content has %d, %q and %d: the header is damaged",
			b.Level, b.ClusterID, b.Seq, s.Level(), s.ClusterID(), s.Seq()), ErrDamaged)
	}
	return s, nil
}

// Values passes the stream with the values of stored keys to read. id must come from the result of [File.State]. If it is
// zero, the backup has no such stream, and read isn't called.
func (b *File) Values(id state.ValuesID, read func(stream io.Reader) error) error {
	if id.IsZero() {
		return nil
	}
	in := b.content()
	stream, err := state.SkipSnapshot(compress.ReadSnapshot(in))
	if err == nil {
		err = read(stream)
	}
	if errors.Is(err, state.ErrWrongValues) || errors.Is(err, io.ErrUnexpectedEOF) {
		return clusterapi.Mark(fmt.Errorf("the backup is damaged before byte %d: %w", headerSize+in.bytes, err), ErrDamaged)
	}
	return err
}

// countingReader counts the bytes that are read through it.
type countingReader struct {
	reader io.Reader
	bytes  int64
	onRead func(bytes int64) // may be nil
}

// Read implements io.Reader.
func (c *countingReader) Read(p []byte) (int, error) {
	n, err := c.reader.Read(p)
	c.bytes += int64(n)
	if c.onRead != nil {
		c.onRead(c.bytes)
	}
	return n, err
}
