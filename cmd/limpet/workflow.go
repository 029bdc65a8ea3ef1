package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/shell"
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

func newSetWorkflow(c *client) *cobra.Command {
	return &cobra.Command{
		Use:   "set WORKFLOW on_lost=VALUE|cancelled=VALUE|cleanup=WORKFLOW|key=EXPRESSION",
		Short: "Set how a workflow handles lost workers, cancelled tasks and state in workers",
		Args: func(cmd *cobra.Command, args []string) error {
			return cobra.ExactArgs(2)(cmd, args[:min(len(args), 2)]) // more settings can follow
		},
		Annotations: map[string]string{
			"workflow": "WORKFLOW", "name": "WORKFLOW", "key_space": "key-space", "key_strategy": "key-strategy", "key_ttl": "key-ttl",
		},
		Long: `Set how a workflow handles lost workers, cancelled tasks and state in workers.

on_lost is the action when a run is pinned HARD and its worker is lost:
  on_lost=wait     wait for the worker until the schedule timeout of the task (default)
  on_lost=fail     fail the waiting tasks at once
  on_lost=repin    remove the pin, so that another worker can continue the run
  on_lost=restart  run all tasks again on another worker, so that they create the state again (up to 3 times)
A new value also applies to runs that already wait. The metadata {"limpet.on_lost": "repin"} sets it for a single run.

cancelled is the result that callers get for a task that was cancelled by a caller, by itself or by its cancel condition:
  cancelled=default   like error, but like empty for a task that its condition has cancelled
  cancelled=error     an error with the reason; the call fails
  cancelled=empty     an empty error; the call returns the results of the other tasks

cleanup is the workflow that frees the state of a run after the run has ended or moved to another worker:
  cleanup=free   run the workflow free on the worker that the run was pinned to
  cleanup=       start no cleanup runs (default)
The cleanup workflow must have one task and the sticky strategy HARD. Its input has the run_id and the reason.

key gives each new run a sticky key. All runs with the same key go to the worker that holds it:
  key=input.chat      a CEL expression over input and additional_metadata
  key-space=chat      workflows with the same space share their keys (default: the name of the workflow)
  key-strategy=hard   a run waits for the worker of its key (default, unless the workflow is SOFT)
  key-strategy=soft   a task can also run elsewhere, without the state
  key-ttl=30m         time without runs until a key is freed, unless the worker's label sets idle (default: 15m)
An empty value, as in key=, restores the default. A key in the code of the workflow can't be changed here.

Only the settings for keys can be combined in one command.`,
		Example: "  limpet workflow set train on_lost=restart\n  limpet workflow set say key=input.chat key-space=chat key-ttl=30m",
		RunE: func(cmd *cobra.Command, args []string) error {
			req, err := parseWorkflowSettings(args[0], args[1:])
			if err != nil {
				return &exitError{code: exitUsage, err: err}
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.SetWorkflowPolicy(ctx, req)
				if err != nil {
					return err
				}
				w := res.GetWorkflow()
				return c.printResult(messageToMap(w), "workflow %s: %s", w.GetName(), formatWorkflowSettings(w))
			})
		},
	}
}

// parseWorkflowSettings converts arguments such as "on_lost=fail" to a request.
func parseWorkflowSettings(workflow string, settings []string) (*limpetv1.SetWorkflowPolicyRequest, error) {
	req := &limpetv1.SetWorkflowPolicyRequest{Workflow: workflow}
	keyFields := map[string]**string{"key": &req.Key, "key-space": &req.KeySpace, "key-strategy": &req.KeyStrategy, "key-ttl": &req.KeyTtl}
	var seen []string
	for _, setting := range settings {
		name, value, ok := strings.Cut(setting, "=")
		switch {
		case ok && keyFields[name] != nil:
			*keyFields[name] = &value
		case ok && value != "" && name == "on_lost":
			req.OnLost = value
		case ok && value != "" && name == "cancelled":
			req.Cancelled = value
		case ok && name == "cleanup":
			req.Cleanup = &value
		default:
			return nil, fmt.Errorf("invalid setting %q: must be %s", setting, choice.Or(workflowSettingForms()))
		}
		if slices.Contains(seen, name) {
			return nil, fmt.Errorf("%s is given more than once: must be given once", name)
		}
		if keyFields[name] == nil && len(settings) > 1 {
			return nil, fmt.Errorf("%q can't be combined with other settings: use one command for it", setting)
		}
		seen = append(seen, name)
	}
	return req, nil
}

