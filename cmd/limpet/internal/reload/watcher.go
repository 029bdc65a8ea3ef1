package reload

import (
	"maps"
	"slices"
	"time"
)

const (
	// minScanPause is the pause between two scans. After a slow scan, it is scanPauseFactor times as long as the scan.
	minScanPause    = 100 * time.Millisecond
	scanPauseFactor = 10
	// maxOwnWrites is the number of starts in a row during which a file must change, until it counts as the program's own.
	maxOwnWrites = 3
	// maxStartTime ends the start of a program that has no worker.
	maxStartTime = 10 * time.Second
)

// watcher decides which changes of files restart the program.
//
// A command can write source files itself, as `tsc && node chat.js` does, and would restart for ever. So the watcher counts
// the starts in a row during which a file has changed, and then ignores the file during starts.
type watcher struct {
	files *Files
	say   func(format string, args ...any)
	last  snapshot
	// pause is the time until the next scan.
	pause         time.Duration
	hasWarnedSize bool
	// startCount counts the starts of the program. The latest one lasts from startBegan to startEnded, which can be in the future.
	startCount             int
	startBegan, startEnded time.Time
	ownWrites              map[string]writeStreak
}

// writeStreak counts the starts in a row during which a file was written. lastStart is the number of the latest one.
type writeStreak struct{ length, lastStart int }

func newWatcher(files *Files, say func(format string, args ...any)) *watcher {
	w := &watcher{files: files, say: say, ownWrites: map[string]writeStreak{}}
	w.last = w.scan()
	return w
}

func (w *watcher) scan() snapshot {
	began := time.Now()
	s := w.files.scan()
	w.pause = max(minScanPause, scanPauseFactor*time.Since(began))
	if len(s.leftOut) > 0 && !w.hasWarnedSize {
		w.hasWarnedSize = true
		w.say("there are too many files, so these folders are not watched: %s; choose with --watch or --ignore", summarize(slices.Sorted(maps.Keys(s.leftOut))))
	}
	return s
}

// beginStart must be called just before the program starts.
func (w *watcher) beginStart() {
	w.startCount++
	w.startBegan = time.Now()
	w.startEnded = w.startBegan.Add(maxStartTime)
}

// endStart must be called when the program serves or has exited.
func (w *watcher) endStart() {
	if now := time.Now(); now.Before(w.startEnded) {
		w.startEnded = now
	}
}

// changes returns the files that have changed since the previous call.
func (w *watcher) changes() []string {
	now := w.scan()
	paths := now.changesSince(w.last)
	w.last = now
	for _, path := range paths {
		removeBytecode(path)
	}
	return slices.DeleteFunc(paths, w.isOwnWrite)
}

// isOwnWrite records the change of a file, and reports whether the program itself has probably made it.
func (w *watcher) isOwnWrite(path string) bool {
	changedAt := time.Now() // for a deleted file
	if info, exists := w.last.files[path]; exists {
		changedAt = info.ModTime()
	}
	const clockTick = 10 * time.Millisecond // the times of files come from a coarse clock
	if changedAt.Before(w.startBegan.Add(-clockTick)) || changedAt.After(w.startEnded) {
		delete(w.ownWrites, path)
		return false
	}
	streak := w.ownWrites[path]
	if streak.lastStart < w.startCount-1 && streak.length < maxOwnWrites {
		streak.length = 0
	}
	if streak.lastStart != w.startCount {
		streak = writeStreak{streak.length + 1, w.startCount}
		if streak.length >= maxOwnWrites {
			w.say("no restart for %s, which changes during each start; if the program writes it, use --ignore, and otherwise save it again", path)
		}
	}
	w.ownWrites[path] = streak
	return streak.length >= maxOwnWrites
}
