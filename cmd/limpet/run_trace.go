package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// errWatchDone ends a command with --watch, because its output will not change any more.
var errWatchDone = errors.New("it has ended")

func newTraceRun(c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "trace RUN", Short: "Show a timeline of the tasks of a run", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"id": "RUN"},
		Long:        "Show a timeline of the tasks of a run: when each task waited (.) and ran (#), and on which worker.\nEach attempt of a task has its own row.\nWith --watch, the command ends when the run ends.",
		RunE: func(cmd *cobra.Command, args []string) error {
			err := c.traceRun(cmd.Context(), args[0])
			if errors.Is(err, errWatchDone) && !cmd.Flags().Changed("watch") {
				return nil
			}
			return err
		},
	}
	return c.addWatchFlag(cmd)
}

func (c *client) traceRun(ctx context.Context, id string) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.GetRun(ctx, &limpetv1.GetRunRequest{Id: id, Events: true})
		if err != nil {
			return err
		}
		if err := c.showTrace(res, time.Now().UnixMilli()); err != nil {
			return err
		}
		if res.GetRun().GetFinishedMs() > 0 {
			return errWatchDone
		}
		return nil
	})
}

func (c *client) showTrace(res *limpetv1.GetRunResponse, now int64) error {
	if c.isForPrograms() {
		return c.printValue(messageToMap(res))
	}
	r := res.GetRun()
	end := now
	if r.GetFinishedMs() > 0 {
		end = r.GetFinishedMs()
	}
	where := ""
	if p := res.GetPin(); p != nil {
		where = "   pinned " + p.GetStrategy() + " to " + orDash(p.GetWorkerName())
	}
	c.printLine("run %s   workflow %s   %s   %s%s\n", r.GetId(), r.GetWorkflow(), c.statusOf(r), formatShortDuration(end-r.GetCreatedMs()), where)
	width := 30
	if c.output == output.Wide {
		width = 100
	}
	var rows [][]string
	var notes []string
	add := func(name string, a *traceAttempt) {
		waited, took := "-", "-"
		if a.queued > 0 {
			waited = formatShortDuration(a.started - a.queued)
		}
		if a.ran {
			took = formatShortDuration(a.ended - a.started)
		}
		rows = append(rows, []string{
			name, attemptNumber(a.number), a.status, orDash(a.worker), waited, took, output.Timeline(width, r.GetCreatedMs(), end, a.queued, a.started, a.ended),
		})
	}
	for _, t := range res.GetTasks() {
		for _, a := range earlierAttempts(t) {
			add(t.GetName(), a)
			if a.status == (taskevent.Event{Kind: taskevent.Reassigned}).Name() {
				notes = append(notes, fmt.Sprintf("attempt %s of task %s: %s", attemptNumber(a.number), t.GetName(), a.reason))
			}
		}
		add(t.GetName(), currentAttempt(t, end))
	}
	if err := c.printTable("TASK ATTEMPT STATUS WORKER WAITED DURATION TIMELINE", rows); err != nil {
		return err
	}
	for i, note := range notes {
		if i == 0 {
			c.printLine("")
		}
		c.printLine("%s", note)
	}
	return nil
}

// traceAttempt is an attempt of a task in a timeline. All times are Unix times in milliseconds.
type traceAttempt struct {
	number         int32
	status, worker string
	reason         string // why the attempt ended
	queued         int64  // 0 if the attempt was not queued
	started, ended int64  // equal if the attempt has not run
	ran, hasEnded  bool
}

// currentAttempt returns the last attempt of a task. The parameter end is the end of the timeline.
func currentAttempt(t *limpetv1.TaskRunInfo, end int64) *traceAttempt {
	a := &traceAttempt{
		number: t.GetAttempt(), status: t.GetStatus(), worker: t.GetWorkerName(), queued: t.GetQueuedMs(), started: t.GetStartedMs(), ended: cmp.Or(t.GetFinishedMs(), end), ran: t.GetStartedMs() > 0,
	}
	if !a.ran { // the task is waiting, or has ended without running
		a.started = a.ended
	}
	return a
}

// earlierAttempts returns the attempts of a task before the last one, according to its events.
func earlierAttempts(t *limpetv1.TaskRunInfo) []*traceAttempt {
	var out []*traceAttempt
	for _, e := range t.GetEvents() {
		if e.GetAttempt() >= t.GetAttempt() {
			break
		}
		if len(out) == 0 || out[len(out)-1].number != e.GetAttempt() {
			out = append(out, &traceAttempt{number: e.GetAttempt()})
		}
		a := out[len(out)-1]
		if a.hasEnded && e.GetCode() == (taskevent.Event{Kind: taskevent.Replayed}).Name() {
			continue // the replay can come days after the end
		}
		a.ended, a.status = e.GetAtMs(), e.GetCode()
		a.hasEnded = e.GetCause() != "" || slices.Contains([]string{"COMPLETED", "FAILED", "CANCELLED", "SKIPPED"}, e.GetCode())
		if e.GetWorker() != "" {
			a.worker = cmp.Or(e.GetWorkerName(), e.GetWorker())
		}
		switch e.GetCode() {
		case taskevent.Event{Kind: taskevent.Queued}.Name():
			a.queued = e.GetAtMs()
		case taskevent.Event{Kind: taskevent.Started}.Name():
			a.started, a.ran = e.GetAtMs(), true
		}
		if e.GetCause() != "" {
			a.reason = cmp.Or(e.GetError(), e.GetText())
		}
	}
	for _, a := range out {
		if !a.ran {
			a.started = a.ended
		}
	}
	return out
}

func formatShortDuration(ms int64) string {
	if ms < int64(time.Second/time.Millisecond) {
		return fmt.Sprintf("%dms", max(0, ms))
	}
	return formatSeconds(float64(ms) / float64(time.Second/time.Millisecond))
}
