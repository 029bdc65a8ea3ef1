package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

const (
	defaultSteps = 1000
	// maxStepsSize limits the results in one answer, in bytes. The first step of an answer can be larger.
	maxStepsSize = 4 << 20
)

// ListSteps returns the steps of a call, or of the durable tasks of a run.
func (s *Service) ListSteps(ctx context.Context, r *limpetv1.ListStepsRequest) (*limpetv1.ListStepsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	from, err := parseStepCursor(r.GetCursor())
	if err != nil {
		return nil, err
	}
	v, run, err := s.findRunInStateOrHistory(ctx, tenant, r.GetId())
	if err != nil {
		return nil, err
	}
	if v, err = s.addTimerOfRun(ctx, v, run); err != nil {
		return nil, err
	}
	tasks, err := tasksNamed(v, run, r.GetTask())
	if err != nil {
		return nil, err
	}
	out, limit, size := &limpetv1.ListStepsResponse{}, rowLimit(r.GetLimit(), defaultSteps), 0
	for _, t := range tasks {
		l, ok := v.StepLog(t.ID)
		if !ok || t.Index < from.task {
			continue
		}
		for x := range v.DurableSteps(t.ID) {
			at := stepCursor{t.Index, x.Branch, x.Node}
			if at.compare(from) < 0 {
				continue
			}
			info := stepInfo(v, t, l, x)
			size += len(info.GetResult()) + len(info.GetError())
			if isTooLarge := size > maxStepsSize && len(out.GetSteps()) > 0; isTooLarge || len(out.GetSteps()) == limit {
				out.Next = at.String()
				return out, nil
			}
			out.Steps = append(out.Steps, info)
		}
	}
	return out, nil
}

// stepCursor is the place in the list of steps at which the next page starts.
type stepCursor struct {
	task         int // index in the workflow
	branch, node int64
}

func (c stepCursor) String() string { return fmt.Sprintf("%d.%d.%d", c.task, c.branch, c.node) }

func (c stepCursor) compare(other stepCursor) int {
	return cmp.Or(cmp.Compare(c.task, other.task), cmp.Compare(c.branch, other.branch), cmp.Compare(c.node, other.node))
}

func parseStepCursor(text string) (c stepCursor, err error) {
	if text == "" {
		return c, nil
	}
	if _, err = fmt.Sscanf(text, "%d.%d.%d", &c.task, &c.branch, &c.node); err != nil || c.String() != text {
		return c, input.Invalid("cursor", text, "must be the value of `next` from an earlier answer", "omit it to start with the first step")
	}
	return c, nil
}

// tasksNamed returns the task runs of a run with a name or an id. An empty name means all task runs.
func tasksNamed(v state.View, run *state.Run, name string) ([]*state.TaskRun, error) {
	var out []*state.TaskRun
	var names []string
	for _, id := range run.Tasks {
		if t, ok := v.TaskRun(id); ok {
			names = append(names, v.Task(t).Name)
			if name == "" || strings.EqualFold(name, v.Task(t).Name) || name == string(t.ID) {
				out = append(out, t)
			}
		}
	}
	if len(out) == 0 && name != "" {
		return nil, notFoundError("task", name, "the run has no such task", "its tasks are "+joinFirstEight(names))
	}
	return out, nil
}

