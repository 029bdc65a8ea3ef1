package scripts

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
)

// fakeGotestsum runs no tests. It prints its packages, and the flags that select tests.
const fakeGotestsum = `#!/usr/bin/env bash
while [ $# -gt 0 ]; do
	case $1 in
	--jsonfile) touch "$2" ;;
	--post-run-command) TESTS_TOTAL=1 TESTS_SKIPPED=0 eval "$2" ;;
	-skip | -run) flags+=" $1 $2" ;;
	-race) flags+=" $1" ;;
	example/*) echo "package ${1#example/}" ;;
	esac
	shift
done
echo "flags$flags"
`

// runScript runs go-test.sh in a small module, and returns its output and its exit status.
func runScript(t *testing.T, options string) (output string, status int) {
	t.Helper()
	files := fstest.MapFS{
		"go.mod":               {Data: []byte("module example\n")},
		".tools/bin/gotestsum": {Data: []byte(fakeGotestsum), Mode: 0o700},
	}
	for name, test := range map[string]string{
		"fsm": "TestA", "cluster": "TestA", "tests/scheduler": "TestA",
		"scheduler": "TestA_Long", "transport": "TestA_Long", "faults/lab": "TestA_Long",
		"client": "TestA_Release",
	} {
		files[name+"/a_test.go"] = &fstest.MapFile{Data: []byte("package a\nfunc " + test + "() {}\n")}
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(filepath.Join(dir, "scripts"), os.DirFS("../../scripts")); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "bash", append([]string{"scripts/go-test.sh"}, strings.Fields(options)...)...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func TestOptionsSelectTests(t *testing.T) {
	packageLine := regexp.MustCompile(`(?m)^package (.*)$`)
	for _, c := range []struct{ options, packages, flags string }{
		{"--short --only pure", "fsm", "-skip _(Long|Release)$"},
		{"--short --except pure", "cluster tests/scheduler", "-skip _(Long|Release)$"},
		{"--long --only real-time", "faults/lab", "-run ^(TestA_Long)$"},
		{"--long --except real-time", "scheduler transport", "-run ^(TestA_Long)$"},
		{"--release", "client", "-run ^(TestA_Release)$"},
		{"--race", "cluster transport", "-skip _Release$ -race"},
	} {
		out, status := runScript(t, c.options)
		var packages []string
		for _, match := range packageLine.FindAllStringSubmatch(out, -1) {
			packages = append(packages, match[1])
		}
		if status != 0 || strings.Join(packages, " ") != c.packages || !strings.Contains(out, "flags "+c.flags+"\n") {
			t.Errorf("%s: want the packages %q and the flags %q, got status %d and:\n%s", c.options, c.packages, c.flags, status, out)
		}
	}
}

func TestWrongOptionsAreRefused(t *testing.T) {
	for _, options := range []string{"--race --short", "--except pure --except alone", "--except fast", "--module fsm --only pure"} {
		if out, status := runScript(t, options); status != 2 {
			t.Errorf("%s: want status 2, got %d and:\n%s", options, status, out)
		}
	}
}
