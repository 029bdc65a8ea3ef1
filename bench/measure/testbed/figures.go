package testbed

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Quantile returns the value that the share q of all values doesn't exceed, or 0 without values. Between two values, it
// interpolates.
func Quantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	position := q * float64(len(sorted)-1)
	below := int(position)
	above := min(below+1, len(sorted)-1)
	return sorted[below] + (position-float64(below))*(sorted[above]-sorted[below])
}

// Median returns the middle value, or the mean of the two middle values.
func Median(values []float64) float64 { return Quantile(values, 0.5) }

// Ratios divides the values that have the same index in both lists.
func Ratios(values, bases []float64) (ratios []float64) {
	for i := range min(len(values), len(bases)) {
		ratios = append(ratios, values[i]/bases[i])
	}
	return ratios
}

// Spread returns "median [minimum, maximum]", a single value by itself, or "" if there is no value.
func Spread(values []float64, decimals int) string {
	at := func(q float64) string { return Number(Quantile(values, q), decimals) }
	switch len(values) {
	case 0:
		return ""
	case 1:
		return at(0)
	}
	return fmt.Sprintf("%s [%s, %s]", at(0.5), at(0), at(1))
}

// Number rounds a number, and separates its thousands with commas.
func Number(value float64, decimals int) string {
	text := strconv.FormatFloat(value, 'f', decimals, 64)
	whole, _, _ := strings.Cut(text, ".")
	for i := len(whole) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// InTurn returns the order of the cases in a round. It is reversed in every second round, so that a machine that gets slower
// or faster favors no case.
func InTurn[Case any](cases []Case, round int) []Case {
	order := slices.Clone(cases)
	if round%2 == 1 {
		slices.Reverse(order)
	}
	return order
}

// Table writes a table in Markdown. It writes each row at once, because a measurement can take long.
type Table struct{ out io.Writer }

// NewTable writes the titles of the columns.
func NewTable(out io.Writer, titles ...any) Table {
	t := Table{out}
	t.Row(titles...)
	fmt.Fprintf(out, "|%s\n", strings.Repeat("---|", len(titles)))
	return t
}

// Row writes a row.
func (t Table) Row(cells ...any) {
	for _, cell := range cells {
		fmt.Fprint(t.out, strings.TrimRight(fmt.Sprint("| ", cell), " "), " ")
	}
	fmt.Fprintln(t.out, "|")
}

// ProcessFigure returns the number after "name:" in a file of /proc/PID, or 0 if it is unknown.
func ProcessFigure(pid int, file, name string) (figure float64) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	_, rest, _ := strings.Cut(string(text), name+":")
	_, _ = fmt.Sscan(rest, &figure)
	return figure
}
