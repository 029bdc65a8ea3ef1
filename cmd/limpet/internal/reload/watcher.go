package reload

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	// minScanPause is the pause between two scans. After a slow scan, it is scanPauseFactor times as long as the scan.
	minScanPause    = 100 * time.Millisecond
	scanPauseFactor = 10
	// If a file changes during suspectStarts starts in a row, the next start waits until the file has been unchanged for
	// suspectQuietTime. After maxOwnWrites such starts, the file counts as the program's own.
	suspectStarts, maxOwnWrites = 3, 5
	suspectQuietTime            = 2 * time.Second
	// maxEditInterruptions is how often a file that the user edits can interrupt one call. Other files can do so once.
	maxEditInterruptions = 4
)

// watcher decides which changes of files restart the program.
//
// A program can write source files itself, and would restart for ever: during its start, as `tsc && node chat.js` does, or in
// a method, as a coding agent does. A file doesn't show its writer, so the watcher compares the time of a change with the
// program's starts and calls. If in doubt, it postpones the restart. It names each file whose new content causes no restart.
type watcher struct {
	files *Files
	say   func(format string, args ...any)
	calls *callLog
	last  snapshot
	// pause is the time until the next scan.
	pause time.Duration
	// startCount counts the starts of the program. start is the latest one, and can end in the future.
	startCount int
	start      period
	histories  map[string]*history
	// unserved contains the files that have changed since the latest start. postponed contains some of them, each with a
	// function that reports whether its restart is due.
	unserved  map[string]bool
	postponed map[string]func() bool
	// named contains the unwatched files and folders that a message has named.
	named map[string]bool
}

// history describes the earlier changes of a watched file.
type history struct {
	// isEdited is true if the file has changed while the program was neither starting nor executing a call.
	isEdited bool
	// isOutput is true if the file was created during a call, and no source has begun to import it.
	isOutput bool
	// starts counts the starts in a row during which the file has changed. lastStart is the number of the latest one.
	starts, lastStart int
	// interruptions counts the versions in a row in which the file has changed during one call. lastInterrupted is the number
	// of the latest one.
	interruptions, lastInterrupted int
}

func newWatcher(files *Files, say func(format string, args ...any)) *watcher {
	w := &watcher{
		files: files, say: say, calls: newCallLog(), histories: map[string]*history{},
		unserved: map[string]bool{}, postponed: map[string]func() bool{}, named: map[string]bool{},
	}
	w.last = w.scan()
	for path := range w.last.files {
		w.histories[path] = &history{}
	}
	return w
}

func (w *watcher) scan() snapshot {
	began := time.Now()
	s := w.files.scan()
	w.pause = max(minScanPause, scanPauseFactor*time.Since(began))
	s.addHashes(w.last)
	var leftOut []string
	for path, isWatched := range s.leftOut {
		if isWatched {
			leftOut = append(leftOut, path)
		}
	}
	w.nameOnce("there are too many files, so these folders are not watched: %s; choose with --watch or --ignore", leftOut)
	return s
}

// nameOnce prints a message about the paths that no earlier message has named.
func (w *watcher) nameOnce(format string, paths []string) {
	paths = slices.DeleteFunc(paths, func(path string) bool { return w.named[path] })
	for _, path := range paths {
		w.named[path] = true
	}
	if slices.Sort(paths); len(paths) > 0 {
		w.say(format, summarize(paths))
	}
}

// beginStart must be called just before the program starts, when no earlier version can write bytecode any more.
func (w *watcher) beginStart() {
	for path := range w.unserved {
		removeBytecode(w.files.absolute(path))
		if h := w.histories[path]; h != nil && h.isOutput { // if it is the user's code, its next ignored save needs a new message
			delete(w.named, path)
		}
	}
	clear(w.unserved)
	clear(w.postponed)
	w.startCount++
	w.start = period{time.Now(), time.Now().Add(maxStartTime)}
}

// endStart must be called when the program serves or has exited.
func (w *watcher) endStart() {
	if now := time.Now(); now.Before(w.start.ended) {
		w.start.ended = now
	}
}

