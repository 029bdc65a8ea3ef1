package main

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/shell"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// runFilter contains the flags that select runs.
type runFilter struct {
	status, workflow, worker, metadata, parent, key, errorText, group string
	since, until                                                      timeFlag
	byEnd                                                             bool
	limit                                                             int32
	omittedFreeRuns                                                   int // counted by list
	withoutFreeRuns                                                   bool
}

// runFilterFlags returns the names of the flags with which [runFilter.bind] selects runs.
func runFilterFlags() []string {
	return []string{"status", "workflow", "worker", "label", "parent", "key", "since", "until", "error", "group"}
}

// bind adds the flags. If byEnd is set already, the command is only about failed runs and the times of their failures.
func (f *runFilter) bind(cmd *cobra.Command) {
	flags := cmd.Flags()
	if cmd.Annotations == nil {
		cmd.Annotations = map[string]string{}
	}
	cmd.Annotations["metadata"], cmd.Annotations["since_seconds"] = "--label", "--since"
	cmd.Annotations["sticky_key"], cmd.Annotations["until_ms"] = "--key", "--until"
	event := "failed"
	if !f.byEnd {
		event = "started"
		statuses := strings.Join(choice.Lower(choice.Names(runfilter.AllStatuses())), ", ")
		flags.StringVar(&f.status, "status", "", "select runs by status: "+statuses+", waiting, refused, or several")
		flags.BoolVar(&f.byEnd, "by-end", false, "apply --since and --until to the end of runs, not to their start")
	}
	flags.StringVar(&f.workflow, "workflow", "", "select runs of this workflow")
	flags.StringVar(&f.worker, "worker", "", "select runs pinned to this worker: name, ID or the start of an ID")
	flags.StringVar(&f.metadata, "label", "", "select runs with this `KEY=VALUE` in their metadata")
	flags.StringVar(&f.parent, "parent", "", "select child runs and cleanup runs of this `RUN`")
	flags.StringVar(&f.key, "key", "", "select runs with the sticky key `SPACE/KEY`; only lists include its free runs")
	flags.Var(&f.since, "since", "select runs that "+event+" since this time, such as 24h, saturday or 2026-12-26")
	flags.Var(&f.until, "until", "select runs that "+event+" up to this time; a day counts up to its end")
	flags.Lookup("since").DefValue, flags.Lookup("until").DefValue = "0", "0" // the help then shows no default
	flags.StringVar(&f.errorText, "error", "", "select runs with a failed task whose error contains this `TEXT`")
	flags.StringVar(&f.group, "group", "", "select the failed runs of this `GROUP`; see limpet run failures")
}

// request returns the conditions of the filter. A duration in --since counts back from the node's clock.
func (f *runFilter) request() *limpetv1.ListRunsRequest {
	req := &limpetv1.ListRunsRequest{
		Status: f.status, Workflow: f.workflow, Worker: f.worker, Metadata: f.metadata, Parent: f.parent, StickyKey: f.key, Limit: f.limit,
		SinceSeconds: int64(math.Ceil(f.since.ago.Seconds())), ByEnd: f.byEnd, Error: f.errorText, Group: f.group,
	}
	if !f.since.first.IsZero() {
		req.SinceMs = f.since.first.UnixMilli()
	}
	if !f.until.last.IsZero() {
		req.UntilMs = f.until.last.UnixMilli()
	} else if f.until.text != "" {
		req.UntilMs = max(1, time.Now().Add(-f.until.ago).UnixMilli())
	}
	return req
}

func newListRuns(c *client) *cobra.Command {
	f, onlyCount := &runFilter{limit: 50}, false
	l := list[*limpetv1.RunInfo]{
		short: "List calls and runs, newest first", limit: &f.limit,
		example: "  limpet run list --status failed --since 24h\n  limpet run list --since saturday --until saturday --error timeout\n  limpet run list --worker gpu-1 --watch",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.RunInfo, string, error) {
			runs, more, err := f.list(ctx, a)
			switch {
			case len(runs) == 0 && *f != (runFilter{limit: f.limit}):
				return nil, "no runs match the filter; to list all runs, use `limpet run list` without flags", err
			case more && !c.isForPrograms():
				return runs, f.totalNote(ctx, a, len(runs)), err
			case len(runs) > 1 && !c.noHeaders:
				return runs, fmt.Sprintf("%d runs in total", len(runs)), err
			}
			return runs, "", err
		},
		emptyText: "no runs found; to start one, use `limpet call CLASS/KEY METHOD` or `limpet run trigger WORKFLOW`", printRows: c.printRuns,
	}
	cmd := l.command(c)
	f.bind(cmd)
	cmd.Flags().BoolVar(&onlyCount, "count", false, "print only the number of matching runs")
	printList := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !onlyCount {
			return printList(cmd, args)
		}
		return c.printRunCount(cmd.Context(), f)
	}
	cmd.MarkFlagsMutuallyExclusive("count", "watch")
	return cmd
}

func (c *client) printRunCount(ctx context.Context, f *runFilter) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.CountRuns(ctx, f.request())
		if err != nil {
			return err
		}
		return c.printResult(map[string]any{"count": res.GetCount(), "more": res.GetMore()}, "%s%d", atLeast(res.GetMore()), res.GetCount())
	})
}

// totalNote returns the note below a list that has reached its limit. It contains the total, unless the node can't count.
func (f *runFilter) totalNote(ctx context.Context, a limpetv1.AdminClient, listed int) string {
	res, err := a.CountRuns(ctx, f.request())
	if err != nil || res.GetCount() <= int64(listed) {
		return moreNote(true, "runs")
	}
	return fmt.Sprintf("%s (%s%d in total)", moreNote(true, "runs"), atLeast(res.GetMore()), res.GetCount())
}

