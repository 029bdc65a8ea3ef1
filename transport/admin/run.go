package admin

import (
	"cmp"
	"context"
	"errors"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// waitingStatus selects unfinished runs that make no progress: see [findBlockingTask]. Requests can contain it in their
// list of statuses, although no run has a status with this name.
const waitingStatus = "waiting"

// parseStatuses parses a list of run statuses with commas between them. waiting is true if the list contains
// [waitingStatus]. An empty text means any status.
func parseStatuses(got string) (out []state.Status, waiting bool, err error) {
	if got == "" {
		return nil, false, nil
	}
	for name := range strings.SplitSeq(got, ",") {
		if strings.EqualFold(strings.TrimSpace(name), waitingStatus) {
			waiting = true
			continue
		}
		status, ok := runfilter.ParseStatus(strings.TrimSpace(name))
		if !ok {
			return nil, false, input.Invalid("status", name, "must be one of queued, running, completed, failed, cancelled, waiting, refused", "")
		}
		out = append(out, status)
	}
	return out, waiting, nil
}

func matchesIgnoringCase(want, have string) bool { return want == "" || strings.EqualFold(want, have) }

// GetRun returns a run with its tasks. The run can be in the state or in the history.
func (s *Service) GetRun(ctx context.Context, r *limpetv1.GetRunRequest) (*limpetv1.GetRunResponse, error) {
	tenant, err := call.Tenant(ctx)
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
	out := runDetails(v, run)
	out.Steps = lastMethodSteps(v, v.MustTaskRun(run.Tasks[0]))
	if r.GetEvents() {
		for _, t := range out.GetTasks() {
			t.Events = taskEvents(v, state.TaskRunID(t.GetId()))
		}
	}
	if r.GetStreamed() {
		for _, t := range out.GetTasks() {
			t.Streamed, t.StreamedOmitted = streamedText(v, state.TaskRunID(t.GetId()), maxStreamedBytes/len(out.GetTasks()))
		}
	}
	return out, nil
}

// findInUpToDateState calls find. If find returns "not found", findInUpToDateState waits until this node is up to date, and calls find
// again: the object may have just been created through another node.
func (s *Service) findInUpToDateState(ctx context.Context, find func(state.View) error) error {
	err := find(s.view())
	if no, ok := errors.AsType[*fsm.Refusal](err); !ok || no.Code != fsm.CodeNotFound {
		return err
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return err
	}
	return find(s.view())
}

// findRunInUpToDateState returns the run in the up-to-date state with this id or a unique prefix of it.
func (s *Service) findRunInUpToDateState(ctx context.Context, tenant state.TenantID, id string) (run *state.Run, err error) {
	err = s.findInUpToDateState(ctx, func(v state.View) (err error) {
		run, err = findRun(v, tenant, id)
		return err
	})
	return run, err
}

// findWorkerInUpToDateState returns the worker in the up-to-date state with this id, a unique prefix of it, this name or this
// identity.
func (s *Service) findWorkerInUpToDateState(ctx context.Context, tenant state.TenantID, id string) (w *state.Worker, err error) {
	err = s.findInUpToDateState(ctx, func(v state.View) (err error) {
		w, err = findWorker(v, tenant, id)
		return err
	})
	return w, err
}

// findWorkerForRunsInUpToDateState is like findWorkerInUpToDateState, for a worker that the caller has chosen to run tasks: see [findWorkerForRuns].
func (s *Service) findWorkerForRunsInUpToDateState(ctx context.Context, tenant state.TenantID, id string) (w *state.Worker, err error) {
	err = s.findInUpToDateState(ctx, func(v state.View) (err error) {
		w, err = findWorkerForRuns(v, tenant, id)
		return err
	})
	return w, err
}

// desiredWorker returns the ID of the worker to which a new run is to be pinned. If the caller has named the worker, and
// only lost workers have this name, desiredWorker returns an error: most of them never return, because a program gets a
// new ID whenever it starts. A worker with an identity keeps its ID, so a run can wait for it.
func (s *Service) desiredWorker(ctx context.Context, tenant state.TenantID, id string) (string, error) {
	w, err := s.findWorkerForRunsInUpToDateState(ctx, tenant, id)
	if err != nil {
		return "", err
	}
	if w.Lease.State == state.LeaseLost && w.Identity == "" && hasNameOrIdentity(w, id) {
		next := "start it again"
		if w.Status() == state.WorkerDrained && w.Drained {
			next = "resume it with `limpet worker resume`"
		}
		return "", &fsm.Refusal{
			Code: fsm.CodeConflict, Field: "worker", Got: id, Want: lostWorkerText(s.view(), w),
			Hint: next + ", and wait until `limpet worker list` shows it as live; or start the run without a worker",
		}
	}
	return string(w.ID), nil
}

// findRunInStateOrHistory returns a run from the state or the history, and a view that contains it. The id can be a
// prefix that is unique in the state, or else in the history.
func (s *Service) findRunInStateOrHistory(ctx context.Context, tenant state.TenantID, id string) (v state.View, run *state.Run, err error) {
	err = s.findInUpToDateState(ctx, func(now state.View) (err error) {
		v, run, err = s.findRunInViewOrHistory(ctx, now, tenant, id)
		return err
	})
	return v, run, err
}

// findRunInViewOrHistory is like findRunInStateOrHistory, but searches only the given state and the history.
func (s *Service) findRunInViewOrHistory(ctx context.Context, v state.View, tenant state.TenantID, id string) (state.View, *state.Run, error) {
	run, err := findRun(v, tenant, id)
	if no, ok := errors.AsType[*fsm.Refusal](err); !ok || no.Code != fsm.CodeNotFound {
		return v, run, err
	}
	if !ids.Valid(id) {
		whole, failure := s.completePastID(ctx, v, tenant, id)
		if id = whole; id == "" {
			return v, nil, cmp.Or(failure, err)
		}
	}
	past, a, lost := call.Past(ctx, s.cfg.Backend, tenant, id)
	if lost != nil {
		return v, nil, lost
	}
	if a == nil || string(a.Run.ID) != id {
		return v, nil, err
	}
	return past, a.Run, nil
}

// completePastID returns the ID of the only run in the history that begins with prefix, or an empty string.
func (s *Service) completePastID(ctx context.Context, v state.View, tenant state.TenantID, prefix string) (string, error) {
	const anyID = "00000000-0000-0000-0000-000000000000"
	if prefix == "" || len(prefix) > len(anyID) || !ids.Valid(prefix+anyID[len(prefix):]) {
		return "", nil
	}
	f := runfilter.New(tenant)
	f.IDPrefix = prefix
	var found []string
	_, err := s.calls.VisitPast(ctx, v, f, state.RunEnd{}, func(p *call.PastRun) bool {
		found = append(found, string(p.End.Run))
		return len(found) < 2
	})
	switch {
	case err != nil || len(found) == 0:
		return "", err
	case len(found) > 1:
		return "", ambiguousRunError(prefix, found[0])
	}
	return found[0], nil
}

func ambiguousRunError(prefix, example string) error {
	return input.Invalid("id", prefix, "matches several run IDs", "use a longer prefix, such as "+example)
}

// WaitRun waits until the run has finished, and returns it. It returns an error when the deadline of the call expires.
func (s *Service) WaitRun(ctx context.Context, r *limpetv1.GetRunRequest) (*limpetv1.GetRunResponse, error) {
	out, err := s.GetRun(ctx, r)
	if err != nil {
		return nil, err
	}
	id := state.RunID(out.GetRun().GetId())
	if _, live := s.view().Run(id); !live {
		return out, nil // the run is in the history, so it has finished
	}
	gate, err := s.cfg.Hub.EndSignal()
	if err != nil {
		return nil, err
	}
	waiter := class.Waiter{Backend: s.cfg.Backend, Hub: s.cfg.Hub, Limit: class.NoLimit, NodeEnd: gate.Done()}
	switch last, err := waiter.Wait(ctx, id); {
	case err != nil:
		return nil, err
	case last.IsInterrupted:
		return nil, gate.Err()
	case last.Run == nil: // the run has finished and moved to the history meanwhile
		return s.GetRun(ctx, &limpetv1.GetRunRequest{Id: string(id)})
	default:
		return runDetails(last.View.AtWall(s.cfg.Now()), last.Run), nil
	}
}

// CancelRun cancels the unfinished tasks of a run.
func (s *Service) CancelRun(ctx context.Context, r *limpetv1.CancelRunRequest) (*limpetv1.CancelRunResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	run, err := s.findChangeableRun(ctx, tenant, r.GetId())
	if err != nil {
		return nil, err
	}
	if run.FreesKey() && !run.Status.Final() && !r.GetDiscardState() {
		return nil, refusal.New(fsm.CodeConflict, "id", string(run.ID), cause.Because(cause.FreeRunNotCancelled, run.Sticky.ID.Name()))
	}
	res, err := s.calls.Propose(ctx, "cancel the run", &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
		TenantId: string(tenant), Ids: []string{string(run.ID)}, Reason: "cancelled by an operator", Actor: call.CallerActor(ctx), Children: r.GetChildren(),
		DiscardState: r.GetDiscardState(),
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.CancelRunResponse{TaskRuns: res.IDs}, nil
}

// ReplayRun runs all tasks of a run again, or a durable task from one of its steps.
func (s *Service) ReplayRun(ctx context.Context, r *limpetv1.ReplayRunRequest) (*limpetv1.ReplayRunResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if r.GetFromStep() != 0 || r.GetTask() != "" {
		return s.replayFromStep(ctx, tenant, r)
	}
	_, run, err := s.findRunInStateOrHistory(ctx, tenant, r.GetId())
	if err != nil {
		return nil, err
	}
	tasks, err := s.calls.ReplayTasks(ctx, tenant, call.CallerActor(ctx), []string{string(run.ID)}, nil)
	if no, ok := errors.AsType[*fsm.Refusal](err); ok && no.Field == "external_ids" {
		renamed := *no
		renamed.Field = "id"
		return nil, &renamed
	}
	if err != nil {
		return nil, err
	}
	v := s.view()
	if replayed, ok := v.Run(run.ID); ok && run.Status != state.Completed {
		s.calls.Warn(ctx, keptFailures(v, replayed)...)
	}
	return &limpetv1.ReplayRunResponse{TaskRuns: tasks}, nil
}

// findChangeableRun returns a run that can still be changed, because it is in the state. If the run has moved to the history,
// the error says that it can no longer be changed.
func (s *Service) findChangeableRun(ctx context.Context, tenant state.TenantID, id string) (*state.Run, error) {
	run, err := s.findRunInUpToDateState(ctx, tenant, id)
	if no, ok := errors.AsType[*fsm.Refusal](err); ok {
		return nil, call.RefusalForPastRun(ctx, s.cfg.Backend, tenant, no)
	}
	return run, err
}

// findRun returns the run in the state with this id or a unique prefix of it.
func findRun(v state.View, tenant state.TenantID, id string) (*state.Run, error) {
	if id != "" { // every id begins with an empty text, so an empty id would match any run
		if run, err := findRunByPrefix(v, tenant, id); run != nil || err != nil {
			return run, err
		}
	}
	return nil, notFoundError("id", id, "no such run", "see `limpet run list`")
}

func notFoundError(field, got, want, hint string) error {
	return apierror.NotFound(field, got, want, hint)
}

func conflictError(field, got string, err error) error {
	if no, ok := apierror.RefusalOf(err); ok {
		return no
	}
	if errors.Is(err, clusterapi.ErrNoNode) {
		return &fsm.Refusal{Code: fsm.CodeNotFound, Field: field, Got: input.Shorten(got), Want: err.Error(), Hint: "see `limpet cluster status`"}
	}
	return &fsm.Refusal{Code: fsm.CodeConflict, Field: field, Got: input.Shorten(got), Want: err.Error()}
}

// TriggerRun starts a run. The desired worker can be given by id, by a prefix of the id, or by name.
// The audit log records an operator's call of a method.
func (s *Service) TriggerRun(ctx context.Context, r *limpetv1.TriggerRunRequest) (*limpetv1.TriggerRunResponse, error) {
	if err := s.recordTriggeredCall(ctx, r); err != nil {
		return nil, err
	}
	id, err := s.trigger(ctx, s.calls, r)
	if err != nil {
		return nil, err
	}
	return &limpetv1.TriggerRunResponse{Id: id}, nil
}

// runRequestFields contains the fields that TriggerRunRequest and PlanRunRequest have in common.
type runRequestFields interface {
	GetWorkflow() string
	GetInput() string
	GetMetadata() string
	GetPriority() int32
	GetDesiredWorker() string
}

// trigger checks a request for a new run, starts the run, and returns its id. PlanRun passes calls with a
// [planningBackend], which only predicts the result, so that no run starts.
func (s *Service) trigger(ctx context.Context, calls *call.Cluster, r runRequestFields) (string, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return "", err
	}
	if err := input.Name("name", r.GetWorkflow()); err != nil {
		return "", err
	}
	payload, err := input.Payload("input", []byte(r.GetInput()))
	if err != nil {
		return "", err
	}
	metadata, err := input.Object("metadata", []byte(r.GetMetadata()))
	if err != nil {
		return "", err
	}
	priority := new(r.GetPriority())
	if *priority == 0 {
		priority = nil // use the priority of the workflow
	}
	if _, err := input.Priority("priority", priority); err != nil {
		return "", err
	}
	metadata, onLost, err := request.Metadata("metadata", metadata)
	if err != nil {
		return "", err
	}
	desired := r.GetDesiredWorker()
	if desired != "" {
		if desired, err = s.desiredWorker(ctx, tenant, desired); err != nil {
			return "", err
		}
	}
	id, err := call.NewID()
	if err != nil {
		return "", err
	}
	id, err = class.Start(ctx, calls, tenant, &limpetv1.RunSpec{
		RunId: id, Workflow: r.GetWorkflow(), Input: payload, Metadata: metadata,
		Priority: r.GetPriority(), DesiredWorker: desired, OnLost: onLost,
	}, nil)
	if no, ok := errors.AsType[*fsm.Refusal](err); ok {
		return "", no // without the details about a used idempotency key that SDKs get
	}
	return id, err
}

// ReleaseKey releases an idempotency key, so that another run can start with it. The request contains either the key or
// its run.
func (s *Service) ReleaseKey(ctx context.Context, r *limpetv1.ReleaseKeyRequest) (*limpetv1.ReleaseKeyResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if (r.GetRun() == "") == (r.GetKey() == "") {
		return nil, input.Invalid("run", r.GetRun(), "name either the run or the key", "")
	}
	key, run := r.GetKey(), state.RunID("")
	if r.GetRun() != "" {
		_, x, err := s.findRunInStateOrHistory(ctx, tenant, r.GetRun())
		if err != nil {
			return nil, err
		}
		if x.Key == "" {
			return nil, input.Invalid("run", string(x.ID), "the run has no idempotency key", "only runs of workflows with an idempotency expression have one")
		}
		key, run = x.Key, x.ID
	}
	holder, err := s.calls.ReleaseKey(ctx, tenant, call.CallerActor(ctx), key, run)
	if err != nil {
		return nil, err
	}
	return &limpetv1.ReleaseKeyResponse{Key: key, Run: holder}, nil
}