func stepInfo(v state.View, t *state.TaskRun, l *state.DurableLog, x *state.DurableStep) *limpetv1.StepInfo {
	out := &limpetv1.StepInfo{
		TaskRun: string(t.ID), Task: v.Task(t).Name, Number: x.Node, Branch: x.Branch, Replaced: !l.Contains(x),
		StartedMs: nanosToMillis(x.Wall), EndedMs: nanosToMillis(x.EndWall), ChildRun: string(x.Child),
		Error: say.End(x.Cause, x.Error, x.Why),
	}
	out.Status = [...]string{state.StepOpen: "OPEN", state.StepDone: "DONE", state.StepFailed: "FAILED", state.StepWithdrawn: "WITHDRAWN"}[x.State]
	if x.State == state.StepWithdrawn {
		out.EndedMs = out.GetStartedMs()
	}
	if no := x.Refusal(); no != nil {
		out.Error = no.Error()
	}
	switch x.Kind {
	case state.StepWait:
		out.Kind, out.Text, out.Label = "WAIT", cmp.Or(conditionsText(x.Conds), "wait"), x.Name
	case state.StepChild:
		out.Kind, out.Text = "RUN", "run of "+strconv.Quote(x.Name)
	case state.StepMemo:
		out.Kind, out.Text = "MEMO", "remembered value"
	case state.StepOfMethod:
		describeMethodStep(out, v, t, x)
		return out
	}
	if x.State == state.StepDone {
		out.Result = stepResult(x)
	}
	if x.State != state.StepOpen {
		return out
	}
	for i := range x.Conds {
		switch c := &x.Conds[i]; {
		case c.State != state.CondOpen:
		case !c.IsSleep():
			out.Event = cmp.Or(out.GetEvent(), c.EventKey)
		default:
			// Whole seconds don't change when the clock is adjusted a little, so the dashboard needs no update then.
			until := time.Unix(0, v.Wall()).Add(c.At.Sub(v.Now())).Round(time.Second).UnixMilli()
			if out.GetSleepsUntilMs() == 0 || until < out.GetSleepsUntilMs() {
				out.SleepsUntilMs = until
			}
		}
	}
	return out
}

// conditionsText describes the conditions of a wait. Conditions with the same group are alternatives.
func conditionsText(conds []state.StepCond) string {
	var groups []string
	texts := map[string][]string{}
	for i := range conds {
		c := &conds[i]
		text := "sleep " + shortDuration(c.Text)
		if !c.IsSleep() {
			text = "event " + strconv.Quote(c.EventKey)
			if c.Scope != "" {
				text += " with the scope " + strconv.Quote(c.Scope)
			}
			if c.Expression != "" && c.Expression != "true" {
				text += " if " + c.Expression
			}
			if c.Dropped {
				text += " (events in its lookback window may have been dropped)"
			}
		}
		if texts[c.Group] == nil {
			groups = append(groups, c.Group)
		}
		texts[c.Group] = append(texts[c.Group], text)
	}
	var all []string
	for _, g := range groups {
		text := strings.Join(texts[g], " or ")
		if len(groups) > 1 && len(texts[g]) > 1 {
			text = "(" + text + ")"
		}
		all = append(all, text)
	}
	return strings.Join(all, " and ")
}

// shortDuration removes the zeros at the end of a duration in Go's format: 24h0m0s becomes 24h.
func shortDuration(text string) string {
	if short, ok := strings.CutSuffix(text, "m0s"); ok {
		text = short + "m"
	}
	if short, ok := strings.CutSuffix(text, "h0m"); ok {
		text = short + "h"
	}
	return text
}

// stepResult returns the result of a finished step as JSON: the value of a memo, the output of a child run, or the data of
// the conditions that have ended a wait, by their keys.
func stepResult(x *state.DurableStep) string {
	if x.Kind != state.StepWait && len(x.Results) == 1 && x.Results[0].Task == "" {
		return string(x.Results[0].Data)
	}
	all := map[string]json.RawMessage{}
	for _, r := range x.Results {
		all[r.Task] = jsonOrNull(r.Data)
	}
	for i := range x.Conds {
		c := &x.Conds[i]
		if c.State != state.CondMet {
			continue
		}
		data := c.Data
		if c.IsSleep() {
			data, _ = json.Marshal(map[string]string{"sleep_duration": c.Text}) // strings can always be encoded
		}
		all[c.Key] = jsonOrNull(data)
	}
	text, err := json.Marshal(all)
	if err != nil { // can't happen: each value is valid JSON
		return ""
	}
	return string(text)
}

