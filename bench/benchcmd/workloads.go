package benchcmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/gosdk"
	"github.com/limpet-dev/limpet/internal/text/choice"
)

// simpleWorkload is a workload that doesn't kill or restart nodes.
type simpleWorkload func(context.Context, *bench.Options) (*bench.Result, error)

func (p simpleWorkload) run(ctx context.Context, o *bench.Options, _ bench.Cluster) (*bench.Result, error) {
	return p(ctx, o)
}

func (c *command) addWorkloads(root *cobra.Command) {
	root.AddCommand(
		c.newWorkloadCommand("throughput", "Start one-task runs, one in each call", throughputWorkload),
		c.newWorkloadCommand("bulk", "Start one-task runs, many in each call", func(cmd *cobra.Command) workload {
			batch := cmd.Flags().Int("batch", 100, "number of runs to start in each call")
			return workload{closedLoopFlags(cmd, 1000, "none"), simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
				return bench.Bulk(ctx, o, *batch)
			}).run}
		}),
		c.newWorkloadCommand("dag", "Start runs with two parallel tasks and a third task that needs both", func(cmd *cobra.Command) workload {
			return workload{closedLoopFlags(cmd, 64, "soft"), simpleWorkload(bench.DAG).run}
		}),
		c.newWorkloadCommand("latency", "Start one-task runs at a fixed rate; latencies include delays of the start", func(cmd *cobra.Command) workload {
			rate := cmd.Flags().Float64("rate", 200, "number of runs to start per second")
			return workload{openLoopFlags(cmd), simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
				return bench.Latency(ctx, o, *rate)
			}).run}
		}),
		c.newWorkloadCommand("fanout", "Start parent runs that each start child runs on the same worker and wait for them", func(cmd *cobra.Command) workload {
			children := cmd.Flags().Int("children", 20, "number of child runs of each parent run")
			return workload{closedLoopFlags(cmd, 16, "soft"), simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
				return bench.Fanout(ctx, o, *children)
			}).run}
		}),
		c.newWorkloadCommand("backlog", "Start one-task runs while HARD runs wait for lost workers", func(cmd *cobra.Command) workload {
			p := &bench.BacklogPlan{}
			cmd.Flags().IntSliceVar(&p.WaitingRuns, "parked", []int{0, 10_000, 100_000}, "numbers of waiting runs, with one measurement for each number; on a --target, these runs stay until they are cancelled or time out")
			cmd.Flags().IntVar(&p.LostWorkers, "absent", 100, "number of lost workers that the runs wait for")
			cmd.Flags().IntVar(&p.Turns, "turns", 0, "measure each number this many times, alternately with the first number and each on its own cluster (needs --self-cluster)")
			return workload{closedLoopFlags(cmd, 64, "none"), simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
				p.NewTarget = c.newTargetStarter()
				return bench.Backlog(ctx, o, *p)
			}).run}
		}),
		c.newWorkloadCommand("limits", "Compare runs that have a concurrency limit with runs that have none", func(cmd *cobra.Command) workload {
			p := &bench.LimitsPlan{}
			cmd.Flags().IntVar(&p.Turns, "turns", 5, "number of measurements of each load, alternately")
			cmd.Flags().IntVar(&p.Waiting, "waiting", 0, "also measure while this many runs wait for other keys of the limit")
			cmd.Flags().IntVar(&p.Keys, "keys", 1000, "number of keys of the waiting runs")
			return workload{closedLoopFlags(cmd, 64, "none"), simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
				return bench.Limits(ctx, o, *p)
			}).run}
		}),
		c.newWorkloadCommand("workers", "Start one-task runs with many connected workers", func(cmd *cobra.Command) workload {
			counts := cmd.Flags().IntSlice("counts", []int{10, 1000}, "numbers of workers, with one measurement for each number")
			return workload{closedLoopFlags(cmd, 64, "none"), simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
				return bench.Workers(ctx, o, *counts)
			}).run}
		}),
	)
	c.addFaultWorkloads(root)
	root.AddCommand(c.newCeiling(), newStub(), c.newReport(), c.newPlot())
}

