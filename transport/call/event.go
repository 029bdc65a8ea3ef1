package call

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/logs"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/request"
)

// maxWorkflowsWithoutRun limits the list in the answer for an event. The list contains the workflows for which the
// event started no run.
const maxWorkflowsWithoutRun = 20

// EventPusher pushes events to the cluster, for SDKs, webhooks and the HTTP API.
type EventPusher struct {
	*Cluster
	Metrics *metrics.Metrics
	Logger  hclog.Logger
	// MaxMessage limits the payload of an event, in bytes.
	MaxMessage int
	// ReportFiltered makes Push also return the workflows that started no run because of a filter or a pause. By
	// default, Push leaves them out, because this is intended.
	ReportFiltered bool
	// Listeners contains the task runs that were waiting for the key of the event, up to maxListeners. Push sets it
	// only if ReportFiltered is true and it sends a single event.
	Listeners []*limpetv1.EventListener
}

// NewEvent checks an event that a client sends, and gives it an id. Errors contain prefix before the names of fields.
func (e *EventPusher) NewEvent(prefix string, r *compat.PushEventRequest) (*limpetv1.Event, error) {
	x := &limpetv1.Event{Key: r.GetKey(), Scope: r.GetScope()}
	err := input.Name(prefix+"key", r.GetKey())
	if err != nil {
		return nil, err
	}
	if err = input.OptionalName(prefix+"scope", r.GetScope()); err != nil {
		return nil, err
	}
	x.Wall = WallTimeOrNow(r.GetEventTimestamp())
	if err = input.MessageSize(prefix+"payload", len(r.GetPayload()), e.MaxMessage); err != nil {
		return nil, err
	}
	if x.Payload, err = input.Payload(prefix+"payload", []byte(r.GetPayload())); err != nil {
		return nil, err
	}
	if x.Metadata, err = input.Object(prefix+"additional_metadata", []byte(r.GetAdditionalMetadata())); err != nil {
		return nil, err
	}
	if x.Metadata, x.OnLost, err = request.Metadata(prefix+"additional_metadata", x.GetMetadata()); err != nil {
		return nil, err
	}
	if x.Priority, err = input.Priority(prefix+"priority", r.Priority); err != nil {
		return nil, err
	}
	x.Id, err = NewID()
	return x, err
}

// WorkflowWithoutRun describes a workflow that an event should start, but for which no run was started.
type WorkflowWithoutRun struct {
	// ForPrograms tells programs why no run was started. It contains the ids of the event and the workflow, and a code for the
	// reason.
	ForPrograms string
	// ForPeople explains to people why no run was started.
	ForPeople string
}

// Push sends events to the cluster, which accepts all of them or none. It returns the workflows that the events trigger
// but that started no run. Unless ReportFiltered is true, it leaves out workflows that started no run on purpose, for
// example because of a filter.
func (e *EventPusher) Push(ctx context.Context, cmd *limpetv1.PushEvents) ([]WorkflowWithoutRun, error) {
	for _, x := range cmd.GetEvents() {
		x.Metadata = request.EventMetadata(x.GetMetadata(), x.GetId(), x.GetKey())
	}
	listeners := e.findListeners(cmd)
	if _, err := e.Propose(ctx, "push event "+cmd.GetEvents()[0].GetKey(), &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: cmd}}); err != nil {
		return nil, err
	}
	for _, l := range listeners {
		e.Listeners = append(e.Listeners, l.describe(e.Backend.View(), cmd.GetEvents()[0]))
	}
	return e.workflowsWithoutRun(cmd.GetEvents()), nil
}

// maxListeners limits how many waiting task runs are listed in the answer for an event.
const maxListeners = 100

// waitingTaskRun is a task run that waits for an event, with the indexes of its conditions that wait for the key of
// this event.
type waitingTaskRun struct {
	task       state.TaskRunID
	step       string // key of the step that waits, if the task is durable
	conditions []int
}

