package reload

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/text/input"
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

// isResource reports whether a program may read a file at its start, although the file isn't watched by default.
func isResource(name string) bool {
	switch filepath.Ext(name) {
	case ".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".txt", ".md", ".sql", ".html", ".j2", ".jinja", ".tmpl", ".proto", ".graphql",
		".pyx", ".c", ".h", ".cpp", ".rs", ".work":
		return !isHidden(name)
	case ".swp", ".swo", ".swx":
		return false
	}
	return strings.HasPrefix(name, ".env.") && !strings.HasSuffix(name, "~")
}

// hasNoSources reports whether a folder contains only libraries, caches or old versions.
func hasNoSources(name string) bool {
	isCache := isHidden(name) && strings.HasSuffix(name, "cache")
	return isCache || slices.Contains([]string{"node_modules", "__pycache__", "site-packages", ".git", ".hg", ".jj", ".history", ".next"}, name)
}

// isOutputName reports whether tools give this name to a folder of a project. A package of the user can have the name too.
func isOutputName(name string) bool {
	return slices.Contains([]string{"build", "dist", "vendor", "venv"}, name)
}

// isHandWritten reports whether a file is a source of a kind that builds don't put directly into their folder.
func isHandWritten(name string) bool {
	isDeclaration := strings.Contains(name, ".d.")
	return slices.Contains([]string{".py", ".go", ".rb", ".ts", ".mts", ".cts", ".tsx"}, filepath.Ext(name)) && !isDeclaration
}

func marksProject(name string) bool {
	return slices.Contains([]string{"package.json", "tsconfig.json", "go.mod", "pyproject.toml", "setup.py", "Gemfile"}, name)
}

// marksForeignFiles recognizes an environment of Python or a worker's disk, which can have any name, by one of its entries.
func marksForeignFiles(name string) bool {
	return name == "pyvenv.cfg" || name == "conda-meta" || name == "disk-id"
}

// Files selects the files whose changes restart the program. Create it with [NewFiles].
type Files struct {
	// paths are files, folders, or patterns for them. names are patterns for files in the current folder and below it.
	paths, names []string
	ignored      []string
	// commandFiles are the files that the command names. The program may import files from importFolders, watched or not.
	commandFiles, importFolders []string
	workingDir                  string
	dataDir                     string
}

// NewFiles checks the values of --watch and --ignore. Source files that the command names are always watched, and the files in
// dataDir never.
func NewFiles(watched, ignored, command []string, dataDir string) (*Files, error) {
	f := &Files{importFolders: append([]string{"."}, filepath.SplitList(os.Getenv("PYTHONPATH"))...)}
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
			f.commandFiles = append(f.commandFiles, filepath.Clean(word))
			f.importFolders = append(f.importFolders, filepath.Dir(word), filepath.Dir(f.realPath(word)))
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

func (f *Files) realPath(path string) string {
	if resolved, err := filepath.EvalSymlinks(f.absolute(path)); err == nil {
		return resolved
	}
	return f.absolute(path)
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

// removeBytecode deletes Python's compiled copies of a changed file. Python compares only the size and whole seconds, so it
// would run the old code after two saves within a second. The path must be absolute.
func removeBytecode(path string) {
	module, isPython := strings.CutSuffix(filepath.Base(path), ".py")
	if !isPython {
		return
	}
	cache := filepath.Join(filepath.Dir(path), "__pycache__")
	if prefix := os.Getenv("PYTHONPYCACHEPREFIX"); prefix != "" {
		cache = filepath.Join(prefix, strings.TrimPrefix(filepath.Dir(path), filepath.VolumeName(path)))
	}
	entries, _ := os.ReadDir(cache) // empty if there is no cache
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), module+".") && strings.HasSuffix(e.Name(), ".pyc") {
			_ = os.Remove(filepath.Join(cache, e.Name())) //nolint:gosec // bytecode of a source that the user watches
		}
	}
}
