package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

// maxArgumentWidth limits the argument of a call for people. The formats for programs contain all of it.
const maxArgumentWidth = 400

// showCall prints the lines of `limpet run get` for a run that calls a method, or frees a key of a class.
func (c *client) showCall(res *limpetv1.GetRunResponse) {
	call, key := res.GetRun().GetCall(), output.Key(res.GetRun().GetStickyKey())
	if call.GetMethod() == "" {
		c.printLine("the key %s leaves memory; reason: %s", key, cmp.Or(call.GetFreeReason(), "unknown"))
	} else {
		c.printLine("call of the method %s on the key %s", call.GetMethod(), key)
	}
	if code := res.GetRun().GetRefusal(); code != "" {
		c.printLine("refused with the code %s", code)
	}
	if argument := envelopeField(res.GetInput(), "input"); argument != "" && call.GetMethod() != "" {
		c.printLine("argument: %s", output.Cut(argument, maxArgumentWidth))
	}
	if p := res.GetPin(); p != nil {
		c.printLine("worker: %s (%s, %s)%s", orDash(p.GetWorkerName()), p.GetWorker(), output.PinnedWorkerStatus(p), describeFence(res.GetTasks()))
	}
	if call.GetTimer() != "" {
		c.printLine("started by the timer %q", call.GetTimer())
	}
	if call.GetUser() != "" {
		c.printLine("started by the user %q", call.GetUser())
	}
	if times := describeCallTimes(call); times != "" {
		c.printLine("times: %s", times)
	}
}

// envelopeField returns the JSON of the argument or the result in the input or output of a call, or "" if it is absent.
func envelopeField(envelope, name string) string {
	var fields map[string]json.RawMessage
	if json.Unmarshal([]byte(envelope), &fields) != nil {
		return ""
	}
	return string(fields[name])
}

// describeOutput returns the output of a task of a run. For a call, it returns the method's result.
func describeOutput(r *limpetv1.RunInfo, t *limpetv1.TaskRunInfo) string {
	if result := envelopeField(t.GetOutput(), "output"); result != "" && r.GetCall().GetMethod() != "" {
		return "result: " + result
	}
	return t.GetOutput()
}

// describeFence returns the end of the line about a call's worker. It is empty if the call has not received a fence.
func describeFence(tasks []*limpetv1.TaskRunInfo) string {
	if len(tasks) == 0 || tasks[0].GetFence() == 0 {
		return ""
	}
	return fmt.Sprint("; fence: ", tasks[0].GetFence())
}

// describeCallTimes lists the steps on which a call has spent time, as in "waited 2.1ms, method 30ms".
func describeCallTimes(call *limpetv1.CallInfo) string {
	var parts []string
	add := func(step string, micros int64) {
		if micros > 0 {
			parts = append(parts, step+" "+formatExactMillis(float64(micros)/1000))
		}
	}
	add("waited", call.GetWaitUs())
	add("load", call.GetTimes().GetLoadUs())
	add("method", call.GetTimes().GetMethodUs())
	add("save", call.GetTimes().GetSaveUs())
	return strings.Join(parts, ", ")
}
