package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

func newWorkflow(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "workflow", Short: "List, inspect, configure, pause and delete workflows"}
	var force bool
	remove := &cobra.Command{
		Use: "delete WORKFLOW", Short: "Delete a workflow", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"name": "WORKFLOW", "force": "--force"},
		Long: `Delete a workflow with its settings, schedules and filters.

Runs that have started continue. Tasks that wait because the workflow is paused are cancelled.

Stop the workers of the workflow first. A worker registers the workflow again only when it starts.`,
		RunE: func(cmd *cobra.Command, args []string) error { return c.deleteWorkflow(cmd.Context(), args[0], force) },
	}
	remove.Flags().BoolVar(&force, "force", false, "delete the workflow although live workers serve it; they register it again only when they restart")
	cmd.AddCommand(
		c.requireConfirmation(remove, "delete workflow %s with its settings, schedules and filters"),
		newPauseWorkflow(c),
		&cobra.Command{
			Use: "unpause WORKFLOW", Aliases: []string{"resume"}, Short: "End the pause of a workflow", Args: cobra.ExactArgs(1),
			Annotations: map[string]string{"workflow": "WORKFLOW", "name": "WORKFLOW"},
			RunE: func(cmd *cobra.Command, args []string) error {
				return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
					res, err := a.UnpauseWorkflow(ctx, &limpetv1.UnpauseWorkflowRequest{Workflow: args[0]})
					if err != nil {
						return err
					}
					return c.printResult(messageToMap(res.GetWorkflow()), "workflow %s is active", res.GetWorkflow().GetName())
				})
			},
		},
		newListWorkflows(c),
		newGetWorkflow(c), newSetWorkflow(c),
	)
	return cmd
}

func newPauseWorkflow(c *client) *cobra.Command {
	req := &limpetv1.PauseWorkflowRequest{}
	var ttl time.Duration
	cmd := &cobra.Command{
		Use: "pause WORKFLOW", Short: "Start no new tasks of a workflow until it is unpaused", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"workflow": "WORKFLOW", "name": "WORKFLOW", "queue_ttl": "--queue-ttl", "crons": "--crons", "scheduled": "--scheduled"},
		Long: `Start no new tasks of a workflow until it is unpaused.

Running tasks continue. New runs wait, and so do the remaining tasks of runs that have started. They have no schedule timeout during the pause.
To change the settings of a pause, pause the workflow again.`,
		Example: `  limpet workflow pause billing
  limpet workflow pause billing --queue-ttl 24h --crons drop`,
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Workflow = args[0]
			if cmd.Flags().Changed("queue-ttl") {
				req.QueueTtl = ttl.String()
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.PauseWorkflow(ctx, req)
				if err != nil {
					return err
				}
				w := res.GetWorkflow()
				return c.printResult(messageToMap(w), "workflow %s is paused; %d task(s) wait", w.GetName(), w.GetPause().GetWaiting())
			})
		},
	}
	f := cmd.Flags()
	f.DurationVar(&ttl, "queue-ttl", 0, "cancel tasks that have been queued for longer, for example 24h or 7d; without it, they wait until the workflow is unpaused")
	f.StringVar(&req.Crons, "crons", "queue", "`action` of crons during the pause: queue their runs, or drop them")
	f.StringVar(&req.Scheduled, "scheduled", "queue", "the same `action` for schedules that start a single run")
	return cmd
}

func newListWorkflows(c *client) *cobra.Command {
	l := list[*limpetv1.WorkflowInfo]{
		short: "List workflows",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.WorkflowInfo, string, error) {
			res, err := a.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{})
			return res.GetWorkflows(), "", err
		},
		emptyText: "no workflows found; workers register their workflows when they start",
		header:    "+ID NAME STICKY ON-LOST TASKS +VERSIONS WORKERS KEY *CLASS NOTE",
		row: func(w *limpetv1.WorkflowInfo) []string {
			return []string{
				w.GetId(), w.GetName(), w.GetSticky(), onLostCell(w), fmt.Sprint(w.GetTasks()), fmt.Sprint(w.GetVersions()), fmt.Sprint(w.GetWorkers()),
				orDash(w.GetStickyKey().GetExpression()), orDash(w.GetClassName()), orDash(strings.Join(workflowNotes(w), "; ")),
			}
		},
	}
	return l.command(c)
}

// onLostCell returns the workflow's policy for runs whose worker is lost. The keys of a class move to other workers,
// although its workflows have the default setting, wait.
func onLostCell(w *limpetv1.WorkflowInfo) string {
	switch {
	case w.GetClassName() == "" || w.GetOnLostIsSet() || w.GetOnLost() != definition.OnLostWait.String():
		return w.GetOnLost()
	case freesKeysOfClass(w):
		return "-"
	}
	return "move"
}

// freesKeysOfClass reports whether a workflow frees the keys of its class, and so is not a method.
func freesKeysOfClass(w *limpetv1.WorkflowInfo) bool {
	class, isFree := state.FreedClass(w.GetName())
	return isFree && class == w.GetClassName()
}

func workflowNotes(w *limpetv1.WorkflowInfo) []string {
	if p := w.GetPause(); p != nil {
		return append([]string{fmt.Sprintf("paused, %d task(s) wait", p.GetWaiting())}, w.GetNotes()...)
	}
	return w.GetNotes()
}

func (c *client) deleteWorkflow(ctx context.Context, name string, force bool) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.DeleteWorkflow(ctx, &limpetv1.DeleteWorkflowRequest{Workflow: name, Force: force})
		if err != nil {
			return err
		}
		w := res.GetWorkflow()
		return c.printResult(messageToMap(w), "deleted workflow %s with %d version(s)", w.GetName(), w.GetVersions())
	})
}
