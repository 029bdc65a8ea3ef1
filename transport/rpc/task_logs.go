package rpc

import (
	"context"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	maxLogLineSize  = 16 << 10
	maxLogLevelSize = 32
)

// PutLog stores a log line of a task run.
func (e *eventService) PutLog(ctx context.Context, r *compat.PutLogRequest) (*compat.PutLogResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_run_external_id", r.GetTaskRunExternalId())
	if err != nil {
		return nil, err
	}
	l := &limpetv1.LogLine{
		TaskRunId: id, Attempt: call.UnnumberedAttempt, Level: input.Cut(input.Clean(r.GetLevel()), maxLogLevelSize),
		Message: input.Cut(input.Clean(r.GetMessage()), maxLogLineSize),
	}
	l.Wall = call.WallTimeOrNow(r.GetCreatedAt())
	if r.TaskRetryCount != nil {
		l.Attempt = r.GetTaskRetryCount()
	}
	if l.Metadata, err = input.JSON("metadata", []byte(r.GetMetadata())); err != nil {
		return nil, err
	}
	by := call.CallerForTaskRun(ctx, e.cfg.Backend.View(), id)
	_, err = e.cluster.Propose(ctx, "store a log line of task run "+id, &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{
		PutLogs: &limpetv1.PutLogs{TenantId: string(t), Lines: []*limpetv1.LogLine{l}, Token: by.Token, Incarnation: by.Incarnation},
	}})
	if err != nil {
		return nil, err
	}
	return &compat.PutLogResponse{}, nil
}

// PutStreamEvent sends a chunk of a task's output stream to all subscribers of the run, at any node.
func (e *eventService) PutStreamEvent(ctx context.Context, r *compat.PutStreamEventRequest) (*compat.PutStreamEventResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_run_external_id", r.GetTaskRunExternalId())
	if err != nil {
		return nil, err
	}
	if err := input.MessageSize("message", len(r.GetMessage()), e.cfg.MaxMessage); err != nil {
		return nil, err
	}
	// Subscribers receive the chunk as a string, which must be valid UTF-8. An invalid chunk would end all their
	// streams.
	c := &limpetv1.Chunk{TaskRunId: id, Index: -1, Message: []byte(input.Clean(string(r.GetMessage())))}
	c.Wall = call.WallTimeOrNow(r.GetCreatedAt())
	if r.EventIndex != nil {
		if err := input.NotNegative("event_index", r.GetEventIndex()); err != nil {
			return nil, err
		}
		c.Index = r.GetEventIndex()
	}
	return &compat.PutStreamEventResponse{}, e.putChunks(ctx, t, id, nil, c)
}

func (s *Services) putChunks(ctx context.Context, t state.TenantID, taskRun string, attempt *int32, chunks ...*limpetv1.Chunk) error {
	by := call.CallerForTaskRun(ctx, s.cfg.Backend.View(), taskRun)
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_PutChunks{
		PutChunks: &limpetv1.PutChunks{TenantId: string(t), Chunks: chunks, Token: by.Token, Incarnation: by.Incarnation, Attempt: attempt},
	}}
	cmd.Remember = chunks[0].GetIndex() < 0 // remember the command if the chunk has no index, because a repeated command would store the chunk twice
	_, err := s.cluster.Propose(ctx, "stream a chunk of task run "+taskRun, cmd)
	return err
}
