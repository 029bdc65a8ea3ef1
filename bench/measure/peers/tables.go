package peers

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// cell identifies the measurements of one system with one load.
type cell struct {
	path     string
	inFlight int
	system   string
}

// results contains a sample of each cell for each round.
type results map[cell][]sample

// column is a column of a table. Its function returns the text for the row of a path and a load.
type column struct {
	title string
	text  func(path string, inFlight int) string
}

// markdown returns a table of rates, a table of latencies, and the failed calls.
func (r results) markdown(paths []path) string {
	var rates, ratios, latencies []column
	systems := systemsOf(paths)
	for _, system := range systems {
		rates = append(rates, column{system + ", calls/s", func(path string, inFlight int) string {
			return formatSpread(ratesOf(r[cell{path, inFlight, system}]), formatCount)
		}})
		latencies = append(latencies, column{system + ", p50 / p99 ms", func(path string, inFlight int) string {
			return formatLatencies(r[cell{path, inFlight, system}])
		}})
		if system != limpet && slices.Contains(systems, limpet) {
			ratios = append(ratios, column{"Times " + system, func(path string, inFlight int) string {
				return formatSpread(ratiosOf(r[cell{path, inFlight, limpet}], r[cell{path, inFlight, system}]), formatRatio)
			}})
		}
	}
	failed := "No call failed."
	if lines := r.failures(paths); len(lines) > 0 {
		failed = "**Failed calls,** including the warm-ups:\n\n" + strings.Join(lines, "\n")
	}
	return table(paths, append(rates, ratios...)) + "\n" + table(paths, latencies) + "\n" + failed + "\n"
}

// failures returns a list item for each cell with failed calls.
func (r results) failures(paths []path) (lines []string) {
	for _, p := range paths {
		for _, load := range p.loads {
			for _, system := range p.systems {
				count := 0
				for _, s := range r[cell{p.name, load, system}] {
					count += s.failures.count
				}
				if count > 0 {
					lines = append(lines, fmt.Sprintf("* %s, %d in flight, %s: %d", p.title, load, system, count))
				}
			}
		}
	}
	return lines
}

// table returns a table with a row for each path and load.
func table(paths []path, columns []column) string {
	var text strings.Builder
	text.WriteString("| Path | In flight |")
	for _, c := range columns {
		fmt.Fprintf(&text, " %s |", c.title)
	}
	fmt.Fprintf(&text, "\n|---|---|%s\n", strings.Repeat("---|", len(columns)))
	for _, p := range paths {
		title := fmt.Sprintf("%s, %s keys", p.title, formatCount(float64(p.keys)))
		for _, load := range p.loads {
			fmt.Fprintf(&text, "| %s | %d |", title, load)
			for _, c := range columns {
				fmt.Fprintf(&text, " %s |", c.text(p.name, load))
			}
			text.WriteString("\n")
			title = ""
		}
	}
	return strings.ReplaceAll(text.String(), "  ", " ")
}

func ratesOf(samples []sample) (rates []float64) {
	for _, s := range samples {
		rates = append(rates, s.rate)
	}
	return rates
}

// ratiosOf divides the rates of each round that both systems have finished.
func ratiosOf(own, peer []sample) (ratios []float64) {
	for round := range min(len(own), len(peer)) {
		ratios = append(ratios, own[round].rate/peer[round].rate)
	}
	return ratios
}

// formatSpread returns "median [minimum, maximum]", a single value by itself, or "" if there is no value.
func formatSpread(values []float64, format func(float64) string) string {
	switch len(values) {
	case 0:
		return ""
	case 1:
		return format(values[0])
	}
	return fmt.Sprintf("%s [%s, %s]", format(median(values)), format(slices.Min(values)), format(slices.Max(values)))
}

// formatLatencies returns the medians of p50 and p99, or "" if there is no sample.
func formatLatencies(samples []sample) string {
	if len(samples) == 0 {
		return ""
	}
	var p50, p99 []float64
	for _, s := range samples {
		p50 = append(p50, milliseconds(s.p50))
		p99 = append(p99, milliseconds(s.p99))
	}
	return formatLatency(median(p50)) + " / " + formatLatency(median(p99))
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func formatRatio(ratio float64) string { return strconv.FormatFloat(ratio, 'f', 2, 64) }

// formatLatency has a decimal place below 10.
func formatLatency(ms float64) string {
	if ms < 10 {
		return strconv.FormatFloat(ms, 'f', 1, 64)
	}
	return formatCount(ms)
}

// formatCount rounds a number that isn't negative, and separates its thousands with commas.
func formatCount(count float64) string {
	text := strconv.FormatFloat(count, 'f', 0, 64)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
