package rpc

import (
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// The Python SDKs poll the status of a run for result(), but read the errors of its tasks for aio_result(). SDK 2 reports
// a cancellation there only if all errors are empty. SDK 1 and TypeScript take empty errors for a success, so they need a
// text if the cluster has cancelled the run, for example because of a concurrency limit.

// pythonGuessAge is how long a stream keeps its guess about the Python SDK, because a guess reads all workers of the tenant.
const pythonGuessAge = 10 * time.Second

// pythonGuess is the latest guess of a stream whether its caller uses the Python SDK 2.
type pythonGuess struct {
	isSDK2 bool
	at     time.Time
}

// markCancelledForPython2 changes the event e of a cancelled run so that the Python SDK 2 raises CancelledRunError. It moves
// each error text into the output, which this SDK doesn't read then. If the caller uses SDK 1 after all, it raises a
// ValueError, because the text is not JSON. So a wrong guess never looks like a success.
func (s *resultSubscription) markCancelledForPython2(view state.View, run *state.Run, e *compat.WorkflowRunEvent) {
	if run.Status != state.Cancelled || !hasUserAgent(s.stream.Context(), "grpc-python") {
		return
	}
	if w, ok := view.WorkflowByID(run.Workflow); ok && w.Cancelled == limpetv1.Cancelled_CANCELLED_ERROR {
		return
	}
	if time.Since(s.python.at) >= pythonGuessAge {
		s.python = pythonGuess{call.UsesPythonSDK2(view, s.tenant), time.Now()}
	}
	for _, r := range e.GetResults() {
		if s.python.isSDK2 && r.GetError() != "" {
			r.Output, r.Error = r.Error, new("")
		}
	}
}
