package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// checkRunAndTask checks the arguments of a command that accepts a RUN and an optional TASK.
func checkRunAndTask(cmd *cobra.Command, args []string) error {
	switch len(args) {
	case 0:
		return cobra.ExactArgs(1)(cmd, args)
	case 1, 2:
		return nil
	}
	return fmt.Errorf("unexpected argument %q", args[2])
}

func newListSteps(c *client) *cobra.Command {
	req, limit := &limpetv1.ListStepsRequest{}, int32(1000)
	l := list[*limpetv1.StepInfo]{
		limit: &limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) (steps []*limpetv1.StepInfo, note string, err error) {
			for req.Cursor = ""; len(steps) < int(limit); req.Cursor = note {
				req.Limit = limit - int32(len(steps))
				res, err := a.ListSteps(ctx, req)
				if err != nil {
					return nil, "", err
				}
				steps, note = append(steps, res.GetSteps()...), res.GetNext()
				if note == "" || note == req.GetCursor() { // the same cursor again would return the same steps
					break
				}
			}
			return steps, moreNote(note != "", "steps"), nil
		},
		emptyText: "the run has taken no durable steps", header: "TASK STEP STATUS ACTION DURATION DETAILS +BRANCH +RUN", row: stepRow,
	}
	cmd := c.addWatchFlag(&cobra.Command{
		Use: "steps RUN [TASK]", Short: "List the steps of durable tasks, what they wait for, and their results", Args: checkRunAndTask,
		Long: `List the steps of a run's durable tasks. A step is a wait, a child run, or a value that the task remembers.

REPLACED steps belong to an earlier branch: the task ran again from an earlier step, and does not receive their results any more.`,
		Annotations: map[string]string{"id": "RUN", "task": "TASK"},
		Example:     "  limpet run steps 01978f\n  limpet run steps 01978f -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			if req.Id = args[0]; len(args) > 1 {
				req.Task = args[1]
			}
			return l.print(cmd.Context(), c)
		},
	})
	cmd.Flags().Int32Var(&limit, "limit", limit, "maximum number of results")
	return cmd
}

func stepRow(x *limpetv1.StepInfo) []string {
	status, ended := x.GetStatus(), time.Now()
	if x.GetReplaced() {
		status = "REPLACED"
	}
	if x.GetEndedMs() != 0 {
		ended = time.UnixMilli(x.GetEndedMs())
	}
	text := x.GetText()
	if x.GetLabel() != "" {
		text = x.GetLabel() + ": " + text
	}
	return []string{
		x.GetTask(), strconv.FormatInt(x.GetNumber(), 10), status, text, formatSeconds(ended.Sub(time.UnixMilli(x.GetStartedMs())).Seconds()),
		orDash(stepDetails(x)), strconv.FormatInt(x.GetBranch(), 10), orDash(x.GetChildRun()),
	}
}

// stepDetails returns the result of a step, or when an open one will end.
func stepDetails(x *limpetv1.StepInfo) string {
	switch {
	case x.GetError() != "":
		return failureMessage(x.GetError())
	case x.GetStatus() == "WITHDRAWN":
		return "failed, and is taken again"
	case x.GetStatus() != "OPEN":
		return x.GetResult()
	case x.GetChildRun() != "":
		return "waits for run " + x.GetChildRun()
	case x.GetSleepsUntilMs() != 0:
		return "sleep ends in " + formatSeconds(max(0, time.Until(time.UnixMilli(x.GetSleepsUntilMs())).Seconds()))
	}
	return ""
}

func newRestoreRun(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "restore RUN [TASK]", Short: "Queue the evicted tasks of a run before their waits end", Args: checkRunAndTask,
		Long: `Queue the evicted tasks of a run before their waits end.

A durable task that waits for long is evicted: it leaves its worker, and returns when its wait ends. A restored task runs again, receives the results of its earlier steps, and continues to wait on a worker.`,
		Annotations: map[string]string{"id": "RUN", "task": "TASK"},
		Example:     "  limpet run restore 01978f",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &limpetv1.RestoreRunRequest{Id: args[0]}
			if len(args) > 1 {
				req.Task = args[1]
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.RestoreRun(ctx, req)
				if err != nil {
					return err
				}
				if len(res.GetTaskRuns()) == 0 && !c.isForPrograms() {
					return c.printResult(nil, "nothing to restore: no task of the run is evicted")
				}
				return c.printResult(map[string]any{"restored": res.GetTaskRuns()}, "queued %d task run(s)", len(res.GetTaskRuns()))
			})
		},
	}
}

// checkFromStep returns an error if the flags of `limpet run replay` don't fit together.
func checkFromStep(cmd *cobra.Command, hasRun bool, step int64) error {
	switch {
	case !cmd.Flags().Changed("from-step") && !cmd.Flags().Changed("task"):
		return nil
	case !cmd.Flags().Changed("from-step"):
		return &exitError{code: exitUsage, err: errors.New("--task can only be used with --from-step")}
	case !hasRun:
		return &exitError{code: exitUsage, err: errors.New("--from-step can only be used with a RUN, and not with a filter")}
	case step < 1:
		return &exitError{code: exitUsage, err: errors.New("--from-step must be the number of a step, which is 1 or higher; see `limpet run steps`")}
	}
	return nil
}
