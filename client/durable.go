package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// DefaultEvictAfter is how long a durable task can wait on its worker if [WithEvictAfter] is not used.
	DefaultEvictAfter = 15 * time.Minute
	// DefaultDurableSlots is the number of durable tasks that a worker can execute at the same time if [WithDurableSlots]
	// is not used.
	DefaultDurableSlots = 1000

	durableSlot = "durable"
	// durableTimeout is the default execution timeout of durable tasks. It is longer than that of other tasks, because it
	// includes the waits on the worker.
	durableTimeout = time.Hour
)

// DurableContext is the context of one attempt of a durable task; see [NewDurableTask].
//
// Its methods are steps. The cluster stores the result of each step, and a later attempt receives it at once instead of
// taking the step again. So each attempt must take the same steps in the same order. Otherwise, the step returns a
// [*StepChangedError]. Don't take steps in several goroutines at the same time, because their order could change.
//
// If a method returns an error because the context has ended, return this error from the task.
type DurableContext interface {
	Context

	// SleepFor waits for a time. The time continues while the task has no worker. The duration must be the same in each
	// attempt.
	SleepFor(d time.Duration) error
	// WaitForEvent waits for an event with the given key, and decodes its payload into out, unless out is nil. The
	// options select the events that count. See [Client.PushWith].
	WaitForEvent(key string, out any, opts ...EventOption) error
	// WaitFor waits until all conditions are met. Use [Any] for alternatives.
	WaitFor(all ...*Condition) (*WaitResult, error)
	// Memo calls compute and stores its value. Later attempts get the stored value as JSON. The function [Memo] also
	// decodes the value.
	Memo(key string, compute func() (any, error)) (json.RawMessage, error)
	// Now returns the current time. Later attempts get the same time.
	Now() (time.Time, error)
	// Resumed returns whether an earlier attempt has already taken steps, and whether this attempt runs on the same worker.
	Resumed() Resumed
}

// Resumed describes how an attempt of a durable task continues the earlier ones.
type Resumed string

// Values of [Resumed].
const (
	// NotResumed means that no earlier attempt has taken a step.
	NotResumed Resumed = ""
	// ResumedWarm means that the worker of the last attempt continues the task. What the task has loaded into the memory
	// of the worker is still there, unless the process has restarted in the meantime.
	ResumedWarm Resumed = "warm"
	// ResumedCold means that another worker continues the task. It must load again what the task needs.
	ResumedCold Resumed = "cold"
)

// StepChangedError means that a durable task has taken another step than an earlier attempt at the same position. Usually,
// the program of the worker has changed since then. A task gets this error only after the replay of a run that had ended.
// Otherwise, the cluster stops the attempt, and holds the task until its program fits again.
type StepChangedError struct {
	// TaskRunID is the id of the task run. Branch and Node are the position of the step.
	TaskRunID    string
	Branch, Node int64
	// Message describes both steps.
	Message string
}

// Error returns the message, which describes both steps.
func (e *StepChangedError) Error() string { return e.Message }

// NewDurableTask adds a durable task to a workflow. A durable task can wait for events, child runs and points in time, for
// days if necessary. The cluster stores its steps; see [DurableContext].
//
// If a task waits for long, the worker evicts it: the context of the attempt ends with [ErrEvicted], and the task no longer
// uses a slot. When the wait has ended, the cluster starts a new attempt. It calls fn again, and the steps that the task has
// already taken return their stored results. So fn must do everything else that has lasting effects in [Memo] or in
// child runs. In a workflow with a sticky strategy, the task returns to its worker.
//
// The Run methods of workflows are steps too, if they get the context of a durable task. Their child runs continue while
// the task has no worker.
func NewDurableTask[In, Out any](w *Workflow[In], name string, fn func(ctx DurableContext, in In) (Out, error), opts ...TaskOption) *Task[Out] {
	t := addDurableTask(w.workflow, name, fn)
	for _, o := range opts {
		o.applyToTask(w.workflow, t)
	}
	w.request.Tasks = append(w.request.Tasks, t)
	return &Task[Out]{w.workflow, name}
}

// NewStandaloneDurableTask declares a workflow with a single task, which is durable. See [NewDurableTask].
func NewStandaloneDurableTask[In, Out any](c *Client, name string, fn func(ctx DurableContext, in In) (Out, error), opts ...StandaloneOption) *StandaloneTask[In, Out] {
	w := newWorkflow(c, name)
	t := addDurableTask(w, name, fn)
	for _, o := range opts {
		o.applyToStandalone(w, t)
	}
	w.request.Tasks = append(w.request.Tasks, t)
	return &StandaloneTask[In, Out]{w, name}
}

// durableTask contains the settings of a durable task that only its worker needs.
type durableTask struct {
	request    *compatv1.CreateTaskOpts
	evictAfter time.Duration
}

