package testkit

import (
	"flag"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var rewriteWording = flag.Bool("rewrite-wording", false, "write the errors that tests get into testdata/wording") //nolint:gochecknoglobals // a flag of the tests

// testDirPattern matches the temporary directory of a test, whose name differs each time.
var testDirPattern = regexp.MustCompile(`/[^\s"]*/Test[^\s/]*/\d{3}`)

// RecordedWording returns a function that compares the error of a case with its line in testdata/wording. Only these
// files contain the wording, so that tests can assert exit codes and the names in an error. A test must call
// RecordedWording before it changes the current directory.
func RecordedWording(t *testing.T) func(name, text string) {
	t.Helper()
	const separator = " => "
	file, err := filepath.Abs(filepath.Join("testdata", "wording", t.Name()+".txt"))
	if err != nil {
		t.Fatal(err)
	}
	lines := map[string]string{} // by the name of the case
	if *rewriteWording {
		t.Cleanup(func() {
			if err := os.WriteFile(file, []byte(strings.Join(slices.Sorted(maps.Values(lines)), "\n")+"\n"), 0o600); err != nil {
				t.Error(err)
			}
		})
	} else {
		recorded, _ := os.ReadFile(file) // without the file, each case fails
		for line := range strings.SplitSeq(strings.ReplaceAll(string(recorded), "\r\n", "\n"), "\n") {
			name, _, _ := strings.Cut(line, separator)
			lines[name] = line
		}
	}
	return func(name, text string) {
		t.Helper()
		// Warnings depend on the machine and its environment variables.
		parts := slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return strings.Contains(line, "warning: ") })
		got := name + separator + testDirPattern.ReplaceAllString(strings.Join(strings.Fields(strings.Join(parts, " ")), " "), "DIR")
		if *rewriteWording {
			lines[name] = got
		} else if got != lines[name] {
			t.Errorf("got  %s\nwant %s\nif that is intended, run go test -run %s -rewrite-wording in this package", got, lines[name], t.Name())
		}
	}
}
