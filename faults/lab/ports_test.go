package lab_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/limpet-dev/limpet/faults/lab"
)

func TestPorts_Release(t *testing.T) {
	if why := lab.Namespaces(); why != nil {
		t.Skipf("the scenario needs namespaces: %v", why)
	}
	dir, err := os.MkdirTemp("", "limpet-lab-ports-") //nolint:usetesting // kept when the test fails
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), buildLimpet(t), "lab", "run", "--scenario", "ports", "--duration", "15s", "--dir", dir)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v; see %s", err, dir)
	}
	raw, err := os.ReadFile(filepath.Join(dir, "report.json"))
	if err != nil {
		t.Fatal(err)
	}
	var r lab.Report
	if err := json.Unmarshal(raw, &r); err != nil {
		t.Fatal(err)
	}
	if p := r.Ports; !r.OK() || p == nil || p.Instances <= p.Keys || p.Relayed == 0 || len(p.Answers) != 3 || r.TotalFaults < 3 {
		t.Fatalf("want no errors, keys that have moved, relayed answers, answers of all three kinds, and random faults; see %s\n%s", dir, raw)
	}
	_ = os.RemoveAll(dir)
}
