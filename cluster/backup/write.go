package backup

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"time"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Write writes the content of a backup, without the header. It returns the values for the header. taken is the time of
// the backup. writeValues must write the values that view has on the disk, and may be nil for a state without values.
func Write(w io.Writer, view state.View, writeValues func(io.Writer) error, taken time.Time) (clusterapi.Snapshot, error) {
	out := &hashingWriter{writer: w, hash: sha256.New()}
	packed := compress.Snapshot(out)
	err := view.WriteSnapshot(packed)
	if err == nil && !view.ValuesID().IsZero() {
		err = writeValues(packed)
	}
	if err = errors.Join(err, packed.Close()); err != nil {
		return clusterapi.Snapshot{}, err
	}
	info := clusterapi.Snapshot{Level: view.Level(), ClusterID: view.ClusterID(), Seq: view.Seq(), Taken: taken}
	info.Bytes, info.Sum = out.sizeAndChecksum()
	return info, nil
}

// hashingWriter counts the bytes that are written through it, and computes their checksum.
type hashingWriter struct {
	writer io.Writer
	hash   hash.Hash
	bytes  int64
}

// Write implements io.Writer.
func (s *hashingWriter) Write(p []byte) (int, error) {
	n, err := s.writer.Write(p)
	_, _ = s.hash.Write(p[:n])
	s.bytes += int64(n)
	return n, err
}

func (s *hashingWriter) sizeAndChecksum() (size int64, sum [sha256.Size]byte) {
	s.hash.Sum(sum[:0])
	return s.bytes, sum
}

// Create writes a backup file that only its owner can read. fill must write the content, and return the values for the
// header. If the content has another size or checksum, Create returns an error. The file appears under its name only
// when it is complete and on the disk. Until then, an existing file with that name stays.
func Create(path string, fill func(io.Writer) (clusterapi.Snapshot, error)) (info clusterapi.Snapshot, err error) {
	var failed error // error of fill, to which Create adds no text
	err = files.WriteAtomicallyFunc(path, func(f *os.File) error {
		var head []byte
		info, head, err = Stream(&syncingWriter{file: f}, func(w io.Writer) (clusterapi.Snapshot, error) {
			info, failed = fill(w)
			return info, failed
		})
		if err == nil {
			_, err = f.WriteAt(head, 0)
		}
		return err
	})
	if err != nil && failed == nil {
		err = fmt.Errorf("write the backup file: %w", err)
	}
	return info, err
}

// bytesPerSync limits the unsynced data of a backup. One sync of a whole backup could take minutes, and would look like a stall.
const bytesPerSync = 32 << 20

// syncingWriter syncs its file after each bytesPerSync.
type syncingWriter struct {
	file     *os.File
	unsynced int
}

// Write implements io.Writer.
func (s *syncingWriter) Write(p []byte) (int, error) {
	n, err := s.file.Write(p)
	if s.unsynced += n; err == nil && s.unsynced >= bytesPerSync {
		s.unsynced, err = 0, s.file.Sync()
	}
	return n, err
}

const (
	// formatVersion is the version of the files that this release writes, and the newest version that it reads.
	formatVersion = 1
	// headerSize leaves space for further fields in later formats.
	headerSize = 512
)

// header is the first line of a file, encoded as JSON.
type header struct {
	Format    int       `json:"limpet_snapshot"`
	Level     int       `json:"level"`
	ClusterID string    `json:"cluster_id"`
	Seq       state.Seq `json:"seq"`
	Taken     time.Time `json:"taken"`
	Bytes     int64     `json:"bytes"`
	Sum       string    `json:"sha256"`
}

func encodeHeader(info clusterapi.Snapshot) ([]byte, error) {
	text, err := json.Marshal(header{formatVersion, info.Level, info.ClusterID, info.Seq, info.Taken.UTC().Truncate(time.Millisecond), info.Bytes, fmt.Sprintf("%x", info.Sum)})
	if err != nil {
		return nil, fmt.Errorf("write the header of the backup: %w", err)
	}
	if len(text) >= headerSize {
		return nil, fmt.Errorf("the header of the backup has %d bytes, but the limit is %d: the cluster ID %.40q is too long", len(text), headerSize-1, info.ClusterID)
	}
	out := bytes.Repeat([]byte{' '}, headerSize)
	copy(out, text)
	out[headerSize-1] = '\n'
	return out, nil
}
