package check

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// exposure contains the maximum exposure level of each unit. `systemd-analyze security` calculates it, from 0 for a
// unit with few privileges to 10 for a unit that may do everything.
var exposure = map[string]float64{"limpet.service": 1.5, "limpet-agent@.service": 4}

func TestSystemdUnits(t *testing.T) {
	analyze, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Skip("systemd-analyze is not installed")
	}
	for name, worst := range exposure {
		t.Run(name, func(t *testing.T) {
			text, err := os.ReadFile("../systemd/" + name)
			if err != nil {
				t.Fatal(err)
			}
			unit := filepath.Join(t.TempDir(), name)
			if err := os.WriteFile(unit, []byte(strings.ReplaceAll(string(text), "/usr/local/bin/limpet", program)), 0o600); err != nil {
				t.Fatal(err)
			}
			if out, err := exec.CommandContext(t.Context(), analyze, "verify", unit).CombinedOutput(); err != nil || len(out) > 0 {
				t.Errorf("%v: %s", err, out)
			}
			out, err := exec.CommandContext(t.Context(), analyze, "security", "--offline=true", unit).CombinedOutput()
			mark := regexp.MustCompile(`Overall exposure level for \S+ (\d+\.\d+)`).FindSubmatch(out)
			if err != nil || mark == nil {
				t.Fatalf("%v: %s", err, out)
			}
			if got, err := strconv.ParseFloat(string(mark[1]), 64); err != nil || got > worst {
				t.Errorf("the exposure level is %s, want at most %.1f:\n%s", mark[1], worst, out)
			}
		})
	}
}

// Programs such as npm and pip write to HOME. With ProtectSystem=strict, only the state directory is writable.
func TestWorkerCanWriteToItsHome(t *testing.T) {
	text, err := os.ReadFile("../systemd/limpet-agent@.service")
	if err != nil {
		t.Fatal(err)
	}
	state := regexp.MustCompile(`(?m)^StateDirectory=(.+)$`).FindSubmatch(text)
	if state == nil || !strings.Contains(string(text), "\nEnvironment=HOME=%S/"+string(state[1])+"\n") {
		t.Error("HOME is not the state directory")
	}
	if !strings.Contains(string(text), "\nStateDirectoryMode=0700\n") || !strings.Contains(string(text), " --state=${STATE} ") {
		t.Error("other users can read the state directory, or the unit chooses --state for the user")
	}
}
