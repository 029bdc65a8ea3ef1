package benchcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/internal/host/textfile"
)

// Comparison is the result of measuring two targets alternately.
type Comparison struct {
	A       string          `json:"a"`
	B       string          `json:"b"`
	Results []*bench.Result `json:"results"` // results of the targets A and B, in the order A, B, B, A, A, B, ...
	// Ratios maps the name of a figure to the ratios B/A of all turns.
	Ratios map[string]bench.Ratio `json:"ratios"`
	// Phases compares the targets for each phase of a workload, for example for each number of runs in flight.
	Phases []ComparedPhase `json:"phases,omitempty"`
}

// ComparedPhase compares the results of both targets in one phase of a workload.
type ComparedPhase struct {
	Label string  `json:"label"`
	X     float64 `json:"x"`
	// A and B map the name of a figure, for example "p50_ms", to its median over all turns. A is for the first target,
	// and B for the second one.
	A map[string]float64 `json:"a"`
	B map[string]float64 `json:"b"`
	// Ratios maps the name of a figure to the ratios B/A of all turns.
	Ratios map[string]bench.Ratio `json:"ratios"`
}

// secondTargetToken returns a function that returns the token for the second target. If the user has set no token for
// the second target, both targets use the same token.
func (c *command) secondTargetToken() (func() (string, error), error) {
	switch {
	case c.secondToken != "" && c.secondTokenFile != "":
		return nil, c.env.Usage(errors.New("--compare-token and --compare-token-file cannot be used together; use only --compare-token-file"))
	case c.secondToken != "":
		return func() (string, error) { return c.secondToken, nil }, nil
	case c.secondTokenFile == "":
		return c.env.Token, nil
	}
	token, err := textfile.Value(c.secondTokenFile)
	if err != nil {
		return nil, c.env.Usage(fmt.Errorf("--compare-token-file is %q: %w", c.secondTokenFile, err))
	}
	return func() (string, error) { return token, nil }, nil
}

// comparedTarget is one of the two targets of --compare.
type comparedTarget struct {
	spec   string
	token  func() (string, error)
	target *target // nil if each measurement starts new nodes
}

// openComparedTargets opens both targets. With --restart, it only checks that both targets can be restarted.
func (c *command) openComparedTargets(ctx context.Context, a, b string) (sides []*comparedTarget, closeAll func(), err error) {
	tokenB, err := c.secondTargetToken()
	if err != nil {
		return nil, nil, err
	}
	sides = []*comparedTarget{{spec: a, token: c.env.Token}, {spec: b, token: tokenB}}
	closeAll = func() {
		for _, s := range sides {
			if s.target != nil {
				s.target.close()
			}
		}
	}
	for _, s := range sides {
		if _, own := parseSelfCluster(s.spec); c.restartNodes && !own {
			return nil, nil, &bench.OptionError{Option: "restart", Got: "true", Want: fmt.Sprintf("false for the target %s: only the targets self and self:PROGRAM can restart", s.spec)}
		}
	}
	for _, s := range sides {
		if c.restartNodes {
			continue
		}
		if s.target, err = c.openTarget(ctx, s.spec, s.token); err != nil {
			closeAll()
			return nil, nil, err
		}
	}
	return sides, closeAll, nil
}

// measureComparedTarget makes one measurement of a target. If the target isn't running, it is started for this measurement.
func (c *command) measureComparedTarget(ctx context.Context, measure workload, s *comparedTarget) (*bench.Result, error) {
	if s.target == nil {
		return c.openAndMeasure(ctx, measure, s.spec, s.token)
	}
	return c.measureTarget(ctx, measure, s.target)
}

// runCompare measures both targets alternately, so that other programs on the machine affect both, and prints the
// comparison.
func (c *command) runCompare(ctx context.Context, measure workload, a, b string) error {
	const most = 1000
	if c.rounds < 1 || c.rounds > most {
		return &bench.OptionError{Option: "rounds", Got: fmt.Sprint(c.rounds), Want: fmt.Sprintf("1 to %d", most)}
	}
	sides, closeAll, err := c.openComparedTargets(ctx, a, b)
	if err != nil {
		return err
	}
	defer closeAll()
	out := &Comparison{}
	for round := range c.rounds {
		turn := slices.Clone(sides)
		if round%2 == 1 { // reverse the order, because the first measurement may have an advantage
			slices.Reverse(turn)
		}
		for _, s := range turn {
			r, err := c.measureComparedTarget(ctx, measure, s)
			if err != nil {
				return err
			}
			r.Params["round"] = round + 1
			out.Results = append(out.Results, r)
			if c.csvFile != "" {
				if err := appendCSV(c.csvFile, r); err != nil {
					return err
				}
			}
		}
	}
	out.summarize()
	if c.env.JSON() {
		return writeJSON(c.env.Out, out)
	}
	return out.print(c)
}