// list returns up to f.limit runs that match the filter, newest first, and whether there are more. It may need several
// calls, because a node searches a limited number of runs per call.
func (f *runFilter) list(ctx context.Context, a limpetv1.AdminClient) (out []*limpetv1.RunInfo, more bool, err error) {
	req := f.request()
	for {
		req.Limit = f.limit - int32(len(out))
		res, err := a.ListRuns(ctx, req)
		if err != nil {
			return nil, false, err
		}
		for _, r := range res.GetRuns() {
			if f.withoutFreeRuns && r.GetFreesKey() {
				f.omittedFreeRuns++
			} else {
				out = append(out, r)
			}
		}
		if len(out) >= int(f.limit) || res.GetNext() == "" || res.GetNext() == req.GetCursor() {
			return out, res.GetMore(), nil
		}
		req.Cursor = res.GetNext()
	}
}

const runHeader = "RUN WORKFLOW STATUS STICKY PINNED-TO DONE AGE WAITING-FOR +DURATION +WORKER-ID +PARENT-TASK +*KEY FAILED-TASK ERROR"

func (c *client) runRow(r *limpetv1.RunInfo) []string {
	took := "-"
	if r.GetFinishedMs() > 0 && r.GetStartedMs() > 0 {
		took = formatSeconds(float64(r.GetFinishedMs()-r.GetStartedMs()) / 1000)
	}
	done := r.GetTasks() - r.GetOpen()
	if r.GetStatus() == state.Failed.String() || r.GetStatus() == state.Cancelled.String() {
		done = r.GetCompleted()
	}
	return []string{
		r.GetId(), r.GetWorkflow(), c.statusOf(r), r.GetSticky(), orDash(r.GetPinnedName()),
		fmt.Sprintf("%d/%d", done, r.GetTasks()), formatAge(r.GetCreatedMs()), output.WaitsFor(r), took, orDash(r.GetPinnedTo()), orDash(r.GetParentTaskRun()),
		output.Key(r.GetStickyKey()), orDash(r.GetFailedTask()), c.errorOf(r),
	}
}

func newListFailures(c *client) *cobra.Command {
	f := &runFilter{limit: 50, byEnd: true}
	var cmd *cobra.Command
	l := list[*limpetv1.FailureGroup]{
		short: "Group failed runs by workflow, task and error", limit: &f.limit,
		long: `Group failed runs by workflow, task and error, the largest group first. Errors that differ only in numbers and IDs
are in the same group. --since and --until apply to the time at which a run failed.

Calls that a method has refused with an AppError are counted by their codes, below the table. In the formats for programs,
the groups include them.`,
		example: "  limpet run failures --since saturday\n  limpet run failures --workflow billing --error timeout",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.FailureGroup, string, error) {
			req := f.request()
			req.WithoutRefused = !c.isForPrograms()
			res, err := a.ListFailures(ctx, req)
			return res.GetGroups(), failuresNote(cmd, res) + refusalsNote(res), err
		},
		header: "GROUP RUNS WORKFLOW TASK FIRST LAST EXAMPLE *KEY ERROR +EXAMPLE-ERROR",
		row: func(g *limpetv1.FailureGroup) []string {
			return []string{
				g.GetId(), fmt.Sprint(g.GetCount()), orDash(g.GetWorkflow()), orDash(g.GetTask()), formatLocalTime(g.GetFirstMs()), formatLocalTime(g.GetLastMs()),
				g.GetExampleRun(), output.Key(g.GetExampleKey()), orDash(g.GetPattern()), orDash(g.GetExampleError()),
			}
		},
	}
	cmd = l.command(c)
	cmd.Use = "failures"
	f.bind(cmd)
	return cmd
}

// formatLocalTime formats a time in Unix milliseconds as one word, which --since and --until accept.
func formatLocalTime(ms int64) string { return time.UnixMilli(ms).Format("2006-01-02T15:04") }

// failuresNote returns the total, and the command that retries the runs of the first group that cmd has selected.
func failuresNote(cmd *cobra.Command, res *limpetv1.ListFailuresResponse) string {
	if len(res.GetGroups()) == 0 {
		return "no failed runs found"
	}
	note := fmt.Sprintf("%s%d failed run(s) in %d group(s)", atLeast(res.GetMore()), res.GetTotalRuns(), res.GetTotalGroups())
	if int64(len(res.GetGroups())) < res.GetTotalGroups() {
		note += "; to list all groups, raise --limit"
	}
	words := []string{"limpet run retry --group", res.GetGroups()[0].GetId()}
	for _, name := range runFilterFlags() {
		if name != "group" && cmd.Flags().Changed(name) {
			words = append(words, shell.Fill("--"+name+"={}", func(string) string { return cmd.Flags().Lookup(name).Value.String() }))
		}
	}
	if cmd.Flags().Changed("since") || cmd.Flags().Changed("until") {
		words = append(words, "--by-end")
	}
	return note + "; to continue the first group, use `" + output.OnOneLine(strings.Join(words, " ")) + "`"
}

// refusalsNote returns the end of the note below the table. It is empty if no call was refused.
func refusalsNote(res *limpetv1.ListFailuresResponse) string {
	if res.GetTotalRefused() == 0 {
		return ""
	}
	return fmt.Sprintf("; %d refused call(s) are not listed (%s); see `limpet run list --status refused`",
		res.GetTotalRefused(), describeRefusals(res.GetRefusals(), res.GetTotalRefused()))
}

// atLeast returns the words that stand before a number if it is only a lower bound.
func atLeast(isLowerBound bool) string {
	if isLowerBound {
		return "at least "
	}
	return ""
}
