package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/choice"
)

// bulkAction cancels or replays all runs that match a filter.
type bulkAction struct {
	runFilter

	yes            bool
	statuses       []string // runs with these statuses can be changed
	verb           string   // "cancel" or "replay"
	pastParticiple string   // past participle of verb
	apply          func(ctx context.Context, a limpetv1.AdminClient, id string) error
}

// bulkAnnotation marks the commands that change all runs that match a filter.
const bulkAnnotation = "bulk action"

// bind adds the flags of the filter. The command accepts either a filter or the ID of a run.
func (b *bulkAction) bind(cmd *cobra.Command) {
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

func (b *bulkAction) hasFilter(cmd *cobra.Command) bool {
	return slices.ContainsFunc(runFilterFlags(), cmd.Flags().Changed)
}

// selectRuns returns up to b.limit runs that match the filter, and whether there are more. It omits runs that can't be
// changed. It requests all statuses in one call: with one call for each status, a run that changes its status in
// between would be returned twice.
func (b *bulkAction) selectRuns(ctx context.Context, a limpetv1.AdminClient) (runs []*limpetv1.RunInfo, more bool, err error) {
	f := b.runFilter
	// A free run can't be replayed. Cancelling it would lose the state of the key whose runs the user means.
	f.withoutFreeRuns = b.verb == "replay" || f.key != ""
	if f.status == "" {
		f.status = strings.Join(b.statuses, ",")
	}
	return f.list(ctx, a)
}

func (c *client) runBulkAction(ctx context.Context, b *bulkAction) error {
	if err := checkLimit(b.limit); err != nil {
		return err
	}
	for status := range strings.SplitSeq(b.status, ",") {
		if status != "" && !slices.Contains(b.statuses, strings.ToLower(strings.TrimSpace(status))) {
			return &exitError{code: exitUsage, err: fmt.Errorf("--status is %q: must be %s", status, choice.Or(b.statuses))}
		}
	}
	var runs []*limpetv1.RunInfo
	var more bool
	err := c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) (err error) {
		runs, more, err = b.selectRuns(ctx, a)
		return err
	})
	if err != nil {
		return err
	}
	if len(runs) > 0 {
		if err := c.confirm(b.yes, fmt.Sprintf("%s %d run(s) (%s)", b.verb, len(runs), countByWorkflow(runs))); err != nil {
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
				err := b.apply(ctx, a, r.GetId())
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
	if said := c.printResult(map[string]any{b.pastParticiple: did, "failed": failed}, "%s %d run(s)", b.pastParticiple, len(did)); said != nil || err != nil {
		return errors.Join(said, err)
	}
	if failed > 0 {
		return fmt.Errorf("could not %s %d run(s): %w", b.verb, failed, first)
	}
	if more {
		return c.printNote("... the filter selects more runs; to %s them too, repeat the command or raise --limit", b.verb)
	}
	return nil
}

// countByWorkflow lists the workflows with the most runs, each with its number of runs. Users see the list when they
// are asked to confirm.
func countByWorkflow(runs []*limpetv1.RunInfo) string {
	const most = 5
	count, names := map[string]int{}, []string{}
	for _, r := range runs {
		if count[r.GetWorkflow()]++; count[r.GetWorkflow()] == 1 {
			names = append(names, r.GetWorkflow())
		}
	}
	slices.SortStableFunc(names, func(a, b string) int { return count[b] - count[a] })
	var out []string
	for _, name := range names[:min(most, len(names))] {
		out = append(out, fmt.Sprintf("%s: %d", name, count[name]))
	}
	if len(names) > most {
		out = append(out, fmt.Sprintf("and %d more workflows", len(names)-most))
	}
	return strings.Join(out, ", ")
}
