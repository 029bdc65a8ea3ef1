package report

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/internal/dev/chart"
)

// Results maps workloads to their results, sorted by batch size, runs in flight and rate.
type Results map[string][]*bench.Result

// Load reads all results in a directory.
func Load(dir string) (Results, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.json"))
	if err != nil {
		return nil, fmt.Errorf("results in %s: %w", dir, err)
	}
	out := Results{}
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("read a result: %w", err)
		}
		r := &bench.Result{}
		if err := json.Unmarshal(raw, r); err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
		if r.Workload != "" { // ignore comparisons of two targets, which have no workload
			out[r.Workload] = append(out[r.Workload], r)
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%s contains no results: write the output of `limpet bench WORKLOAD -o json` to files in it, or run `make measure NAME=workloads`", dir)
	}
	for _, list := range out {
		slices.SortStableFunc(list, func(a, b *bench.Result) int {
			return cmp.Or(cmp.Compare(numericParam(a, "batch"), numericParam(b, "batch")), cmp.Compare(numericParam(a, "outstanding"), numericParam(b, "outstanding")),
				cmp.Compare(numericParam(a, "rate"), numericParam(b, "rate")))
		})
	}
	return out, nil
}

// numericParam returns the value of a numeric parameter of the workload, or 0 if the result doesn't have this
// parameter.
func numericParam(r *bench.Result, name string) float64 {
	v, ok := r.Params[name].(float64)
	if !ok {
		return 0
	}
	return v
}

// firstResult returns the first result of a workload, or nil.
func (r Results) firstResult(workload string) *bench.Result {
	if list := r[workload]; len(list) > 0 {
		return list[0]
	}
	return nil
}

// ceilingFor returns the result of `bench ceiling` for the same batch size as another result, or nil. It shows what the
// machine could do without the logic of Limpet.
func (r Results) ceilingFor(of *bench.Result) *bench.Result {
	batch := max(numericParam(of, "batch"), 1)
	for _, c := range r["ceiling"] {
		if max(numericParam(c, "batch"), 1) == batch {
			return c
		}
	}
	return nil
}

// WritePlots draws the plots for which there are results as SVG files in dir, and returns the names of these files.
func (r Results) WritePlots(dir string) ([]string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // charts are for everybody
		return nil, fmt.Errorf("create the output directory for plots: %w", err)
	}
	var errs []error
	var names []string
	for _, p := range r.plots() {
		name := filepath.Join(dir, p.name)
		errs = append(errs, os.WriteFile(name, []byte(chart.SVG(p.charts...)), 0o644)) //nolint:gosec // charts are for everybody
		names = append(names, name)
	}
	return names, errors.Join(errs...)
}
