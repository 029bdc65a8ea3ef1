package main

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func newEvent(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "event", Short: "Send events, which start runs and wake waiting tasks"}
	req := &compat.PushEventRequest{Scope: new(string), AdditionalMetadata: new(string)}
	var priority int32
	push := &cobra.Command{
		Use: "push KEY", Short: "Send an event, and list the runs that it starts and the tasks that it wakes", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"key": "KEY", "payload": "--payload", "scope": "--scope", "additional_metadata": "--metadata", "priority": "--priority"},
		Example:     `  limpet event push order:made --payload '{"amount": 250}' --scope eu`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if req.Key = args[0]; priority != 0 {
				req.Priority = &priority
			}
			return c.pushEvent(cmd.Context(), req)
		},
	}
	push.Flags().StringVar(&req.Payload, "payload", "{}", "payload of the event, as a JSON object; runs receive it as input")
	push.Flags().StringVar(req.Scope, "scope", "", "scope of the event; only filters with this scope apply")
	push.Flags().StringVar(req.AdditionalMetadata, "metadata", "", "metadata of the event and its runs, as a JSON object")
	push.Flags().Int32Var(&priority, "priority", 0, "priority of the runs: 1 low, 2 medium, 3 high; 0 uses the priority of each workflow")
	cmd.AddCommand(push)
	return cmd
}

func (c *client) pushEvent(ctx context.Context, req *compat.PushEventRequest) error {
	return c.call(ctx, c.timeout, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		var header metadata.MD
		e, err := compat.NewEventsServiceClient(conn).Push(metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderNoRun, limpetv1.NoRunAll), req, grpc.Header(&header))
		if err != nil {
			return err
		}
		// The event has already been sent, so the command succeeds even if it can't list the runs that the event has
		// started.
		a := limpetv1.NewAdminClient(conn)
		started := runFilter{metadata: "hatchet__event_id=" + e.GetEventId(), since: timeFlag{ago: time.Minute}, limit: math.MaxInt32}
		runs, _, unread := started.list(ctx, a)
		missed, waiting := eventsWithoutRun(ctx, a, header), eventListeners(header)
		if c.isForPrograms() {
			return c.printValue(map[string]any{"id": e.GetEventId(), "runs": messageToMap(&limpetv1.ListRunsResponse{Runs: runs})["runs"], "not_started": missed, "waiting": messageToMap(&limpetv1.EventListeners{Tasks: waiting})["tasks"]})
		}
		switch {
		case unread != nil:
			c.printLine("sent event %s; the command could not list the runs that it started", e.GetEventId())
		case len(runs) > 0:
			c.printLine("sent event %s, which started:", e.GetEventId())
			if err := c.printTable(runHeader, rows(runs, c.runRow)); err != nil {
				return err
			}
		case len(waiting) > 0 && len(missed) == 0: // the list of waiting tasks follows
			c.printLine("sent event %s", e.GetEventId())
		case len(missed) == 0:
			c.printLine("sent event %s, which started no runs: no workflow is triggered by its key", e.GetEventId())
		default:
			c.printLine("sent event %s, which started no runs", e.GetEventId())
		}
		for _, m := range missed {
			c.printLine("workflow %s: %s: %s", m.Workflow, m.Outcome, m.Message)
		}
		return c.showEventListeners(waiting)
	})
}

// eventListeners returns the task runs that were waiting for the key of an event.
func eventListeners(header metadata.MD) []*limpetv1.EventListener {
	var out []*limpetv1.EventListener
	for _, raw := range header.Get(limpetv1.HeaderEventListener) {
		l := &limpetv1.EventListener{}
		if proto.Unmarshal([]byte(raw), l) == nil {
			out = append(out, l)
		}
	}
	return out
}

func (c *client) showEventListeners(tasks []*limpetv1.EventListener) error {
	if len(tasks) == 0 {
		return nil
	}
	woken := 0
	var rows [][]string
	for _, l := range tasks {
		if l.GetOutcome() == "WOKEN" {
			woken++
		}
		rows = append(rows, []string{orDash(l.GetRunId()), orDash(l.GetWorkflow()), orDash(l.GetTask()), l.GetOutcome(), l.GetMessage()})
	}
	c.printLine("\n%d of %d task(s) that waited for this key woke up:", woken, len(tasks))
	return c.printTable("RUN WORKFLOW TASK RESULT DETAILS", rows)
}

