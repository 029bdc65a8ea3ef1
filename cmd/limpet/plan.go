package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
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

// mayBeInterrupted is the outcome of a call that finishes only if it ends before the deadline of the drain.
const mayBeInterrupted = "may be interrupted"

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
			count := n.GetCount()
			if n.GetCode() == "finishes" {
				count -= res.GetMayBeInterrupted()
			}
			if count != 0 {
				c.printLine("  %s: %d run(s)", strings.ReplaceAll(n.GetCode(), "_", " "), count)
			}
		}
		if res.GetMayBeInterrupted() > 0 {
			c.printLine("  %s: %d call(s)", mayBeInterrupted, res.GetMayBeInterrupted())
		}
		for _, keys := range res.GetKeys() {
			c.showPlannedKeys(keys, res.GetKeepsKeysUntilIdle())
		}
		if req.GetDeadlineMs() > 0 {
			c.printWrapped(4, "  at the deadline, unfinished work is taken from the worker, and its remaining keys leave without saving")
		}
		var rows [][]string
		for _, r := range res.GetRuns() {
			outcome := strings.ReplaceAll(r.GetOutcome(), "_", " ")
			if r.GetMayBeInterrupted() {
				outcome = mayBeInterrupted
			}
			rows = append(rows, []string{r.GetRunId(), r.GetWorkflow(), r.GetStrategy(), outcome, orDash(r.GetToWorkerName()), output.Key(r.GetStickyKey()), r.GetWhy()})
		}
		if len(rows) > 0 {
			c.printLine("")
			if err := c.printTable("RUN WORKFLOW STRATEGY OUTCOME NEW-WORKER *KEY REASON", rows); err != nil {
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
	keys, run := "sticky key(s) of the space", "run"
	if k.GetIsClass() {
		keys, run = "key(s) of the class", "call"
	}
	outcome := "leave the worker"
	if untilIdle {
		outcome = "stay until they have had no " + run + " for " + formatTimeLimit(k.GetIdleLimitSeconds())
	}
	c.printWrapped(4, "  %d %s %q, %d of them with unfinished %ss, would %s", k.GetCount(), keys, k.GetSpace(), k.GetBusy(), run, outcome)
	c.printWrapped(6, "    %s", k.GetWhy())
	if k.GetDeadlineComesFirst() {
		c.printWrapped(6, "    caution: the deadline is shorter than this idle time, so keys that are in use would leave without saving")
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

// showPlannedStart prints the first lines of the plan for a run.
func (c *client) showPlannedStart(res *limpetv1.PlanRunResponse) {
	var first *limpetv1.Explanation
	if tasks := res.GetTasks(); len(tasks) > 0 {
		first = tasks[0]
	}
	if first.GetMethod() != "" {
		c.printLine("a new call of the method %s on the key %s:", first.GetMethod(), output.Key(first.GetStickyKey()))
		return
	}
	c.printLine("a new run of workflow %s (sticky %s):", res.GetWorkflow(), res.GetStrategy())
	if first.GetStickyKey() != "" {
		c.printLine("it would have the sticky key %q", first.GetStickyKey())
	}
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
		c.showPlannedStart(res)
		for _, t := range res.GetTasks() {
			name := "task " + t.GetName()
			if t.GetMethod() != "" {
				name = "the call"
			}
			c.printLine("")
			if p := t.GetPlacement(); p != nil {
				c.printWrapped(2, "%s would run on %s: %s", name, p.GetWorkerName(), p.GetSummary())
			} else if t.GetError() != "" {
				c.printWrapped(2, "%s would not run: %s", name, t.GetError())
			} else {
				c.printWrapped(2, "%s would wait", name)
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
