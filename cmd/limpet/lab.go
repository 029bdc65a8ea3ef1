//go:build unix

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/faults/lab"
)

// newFaultLab returns the commands of the fault lab, which starts a cluster of its own and injects faults into it.
func newFaultLab(io stdio) []*cobra.Command {
	return []*cobra.Command{newLabRun(io), newLabList(io), newLabWorker()}
}

func newLabRun(io stdio) *cobra.Command {
	cfg := lab.Config{Log: io.out}
	var random bool
	cmd := &cobra.Command{
		Use: "run (--scenario NAME | --random)", Short: "Run one scenario, or random faults", Args: cobra.NoArgs,
		Example: "  limpet lab run --random --seed 7 --duration 5m\n  limpet lab run --scenario leader-with-its-workers",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if random == (cfg.Scenario != "") {
				return &exitError{code: exitUsage, err: errors.New("use exactly one of --scenario and --random")}
			}
			self, err := os.Executable()
			if err != nil {
				return fmt.Errorf("find the path of this program: %w", err)
			}
			cfg.Self = self
			if cfg.Bin == "" {
				cfg.Bin = self
			}
			if cfg.Bin, err = filepath.Abs(cfg.Bin); err != nil {
				return &exitError{code: exitUsage, err: fmt.Errorf("--bin: %w", err)}
			}
			if err := cfg.Validate(); err != nil {
				return &exitError{code: exitUsage, err: err}
			}
			given := cmd.Flags().Changed
			for name, unset := range map[string]bool{"workers": cfg.Workers == 0, "duration": cfg.Duration == 0, "times": cfg.Times == 0} {
				if unset && given(name) {
					return &exitError{code: exitUsage, err: fmt.Errorf("--%s is 0: must be greater than 0", name)}
				}
			}
			if !random && !given("duration") { // scenarios have defaults of their own
				cfg.Duration = 0
			}
			if !random && !given("workers") {
				cfg.Workers = 0
			}
			report, err := lab.Run(cmd.Context(), cfg)
			switch {
			case err != nil:
				return err
			case report != nil && !report.OK():
				return errors.New("the test failed; see the report")
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Scenario, "scenario", "", "`NAME` of a scenario; see \"limpet lab list\"")
	f.BoolVar(&random, "random", false, "inject random faults")
	f.Uint64Var(&cfg.Seed, "seed", 1, "seed for the random faults; the same seed gives the same faults at about the same times")
	f.DurationVar(&cfg.Duration, "duration", lab.DefaultDuration, "duration of the random faults, or of the scenarios classes, ports, gossip and gossip-loss, which have their own defaults")
	f.IntVar(&cfg.Nodes, "nodes", 3, "number of nodes: 3 or 5")
	f.IntVar(&cfg.Workers, "workers", lab.DefaultWorkers, "number of workers, in ten processes; some scenarios have another default")
	f.IntVar(&cfg.Clients, "clients", 8, "number of clients that start runs")
	f.StringSliceVar(&cfg.Languages, "languages", nil, "languages of the workers in the scenario classes: python, typescript, go (default: all)")
	f.StringVar(&cfg.Class, "class", "", "`KIND` of class in the scenario classes: saved (default), stored, or the controls no-fence and no-last-call, which must fail")
	f.StringVar(&cfg.Dir, "dir", filepath.Join(os.TempDir(), "limpet-lab"), "directory for logs and results; files of the previous run are deleted")
	f.StringVar(&cfg.Out, "out", "", "path of the report without .json or .html (default: report in --dir)")
	f.IntVar(&cfg.Times, "times", 0, "how often a scenario that measures delays repeats its faults (default: as the scenario needs)")
	f.BoolVar(&cfg.IgnoreDelayLimits, "no-aims", false, "print delays without comparing them with their limits, for busy machines")
	f.StringVar(&cfg.Bin, "bin", "", "program to test as nodes and agents (default: this program)")
	f.StringVar(&cfg.Newer, "newer", "", "program to which the scenario upgrade upgrades the nodes")
	f.BoolVar(&cfg.Loopback, "loopback", false, "use loopback instead of separate networks, even as root")
	f.BoolVar(&cfg.Insecure, "insecure", false, "run nodes without TLS for clients")
	f.DurationVar(&cfg.RaftTimeout, "raft-timeout", 300*time.Millisecond, "Raft timeout of the nodes")
	return cmd
}

func newLabList(io stdio) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the scenarios", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			for _, s := range lab.Scenarios() {
				if _, err := fmt.Fprintf(io.out, "%-28s %s\n", s.Name, s.About); err != nil {
					return fmt.Errorf("write: %w", err)
				}
			}
			return nil
		},
	}
}

// newLabWorker returns the hidden command that the worker processes of the lab run.
func newLabWorker() *cobra.Command {
	var cfg lab.WorkerConfig
	cmd := &cobra.Command{
		Use: "worker", Hidden: true, Args: cobra.NoArgs, Short: "Workers of the lab",
		RunE: func(cmd *cobra.Command, _ []string) error { return lab.WorkerMain(cmd.Context(), &cfg) },
	}
	cfg.Bind(cmd.Flags())
	return cmd
}
