package logstore

import (
	"fmt"
	"io"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file divides the last free space of a disk. As it shrinks, these things happen:
//
//	below 1.5 reserves   the disk is low: the node frees deleted state and its old log
//	below 1.25 reserves  a refusal of calls goes on
//	below 1 reserve      the disk is nearly full: the cluster refuses calls that store more
//	below 1/2 reserve    transfers and restores to this node fail
//	below 1/3 reserve    the node deletes old finished runs
//	below 1/16 reserve   compactions and local backups fail, so that the log can still record deletions

// Reserve returns the free space below which a disk of the given size counts as nearly full, in bytes. The log, snapshots
// and compactions need the rest, also to delete data.
func Reserve(size uint64) uint64 { return min(size/10, 2<<30) }

// ReserveAfterRefusal returns the free space that a nearly full disk needs before calls may store more again, in bytes. Without the
// distance to [Reserve], each call could switch the refusals on or off.
func ReserveAfterRefusal(size uint64) uint64 { return Reserve(size) + Reserve(size)/4 }

// LogReserve returns the free space that compactions and local backups leave to the log, to snapshots and to new values, in bytes.
func LogReserve(size uint64) uint64 { return Reserve(size) / 16 }

// IsLow reports whether a node should free space on a disk. That begins before calls are refused, and goes on until they are
// accepted again. A disk of unknown size is never low.
func IsLow(free, size uint64) bool { return free < Reserve(size)+Reserve(size)/2 }

// IsDiskLow is [IsLow] for the disk of the log.
func (s *Store) IsDiskLow() bool { return IsLow(DiskSpace(s.dir)) }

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
