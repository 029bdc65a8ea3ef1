package class

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file serves the worker that executes a call, from the assignment until the commit.

const (
	maxAttemptsToCheck = 1000
	// waitsTimeout limits the time for forwarding a worker's waits to the leader. The worker reports them again anyway.
	waitsTimeout = time.Second
)

// LoadState returns the state for a call that the calling worker executes. So a worker's token can't read other keys.
func (s *Service) LoadState(ctx context.Context, r *limpetv1.LoadStateRequest) (*limpetv1.LoadStateResponse, error) {
	worker, workerErr := input.ID("worker_id", r.GetWorkerId())
	task, taskErr := input.ID("task_run_id", r.GetTaskRunId())
	if err := cmp.Or(workerErr, taskErr); err != nil {
		return nil, err
	}
	if err := s.Cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	w, err := s.Cluster.OwnWorker(ctx, state.WorkerID(worker))
	if err != nil {
		return nil, err
	}
	values, err := s.Cluster.ReadValues(ctx)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	view := values.View
	t, ok := view.TaskRun(state.TaskRunID(task))
	if !ok || t.Worker != w.ID || !t.Status.Held() || !t.Commits {
		return nil, &fsm.Refusal{Code: fsm.CodeConflict, Field: "task_run_id", Got: task, Want: "must be a call of a stored class that this worker holds"}
	}
	run := view.MustRun(t.Run)
	k, ok := view.StoredKey(run.Sticky.ID)
	if !ok {
		return describeState(view, run, &state.StoredKey{}), nil
	}
	if k, err = values.Load(k); err != nil {
		return nil, err
	}
	return describeState(view, run, k), nil
}

// EncodeState returns the answer of LoadState as a field for the assignment of a call. loaded must contain its values, and have
// the version that the key has in view.
func EncodeState(view state.View, run *state.Run, loaded *state.StoredKey) []byte {
	encoded, err := proto.Marshal(describeState(view, run, loaded))
	if err != nil {
		return nil // the worker calls LoadState, which reports the error
	}
	return encoded
}

func describeState(view state.View, run *state.Run, loaded *state.StoredKey) *limpetv1.LoadStateResponse {
	return &limpetv1.LoadStateResponse{
		Version: loaded.Version, Fields: StateFields(loaded), Cursor: view.CursorForCall(run).String(),
		Lists: describeLists(loaded, func(l *state.StoredList) string { return l.Generation }),
	}
}

// RenewFence gives the sticky key of a task run of the calling worker a higher fence.
func (s *Service) RenewFence(ctx context.Context, r *limpetv1.RenewFenceRequest) (*limpetv1.RenewFenceResponse, error) {
	worker, workerErr := input.ID("worker_id", r.GetWorkerId())
	task, taskErr := input.ID("task_run_id", r.GetTaskRunId())
	if err := cmp.Or(workerErr, taskErr); err != nil {
		return nil, err
	}
	w, err := s.Cluster.OwnWorker(ctx, state.WorkerID(worker))
	if err != nil {
		return nil, err
	}
	if !s.Cluster.Backend.View().Has(feature.FenceRenewal) { // a refusal would fail each call of the key until the upgrade ends
		return &limpetv1.RenewFenceResponse{Fence: r.GetFence()}, nil
	}
	by := request.Caller(ctx)
	res, err := s.Cluster.Propose(ctx, "renew the fence of task run "+task, &limpetv1.Command{Kind: &limpetv1.Command_RenewFence{
		RenewFence: &limpetv1.RenewFence{TenantId: string(w.Tenant), TaskRunId: task, Fence: r.GetFence(), Token: by.Token, Incarnation: by.Incarnation},
	}})
	if err != nil {
		return nil, err
	}
	fence, err := strconv.ParseInt(res.IDs[0], 10, 64)
	return &limpetv1.RenewFenceResponse{Fence: fence}, err
}

