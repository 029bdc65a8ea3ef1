package lint

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
)

// introspection matches the ways to read stack frames, bytecode and source text, by the extension of a file.
var introspection = map[string]*regexp.Regexp{
	".py": regexp.MustCompile(`\b(?:import|from) (?:dis|ast|linecache|tokenize|opcode)\b|\b_(?:getframe|current_frames)\b|\bset(?:trace|profile)\b|` +
		`\.(?:__code__|(?:tb|cr|gi|ag)_(?:frame|code)|f_(?:back|locals|globals|code|lineno)|co_\w+)\b|"__code__"|` +
		`\b(?:currentframe|getsource\w*|findsource|getouterframes|inspect\.stack|walk_stack|extract_stack|extract_tb|TracebackException|get_stack)\b`),
	".go":  regexp.MustCompile(`\bruntime\.(?:Callers?|CallersFrames|FuncForPC|Stack)\b|\bdebug\.Stack\b|"go/(?:ast|parser)"`),
	".ts":  javaScriptIntrospection,
	".mts": javaScriptIntrospection,
	".mjs": javaScriptIntrospection,
}

var javaScriptIntrospection = regexp.MustCompile(`Function\.prototype\.toString|\b(?:fn|type|constructor|method|getter)\.toString\(|` +
	`String\((?:fn|type|constructor|method|getter)\)|\b(?:prepareStackTrace|getCallSites?)\b|\.stack\b|node:inspector`)

// allowedIntrospection contains the only use that each of these files may have.
var allowedIntrospection = map[string]string{
	// These files print or pass on the traceback of an error. No behaviour depends on its text.
	"sdk/python/limpet/_base/_stack.py": "TracebackException",
	"sdk/typescript/src/base/stack.ts":  ".stack",
	"sdk/typescript/src/ai/tools.mts":   ".stack",
	"sdk/typescript/src/ai/model.mts":   ".stack",
	"sdk/typescript/src/ai/chat.mts":    ".stack",
	"client/task_execute.go":            "debug.Stack",
	"client/class_hooks.go":             "debug.Stack",
	// It asks whether two functions come from one definition, by the identity of their code.
	"sdk/python/limpet/_state/_container_options.py": ".__code__",
	// It reads the goroutine's number, which Go offers only in the line above the frames.
	"client/class_step_scope.go": "runtime.Stack",
}

// A library that reads a program guesses what the program means, and each such guess fails some correct program.
func TestLibrariesReadNoFramesBytecodeOrSourceText(t *testing.T) {
	for _, dir := range []string{"sdk/python/limpet", "sdk/typescript/src", "sdk/typescript/browser", "client"} {
		for _, problem := range findIntrospection(t, os.DirFS(root), dir) {
			t.Errorf("%s; build an exact rule instead, see sdk/DESIGN.md", problem)
		}
	}
}

func TestIntrospectionRuleFindsMistakes(t *testing.T) {
	for name, text := range map[string]string{
		"frames.py": "sys._getframe(1)", "bytecode.py": "f.__code__.co_names", "source.py": "inspect.getsource(cls)", "dis.py": "import dis",
		"source.ts": "Function.prototype.toString.call(type)", "frames.mts": "new Error().stack", "frames.go": "runtime.Caller(1)",
	} {
		if got := findIntrospection(t, fstest.MapFS{name: {Data: []byte(text)}}, "."); len(got) != 1 {
			t.Errorf("%s: got %q, want one problem", name, got)
		}
	}
}

func findIntrospection(t *testing.T, files fs.FS, dir string) (problems []string) {
	t.Helper()
	err := fs.WalkDir(files, dir, func(name string, entry fs.DirEntry, err error) error {
		pattern := introspection[path.Ext(name)]
		if err != nil || entry.IsDir() || pattern == nil || strings.HasSuffix(name, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(files, name)
		for _, found := range pattern.FindAllString(string(text), -1) {
			if found != allowedIntrospection[name] {
				problems = append(problems, fmt.Sprintf("%s uses %s", name, found))
				break
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return problems
}
