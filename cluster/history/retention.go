package history

import (
	"errors"
	"os"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/fsm/state"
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

// oldestWall returns the earliest end of a run that is not too old, in Unix nanoseconds.
func (b Bounds) oldestWall(now time.Time) int64 { return now.Add(-b.MaxAge).UnixNano() }

// AddUnexpired is like [Store.Add], but ignores runs that are too old. After a restart, the log can deliver runs that the
// store has deleted. In a new file, they would stay for another MaxAge.
func (s *Store) AddUnexpired(runs []*state.Archived) {
	oldestWall := s.cfg.oldestWall(time.Now())
	s.Add(slices.DeleteFunc(slices.Clone(runs), func(a *state.Archived) bool {
		if a.Run.FinishedWall >= oldestWall {
			return false
		}
		s.coverage.keepFrom(a.Run.FinishedAt + 1)
		return true
	}))
}

// Expire deletes files whose runs are all too old, or such runs if the store has no directory, and the files beyond the limit
// on the size. The store also does this regularly.
func (s *Store) Expire(now time.Time) {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.disk != nil {
		s.disk.deleteExpiredFiles(now)
		s.disk.deleteExcessFiles() // a write does that too, but it may fail on a full disk
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.unwrittenRuns) > 0 && s.unwrittenRuns[0].Run.FinishedWall < s.cfg.oldestWall(now) {
		s.removeFirstInMemory()
	}
}

// removeOldestInMemory removes the oldest runs from a store without a directory when it has too many. The caller must
// hold mu.
func (s *Store) removeOldestInMemory() {
	for s.unwrittenBytes > s.maxBytesInMemory() && len(s.unwrittenRuns) > 0 {
		s.removeFirstInMemory()
	}
	s.spaceFreed.Broadcast()
}

func (s *Store) removeFirstInMemory() {
	s.coverage.keepFrom(s.unwrittenRuns[0].Run.FinishedAt + 1)
	s.updateIndex(s.unwrittenRuns[0], -1)
	s.unwrittenRuns[0] = nil
	s.unwrittenRuns = s.unwrittenRuns[1:]
}

func (s *Store) maxBytesInMemory() int { return int(min(s.cfg.MaxBytes, maxWaitingBytes/2)) }

// maxBytes returns the current limit on the total size of the files.
func (d *databaseFiles) maxBytes() int64 {
	if d.cfg.DiskLimit == nil {
		return d.cfg.MaxBytes
	}
	return min(d.cfg.MaxBytes, d.cfg.DiskLimit())
}

// deleteExcessFiles deletes the oldest files until the total size is within the limit.
func (d *databaseFiles) deleteExcessFiles() {
	_, total := d.size()
	for total > d.maxBytes() {
		oldest := d.oldestFiles()
		if len(oldest) == 0 {
			return
		}
		if total <= d.cfg.MaxBytes {
			d.log.Warn("deleting the oldest finished runs early, because the disk is nearly full", "file", oldest[0].path, "history_bytes", total)
		}
		total -= oldest[0].content().bytes
		d.deleteFile(oldest[0])
	}
}

// deleteExpiredFiles deletes the files whose runs are all too old, also the newest one.
func (d *databaseFiles) deleteExpiredFiles(now time.Time) {
	for {
		candidates := d.oldestFiles()
		if files := d.list(); len(files) > 0 && !slices.ContainsFunc(files[:len(files)-1], func(f *historyFile) bool { return !f.isForCopies() }) {
			candidates = append(candidates, files[len(files)-1])
		}
		i := slices.IndexFunc(candidates, func(f *historyFile) bool { return f.content().latestWall < d.cfg.oldestWall(now) })
		if i < 0 {
			return
		}
		d.deleteFile(candidates[i])
	}
}

func (d *databaseFiles) deleteFile(f *historyFile) {
	d.coverage.keepFrom(f.content().last.At + 1)
	d.removeFromList(f)
	if err := errors.Join(f.close(), os.Remove(f.path)); err != nil {
		d.log.Warn("failed to remove old history file", "file", f.path, "error", err)
	}
}

// oldestFiles returns the files that may be deleted next, ordered by their last records: all files for copies, and the
// first of the other files. It omits the file for new runs, and an only file.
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
