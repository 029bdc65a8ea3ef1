package lab_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/lab"
)

var (
	classesArgs = flag.String("classes-args", "--duration 30s", "flags of `limpet lab run` for TestClasses_Release")
	classesDir  = flag.String("classes-dir", "", "directory for the logs and the report of TestClasses_Release (default: a temporary one)")
)

// keysByVerdict contains the keys of one class for each result of Porcupine.
type keysByVerdict map[porcupine.CheckResult][]string

// runClasses runs the scenario "classes", and returns its report and Porcupine's results for each language. If dir is
// empty, it uses a temporary directory, which is kept if the test fails.
func runClasses(t *testing.T, dir string, args ...string) (*lab.Report, map[string]keysByVerdict) {
	t.Helper()
	if why := lab.Namespaces(); why != nil {
		t.Skipf("the scenario needs namespaces: %v", why)
	}
	if dir == "" {
		var err error
		if dir, err = os.MkdirTemp("", "limpet-lab-classes-"); err != nil { //nolint:usetesting // kept when the test fails
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if !t.Failed() {
				_ = os.RemoveAll(dir)
			}
		})
	}
	reportFile := filepath.Join(dir, "report.json")
	_ = os.Remove(reportFile)
	cmd := exec.CommandContext(t.Context(), buildLimpet(t), slices.Concat([]string{"lab", "run", "--scenario", "classes"}, args, []string{"--dir", dir})...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = "../..", t.Output(), t.Output()
	failure := cmd.Run()
	var report lab.Report
	raw, err := os.ReadFile(reportFile)
	if err != nil || json.Unmarshal(raw, &report) != nil || len(report.Classes) == 0 || report.OK() != (failure == nil) {
		t.Fatalf("the lab has ended with the error %v, and its report in %s is missing or doesn't fit: %v", failure, dir, err)
	}
	if raw, err = os.ReadFile(filepath.Join(dir, lab.CallsFile)); err != nil {
		t.Fatal(err)
	}
	var calls []history.ListCall
	for line := range bytes.Lines(raw) {
		var c history.ListCall
		if err := json.Unmarshal(line, &c); err != nil {
			t.Fatal(err)
		}
		calls = append(calls, c)
	}
	verdicts := map[string]keysByVerdict{}
	for _, class := range report.Classes {
		keys := keysByVerdict{}
		for _, ofKey := range history.ByKey(calls) {
			if ofKey[0].Class == class.Language {
				result := checkLinearizable(ofKey, searchTimeout)
				keys[result] = append(keys[result], ofKey[0].Key)
			}
		}
		verdicts[class.Language] = keys
		t.Logf("Porcupine, %s: %d keys are linearizable; not linearizable: %v; unknown: %v",
			class.Language, len(keys[porcupine.Ok]), keys[porcupine.Illegal], keys[porcupine.Unknown])
	}
	return &report, verdicts
}

func expectNoAnomalies(t *testing.T, report *lab.Report, verdicts map[string]keysByVerdict) {
	t.Helper()
	if !report.OK() {
		t.Errorf("got %d anomalies and the errors %q, want none", len(report.Violations), report.Errors)
	}
	for _, class := range report.Classes {
		if linearizable := len(verdicts[class.Language][porcupine.Ok]); linearizable != class.Keys || class.Keys == 0 || class.Faults == 0 {
			t.Errorf("%s: %d of %d keys are linearizable after %d faults, want all, and some faults", class.Language, linearizable, class.Keys, class.Faults)
		}
		if class.Kind == "stored" && class.Parking == nil {
			t.Errorf("%s: the nodes have parked no keys", class.Language)
		}
		if class.Kind == "stored" && (class.Lists == nil || class.Lists.Items == 0 || class.Lists.SharedAfterMove == 0) {
			t.Errorf("%s: got %v, want items in stored lists that shared calls have read after a move", class.Language, class.Lists)
		}
		if l := class.Lists; class.Language == "go" && l != nil && min(l.Pops, l.Truncates) == 0 {
			t.Errorf("go: got %v, want pops and truncates", l)
		}
		if s := class.Steps; s != nil && (s.Inner.Returned == 0 || s.Yielding.FromEarlierAttempt == 0) {
			t.Errorf("%s: got the inner steps %q and the yielding steps %q, want both, and items from an earlier attempt", class.Language, s.Inner, s.Yielding)
		}
		if class.Kind == "stored" && class.Overlapping == 0 {
			t.Errorf("%s: none of %d shared calls ran beside an ordinary method", class.Language, class.Shared)
		}
	}
}

// This run ends before the first random fault, so it has only the aimed faults of writes.
func TestClassesInGo_Long(t *testing.T) {
	report, verdicts := runClasses(t, "", "--languages", "go", "--duration", "1s")
	expectNoAnomalies(t, report, verdicts)
}

func TestClasses_Release(t *testing.T) {
	report, verdicts := runClasses(t, *classesDir, strings.Fields(*classesArgs)...)
	expectNoAnomalies(t, report, verdicts)
}

func TestStoredClasses_Release(t *testing.T) {
	report, verdicts := runClasses(t, "", "--class", "stored", "--duration", "30s")
	expectNoAnomalies(t, report, verdicts)
}

// Each control lacks one rule of the manual. Both judges must notice this in each language, at the key of the aimed fault.
func TestClassesControls_Release(t *testing.T) {
	for _, control := range []struct{ kind, anomaly, key string }{{"no-last-call", check.Repeated, "aimed-1"}, {"no-fence", check.Lost, "aimed-2"}} {
		t.Run(control.kind, func(t *testing.T) {
			report, verdicts := runClasses(t, "", "--class", control.kind, "--duration", "1s", "--clients", "1")
			for _, language := range lab.Languages() {
				isExpected := func(v check.Violation) bool {
					return v.Invariant == control.anomaly && strings.HasPrefix(v.Text, language+"/"+control.key+":")
				}
				if !slices.ContainsFunc(report.Violations, isExpected) {
					t.Errorf("%s/%s has no anomaly %q", language, control.key, control.anomaly)
				}
				if !slices.Contains(verdicts[language][porcupine.Illegal], control.key) {
					t.Errorf("Porcupine doesn't refuse %s/%s", language, control.key)
				}
			}
		})
	}
}
