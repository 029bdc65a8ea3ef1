package lab_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/bugs"
	"github.com/limpet-dev/limpet/faults/lab"
)

var (
	labProgram       = flag.String("judge", "", "program without bugs, which runs the lab; without it, the test is skipped")
	buggyProgram     = flag.String("buggy", "", "program with the deliberate bugs, built with the overlay of faults/bugs")
	onlyBug          = flag.String("bug", "", "test only this bug")
	randomRunsPerBug = flag.Int("seeds", 3, "number of runs with random faults for each bug")
	firstSeed        = flag.Uint64("from", 1, "seed of the first run")
	runDuration      = flag.Duration("chance", 40*time.Second, "duration of each run")
)

// scenariosByBug maps the name of a bug to the scenarios in which the bug has an effect. The test runs these scenarios
// before runs with random faults. Not all bugs need such a scenario.
var scenariosByBug = map[string][]string{
	"ack-before-commit":            {"leaders-deposed", "disk-stalls"},
	"assign-uncommitted":           {"leaders-deposed", "disk-stalls"},
	"commit-sent-ahead":            {"writes-interrupted"},
	"leader-counts-before-sync":    {"writes-interrupted"},
	"restore-forgets-pins":         {"snapshot-install"},
	"restore-resets-epochs":        {"worker-and-leader-die"},
	"wall-clock":                   {"clock-jumps"},
	"accept-fenced":                {"zombie-worker"},
	"empty-disk-votes":             {"disk-forgotten"},
	"no-dedup":                     {"trigger-retried"},
	"lease-expires-after-election": {"frozen-while-rolling"},
	"suspect-moves-pin":            {"all-nodes-killed"},
}

// The lab must find each deliberate bug within a few runs.
func TestEveryBugIsCaught(t *testing.T) {
	if *labProgram == "" || *buggyProgram == "" {
		t.Skip("this test needs -judge and -buggy; run `make trial NAME=lab-bugs`")
	}
	if why := lab.Namespaces(); why != nil {
		t.Skipf("the lab can't create namespaces: %v", why)
	}
	var table strings.Builder
	for _, bug := range bugs.All() {
		if *onlyBug != "" && *onlyBug != bug.Name {
			continue
		}
		t.Run(bug.Name, func(t *testing.T) {
			began := time.Now()
			for _, how := range attemptFlags(bug) {
				by, first := tryBug(t, bug.Name, how)
				if len(by) == 0 {
					t.Logf("%s: not caught", strings.Join(how, " "))
					continue
				}
				took := time.Since(began).Seconds()
				fmt.Fprintf(&table, "| `%s` | %s | %.0f | %s |\n", bug.Name, how[1], took, strings.Join(by, ", "))
				t.Logf("%s, after %.0f s: %s", strings.Join(how, " "), took, first)
				return
			}
			fmt.Fprintf(&table, "| `%s` | | not caught | |\n", bug.Name)
			t.Error("not caught")
		})
	}
	t.Logf("\n| bug | seed or scenario | seconds to the verdict | caught by |\n|---|---|---|---|\n%s", table.String())
}

// attemptFlags returns the flags of `limpet lab run` for each attempt to find a bug.
func attemptFlags(bug bugs.Bug) (out [][]string) {
	if bug.IsInGateway() { // the first faults of the scenario must be enough
		return [][]string{{"--scenario", "ports", "--duration", "1s"}}
	}
	nodes := "3"
	if bug.Name == "commit-with-two-of-five" {
		nodes = "5"
	}
	switch bug.Name {
	case "stale-load-accepted", "parked-key-taken-for-absent", "list-append-twice", "parking-loses-lists":
		out = append(out, []string{"--scenario", "classes", "--class", "stored", "--duration", runDuration.String()})
	}
	for _, name := range scenariosByBug[bug.Name] {
		out = append(out, []string{"--scenario", name})
	}
	for i := range *randomRunsPerBug {
		seed := strconv.FormatUint(*firstSeed+uint64(i), 10)
		out = append(out, []string{"--seed", seed, "--random", "--nodes", nodes, "--duration", runDuration.String()})
	}
	return out
}

// tryBug runs the lab once, with the flags in how, against nodes that have a deliberate bug. It returns the names of
// the violated invariants and the first violation.
func tryBug(t *testing.T, bug string, how []string) (by []string, first string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "limpet-bug-"+bug+"-") //nolint:usetesting // its path is too long for the lab
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()
	words := append([]string{"lab", "run", "--dir", dir, "--bin", *buggyProgram}, how...)
	cmd := exec.CommandContext(t.Context(), *labProgram, words...)
	cmd.Env = append(os.Environ(), "LIMPET_BUG="+bug)
	out, failed := cmd.CombinedOutput()
	raw, err := os.ReadFile(filepath.Join(dir, "report.json"))
	if err != nil {
		if failed == nil {
			t.Fatal(err)
		}
		return []string{"process"}, string(out) // the bug prevented the start of the cluster
	}
	var r lab.Report
	if err := json.Unmarshal(raw, &r); err != nil {
		t.Fatal(err)
	}
	for _, v := range r.Violations {
		if first == "" {
			first = v.String()
		}
		if !slices.Contains(by, v.Invariant) {
			by = append(by, v.Invariant)
		}
	}
	slices.Sort(by)
	if len(r.Errors) > 0 {
		by = append(by, "lab")
		if first == "" {
			first = r.Errors[0]
		}
	}
	return by, first
}
