package rpc

import (
	"context"
	"errors"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// sureAfter is the time in which a function receives an answer or a result, and takes its next step.
const sureAfter = 2 * time.Second

// setEvicting records whether the cluster is processing a request to evict the task. Meanwhile, the worker must not be
// told that the invocation is over, because it waits for the answer to its request.
func (s *durableStream) setEvicting(i *invocation, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i.evicting = on
}

func (s *durableStream) isEvicting(i *invocation) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return i.evicting
}

// evictCommand returns the command that takes an attempt away from its worker. reason is a text for the task's history.
func (s *durableStream) evictCommand(i *invocation, reason string) *limpetv1.Command {
	view := s.cfg.Backend.View()
	c := &limpetv1.EvictTask{TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Reason: reason}
	if l, ok := view.DurableLog(i.task); ok {
		c.EndedSteps = l.Ended
	}
	c.Unsure, c.UnawaitedSteps = s.mayContinue(view, i)
	if !view.Has(feature.DurableHolds) {
		c.UnawaitedSteps = nil
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_EvictTask{EvictTask: c}}
}

// evict takes a waiting task away from its worker. After the answer, the worker stops the function of the task. It evicts
// no other task until then, and reads no other kind of answer. So an attempt that is already over gets the same answer.
func (s *durableStream) evict(i *invocation, r *compatv1.DurableTaskRequest) {
	s.setEvicting(i, true)
	_, err := s.submit(i, r, "evict", 0, func(context.Context) (*limpetv1.Command, error) {
		return s.evictCommand(i, request.CleanReason(r.GetEvictInvocation().GetReason())), nil
	})
	no, ok := errors.AsType[*fsm.Refusal](err)
	if isAttemptGone := ok && (isOver(no) || no.Code == fsm.CodeNotFound); err != nil && !isAttemptGone {
		s.setEvicting(i, false)
		s.sendError(i.ref(0, 0), err)
		return
	}
	s.forget(i)
	s.sendEvictionAck(i)
}

func (s *durableStream) sendEvictionAck(i *invocation) {
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EvictionAck{
		EvictionAck: &compatv1.DurableTaskEvictionAckResponse{
			DurableTaskExternalId: string(i.task), InvocationCount: i.attempt + 1,
		},
	}})
}

// mayContinue reports whether the function of a task may have something to act on. If the task is evicted in this case, it
// is queued again at once. Otherwise it sleeps until a step ends, which may be never if the function had a step to take.
// unawaited has the meaning of the field unawaited_steps of the command EvictTask.
func (s *durableStream) mayContinue(view state.View, i *invocation) (may bool, unawaited []int64) {
	l, ok := view.DurableLog(i.task)
	if !ok {
		return false, nil
	}
	t := view.MustTaskRun(i.task)
	// w is nil if the task run has no worker.
	w, _ := view.Worker(t.Worker)
	s.mu.Lock()
	defer s.mu.Unlock()
	may = i.unsent > 0
	isRecent := func(at time.Time) bool { return time.Since(at) < sureAfter+i.lag.margin() }
	// continuedAt is when a branch last got something to continue with, and waitsSince is the start of the oldest open wait.
	continuedAt, waitsSince := i.continuedAt, time.Now()
	for step := range view.DurableSteps(i.task) {
		if step.Attempt != i.attempt || !l.Contains(step) || step.Kind == state.StepMemo || step.Refused != nil {
			continue
		}
		d := i.delivery(stepPosition{step.Branch, step.Node})
		if l.AwaitsOneCall && l.Open > 0 && step.State == state.StepDone && d.rank == maxStepPosition+i.answers && d.asked {
			// The function continues only after the other child runs of this call.
			continue
		}
		if asksForEach(w) && !d.asked {
			continuedAt = latest(continuedAt, d.answered)
		}
		continuedAt = latest(continuedAt, d.sent)
		switch {
		case step.State == state.StepOpen:
			if (d.asked || !asksForEach(w)) && d.answered.Before(waitsSince) {
				waitsSince = d.answered
			}
		case asksForEach(w) && !d.asked:
			mayAsk, signs := i.judgeUnasked(step, d, w)
			may = may || mayAsk
			for range signs {
				unawaited = append(unawaited, step.Node)
			}
		case d.sent.IsZero(), isRecent(d.sent) && !i.lastAnswered.After(d.sent):
			may = true
		case time.Since(d.sent) < askDelay/2 && step.EndWall > t.AssignedWall:
			// Another branch may have taken the later step, and the request for the eviction may have crossed the result.
			may = true
		}
	}
	// SDKs measure the ttl from the start of the oldest wait, so it can end while another branch goes from step to step.
	hasActiveBranch := isRecent(continuedAt) && continuedAt.Sub(waitsSince) >= askDelay/2
	return may || hasActiveBranch, unawaited
}

// judgeUnasked is called at an eviction for an ended step whose result the worker hasn't asked for. mayAsk is true if the
// request may be on its way. signs is how much the eviction adds to [state.DurableStep.Unasked]. The caller must hold the
// stream's mu.
func (i *invocation) judgeUnasked(step *state.DurableStep, d *stepDelivery, w *state.Worker) (mayAsk bool, signs int) {
	hasPassed := i.hasPassed(step, d, w)
	switch {
	case d.rank < i.lastAsked, d.answered.IsZero() && hasPassed:
		return false, 0
	case hasPassed:
		return false, state.SurelyUnasked
	case d.answered.IsZero(), hasSDK(w, compat.SDKS_TYPESCRIPT):
		return true, 0
	case step.Unasked >= state.SurelyUnasked:
		return true, 1
	case time.Since(i.lastAnswered) < unawaitedDelay+i.lag.margin():
		return true, 0
	}
	return step.Unasked == 0, 1
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// RestoreEvictedTask queues an evicted task run before one of its steps ends.
func (d *dispatcherService) RestoreEvictedTask(ctx context.Context, r *compat.RestoreEvictedTaskRequest) (*compat.RestoreEvictedTaskResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_run_external_id", r.GetTaskRunExternalId())
	if err != nil {
		return nil, err
	}
	restored, err := d.cluster.RestoreTask(ctx, t, "", id)
	if err != nil {
		return nil, err
	}
	return &compat.RestoreEvictedTaskResponse{Requeued: restored}, nil
}

// BranchDurableTask runs a durable task again from one of its steps.
func (a *adminService) BranchDurableTask(ctx context.Context, r *compatv1.BranchDurableTaskRequest) (*compatv1.BranchDurableTaskResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_external_id", r.GetTaskExternalId())
	if err != nil {
		return nil, err
	}
	at, err := a.cluster.BranchTask(ctx, t, "", call.StepPosition{Task: state.TaskRunID(id), Branch: r.GetBranchId(), Node: r.GetNodeId()})
	if err != nil {
		return nil, err
	}
	return &compatv1.BranchDurableTaskResponse{TaskExternalId: string(at.Task), NodeId: at.Node, BranchId: at.Branch}, nil
}