// changes returns the sorted paths of the files that have begun to need a restart since the previous call.
func (w *watcher) changes() []string {
	before := w.last
	w.last = w.scan()
	due := map[string]bool{}
	var unwatched, outputs []string
	for _, c := range w.last.changesSince(before) {
		w.unserved[c.path] = true
		inCall := w.calls.wasBusyAt(c.at)
		inStart := !inCall && w.startCount > 0 && w.start.contains(c.at)
		if !c.isWatched {
			mayBeOutputOfCall := inCall && !isSource(filepath.Base(c.path))
			mayBeOutput := inStart || mayBeOutputOfCall
			if !mayBeOutput && !c.isDeleted {
				unwatched = append(unwatched, c.path)
			}
			continue
		}
		if w.needsRestart(c, inStart, inCall) {
			due[c.path] = true
		} else if w.histories[c.path].isOutput {
			outputs = append(outputs, c.path)
		}
	}
	for path, isDue := range w.postponed {
		if isDue() {
			due[path] = true
		}
	}
	for path := range due {
		delete(w.postponed, path)
		w.watchImportsOf(path)
	}
	outputs = slices.DeleteFunc(outputs, func(path string) bool { return !w.histories[path].isOutput })
	w.nameOnce("no restart for %s, which appeared during a call; if it is your code, save it while no call runs", outputs)
	if len(due) == 0 {
		w.nameOnce("no restart for %s, which is not watched; if the program reads it, use --watch . --watch FILE", unwatched)
	}
	return slices.Sorted(maps.Keys(due))
}

// needsRestart records the change of a watched file, and reports whether the program must restart now.
func (w *watcher) needsRestart(c change, inStart, inCall bool) bool {
	h := w.histories[c.path]
	if h == nil {
		h = &history{isOutput: inCall}
		w.histories[c.path] = h
	}
	isUsersFile := h.isEdited || slices.Contains(w.files.commandFiles, c.path)
	switch {
	case h.isOutput && (inCall || inStart || c.isDeleted):
		return false
	case !inStart && !inCall:
		*h = history{isEdited: true}
		return true
	case c.hasSameContent && !isUsersFile:
		return false
	case inStart:
		return w.countChangeInStart(c.path, h)
	}
	h.starts = 0
	return w.countChangeInCall(c.path, h, isUsersFile)
}

// countChangeInStart reports whether a change during a start restarts the program at once. An editor that saves automatically
// can hit many starts in a row. But unlike the program, it doesn't wait for a postponed start.
func (w *watcher) countChangeInStart(path string, h *history) bool {
	isNewStart := h.lastStart != w.startCount
	if isNewStart {
		if h.lastStart < w.startCount-1 {
			h.starts = 0
		}
		h.starts, h.lastStart = h.starts+1, w.startCount
	}
	switch {
	case h.starts < suspectStarts:
		return true
	case h.starts < maxOwnWrites:
		if isNewStart {
			w.say("%s changed during %d starts in a row; the next start waits until the changes pause", path, h.starts)
		}
		quiet := suspectQuietTime << (h.starts - suspectStarts)
		w.postponed[path] = func() bool { return time.Since(w.start.ended) >= quiet }
	case isNewStart:
		w.say("no restart for %s, which changes during each start; if the program writes it, use --ignore, and otherwise save it again", path)
	}
	return false
}

// countChangeInCall reports whether a change during a call restarts the program at once. A call that writes the file would
// never end if each attempt was interrupted.
func (w *watcher) countChangeInCall(path string, h *history, isUsersFile bool) bool {
	isRepeating := w.calls.isRepeatingCall()
	if h.lastInterrupted != w.startCount {
		if !isRepeating {
			h.interruptions = 0
		}
		h.interruptions, h.lastInterrupted = h.interruptions+1, w.startCount
	}
	limit := 1
	if isUsersFile {
		limit = maxEditInterruptions
	}
	if !isRepeating || h.interruptions <= limit {
		return true
	}
	if w.postponed[path] == nil {
		w.say("%s changed again during one call; the restart waits for the call's end, or until you save another file", path)
	}
	w.postponed[path] = func() bool { return !w.calls.isRepeatingCall() }
	return false
}

// importLines matches the lines that can import a module, and word the names in such a line.
var (
	importLines = regexp.MustCompile(`(?m)^[\s}]*(import|export .* from|from)\s.*|\brequire.*`)
	word        = regexp.MustCompile(`[\w-]+`)
)

// watchImportsOf ends the status of an output for the files that a source seems to use. The user has created them while calls
// were running.
func (w *watcher) watchImportsOf(source string) {
	if f, exists := w.last.files[source]; !exists || !f.isReadable() {
		return
	}
	text, _ := os.ReadFile(source) // empty if it was deleted since the scan
	names := word.FindAllString(strings.Join(importLines.FindAllString(string(text), -1), " "), -1)
	for path, h := range w.histories {
		if !h.isOutput {
			continue
		}
		isImported := slices.Contains(names, importName(path))
		isInGoPackage := filepath.Ext(path) == ".go" && filepath.Dir(path) == filepath.Dir(source)
		h.isOutput = !isImported && !isInGoPackage
	}
}

// importName returns the last part of the name by which other sources import a file.
func importName(path string) string {
	name := strings.TrimSuffix(filepath.Base(path), filepath.Ext(path))
	if name == "__init__" || name == "index" {
		return filepath.Base(filepath.Dir(path))
	}
	return name
}
