package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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
		emptyText: "the run has stored no steps", header: "TASK STEP STATUS ACTION DURATION DETAILS +BRANCH +RUN", row: stepRow,
	}
	cmd := c.addWatchFlag(&cobra.Command{
		Use: "steps RUN [TASK]", Short: "List the steps of a call or of durable tasks, with their times and results", Args: checkRunAndTask,
		Long: `List the steps of a call, or of a run's durable tasks.

A step of a call is a function that its method has run with limpet.step. An ordinary step appears when it has returned. A step that runs at most once appears as RUNNING when it begins, and becomes INTERRUPTED if its attempt ends without an outcome. The JSON has the step_id.

A step can also have errors, each in a line of its own. RAISED means that its function has raised the error, and that the method has gone on. CANCELLED means that the method has cancelled it, and CALL_FAILED that a call of another key has failed, before the method went on. UNSTORABLE means that its function has returned a result that can't be stored. A step is unused if its call has completed without asking for it.

A step of a durable task is a wait, a child run, or a value that the task remembers.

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
	status, text := x.GetStatus(), stepText(x)
	if x.GetReplaced() {
		status = "REPLACED"
	}
	if x.GetLabel() != "" {
		text = x.GetLabel() + ": " + text
	}
	if x.GetIsFromEarlierAttempt() {
		text += " (from " + stepAttempt(x) + ")"
	}
	return []string{
		x.GetTask(), strconv.FormatInt(x.GetNumber(), 10), status, text, stepDuration(x),
		orDash(stepDetails(x)), strconv.FormatInt(x.GetBranch(), 10), orDash(x.GetChildRun()),
	}
}

func stepText(x *limpetv1.StepInfo) string {
	if x.GetIsUnused() {
		return x.GetText() + " (unused)"
	}
	return x.GetText()
}

// showMethodSteps prints the last steps of a call for `limpet run get`, if it has any.
func (c *client) showMethodSteps(res *limpetv1.GetRunResponse) error {
	steps := res.GetSteps()
	if len(steps) == 0 {
		return nil
	}
	var rows [][]string
	for _, x := range steps {
		ranIn := "this attempt"
		if x.GetIsFromEarlierAttempt() {
			ranIn = stepAttempt(x)
		}
		started := time.UnixMilli(x.GetStartedMs()).UTC().Format("15:04:05.000")
		rows = append(rows, []string{stepText(x), x.GetStatus(), ranIn, started, stepDuration(x), orDash(stepDetails(x))})
	}
	c.printLine("")
	if err := c.printTable("STEP STATUS FROM STARTED DURATION DETAILS", rows); err != nil {
		return err
	}
	if hidden := steps[0].GetNumber() - 1; hidden > 0 {
		c.printLine("to see the %d earlier step(s) too, use `%s`", hidden, commandWithValue("limpet run steps {}", res.GetRun().GetId()))
	}
	return nil
}

// failsInLaterAttempts reports whether all later attempts get an error from the step of a method.
func failsInLaterAttempts(x *limpetv1.StepInfo) bool {
	return x.GetStatus() == "INTERRUPTED" || x.GetStatus() == "FAILED" || x.GetStatus() == "UNSTORABLE" || x.GetLabel() == limpetv1.KeptErrorLabel
}

// stepAttempt names the attempt that has run the step of a method.
func stepAttempt(x *limpetv1.StepInfo) string {
	if x.GetAttempt() == 0 {
		return "an earlier run"
	}
	return fmt.Sprint("attempt ", x.GetAttempt())
}

// stepDuration returns how long a step has taken, or has been open.
func stepDuration(x *limpetv1.StepInfo) string {
	if slices.Contains([]string{"INTERRUPTED", "CANCELLED", "CALL_FAILED"}, x.GetStatus()) {
		return "-"
	}
	millis := cmp.Or(x.GetEndedMs(), time.Now().UnixMilli()) - x.GetStartedMs()
	if x.GetKind() == "STEP" && millis < time.Minute.Milliseconds() {
		return formatExactMillis(float64(max(0, millis)))
	}
	return formatSeconds((time.Duration(millis) * time.Millisecond).Seconds())
}

// stepDetails returns the result of a step, or when an open one will end.
func stepDetails(x *limpetv1.StepInfo) string {
	switch {
	case x.GetError() != "":
		return failureMessage(x.GetError())
	case x.GetStatus() == "WITHDRAWN":
		return "failed, and is taken again"
	case x.GetStatus() == "INTERRUPTED":
		return "its outcome is unknown, and it doesn't run again; its ID is " + cmp.Or(x.GetStepId(), "no longer known")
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
