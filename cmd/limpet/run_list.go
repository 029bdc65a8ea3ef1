package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/choice"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// runFilter contains the flags that select runs.
type runFilter struct {
	status, workflow, worker, metadata, parent, key string
	since                                           time.Duration
	limit                                           int32
	withoutFreeRuns                                 bool
}

// runFilterFlags returns the names of the flags that [runFilter.bind] defines.
func runFilterFlags() []string {
	return []string{"status", "workflow", "worker", "label", "parent", "key", "since"}
}

func (f *runFilter) bind(cmd *cobra.Command) {
	flags := cmd.Flags()
	if cmd.Annotations == nil {
		cmd.Annotations = map[string]string{}
	}
	cmd.Annotations["metadata"], cmd.Annotations["since_seconds"] = "--label", "--since"
	cmd.Annotations["sticky_key"] = "--key"
	statuses := strings.Join(choice.Lower(choice.Names(runfilter.AllStatuses())), ", ")
	flags.StringVar(&f.status, "status", "", "select runs by status: "+statuses+", waiting, or several")
	flags.StringVar(&f.workflow, "workflow", "", "select runs of this workflow")
	flags.StringVar(&f.worker, "worker", "", "select runs pinned to this worker: name, ID or the start of an ID")
	flags.StringVar(&f.metadata, "label", "", "select runs with this `KEY=VALUE` in their metadata")
	flags.StringVar(&f.parent, "parent", "", "select child runs and cleanup runs of this `RUN`")
	flags.StringVar(&f.key, "key", "", "select runs with the sticky key `SPACE/KEY`; only lists include its free runs")
	flags.DurationVar(&f.since, "since", 0, "select runs that were started within this time, for example 24h")
}

func newListRuns(c *client) *cobra.Command {
	f := &runFilter{limit: 50}
	l := list[*limpetv1.RunInfo]{
		short: "List runs, newest first", limit: &f.limit,
		example: "  limpet run list --status failed --since 24h\n  limpet run list --worker gpu-1 --watch",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.RunInfo, string, error) {
			runs, more, err := f.list(ctx, a)
			if len(runs) == 0 && *f != (runFilter{limit: f.limit}) {
				return nil, "no runs match the filter; to list all runs, use `limpet run list` without flags", err
			}
			return runs, moreNote(more, "runs"), err
		},
		emptyText: "no runs found; to start one, use `limpet run trigger WORKFLOW`", header: runHeader, row: runRow,
	}
	cmd := l.command(c)
	f.bind(cmd)
	return cmd
}

// list returns up to f.limit runs that match the filter, newest first, and whether there are more. It may need several
// calls, because a node searches a limited number of runs per call.
func (f *runFilter) list(ctx context.Context, a limpetv1.AdminClient) (out []*limpetv1.RunInfo, more bool, err error) {
	req := &limpetv1.ListRunsRequest{Status: f.status, Workflow: f.workflow, Worker: f.worker, Metadata: f.metadata, Parent: f.parent, StickyKey: f.key, SinceSeconds: int64(math.Ceil(f.since.Seconds()))}
	for {
		req.Limit = f.limit - int32(len(out))
		res, err := a.ListRuns(ctx, req)
		if err != nil {
			return nil, false, err
		}
		// An older node ignores the key. A command that changes runs must not take its answer for the runs of the key.
		if f.key != "" && slices.ContainsFunc(res.GetRuns(), func(r *limpetv1.RunInfo) bool { return r.GetStickyKey() == "" }) {
			return nil, false, errors.New("the node can't select runs by --key, because its version has no sticky keys; upgrade it")
		}
		out = append(out, slices.DeleteFunc(res.GetRuns(), func(r *limpetv1.RunInfo) bool { return f.withoutFreeRuns && r.GetFreesKey() })...)
		if len(out) >= int(f.limit) || res.GetNext() == "" || res.GetNext() == req.GetCursor() {
			return out, res.GetMore(), nil
		}
		req.Cursor = res.GetNext()
	}
}

const runHeader = "RUN WORKFLOW STATUS STICKY PINNED-TO DONE AGE WAITING-FOR +DURATION +WORKER-ID +PARENT-TASK +KEY"

func runRow(r *limpetv1.RunInfo) []string {
	took := "-"
	if r.GetFinishedMs() > 0 && r.GetStartedMs() > 0 {
		took = formatSeconds(float64(r.GetFinishedMs()-r.GetStartedMs()) / 1000)
	}
	return []string{
		r.GetId(), r.GetWorkflow(), r.GetStatus(), r.GetSticky(), orDash(r.GetPinnedName()),
		fmt.Sprintf("%d/%d", r.GetTasks()-r.GetOpen(), r.GetTasks()), formatAge(r.GetCreatedMs()), orDash(r.GetWaitsFor()), took, orDash(r.GetPinnedTo()), orDash(r.GetParentTaskRun()),
		output.Key(r.GetStickyKey()),
	}
}
