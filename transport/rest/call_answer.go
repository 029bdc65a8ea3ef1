package rest

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

// callsPath is followed by the ID of a run.
const callsPath = "/api/v1/calls/"

// callAnswer is the state of a call's run.
type callAnswer struct {
	Run    string `json:"run_id"`
	Status string `json:"status"`
	// Output is null unless the run has completed.
	Output json.RawMessage `json:"output"`
	// Error is the error of the task FailedTask, without its stack trace. Code is its kind; see package taskerror. All
	// three are empty unless the run has failed or was cancelled. A completed run whose result was not recorded has Error and Code.
	Code       string `json:"code,omitempty"`
	Error      string `json:"error,omitempty"`
	FailedTask string `json:"failed_task,omitempty"`
	// Instance and IsNewInstance are only for a method; see [class.InstanceOf].
	Instance      string `json:"instance_id,omitempty"`
	IsNewInstance *bool  `json:"new_instance,omitempty"`
	URL           string `json:"url"`
	// Base64 and WaitsForWorker are only for browsers; see browser_answer.go.
	Base64         json.RawMessage `json:"base64,omitempty"`
	WaitsForWorker bool            `json:"waits_for_worker,omitempty"`
}

// newCallAnswer describes a run. It returns an error if the outputs are too large for an answer.
func newCallAnswer(view state.View, run *state.Run) (callAnswer, error) {
	out := callAnswer{Run: string(run.ID), Status: run.Status.Simple().String(), URL: callsPath + string(run.ID)}
	if id, isNew := class.InstanceOf(view, run); id != "" {
		out.Instance, out.IsNewInstance = id, &isNew
	}
	t := call.CauseOfEnd(view, run)
	if run.Status == state.Completed && (t == nil || !t.LacksContents()) {
		var err error
		out.Output, err = callOutput(view, run)
		return out, err
	}
	if t != nil {
		out.Code, out.Error = call.ErrorCode(t), taskerror.Message(call.ErrorText(t))
	}
	if t != nil && run.Status != state.Completed {
		out.FailedTask = taskNameOf(view, t)
	}
	return out, nil
}

func httpStatusOfCall(run *state.Run, answer *callAnswer) int {
	switch {
	case run.Status == state.Completed && answer.Code == taskerror.NotRecorded:
		return http.StatusGone // with 200, a caller would take null for the result
	case run.Status == state.Completed:
		return http.StatusOK
	case run.Status.Final():
		// Not a status from 500 on, because proxies and clients repeat such requests, and would start the run again.
		return http.StatusUnprocessableEntity
	}
	return http.StatusAccepted
}

// callOutput returns the output of a completed run, as the SDKs return it: the result of a method, the output of a
// standalone task, or else the outputs of the completed tasks by their names.
func callOutput(view state.View, run *state.Run) (json.RawMessage, error) {
	var completed []*state.TaskRun
	size := 0
	for _, id := range run.Tasks {
		if t, ok := view.TaskRun(id); ok && t.Status == state.Completed {
			completed, size = append(completed, t), size+len(t.Output)
		}
	}
	if err := checkAnswerSize(size, "run "+string(run.ID)+" has completed; read its tasks one at a time, with GET /api/v1/stable/tasks/{task}"); err != nil {
		return nil, err
	}
	var last json.RawMessage
	if len(completed) > 0 {
		last = jsonOfOutput(completed[len(completed)-1].Output)
	}
	switch v, ok := view.Version(run.Version); {
	case ok && v.IsCallable():
		return class.MethodResult(last), nil
	case ok && isStandaloneTask(v):
		return last, nil
	}
	outputs := make(map[string]json.RawMessage, len(completed))
	for _, t := range completed {
		outputs[taskNameOf(view, t)] = jsonOfOutput(t.Output)
	}
	return json.Marshal(outputs)
}

// isStandaloneTask reports whether a workflow consists of one task with the workflow's name, apart from an on-failure
// task. SDKs put their namespace before the name of the workflow only.
func isStandaloneTask(v *state.Version) bool {
	tasks := len(v.Tasks)
	if v.OnFailure >= 0 {
		tasks--
	}
	workflow, task := strings.ToLower(v.Name), strings.ToLower(v.Tasks[0].Name)
	return tasks == 1 && (workflow == task || strings.HasSuffix(workflow, "_"+task))
}

// jsonOfOutput returns the output of a task as JSON. Workers can report any text.
func jsonOfOutput(output []byte) json.RawMessage {
	switch {
	case len(output) == 0:
		return json.RawMessage("{}")
	case json.Valid(output):
		return output
	}
	quoted, _ := json.Marshal(string(output)) //nolint:errchkjson // every string can be encoded
	return quoted
}

// taskNameOf returns the name of a task run's task. A run in the history can outlive its workflow; then it returns the ID.
func taskNameOf(view state.View, t *state.TaskRun) string {
	return cmp.Or(view.Task(t).Name, string(t.ID))
}
