package demo

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// Report counts the runs and steps of the demo.
type Report struct {
	// Runs is the number of started runs. Those that are neither Completed nor Failed are still running.
	Runs      int `json:"runs"`
	Completed int `json:"completed"`
	Failed    int `json:"failed"`
	// Steps is the number of completed steps, without repetitions.
	Steps int `json:"steps"`
	// Doubled counts steps that were completed twice although their worker was neither killed nor frozen. Repeated
	// counts steps that were completed twice because of such a fault.
	Doubled  int `json:"doubled"`
	Repeated int `json:"repeated"`
	// Lost counts steps whose worker didn't have the state of the run, and steps that are missing in a completed run.
	Lost int `json:"lost"`
	// HardMoved and SoftMoved count how often a run continued on another worker.
	HardMoved int `json:"hard_moved"`
	SoftMoved int `json:"soft_moved"`
	// Acts contains the faults that were injected into nodes and workers.
	Acts []devcluster.Act `json:"acts"`
	// Wrong describes the first errors.
	Wrong []string `json:"wrong,omitempty"`
}

// OK reports whether there are no errors.
func (r *Report) OK() bool { return r.Failed+r.Doubled+r.Lost+r.HardMoved == 0 }

const maxReportedErrors = 5

func (r *Report) addError(format string, args ...any) {
	if len(r.Wrong) < maxReportedErrors {
		r.Wrong = append(r.Wrong, fmt.Sprintf(format, args...))
	}
}

// Read returns a report from the current records.
func Read(d *devcluster.Cluster) (*Report, error) {
	// Read the ends of runs first, then the steps, then the faults. Otherwise, a run that ends in the meantime would
	// seem to lack steps.
	ends, err := readLines[runRecord](runsFile(d))
	if err != nil {
		return nil, err
	}
	var done []StepRecord
	for _, name := range d.Workers {
		more, err := readLines[StepRecord](d.Path(name, countersFile))
		if err != nil {
			return nil, err
		}
		done = append(done, more...)
	}
	r := &Report{}
	if r.Acts, err = d.Acts(); err != nil {
		return nil, err
	}
	steps := map[string]*[Steps + 1]StepRecord{} // by run: the last record of each step
	for _, l := range done {
		r.countStep(steps, l)
	}
	for _, e := range ends {
		switch {
		case !e.Over:
			r.Runs++
		case e.Error != "":
			r.Failed++
			r.addError("%s", e.Error)
		default:
			r.Completed++
			r.checkComplete(e.Run, steps[e.Run])
		}
	}
	return r, nil
}

// countStep adds the record of a step to the report.
func (r *Report) countStep(steps map[string]*[Steps + 1]StepRecord, l StepRecord) {
	if l.Step < 1 || l.Step > Steps {
		return
	}
	run := steps[l.Run]
	if run == nil {
		run = &[Steps + 1]StepRecord{}
		steps[l.Run] = run
	}
	if l.Lost != "" {
		r.Lost++
		r.addError("run %s on %s, step %d: %s", l.Run, l.Worker, l.Step, l.Lost)
		return
	}
	if l.From != "" && l.Hard {
		r.HardMoved++
		r.addError("run %s is pinned HARD, but moved from %s to %s at step %d", l.Run, l.From, l.Worker, l.Step)
	} else if l.From != "" {
		r.SoftMoved++
	}
	other := run[l.Step]
	run[l.Step] = l
	switch {
	case l.Again:
		r.Doubled++
		r.addError("run %s: %s received step %d again after it had completed it", l.Run, l.Worker, l.Step)
	case other.PID == 0:
		r.Steps++
	case r.wasDisturbed(other) || r.wasDisturbed(l):
		r.Repeated++
	default:
		r.Doubled++
		r.addError("run %s: step %d was completed by %s (process %d) and by %s (process %d)", l.Run, l.Step, other.Worker, other.PID, l.Worker, l.PID)
	}
}

// wasDisturbed reports whether the process that executed a step was killed or frozen. Then the cluster lets another
// process repeat the step.
func (r *Report) wasDisturbed(l StepRecord) bool {
	return slices.ContainsFunc(r.Acts, func(a devcluster.Act) bool { return a.PID == l.PID && (a.Verb == "kill" || a.Verb == "freeze") })
}

// checkComplete checks that a completed run has all steps.
func (r *Report) checkComplete(run string, steps *[Steps + 1]StepRecord) {
	for step := 1; step <= Steps; step++ {
		if steps == nil || steps[step].PID == 0 {
			r.Lost++
			r.addError("run %s has completed, but no worker has completed its step %d", run, step)
		}
	}
}

// readLines reads a file with JSON lines. It skips incomplete lines, which a killed process leaves.
func readLines[T any](file string) (out []T, err error) {
	raw, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("read the records of the demo: %w", err)
	}
	for line := range strings.Lines(string(raw)) {
		var x T
		if json.Unmarshal([]byte(line), &x) == nil {
			out = append(out, x)
		}
	}
	return out, nil
}

// Print writes the report as text.
func (r *Report) Print(to io.Writer) {
	var b strings.Builder
	fmt.Fprintf(&b, "%d runs of %d steps: %d completed, %d failed, %d still running\n", r.Runs, Steps, r.Completed, r.Failed, r.Runs-r.Completed-r.Failed)
	for _, a := range r.Acts {
		led := ""
		if a.Led {
			led = ", the leader"
		}
		fmt.Fprintf(&b, "  %s  %-6s %s%s\n", a.At.Format("15:04:05"), a.Verb, a.Name, led)
	}
	fmt.Fprintf(&b, "steps completed   %d\nsteps duplicated  %d\nsteps lost        %d\npins moved, HARD  %d\npins moved, SOFT  %d   (their worker was lost or drained)\n", r.Steps, r.Doubled, r.Lost, r.HardMoved, r.SoftMoved)
	if r.Repeated > 0 {
		fmt.Fprintf(&b, "steps repeated    %d   (their worker was killed or frozen while it executed them)\n", r.Repeated)
	}
	for _, text := range r.Wrong {
		fmt.Fprintf(&b, "  WRONG: %s\n", text)
	}
	verdict := "no run failed, no step was lost or duplicated, and no HARD run moved"
	if !r.OK() {
		verdict = "found problems: see the numbers above"
	}
	fmt.Fprintln(&b, verdict)
	_, _ = io.WriteString(to, b.String())
}
