package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/choice"
	"github.com/limpet-dev/limpet/internal/shell"
)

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
  cancelled=empty   an empty error; the call returns the results of the other tasks (default)
  cancelled=error   an error with the reason; the call fails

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
	return append(out, "cancelled=empty", "cancelled=error", "cleanup=WORKFLOW", "key=EXPRESSION", "key-space=SPACE", "key-strategy=hard", "key-strategy=soft", "key-ttl=DURATION")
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
		c.printField("on lost", "the key moves to another worker, unless `limpet agent` runs the worker without --state memory")
	}
	if w.GetOnLost() != definition.OnLostWait.String() || w.GetCancelled() != "empty" || w.GetCleanup() != "" {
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
