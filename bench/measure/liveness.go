//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/faults/lab"
)

// runLabWorker runs a worker process of the lab, which starts this program with the arguments "lab worker".
func runLabWorker(ctx context.Context, args []string) error {
	var w lab.WorkerConfig
	f := pflag.NewFlagSet("worker", pflag.ContinueOnError)
	w.Bind(f)
	if err := f.Parse(args); err != nil {
		return err
	}
	return lab.WorkerMain(ctx, &w)
}

// measureLiveness runs the scenarios of the fault lab that measure delays. For each scenario, it prints a line with "kept"
// or "BROKEN" and the delays. The lab starts its own clusters, some of them in network namespaces.
func measureLiveness(ctx context.Context, args []string) error {
	cfg := lab.Config{Nodes: testbed.Nodes, Clients: 1, Bin: testbed.Program(), Args: append([]string{"liveness"}, args...)}
	var minutes float64
	var only string
	f := newFlags()
	f.StringVar(&cfg.Newer, "newer", "", "program to which the scenario upgrade upgrades the nodes; without it, the scenario is left out")
	f.StringVar(&cfg.Dir, "dir", ".cache/liveness", "directory for logs and reports; files of the previous run are deleted")
	f.IntVar(&cfg.Times, "times", 0, "how often each scenario repeats its faults (default: as the scenario needs)")
	f.IntVar(&cfg.Workers, "workers", 0, "number of workers in the scenarios elections, gossip and gossip-loss (default: as the scenario needs)")
	f.Float64Var(&minutes, "minutes", 0, "how long the scenarios gossip and gossip-loss observe the workers (default: as the scenario needs)")
	f.BoolVar(&cfg.IgnoreDelayLimits, "no-aims", false, "print delays without comparing them with their limits, for busy machines")
	f.StringVar(&only, "only", "", "names of scenarios, separated by commas (default: all)")
	if err := parse(f, args); err != nil {
		return err
	}
	cfg.Duration = time.Duration(minutes * float64(time.Minute))
	var err error
	if cfg.Self, err = os.Executable(); err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	return runScenarios(ctx, &cfg, strings.FieldsFunc(only, func(r rune) bool { return r == ',' }))
}

func runScenarios(ctx context.Context, cfg *lab.Config, only []string) error {
	all := slices.DeleteFunc(lab.Scenarios(), func(s lab.Scenario) bool { return !s.Measured() })
	for _, name := range only {
		if !slices.ContainsFunc(all, func(s lab.Scenario) bool { return s.Name == name }) {
			return fmt.Errorf("--only contains %q, which is not a measured scenario: `limpet lab list` lists the scenarios", name)
		}
	}
	broken := 0
	for _, s := range all {
		isSelected := len(only) == 0 || slices.Contains(only, s.Name)
		lacksProgram := s.Name == "upgrade" && cfg.Newer == ""
		if isSelected && !lacksProgram && !runScenario(ctx, *cfg, s.Name) {
			broken++
		}
	}
	if broken > 0 {
		return fmt.Errorf("%d scenarios failed; logs and reports are in %s", broken, cfg.Dir)
	}
	return nil
}

// runScenario runs a scenario and prints the result. It returns false if the scenario failed.
func runScenario(ctx context.Context, cfg lab.Config, name string) bool {
	cfg.Scenario, cfg.Dir = name, filepath.Join(cfg.Dir, name)
	cfg.Args = append(slices.Clip(cfg.Args), "--only", name) // if --only is repeated, the last one is used
	began := time.Now()
	report, err := runLogged(ctx, cfg)
	took := time.Since(began).Round(time.Second)
	switch {
	case errors.Is(err, lab.ErrNoNamespaces):
		fmt.Printf("left out  %s: %v\n", name, err)
		return true
	case errors.Is(err, lab.ErrChildFailed):
		return false // the child process has printed the result
	case err != nil:
		fmt.Printf("BROKEN  %s (%s): %v\n", name, took, err)
		return false
	case report != nil && !report.OK():
		fmt.Printf("BROKEN  %s (%s): %s\n        %s\n", name, took, report.Figures, strings.ReplaceAll(strings.Join(report.Errors, "\n"), "\n", "\n        "))
		return false
	case report != nil:
		fmt.Printf("kept    %s (%s): %s\n", name, took, report.Figures)
	}
	return true
}

// runLogged runs a scenario, and writes the progress messages of the lab to a file.
func runLogged(ctx context.Context, cfg lab.Config) (*lab.Report, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("--dir: %w", err)
	}
	log, err := os.Create(filepath.Join(cfg.Dir, "progress.txt"))
	if err != nil {
		return nil, fmt.Errorf("--dir: %w", err)
	}
	defer func() { _ = log.Close() }()
	cfg.Log = log
	return lab.Run(ctx, cfg)
}
