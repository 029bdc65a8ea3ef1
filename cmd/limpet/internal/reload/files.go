package reload

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/input"
)

// Changes are found by comparing scans of the files. Unlike notifications of the kernel, scans need no state for each folder,
// see no difference between the ways in which editors save, and also work on mounts of containers and virtual machines.

// A scan reads folders in the order of their depth, and skips folders that exceed a limit. So it stays cheap in a folder
// such as $HOME.
const (
	maxEntriesPerScan   = 20_000
	maxEntriesPerFolder = 5_000
)

// isSource reports whether a file contains code or the settings of a project. Other JSON and YAML files don't count, because
// programs write such files themselves.
func isSource(name string) bool {
	switch name {
	case ".env", ".env.local", ".env.dev", ".env.hatchet", "go.mod", "package.json", "tsconfig.json", "pyproject.toml":
		return true
	}
	switch filepath.Ext(name) {
	case ".py", ".ts", ".mts", ".cts", ".tsx", ".js", ".mjs", ".cjs", ".jsx", ".go", ".rb", ".sh":
		return !isHidden(name)
	}
	return false
}

// isHidden reports whether a file is hidden, or is the backup of an editor.
func isHidden(name string) bool {
	return strings.HasPrefix(name, ".") || strings.HasPrefix(name, "#") || strings.HasSuffix(name, "~")
}

// hasNoSources reports whether a folder contains only libraries, caches or the results of a build.
func hasNoSources(name string) bool {
	return isHidden(name) || slices.Contains([]string{"node_modules", "__pycache__", "site-packages", "venv", "vendor", "dist", "build"}, name)
}

// Files selects the files whose changes restart the program. Create it with [NewFiles].
type Files struct {
	// paths are files, folders, or patterns for them. names are patterns for files in the current folder and below it.
	paths, names []string
	ignored      []string
	workingDir   string
	dataDir      string
}

// NewFiles checks the values of --watch and --ignore. Source files that the command names are always watched, and the files in
// dataDir never.
func NewFiles(watched, ignored, command []string, dataDir string) (*Files, error) {
	f := &Files{}
	var err error
	if f.workingDir, err = os.Getwd(); err != nil {
		return nil, fmt.Errorf("find the current folder: %w", err)
	}
	f.dataDir = f.absolute(dataDir)
	for _, pattern := range ignored {
		if err := checkPattern("--ignore", pattern); err != nil {
			return nil, err
		}
		f.ignored = append(f.ignored, filepath.Clean(pattern))
		if relative, err := filepath.Rel(f.workingDir, pattern); err == nil { // the pattern is absolute, but most paths aren't
			f.ignored = append(f.ignored, relative)
		}
	}
	for _, pattern := range watched {
		_, missing := os.Stat(pattern)
		switch err := checkPattern("--watch", pattern); {
		case missing == nil:
			f.paths = append(f.paths, pattern)
		case err != nil:
			return nil, err
		case !strings.ContainsAny(pattern, "*?["):
			return nil, input.Invalid("--watch", pattern, "must be an existing file or folder, or a pattern such as '*.yaml'", "")
		case filepath.Base(pattern) == pattern:
			f.names = append(f.names, pattern)
		default:
			f.paths = append(f.paths, pattern)
		}
	}
	for i, word := range command {
		isLocalProgram := i == 0 && filepath.Base(word) != word && !filepath.IsAbs(word)
		if info, err := os.Stat(word); err == nil && !info.IsDir() && (isLocalProgram || isSource(info.Name())) {
			f.paths = append(f.paths, word)
		}
	}
	return f, nil
}

func checkPattern(flag, pattern string) error {
	if _, err := filepath.Match(pattern, ""); err != nil || pattern == "" || strings.Contains(pattern, "**") {
		return input.Invalid(flag, pattern, "must be a path, or a pattern with *, ? or [a-z]", "a pattern without a slash, such as '*.yaml', applies in all subfolders")
	}
	return nil
}

func (f *Files) absolute(path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(f.workingDir, path)
}

func matchesAny(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		matches, _ := filepath.Match(pattern, name) // NewFiles has checked the pattern
		return matches
	})
}