// throughputWorkload adds the flags of the workload throughput to its command.
func throughputWorkload(cmd *cobra.Command) workload {
	f := cmd.Flags()
	loads := f.IntSlice("loads", nil, "measure once with each of these numbers of runs in flight, instead of --outstanding")
	keys := f.Int("keys", 0, "give each run a random one of this many sticky keys; --sticky is then hard by default")
	client := f.String("client", "", "go for Limpet's Go SDK, or hatchet for the calls of the published SDKs (default: go with --keys, otherwise hatchet)")
	setLoad := closedLoopFlags(cmd, 64, "none")
	setOptions := func(o *bench.Options) {
		setLoad(o)
		if o.Keys = *keys; o.Keys > 0 && !f.Changed("sticky") {
			o.Sticky = "hard"
		}
	}
	return workload{setOptions, simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
		goIsDefault := *client == "" && o.Keys > 0
		needsCluster := *client == "go" || o.Keys > 0
		switch {
		case o.Target.Name == stubTarget && needsCluster:
			return nil, &bench.OptionError{Option: "target", Got: stubTarget, Want: "a real cluster with --keys or --client go"}
		case *client == "go" || goIsDefault:
			o.StartSDK = gosdk.Start
		case *client != "" && *client != "hatchet":
			return nil, &bench.OptionError{Option: "client", Got: *client, Want: "go or hatchet"}
		}
		if len(*loads) > 0 {
			return bench.Loads(ctx, o, *loads)
		}
		return bench.Throughput(ctx, o)
	}).run}
}

// addFaultWorkloads adds the workloads that overload the target or kill its nodes.
func (c *command) addFaultWorkloads(root *cobra.Command) {
	root.AddCommand(
		c.newWorkloadCommand("failover", "Kill the leader of a new cluster repeatedly under load", func(cmd *cobra.Command) workload {
			p := &bench.FailoverPlan{}
			cmd.Flags().IntVar(&p.Kills, "kills", 5, "number of times to kill the leader")
			cmd.Flags().Float64Var(&p.Rate, "rate", 200, "number of runs to start per second")
			cmd.Flags().DurationVar(&p.Down, "down", 2*time.Second, "time from each kill until the node is started again")
			cmd.Flags().DurationVar(&p.Settle, "settle", 3*time.Second, "time from the restart of the node until the next kill")
			return workload{openLoopFlags(cmd), func(ctx context.Context, o *bench.Options, n bench.Cluster) (*bench.Result, error) {
				return bench.Failover(ctx, o, n, *p)
			}}
		}),
		c.newWorkloadCommand("sleep", "Start durable tasks that sleep, and measure their memory and how late they wake", func(cmd *cobra.Command) workload {
			p := &bench.SleepPlan{}
			cmd.Flags().IntVar(&p.Tasks, "tasks", 100_000, "number of sleeping tasks")
			cmd.Flags().DurationVar(&p.Sleep, "sleep", 90*time.Second, "time from the first trigger until the first sleep ends; all tasks must be asleep --duration before that")
			cmd.Flags().DurationVar(&p.Spread, "spread", 0, "time from the end of the first sleep to the end of the last one")
			cmd.Flags().BoolVar(&p.Kill, "kill", false, "kill the leader in the middle of --spread (needs --self-cluster)")
			outstanding := cmd.Flags().Int("outstanding", 512, "maximum number of tasks that the workers execute at a time")
			sticky := stickyFlag(cmd, "none")
			return workload{func(o *bench.Options) { o.Outstanding, o.Sticky = *outstanding, *sticky }, func(ctx context.Context, o *bench.Options, n bench.Cluster) (*bench.Result, error) {
				return bench.Sleep(ctx, o, n, *p)
			}}
		}),
		c.newWorkloadCommand("overload", "Start more runs than the target can handle", func(cmd *cobra.Command) workload {
			p := &bench.OverloadPlan{}
			cmd.Flags().Float64Var(&p.Factor, "factor", 3, "number of calls, as a multiple of the capacity of the target")
			cmd.Flags().Float64Var(&p.Rate, "rate", 0, "capacity of the target in runs per second; 0 measures it first, with --outstanding")
			return workload{closedLoopFlags(cmd, 256, "none"), simpleWorkload(func(ctx context.Context, o *bench.Options) (*bench.Result, error) {
				return bench.Overload(ctx, o, *p)
			}).run}
		}),
	)
}

// openLoopFlags adds the flags of workloads that start runs at a fixed rate. The returned function copies their values
// to the benchmark options.
func openLoopFlags(cmd *cobra.Command) func(*bench.Options) {
	s := stickyFlag(cmd, "none")
	return func(o *bench.Options) { o.Outstanding, o.Sticky = 256, *s }
}

// closedLoopFlags adds the flags of workloads with a fixed number of runs in flight. The returned function copies their
// values to the benchmark options.
func closedLoopFlags(cmd *cobra.Command, outstanding int, sticky string) func(*bench.Options) {
	n := cmd.Flags().Int("outstanding", outstanding, "maximum number of unfinished runs at a time")
	runs := cmd.Flags().Int("runs", 0, "number of runs to measure, instead of --duration")
	s := stickyFlag(cmd, sticky)
	return func(o *bench.Options) { o.Outstanding, o.Runs, o.Sticky = *n, *runs, *s }
}

// stickyFlag defines the flag --sticky with the given default value.
func stickyFlag(cmd *cobra.Command, value string) *string {
	return cmd.Flags().String("sticky", value, "sticky strategy of the workflow: "+choice.Or(bench.StickyStrategies()))
}
