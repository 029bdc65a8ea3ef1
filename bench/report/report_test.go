package report

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/bench"
)

func sampleResult(workload string, outstanding, rps float64) *bench.Result {
	r := &bench.Result{Workload: workload, Params: map[string]any{"outstanding": outstanding}}
	r.RunsPerSecond, r.P50, r.P99, r.Runs, r.NodesCPU = rps, 1.25, 20, 1234, 0.2
	return r
}

// writeSampleResults writes sample results for several workloads and returns their directory.
func writeSampleResults(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	ceiling := sampleResult("ceiling", 256, 10_000)
	ceiling.Params["batch"], ceiling.Params["command_bytes"] = 1, 256
	ceiling.Extra = map[string]float64{"stub_runs_per_second": 18_000, "log_entries_per_second": 2000}
	ceiling.CommandsPerSecond = 100_000
	failover := sampleResult("failover", 0, 200)
	failover.Params["kills"], failover.Params["rate"] = 2, 200
	failover.Series = []bench.Point{{GapMS: 700, FirstMS: 750}, {GapMS: 600, FirstMS: 650}}
	failover.Extra = map[string]float64{"gap_p50_ms": 700, "lost_runs": 0, "doubled_tasks": 0}
	overload := sampleResult("overload", 256, 900)
	overload.Params["factor"], overload.Params["seconds"] = 3, 60
	overload.Series = []bench.Point{{Second: 1, Sent: 300, Runs: 100, RSS: 1 << 28}, {Second: 2, Sent: 310, Runs: 90, Refused: 200, RSS: 1 << 28}}
	overload.Extra = map[string]float64{"recovery_seconds": 3.25, "refused_per_second": 1800}
	backlog := sampleResult("backlog", 64, 900)
	backlog.Phases = []bench.Phase{
		{Label: "0 parked", X: 0, Figures: sampleResult("", 0, 900).Figures},
		{
			Label: "1000000 parked", X: 1_000_000, Figures: sampleResult("", 0, 890).Figures,
			Ratios: map[string]bench.Ratio{"runs_per_second": {Min: 0.9, Median: 0.95, Max: 1}, "p99_ms": {Min: 1, Median: 1.1, Max: 1.25}},
		},
	}
	for name, r := range map[string]*bench.Result{
		"ceiling": ceiling, "throughput-256": sampleResult("throughput", 256, 6000), "throughput-1": sampleResult("throughput", 1, 300),
		"failover": failover, "overload": overload, "backlog": backlog,
	} {
		raw, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name+".json"), raw, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestMarkdownContainsAllResults(t *testing.T) {
	r, err := Load(writeSampleResults(t))
	if err != nil {
		t.Fatal(err)
	}
	text := r.Markdown("img")
	at := 0
	for _, want := range []string{ // in this order
		"18,000 runs/s. The log alone commits 100,000 commands/s",
		"| one run in a call | 1 | 300 | 1.2 |", "| one run in a call | 256 | 6,000 |", "| 60 % |", "| ceiling, one run in a call | 256 | 10,000 |",
		"| ratio: runs/s | p99 | CPU |", "| 0 | 900 |", "| 1,000,000 | 890 |", "| 0.95 [0.90, 1.00] | 1.10 [1.00, 1.25] |  |",
		"2 leaders killed (SIGKILL) under 200 runs/s: 1,234 runs, 0 lost, 0 tasks executed twice",
		"| calls refused, per second | 1,800 |", "| time until the throughput is normal again, s | 3.2 |",
		"(img/bench-throughput.svg)",
	} {
		i := strings.Index(text[at:], want)
		if i < 0 {
			t.Fatalf("%q is missing or in the wrong place in\n%s", want, text)
		}
		at += i
	}
	if strings.Contains(text, "Many workers") {
		t.Error("got a table for a workload without results")
	}
}

func TestInsertReplacesTextBetweenMarks(t *testing.T) {
	file := filepath.Join(t.TempDir(), "doc.md")
	if err := os.WriteFile(file, []byte("# A\n\n"+beginMark+"\nold\n"+endMark+"\n\nrest\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 { // a second insertion replaces the first
		if err := Insert(file, "new\n"); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(file)
	if want := "# A\n\n" + beginMark + "\n\nnew\n\n" + endMark + "\n\nrest\n"; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	if err := os.WriteFile(file, []byte("no marks"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Insert(file, "new"); err == nil || !strings.Contains(err.Error(), "has no lines") {
		t.Errorf("without marks, got the error %v, want one that contains 'has no lines'", err)
	}
}

func TestLoadFailsWithoutResults(t *testing.T) {
	if _, err := Load(t.TempDir()); err == nil || !strings.Contains(err.Error(), "contains no results") {
		t.Errorf("got the error %v, want one that says that there are no results", err)
	}
}

func TestPlotsAreValidAndInsideFrame(t *testing.T) {
	const left, right, top, bottom = 70, 700, 56, 236 // the area between the axes, in pixels
	r, err := Load(writeSampleResults(t))
	if err != nil {
		t.Fatal(err)
	}
	names, err := r.WritePlots(filepath.Join(t.TempDir(), "img"))
	if err != nil {
		t.Fatal(err)
	}
	if len(names) != 4 {
		t.Errorf("got the plots %q, want 4", names)
	}
	for _, name := range names {
		raw, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		points := 0
		for dec := xml.NewDecoder(strings.NewReader(string(raw))); ; {
			tok, err := dec.Token()
			if errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			el, ok := tok.(xml.StartElement)
			if !ok || el.Name.Local != "circle" {
				continue
			}
			points++
			for _, a := range el.Attr {
				v, err := strconv.ParseFloat(a.Value, 64)
				switch {
				case a.Name.Local == "cx" && (err != nil || v < left || v > right),
					a.Name.Local == "cy" && (err != nil || v < top || v > bottom):
					t.Errorf("%s: a point has %s = %s, which is outside of the chart", name, a.Name.Local, a.Value)
				}
			}
		}
		if points == 0 {
			t.Errorf("%s has no points", name)
		}
	}
}

func TestNumberFormats(t *testing.T) {
	for v, want := range map[float64]string{0: "0", 12: "12", 999: "999", 1000: "1,000", 1234567: "1,234,567", -1234: "-1,234"} {
		if got := withCommas(v); got != want {
			t.Errorf("withCommas(%v) is %q, want %q", v, got, want)
		}
	}
}