func (f *Files) isIgnored(path string) bool {
	return matchesAny(f.ignored, path) || matchesAny(f.ignored, filepath.Base(path))
}

// snapshot is the result of a scan.
type snapshot struct {
	files map[string]fs.FileInfo
	// leftOut contains the folders that exceeded a limit.
	leftOut map[string]bool
}

// folder is a folder that a scan must read, with the test for the names of its watched files.
type folder struct {
	path      string
	isWatched func(name string) bool
}

func (f *Files) scan() snapshot {
	s := snapshot{files: map[string]fs.FileInfo{}, leftOut: map[string]bool{}}
	var queue []folder
	for _, path := range f.expandPaths() {
		switch info, err := os.Stat(path); {
		case err != nil, f.isIgnored(path) && path != ".":
		case info.IsDir():
			queue = append(queue, folder{path, isSource})
		default:
			s.files[path] = info
		}
	}
	if len(f.names) > 0 {
		queue = append(queue, folder{".", func(name string) bool { return !isHidden(name) && matchesAny(f.names, name) }})
	}
	for budget := maxEntriesPerScan; len(queue) > 0; queue = queue[1:] {
		entries, isComplete := readFolder(queue[0].path, min(budget, maxEntriesPerFolder))
		budget -= len(entries)
		if !isComplete {
			s.leftOut[queue[0].path] = true
			continue
		}
		queue = append(queue, f.addEntries(s, queue[0], entries)...)
	}
	return s
}

func (f *Files) expandPaths() (paths []string) {
	for _, pattern := range f.paths {
		if _, err := os.Stat(pattern); err == nil { // the name of a file can contain brackets
			paths = append(paths, filepath.Clean(pattern))
			continue
		}
		matches, _ := filepath.Glob(pattern) // a deleted file has no matches
		for _, path := range matches {
			if !isHidden(filepath.Base(path)) {
				paths = append(paths, filepath.Clean(path))
			}
		}
	}
	return paths
}

// addEntries adds the watched files of a folder to s, and returns the subfolders to read. It follows links only to files.
func (f *Files) addEntries(s snapshot, in folder, entries []fs.DirEntry) (subfolders []folder) {
	if in.path != "." && slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == "pyvenv.cfg" }) {
		return nil // a virtual environment of Python can have any name
	}
	for _, e := range entries {
		switch path := filepath.Join(in.path, e.Name()); {
		case f.isIgnored(path):
		case e.IsDir():
			if !hasNoSources(e.Name()) && f.absolute(path) != f.dataDir {
				subfolders = append(subfolders, folder{path, in.isWatched})
			}
		case in.isWatched(e.Name()):
			if info, err := os.Stat(path); err == nil && !info.IsDir() {
				s.files[path] = info
			}
		}
	}
	return subfolders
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

// changesSince returns the sorted paths of the files that were written, replaced, created or deleted since an earlier scan.
func (s snapshot) changesSince(before snapshot) (paths []string) {
	for path, now := range s.files {
		old, existed := before.files[path]
		if existed && !isSameVersion(old, now) || !existed && !before.hasLeftOut(path) {
			paths = append(paths, path)
		}
	}
	for path := range before.files {
		if _, exists := s.files[path]; !exists && !s.hasLeftOut(path) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return paths
}

func isSameVersion(a, b fs.FileInfo) bool {
	return a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size()
}

// hasLeftOut reports whether the scan has not read the folder of a file.
func (s snapshot) hasLeftOut(path string) bool {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if s.leftOut[filepath.Dir(path)] {
			return true
		}
	}
	return false
}

// removeBytecode deletes Python's compiled copies of a changed file. Python compares only the size and whole seconds, so it
// would run the old code after two saves within a second.
func removeBytecode(path string) {
	module, isPython := strings.CutSuffix(filepath.Base(path), ".py")
	if !isPython {
		return
	}
	cache := filepath.Join(filepath.Dir(path), "__pycache__")
	entries, _ := os.ReadDir(cache) // empty if there is no cache
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), module+".") && strings.HasSuffix(e.Name(), ".pyc") {
			_ = os.Remove(filepath.Join(cache, e.Name()))
		}
	}
}
