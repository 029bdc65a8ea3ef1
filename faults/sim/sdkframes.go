package sim

import (
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

// This file records the frames for which an SDK waits on the stream for steps, and their answers, for invariant I26.

// recordRequest records that the attempt has sent a frame. The published SDKs don't wait after the value of a memo.
func (b *streamedSteps) recordRequest(r *compatv1.DurableTaskRequest) {
	switch {
	case r.GetWaitFor() != nil:
		b.unanswered = history.FrameWait
	case r.GetTriggerRuns() != nil:
		b.unanswered = history.FrameChildren
	case r.GetMemo() != nil:
		b.unanswered = history.FrameMemo
	case r.GetEvictInvocation() != nil:
		b.unanswered, b.hasEvicted = history.FrameEviction, true
	default:
		return
	}
	b.recordFrame(history.FrameSent, b.unanswered)
}

// recordResponse records a message from the inbox, if it may answer the attempt's frame. r is nil if the stream has ended.
func (b *streamedSteps) recordResponse(r *compatv1.DurableTaskResponse) {
	var kind string
	switch {
	case b.unanswered == "":
		return
	case r == nil:
		kind = history.FrameLost
	case r.GetWaitForAck() != nil:
		kind = history.FrameWait
	case r.GetTriggerRunsAck() != nil:
		kind = history.FrameChildren
	case r.GetMemoAck() != nil:
		kind = history.FrameMemo
	case r.GetEvictionAck() != nil:
		kind = history.FrameEviction
	case r.GetError() != nil:
		kind = history.FrameError
	case r.GetServerEvict() != nil:
		kind = history.FrameStop
	default:
		return
	}
	b.recordFrame(history.FrameReceived, kind)
	isStopOfStep := kind == history.FrameStop && !b.hasEvicted
	if kind == b.unanswered || kind == history.FrameError || r == nil || isStopOfStep {
		b.unanswered = ""
	}
}

func (b *streamedSteps) recordFrame(kind history.Kind, frame string) {
	e := b.event(kind)
	e.Op = frame
	b.world.recorder.Add(e)
}

// finish is called when the function of the task has ended, and closes the inbox. SDKs evict tasks from another thread. So
// a request for an eviction can cross the message that stops the function, and the SDK still waits for its answer.
func (b *streamedSteps) finish(outcome stepOutcome) {
	defer b.closeInbox()
	if b.unanswered != "" && b.unanswered != history.FrameEviction {
		b.recordFrame(history.FrameReceived, history.FrameLost)
		return
	}
	if outcome == attemptOver && b.isOpen && !b.hasEvicted && b.waitThawed() && len(b.inbox) == 0 && b.world.chance(0.5) {
		b.world.recorder.Add(b.event(history.EvictionRequested))
		if r := b.request(evictCommand(0)); b.steps.write(r) {
			b.recordRequest(r)
		}
	}
	for b.unanswered != "" {
		select {
		case r := <-b.inbox:
			b.recordResponse(r)
		case <-b.workerProcess.ctx.Done():
			return
		}
	}
}
