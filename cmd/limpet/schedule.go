package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
	"github.com/limpet-dev/limpet/internal/text/input"
)

func newSchedule(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "schedule", Short: "Manage schedules, which start runs at set times"}
	req := &limpetv1.CreateScheduleRequest{}
	var at string
	create := &cobra.Command{
		Use: "create WORKFLOW", Short: "Create a schedule: a cron, or a single run at a set time", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"workflow": "WORKFLOW", "name": "--name", "cron": "--cron", "at_ms": "--at", "input": "--input", "metadata": "--metadata", "priority": "--priority"},
		Long: `Create a schedule: a cron, or a single run at a set time.

A cron expression has five fields (minute, hour, day, month, day of the week), or six with seconds first. Times are in UTC. For
another time zone, put for example TZ=Europe/Berlin before the fields.

If the cluster was down at one or more scheduled times, it starts one run when it is back. To start no run instead, set
--metadata '{"limpet.missed": "skip"}'. To start one run for each missed time, set "all".`,
		Example: `  limpet schedule create report --cron '0 9 * * MON-FRI' --name mornings
  limpet schedule create report --at 2030-01-02T03:04:05Z`,
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Workflow = args[0]
			return c.createSchedule(cmd.Context(), req, at)
		},
	}
	f := create.Flags()
	f.StringVar(&req.Cron, "cron", "", "cron expression, for example '0 9 * * MON-FRI'")
	f.StringVar(&req.Name, "name", "", "name of the cron")
	f.StringVar(&at, "at", "", "start time of a single run, for example '2030-01-02 03:04' in your time zone, or 90m from now")
	f.StringVar(&req.Input, "input", "", "input of the runs, as a JSON object")
	f.StringVar(&req.Metadata, "metadata", "", "metadata of the runs, as a JSON object")
	f.Int32Var(&req.Priority, "priority", 0, "priority of the runs: 1 low, 2 medium, 3 high; 0 uses the priority of the workflow")
	turn := func(use, short string, on bool) *cobra.Command {
		return &cobra.Command{
			Use: use + " SCHEDULE", Short: short, Args: cobra.ExactArgs(1), Annotations: map[string]string{"schedule": "SCHEDULE"},
			RunE: func(cmd *cobra.Command, args []string) error {
				return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
					res, err := a.SetSchedule(ctx, &limpetv1.SetScheduleRequest{Schedule: args[0], Enabled: &on})
					if err != nil {
						return err
					}
					x := res.GetSchedule()
					return c.printResult(messageToMap(x), "cron %s of workflow %s is %s", x.GetId(), x.GetWorkflow(), activeOrPaused(x.GetEnabled()))
				})
			},
		}
	}
	cmd.AddCommand(create, newListSchedules(c), turn("pause", "Pause a cron; runs that it misses are not started later", false), turn("resume", "Resume a paused cron", true),
		c.requireConfirmation(&cobra.Command{
			Use: "delete SCHEDULE", Short: "Delete a schedule; runs that it started continue", Args: cobra.ExactArgs(1), Annotations: map[string]string{"schedule": "SCHEDULE"},
			RunE: func(cmd *cobra.Command, args []string) error {
				return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
					res, err := a.DeleteSchedule(ctx, &limpetv1.DeleteScheduleRequest{Schedule: args[0]})
					if err != nil {
						return err
					}
					return c.printResult(messageToMap(res.GetSchedule()), "deleted schedule %s of workflow %s", res.GetSchedule().GetId(), res.GetSchedule().GetWorkflow())
				})
			},
		}, "delete schedule %s"))
	return cmd
}

func activeOrPaused(on bool) string {
	if on {
		return "active"
	}
	return "paused"
}

func (c *client) createSchedule(ctx context.Context, req *limpetv1.CreateScheduleRequest, at string) error {
	if (req.GetCron() == "") == (at == "") {
		return &exitError{code: exitUsage, err: errors.New("use exactly one of --cron and --at")}
	}
	if at != "" {
		when, ok := parseLocalTime(at, time.Now())
		if !ok {
			err := input.Invalid("--at", at, "must be a date and a time, or a duration from now", "for example 2030-01-02T03:04:05Z or 90m")
			return &exitError{code: exitUsage, err: err}
		}
		req.AtMs = when.UnixMilli()
	}
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.CreateSchedule(ctx, req)
		if err != nil {
			return err
		}
		return c.printResult(messageToMap(res.GetSchedule()), "created schedule %s for workflow %s: %s", res.GetSchedule().GetId(), res.GetSchedule().GetWorkflow(), describeFirstRun(res.GetSchedule(), req.GetAtMs(), time.Now()))
	})
}

// formatSchedule returns the cron expression of a schedule, or "once".
func formatSchedule(x *limpetv1.ScheduleInfo) string {
	if x.GetCron() != "" {
		return x.GetCron()
	}
	return "once"
}

// timeWithZone is the layout of times in the time zone of the user.
const timeWithZone = "2006-01-02 15:04:05 -07:00"

// describeFirstRun describes when a new schedule starts its next run, in the time zone of the user.
func describeFirstRun(x *limpetv1.ScheduleInfo, atMs int64, now time.Time) string {
	if x.GetCron() == "" {
		at := time.UnixMilli(atMs)
		if !at.After(now) {
			return "once, now, because " + at.Format(timeWithZone) + " is in the past"
		}
		return "once, at " + at.Format(timeWithZone)
	}
	e, err := cronexpr.Parse(x.GetCron())
	if err != nil {
		return x.GetCron() // the node may support expressions that this version does not
	}
	return x.GetCron() + ", next at " + e.Next(now).Local().Format(timeWithZone)
}

// scheduleNote returns why the next run of a schedule can't start, or else why its latest time has started no run.
func scheduleNote(x *limpetv1.ScheduleInfo) string {
	switch {
	case x.GetProblem() != "":
		return "can't start runs: " + x.GetProblem()
	case x.GetLastResult() != "" && x.GetLastResult() != cause.Started.String():
		return "its last time " + say.ScheduleStart(cause.ParseStart(x.GetLastResult()))
	}
	return ""
}

func newListSchedules(c *client) *cobra.Command {
	req := &limpetv1.ListSchedulesRequest{Limit: 50}
	l := list[*limpetv1.ScheduleInfo]{
		short: "List schedules, newest first", limit: &req.Limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.ScheduleInfo, string, error) {
			res, err := a.ListSchedules(ctx, req)
			return res.GetSchedules(), limitNote(len(res.GetSchedules()), req.GetLimit()), err
		},
		emptyText: "no schedules found; to create one, use `limpet schedule create`, or declare a cron in a workflow",
		header:    "ID WORKFLOW SCHEDULE NAME NEXT-RUN LAST-RUN +MISSED NOTE",
		row: func(x *limpetv1.ScheduleInfo) []string {
			next := utcTime(x.GetNextMs())
			if !x.GetEnabled() {
				next = "paused"
			}
			return []string{x.GetId(), x.GetWorkflow(), formatSchedule(x), orDash(x.GetName()), next, orDash(x.GetRun()), fmt.Sprint(x.GetMissed()), orDash(scheduleNote(x))}
		},
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Kind, "kind", "", "list only schedules of this `kind`: cron or once")
	cmd.Flags().StringVar(&req.Workflow, "workflow", "", "list only schedules of this workflow")
	return cmd
}
