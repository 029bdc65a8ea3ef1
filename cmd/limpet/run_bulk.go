package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// runSelection contains the flags of a command that changes all runs that match a filter.
type runSelection struct {
	runFilter

	yes bool
}

// bulkAnnotation marks the commands that change all runs that match a filter.
const bulkAnnotation = "bulk action"

// bind adds the flags of the filter. The command accepts either a filter or the ID of a run.
func (b *runSelection) bind(cmd *cobra.Command) {
	b.runFilter.bind(cmd)
	cmd.Annotations[bulkAnnotation] = "yes"
	cmd.Flags().Int32Var(&b.limit, "limit", 0, "maximum number of runs that a filter selects (default: all)")
	cmd.Flags().BoolVarP(&b.yes, "yes", "y", false, "do not ask for confirmation; scripts that use a filter need this flag")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("limit") {
			b.limit = math.MaxInt32
		}
		switch {
		case !b.hasFilter(cmd):
			return cobra.ExactArgs(1)(cmd, args)
		case len(args) > 0:
			return &exitError{code: exitUsage, err: fmt.Errorf("RUN is %q, and there is also a filter: use only one of them", args[0])}
		}
		return nil
	}
}

func (b *runSelection) hasFilter(cmd *cobra.Command) bool {
	return slices.ContainsFunc(runFilterFlags(), cmd.Flags().Changed)
}

// cancellableStatuses returns the statuses by which a filter can select runs to cancel.
func cancellableStatuses() []string { return []string{"queued", "running"} }

// selectUnfinishedRuns returns up to b.limit unfinished runs that match the filter, and whether there are more. It requests
// all statuses in one call: with one call for each status, a run that changes its status in between would be returned twice.
func (b *runSelection) selectUnfinishedRuns(ctx context.Context, a limpetv1.AdminClient) (runs []*limpetv1.RunInfo, more bool, err error) {
	f := b.runFilter
	f.withoutFreeRuns, f.omittedFreeRuns = true, 0 // the keys would leave their workers unsaved
	if f.status == "" {
		f.status = strings.Join(cancellableStatuses(), ",")
	}
	runs, more, err = f.list(ctx, a)
	b.omittedFreeRuns = f.omittedFreeRuns
	return runs, more, err
}

// cancelRuns cancels all runs that match a filter. If children is true, it also cancels the runs that they have started.
func (c *client) cancelRuns(ctx context.Context, b *runSelection, children bool) error {
	if err := checkLimit(b.limit); err != nil {
		return err
	}
	for status := range strings.SplitSeq(b.status, ",") {
		if status != "" && !slices.Contains(cancellableStatuses(), strings.ToLower(strings.TrimSpace(status))) {
			return &exitError{code: exitUsage, err: fmt.Errorf("--status is %q: must be %s", status, choice.Or(cancellableStatuses()))}
		}
	}
	var runs []*limpetv1.RunInfo
	var more bool
	err := c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) (err error) {
		runs, more, err = b.selectUnfinishedRuns(ctx, a)
		return err
	})
	if err != nil {
		return err
	}
	if b.omittedFreeRuns > 0 {
		c.warn(fmt.Sprintf("%d free run(s) are not cancelled, because they save the state of sticky keys", b.omittedFreeRuns))
	}
	var workflows []*limpetv1.WorkflowRuns
	for _, r := range runs {
		workflows = addWorkflowRuns(workflows, r.GetWorkflow(), 1)
	}
	if len(runs) > 0 {
		if err := c.confirm(b.yes, fmt.Sprintf("cancel %d run(s) (%s)", len(runs), countByWorkflow(workflows))); err != nil {
			return err
		}
	}
	did, failed, first := []string{}, 0, error(nil)
	err = c.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error {
		const atOnce = 16
		var mu sync.Mutex
		var all sync.WaitGroup
		room := make(chan struct{}, atOnce)
		for _, r := range runs {
			room <- struct{}{}
			all.Go(func() {
				_, err := a.CancelRun(ctx, &limpetv1.CancelRunRequest{Id: r.GetId(), Children: children})
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					did = append(did, r.GetId())
				} else if failed++; first == nil {
					first = fmt.Errorf("run %s: %w", r.GetId(), err)
				}
				<-room
			})
		}
		all.Wait()
		return ctx.Err()
	})
	slices.Sort(did)
	if said := c.printResult(map[string]any{"cancelled": did, "failed": failed}, "cancelled %d run(s)", len(did)); said != nil || err != nil {
		return errors.Join(said, err)
	}
	if failed > 0 {
		return fmt.Errorf("could not cancel %d run(s): %w", failed, first)
	}
	if more {
		return c.printNote("... the filter selects more runs; to cancel them too, repeat the command or raise --limit")
	}
	return nil
}

// countByWorkflow lists the workflows with the most runs, each with its number of runs. Users see the list when they
// are asked to confirm.
func countByWorkflow(workflows []*limpetv1.WorkflowRuns) string {
	const most = 5
	sorted := slices.SortedStableFunc(slices.Values(workflows), func(a, b *limpetv1.WorkflowRuns) int { return cmp.Compare(b.GetRuns(), a.GetRuns()) })
	var out []string
	for _, w := range sorted[:min(most, len(sorted))] {
		out = append(out, fmt.Sprintf("%s: %d", input.Line(w.GetWorkflow()), w.GetRuns()))
	}
	if len(sorted) > most {
		out = append(out, fmt.Sprintf("and %d more workflows", len(sorted)-most))
	}
	return strings.Join(out, ", ")
}

// addWorkflowRuns adds runs to the number of a workflow in a list.
func addWorkflowRuns(list []*limpetv1.WorkflowRuns, workflow string, runs int64) []*limpetv1.WorkflowRuns {
	i := slices.IndexFunc(list, func(w *limpetv1.WorkflowRuns) bool { return w.GetWorkflow() == workflow })
	if i < 0 {
		return append(list, &limpetv1.WorkflowRuns{Workflow: workflow, Runs: runs})
	}
	list[i].Runs += runs
	return list
}
