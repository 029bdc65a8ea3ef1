package peers

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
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
			return testbed.Spread(ratesOf(r[cell{path, inFlight, system}]), 0)
		}})
		latencies = append(latencies, column{system + ", p50 / p99 ms", func(path string, inFlight int) string {
			return formatLatencies(r[cell{path, inFlight, system}])
		}})
		if system != limpet && slices.Contains(systems, limpet) {
			ratios = append(ratios, column{"Times " + system, func(path string, inFlight int) string {
				return testbed.Spread(testbed.Ratios(ratesOf(r[cell{path, inFlight, limpet}]), ratesOf(r[cell{path, inFlight, system}])), 2)
			}})
		}
	}
	failed := "No call failed."
	if lines := r.failures(paths); len(lines) > 0 {
		failed = "**Failed calls,** including the warm-ups:\n\n" + strings.Join(lines, "\n")
	}
	note := ""
	if slices.ContainsFunc(paths, func(p path) bool { return p.class == stepsClass }) {
		note = fmt.Sprintf("The rows of steps have steps/s, and the time of a call divided by its %d steps.\n\n", stepsPerCall)
	}
	return table(paths, append(rates, ratios...)) + "\n" + table(paths, latencies) + "\n" + note + failed + "\n"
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
	titles := []any{"Path", "In flight"}
	for _, c := range columns {
		titles = append(titles, c.title)
	}
	rows := testbed.NewTable(&text, titles...)
	for _, p := range paths {
		title := fmt.Sprintf("%s, %s keys", p.title, testbed.Number(float64(p.keys), 0))
		for _, load := range p.loads {
			cells := []any{title, load}
			for _, c := range columns {
				cells = append(cells, c.text(p.name, load))
			}
			rows.Row(cells...)
			title = ""
		}
	}
	return text.String()
}

func ratesOf(samples []sample) (rates []float64) {
	for _, s := range samples {
		rates = append(rates, s.rate)
	}
	return rates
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
	return formatLatency(testbed.Median(p50)) + " / " + formatLatency(testbed.Median(p99))
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// formatLatency has a decimal place below 10.
func formatLatency(ms float64) string {
	if ms < 10 {
		return testbed.Number(ms, 1)
	}
	return testbed.Number(ms, 0)
}
