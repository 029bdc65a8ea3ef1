package report

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/internal/dev/chart"
)

// Lines before and after the part of a Markdown file that [Insert] replaces.
const (
	beginMark = "<!-- bench: begin -->"
	endMark   = "<!-- bench: end -->"
)

// Insert replaces the text between beginMark and endMark in a Markdown file.
func Insert(file, text string) error {
	raw, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the document: %w", err)
	}
	head, rest, ok := strings.Cut(string(raw), beginMark)
	_, tail, ok2 := strings.Cut(rest, endMark)
	if !ok || !ok2 {
		return fmt.Errorf("%s has no lines %q and %q", file, beginMark, endMark)
	}
	if err := os.WriteFile(file, []byte(head+beginMark+"\n\n"+strings.TrimSpace(text)+"\n\n"+endMark+tail), 0o644); err != nil { //nolint:gosec // anybody may read the documentation
		return fmt.Errorf("write the document: %w", err)
	}
	return nil
}

// Markdown returns the results as Markdown tables, followed by links to the plots in the directory images. If images is
// empty, it returns only the tables.
func (r Results) Markdown(images string) string {
	b := &strings.Builder{}
	r.writeMachine(b)
	r.writeOneTask(b)
	r.writeOtherWorkloads(b)
	r.writePhases(b, phaseTable{
		"backlog", "Runs that wait for lost workers", "waiting HARD runs",
		"One-task runs, while HARD runs wait for workers that are gone." + describeTurns(r.firstResult("backlog")),
		"bytes_per_parked_run_and_node", "bytes per waiting run and node",
	})
	r.writePhases(b, phaseTable{
		"workers", "Many workers", "workers",
		"One-task runs with more and more connected workers. The workers share connections and send a heartbeat every 4 s, as the SDKs do.",
		"nodes_cpu_seconds_per_1000_runs_above_idle", "without the CPU of idle nodes",
	})
	r.writeFailover(b)
	r.writeOverload(b)
	if images == "" {
		return b.String()
	}
	for _, p := range r.plots() {
		fmt.Fprintf(b, "![%s](%s/%s)\n\n", p.caption, images, p.name)
	}
	return b.String()
}

func (r Results) writeMachine(b *strings.Builder) {
	var m bench.Machine
	var first, last time.Time
	low, high := 0.0, 0.0
	for _, list := range r {
		for _, x := range list {
			if first.IsZero() || x.At.Before(first) {
				first, m = x.At, x.Machine
			}
			if x.At.After(last) {
				last = x.At
			}
			if high == 0 || x.Machine.Load1 < low {
				low = x.Machine.Load1
			}
			high = max(high, x.Machine.Load1)
		}
	}
	const gib = 1 << 30
	fmt.Fprintf(b, "Measured %s on %d cores (%s), %.0f GiB, %s; load average before the measurements %.1f to %.1f.\n\n",
		last.Format("2006-01-02"), m.Cores, m.CPU, float64(m.Memory)/gib, m.Go, low, high)
}

// writeTable writes a Markdown table with a title and an introduction. It writes nothing if there are no rows.
func writeTable(b *strings.Builder, title, about string, header []string, rows [][]string) {
	if len(rows) == 0 {
		return
	}
	fmt.Fprintf(b, "### %s\n\n", title)
	if about != "" {
		b.WriteString(about + "\n\n")
	}
	line := func(cells []string) { b.WriteString("| " + strings.Join(cells, " | ") + " |\n") }
	line(header)
	b.WriteString(strings.Repeat("|---", len(header)) + "|\n")
	for _, row := range rows {
		line(row)
	}
	b.WriteString("\n")
}

