package lab_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/lab"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// allScenariosVariable is the name of an environment variable. If its value is "all", the tests run all scenarios that
// check invariants, and not only the short ones.
const allScenariosVariable = "LIMPET_LAB"

// buildLimpet compiles the limpet program and returns its path.
func buildLimpet(t *testing.T) string {
	t.Helper()
	program, err := testkit.BuildProgram(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return program
}

// TestScenarios_Long runs the short scenarios that check invariants, or all of them, see allScenariosVariable.
// `make measure NAME=liveness` runs the scenarios that measure delays. If a scenario fails, its directory is kept.
func TestScenarios_Long(t *testing.T) {
	all := os.Getenv(allScenariosVariable) == "all"
	if why := lab.Namespaces(); why != nil {
		t.Skipf("the scenarios need namespaces: %v", why)
	}
	bin := buildLimpet(t)
	for _, s := range lab.Scenarios() {
		if (!all && !s.Short) || s.Measured() {
			continue
		}
		t.Run(s.Name, func(t *testing.T) {
			dir, err := os.MkdirTemp("", "limpet-lab-"+s.Name+"-") //nolint:usetesting // kept when the scenario fails
			if err != nil {
				t.Fatal(err)
			}
			out, err := exec.CommandContext(t.Context(), bin, "lab", "run", "--scenario", s.Name, "--dir", dir).CombinedOutput()
			if err != nil {
				t.Fatalf("%v; see %s\n%s", err, dir, out)
			}
			raw, err := os.ReadFile(filepath.Join(dir, "report.json"))
			if err != nil {
				t.Fatal(err)
			}
			var r lab.Report
			if err := json.Unmarshal(raw, &r); err != nil {
				t.Fatal(err)
			}
			if !r.OK() || r.Scenario != s.Name || !r.HasNamespaces || r.UnfinishedRuns != 0 || r.Started == 0 || r.StartedTasks == 0 || r.TotalFaults == 0 {
				t.Errorf("the report contains errors, or counts that must not be 0 are: %s", raw)
			}
			if page, err := os.ReadFile(filepath.Join(dir, "report.html")); err != nil || !bytes.Contains(page, []byte("<svg")) {
				t.Errorf("the page has %d bytes and no chart (error: %v)", len(page), err)
			}
			_ = os.RemoveAll(dir)
		})
	}
}

// Without network namespaces, the lab can't inject all types of faults. It must list the missing types.
func TestLoopback_Long(t *testing.T) {
	dir := t.TempDir()
	out, err := exec.CommandContext(t.Context(), buildLimpet(t), "lab", "run", "--random", "--seed", "3", "--duration", "8s", "--workers", "6", "--clients", "2",
		"--loopback", "--dir", dir).CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, want := range []string{"Left out: ", "partition: halves", "disk full"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("the output does not contain %q:\n%s", want, out)
		}
	}
	raw, err := os.ReadFile(filepath.Join(dir, "report.json"))
	if err != nil {
		t.Fatal(err)
	}
	var r lab.Report
	if err := json.Unmarshal(raw, &r); err != nil || r.HasNamespaces || !slices.Contains(r.LeftOut, "packets lost") || r.Started == 0 {
		t.Errorf("the report (error: %v) must contain runs, and \"packets lost\" among the faults that were left out: %s", err, raw)
	}
}

func TestADirectoryInUseIsRefusedAndKeepsItsFiles(t *testing.T) {
	dir := t.TempDir()
	unlock, err := files.Lock(filepath.Join(dir, "lab.lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unlock() }()
	log := filepath.Join(dir, "node-1.log")
	if err := os.WriteFile(log, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = lab.Run(t.Context(), lab.Config{Dir: dir, Loopback: true, Nodes: 3, Clients: 1, Bin: os.Args[0], Self: os.Args[0], RaftTimeout: time.Second})
	if !errors.Is(err, files.ErrLocked) || !strings.Contains(err.Error(), dir) {
		t.Errorf("got error %v, want an error about the directory", err)
	}
	if _, err := os.Stat(log); err != nil {
		t.Errorf("the log of the other run is gone: %v", err)
	}
}

func TestValidate(t *testing.T) {
	good := lab.Config{Nodes: 3, Workers: 5, Clients: 1, Duration: 1e9, Dir: "x"}
	if err := good.Validate(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name  string
		spoil func(*lab.Config)
		want  string
	}{
		{"scenario", func(c *lab.Config) { c.Scenario = "nonsense" }, `--scenario is "nonsense"`},
		{"nodes", func(c *lab.Config) { c.Nodes = 2 }, "--nodes is 2: must be 3 or 5"},
		{"workers", func(c *lab.Config) { c.Workers = 501 }, "--workers is 501: must be 1 to 500"},
		{"clients", func(c *lab.Config) { c.Clients = 101 }, "--clients is 101: must be 1 to 100"},
		{"duration", func(c *lab.Config) { c.Duration = 1 }, "--duration is 1ns: must be 1s or more"},
		{"times", func(c *lab.Config) { c.Times = -1 }, "--times is -1: must be 1 or more"},
		{"newer", func(c *lab.Config) { c.Newer = "missing" }, `--newer is "missing"`},
		{"languages without classes", func(c *lab.Config) { c.Languages = []string{"go"} }, "must be classes with --class or --languages"},
		{"language", func(c *lab.Config) { c.Scenario, c.Languages = "classes", []string{"ruby"} }, `--languages contains "ruby"`},
		{"language twice", func(c *lab.Config) { c.Scenario, c.Languages = "classes", []string{"go", "go"} }, `--languages contains "go"`},
		{"class", func(c *lab.Config) { c.Scenario, c.Class = "classes", "none" }, `--class is "none": must be one of saved, stored, no-fence, no-last-call`},
		{"dir", func(c *lab.Config) { c.Dir = "" }, "--dir is empty"},
	} {
		bad := good
		c.spoil(&bad)
		if err := bad.Validate(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}

func TestEachScenarioHasANameAndADescription(t *testing.T) {
	seen := map[string]bool{}
	for _, s := range lab.Scenarios() {
		if s.Name == "" || s.About == "" || seen[s.Name] {
			t.Errorf("scenario %q with the description %q: both must be set, and the name must be unique", s.Name, s.About)
		}
		seen[s.Name] = true
	}
}
