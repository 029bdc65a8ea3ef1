package bench

import (
	"encoding/csv"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Figures are the results of one measurement. Times are in milliseconds.
type Figures struct {
	Runs          int64   `json:"runs"`
	Seconds       float64 `json:"seconds"`
	RunsPerSecond float64 `json:"runs_per_second"`
	Mean          float64 `json:"mean_ms"`
	P50           float64 `json:"p50_ms"`
	P90           float64 `json:"p90_ms"`
	P99           float64 `json:"p99_ms"`
	P999          float64 `json:"p999_ms"`
	Max           float64 `json:"max_ms"`
	Failed        int64   `json:"failed"`
	// Errors counts failed calls by gRPC code, including calls that were repeated successfully.
	Errors map[string]int64 `json:"errors,omitempty"`
	// NodesCPU and ClientCPU are the processor seconds that 1,000 runs need. NodesCPU is for all nodes together, and
	// ClientCPU for this client.
	NodesCPU  float64 `json:"nodes_cpu_seconds_per_1000_runs,omitempty"`
	ClientCPU float64 `json:"client_cpu_seconds_per_1000_runs"`
	// ClientShare is the share of the machine's processor time that this client used, in percent.
	ClientShare float64 `json:"client_cpu_percent"`
	NodesRSS    []int64 `json:"nodes_rss_bytes,omitempty"`
	// Minutes has a point for each whole minute of a measurement with a fixed number of runs in flight. It is empty if
	// there are fewer than two.
	Minutes []Point `json:"minutes,omitempty"`
	// Extra contains figures that only some workloads have.
	Extra map[string]float64 `json:"extra,omitempty"`
}

func (f *Figures) set(name string, value float64) {
	if f.Extra == nil {
		f.Extra = map[string]float64{}
	}
	f.Extra[name] = value
}

// copyFrom copies all figures except for Extra.
func (f *Figures) copyFrom(from *Figures) {
	extra := f.Extra
	*f = *from
	f.Extra = extra
}

// Phase contains the figures of one phase of a workload, for example for one number of connected workers.
type Phase struct {
	Label string  `json:"label"`
	X     float64 `json:"x"`
	Figures
	// Ratios compares the phase with an earlier phase, if both were measured alternately. The other figures then come
	// from the turn with the median throughput.
	Ratios map[string]Ratio `json:"ratios,omitempty"`
}

// Point is one point of a time series. It describes a second or a minute of the measurement, or the effects of one kill of a node.
type Point struct {
	Second  float64 `json:"second"`
	Load    string  `json:"load,omitempty"`
	Runs    float64 `json:"runs_per_second,omitempty"`
	Sent    float64 `json:"sent_per_second,omitempty"`
	Refused float64 `json:"refused_per_second,omitempty"`
	P99     float64 `json:"p99_ms,omitempty"`
	RSS     int64   `json:"nodes_rss_bytes,omitempty"`
	Waiting int     `json:"waiting_runs,omitempty"`
	GapMS   float64 `json:"gap_ms,omitempty"`
	FirstMS float64 `json:"first_assignment_ms,omitempty"`
}

// Result is the result of a workload. It can be stored as JSON.
type Result struct {
	Workload string         `json:"workload"`
	Target   string         `json:"target"`
	At       time.Time      `json:"at"`
	Machine  Machine        `json:"machine"`
	Params   map[string]any `json:"params"`
	Figures
	// CommandsPerSecond is the speed of a replicated log without a server. Only `bench ceiling` measures it.
	CommandsPerSecond float64 `json:"commands_per_second,omitempty"`

	Phases   []Phase  `json:"phases,omitempty"`
	Series   []Point  `json:"series,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

// ms converts a duration to milliseconds with three decimals.
func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func (f *Figures) setLatency(h *Histogram) {
	const p50, p90, p99, p999 = 0.5, 0.9, 0.99, 0.999
	f.Mean, f.Max = ms(h.Mean()), ms(h.Max())
	f.P50, f.P90, f.P99, f.P999 = ms(h.Quantile(p50)), ms(h.Quantile(p90)), ms(h.Quantile(p99)), ms(h.Quantile(p999))
}

// setCPU sets the figures about processor time from the usage before and after the measurement.
func (f *Figures) setCPU(from, to processorUsage) {
	const thousand = 1000
	f.ClientShare = 100 * (to.clientSeconds - from.clientSeconds) / (to.at.Sub(from.at).Seconds() * float64(runtime.NumCPU()))
	if f.Runs == 0 {
		return
	}
	f.ClientCPU = (to.clientSeconds - from.clientSeconds) / float64(f.Runs) * thousand
	if from.nodesKnown && to.nodesKnown {
		f.NodesCPU = (to.nodeSeconds - from.nodeSeconds) / float64(f.Runs) * thousand
	}
}

// maxClientCPUPercent is a share of the machine's processor time, in percent. If the client used more, the result contains a
// warning, because the client has probably slowed the target.
const maxClientCPUPercent = 45

func (r *Result) addWarnings() {
	share := r.ClientShare
	for _, p := range r.Phases {
		share = max(share, p.ClientShare)
	}
	if share > maxClientCPUPercent {
		r.Warnings = append(r.Warnings, fmt.Sprintf("this client used %.0f %% of the CPU time (more than %d %%), which slows the target: measure from another machine, or compare the result with `limpet bench ceiling`", share, maxClientCPUPercent))
	}
	if r.Runs == 0 {
		r.Warnings = append(r.Warnings, "no run ended during the measurement: use a longer --duration, and check that the target answers")
	}
	if busy := r.Machine.Load1; busy > float64(r.Machine.Cores) {
		r.Warnings = append(r.Warnings, fmt.Sprintf("the load average was %.1f on %d cores before the start: other programs made these results worse", busy, r.Machine.Cores))
	}
}

// Print writes a result as text.
func (r *Result) Print(w io.Writer) {
	var b strings.Builder
	fmt.Fprintf(&b, "%s against %s:%s\n", r.Workload, r.Target, formatParams(r.Params))
	if len(r.Phases) == 0 {
		r.print(&b, "  ")
	}
	for _, p := range r.Phases {
		fmt.Fprintf(&b, "  %s\n", p.Label)
		p.print(&b, "    ")
		printRatios(&b, "    ", p.Ratios)
	}
	if r.CommandsPerSecond > 0 {
		fmt.Fprintf(&b, "  log without server: %.0f commands/s\n", r.CommandsPerSecond)
	}
	if len(r.Phases) > 0 {
		printExtra(&b, "  ", r.Extra)
	}
	for _, text := range r.Warnings {
		fmt.Fprintf(&b, "  warning: %s\n", text)
	}
	_, _ = io.WriteString(w, b.String())
}

func (f *Figures) print(b *strings.Builder, indent string) {
	fmt.Fprintf(b, "%s%.0f runs/s (%d runs in %.1f s, %d failed)\n", indent, f.RunsPerSecond, f.Runs, f.Seconds, f.Failed)
	fmt.Fprintf(b, "%slatency ms: p50 %.2f  p90 %.2f  p99 %.2f  p99.9 %.2f  max %.2f\n", indent, f.P50, f.P90, f.P99, f.P999, f.Max)
	fmt.Fprintf(b, "%sCPU seconds per 1,000 runs: client %.3f (%.0f %% of the machine)", indent, f.ClientCPU, f.ClientShare)
	if f.NodesCPU > 0 {
		fmt.Fprintf(b, ", nodes %.3f", f.NodesCPU)
	}
	b.WriteByte('\n')
	const mib = 1 << 20
	if total := sum(f.NodesRSS); total > 0 {
		fmt.Fprintf(b, "%smemory of the nodes: %d MiB\n", indent, total/mib)
	}
	for i, p := range f.Minutes {
		fmt.Fprintf(b, "%sminute %d: %.0f runs/s, p99 %.2f ms", indent, i+1, p.Runs, p.P99)
		if p.RSS > 0 {
			fmt.Fprintf(b, ", %d MiB", p.RSS/mib)
		}
		b.WriteByte('\n')
	}
	for _, code := range slices.Sorted(maps.Keys(f.Errors)) {
		fmt.Fprintf(b, "%s%d calls ended with %s\n", indent, f.Errors[code], code)
	}
	printExtra(b, indent, f.Extra)
}

func printExtra(b *strings.Builder, indent string, extra map[string]float64) {
	for _, name := range slices.Sorted(maps.Keys(extra)) {
		fmt.Fprintf(b, "%s%s: %s\n", indent, strings.ReplaceAll(name, "_", " "), formatNumber(extra[name]))
	}
}

func printRatios(b *strings.Builder, indent string, ratios map[string]Ratio) {
	if len(ratios) == 0 {
		return
	}
	fmt.Fprintf(b, "%sratio to the first measurement: median [min, max]\n", indent)
	for _, name := range ComparedFigureNames() {
		if r, ok := ratios[name]; ok {
			fmt.Fprintf(b, "%s  %s: %.2f [%.2f, %.2f]\n", indent, strings.ReplaceAll(name, "_", " "), r.Median, r.Min, r.Max)
		}
	}
}

func formatParams(params map[string]any) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(params)) {
		fmt.Fprintf(&b, " %s=%v", name, params[name])
	}
	return b.String()
}

// formatNumber formats a number with up to four decimals, depending on its size.
func formatNumber(v float64) string {
	switch {
	case v == float64(int64(v)), v >= 100, v <= -100:
		return fmt.Sprintf("%.0f", v)
	case v >= 1, v <= -1:
		return fmt.Sprintf("%.2f", v)
	default:
		return fmt.Sprintf("%.4f", v)
	}
}

// WriteCSV writes one line for each phase of the result, or one line if it has no phases. With header, it writes a
// header line first.
func WriteCSV(w io.Writer, r *Result, header bool) error {
	c := csv.NewWriter(w)
	if header {
		_ = c.Write([]string{
			"at", "workload", "target", "phase", "runs", "seconds", "runs_per_second", "mean_ms", "p50_ms", "p90_ms", "p99_ms", "p999_ms", "max_ms",
			"failed", "nodes_cpu_seconds_per_1000_runs", "client_cpu_seconds_per_1000_runs", "client_cpu_percent", "nodes_rss_bytes",
		})
	}
	line := func(phase string, f *Figures) {
		out := []string{r.At.Format(time.RFC3339), r.Workload, r.Target, phase, strconv.FormatInt(f.Runs, 10)}
		for _, v := range []float64{f.Seconds, f.RunsPerSecond, f.Mean, f.P50, f.P90, f.P99, f.P999, f.Max} {
			out = append(out, strconv.FormatFloat(v, 'f', 3, 64))
		}
		out = append(out, strconv.FormatInt(f.Failed, 10))
		for _, v := range []float64{f.NodesCPU, f.ClientCPU, f.ClientShare} {
			out = append(out, strconv.FormatFloat(v, 'f', 4, 64))
		}
		_ = c.Write(append(out, strconv.FormatInt(sum(f.NodesRSS), 10)))
	}
	if len(r.Phases) == 0 {
		line("", &r.Figures)
	}
	for _, p := range r.Phases {
		line(p.Label, &p.Figures)
	}
	c.Flush()
	if err := c.Error(); err != nil {
		return fmt.Errorf("write CSV: %w", err)
	}
	return nil
}
