package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/shell"
)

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