func addDurableTask[In, Out any](w *workflow, name string, fn func(DurableContext, In) (Out, error)) *compatv1.CreateTaskOpts {
	t := addTask(w, name, func(ctx Context, in In) (Out, error) {
		c, ok := ctx.(*taskContext)
		if !ok || c.durable == nil {
			var none Out
			return none, NonRetryable(fmt.Errorf("limpet: durable task %q was called without the context of its worker", name))
		}
		return fn(&durableContext{c}, in)
	})
	t.IsDurable, t.SlotRequests, t.Timeout = true, map[string]int32{durableSlot: 1}, durableTimeout.String()
	w.durableTasks[t.GetAction()] = &durableTask{t, DefaultEvictAfter}
	return t
}

// WithEvictAfter sets how long a durable task can wait on its worker. Then it frees its slot until the wait has ended. The
// default is [DefaultEvictAfter].
//
// The worker evicts waiting tasks earlier if they use all its durable slots, if their execution timeout is almost over, or
// if the worker stops. With 0, the task is evicted only if the worker stops or drains.
func WithEvictAfter(d time.Duration) TaskOption {
	return taskOption(func(w *workflow, t *compatv1.CreateTaskOpts) {
		own := w.durableTasks[t.GetAction()]
		switch {
		case own == nil:
			w.problems = append(w.problems, fmt.Errorf("task %q: WithEvictAfter needs a durable task", t.GetReadableId()))
		case d < 0:
			w.problems = append(w.problems, fmt.Errorf("task %q: evict after is %v: must not be negative", t.GetReadableId(), d))
		default:
			own.evictAfter = d
		}
	})
}

// WithDurableSlots sets how many durable tasks the worker can execute at the same time, at least 1. Waiting tasks count until
// they are evicted. Durable tasks don't use the slots of other tasks. The default is [DefaultDurableSlots].
func WithDurableSlots(n int32) WorkerOption { return func(w *Worker) { w.durableSlots = n } }

// Memo calls compute and stores its value with the task run. Later attempts get the stored value without calling compute.
// Use it for everything that can differ between attempts, for example random numbers, and for calls to other services.
//
// If the worker fails before the value is stored, the next attempt calls compute again. If compute returns an error, Memo
// stores nothing and returns the error. Then either call Memo again with the same key, or return an error from the task.
// Don't continue with other steps: compute may succeed in a later attempt, whose steps would then differ.
//
// The value is encoded as JSON. The key must be the same in each attempt.
func Memo[T any](ctx DurableContext, key string, compute func() (T, error)) (T, error) {
	var out T
	raw, err := ctx.Memo(key, func() (any, error) { return compute() })
	if err != nil {
		return out, err
	}
	if err := json.Unmarshal(raw, &out); err != nil {
		return out, NonRetryable(fmt.Errorf("limpet: could not decode the memo %q as %T: %w", key, out, err))
	}
	return out, nil
}

// durableContext implements DurableContext.
type durableContext struct{ *taskContext }

func (c *durableContext) SleepFor(d time.Duration) error {
	_, err := c.WaitFor(After(d))
	return err
}

func (c *durableContext) WaitForEvent(key string, out any, opts ...EventOption) error {
	e := Event(key, opts...)
	res, err := c.WaitFor(e)
	if err != nil || out == nil {
		return err
	}
	return res.Into(e, out)
}

func (c *durableContext) WaitFor(all ...*Condition) (*WaitResult, error) {
	if len(all) == 0 {
		return nil, NonRetryable(errors.New("limpet: WaitFor needs at least one condition"))
	}
	request, keys, err := waitRequest(all)
	if err != nil {
		return nil, NonRetryable(err)
	}
	payload, err := c.durable.wait(c, request)
	if err != nil {
		return nil, err
	}
	return newWaitResult(payload, keys)
}

func (c *durableContext) Memo(key string, compute func() (any, error)) (json.RawMessage, error) {
	return c.durable.memo(c, key, func() ([]byte, error) {
		v, err := compute()
		if err != nil {
			return nil, err
		}
		raw, err := json.Marshal(v)
		if err != nil {
			return nil, NonRetryable(fmt.Errorf("limpet: could not encode the memo %q as JSON: %w", key, err))
		}
		return raw, nil
	})
}

func (c *durableContext) Now() (time.Time, error) {
	return Memo(c, "now", func() (time.Time, error) { return time.Now().UTC(), nil })
}

func (c *durableContext) Resumed() Resumed {
	var r Resumed
	if json.Unmarshal(c.Metadata()[limpetv1.MetadataResumed], &r) != nil {
		return NotResumed
	}
	return r
}

// durableParent returns the attempt of the durable task that ctx belongs to, or nil.
func durableParent(ctx context.Context) *durableAttempt {
	if parent, ok := ctx.Value(taskContextKey{}).(*taskContext); ok {
		return parent.durable
	}
	return nil
}
