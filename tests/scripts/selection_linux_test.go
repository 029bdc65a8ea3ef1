package scripts

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// fakeGotestsum runs no tests. It prints a line "call RUN SKIP PACKAGE...", with the values of -run and -skip.
const fakeGotestsum = `#!/usr/bin/env bash
run=. skip=^$
while [ $# -gt 0 ]; do
	case $1 in
	--jsonfile) touch "$2" ;;
	--post-run-command) TESTS_TOTAL=1 TESTS_SKIPPED=0 eval "$2" ;;
	-run) run=$2 ;;
	-skip) skip=$2 ;;
	example/limpet/*) packages+=" ${1#example/limpet/}" ;;
	esac
	shift
done
echo "call $run $skip$packages"
`

// module is a checkout whose packages have empty tests.
type module struct {
	dir   string
	tests map[string][]string // the names of the tests in each package
}

func newModule(t *testing.T, tests map[string][]string) module {
	t.Helper()
	files := map[string]string{"go.mod": "module example/limpet\n", ".tools/bin/gotestsum": fakeGotestsum}
	for pkg, names := range tests {
		files[pkg+"/a_test.go"] = "package a\nfunc " + strings.Join(names, "() {}\nfunc ") + "() {}\n"
	}
	return module{newCheckout(t, files), tests}
}

// selected returns "PACKAGE TEST" for each time that go-test.sh runs a test with one of these lists of options, sorted.
func (m module) selected(t *testing.T, options ...string) (tests []string) {
	t.Helper()
	for _, option := range options {
		for line := range strings.Lines(mustRun(t, m.dir, "scripts/go-test.sh "+option)) {
			if !strings.HasPrefix(line, "call ") {
				continue
			}
			fields := strings.Fields(line)
			only, skip := regexp.MustCompile(fields[1]), regexp.MustCompile(fields[2])
			for _, pkg := range fields[3:] {
				for _, name := range m.tests[pkg] {
					if only.MatchString(name) && !skip.MatchString(name) {
						tests = append(tests, pkg+" "+name)
					}
				}
			}
		}
	}
	slices.Sort(tests)
	return tests
}

// testsOfRepository returns the names of the tests in each package of the main module.
func testsOfRepository(t *testing.T) map[string][]string {
	t.Helper()
	declaration := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Example)[\pL\d_]*)\(`)
	tests, files := map[string][]string{}, os.DirFS(repository)
	err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if entry.IsDir() {
			_, err := fs.Stat(files, name+"/go.mod")
			if err == nil || entry.Name()[0] == '.' || entry.Name() == "testdata" || entry.Name() == "node_modules" {
				return fs.SkipDir
			}
		}
		if strings.HasSuffix(name, "_test.go") {
			for _, match := range declaration.FindAllStringSubmatch(readFile(t, filepath.Join(repository, name)), -1) {
				if pkg := path.Dir(name); match[1] != "TestMain" && !slices.Contains(tests[pkg], match[1]) {
					tests[pkg] = append(tests[pkg], match[1])
				}
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return tests
}

// goTestOptions returns the ARGS of each `make go-test` in a text that begin with one of the suites, such as "short|long".
func goTestOptions(text, suites string) (options []string) {
	call := regexp.MustCompile(`make go-test ARGS=(?:"(--(?:` + suites + `).*?)"|(--(?:` + suites + `)))`)
	for _, match := range call.FindAllStringSubmatch(text, -1) {
		options = append(options, match[1]+match[2])
	}
	return options
}

// expectEachOnce fails the test unless got has each test of want once, and no other test.
func expectEachOnce(t *testing.T, got, want []string) {
	t.Helper()
	times := map[string]int{}
	for _, test := range got {
		times[test]++
	}
	for _, test := range want {
		if times[test] != 1 {
			t.Errorf("%s runs %d times, want once", test, times[test])
		}
	}
	if len(got) != len(want) || len(want) == 0 {
		t.Errorf("%d tests run, want %d, and more than 0", len(got), len(want))
	}
}

func TestEachGoTestIsInOneTierOrSlice(t *testing.T) {
	t.Parallel()
	m := newModule(t, testsOfRepository(t))
	var all []string
	for pkg, names := range m.tests {
		for _, name := range names {
			all = append(all, pkg+" "+name)
		}
	}
	calls := readFile(t, filepath.Join(m.dir, "Makefile")) + mustRun(t, m.dir, "scripts/slices.sh list")
	expectEachOnce(t, m.selected(t, goTestOptions(calls, "short|long|release")...), all)
}

func TestEachTestOfTheRaceDetectorIsInOneSlice(t *testing.T) {
	t.Parallel()
	m := newModule(t, testsOfRepository(t))
	options := goTestOptions(mustRun(t, m.dir, "scripts/slices.sh list"), "race")
	expectEachOnce(t, m.selected(t, options...), m.selected(t, "--race"))
}

func TestOptionsSelectTests(t *testing.T) {
	t.Parallel()
	m := newModule(t, map[string][]string{
		"fsm": {"TestA", "TestB_Long"}, "cluster": {"TestA", "TestC_Release"}, "client": {"TestA", "TestB_Long"},
		"tests/scheduler": {"TestA"}, "tests/attack": {"TestA"},
	})
	for options, want := range map[string]string{
		"--short":                   "cluster TestA, fsm TestA",
		"--long --only real-time":   "tests/scheduler TestA",
		"--long --except real-time": "client TestA, client TestB_Long, fsm TestB_Long",
		"--release":                 "cluster TestC_Release, tests/attack TestA",
		"--release --shard 2/2":     "tests/attack TestA",
		"--race":                    "client TestA, client TestB_Long, cluster TestA",
	} {
		if got := strings.Join(m.selected(t, options), ", "); got != want {
			t.Errorf("%s selects %q, want %q", options, got, want)
		}
	}
}

func TestWrongOptionsAreRefused(t *testing.T) {
	t.Parallel()
	m := newModule(t, nil)
	for _, options := range []string{
		"--race --short", "--except real-time --except alone", "--except fast", "--module fsm --only alone",
		"--shard 0/2", "--shard 3/2", "--shard 2", "--shard 1/2 ./fsm",
	} {
		if out, status := run(t, m.dir, "scripts/go-test.sh "+options); status != 2 {
			t.Errorf("%s: want status 2, got %d and:\n%s", options, status, out)
		}
	}
}
