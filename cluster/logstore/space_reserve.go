package logstore

import (
	"fmt"
	"io"

	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// Reserve returns the free space below which a disk of the given size counts as nearly full, in bytes. The log, snapshots
// and compactions need the rest, also to delete data.
func Reserve(size uint64) uint64 { return min(size/10, 2<<30) }

// IsDiskNearlyFull reports whether the disk of the log has less free space than its [Reserve].
func (s *Store) IsDiskNearlyFull() bool {
	free, size := DiskSpace(s.dir)
	return free < Reserve(size)
}

// CheckRoom returns [clusterapi.ErrNoRoom] if more bytes in dir would leave less than half of the [Reserve].
func CheckRoom(dir string, more uint64) error {
	free, size := DiskSpace(dir)
	if needed := more + Reserve(size)/2; size > 0 && free < needed {
		return fmt.Errorf("%w: %q has %s of free space, and needs %s; free some space, or use a larger disk", clusterapi.ErrNoRoom, dir, clusterapi.Size(free), clusterapi.Size(needed))
	}
	return nil
}

// ReadWhileRoom returns a reader for data that the caller writes to dir. It fails like [CheckRoom] before the disk is full.
func ReadWhileRoom(from io.Reader, dir string) io.Reader {
	return &roomCheckingReader{Reader: from, dir: dir}
}

type roomCheckingReader struct {
	io.Reader

	dir            string
	uncheckedBytes int
}

// Read implements io.Reader.
func (r *roomCheckingReader) Read(p []byte) (int, error) {
	const bytesPerCheck = 1 << 20
	n, err := r.Reader.Read(p)
	if r.uncheckedBytes += n; err == nil && r.uncheckedBytes >= bytesPerCheck {
		r.uncheckedBytes, err = 0, CheckRoom(r.dir, 0)
	}
	return n, err
}
