package limpet

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// Task is a task of a [Workflow]. Out is the type of its output.
type Task[Out any] struct {
	workflow *workflow
	name     string
}

// Parent is a [Task] with any type of output. Pass it to [WithParents].
type Parent interface{ workflowAndName() (*workflow, string) }

func (t *Task[Out]) workflowAndName() (*workflow, string) { return t.workflow, t.name }

// Name returns the name of the task.
func (t *Task[Out]) Name() string { return t.name }

// Output returns the output of the task in the current run. The task that calls it must have this task as a parent; see
// [WithParents]. If it is not a parent, or if the output has another type, Output returns an error that is not retried.
func (t *Task[Out]) Output(ctx Context) (Out, error) {
	var out Out
	raw, ok := ctx.ParentOutput(t.name)
	if !ok {
		return out, NonRetryable(fmt.Errorf("limpet: task %q is not a parent of task %q, or was skipped: add it to WithParents", t.name, ctx.TaskName()))
	}
	if err := json.Unmarshal(raw, &out); err != nil {
		return out, NonRetryable(fmt.Errorf("limpet: could not decode the output of task %q as %T: %w", t.name, out, err))
	}
	return out, nil
}

// From returns the output of the task in a completed run.
func (t *Task[Out]) From(r *Result) (Out, error) {
	var out Out
	err := r.Into(t.name, &out)
	return out, err
}

// TaskOption configures a task of a [Workflow], a [StandaloneTask], or a method of a [Class].
type TaskOption interface {
	StandaloneOption
	MethodOption
	applyToTask(w *workflow, t *compatv1.CreateTaskOpts)
}

type taskOption func(*workflow, *compatv1.CreateTaskOpts)

func (o taskOption) applyToTask(w *workflow, t *compatv1.CreateTaskOpts)       { o(w, t) }
func (o taskOption) applyToStandalone(w *workflow, t *compatv1.CreateTaskOpts) { o(w, t) }

// WithParents adds tasks of the same workflow that must complete before this task starts.
func WithParents(parents ...Parent) TaskOption {
	return taskOption(func(w *workflow, t *compatv1.CreateTaskOpts) {
		for _, p := range parents {
			of, name := p.workflowAndName()
			if of != w {
				w.problems = append(w.problems, fmt.Errorf("task %q: its parent %q belongs to another workflow", t.GetReadableId(), name))
			}
			t.Parents = append(t.Parents, name)
		}
	})
}

// WithRetries sets how many times a failed task is retried. The default is 0.
func WithRetries(n int32) TaskOption {
	return taskOption(func(_ *workflow, t *compatv1.CreateTaskOpts) { t.Retries = n })
}

// WithMaxReassignments limits how many times the task runs again because its worker was lost, or didn't start it. After
// one more such loss, the task fails without a retry. Use 0 if a second execution is unsafe. The limit of the cluster, by
// default 10, applies too.
func WithMaxReassignments(n int32) TaskOption {
	return taskOption(func(w *workflow, t *compatv1.CreateTaskOpts) {
		if n < 0 {
			w.problems = append(w.problems, fmt.Errorf("task %q: WithMaxReassignments(%d): must be 0 or more", t.GetReadableId(), n))
		}
		t.MaxReassignmentsAllowed = &n
	})
}

// WithBackoff delays retries. After n failures, the delay is the n-th power of factor, in seconds, but not longer than
// the given maximum. The factor must be from 1 to 1000, and the maximum from one second to 24 hours. Fractions of a
// second in the maximum are ignored.
func WithBackoff(factor float32, maxDelay time.Duration) TaskOption {
	return taskOption(func(_ *workflow, t *compatv1.CreateTaskOpts) {
		t.BackoffFactor, t.BackoffMaxSeconds = &factor, new(int32(min(maxDelay/time.Second, math.MaxInt32)))
	})
}

// WithExecutionTimeout limits the duration of each attempt. The default is 60 seconds, unless the
// cluster has another setting. For durable tasks, it is an hour. It includes their waits, but not the
// time when they are evicted.
func WithExecutionTimeout(d time.Duration) TaskOption {
	return taskOption(func(_ *workflow, t *compatv1.CreateTaskOpts) { t.Timeout = d.String() })
}

// WithScheduleTimeout limits the time that the task waits for a worker. The task fails when it is
// over. The default is 5 minutes, unless the cluster has another setting.
func WithScheduleTimeout(d time.Duration) TaskOption {
	return taskOption(func(_ *workflow, t *compatv1.CreateTaskOpts) { t.ScheduleTimeout = new(d.String()) })
}