func workflowSettingForms() (out []string) {
	for _, policy := range definition.OnLostNames() {
		out = append(out, "on_lost="+policy)
	}
	return append(out, "cancelled=default", "cancelled=empty", "cancelled=error", "cleanup=WORKFLOW", "key=EXPRESSION", "key-space=SPACE", "key-strategy=hard", "key-strategy=soft", "key-ttl=DURATION")
}

// formatWorkflowSettings returns the settings of a workflow as `limpet workflow set` names them.
func formatWorkflowSettings(w *limpetv1.WorkflowInfo) string {
	line := fmt.Sprintf("on_lost=%s cancelled=%s", w.GetOnLost(), w.GetCancelled())
	if w.GetCleanup() != "" {
		line += " cleanup=" + w.GetCleanup()
	}
	k := w.GetStickyKey()
	if k == nil {
		return line
	}
	if k.GetExpression() != "" {
		line += " key=" + shell.Quote(k.GetExpression())
	}
	line += fmt.Sprintf(" key-space=%s key-strategy=%s", k.GetSpace(), strings.ToLower(k.GetStrategy()))
	if k.GetTtl() != "" {
		line += " key-ttl=" + k.GetTtl()
	}
	return line
}

func newGetWorkflow(c *client) *cobra.Command {
	return c.addWatchFlag(&cobra.Command{
		Use: "get WORKFLOW", Short: "Show a workflow: its settings, its sticky key and its tasks", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{Name: args[0]})
				switch {
				case err != nil:
					return err
				case args[0] == "" || len(res.GetWorkflows()) == 0: // an empty name selects all workflows
					return &exitError{code: exitNotFound, err: fmt.Errorf("WORKFLOW is %q: no workflow with this name is registered; see `limpet workflow list`", args[0])}
				case c.isForPrograms():
					return c.printValue(messageToMap(res.GetWorkflows()[0]))
				}
				return c.showWorkflow(res.GetWorkflows()[0])
			})
		},
	})
}

func (c *client) showWorkflowSettings(w *limpetv1.WorkflowInfo) {
	c.printField("sticky", w.GetSticky())
	c.printField("settings", formatWorkflowSettings(w))
	if k := w.GetStickyKey(); k != nil {
		source := "from `limpet workflow set`"
		if k.GetDeclared() {
			source = "declared in the code of the workflow"
		} else if k.GetExpression() == "" {
			source = "only for runs with " + limpetv1.MetadataKey + " in their metadata"
		}
		c.printField("key", source)
		c.printField("idle time", "the option idle in the label of the key's worker; without it, "+cmp.Or(k.GetTtl(), say.Duration(definition.DefaultKeyIdle)))
	}
}

// showClassOfWorkflow prints the role of a workflow in its class. It prints the settings only if an operator has changed them.
func (c *client) showClassOfWorkflow(w *limpetv1.WorkflowInfo) {
	c.printField("class", w.GetClassName()+"; see `"+commandWithValue("limpet class get {}", w.GetClassName())+"`")
	if freesKeysOfClass(w) {
		c.printField("purpose", "saves and closes an instance when its key leaves memory")
	} else {
		c.printField("method", strings.TrimPrefix(w.GetName(), w.GetClassName()+"."))
		c.printField("on lost", "the key moves to another worker, unless `limpet agent` runs the worker with --state disk")
	}
	if w.GetOnLost() != definition.OnLostWait.String() || w.GetCancelled() != "default" || w.GetCleanup() != "" {
		c.printField("settings", formatWorkflowSettings(w))
	}
}

func (c *client) showWorkflow(w *limpetv1.WorkflowInfo) error {
	c.printField("workflow", w.GetId()+"   "+w.GetName())
	if w.GetClassName() != "" {
		c.showClassOfWorkflow(w)
	} else {
		c.showWorkflowSettings(w)
	}
	c.printField("versions", fmt.Sprint(w.GetVersions()))
	c.printField("workers", fmt.Sprint(w.GetWorkers()))
	for _, note := range workflowNotes(w) {
		c.printField("note", note)
	}
	c.printLine("")
	return c.printTable("TASK RETRIES TIMEOUT WAITS-FOR", rows(w.GetDefinition(), func(t *limpetv1.WorkflowTask) []string {
		waits := slices.Concat(t.GetParents(), t.GetConditions())
		if t.GetOnFailure() {
			waits = append(waits, "the failure of another task")
		}
		return []string{t.GetName(), fmt.Sprint(t.GetRetries()), t.GetTimeout(), orDash(strings.Join(waits, ", "))}
	}))
}
