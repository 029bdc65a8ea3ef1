package agent

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// If the program can't be started, the agent must return the same exit code as a shell, and an
// error with the reason.
func TestStartErrors(t *testing.T) {
	for _, c := range []struct {
		name, text string
		mode       os.FileMode
		code       int
		hint       string
	}{
		{"without the right to run it", "#!/bin/sh\n", 0o600, 126, "`chmod +x "},
		{"without its interpreter", "#!/no/such/shell\n", 0o700, 127, "interpreter"},
		{"without a first line", "echo\n", 0o700, 126, "-- sh "},
		{"that is not there", "", 0, 127, "/program"},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg, _ := testConfig(t, "exit 0")
			file := filepath.Join(t.TempDir(), "program")
			if c.mode != 0 {
				if err := os.WriteFile(file, []byte(c.text), c.mode); err != nil {
					t.Fatal(err)
				}
			}
			cfg.Command = []string{file}
			_, err := Run(t.Context(), cfg)
			if start, ok := errors.AsType[*StartError](err); !ok || start.Code != c.code || !strings.Contains(err.Error(), c.hint) {
				t.Errorf("got the error %v, want code %d and %q", err, c.code, c.hint)
			}
		})
	}
}
