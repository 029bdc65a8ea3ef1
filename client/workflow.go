package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Sticky is the sticky strategy of a workflow. It pins each run to one worker.
type Sticky int

// Values of [Sticky].
const (
	// Soft runs prefer their worker. If it has no free slot for a while or is not available, their
	// tasks run on other workers.
	Soft Sticky = iota + 1
	// Hard runs stay on their worker. If it is not available, their tasks wait; see [OnLost].
	Hard
)

// Definition is a [Workflow] or a [StandaloneTask]. Pass it to [WithWorkflows].
type Definition interface{ definition() *workflow }

// A workflow is the part of a definition that does not depend on the types of inputs and outputs.
type workflow struct {
	client   *Client
	request  *compatv1.CreateWorkflowVersionRequest
	handlers map[string]handler // by action; the keys are in lower case
	problems []error
	cleanup  *workflow // frees the state of runs; nil without [WithCleanup]
	// keyLimit is the entry of request that declares the sticky key, or nil.
	keyLimit *compatv1.Concurrency
	// durableTasks contains the settings of the durable tasks, by action.
	durableTasks map[string]*durableTask
	// classOptions is nil unless the workflow belongs to a class.
	classOptions *limpetv1.ClassOptions
}

// handler executes a task. It gets the input as JSON, and returns an output that can be encoded as
// JSON.
type handler func(Context, json.RawMessage) (any, error)

func (w *workflow) definition() *workflow { return w }

// Workflow is a directed graph of tasks with a common input type. Workers need the workflow with
// its tasks. Clients that only start runs can use [NewWorkflow] without adding tasks.
type Workflow[In any] struct{ *workflow }

// WorkflowOption configures a [Workflow] or a [StandaloneTask].
type WorkflowOption interface {
	StandaloneOption
	applyToWorkflow(w *workflow)
}

type workflowOption func(*workflow)

func (o workflowOption) applyToWorkflow(w *workflow) { o(w) }

func (o workflowOption) applyToStandalone(w *workflow, _ *compatv1.CreateTaskOpts) { o(w) }

// StandaloneOption configures a [StandaloneTask]. It is a [WorkflowOption] or a [TaskOption].
type StandaloneOption interface {
	applyToStandalone(w *workflow, t *compatv1.CreateTaskOpts)
}

// WithSticky sets the sticky strategy of the workflow. Without it, the tasks of a run can go to
// different workers.
func WithSticky(s Sticky) WorkflowOption {
	return workflowOption(func(w *workflow) {
		switch s {
		case Soft:
			w.request.Sticky = new(compatv1.StickyStrategy_SOFT)
		case Hard:
			w.request.Sticky = new(compatv1.StickyStrategy_HARD)
		default:
			w.problems = append(w.problems, fmt.Errorf("sticky is %d: must be Soft or Hard", s))
		}
	})
}

// WithEvents adds keys of events. Each event with one of these keys starts a run; see
// [Client.Push].
func WithEvents(keys ...string) WorkflowOption {
	return workflowOption(func(w *workflow) { w.request.EventTriggers = append(w.request.EventTriggers, keys...) })
}

// WithDefaultPriority sets the priority of runs that are started without [WithRunPriority]: 1 is
// low, 2 is medium and 3 is high.
func WithDefaultPriority(p int32) WorkflowOption {
	return workflowOption(func(w *workflow) { w.request.DefaultPriority = &p })
}

// WithDescription sets a description for people.
func WithDescription(text string) WorkflowOption {
	return workflowOption(func(w *workflow) { w.request.Description = text })
}

// NewWorkflow declares a workflow. Add its tasks with [NewTask]. Errors in the definition are
// returned by [NewWorker].
func NewWorkflow[In any](c *Client, name string, opts ...WorkflowOption) *Workflow[In] {
	w := newWorkflow(c, name)
	for _, o := range opts {
		o.applyToWorkflow(w)
	}
	return &Workflow[In]{w}
}

func newWorkflow(c *Client, name string) *workflow {
	w := &workflow{
		client: c, request: &compatv1.CreateWorkflowVersionRequest{Name: name}, handlers: map[string]handler{}, durableTasks: map[string]*durableTask{},
	}
	if strings.TrimSpace(name) == "" {
		w.problems = append(w.problems, errors.New("the name of a workflow must not be empty"))
	}
	return w
}

// check returns an error that lists all problems of the definition.
func (w *workflow) check() error {
	problems := slices.Clone(w.problems)
	if w.cleanup != nil && w.request.GetSticky() != compatv1.StickyStrategy_HARD {
		problems = append(problems, errors.New("WithCleanup needs WithSticky(Hard): otherwise, several workers can have state of one run"))
	}
	if w.keyLimit != nil && w.keyLimit.GetName() == "" {
		problems = append(problems, errors.New("WithRunsPerKey needs WithStickyKey"))
	}
	if len(w.request.GetTasks()) == 0 {
		problems = append(problems, errors.New("the workflow has no tasks: add one with NewTask"))
	}
	if err := errors.Join(problems...); err != nil {
		return fmt.Errorf("limpet: workflow %q: %w", w.request.GetName(), err)
	}
	return nil
}

func (w *workflow) registerDefinition(ctx context.Context) error {
	if w.cleanup != nil {
		ctx = metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderCleanup, w.cleanup.request.GetName())
	}
	return w.client.call(ctx, fmt.Sprintf("register workflow %q", w.request.GetName()), func(ctx context.Context, conn grpc.ClientConnInterface) error {
		if w.classOptions != nil {
			return w.registerWithClassOptions(ctx, warningConn{conn, w.client})
		}
		_, err := compatv1.NewAdminServiceClient(warningConn{conn, w.client}).PutWorkflow(ctx, w.request)
		return err
	})
}

func (w *workflow) registerWithClassOptions(ctx context.Context, conn grpc.ClientConnInterface) error {
	encoded, err := proto.Marshal(w.request)
	if err == nil {
		_, err = limpetv1.NewMemberClient(conn).PutClassWorkflow(ctx, &limpetv1.PutClassWorkflowRequest{Workflow: encoded, Options: w.classOptions})
	}
	return err
}

// Name returns the name of the workflow.
func (w *Workflow[In]) Name() string { return w.request.GetName() }
