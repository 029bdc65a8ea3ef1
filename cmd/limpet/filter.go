package main

import (
	"context"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func newFilter(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "filter", Short: "Manage filters, which select the events that start a workflow"}
	req := &limpetv1.CreateFilterRequest{}
	create := &cobra.Command{
		Use: "create WORKFLOW", Short: "Create a filter, so that only matching events start a workflow", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"workflow": "WORKFLOW", "scope": "--scope", "expression": "--expression", "payload": "--payload"},
		Long: `Create a filter, so that only matching events start a workflow.

An event matches if it has the scope of the filter and the expression is true. The expression is written in CEL. It can use input
(the payload of the event), additional_metadata, event_key, event_id and payload (the --payload of the filter).

An event starts one run for each filter that it matches. If a workflow has filters, events that match none of them do not start it.`,
		Example: `  limpet filter create invoice --scope eu --expression 'input.amount > payload.least' --payload '{"least": 100}'`,
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Workflow = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.CreateFilter(ctx, req)
				if err != nil {
					return err
				}
				x := res.GetFilter()
				return c.printResult(messageToMap(x), "created filter %s: events with scope %s can start workflow %s", x.GetId(), x.GetScope(), x.GetWorkflow())
			})
		},
	}
	create.Flags().StringVar(&req.Scope, "scope", "", "apply the filter only to events with this scope")
	create.Flags().StringVar(&req.Expression, "expression", "true", "CEL expression that must be true for the event")
	create.Flags().StringVar(&req.Payload, "payload", "", "JSON object that is passed to the expression and to the runs")
	cmd.AddCommand(create, newListFilters(c), c.requireConfirmation(&cobra.Command{
		Use: "delete FILTER", Short: "Delete a filter; runs that it started continue", Args: cobra.ExactArgs(1), Annotations: map[string]string{"filter": "FILTER"},
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.DeleteFilter(ctx, &limpetv1.DeleteFilterRequest{Filter: args[0]})
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetFilter()), "deleted filter %s of workflow %s", res.GetFilter().GetId(), res.GetFilter().GetWorkflow())
			})
		},
	}, "delete filter %s; a workflow without filters is started by every event that triggers it"))
	return cmd
}

func newListFilters(c *client) *cobra.Command {
	req := &limpetv1.ListFiltersRequest{Limit: 50}
	l := list[*limpetv1.FilterInfo]{
		short: "List filters, newest first", limit: &req.Limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.FilterInfo, string, error) {
			res, err := a.ListFilters(ctx, req)
			return res.GetFilters(), limitNote(len(res.GetFilters()), req.GetLimit()), err
		},
		emptyText: "no filters found; a workflow without filters is started by every event that triggers it",
		header:    "ID WORKFLOW SCOPE EXPRESSION PAYLOAD",
		row: func(x *limpetv1.FilterInfo) []string {
			return []string{x.GetId(), x.GetWorkflow(), x.GetScope(), x.GetExpression(), orDash(x.GetPayload())}
		},
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Workflow, "workflow", "", "list only filters of this workflow")
	cmd.Flags().StringVar(&req.Scope, "scope", "", "list only filters for events with this scope")
	return cmd
}
