package rpc

import (
	"strings"
	"testing"

	"google.golang.org/grpc"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/session"
)

// recordedStream stores the last frame that was sent.
type recordedStream struct {
	grpc.BidiStreamingServer[compatv1.DurableTaskRequest, compatv1.DurableTaskResponse]
	last *compatv1.DurableTaskResponse
}

func (s *recordedStream) Send(r *compatv1.DurableTaskResponse) error {
	s.last = r
	return nil
}

// A message that is too large for a worker would end its stream, and again after each new connection.
func TestResultTooLargeForWorker(t *testing.T) {
	stream := &recordedStream{}
	s := &durableStream{durableService: &durableService{Services: &Services{cfg: Config{MaxMessage: 1000}}}, stream: stream, sending: make(longLock, 1)}
	s.sendCompletion(&compatv1.DurableTaskEventLogEntryCompletedResponse{Payload: []byte(`{"text":"` + strings.Repeat("x", 989) + `"}`)})
	if got := stream.last.GetEntryCompleted(); !got.GetIsFailure() || len(got.GetPayload()) != 0 || !strings.Contains(got.GetErrorMessage(), "1000") {
		t.Errorf("a result of 1000 bytes is sent as %v, want an error that names the limit", got)
	}
}

func TestResultWithHTMLKeepsItsSize(t *testing.T) {
	page := `{"page":"<p>&</p>"}`
	x := &state.DurableStep{Conds: []state.StepCond{{State: state.CondMet, Key: "k", EventKey: "loaded", Data: []byte(page)}}}
	if got, want := string(waitResult(x)), `{"CREATE":{"k":[`+page+`]}}`; got != want {
		t.Errorf("the result of the wait is %s, want %s", got, want)
	}
}

// viewFunc is a backend that gets each view from a function.
type viewFunc struct {
	clusterapi.Backend
	view func() state.View
}

func (b viewFunc) View() state.View { return b.view() }

// A worker that has asked for an eviction waits for the answer, and must not be told that its invocation was replaced.
func TestEvictionDuringCheckForResultsStopsNoInvocation(t *testing.T) {
	evicted := fsm.NewMachine().View().Clone()
	evicted.SetTaskRun(&state.TaskRun{ID: "task", Tenant: "tenant", Attempt: 1, Status: state.Evicted})
	for _, ownRequest := range []bool{true, false} {
		stream, i := &recordedStream{}, &invocation{task: "task"}
		backend := viewFunc{view: func() state.View {
			i.evicting = ownRequest // the request arrives and is applied just before the stream reads the state
			return evicted.View
		}}
		s := &durableStream{
			durableService: &durableService{Services: &Services{cfg: Config{Backend: backend}}}, tenant: "tenant", stream: stream,
			sending: make(longLock, 1), delivering: make(longLock, 1), tasks: map[state.TaskRunID]*invocation{"task": i},
			changes: session.NewHub(session.Config{}).WatchChanges(),
		}
		if s.sendResults("task"); (stream.last == nil) != ownRequest {
			t.Errorf("own request %t: the worker receives %v", ownRequest, stream.last)
		}
	}
}
