package report

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/internal/dev/chart"
)

type plot struct {
	name    string
	caption string
	charts  []chart.Chart
}

// plots returns the plots for which there are results, in the order of the documentation.
func (r Results) plots() (out []plot) {
	add := func(name, about string, charts ...chart.Chart) {
		for _, c := range charts {
			if len(c.Lines) == 0 {
				return
			}
		}
		out = append(out, plot{name, about, charts})
	}
	if len(r["throughput"]) > 1 {
		add("bench-throughput.svg", "One-task runs per second and their latency, by runs in flight", r.throughputCharts()...)
	}
	if b := r.firstResult("backlog"); b != nil {
		add("bench-backlog.svg", "One-task runs beside runs that wait for lost workers", phaseCharts(b, "waiting HARD runs")...)
	}
	if w := r.firstResult("workers"); w != nil {
		add("bench-workers.svg", "One-task runs with many workers connected", phaseCharts(w, "connected workers")...)
	}
	if f := r.firstResult("failover"); f != nil {
		add("bench-failover.svg", "Time without assignments after each leader kill, in ascending order", killsChart(f))
	}
	if o := r.firstResult("overload"); o != nil {
		add("bench-overload.svg", "More calls than the cluster can handle", overloadCharts(o)...)
	}
	return out
}

// throughputCharts returns two charts: how the throughput and the latency depend on the number of runs in flight.
func (r Results) throughputCharts() []chart.Chart {
	list := r["throughput"]
	rate := chart.Chart{Title: "One-task runs per second", XLabel: "runs in flight"}
	times := chart.Chart{Title: "Latency, ms", XLabel: "runs in flight"}
	runs, top := chart.Line{Name: "three nodes"}, chart.Line{Name: "ceiling of the machine"}
	p50, p99 := chart.Line{Name: "p50"}, chart.Line{Name: "p99"}
	for i, m := range list {
		at := float64(i)
		place := chart.ShortNumber(numericParam(m, "outstanding"))
		rate.Categories, times.Categories = append(rate.Categories, place), append(times.Categories, place)
		runs.Add(at, m.RunsPerSecond)
		p50.Add(at, m.P50)
		p99.Add(at, m.P99)
		if c := r.ceilingFor(m); c != nil {
			top.Add(at, c.RunsPerSecond)
		}
	}
	rate.Lines = []chart.Line{runs}
	if len(top.Y) > 0 {
		rate.Lines = append(rate.Lines, top)
	}
	times.Lines = []chart.Line{p50, p99}
	return []chart.Chart{rate, times}
}

// phaseCharts returns charts of the throughput, the latency and the processor time in each phase of a workload. The
// parameter label describes the x axis.
func phaseCharts(r *bench.Result, label string) []chart.Chart {
	rate := chart.Chart{Title: "Runs per second", XLabel: label}
	times := chart.Chart{Title: "Latency, ms", XLabel: label}
	cost := chart.Chart{Title: "CPU seconds of the nodes per 1,000 runs", XLabel: label}
	var runs, p50, p99, cpu chart.Line
	for i, p := range r.Phases {
		at := float64(i)
		for _, c := range []*chart.Chart{&rate, &times, &cost} {
			c.Categories = append(c.Categories, chart.ShortNumber(p.X))
		}
		runs.Add(at, p.RunsPerSecond)
		p50.Add(at, p.P50)
		p99.Add(at, p.P99)
		cpu.Add(at, p.NodesCPU)
	}
	runs.Name, p50.Name, p99.Name, cpu.Name = "runs per second", "p50", "p99", "all nodes"
	rate.Lines, times.Lines, cost.Lines = []chart.Line{runs}, []chart.Line{p50, p99}, []chart.Line{cpu}
	if slices.Max(cpu.Y) == 0 {
		return []chart.Chart{rate, times}
	}
	return []chart.Chart{rate, times, cost}
}

func killsChart(r *bench.Result) chart.Chart {
	gap, first := chart.Line{Name: "longest time without an assignment", Dots: true}, chart.Line{Name: "from the kill to the first assignment of a newer run", Dots: true}
	var gaps, firsts []float64
	for _, p := range r.Series {
		gaps, firsts = append(gaps, p.GapMS), append(firsts, p.FirstMS)
	}
	slices.Sort(gaps)
	slices.Sort(firsts)
	for i := range gaps {
		gap.Add(float64(i+1), gaps[i])
		first.Add(float64(i+1), firsts[i])
	}
	return chart.Chart{Title: strconv.Itoa(len(gaps)) + " leaders killed: ms", XLabel: "kills, sorted", Lines: []chart.Line{gap, first}}
}

func overloadCharts(r *bench.Result) []chart.Chart {
	const mib = 1 << 20
	rate := chart.Chart{Title: "Per second", XLabel: "seconds"}
	memory := chart.Chart{Title: "Memory of the nodes, MiB", XLabel: "seconds"}
	sent, done, refused, rss := chart.Line{Name: "calls sent"}, chart.Line{Name: "runs finished"}, chart.Line{Name: "calls refused"}, chart.Line{Name: "all nodes"}
	for _, p := range r.Series {
		sent.Add(p.Second, p.Sent)
		done.Add(p.Second, p.Runs)
		refused.Add(p.Second, p.Refused)
		rss.Add(p.Second, float64(p.RSS)/mib)
	}
	if len(sent.Y) == 0 {
		return []chart.Chart{{}}
	}
	rate.Title = fmt.Sprintf("Calls and runs per second, at %s times the capacity", chart.ShortNumber(numericParam(r, "factor")))
	rate.Lines, memory.Lines = []chart.Line{sent, done, refused}, []chart.Line{rss}
	return []chart.Chart{rate, memory}
}
