package shell_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"unicode"

	"github.com/limpet-dev/limpet/internal/text/shell"
)

// names returns unusual names. The dashboard has a test with the same names.
func names(t *testing.T) (out []string) {
	t.Helper()
	text, err := os.ReadFile("testdata/names.json")
	if err == nil {
		err = json.Unmarshal(text, &out)
	}
	if err != nil {
		t.Fatal(err)
	}
	return append(out, "not\xffUTF-8", "\xff\n")
}

// run executes the lines with sh, and returns the arguments of each call of limpet.
func run(t *testing.T, lines ...string) [][]string {
	t.Helper()
	dir := t.TempDir()
	script := `limpet() { for x in "$@"; do printf '%s\0' "$x"; done; printf 'end\0\0'; }` + "\n" + strings.Join(lines, "\n")
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
	cmd.Dir = dir
	text, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	if left, _ := filepath.Glob(filepath.Join(dir, "*")); len(left) > 0 {
		t.Errorf("a name was executed as a command, which created %q", left)
	}
	var out [][]string
	for call := range strings.SplitSeq(strings.TrimSuffix(string(text), "end\x00\x00"), "end\x00\x00") {
		out = append(out, strings.Split(strings.TrimSuffix(call, "\x00"), "\x00"))
	}
	return out
}

func TestNamesAreAlwaysArguments(t *testing.T) {
	all := names(t)
	templates := []string{"limpet get {x}", "limpet get {x} --reason 'its state is gone' --limit {n}", "limpet list --worker {x}", "limpet list --worker={x} {n}"}
	var lines []string
	for _, name := range all {
		for _, template := range templates {
			line := shell.Fill(template, func(placeholder string) string { return map[string]string{"x": name, "n": "7"}[placeholder] })
			if i := strings.IndexFunc(line, func(r rune) bool { return (r != '\n' && unicode.IsControl(r)) || unicode.In(r, unicode.Bidi_Control) }); i >= 0 {
				t.Errorf("name %q: got a control character in the line %q", name, line)
			}
			lines = append(lines, line)
		}
	}
	for i, got := range run(t, lines...) {
		name := all[i/len(templates)]
		var want []string
		dash := strings.HasPrefix(name, "-")
		switch i % len(templates) {
		case 0:
			want = []string{"get", name}
			if dash {
				want = []string{"get", "--", name}
			}
		case 1:
			want = []string{"get", name, "--reason", "its state is gone", "--limit", "7"}
			if dash {
				want = []string{"get", "--reason", "its state is gone", "--limit", "7", "--", name}
			}
		case 2:
			want = []string{"list", "--worker", name}
			if dash {
				want = []string{"list", "--worker=" + name}
			}
		case 3:
			want = []string{"list", "--worker=" + name, "7"}
		}
		if strings.Join(got, "\x00") != strings.Join(want, "\x00") {
			t.Errorf("name %q: sh reads %q as %q, want %q", name, lines[i], got, want)
		}
	}
}

func TestPlainNamesAreNotQuoted(t *testing.T) {
	for _, name := range []string{"gpu-1", "team/a.b:c", "01978f00-0000-7000-8000-000000000001"} {
		if got := shell.Quote(name); got != name {
			t.Errorf("got %[2]s, want %[1]s", name, got)
		}
	}
	if got, want := shell.Quote("a\u202eb"), `"$(printf 'a\342\200\256b')"`; got != want {
		t.Errorf("got %s for a mark of direction, want %s", got, want)
	}
}
