package session

import (
	"bytes"
	"context"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Reasons why a batch starts now, in the words that SDKs expect.
const (
	startedBySize     = "size"
	startedByInterval = "interval"
)

// newBatchMessage returns the message that starts all members of a batch with one call of the task's function. It has
// no run or task run id, because its payload contains the ids of all members. The worker's reports contain the id of
// the batch.
func newBatchMessage(view state.View, members []*state.TaskRun, proof string) *compat.AssignedAction {
	first := members[0]
	run, task, ok := findTask(view, first)
	if !ok {
		return nil
	}
	a := setBatchID(newTaskMessage(view, run, task, first), first.Batch.Batch)
	a.JobId, a.JobRunId, a.TaskId, a.TaskRunExternalId = proof, proof, "", ""
	a.ActionType = compat.ActionType_START_BATCH
	why := startedByInterval
	if task.Batch != nil && len(members) >= int(task.Batch.MaxSize) {
		why = startedBySize
	}
	a.BatchId = new(first.Batch.Batch)
	a.BatchKey = new(limitstate.ShortValue(first.Batch.Group))
	a.BatchStartPayload = &compat.BatchStartPayload{
		TriggerReason: why,
		TriggerTime:   timestamppb.New(time.Unix(0, first.AssignedWall)),
		ExpectedSize:  int32(len(members)),
	}
	var b bytes.Buffer
	all := make([]int, len(members))
	for i := range all {
		all[i] = i
	}
	writeObject(&b, all, func(i int) (string, []byte) {
		run, task, ok := findTask(view, members[i])
		if !ok {
			return "", nil
		}
		return string(members[i].ID), []byte(`{"payload":` + taskPayload(view, run, task, members[i]) +
			`,"workflow_run_id":` + string(jsonString(string(run.ID))) +
			`,"retry_count":` + strconv.Itoa(int(members[i].Attempt)) + `}`)
	})
	a.ActionPayload = b.String()
	return a
}

// setBatchID removes the fields that describe a single run from a message, and sets the id of the batch.
func setBatchID(a *compat.AssignedAction, batch string) *compat.AssignedAction {
	a.WorkflowRunId, a.TaskRunExternalId, a.RetryCount = "", batch, 0
	a.AdditionalMetadata, a.ParentWorkflowRunId, a.ChildWorkflowIndex, a.ChildWorkflowKey = nil, nil, nil, nil
	a.TriggeringEventExternalId, a.TriggeringEventKey = nil, nil
	return a
}

// startBatches sends one message for each batch that has members in batchedTasks, and empties batchedTasks.
func (s *session) startBatches(ctx context.Context, view state.View) error {
	batches := map[string][]*state.TaskRun{}
	var order []string
	for _, t := range s.batchedTasks {
		id := t.Batch.Batch
		if len(batches[id]) == 0 {
			order = append(order, id)
		}
		batches[id] = append(batches[id], t)
	}
	clear(s.batchedTasks)
	s.batchedTasks = s.batchedTasks[:0]
	for _, id := range order {
		if err := s.dispatchBatch(ctx, view, batches[id]); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) dispatchBatch(ctx context.Context, view state.View, all []*state.TaskRun) error {
	members := all[:0:0]
	// A member that can't be sent must not block the other members.
	for _, t := range all {
		single := newStartMessage(view, t, "")
		if single == nil {
			continue
		}
		if what := findInvalidUTF8(single); what != "" {
			if err := s.failUndeliverable(ctx, t, invalidUTF8Text(what)); err != nil {
				return err
			}
			continue
		}
		members = append(members, t)
	}
	if len(members) == 0 {
		return nil
	}
	proof := s.hub.attempts.Proof(view.Era(), state.TaskRunID(members[0].Batch.Batch), 0)
	action := newBatchMessage(view, members, proof)
	if n := proto.Size(action); n > s.hub.cfg.MaxMessage {
		for _, t := range members {
			if err := s.failTooLarge(ctx, t, n); err != nil {
				return err
			}
		}
		return nil
	}
	s.hub.cfg.Metrics.Batches.Inc()
	for _, t := range members {
		s.hub.cfg.Metrics.AssignmentSent(t.Reason)
	}
	if err := s.stream.Send(action); err != nil {
		return err
	}
	for _, t := range members {
		s.hub.cfg.Metrics.DispatchTime.Observe(max(0, s.hub.cfg.Wall().Sub(time.Unix(0, t.AssignedWall))))
	}
	return nil
}
