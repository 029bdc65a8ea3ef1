package history

import (
	"errors"
	"os"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
)

// Bounds limit the age and the size of a store. A file is deleted when all its runs are older than MaxAge, or when it
// is the oldest and all files together have more than MaxBytes.
type Bounds struct {
	MaxAge   time.Duration
	MaxBytes int64
}

// Validate returns an error for the first setting that is too small.
func (b Bounds) Validate() error {
	switch {
	case b.MaxAge < time.Minute:
		return configcheck.Invalid("History.MaxAge", b.MaxAge, "must be 1m or more")
	case b.MaxBytes < 1<<24:
		return configcheck.Invalid("History.MaxBytes", b.MaxBytes, "must be 16 MiB or more")
	}
	return nil
}

// Expire deletes files whose runs are all too old. The store also does this regularly.
func (s *Store) Expire(now time.Time) {
	if s.disk != nil {
		s.flushMu.Lock()
		defer s.flushMu.Unlock()
		s.disk.deleteExpiredFiles(now)
	}
}

// removeOldestInMemory removes the oldest runs from a store without a directory when it holds too many. The caller must
// hold mu.
func (s *Store) removeOldestInMemory() {
	for s.unwrittenBytes > s.maxBytesInMemory() && len(s.unwrittenRuns) > 0 {
		s.coverage.keepFrom(s.unwrittenRuns[0].Run.FinishedAt + 1)
		s.updateIndex(s.unwrittenRuns[0], -1)
		s.unwrittenRuns[0] = nil
		s.unwrittenRuns = s.unwrittenRuns[1:]
	}
	s.spaceFreed.Broadcast()
}

func (s *Store) maxBytesInMemory() int { return int(min(s.cfg.MaxBytes, maxWaitingBytes/2)) }

// deleteExcessFiles deletes the oldest files until the total size is within the limit.
func (d *databaseFiles) deleteExcessFiles() {
	_, total := d.size()
	for total > d.cfg.MaxBytes {
		size, ok := d.deleteOldestIf(func(*historyFile) bool { return true })
		if !ok {
			return
		}
		total -= size
	}
}

// deleteExpiredFiles deletes the files whose runs are all too old.
func (d *databaseFiles) deleteExpiredFiles(now time.Time) {
	before := now.Add(-d.cfg.MaxAge).UnixNano()
	for {
		if _, ok := d.deleteOldestIf(func(f *historyFile) bool { return f.content().latestWall < before }); !ok {
			return
		}
	}
}

// deleteOldestIf deletes the first of the oldest files for which condition returns true.
func (d *databaseFiles) deleteOldestIf(condition func(*historyFile) bool) (size int64, ok bool) {
	oldest := d.oldestFiles()
	i := slices.IndexFunc(oldest, condition)
	if i < 0 {
		return 0, false
	}
	f := oldest[i]
	d.coverage.keepFrom(f.content().last.At + 1)
	d.removeFromList(f)
	if err := errors.Join(f.close(), os.Remove(f.path)); err != nil {
		d.log.Warn("failed to remove old history file", "file", f.path, "error", err)
	}
	return f.content().bytes, true
}

// oldestFiles returns the files that may be deleted next, ordered by their last records: all files for copies, and the
// first of the other files. The file for new runs always stays, and so does an only file.
func (d *databaseFiles) oldestFiles() (oldest []*historyFile) {
	files := d.list()
	for _, f := range files[:max(0, len(files)-1)] {
		if oldest = append(oldest, f); !f.isForCopies() {
			break
		}
	}
	if n := len(files); n > 1 && files[n-1].isForCopies() { // the names of these files say nothing about their age
		oldest = append(oldest, files[n-1])
	}
	slices.SortStableFunc(oldest, func(a, b *historyFile) int { return comparePositions(a.content().last, b.content().last) })
	return oldest
}