// summarize compares the results of both targets.
func (c *Comparison) summarize() {
	a, b := c.resultsByTarget()
	c.A, c.B = a[0].Target, b[0].Target
	c.Ratios = bench.Ratios(figuresOf(a), figuresOf(b))
	for i, p := range a[0].Phases {
		of := func(list []*bench.Result) (out []*bench.Figures) {
			for _, r := range list {
				out = append(out, &r.Phases[i].Figures)
			}
			return out
		}
		c.Phases = append(c.Phases, ComparedPhase{Label: p.Label, X: p.X, A: bench.Medians(of(a)), B: bench.Medians(of(b)), Ratios: bench.Ratios(of(a), of(b))})
	}
}

func figuresOf(list []*bench.Result) (out []*bench.Figures) {
	for _, r := range list {
		out = append(out, &r.Figures)
	}
	return out
}

// resultsByTarget returns the results of the targets A and B separately, each in the order of the turns.
func (c *Comparison) resultsByTarget() (a, b []*bench.Result) {
	for i := 0; i+1 < len(c.Results); i += 2 {
		first, second := c.Results[i], c.Results[i+1]
		if i/2%2 == 1 {
			first, second = second, first
		}
		a, b = append(a, first), append(b, second)
	}
	return a, b
}

func (c *Comparison) print(cmd *command) error {
	if len(c.Phases) > 0 {
		return c.printPhases(cmd.env.Out)
	}
	for i, r := range c.Results {
		side := "A"
		if (i%2 == 1) != (i/2%2 == 1) {
			side = "B"
		}
		fmt.Fprintf(cmd.env.Out, "%s  %8.0f runs/s  p50 %.2f ms  p99 %.2f ms\n", side, r.RunsPerSecond, r.P50, r.P99)
	}
	fmt.Fprintf(cmd.env.Out, "A is %s, B is %s; ratios B/A of %d turns: median [min, max]\n", c.A, c.B, len(c.Results)/2)
	for _, name := range bench.ComparedFigureNames() {
		if r, ok := c.Ratios[name]; ok {
			fmt.Fprintf(cmd.env.Out, "  %-32s %.2f [%.2f, %.2f]\n", name, r.Median, r.Min, r.Max)
		}
	}
	return nil
}

// printPhases prints a table with a row for each phase.
func (c *Comparison) printPhases(out io.Writer) error {
	fmt.Fprintf(out, "A is %s, B is %s\n", c.A, c.B)
	fmt.Fprintf(out, "medians of %d turns; B/A is the median [min, max] of the turns\n\n", len(c.Results)/2)
	const padding = 3
	w := tabwriter.NewWriter(out, 0, 0, padding, ' ', tabwriter.AlignRight)
	fmt.Fprint(w, "\truns/s A\truns/s B\tB/A\tCPU ms per run A\tCPU ms per run B\tB/A\t\n")
	for _, p := range c.Phases {
		fmt.Fprintf(w, "%s\t", p.Label)
		for _, f := range []struct {
			name     string
			decimals int
		}{{"runs_per_second", 0}, {"nodes_cpu_seconds_per_1000_runs", 3}} { // seconds of processor time for 1,000 runs are milliseconds for each run
			ratio, ok := p.Ratios[f.name]
			if !ok { // the processor time of a target is unknown
				fmt.Fprint(w, "\t\t\t")
				continue
			}
			fmt.Fprintf(w, "%.*f\t%.*f\t%.2f [%.2f, %.2f]\t", f.decimals, p.A[f.name], f.decimals, p.B[f.name], ratio.Median, ratio.Min, ratio.Max)
		}
		fmt.Fprintln(w)
	}
	if err := w.Flush(); err != nil {
		return fmt.Errorf("print the comparison: %w", err)
	}
	for _, r := range c.Results {
		for _, p := range r.Phases {
			if p.Failed > 0 {
				fmt.Fprintf(out, "warning: turn %v, %s: %d of %d runs of %s failed\n", r.Params["round"], p.Label, p.Failed, p.Runs, r.Target)
			}
		}
	}
	return nil
}