// ReportWaits returns the waits of the calling worker that close a circle.
func (s *Service) ReportWaits(ctx context.Context, r *limpetv1.ReportWaitsRequest) (*limpetv1.ReportWaitsResponse, error) {
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err := cmp.Or(err, input.Range("waits", len(r.GetWaits()), 0, limpetv1.MaxWaitsPerCall)); err != nil {
		return nil, err
	}
	for _, wait := range r.GetWaits() {
		_, taskErr := input.ID("waits.task_run_id", wait.GetTaskRunId())
		_, runErr := input.ID("waits.run_id", wait.GetRunId())
		if err := cmp.Or(taskErr, runErr, input.Text("waits.key", wait.GetKey(), input.MaxText)); err != nil {
			return nil, err
		}
	}
	if _, err := s.Cluster.OwnWorker(ctx, state.WorkerID(id)); err != nil || s.FindCircles == nil {
		return &limpetv1.ReportWaitsResponse{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, waitsTimeout)
	defer cancel()
	return s.FindCircles(ctx, &limpetv1.ReportWaitsRequest{WorkerId: id, Waits: r.GetWaits()}), nil
}

// FindStaleAttempts returns the attempts that the calling worker no longer holds. After a restore, the worker can get the number
// of an attempt again, and that assignment cancels the older attempt.
func (s *Service) FindStaleAttempts(ctx context.Context, r *limpetv1.FindStaleAttemptsRequest) (*limpetv1.FindStaleAttemptsResponse, error) {
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err := cmp.Or(err, input.Range("attempts.length", len(r.GetAttempts()), 0, maxAttemptsToCheck)); err != nil {
		return nil, err
	}
	for i, a := range r.GetAttempts() {
		field := "attempts[" + strconv.Itoa(i) + "]."
		a.TaskRunId, err = input.ID(field+"task_run_id", a.GetTaskRunId())
		if err := cmp.Or(err, input.NotNegative(field+"attempt", a.GetAttempt())); err != nil {
			return nil, err
		}
	}
	w, err := s.Cluster.OwnWorker(ctx, state.WorkerID(id))
	if err != nil {
		return nil, err
	}
	stale := staleAttempts(s.Cluster.Backend.View(), w.ID, r.GetAttempts())
	if len(stale) > 0 { // this node may not have applied their assignments yet
		if err := s.Cluster.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
		stale = staleAttempts(s.Cluster.Backend.View(), w.ID, stale)
	}
	return &limpetv1.FindStaleAttemptsResponse{Attempts: stale}, nil
}

func staleAttempts(v state.View, worker state.WorkerID, attempts []*limpetv1.RunningAttempt) (stale []*limpetv1.RunningAttempt) {
	for _, a := range attempts {
		t, ok := v.TaskRun(state.TaskRunID(a.GetTaskRunId()))
		if !ok || !t.Status.Held() || t.Worker != worker || t.Attempt != a.GetAttempt() {
			stale = append(stale, a)
		}
	}
	return stale
}

// attemptRequest contains the getters of a request about one attempt.
type attemptRequest interface {
	GetTaskRunId() string
	GetAttempt() int32
	GetProof() string
}

// parseAttempt returns the caller's tenant, and the attempt that a request names.
func parseAttempt(ctx context.Context, r attemptRequest) (state.TenantID, call.Report, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return "", call.Report{}, err
	}
	id, err := input.ID("task_run_id", r.GetTaskRunId())
	attempt := call.Report{TaskRun: state.TaskRunID(id), Attempt: r.GetAttempt(), Proof: r.GetProof()}
	return tenant, attempt, cmp.Or(err, input.NotNegative("attempt", r.GetAttempt()))
}

// findCurrentAttempt returns the task run of an attempt from an era. isCurrent is false if that attempt is over.
func findCurrentAttempt(v state.View, tenant state.TenantID, attempt call.Report, era int64) (_ *state.TaskRun, isCurrent bool) {
	t, exists := v.TaskRun(attempt.TaskRun)
	return t, exists && t.Tenant == tenant && t.Status.Held() && t.Attempt == attempt.Attempt && era == v.Era()
}
