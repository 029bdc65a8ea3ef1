package reload

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Changes are found by comparing scans of the files. Unlike notifications of the kernel, scans need no state for each folder,
// see no difference between the ways in which editors save, and also work on mounts of containers and virtual machines.

// A scan reads folders in the order of their depth, and skips folders that exceed a limit. So it stays cheap in a folder
// such as $HOME. Afterwards, it reads some folders that aren't watched, so that the user learns of changes there.
const (
	maxEntriesPerScan   = 20_000
	maxEntriesPerFolder = 5_000
	maxUnwatchedEntries = 1_000
)

// folder is a folder that a scan must read.
type folder struct {
	// realPath is absolute, and has no links.
	path, realPath string
	// byNames is true if the patterns of --watch select the files, and false for source files.
	byNames bool
	// mayBeOutput is true for a folder such as dist, directly in a project.
	mayBeOutput bool
}

// scanner contains the progress of one scan.
type scanner struct {
	*Files
	snapshot

	watched, unwatched []folder
	// seen contains the folders that were read, without their field path, because links can lead to a folder again.
	seen map[folder]bool
}

func (f *Files) scan() snapshot {
	s := &scanner{Files: f, snapshot: snapshot{time.Now(), map[string]file{}, map[string]bool{}}, seen: map[folder]bool{}}
	for _, path := range f.expandPaths() {
		switch info, err := os.Stat(path); {
		case err != nil, f.isIgnored(path) && path != ".":
		case info.IsDir():
			s.watched = append(s.watched, folder{path: path, realPath: f.realPath(path)})
		default:
			s.files[path] = file{FileInfo: info, isWatched: true}
		}
	}
	if len(f.names) > 0 {
		s.watched = append(s.watched, folder{path: ".", realPath: f.realPath("."), byNames: true})
	}
	for _, path := range f.importFolders {
		if !f.isIgnored(path) {
			s.unwatched = append(s.unwatched, folder{path: path, realPath: f.realPath(path)})
		}
	}
	s.readFolders(&s.watched, maxEntriesPerScan, true)
	s.readFolders(&s.unwatched, maxUnwatchedEntries, false)
	return s.snapshot
}

// readFolders reads the folders of a queue and their subfolders, with up to budget entries.
func (s *scanner) readFolders(queue *[]folder, budget int, isWatched bool) {
	for i := 0; i < len(*queue); i++ { //nolint:intrange // the queue grows in the loop
		in := (*queue)[i]
		id := folder{realPath: in.realPath, byNames: in.byNames}
		if s.seen[id] {
			continue
		}
		entries, isComplete := readFolder(in.path, min(budget, maxEntriesPerFolder))
		if isWatched && in.mayBeOutput && !hasEntry(entries, isHandWritten) {
			s.unwatched = append(s.unwatched, in)
			continue
		}
		s.seen[id] = true
		budget -= len(entries)
		switch {
		case !isComplete:
			s.leftOut[in.path] = isWatched
		case in.path == "." || !hasEntry(entries, marksForeignFiles):
			s.addEntries(in, entries, isWatched)
		}
	}
}

func hasEntry(entries []fs.DirEntry, matches func(name string) bool) bool {
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return matches(e.Name()) })
}

func (s *scanner) addEntries(in folder, entries []fs.DirEntry, isWatched bool) {
	isProject := in.path == "." || hasEntry(entries, marksProject)
	for _, e := range entries {
		name, path := e.Name(), filepath.Join(in.path, e.Name())
		isLinkedFolder := e.Type()&fs.ModeSymlink != 0 && isFolder(path)
		switch {
		case s.isIgnored(path):
		case !e.IsDir() && !isLinkedFolder:
			s.addFile(in, path, isWatched)
		case !hasNoSources(name) && s.absolute(path) != s.dataDir:
			sub := folder{path, filepath.Join(in.realPath, name), in.byNames, isProject && isOutputName(name)}
			if isLinkedFolder {
				sub.realPath = s.realPath(path)
			}
			if isWatched && !isHidden(name) {
				s.watched = append(s.watched, sub)
			} else {
				s.unwatched = append(s.unwatched, sub)
			}
		}
	}
}

func (s *scanner) addFile(in folder, path string, isInWatchedFolder bool) {
	name := filepath.Base(path)
	isSelected := isSource(name)
	if in.byNames {
		isSelected = !isHidden(name) && matchesAny(s.names, name)
	}
	isWatchedResource := isInWatchedFolder && isResource(name)
	isOfInterest := isSelected || isWatchedResource
	if !isOfInterest || s.files[path].isWatched {
		return
	}
	if info, err := os.Stat(path); err == nil {
		s.files[path] = file{FileInfo: info, isWatched: isSelected && isInWatchedFolder}
	}
}

func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// readFolder returns up to limit entries of a folder, and whether these are all. A folder that can't be read is empty.
func readFolder(path string, limit int) (entries []fs.DirEntry, isComplete bool) {
	if limit == 0 {
		return nil, false
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, true
	}
	defer func() { _ = dir.Close() }()
	entries, _ = dir.ReadDir(limit)
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	return entries, len(entries) < limit
}
