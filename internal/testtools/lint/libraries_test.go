package lint

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// libraryLayers lists the layers of sdk/DESIGN.md, the lowest first, each with its folders and files. Python's names count
// without their underscores. The layer "classes" has the other files in the root of a library.
var libraryLayers = [][]string{
	{"base", "errors", "wire/generated"},
	{"state"},
	{"classes"},
	{"wire"},
	{"adapter"},
	{"instances"},
	{"cluster"},
	{"app", "worker", "blocking", "index", "init__"},
	{"testing"},
	{"ai", "pydantic_ai"},
}

var (
	pythonFrom       = regexp.MustCompile(`(?m)^\s*from (limpet[\w.]*|\.[\w.]*) import (\([^)]*\)|.*)`)
	pythonModule     = regexp.MustCompile(`(?m)(?:^\s*import |import_module\(")(limpet\b[\w.]*)`)
	typeScriptImport = regexp.MustCompile(`(?:from |import |import\(|require\()'(\.[^']*)\.js'`)
	dashboardImport  = regexp.MustCompile(`(?:from |import |import\()'(\.[^']*)'`)
)

func TestLibrariesHaveLayersWithoutCircles(t *testing.T) {
	for _, dir := range []string{"sdk/python/limpet", "sdk/typescript/src"} {
		for _, problem := range checkLibrary(t, os.DirFS(path.Join(root, dir))) {
			t.Errorf("%s: %s; see sdk/DESIGN.md", dir, problem)
		}
	}
}