// findListeners returns the task runs that wait for the key of an event. It returns nil if ReportFiltered is false, or
// if the command contains several events.
func (e *EventPusher) findListeners(cmd *limpetv1.PushEvents) (out []waitingTaskRun) {
	if !e.ReportFiltered || len(cmd.GetEvents()) != 1 {
		return nil
	}
	view, tenant, key := e.Backend.View(), state.TenantID(cmd.GetTenantId()), cmd.GetEvents()[0].GetKey()
	for l := range view.Listeners(tenant, key) {
		last := len(out) - 1
		switch {
		case last >= 0 && out[last].task == l.Task:
			out[last].conditions = append(out[last].conditions, l.Cond)
		case len(out) == maxListeners:
			return out
		default:
			out = append(out, waitingTaskRun{task: l.Task, conditions: []int{l.Cond}})
		}
	}
	scope := cmd.GetEvents()[0].GetScope()
	for _, l := range append(view.StepListeners(tenant, key, scope), view.StepListenersOfOtherScopes(tenant, key, scope, maxListeners)...) {
		x, ok := view.StepByKey(l.Step)
		if !ok || len(out) == maxListeners {
			break
		}
		// The waits of ended tasks and of replaced steps stay open for a replay, but no task waits for them now.
		t, _ := view.TaskRun(x.Task)
		if log, _ := view.DurableLog(x.Task); !t.Status.Final() && log.Contains(x) {
			out = append(out, waitingTaskRun{x.Task, l.Step, []int{l.Cond}})
		}
	}
	return out
}

// describe returns what an event has done for a task run that was waiting for its key.
func (l waitingTaskRun) describe(view state.View, pushed *limpetv1.Event) *limpetv1.EventListener {
	t, ok := view.TaskRun(l.task)
	if !ok {
		return &limpetv1.EventListener{Outcome: "WOKEN", Message: "its run has ended"}
	}
	def := view.Task(t)
	out := &limpetv1.EventListener{RunId: string(t.Run), Task: def.Name}
	if v, ok := view.Version(t.Version); ok {
		out.Workflow = v.Name
	}
	if l.step != "" {
		out.Outcome, out.Message = describeStepOutcome(view, l, pushed)
		return out
	}
	if t.Status != state.Blocked {
		out.Outcome, out.Message = "WOKEN", "the task is "+t.Status.String()
		return out
	}
	for _, i := range l.conditions {
		switch c := &def.Conditions[i]; {
		case t.Conds[i].State == state.CondMet:
			out.Outcome, out.Message = "MATCHED", "the task still "+say.Reason(fsm.WaitReason(view, t))
			return out
		case c.EventScope != "" && c.EventScope != pushed.GetScope():
			out.Outcome, out.Message = "OTHER_SCOPE", fmt.Sprintf("the task waits for the scope %q", c.EventScope)
		case view.HasOpenCase(t.ID):
			out.Outcome, out.Message = "PENDING", fmt.Sprintf("the leader has not evaluated %q yet", c.Expression)
		default:
			out.Outcome, out.Message = "NO_MATCH", fmt.Sprintf("%q is not true for this event", c.Expression)
		}
	}
	return out
}

// describeStepOutcome returns what an event has done for a step of a durable task, as a code and as text.
func describeStepOutcome(view state.View, l waitingTaskRun, pushed *limpetv1.Event) (outcome, text string) {
	x, ok := view.StepByKey(l.step)
	if !ok || x.State != state.StepOpen {
		return "WOKEN", "the wait of the durable task has ended"
	}
	_, pending := view.OpenCase(&state.Case{Task: x.Task, Step: x.Position(), Cond: l.conditions[0], Event: pushed.GetId()})
	switch c := &x.Conds[l.conditions[0]]; {
	case c.State == state.CondMet:
		return "MATCHED", "the durable task still waits for something else"
	case c.Scope != "" && c.Scope != pushed.GetScope():
		return "OTHER_SCOPE", fmt.Sprintf("the task waits for the scope %q", c.Scope)
	case pending:
		return "PENDING", fmt.Sprintf("the leader has not evaluated %q yet", c.Expression)
	case c.ReadsMailbox() && (c.Expression == "" || view.AwaitsMailboxVerdict(x.Task) || isTakenByTask(view, x.Task, pushed)):
		return "PENDING", "the durable task receives each event once and in order, and another wait or event comes first"
	default:
		return "NO_MATCH", fmt.Sprintf("%q is not true for this event", c.Expression)
	}
}

// isTakenByTask reports whether a wait of a durable task has taken an event from its mailbox.
func isTakenByTask(view state.View, task state.TaskRunID, pushed *limpetv1.Event) (taken bool) {
	if e, ok := view.Event(pushed.GetId()); ok {
		_, taken = view.HasReceived(task, e.Seq)
	}
	return taken
}