func jsonOrNull(text []byte) json.RawMessage {
	if !json.Valid(text) {
		return json.RawMessage("null")
	}
	return text
}

// RestoreRun queues the evicted tasks of a run before their waits end.
func (s *Service) RestoreRun(ctx context.Context, r *limpetv1.RestoreRunRequest) (*limpetv1.RestoreRunResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	run, err := s.findChangeableRun(ctx, tenant, r.GetId())
	if err != nil {
		return nil, err
	}
	v := s.view()
	tasks, err := tasksNamed(v, run, r.GetTask())
	if err != nil {
		return nil, err
	}
	out := &limpetv1.RestoreRunResponse{}
	for _, t := range tasks {
		if t.Status != state.Evicted {
			continue
		}
		restored, err := s.calls.RestoreTask(request.WithPart(ctx, []string{string(t.ID)}), tenant, call.CallerActor(ctx), string(t.ID))
		if err != nil {
			return nil, err
		}
		if restored {
			out.TaskRuns = append(out.TaskRuns, string(t.ID))
		}
	}
	return out, nil
}

// keptFailures returns a warning for each durable task of a replayed run that gets the stored error of a step again. It names
// the latest of these steps.
func keptFailures(v state.View, run *state.Run) (warnings []string) {
	for _, id := range run.Tasks {
		l, ok := v.DurableLog(id)
		if !ok {
			continue
		}
		var latest int64
		for x := range v.DurableSteps(id) {
			if x.State == state.StepFailed && l.Contains(x) {
				latest = max(latest, x.Node)
			}
		}
		if latest > 0 {
			warnings = append(warnings, fmt.Sprintf("step %d of the task %q keeps its stored error, because the task took other steps after it; "+
				"to take it and all later steps again, add --from-step %[1]d", latest, v.Task(v.MustTaskRun(id)).Name))
		}
	}
	return warnings
}

// replayFromStep runs a durable task again from a step.
func (s *Service) replayFromStep(ctx context.Context, tenant state.TenantID, r *limpetv1.ReplayRunRequest) (*limpetv1.ReplayRunResponse, error) {
	if err := input.NotNegative("from_step", r.GetFromStep()); err != nil {
		return nil, err
	}
	if r.GetFromStep() == 0 {
		return nil, input.Invalid("task", r.GetTask(), "can only be used together with a step", "to run all tasks of the run again, omit it")
	}
	v, run, err := s.findRunInStateOrHistory(ctx, tenant, r.GetId())
	if err != nil {
		return nil, err
	}
	tasks, err := tasksNamed(v, run, r.GetTask())
	if err != nil {
		return nil, err
	}
	if v.CountMethodSteps(run.Tasks[0]) > 0 {
		return nil, input.Invalid("from_step", strconv.FormatInt(r.GetFromStep(), 10), "the steps of a call never run again", "make a new call")
	}
	tasks = slices.DeleteFunc(tasks, func(t *state.TaskRun) bool {
		_, ok := v.DurableLog(t.ID)
		return !ok
	})
	switch {
	case len(tasks) == 0:
		return nil, input.Invalid("from_step", strconv.FormatInt(r.GetFromStep(), 10), "no durable task has taken steps", "to run all tasks of the run again, omit it")
	case len(tasks) > 1:
		var names []string
		for _, t := range tasks {
			names = append(names, v.Task(t).Name)
		}
		return nil, input.Invalid("task", r.GetTask(), "several tasks of the run have steps", "name one of "+joinFirstEight(names))
	}
	to, err := s.calls.BranchTask(ctx, tenant, call.CallerActor(ctx), call.StepPosition{Task: tasks[0].ID, Node: r.GetFromStep()})
	if no, ok := apierror.RefusalOf(err); ok && no.Field == "node_id" {
		changed := *no
		changed.Field = "from_step"
		return nil, &changed
	}
	if err != nil {
		return nil, err
	}
	return &limpetv1.ReplayRunResponse{TaskRuns: []string{string(to.Task)}}, nil
}