// withCommas formats a number without decimals and with commas between thousands.
func withCommas(v float64) string {
	s := fmt.Sprintf("%.0f", v)
	for i := len(s) - 3; i > 0 && s[i-1] != '-'; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// formatPercentiles formats the latencies p50, p90, p99 and p99.9 in milliseconds.
func formatPercentiles(f *bench.Figures) []string {
	out := make([]string, 0, 4)
	for _, v := range []float64{f.P50, f.P90, f.P99, f.P999} {
		switch {
		case v < 10:
			out = append(out, fmt.Sprintf("%.1f", v))
		default:
			out = append(out, withCommas(v))
		}
	}
	return out
}

func formatSeconds(v float64) string {
	if v == 0 {
		return ""
	}
	return fmt.Sprintf("%.3f", v)
}

func (r Results) writeOneTask(b *strings.Builder) {
	var rows [][]string
	row := func(name string, x *bench.Result, share string) {
		rows = append(rows, slices.Concat([]string{name, chart.ShortNumber(numericParam(x, "outstanding")), withCommas(x.RunsPerSecond)}, formatPercentiles(&x.Figures),
			[]string{formatSeconds(x.NodesCPU), formatSeconds(x.ClientCPU), share}))
	}
	for _, x := range slices.Concat(r["throughput"], r["bulk"]) {
		name := "one run in a call"
		if batch := numericParam(x, "batch"); batch > 0 {
			name = chart.ShortNumber(batch) + " runs in a call"
		}
		share := ""
		if c := r.ceilingFor(x); c != nil && c.RunsPerSecond > 0 && numericParam(x, "outstanding") >= numericParam(c, "outstanding") {
			share = fmt.Sprintf("%.0f %%", 100*x.RunsPerSecond/c.RunsPerSecond)
		}
		row(name, x, share)
	}
	var log string
	for _, c := range r["ceiling"] {
		name := "ceiling, one run in a call"
		if batch := numericParam(c, "batch"); batch > 1 {
			name = "ceiling, " + chart.ShortNumber(batch) + " runs in a call"
		}
		row(name, c, "")
		log = fmt.Sprintf("The ceiling is what the machine can do if the server has no logic, see [Method](#method). Without a replicated log, it is %s runs/s. The log alone commits %s commands/s of %s bytes, in %s entries/s.",
			withCommas(c.Extra["stub_runs_per_second"]), withCommas(c.CommandsPerSecond), chart.ShortNumber(numericParam(c, "command_bytes")), withCommas(c.Extra["log_entries_per_second"]))
	}
	writeTable(b, "One-task runs", log, []string{
		"trigger", "runs in flight", "runs/s", "p50 ms", "p90 ms", "p99 ms", "p99.9 ms", "CPU seconds per 1,000 runs: nodes", "client", "share of the ceiling",
	}, rows)
}

func (r Results) writeOtherWorkloads(b *strings.Builder) {
	var rows [][]string
	row := func(name string, x *bench.Result) {
		rows = append(rows, slices.Concat([]string{name, withCommas(x.RunsPerSecond)}, formatPercentiles(&x.Figures), []string{formatSeconds(x.NodesCPU)}))
	}
	for _, x := range r["latency"] {
		row("one-task runs at a fixed rate of "+chart.ShortNumber(numericParam(x, "rate"))+"/s", x)
	}
	for _, x := range r["dag"] {
		row(fmt.Sprintf("two parallel tasks and a third that needs both, %s; %s runs in flight", strings.ToUpper(fmt.Sprint(x.Params["sticky"])), chart.ShortNumber(numericParam(x, "outstanding"))), x)
	}
	for _, x := range r["fanout"] {
		row(fmt.Sprintf("a parent with %s sticky children; %s parents in flight", chart.ShortNumber(numericParam(x, "children")), chart.ShortNumber(numericParam(x, "outstanding"))), x)
	}
	writeTable(b, "Other workloads", "", []string{"workload", "runs/s", "p50 ms", "p90 ms", "p99 ms", "p99.9 ms", "CPU seconds per 1,000 runs: nodes"}, rows)
}

// phaseTable describes the table for a workload with several phases.
type phaseTable struct{ workload, title, label, introduction, extraFigure, extraLabel string }

func (r Results) writePhases(b *strings.Builder, s phaseTable) {
	x := r.firstResult(s.workload)
	if x == nil {
		return
	}
	header := []string{s.label, "runs/s", "p50 ms", "p90 ms", "p99 ms", "p99.9 ms", "CPU seconds per 1,000 runs: nodes", s.extraLabel}
	var rows [][]string
	inTurns := slices.ContainsFunc(x.Phases, func(p bench.Phase) bool { return len(p.Ratios) > 0 })
	if inTurns {
		header = append(header, "ratio: runs/s", "p99", "CPU")
	}
	for _, p := range x.Phases {
		more := ""
		if v, ok := p.Extra[s.extraFigure]; ok && v >= 100 {
			more = withCommas(v)
		} else if ok {
			more = formatSeconds(v)
		}
		row := slices.Concat([]string{withCommas(p.X), withCommas(p.RunsPerSecond)}, formatPercentiles(&p.Figures), []string{formatSeconds(p.NodesCPU), more})
		if inTurns {
			row = append(row, formatRatio(p, "runs_per_second"), formatRatio(p, "p99_ms"), formatRatio(p, "nodes_cpu_seconds_per_1000_runs"))
		}
		rows = append(rows, row)
	}
	writeTable(b, s.title, s.introduction, header, rows)
}

// describeTurns returns a sentence for the report that explains alternating measurements. It returns "" if the result has
// none.
func describeTurns(x *bench.Result) string {
	if x == nil || numericParam(x, "turns") == 0 {
		return ""
	}
	return fmt.Sprintf(" Each row has its own cluster and is measured in turns with the first row (%s turns after a warm-up turn). "+
		"The ratios compare a row with the first row: median [minimum, maximum].", chart.ShortNumber(numericParam(x, "turns")))
}

// formatRatio formats the ratio between a figure of this phase and the same figure of the first phase. It returns "" for
// the first phase.
func formatRatio(p bench.Phase, name string) string {
	r, ok := p.Ratios[name]
	if !ok {
		return ""
	}
	return fmt.Sprintf("%.2f [%.2f, %.2f]", r.Median, r.Min, r.Max)
}

func (r Results) writeFailover(b *strings.Builder) {
	x := r.firstResult("failover")
	if x == nil {
		return
	}
	var rows [][]string
	for _, c := range []struct{ name, key string }{
		{"longest time without an assignment", "gap"}, {"from the kill to the first assignment of a newer run", "first_assignment"},
	} {
		row := []string{c.name}
		for _, q := range []string{"p50", "p90", "p99", "max"} {
			row = append(row, withCommas(x.Extra[c.key+"_"+q+"_ms"]))
		}
		rows = append(rows, row)
	}
	var errs int64
	for _, n := range x.Errors {
		errs += n
	}
	about := fmt.Sprintf("%s leaders killed (SIGKILL) under %s runs/s: %s runs, %s lost, %s tasks executed twice, %s failed, %s never accepted; %s calls failed and were repeated.",
		chart.ShortNumber(numericParam(x, "kills")), chart.ShortNumber(numericParam(x, "rate")), withCommas(float64(x.Runs)), withCommas(x.Extra["lost_runs"]), withCommas(x.Extra["doubled_tasks"]),
		withCommas(float64(x.Failed)), withCommas(x.Extra["not_accepted_runs"]), withCommas(float64(errs)))
	writeTable(b, "Failover", about, []string{"ms", "p50", "p90", "p99", "max"}, rows)
}

func (r Results) writeOverload(b *strings.Builder) {
	x := r.firstResult("overload")
	if x == nil {
		return
	}
	const mib = 1 << 20
	rows := [][]string{}
	for _, c := range []struct {
		name, key string
		unit      float64
	}{
		{"capacity, runs/s", "sustainable_runs_per_second", 1},
		{"calls sent, per second", "sent_per_second", 1},
		{"calls accepted, per second", "accepted_per_second", 1},
		{"calls refused, per second", "refused_per_second", 1},
		{"memory of the three nodes before, MiB", "nodes_rss_before_bytes", mib},
		{"memory at its peak, MiB", "nodes_rss_peak_bytes", mib},
		{"memory after, MiB", "nodes_rss_after_bytes", mib},
		{"accepted runs that never finished", "unfinished_runs", 1},
	} {
		rows = append(rows, []string{c.name, withCommas(x.Extra[c.key] / c.unit)})
	}
	rows = append(rows, []string{"time until the throughput is normal again, s", fmt.Sprintf("%.1f", x.Extra["recovery_seconds"])})
	about := fmt.Sprintf("%s times as many calls as the cluster can handle, for %s s.", chart.ShortNumber(numericParam(x, "factor")), chart.ShortNumber(numericParam(x, "seconds")))
	writeTable(b, "Overload", about, []string{"", ""}, rows)
}
