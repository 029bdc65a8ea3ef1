package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file has the commands for calls that are held after a restore.

// maxSettledCalls is the nodes' limit for one request.
const maxSettledCalls = 1000

func newListHeldCalls(c *client) *cobra.Command {
	l := list[*limpetv1.HeldCall]{
		short: "List the calls that wait for an operator after a restore",
		long: `List the calls that are held after a restore. Each is about to begin a step or a method that runs at most once, and may
have begun it already, between the backup and the restore.

Check whether each call has had an effect since the backup, in this step or in a later one such as a fallback. For example, ask
your bank for the key's payments, or for STEP-ID. A call that was created after the restore has no STEP-ID, because it may have
had another one the first time. Then use "limpet step release" for the calls without an effect, and "limpet step interrupt" for
the others. The other calls of their keys go on meanwhile.`,
		example: "  limpet step held\n  limpet step held -o json",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.HeldCall, string, error) {
			calls, err := listHeldCalls(ctx, a)
			return calls, "", err
		},
		emptyText: "no calls are held",
		header:    "RUN KEY METHOD TIMER STEP STEP-ID",
		row: func(x *limpetv1.HeldCall) []string {
			return []string{x.GetRun(), x.GetKey(), x.GetMethod(), orDash(x.GetTimer()), cmp.Or(x.GetStep(), "(whole method)"), orDash(x.GetStepId())}
		},
	}
	cmd := l.command(c)
	cmd.Use = "held"
	return cmd
}

func listHeldCalls(ctx context.Context, a limpetv1.AdminClient) (all []*limpetv1.HeldCall, _ error) {
	for req := new(limpetv1.ListHeldCallsRequest); ; {
		res, err := a.ListHeldCalls(ctx, req)
		if err != nil {
			return nil, err
		}
		if all, req.Cursor = append(all, res.GetCalls()...), res.GetNext(); req.GetCursor() == "" {
			return all, nil
		}
	}
}

func newReleaseSteps(c *client) *cobra.Command {
	return newSettleCommand(c, false, "let the held work of %s run", "released", &cobra.Command{
		Use: "release [RUN...]", Short: "Let held calls run their at-most-once work, even if it has run since the backup",
		Long: `Let held calls run their step or method. Use it only for calls that have had no effect since the backup, neither in this step nor
in a later one, because a payment would be made twice otherwise. The calls are no longer in doubt, so their later steps aren't held.
"limpet step held" lists the calls.`,
		Example: "  limpet step release 01978f 01979a\n  limpet step release --all",
	})
}

func newInterruptSteps(c *client) *cobra.Command {
	return newSettleCommand(c, true, "mark the held work of %s as interrupted", "interrupted", &cobra.Command{
		Use: "interrupt [RUN...]", Short: "Let held calls go on without the work that they may have done before the restore",
		Long: `Mark the held work of calls as interrupted, so that it never runs. A step raises StepInterrupted, as after a lost worker, and
its method goes on from there. A timer that doesn't catch it keeps failing. The call's next step that runs at most once is held again. If the whole method runs at most once,
its call fails. "limpet step held" lists the calls.`,
		Example: "  limpet step interrupt 01978f 01979a\n  limpet step interrupt --all",
	})
}

// newSettleCommand completes cmd. question is the confirmation, with %s for the calls, and done is the verb of the result.
func newSettleCommand(c *client, interrupt bool, question, done string, cmd *cobra.Command) *cobra.Command {
	var all, yes bool
	cmd.Annotations = map[string]string{"id": "RUN"}
	cmd.Flags().BoolVar(&all, "all", false, "settle all calls that are held now")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation; scripts need this flag")
	cmd.RunE = func(cmd *cobra.Command, runs []string) error {
		if all == (len(runs) > 0) {
			return &exitError{code: exitUsage, err: errors.New("name the runs, or use --all instead; `limpet step held` lists them")}
		}
		if all { // before the question, so that the answer doesn't apply to calls that are held meanwhile
			if err := c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				calls, err := listHeldCalls(ctx, a)
				for _, x := range calls {
					runs = append(runs, x.GetRun())
				}
				return err
			}); err != nil {
				return err
			}
		}
		if err := c.confirm(yes || len(runs) == 0, fmt.Sprintf(question, fmt.Sprint(len(runs), " call(s)"))); err != nil {
			return err
		}
		settled := []string{}
		for batch := range slices.Chunk(runs, maxSettledCalls) {
			if err := c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.SettleHeldCalls(ctx, &limpetv1.SettleHeldCallsRequest{Runs: batch, Interrupt: interrupt})
				settled = append(settled, res.GetRuns()...)
				return err
			}); err != nil {
				return err
			}
		}
		if err := c.printResult(map[string]any{done: settled}, "%s %d call(s)", done, len(settled)); err != nil || all || len(settled) == len(runs) {
			return err
		}
		return fmt.Errorf("%d of the named runs weren't held, and are unchanged; see `limpet step held`", len(runs)-len(settled))
	}
	return cmd
}
