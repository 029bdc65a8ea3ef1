package lint

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestOnlyExpectedSkipsPass(t *testing.T) {
	const expected = "./faults/sim TestRecordLogs: -record names no folder\n"
	for _, c := range []struct {
		name, counts, skipped string
		want                  string // the last line
		passes                bool
	}{
		{"no skip", "5 0 0\n", "", "5 passed, 0 failed, 0 skipped", true},
		{"expected skip", "5 0 1\n", expected, "5 passed, 0 failed, 1 skipped", true},
		{"failed test", "5 1 0\n", "", "5 passed, 1 failed, 0 skipped", false},
		{"unexpected skip", "5 0 2\n", expected + "./fsm TestPin: later\n", "5 passed, 1 failed, 1 skipped", false},
		{"skip without a name", "5 0 1\n", "", "5 passed, 1 failed, 0 skipped", false},
		{"skip that the suite has not counted", "5 0 0\n", "with a cluster # SKIP\n", "5 passed, 1 failed, 0 skipped", false},
		{"suite without numbers", "", "", "0 passed, 1 failed, 0 skipped", false},
		{"no test", "0 0 0\n", "", "0 passed, 0 failed, 0 skipped", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			results := t.TempDir()
			for dir, text := range map[string]string{"counts": c.counts, "skipped": c.skipped} {
				if err := os.Mkdir(filepath.Join(results, dir), 0o700); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(filepath.Join(results, dir, "suite"), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			// Go repeats a test after a change of a file only if the test itself has opened the file.
			for _, file := range []string{"count-tests.sh", "expected-skips.txt"} {
				if _, err := os.ReadFile(filepath.Join(root, "scripts", file)); err != nil {
					t.Fatal(err)
				}
			}
			out, err := exec.CommandContext(t.Context(), filepath.Join(root, "scripts/count-tests.sh"), results).CombinedOutput()
			if !strings.HasSuffix("\n"+string(out), "\n"+c.want+"\n") || (err == nil) != c.passes {
				t.Errorf("got the error %v and this output:\n%s\nwant the last line %q, and success: %v", err, out, c.want, c.passes)
			}
		})
	}
}