func TestLibraryRuleFindsMistakes(t *testing.T) {
	for want, texts := range map[string]map[string]string{
		"base/a.ts may not import app.ts":    {"base/a.ts": "import type { A } from '../app.js';", "app.ts": ""},
		"circle: a.ts -> b.ts -> a.ts":       {"a.ts": "require('./b.js')", "b.ts": "export * from './a.js';"},
		"misc/a.ts is in no layer":           {"misc/a.ts": ""},
		"_base/_a.py may not import _b.py":   {"_base/_a.py": "def f():\n    from limpet import (\n        _b,\n    )", "_b.py": ""},
		"_a.py may not import __init__.py":   {"_a.py": "from limpet import App", "__init__.py": ""},
		"circle: _a.py -> _b.py -> _a.py":    {"_a.py": `import_module("limpet._b")`, "_b.py": "from limpet._a import A"},
		"_a.py imports the unknown file ._b": {"_a.py": "from ._b import B", "_b.py": ""},
	} {
		library := fstest.MapFS{}
		for name, text := range texts {
			library[name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := checkLibrary(t, library); !slices.Equal(got, []string{want}) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestDashboardHasNoCircles(t *testing.T) {
	for _, circle := range checkDashboard(t, os.DirFS(path.Join(root, "web/src"))) {
		t.Errorf("web/src: %s; move the shared code into a file of its own", circle)
	}
}

func TestDashboardRuleFindsMistakes(t *testing.T) {
	got := checkDashboard(t, fstest.MapFS{
		"lib/a.ts": {Data: []byte("import { B } from '../ui/b';")},
		"ui/b.tsx": {Data: []byte("import type { A } from '../lib/a';")},
	})
	if want := "circle: lib/a -> ui/b -> lib/a"; !slices.Equal(got, []string{want}) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// checkLibrary returns the upward imports and the circles in the source of a library.
func checkLibrary(t *testing.T, library fs.FS) (problems []string) {
	t.Helper()
	imports := map[string][]string{}
	err := fs.WalkDir(library, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !slices.Contains([]string{".py", ".ts"}, path.Ext(file)) {
			return err
		}
		text, err := fs.ReadFile(library, file)
		imports[file] = libraryImports(library, file, string(text))
		return err
	})
	if err != nil || len(imports) == 0 {
		t.Fatalf("the library has %d files: %v", len(imports), err)
	}
	for _, file := range slices.Sorted(maps.Keys(imports)) {
		if libraryLayerOf(file) < 0 {
			problems = append(problems, file+" is in no layer")
		}
		for _, imported := range imports[file] {
			switch _, isKnown := imports[imported]; {
			case !isKnown:
				problems = append(problems, fmt.Sprintf("%s imports the unknown file %s", file, imported))
			case libraryLayerOf(imported) > libraryLayerOf(file):
				problems = append(problems, fmt.Sprintf("%s may not import %s", file, imported))
			}
		}
	}
	return append(problems, findCircles(imports)...)
}

// checkDashboard returns the circles in the source of the dashboard. It leaves out the generated types in the folder api.
func checkDashboard(t *testing.T, source fs.FS) []string {
	t.Helper()
	imports := map[string][]string{} // by file without its extension, as in the imports
	err := fs.WalkDir(source, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !slices.Contains([]string{".ts", ".tsx"}, path.Ext(file)) || strings.HasPrefix(file, "api/") {
			return err
		}
		text, err := fs.ReadFile(source, file)
		module := strings.TrimSuffix(file, path.Ext(file))
		for _, m := range dashboardImport.FindAllStringSubmatch(string(text), -1) {
			imports[module] = append(imports[module], path.Join(path.Dir(file), m[1]))
		}
		return err
	})
	if err != nil || len(imports) == 0 {
		t.Fatalf("the dashboard has %d files with imports: %v", len(imports), err)
	}
	return findCircles(imports)
}

// findCircles describes the circles among files. imports has the imported files of each file.
func findCircles(imports map[string][]string) (circles []string) {
	isChecked := map[string]bool{}
	var visit func(file string, importers []string)
	visit = func(file string, importers []string) {
		if first := slices.Index(importers, file); first >= 0 {
			circles = append(circles, "circle: "+strings.Join(importers[first:], " -> ")+" -> "+file)
		}
		if isChecked[file] {
			return
		}
		isChecked[file] = true
		for _, imported := range imports[file] {
			visit(imported, append(importers, file))
		}
	}
	for _, file := range slices.Sorted(maps.Keys(imports)) {
		visit(file, nil)
	}
	return circles
}

// libraryImports returns the files of a library that one of its files imports. Python's imports must be absolute.
func libraryImports(library fs.FS, file, text string) (files []string) {
	for _, m := range typeScriptImport.FindAllStringSubmatch(text, -1) {
		files = append(files, path.Join(path.Dir(file), m[1]+".ts"))
	}
	add := func(modules ...string) { // adds the first module that exists
		for _, module := range modules {
			name := strings.ReplaceAll(strings.TrimPrefix(module, "limpet"), ".", "/")
			for _, candidate := range []string{name + ".py", name + "/__init__.py"} {
				if _, err := fs.Stat(library, candidate[1:]); err == nil && strings.HasPrefix(module, "limpet") {
					files = append(files, candidate[1:])
					return
				}
			}
		}
		files = append(files, modules[len(modules)-1])
	}
	for _, m := range pythonModule.FindAllStringSubmatch(text, -1) {
		add(m[1])
	}
	for _, m := range pythonFrom.FindAllStringSubmatch(text, -1) {
		for item := range strings.SplitSeq(strings.Trim(m[2], "()"), ",") {
			if words := strings.Fields(item); len(words) > 0 {
				add(m[1]+"."+words[0], m[1])
			}
		}
	}
	slices.Sort(files)
	return slices.Compact(files)
}

// libraryLayerOf returns the index of a file's layer in libraryLayers, or -1 for a file in an unknown folder.
func libraryLayerOf(file string) int {
	name := strings.TrimLeft(strings.TrimSuffix(file, path.Ext(file)), "_")
	folder := "classes"
	if first, _, isInFolder := strings.Cut(name, "/"); isInFolder {
		folder = first
	}
	for _, place := range []string{name, folder} {
		if i := slices.IndexFunc(libraryLayers, func(layer []string) bool { return slices.Contains(layer, place) }); i >= 0 {
			return i
		}
	}
	return -1
}
