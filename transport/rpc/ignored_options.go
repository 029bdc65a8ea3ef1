package rpc

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file finds the parts of registrations that Limpet doesn't act on. An unknown option may restrict how tasks run,
// so a workflow with such an option can't run. Known options without an effect only cause a warning.

// markUnknownOptions stores in the definition d that no run can start, if its registration has fields or values that
// this build doesn't know.
func markUnknownOptions(d *limpetv1.WorkflowDefinition, registration proto.Message) {
	for _, path := range slices.Concat(request.UnknownFields(registration), request.UnknownValues(registration)) {
		d.Tasks[0].Unserved = append(d.Tasks[0].Unserved, "the option "+path)
	}
}

// ignoredOptions returns a warning for each option of a registration in the current format that has no effect.
func ignoredOptions(r *compatv1.CreateWorkflowVersionRequest) []string {
	out := ignoredEventKeys(r.GetEventTriggers())
	for _, t := range append(slices.Clip(r.GetTasks()), r.GetOnFailureTask()) {
		out = append(out, ignoredTaskOptions(t)...)
	}
	return out
}

// ignoredOptionsV0 is like ignoredOptions, for the first format.
func ignoredOptionsV0(o *compat.CreateWorkflowVersionOpts) []string {
	out := ignoredEventKeys(o.GetEventTriggers())
	if len(o.GetScheduledTriggers()) > 0 {
		out = append(out, "scheduled_triggers start no runs; schedule the runs with a separate call")
	}
	for _, job := range append(slices.Clip(o.GetJobs()), o.GetOnFailureJob()) {
		for _, step := range job.GetSteps() {
			out = append(out, ignoredTaskOptions(step)...)
		}
	}
	return out
}

func ignoredEventKeys(keys []string) (out []string) {
	for i, key := range keys {
		if key != "" && input.Name("", key) != nil {
			out = append(out, fmt.Sprintf("event_triggers[%d] starts no runs, because no event can have this key", i))
		}
	}
	return out
}

// taskOptions are options that the tasks of both registration formats have.
type taskOptions interface {
	taskFields
	GetInputs() string
	GetBackoffFactor() float32
	GetBackoffMaxSeconds() int32
}

func ignoredTaskOptions(t taskOptions) (out []string) {
	if !slices.Contains([]string{"", "{}", "null"}, strings.TrimSpace(t.GetInputs())) {
		out = append(out, fmt.Sprintf("inputs of task %q have no effect; the task gets the input of its run", t.GetReadableId()))
	}
	if t.GetBackoffFactor() == 0 && t.GetBackoffMaxSeconds() != 0 {
		out = append(out, fmt.Sprintf("backoff_max_seconds of task %q has no effect without backoff_factor; retries start at once", t.GetReadableId()))
	}
	return out
}

// workflowWarnings returns the warnings for a registration that was stored as the definition d and the given version.
func workflowWarnings(view state.View, d *limpetv1.WorkflowDefinition, version state.VersionID, original proto.Message) (out []string) {
	if v, ok := view.Version(version); ok && len(view.Unserved(v)) > 0 {
		out = append(out, "no run can start, because "+call.DescribeUnserved(view, v))
	}
	if v, ok := view.Version(version); ok && !v.Stored && view.IsStoredMethod(v.Workflow) {
		out = append(out, "this worker gets no new calls, because other workers have declared the class as stored; to go back, "+
			"stop those workers, delete the stored keys with `limpet key delete`, and start this worker again")
	}
	switch r := original.(type) {
	case *compatv1.CreateWorkflowVersionRequest:
		out = append(out, ignoredOptions(r)...)
	case *compat.PutWorkflowRequest:
		out = append(out, ignoredOptionsV0(r.GetOpts())...)
	}
	for _, t := range append(slices.Clip(d.GetTasks()), d.GetOnFailure()) {
		out = append(out, request.DesiredLabelWarnings(t.GetLabels())...)
	}
	for i, text := range out {
		out[i] = fmt.Sprintf("workflow %q: %s", d.GetName(), text)
	}
	return out
}