// DescribeEventStart returns the result of an event for a workflow as text. If an expression failed, the text contains the
// filter or the field, the expression and the reason.
func DescribeEventStart(view state.View, x *state.EventStart) string {
	var v *state.Version
	var unserved, keyExpression string
	if w, ok := view.WorkflowByID(x.Workflow); ok {
		if v, ok = view.Version(w.Latest); ok {
			unserved, keyExpression = DescribeUnserved(view, v), w.KeyRule(v).Expression
		}
	}
	text := say.EventStart(x.Cause, unserved)
	if x.Fault == "" {
		return text
	}
	if x.Cause == cause.NoWorker {
		return text + ": " + say.NoWorker(cause.Code(x.Fault))
	}
	if f, ok := view.Filter(x.Filter); ok && x.Cause == cause.FilterBroken {
		text += fmt.Sprintf(": filter %s with the scope %q and the expression %q", f.ID, f.Scope, f.Expression)
	}
	if x.Cause == cause.NoKey && v != nil && v.Idempotency != nil {
		text += fmt.Sprintf(": %q", v.Idempotency.Expression)
	}
	if x.Cause == cause.NoStickyKey && keyExpression != "" {
		text += fmt.Sprintf(": %q", keyExpression)
	}
	return text + ": " + x.Fault
}

func (e *EventPusher) workflowsWithoutRun(events []*limpetv1.Event) []WorkflowWithoutRun {
	view := e.Backend.View()
	var lines, meant []WorkflowWithoutRun // meant contains workflows that started no run on purpose; they come last, because the number of results is limited
	for _, x := range events {
		kept, ok := view.Event(x.GetId())
		if !ok {
			continue // the event is no longer stored, because the same command contained too many newer ones
		}
		for i := range kept.Starts {
			s := &kept.Starts[i]
			e.Metrics.EventStart(s.Cause)
			line := x.GetId() + " " + string(s.Workflow) + " " + s.Cause.String()
			if s.Cause.Intended() {
				if e.ReportFiltered && len(meant) < maxWorkflowsWithoutRun && s.Cause != cause.Started {
					meant = append(meant, WorkflowWithoutRun{line, DescribeEventStart(view, s)})
				}
				continue
			}
			name := ""
			if w, ok := view.WorkflowByID(s.Workflow); ok {
				name = w.Name
			}
			// Log the reason without the error of the expression, because that may quote the payload. The error is stored with
			// the event.
			quiet := *s
			quiet.Fault = ""
			e.Logger.Warn(logs.EventWithoutRun, "workflow", name, "event", x.GetId(), "key", x.GetKey(), "filter", string(s.Filter), "why", DescribeEventStart(view, &quiet))
			if len(lines) < maxWorkflowsWithoutRun { // limited, because the answer contains these texts in headers, and some SDKs accept only 8 KB of headers
				lines = append(lines, WorkflowWithoutRun{line, DescribeEventStart(view, s)})
			}
		}
	}
	return append(lines, meant[:min(len(meant), maxWorkflowsWithoutRun-len(lines))]...)
}

// Event returns a stored event of the tenant. Errors use field as the name of the id.
func (d *Cluster) Event(ctx context.Context, t state.TenantID, field, id string) (state.View, *state.Event, error) {
	view, x, ok, err := Find(ctx, d, func(v state.View) (*state.Event, bool) {
		x, ok := v.Event(id)
		return x, ok && x.Tenant == t
	})
	if err == nil && !ok {
		err = &fsm.Refusal{Code: fsm.CodeNotFound, Field: field, Got: id, Want: "no such event", Hint: "check the ID; only the newest events are stored"}
	}
	return view, x, err
}

// RepeatedEventRequest returns a request that pushes a stored event again, as a new event.
func RepeatedEventRequest(old *state.Event) *compat.PushEventRequest {
	r := &compat.PushEventRequest{Key: old.Key, Payload: string(old.Payload), EventTimestamp: timestamppb.Now()}
	if len(old.Metadata) > 0 {
		r.AdditionalMetadata = new(string(old.Metadata))
	}
	if old.Priority != 0 {
		r.Priority = new(old.Priority)
	}
	if old.Scope != "" {
		r.Scope = &old.Scope
	}
	return r
}

// WallTimeOrNow returns the time that a client sent, in Unix nanoseconds. If the time is missing or invalid, it returns the
// time of this node, so that no event or log line is lost because of a wrong clock.
func WallTimeOrNow(t *timestamppb.Timestamp) int64 {
	if at, err := input.Timestamp("", t); err == nil && at != 0 {
		return at
	}
	return time.Now().UnixNano()
}
