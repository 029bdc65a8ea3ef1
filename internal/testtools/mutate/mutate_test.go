package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// sample is a package with code for each kind of change. Its tests notice some of the changes.
var sample = map[string]string{
	"go.mod": "module sample\n\ngo 1.25\n",
	"sample.go": `package sample

import "strings"

var kept []string

// Fits has tests for values on both sides of its limit.
func Fits(n, limit int) bool { return n < limit }

// Keep has tests for its result, but not for the variable kept.
func Keep(name string, loud bool) string {
	if name == "" || strings.HasPrefix(name, "%d") {
		return "none"
	}
	kept = append(kept, name)
	for i := 0; i < 3; i++ {
		if i == 1 && loud {
			continue
		}
		name += "!"
	}
	return name
}

// Count adds 1 to the result of a call. The tests notice if this call runs twice.
func Count() int { return add() + 1 }

func add() int {
	kept = append(kept, "")
	return len(kept)
}

// Unseen has no test.
func Unseen(a, b float64) float64 { return a*b + 1 }
`,
	"sample_test.go": `package sample

import "testing"

func TestFits(t *testing.T) {
	if Fits(3, 3) || !Fits(2, 3) || Fits(4, 3) {
		t.Fatal("the limit is no limit")
	}
}

func TestCount(t *testing.T) {
	if kept = nil; Count() != 2 || len(kept) != 1 {
		t.Fatal("it is counted twice")
	}
}

func TestKeep(t *testing.T) {
	if Keep("a", false) != "a!!!" || Keep("a", true) != "a!!" || Keep("%d", false) != "none" {
		t.Fatal("wrong")
	}
}
`,
}

func write(t *testing.T, files map[string]string) {
	t.Helper()
	t.Chdir(t.TempDir())
	for name, content := range files {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// mutate runs the command on the sample, and returns the sorted lines of its output.
func mutate(t *testing.T, change func(*options)) ([]string, error) {
	t.Helper()
	var report strings.Builder
	o := &options{packages: []string{"./..."}, files: regexp.MustCompile(""), workers: 2, inputsPerTest: 100, out: &report}
	if change != nil {
		change(o)
	}
	err := run(o)
	lines := strings.Split(strings.TrimSpace(report.String()), "\n")
	slices.Sort(lines)
	return lines, err
}

const (
	keptLine   = `sample.go:15: NOT NOTICED: Keep: without this statement  {kept = append(kept, name)}`
	emptyLine  = `sample.go:12: NOT NOTICED: Keep: without this condition  {name == ""}`
	minusLine  = `sample.go:34: NOT REACHED: Unseen: - for +  {a*b + 1}`
	timesLine  = `sample.go:34: NOT REACHED: Unseen: + for *  {a*b}`
	summary    = "sample: 85.7 % noticed of those reached, 87.5 % reached (12 noticed, 2 not, 2 not reached, 0 equivalent, 0 not tried)"
	summaryOff = "sample: 92.3 % noticed of those reached, 87.5 % reached (12 noticed, 1 not, 2 not reached, 1 equivalent, 0 not tried)"
)

func TestUnnoticedChangesAreListed(t *testing.T) {
	write(t, sample)
	got, err := mutate(t, nil)
	if want := []string{emptyLine, keptLine, timesLine, minusLine, summary}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, and:\n%s\nwant:\n%s", err, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if _, err := mutate(t, func(o *options) { o.minPercentage = 90 }); err == nil || !strings.Contains(err.Error(), "85.7 % of the changes") {
		t.Errorf("got error %v for a result below the limit, want an error with the percentage", err)
	}
}

func TestAllowedChangesAreIgnored(t *testing.T) {
	write(t, sample)
	write := func(line string) {
		if err := os.MkdirAll(filepath.Dir(allowedFile), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(allowedFile, []byte("# why\n\n"+line+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("sample.go | Keep | without this statement | kept = append(kept, name) | nobody reads it")
	got, err := mutate(t, nil)
	if want := []string{emptyLine, timesLine, minusLine, summaryOff}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, and:\n%s\nwant:\n%s", err, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	write("sample.go | Keep | without a reason")
	if _, err := mutate(t, nil); err == nil || !strings.Contains(err.Error(), "has 3 parts") {
		t.Errorf("got error %v for a line without a reason", err)
	}
}

func TestOnlyChangedLinesAreTried(t *testing.T) {
	write(t, sample)
	for _, args := range [][]string{
		{"init", "-q"},
		{"add", "."},
		{"-c", "user.name=a", "-c", "user.email=a@localhost", "commit", "-q", "-m", "first"},
	} {
		if out, err := exec.CommandContext(t.Context(), "git", args...).CombinedOutput(); err != nil {
			t.Fatalf("git %v: %v %s", args, err, out)
		}
	}
	changed := strings.Replace(sample["sample.go"], "n < limit", "n < limit+0*n", 1)
	if err := os.WriteFile("sample.go", []byte(changed), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := mutate(t, func(o *options) { o.diff = "HEAD" })
	for _, line := range got {
		if !strings.HasPrefix(line, "sample.go:8: ") && !strings.HasPrefix(line, "sample: ") {
			t.Errorf("got unexpected line %s", line)
		}
	}
	if err != nil || len(got) < 2 {
		t.Errorf("got error %v, output %q; want at least two lines", err, got)
	}
}
