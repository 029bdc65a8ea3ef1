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
		s.disk.deleteExpiredFiles(now)
	}
}

// removeOldestInMemory removes the oldest runs from a store without a directory when it holds too many. The caller must
// hold mu.
func (s *Store) removeOldestInMemory() {
	for s.unwrittenBytes > min(int(s.cfg.MaxBytes), maxWaitingBytes/2) && len(s.unwrittenRuns) > 0 {
		s.updateIndex(s.unwrittenRuns[0], -1)
		s.unwrittenRuns[0] = nil
		s.unwrittenRuns = s.unwrittenRuns[1:]
	}
	s.spaceFreed.Broadcast()
}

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
		if _, ok := d.deleteOldestIf(func(f *historyFile) bool { return f.latestRunEnd() < before }); !ok {
			return
		}
	}
}

// deleteOldestIf deletes the oldest file if condition returns true for it. It never deletes the file that receives new
// runs.
func (d *databaseFiles) deleteOldestIf(condition func(*historyFile) bool) (size int64, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.files) < 2 || !condition(d.files[0]) {
		return 0, false
	}
	f := d.files[0]
	d.files = slices.Delete(d.files, 0, 1)
	size = f.size()
	if err := errors.Join(f.close(), os.Remove(f.path)); err != nil {
		d.log.Warn("failed to remove old history file", "file", f.path, "error", err)
	}
	return size, true
}
