package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

func newPin(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "pin", Short: "List, release and move pins, which bind a run to a worker"}
	rel := &limpetv1.ReleaseRunPinRequest{}
	release := &cobra.Command{
		Use: "release RUN", Short: "Remove the pin of a run, so that any worker can continue it", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"id": "RUN", "run_id": "RUN"},
		RunE: func(cmd *cobra.Command, args []string) error {
			rel.RunId = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ReleaseRunPin(ctx, rel)
				if err != nil {
					return err
				}
				return c.printResult(map[string]any{"released": res.GetRunId()}, "released the pin of run %s", res.GetRunId())
			})
		},
	}
	release.Flags().StringVar(&rel.Reason, "reason", "", "reason to record in the audit log (required: the run may lose its state)")
	mv := &limpetv1.MoveRunPinRequest{}
	move := &cobra.Command{
		Use: "move RUN --to WORKER", Short: "Pin a run to another worker", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"id": "RUN", "run_id": "RUN", "worker": "--to", "worker_id": "--to"},
		RunE: func(cmd *cobra.Command, args []string) error {
			mv.RunId = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.MoveRunPin(ctx, mv)
				if err != nil {
					return err
				}
				return c.printResult(map[string]any{"moved": res.GetRunId(), "worker_id": res.GetWorkerId()}, "run %s is pinned to worker %s", res.GetRunId(), res.GetWorkerId())
			})
		},
	}
	move.Flags().StringVar(&mv.Worker, "to", "", "new worker of the run: name, ID or the start of an ID")
	move.Flags().StringVar(&mv.Reason, "reason", "", "reason to record in the audit log (required: the run may lose its state)")
	cmd.AddCommand(newListPins(c), newMapPins(c), newSkewPins(c), release, move)
	return cmd
}

func newListPins(c *client) *cobra.Command {
	req := &limpetv1.ListPinsRequest{Limit: 100}
	l := list[*limpetv1.PinInfo]{
		short: "List the pins of unfinished runs, and why their tasks wait", limit: &req.Limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.PinInfo, string, error) {
			res, err := a.ListPins(ctx, req)
			return res.GetPins(), moreNote(res.GetMore(), "pins"), err
		},
		emptyText: "no pins found", header: pinHeader, row: pinRow,
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Worker, "worker", "", "list only pins to this worker: name, ID or the start of an ID")
	return cmd
}

const pinHeader = "RUN WORKFLOW STRATEGY WORKER LEASE +CAUSE AGE +MOVES +OVERFLOWS +*KEY WAITING-TASK"

func pinRow(p *limpetv1.PinInfo) []string {
	why := "-"
	if p.GetWhyCode() != "" {
		why = fmt.Sprintf("%s fails in %s: %s: %s", p.GetWaitingTask(), formatSeconds(p.GetFailsInSeconds()), cmp.Or(p.GetWhyLabel(), p.GetWhyCode()), p.GetWhy())
	}
	return []string{
		p.GetRunId(), p.GetWorkflow(), p.GetStrategy(), orDash(p.GetWorkerName()), output.PinnedWorkerStatus(p), p.GetCause(),
		formatSeconds(p.GetAgeSeconds()), fmt.Sprint(p.GetMoves()), fmt.Sprint(p.GetOverflows()), output.Key(p.GetStickyKey()), why,
	}
}