// eventWithoutRun contains the reason why an event did not start a workflow although its key triggers the workflow. The
// JSON names are the same as in the HTTP API.
type eventWithoutRun struct {
	Workflow string `json:"workflow"`
	Outcome  string `json:"outcome"`
	Message  string `json:"message"`
}

// eventsWithoutRun returns the workflows that an event did not start, with the reasons. Each value of
// [limpetv1.HeaderNoRun] contains the ID of the event, the ID of the workflow, and a code for the reason.
// [limpetv1.HeaderNoRunText] has the text for each value.
func eventsWithoutRun(ctx context.Context, a limpetv1.AdminClient, header metadata.MD) []eventWithoutRun {
	lines, texts := header.Get(limpetv1.HeaderNoRun), header.Get(limpetv1.HeaderNoRunText)
	out := make([]eventWithoutRun, 0, len(lines))
	if len(lines) == 0 {
		return out
	}
	workflows := map[string]*limpetv1.WorkflowInfo{}
	if res, err := a.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{}); err == nil { // otherwise, the output contains IDs instead of names
		for _, w := range res.GetWorkflows() {
			workflows[w.GetId()] = w
		}
	}
	for i, line := range lines {
		words := strings.Fields(line)
		if len(words) != 3 || i >= len(texts) {
			continue
		}
		out = append(out, eventWithoutRun{Workflow: cmp.Or(workflows[words[1]].GetName(), words[1]), Outcome: words[2], Message: texts[i]})
	}
	return out
}

func newEvents(c *client) *cobra.Command {
	req := &limpetv1.ListEventsRequest{}
	var follow bool
	cmd := &cobra.Command{
		Use: "events", Short: "List events of the cluster: elections, nodes, leases, pins, unsaved keys and operator actions",
		Long: "List events of the cluster: elections, nodes, leases, pins, unsaved keys and operator actions. Each node keeps\nits own list, and the command shows the list of the node that answers.", Args: cobra.NoArgs,
		Annotations: map[string]string{"types": "--type"},
		Example:     "  limpet events --type lease,pin --follow",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkLimit(req.GetLimit()); err != nil {
				return err
			}
			return c.follow(cmd.Context(), follow, c.newEventPoller(req))
		},
	}
	cmd.Flags().StringSliceVar(&req.Types, "type", nil, "list only these types, separated by commas: election, node, lease, pin, key, act, or push for events that clients sent")
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "print new events as they happen, until Ctrl-C")
	cmd.Flags().Int32Var(&req.Limit, "limit", 100, "print only this many of the latest existing events")
	return cmd
}

// newEventPoller returns a function that prints the events since its previous call. The newest event comes last.
func (c *client) newEventPoller(req *limpetv1.ListEventsRequest) pollFunc {
	own, first := *c, true
	return func(ctx context.Context, a limpetv1.AdminClient) (ended bool, err error) {
		res, err := a.ListEvents(ctx, req)
		if err != nil {
			return false, err
		}
		list := res.GetEvents()
		slices.Reverse(list)
		for _, e := range list {
			req.After = max(req.GetAfter(), e.GetSeq())
		}
		if len(list) > 0 || first {
			err = own.showClusterEvents(list)
		}
		req.Limit = math.MaxInt32 // --limit applies only to events that existed at the start
		own.noHeaders, first = own.noHeaders || len(list) > 0, false
		return false, err
	}
}

func (c *client) showClusterEvents(list []*limpetv1.ClusterEvent) error {
	if c.isForPrograms() {
		return c.printNewElements(messageToMap(&limpetv1.ListEventsResponse{Events: list})["events"], len(list))
	}
	if len(list) == 0 {
		return c.printNote("no events found")
	}
	rows := make([][]string, len(list))
	for i, e := range list {
		rows[i] = []string{time.UnixMilli(e.GetAtMs()).Format(time.DateTime), e.GetType(), e.GetCode(), orDash(e.GetSubject()), e.GetText()}
	}
	return c.printTable("TIME TYPE EVENT +SUBJECT DETAILS", rows)
}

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
