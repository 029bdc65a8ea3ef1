package rpc

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/taskerror"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

// PutClassWorkflow registers a method or the free workflow of a class with options. Unlike PutWorkflow, it refuses a workflow
// that can't run, because only Limpet's own libraries call it.
func (m *memberService) PutClassWorkflow(ctx context.Context, r *limpetv1.PutClassWorkflowRequest) (*limpetv1.PutClassWorkflowResponse, error) {
	var registration compatv1.CreateWorkflowVersionRequest
	if proto.Unmarshal(r.GetWorkflow(), &registration) != nil {
		return nil, input.Invalid("workflow", itoa(len(r.GetWorkflow()))+" bytes", "must be an encoded CreateWorkflowVersionRequest", "")
	}
	options, needs := r.GetOptions(), feature.WorkerClasses // see [limpetv1.HeaderClasses]
	switch {
	case options.GetStored():
		needs = feature.StoredClasses
	case options.GetShared():
		needs = feature.SharedMethods
	case options.GetUnrecorded():
		needs = feature.UnrecordedRuns
	}
	if len(options.ProtoReflect().GetUnknown()) > 0 {
		return nil, input.Invalid("options", registration.GetName(), "has an option that this version doesn't know", "upgrade the nodes")
	}
	if err := m.cluster.Require(needs); err != nil {
		return nil, err
	}
	d, err := convertDefinition(ctx, &registration)
	if err != nil {
		return nil, err
	}
	if options.GetStored() || options.GetUnrecorded() || options.GetShared() {
		d.ClassOptions = options
	}
	if options.GetShared() {
		d.Concurrency = slices.DeleteFunc(d.GetConcurrency(), isKeyLimit)
		if m.cfg.Backend.View().Has(feature.SharedCallLimits) {
			d.Concurrency = append(d.Concurrency, &limpetv1.Concurrency{
				Expression: state.MethodKeyExpression, MaxRuns: limpetv1.SharedSlots, Strategy: int32(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
			})
		}
		d.Tasks[0].Slots = []*limpetv1.SlotRequest{{Type: limpetv1.SharedSlotType, Units: 1}}
	}
	markUnknownOptions(d, &registration)
	version, _, err := m.putDefinition(ctx, d)
	if err == nil {
		m.cluster.Warn(ctx, workflowWarnings(m.cfg.Backend.View(), d, version, &registration)...)
	}
	return &limpetv1.PutClassWorkflowResponse{}, err
}

// sharedSlotsOfWorker lets a hundred keys of one worker reach the limit of a shared method.
const sharedSlotsOfWorker = 100 * limpetv1.SharedSlots

// widenSharedSlots raises the slots for shared calls in a registration, if PutClassWorkflow limits these calls for each key.
func widenSharedSlots(v state.View, slots []*limpetv1.SlotRequest) {
	for _, x := range slots {
		if x.GetType() == limpetv1.SharedSlotType && x.GetUnits() == limpetv1.SharedSlots && v.Has(feature.SharedCallLimits) {
			x.Units = sharedSlotsOfWorker
		}
	}
}

// CommitCall is like a report of completion with SendStepActionEvent, for a call of a stored class.
func (m *memberService) CommitCall(ctx context.Context, r *limpetv1.CommitCallRequest) (*limpetv1.CommitCallResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_run_id", r.GetTaskRunId())
	if err := cmp.Or(err, input.NotNegative("attempt", r.GetAttempt())); err != nil {
		return nil, err
	}
	attempt := call.Report{Kind: compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, TaskRun: state.TaskRunID(id), Attempt: r.GetAttempt(), Proof: r.GetProof()}
	attempt.Times = m.reports.CallTimes(ctx)
	// A refused report would leave the attempt running until its timeout.
	fail := func(code, why string, isFinal bool) (*limpetv1.CommitCallResponse, error) {
		attempt.Payload, attempt.NoRetry = taskerror.Mark(code, input.Clean("nothing was stored: "+why), ""), isFinal
		return &limpetv1.CommitCallResponse{}, m.reports.Propose(ctx, t, attempt)
	}
	if err := class.CheckEventLimits(r.GetCommit().GetEvents()); err != nil {
		return fail(taskerror.StateLimit, err.Error(), true)
	}
	if err := class.CheckCommit(r.GetCommit()); err != nil {
		return fail(taskerror.BadState, err.Error(), true)
	}
	if size := class.AddedBytes(r.GetCommit()); size > limpetv1.MaxStoredKeyBytes {
		return fail(taskerror.StateLimit, fmt.Sprintf("the changes have %d bytes, but the limit for a key is %d", size, limpetv1.MaxStoredKeyBytes), true)
	}
	completion := attempt
	completion.Kind, completion.Payload, completion.Commit = compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, r.GetOutput(), r.GetCommit()
	err = m.reports.Propose(ctx, t, completion)
	if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeExhausted { // a node is low on memory
		return fail(taskerror.StateLimit, no.Want, false)
	}
	return &limpetv1.CommitCallResponse{}, err
}

// LoadState returns the state for a call that the calling worker executes. So a worker's token can't read other keys.
func (m *memberService) LoadState(ctx context.Context, r *limpetv1.LoadStateRequest) (*limpetv1.LoadStateResponse, error) {
	worker, workerErr := input.ID("worker_id", r.GetWorkerId())
	task, taskErr := input.ID("task_run_id", r.GetTaskRunId())
	if err := cmp.Or(workerErr, taskErr); err != nil {
		return nil, err
	}
	if err := m.cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	w, err := m.cluster.OwnWorker(ctx, state.WorkerID(worker))
	if err != nil {
		return nil, err
	}
	view, out := m.cfg.Backend.View(), &limpetv1.LoadStateResponse{}
	t, ok := view.TaskRun(state.TaskRunID(task))
	if !ok || t.Worker != w.ID || !t.Status.Held() || !t.Commits {
		return nil, &fsm.Refusal{Code: fsm.CodeConflict, Field: "task_run_id", Got: task, Want: "must be a call of a stored class that this worker holds"}
	}
	run := view.MustRun(t.Run)
	out.Cursor = call.CursorForCall(view, run).String()
	if k, ok := view.StoredKey(run.Sticky.ID); ok {
		out.Version, out.Fields = k.Version, class.StateFields(k)
	}
	return out, nil
}

// GetState returns the stored data of a key.
func (m *memberService) GetState(ctx context.Context, r *limpetv1.GetStateRequest) (*limpetv1.GetStateResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	stored, _, err := class.StoredKey(ctx, m.cluster, t, r.GetSpace(), r.GetKey())
	return &limpetv1.GetStateResponse{Stored: stored}, err
}

// ListStates returns a page of the stored keys of a class.
func (m *memberService) ListStates(ctx context.Context, r *limpetv1.ListStatesRequest) (*limpetv1.ListStatesResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	return class.ListStoredKeys(ctx, m.cluster, t, r)
}