// WithTaskSlots sets how many slots of its worker the task uses. The default is 1. Durable tasks use durable slots; see
// [WithDurableSlots].
func WithTaskSlots(n int32) TaskOption {
	return taskOption(func(_ *workflow, t *compatv1.CreateTaskOpts) {
		for kind := range t.GetSlotRequests() {
			t.SlotRequests[kind] = n
		}
	})
}

// LabelWish describes the value that a task wants for a label of its worker.
type LabelWish struct {
	// Value is the wanted value, a string or an int.
	Value any
	// If Required is true, the task runs only on workers with this value. Otherwise it prefers
	// them, and Weight says how strongly compared with other labels. A Weight of 0 means 100.
	Required bool
	Weight   int32
}

// WithDesiredLabels selects workers for the task by their labels. The keys of the map are names of
// labels.
func WithDesiredLabels(wishes map[string]LabelWish) TaskOption {
	return taskOption(func(w *workflow, t *compatv1.CreateTaskOpts) {
		t.WorkerLabels = map[string]*compatv1.DesiredWorkerLabels{}
		for key, wish := range wishes {
			d := &compatv1.DesiredWorkerLabels{Required: &wish.Required}
			if wish.Weight != 0 {
				d.Weight = &wish.Weight
			}
			switch v := wish.Value.(type) {
			case string:
				d.StrValue = &v
			case int:
				n, err := encodeNumber(v)
				if err != nil {
					w.problems = append(w.problems, fmt.Errorf("task %q: label %q: %w", t.GetReadableId(), key, err))
				}
				d.IntValue = &n
			default:
				w.problems = append(w.problems, fmt.Errorf("task %q: label %q is a %T: must be a string or an int", t.GetReadableId(), key, v))
			}
			t.WorkerLabels[key] = d
		}
	})
}

// NewTask adds a task to a workflow. The input and the output are encoded as JSON. The output must
// be a JSON object, otherwise the task fails. An error or a panic of fn fails the attempt, and the
// task is retried; see [WithRetries] and [NonRetryable].
func NewTask[In, Out any](w *Workflow[In], name string, fn func(ctx Context, in In) (Out, error), opts ...TaskOption) *Task[Out] {
	t := addTask(w.workflow, name, fn)
	for _, o := range opts {
		o.applyToTask(w.workflow, t)
	}
	w.request.Tasks = append(w.request.Tasks, t)
	return &Task[Out]{w.workflow, name}
}

// OnFailure sets the task that runs after another task of the workflow has failed. [Context.Errors]
// returns the errors.
func OnFailure[In, Out any](w *Workflow[In], fn func(ctx Context, in In) (Out, error), opts ...TaskOption) {
	t := addTask(w.workflow, "on-failure", fn)
	for _, o := range opts {
		o.applyToTask(w.workflow, t)
	}
	w.request.OnFailureTask = t
}

const defaultSlotType = "default"

func addTask[In, Out any](w *workflow, name string, fn func(Context, In) (Out, error)) *compatv1.CreateTaskOpts {
	action := naming.Action(w.request.GetName(), name)
	if strings.TrimSpace(name) == "" {
		w.problems = append(w.problems, errors.New("the name of a task must not be empty"))
	}
	if slices.ContainsFunc(w.request.GetTasks(), func(t *compatv1.CreateTaskOpts) bool { return naming.Fold(t.GetReadableId()) == naming.Fold(name) }) {
		w.problems = append(w.problems, fmt.Errorf("two tasks have the name %q; names must differ in more than upper and lower case", name))
	}
	w.handlers[action] = func(ctx Context, raw json.RawMessage) (any, error) {
		var in In
		if err := json.Unmarshal(raw, &in); err != nil {
			return nil, NonRetryable(fmt.Errorf("could not decode the input as %T: %w", in, err))
		}
		return fn(ctx, in)
	}
	return &compatv1.CreateTaskOpts{ReadableId: name, Action: action, Inputs: "{}", SlotRequests: map[string]int32{defaultSlotType: 1}}
}

// StandaloneTask is a workflow with a single task.
type StandaloneTask[In, Out any] struct {
	*workflow
	name string
}

// NewStandaloneTask declares a workflow with a single task. Both have the given name.
func NewStandaloneTask[In, Out any](c *Client, name string, fn func(ctx Context, in In) (Out, error), opts ...StandaloneOption) *StandaloneTask[In, Out] {
	w := newWorkflow(c, name)
	t := addTask(w, name, fn)
	for _, o := range opts {
		o.applyToStandalone(w, t)
	}
	w.request.Tasks = append(w.request.Tasks, t)
	return &StandaloneTask[In, Out]{w, name}
}

// Name returns the name of the task.
func (t *StandaloneTask[In, Out]) Name() string { return t.name }
