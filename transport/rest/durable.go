package rest

import (
	"net/http"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// durableStep describes a step of a durable task.
type durableStep struct {
	Node        int64      `json:"nodeId"`
	Branch      int64      `json:"branchId"`
	Kind        string     `json:"kind"`
	Waits       []waitItem `json:"waitData,omitempty"`
	Satisfied   bool       `json:"isSatisfied"`
	SatisfiedAt *time.Time `json:"satisfiedAt,omitempty"`
	InsertedAt  time.Time  `json:"insertedAt"`
	Label       string     `json:"userMessage,omitempty"`
	Task        string     `json:"taskExternalId"`
	Name        string     `json:"taskDisplayName"`
	// Child is the child run that the step has started.
	Child string `json:"childWorkflowRunId,omitempty"`
}

// waitItem is a sleep, an event or a child run that a step waits for. If Or is set, the item is a list of alternatives,
// and its other fields are empty.
type waitItem struct {
	Kind     string     `json:"kind,omitempty"`
	Sleep    *int64     `json:"sleepDurationMs,omitempty"`
	Event    string     `json:"eventKey,omitempty"`
	Workflow string     `json:"workflowName,omitempty"`
	Or       []waitItem `json:"or,omitempty"`
}

// defaultSteps is the default number of steps in an answer.
const defaultSteps = 1000

// listSteps lists the steps of a durable task, ordered by branch and node.
func (s *server) listSteps(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	limit, offset := q.limitAndOffset(defaultSteps)
	if q.err != nil {
		return nil, q.err
	}
	view, t, err := s.findTask(r, tenant)
	if err != nil {
		return nil, err
	}
	run, _ := view.Run(t.Run)
	name, out := displayName(view.Task(t).Name, run), []durableStep{}
	for x := range view.DurableSteps(t.ID) {
		if offset > 0 {
			offset--
			continue
		}
		if len(out) == limit {
			break
		}
		out = append(out, describeStep(x, name))
	}
	return out, nil
}

func describeStep(x *state.DurableStep, name string) durableStep {
	out := durableStep{
		Node: x.Node, Branch: x.Branch, Satisfied: x.State == state.StepDone || x.State == state.StepFailed, SatisfiedAt: wallTime(x.EndWall), InsertedAt: time.Unix(0, x.Wall).UTC(),
		Task: string(x.Task), Name: name, Child: string(x.Child),
	}
	switch x.Kind {
	case state.StepWait:
		out.Kind, out.Waits, out.Label = "WAIT_FOR", describeConditions(x.Conds), x.Name
	case state.StepChild:
		out.Kind, out.Waits = "RUN", []waitItem{{Kind: "CHILD_WORKFLOW", Workflow: x.Name}}
	case state.StepMemo, state.StepOfMethod:
		out.Kind, out.Label = "MEMO", x.Name
	}
	return out
}

// describeConditions describes the conditions of a wait, with one item for each group of alternatives.
func describeConditions(conds []state.StepCond) (out []waitItem) {
	groups := map[string]int{} // index of each group in out
	for i := range conds {
		c := &conds[i]
		item := waitItem{Kind: "USER_EVENT", Event: c.EventKey}
		if c.IsSleep() {
			item.Kind = "SLEEP"
			if length, err := input.Duration("sleep", c.Text); err == nil {
				item.Sleep = new(length.Milliseconds())
			}
		}
		at, found := groups[c.Group]
		switch {
		case !found:
			groups[c.Group] = len(out)
			out = append(out, item)
		case out[at].Or == nil:
			out[at] = waitItem{Or: []waitItem{out[at], item}}
		default:
			out[at].Or = append(out[at].Or, item)
		}
	}
	return out
}

type restoreAnswer struct {
	Requeued bool `json:"requeued"`
}

// restoreTask queues an evicted task run before one of its steps ends.
func (s *server) restoreTask(r *http.Request, tenant state.TenantID) (any, error) {
	id, err := input.ID("task", r.PathValue("task"))
	if err != nil {
		return nil, err
	}
	restored, err := s.calls.RestoreTask(r.Context(), tenant, operatorName(r), id)
	if err != nil {
		return nil, renameErrorFields(err, "task_external_id", "task")
	}
	return restoreAnswer{restored}, nil
}

// stepPosition is the position of a step of a durable task, in requests and answers.
type stepPosition struct {
	Task   string `json:"taskExternalId"`
	Node   int64  `json:"nodeId"`
	Branch int64  `json:"branchId"`
}

// branchTask runs a durable task again from one of its steps.
func (s *server) branchTask(r *http.Request, tenant state.TenantID) (any, error) {
	var in stepPosition
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	id, err := input.ID("taskExternalId", in.Task)
	if err != nil {
		return nil, err
	}
	to, err := s.calls.BranchTask(r.Context(), tenant, operatorName(r), call.StepPosition{Task: state.TaskRunID(id), Branch: in.Branch, Node: in.Node})
	if err != nil {
		return nil, renameErrorFields(err, "task_external_id", "taskExternalId", "node_id", "nodeId", "branch_id", "branchId")
	}
	return stepPosition{string(to.Task), to.Node, to.Branch}, nil
}

// retryCount returns the number that SDKs use for an attempt of a task run. They don't count evictions.
func retryCount(view state.View, id state.TaskRunID, attempt int32) int32 {
	l, ok := view.DurableLog(id)
	if !ok || l.Evictions == 0 {
		return attempt
	}

	earlierEvictions := l.Evictions
	if t, ok := view.TaskRun(id); ok {
		for _, e := range t.Events() {
			if e.Kind == taskevent.Evicted && e.Attempt >= attempt {
				earlierEvictions--
			}
		}
	}
	return max(0, attempt-earlierEvictions)
}
