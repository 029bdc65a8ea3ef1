package rpc

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file receives the text that methods stream. A request, its command and its share of a log entry cost far more than a word.
// So the libraries send the words of all their calls together, in rounds; see sdk/DESIGN.md.

// PutText is like PutStreamEvent for several chunks, which share a command.
func (m *memberService) PutText(ctx context.Context, r *limpetv1.PutTextRequest) (*limpetv1.PutTextResponse, error) {
	return m.putTexts(ctx, []*limpetv1.PutTextRequest{r})
}

// PutTexts is like PutText for several attempts.
func (m *memberService) PutTexts(ctx context.Context, r *limpetv1.PutTextsRequest) (*limpetv1.PutTextResponse, error) {
	if err := input.Range("texts", len(r.GetTexts()), 1, limpetv1.MaxChunksPerCall); err != nil {
		return nil, err
	}
	return m.putTexts(ctx, r.GetTexts())
}

// putTexts checks all texts before it stores any.
func (m *memberService) putTexts(ctx context.Context, texts []*limpetv1.PutTextRequest) (*limpetv1.PutTextResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = m.checkTextSize(texts); err != nil {
		return nil, err
	}
	view, wall := m.cfg.Backend.View(), call.WallTimeOrNow(nil)
	var groups []*textGroup
	for _, text := range texts {
		id, err := input.ID("task_run_id", text.GetTaskRunId())
		if err := cmp.Or(err, input.NotNegative("attempt", text.GetAttempt())); err != nil {
			return nil, err
		}
		chunks, err := chunksOf(id, text, wall)
		if err != nil {
			return nil, err
		}
		var worker state.WorkerID
		if task, ok := view.TaskRun(state.TaskRunID(id)); ok && task.Tenant == tenant {
			// Below level 10, the state machine adds chunks to the latest attempt, and a worker that was cut off repeats its chunks late.
			if task.Attempt > text.GetAttempt() {
				continue
			}
			worker = task.Worker
		}
		i := slices.IndexFunc(groups, func(g *textGroup) bool { return g.attempt == text.GetAttempt() && g.worker == worker })
		if i < 0 {
			i, groups = len(groups), append(groups, &textGroup{attempt: text.GetAttempt(), worker: worker})
		}
		groups[i].taskRuns, groups[i].chunks = append(groups[i].taskRuns, id), append(groups[i].chunks, chunks...)
	}
	for _, g := range groups {
		var attempt *int32
		if view.Has(feature.LongAnswers) {
			attempt = &g.attempt
		}
		// The groups depend on the state, so a repeated request can have other groups.
		if err := m.putChunks(request.WithPart(ctx, g.taskRuns), tenant, g.taskRuns[0], attempt, g.chunks...); err != nil {
			return nil, err
		}
	}
	return &limpetv1.PutTextResponse{}, nil
}

// textGroup contains the chunks that can share a command, which names one attempt number and one sender.
type textGroup struct {
	attempt  int32
	worker   state.WorkerID
	taskRuns []string
	chunks   []*limpetv1.Chunk
}

// checkTextSize limits the chunks of a request, and their bytes. A mark for dropped text counts as a chunk.
func (m *memberService) checkTextSize(texts []*limpetv1.PutTextRequest) error {
	count, size := 0, 0
	for _, text := range texts {
		count += max(len(text.GetChunks()), 1)
		for _, c := range text.GetChunks() {
			size += len(c.GetText())
		}
	}
	return cmp.Or(input.Range("chunks", count, 1, limpetv1.MaxChunksPerCall), input.MessageSize("chunks", size, m.cfg.MaxMessage))
}

// chunksOf checks and converts the chunks of a text, or its mark for dropped text.
func chunksOf(taskRun string, r *limpetv1.PutTextRequest, wall int64) ([]*limpetv1.Chunk, error) {
	if r.DroppedIndex != nil {
		mark := &limpetv1.Chunk{TaskRunId: taskRun, Index: r.GetDroppedIndex(), Wall: wall, IsDropped: true}
		return []*limpetv1.Chunk{mark}, cmp.Or(input.NotNegative("dropped_index", r.GetDroppedIndex()), input.Range("chunks", len(r.GetChunks()), 0, 0))
	}
	if err := input.Range("chunks", len(r.GetChunks()), 1, limpetv1.MaxChunksPerCall); err != nil {
		return nil, err
	}
	chunks := make([]*limpetv1.Chunk, len(r.GetChunks()))
	for i, c := range r.GetChunks() {
		if err := input.NotNegative("chunks.index", c.GetIndex()); err != nil {
			return nil, err
		}
		chunks[i] = &limpetv1.Chunk{TaskRunId: taskRun, Index: c.GetIndex(), Message: []byte(input.Clean(c.GetText())), Wall: wall}
		if chunks[i].IsJson = c.GetIsJson(); c.GetIsJson() && !json.Valid([]byte(c.GetText())) {
			return nil, input.Invalid("chunks.text", c.GetText(), "must be JSON, because is_json is true", "")
		}
	}
	return chunks, nil
}
