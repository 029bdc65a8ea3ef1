package callstream

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// confirmedStream returns an open stream that sends nothing.
func confirmedStream() (s *stream, hasEnded *bool) {
	s, hasEnded = newStream(), new(bool)
	s.cancel = func() { *hasEnded = true }
	s.deliver(nil)
	return s, hasEnded
}

func TestSlowStreamTakesNoMoreCalls(t *testing.T) {
	s, _ := confirmedStream()
	fill := func() (calls int) {
		for s.send(&limpetv1.StreamedCall{Request: make([]byte, 8<<10)}) != nil {
			calls++
		}
		return calls
	}
	if got := fill(); got != 16 {
		t.Fatalf("the stream has queued %d calls of 8 KiB, want 16", got)
	}
	<-s.unsent.Ready()
	sent := len(s.takeUnsent())
	if got := fill(); got != sent {
		t.Errorf("the stream has queued %d more calls after it has sent %d", got, sent)
	}
}

func TestStreamOfUnavailableNodeOnlyFinishesItsCalls(t *testing.T) {
	s, hasEnded := confirmedStream()
	failOneCall := func(code codes.Code) {
		call := &limpetv1.StreamedCall{}
		if s.send(call) == nil {
			t.Fatalf("the stream refuses the call that should fail with %v", code)
		}
		failure, _ := proto.Marshal(status.New(code, "").Proto())
		s.deliver([]*limpetv1.StreamedAnswer{{Id: call.GetId(), Status: failure}})
	}
	slow := &limpetv1.StreamedCall{}
	answered := s.send(slow)
	failOneCall(codes.NotFound)
	failOneCall(codes.Unavailable)
	if s.send(&limpetv1.StreamedCall{}) != nil || *hasEnded {
		t.Fatalf("the stream takes new calls, or has ended (%t) with an open call", *hasEnded)
	}
	s.deliver([]*limpetv1.StreamedAnswer{{Id: slow.GetId()}})
	if _, err := s.await(t.Context(), slow.GetId(), answered); err != nil || !*hasEnded {
		t.Errorf("after the last answer: got error %v, and the stream has ended: %t", err, *hasEnded)
	}
}
