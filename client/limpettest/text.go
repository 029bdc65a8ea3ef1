package limpettest

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file has the streamed text of the fake cluster.

// maxTextBytes limits the text of an attempt of a call, in which each chunk counts one byte extra. It also limits the
// text that the steps of a call store.
const maxTextBytes = 8 << 20

func (s dispatcherService) SubscribeToWorkflowEvents(request *compat.SubscribeToWorkflowEventsRequest, stream grpc.ServerStreamingServer[compat.WorkflowEvent]) error {
	var r *run
	sent := 0
	s.update(func() {
		if r = s.runs[request.GetWorkflowRunId()]; request.GetLimpetLatestAttempt() {
			sent = r.startOfLatestAttempt()
		}
	})
	for ; ; sent++ {
		next := &compat.WorkflowEvent{Hangup: true}
		err := s.await(stream.Context(), func() bool {
			if sent < len(r.events) {
				next = r.events[sent]
			}
			return sent < len(r.events) || r.hasEnded
		})
		if err == nil {
			err = stream.Send(next)
		}
		if err != nil || next.GetHangup() {
			return err
		}
	}
}

// startOfLatestAttempt returns the position of the first event of the latest attempt. Between two attempts, that is the next one.
func (r *run) startOfLatestAttempt() int {
	start := len(r.events)
	if r.timeout == nil && !r.hasEnded {
		return start
	}
	for start > 0 && r.events[start-1].GetRetryCount() == r.events[len(r.events)-1].GetRetryCount() {
		start--
	}
	return start
}

func (s eventsService) PutStreamEvent(_ context.Context, chunk *compat.PutStreamEventRequest) (*compat.PutStreamEventResponse, error) {
	s.update(func() {
		s.addChunk(s.runs[chunk.GetTaskRunExternalId()], &compat.WorkflowEvent{EventIndex: new(chunk.GetEventIndex()), EventPayload: string(chunk.GetMessage())})
	})
	return &compat.PutStreamEventResponse{}, nil
}

func (s memberService) PutText(_ context.Context, request *limpetv1.PutTextRequest) (*limpetv1.PutTextResponse, error) {
	size := 0
	for _, chunk := range request.GetChunks() {
		if size += len(chunk.GetText()); size > maxMessage {
			return nil, status.Errorf(codes.InvalidArgument, "limpettest: the chunks of %d bytes are too large (max-message is %d)", size, maxMessage)
		}
	}
	s.update(func() {
		r := s.runs[request.GetTaskRunId()]
		if !r.isExecuting(request.GetAttempt()) {
			return
		}
		for _, chunk := range request.GetChunks() {
			if r.textBytes += len(chunk.GetText()) + 1; r.textBytes > maxTextBytes {
				s.dropText(r, chunk.GetIndex())
			}
			if !r.isTextDropped {
				s.addChunk(r, &compat.WorkflowEvent{EventIndex: new(chunk.GetIndex()), EventPayload: chunk.GetText(), LimpetIsJson: chunk.GetIsJson()})
			}
		}
		if request.DroppedIndex != nil {
			s.dropText(r, request.GetDroppedIndex())
		}
	})
	return &limpetv1.PutTextResponse{}, nil
}

// dropText tells the readers once that the chunks of the attempt are missing from an index on.
func (n *node) dropText(r *run, index int64) {
	if !r.isTextDropped {
		r.isTextDropped = true
		n.addChunk(r, &compat.WorkflowEvent{EventIndex: &index, LimpetIsDropped: true})
	}
}

func (n *node) addChunk(r *run, e *compat.WorkflowEvent) {
	e.EventType, e.RetryCount, e.LimpetTextAttempt = compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM, new(r.attempt), new(r.attempt)
	n.addRunEvent(r, e)
}
