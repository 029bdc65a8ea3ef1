package rpc

import (
	"bytes"
	"encoding/json"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// sendCompletion tells the worker that a step has ended.
func (s *durableStream) sendCompletion(r *compatv1.DurableTaskEventLogEntryCompletedResponse) {
	s.send(s.completionFrame(r))
}

// completionFrame returns the frame for the result of a step. If the worker can't receive such a large message, it gets
// an error instead. Otherwise, its stream would break, with all its durable tasks, and again after each new connection.
func (s *durableStream) completionFrame(r *compatv1.DurableTaskEventLogEntryCompletedResponse) *compatv1.DurableTaskResponse {
	frame := &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EntryCompleted{EntryCompleted: r}}
	if n := proto.Size(frame); n > s.cfg.MaxMessage {
		text := "the result of the step has " + itoa(n) + " bytes, but workers can receive at most " + itoa(s.cfg.MaxMessage) +
			"; store large data elsewhere and return a reference to it"
		r.Payload, r.IsFailure, r.ErrorMessage = nil, true, &text
	}
	return frame
}

// completionOf returns the frame with the result of a step. The payload is empty or a JSON object: anything else would
// break the stream of some SDKs, with all tasks of the worker.
func completionOf(i *invocation, step *state.DurableStep, w *state.Worker) *compatv1.DurableTaskEventLogEntryCompletedResponse {
	r := &compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: i.ref(step.Branch, step.Node)}
	fail := func(text string) *compatv1.DurableTaskEventLogEntryCompletedResponse {
		r.Payload, r.IsFailure, r.ErrorMessage = nil, true, &text
		return r
	}
	switch {
	case step.State == state.StepFailed:
		// A wait fails too if its events are too large, or were dropped.
		ended := &state.TaskRun{Status: state.Failed, Cause: step.Cause, Error: step.Error, Why: step.Why}
		return fail(call.ErrorText(ended))
	case step.Kind == state.StepWait:
		r.Payload = waitResult(step)
	default:
		r.Payload = childResult(step)
		if r.Payload[0] != '{' && !hasSDK(w, compat.SDKS_TYPESCRIPT) {
			return fail("the output of the child run " + string(step.Child) +
				" is not a JSON object, so the SDK of this worker cannot receive it")
		}
	}
	return r
}

// waitResult returns the data of the conditions that were met, by their keys.
func waitResult(step *state.DurableStep) []byte {
	met := map[string][]json.RawMessage{}
	for k := range step.Conds {
		c := &step.Conds[k]
		switch {
		case c.State != state.CondMet:
		case c.IsSleep():
			met[c.Key] = append(met[c.Key], json.RawMessage(`{"sleep_duration":`+string(encodeString(c.Text))+`}`))
		default:
			met[c.Key] = append(met[c.Key], objectOrEmpty(c.Data))
		}
	}
	b, err := encodeResult(map[string]any{"CREATE": met})
	if err != nil {
		// Payloads of events were checked when they arrived.
		return []byte(`{"CREATE":{}}`)
	}
	return b
}

// childResult returns the output of a run with one task, or an object with the outputs of all its tasks.
func childResult(step *state.DurableStep) []byte {
	if len(step.Results) == 1 && step.Results[0].Task == "" {
		if out := bytes.TrimSpace(step.Results[0].Data); len(out) > 0 && !bytes.Equal(out, []byte("null")) {
			return out
		}
		return []byte("{}")
	}
	out := map[string]json.RawMessage{}
	for _, r := range step.Results {
		out[r.Task] = r.Data
		if len(r.Data) == 0 {
			out[r.Task] = json.RawMessage("{}")
		}
	}
	b, err := encodeResult(out)
	if err != nil {
		// Outputs were checked when they were reported.
		return []byte("{}")
	}
	return b
}

// encodeResult encodes a value as JSON. Unlike json.Marshal, it doesn't replace characters such as < by escape
// sequences, because results with HTML would become much larger.
func encodeResult(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSpace(b.Bytes()), err
}

func objectOrEmpty(data []byte) json.RawMessage {
	if text := bytes.TrimSpace(data); len(text) > 0 && text[0] == '{' {
		return text
	}
	return json.RawMessage("{}")
}
