package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func newPlan(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "plan", Short: "Preview a drain or a run without changing anything"}
	worker := &cobra.Command{Use: "worker", Short: "Preview a change to a worker"}
	worker.AddCommand(newPlanDrain(c))
	req := &limpetv1.PlanRunRequest{}
	run := &cobra.Command{
		Use: "run WORKFLOW", Short: "Show which worker would run a new run of a workflow, and why", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"name": "WORKFLOW", "workflow": "WORKFLOW", "worker": "--worker"},
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Workflow = args[0]
			return c.planRun(cmd.Context(), req)
		},
	}
	run.Flags().StringVar(&req.Input, "input", "{}", "input of the run, as a JSON object")
	run.Flags().StringVar(&req.Metadata, "metadata", "", "metadata of the run, as a JSON object")
	run.Flags().Int32Var(&req.Priority, "priority", 0, "priority: 1 low, 2 medium, 3 high; 0 uses the priority of the workflow")
	run.Flags().StringVar(&req.DesiredWorker, "worker", "", "assume that the run is pinned to this worker: name, ID or the start of an ID")
	cmd.AddCommand(worker, run)
	return cmd
}

func newPlanDrain(c *client) *cobra.Command {
	var flags drainFlags
	cmd := &cobra.Command{
		Use: "drain WORKER", Short: "Show which runs and sticky keys would move, wait or fail if a worker were drained", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"worker": "WORKER", "deadline_ms": "--deadline"},
		Long: `Show which runs and sticky keys would move, wait or fail if a worker were drained.

The command accepts the flags of "limpet worker drain". --reason and --wait have no effect.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := flags.check(); err != nil {
				return err
			}
			return c.planDrain(cmd.Context(), &limpetv1.PlanDrainRequest{Worker: args[0], KeepKeysUntilIdle: flags.keepKeys, DeadlineMs: flags.deadline.Milliseconds()})
		},
	}
	flags.bind(cmd)
	return cmd
}

func (c *client) planDrain(ctx context.Context, req *limpetv1.PlanDrainRequest) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.PlanDrain(ctx, req)
		if err != nil {
			return err
		}
		if c.isForPrograms() {
			return c.printValue(messageToMap(res))
		}
		c.printLine("if worker %s (%s) were drained now:", res.GetWorkerName(), res.GetWorkerId())
		if len(res.GetOutcomes()) == 0 && len(res.GetKeys()) == 0 {
			c.printLine("  no runs are affected")
		}
		for _, n := range res.GetOutcomes() {
			c.printLine("  %s: %d run(s)", strings.ReplaceAll(n.GetCode(), "_", " "), n.GetCount())
		}
		for _, keys := range res.GetKeys() {
			c.showPlannedKeys(keys, res.GetKeepsKeysUntilIdle())
		}
		if req.GetDeadlineMs() > 0 {
			c.printWrapped(4, "  at the deadline, unfinished tasks are taken from the worker, and its remaining keys leave without a free run")
		}
		var rows [][]string
		for _, r := range res.GetRuns() {
			rows = append(rows, []string{r.GetRunId(), r.GetWorkflow(), r.GetStrategy(), strings.ReplaceAll(r.GetOutcome(), "_", " "), orDash(r.GetToWorkerName()), r.GetWhy()})
		}
		if len(rows) > 0 {
			c.printLine("")
			if err := c.printTable("RUN WORKFLOW STRATEGY OUTCOME NEW-WORKER REASON", rows); err != nil {
				return err
			}
		}
		if rows = nil; len(res.GetOnlyHere()) == 0 {
			return nil
		}
		for _, o := range res.GetOnlyHere() {
			rows = append(rows, []string{o.GetWorkflow(), o.GetTask(), o.GetWhy()})
		}
		c.printLine("\nno other worker can run these tasks:")
		return c.printTable("WORKFLOW TASK REASON", rows)
	})
}

// showPlannedKeys prints what a drain would do with the sticky keys of one space.
func (c *client) showPlannedKeys(k *limpetv1.PlannedKeys, untilIdle bool) {
	outcome := "leave the worker"
	if untilIdle {
		outcome = "stay until they have had no run for " + formatTimeLimit(k.GetIdleLimitSeconds())
	}
	c.printWrapped(4, "  %d sticky key(s) of the space %q, %d of them with unfinished runs, would %s", k.GetCount(), k.GetSpace(), k.GetBusy(), outcome)
	c.printWrapped(6, "    %s", k.GetWhy())
	if k.GetDeadlineComesFirst() {
		c.printWrapped(6, "    caution: the deadline is shorter than this idle time, so keys that are in use would leave without a free run")
	}
	if !k.GetSaved() && !untilIdle {
		c.printLine("    to serve them until their idle time is over, drain with --keep-keys-until-idle")
	}
	var names []string
	for _, key := range k.GetKeys() {
		names = append(names, strconv.Quote(key))
	}
	if more := k.GetCount() - int64(len(names)); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	c.printWrapped(6, "    keys: %s", strings.Join(names, ", "))
}

func (c *client) planRun(ctx context.Context, req *limpetv1.PlanRunRequest) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.PlanRun(ctx, req)
		if err != nil {
			return err
		}
		if c.isForPrograms() {
			return c.printValue(messageToMap(res))
		}
		c.printLine("a new run of workflow %s (sticky %s):", res.GetWorkflow(), res.GetStrategy())
		if tasks := res.GetTasks(); len(tasks) > 0 && tasks[0].GetStickyKey() != "" {
			c.printLine("it would have the sticky key %q", tasks[0].GetStickyKey())
		}
		for _, t := range res.GetTasks() {
			c.printLine("")
			if p := t.GetPlacement(); p != nil {
				c.printWrapped(2, "task %s would run on %s: %s", t.GetName(), p.GetWorkerName(), p.GetSummary())
			} else if t.GetError() != "" {
				c.printWrapped(2, "task %s would not run: %s", t.GetName(), t.GetError())
			} else {
				c.printWrapped(2, "task %s would wait", t.GetName())
			}
			for _, r := range t.GetReasons() {
				c.showReason(r)
			}
			c.showWorkerVerdicts(t)
		}
		if res.GetLater() > 0 {
			c.printLine("\n%d more task(s) start after these", res.GetLater())
		}
		return nil
	})
}
