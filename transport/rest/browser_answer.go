package rest

import (
	"bytes"
	"encoding/json"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/taskerror"
)

// forBrowser returns the answer about the call of a method for a browser. Only an error with a code of the class keeps its message.
func (a callAnswer) forBrowser(view state.View, run *state.Run) callAnswer {
	out := callAnswer{Run: a.Run, Status: a.Status, Output: a.Output, Code: a.Code, Error: a.Error, URL: a.URL}
	if strings.HasPrefix(a.Code, taskerror.OwnPrefix) { // each error has a code
		out.Error = "the call has ended with " + a.Code + "; the details are in run " + a.Run
	}
	switch t, ok := view.TaskRun(run.Tasks[0]); {
	case !ok:
	case run.Status == state.Completed:
		out.Base64 = base64Paths(t.Output)
	case !run.Status.Final():
		out.WaitsForWorker = waitsForWorker(view, run.Sticky.ID, t)
	}
	return out
}

// base64Paths returns the paths of the strings in a method's result that are Go's bytes, or nil. Browsers get no other hints.
func base64Paths(output []byte) json.RawMessage {
	if !bytes.Contains(output, []byte(`"base64"`)) {
		return nil
	}
	var envelope struct {
		Hints struct {
			Base64 json.RawMessage `json:"base64"`
		} `json:"hints"`
	}
	_ = json.Unmarshal(output, &envelope) // an output of another form has no hints
	return envelope.Hints.Base64
}

// waitsForWorker reports whether the key of an unfinished call lacks a connected worker for it. It is false for a call that
// waits for its turn. Browsers don't get the reason, which can name workers and count other keys.
func waitsForWorker(view state.View, key state.KeyID, t *state.TaskRun) bool {
	workerID := t.Worker
	if !t.Status.Held() {
		binding, isBound := view.Binding(key)
		if !isBound {
			return !t.Paused
		}
		workerID = binding.Worker
	}
	w, ok := view.Worker(workerID)
	switch {
	case !ok || w.Lease.State != state.LeaseLive:
		return true
	case t.Status.Held():
		return false
	}
	return w.Mode == state.ModePaused || !w.HasAction(view.Task(t).Action)
}
