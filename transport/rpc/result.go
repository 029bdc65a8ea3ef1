package rpc

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/session"
)

// maxSDKMessageSize is the size in bytes of the largest message that SDKs accept by default.
const maxSDKMessageSize = 4 << 20

// oversizedOutputs returns the task runs whose outputs must be left out so that the other outputs fit into limit bytes.
// It selects the largest outputs first. It reads only the lengths of the outputs, because a run can have a thousand
// tasks.
func oversizedOutputs(view state.View, run *state.Run, limit int) map[state.TaskRunID]bool {
	var all []*state.TaskRun
	sum := 0
	for _, id := range run.Tasks {
		if t, ok := view.TaskRun(id); ok {
			all = append(all, t)
			sum += len(t.Output)
		}
	}
	if sum <= limit {
		return nil
	}
	slices.SortStableFunc(all, func(a, b *state.TaskRun) int { return len(b.Output) - len(a.Output) })
	out := map[state.TaskRunID]bool{}
	for _, t := range all {
		if sum <= limit {
			break
		}
		out[t.ID] = true
		sum -= len(t.Output)
	}
	return out
}

// runFinishedEvent returns the event for a run that has ended, with one result for each task.
func runFinishedEvent(view state.View, run *state.Run, limit int) *compat.WorkflowRunEvent {
	e := &compat.WorkflowRunEvent{
		WorkflowRunId:  string(run.ID),
		EventType:      compat.WorkflowRunEventType_WORKFLOW_RUN_EVENT_TYPE_FINISHED,
		EventTimestamp: timestamppb.New(time.Unix(0, run.FinishedWall)),
	}
	version, ok := view.Version(run.Version)
	long, wished := oversizedOutputs(view, run, limit), call.CancelledWithoutError(view, run)
	for i, id := range run.Tasks {
		t, found := view.TaskRun(id)
		if !ok || !found || (i == version.OnFailure && t.Status == state.Skipped) {
			continue // an on-failure task that didn't run has no result
		}
		if long[id] {
			e.Results = append(e.Results, &compat.StepRunResult{
				TaskRunExternalId: string(t.ID), TaskName: version.Tasks[i].Name, JobRunId: string(t.ID),
				Error: new(omittedOutputText(version.Tasks[i].Name, len(t.Output), limit)),
			})
			continue
		}
		r := taskResult(version.Tasks[i].Name, t)
		if wished[id] {
			r.Error = new("")
		}
		e.Results = append(e.Results, r)
	}
	if len(e.GetResults()) == 0 {
		return unknownRunEvent(string(run.ID), "the run has no results")
	}
	return e
}

// unknownRunEvent returns an event that ends the wait for a run that will never have results. The event contains a
// made-up task with the reason as its error, because one SDK requests missing results over HTTP.
func unknownRunEvent(id, why string) *compat.WorkflowRunEvent {
	return &compat.WorkflowRunEvent{
		WorkflowRunId:  id,
		EventType:      compat.WorkflowRunEventType_WORKFLOW_RUN_EVENT_TYPE_FINISHED,
		EventTimestamp: timestamppb.Now(),
		Results:        []*compat.StepRunResult{{TaskRunExternalId: id, JobRunId: id, Error: new(fmt.Sprintf("workflow run %q: %s", id, why))}},
	}
}

func taskResult(name string, t *state.TaskRun) *compat.StepRunResult {
	r := &compat.StepRunResult{TaskRunExternalId: string(t.ID), TaskName: name, JobRunId: string(t.ID)}
	if text := call.ErrorText(t); text != "" {
		r.Error = new(text)
	} else {
		r.Output = new(string(taskOutput(t)))
	}
	return r
}

func taskOutput(t *state.TaskRun) []byte {
	switch {
	case len(t.Output) > 0:
		return t.Output
	case t.Status == state.Skipped:
		return []byte(session.SkippedOutput)
	default:
		return []byte("{}")
	}
}

// shrinkResultEvent replaces the largest outputs with error messages until the event fits into limit bytes. Without the
// message, a caller would mistake a missing output for an empty one.
func shrinkResultEvent(e *compat.WorkflowRunEvent, limit int) {
	for proto.Size(e) > limit {
		big := slices.MaxFunc(e.GetResults(), func(a, b *compat.StepRunResult) int {
			return resultSize(a) - resultSize(b)
		})
		size := resultSize(big)
		text := omittedOutputText(big.GetTaskName(), size, limit)
		if size <= len(text) {
			return // replacing more outputs would not make the event smaller
		}
		big.Output, big.Error = nil, new(text)
	}
}

func omittedOutputText(task string, size, limit int) string {
	return fmt.Sprintf("the result of task %q (%d bytes) is left out, because all results of a run together can have %d bytes; "+
		"store large data elsewhere and return a reference to it", task, size, limit)
}

func resultSize(r *compat.StepRunResult) int { return len(r.GetOutput()) + len(r.GetError()) }

// runDetails returns the state of a run, and of its task runs by task name.
func runDetails(view state.View, run *state.Run) *compatv1.GetRunDetailsResponse {
	out := &compatv1.GetRunDetailsResponse{
		Input: run.Input, Status: sdkRunStatus(run.Status), Done: run.Status.Final(), AdditionalMetadata: run.Metadata,
		TaskRuns: map[string]*compatv1.TaskRunDetail{},
	}
	version, ok := view.Version(run.Version)
	if !ok {
		return out
	}
	wished := call.CancelledWithoutError(view, run)
	for i, id := range run.Tasks {
		t, found := view.TaskRun(id)
		if !found || t.Status == state.Blocked {
			continue // SDKs don't expect task runs that still wait for their parents
		}
		name := version.Tasks[i].Name
		d := &compatv1.TaskRunDetail{ExternalId: string(id), Status: sdkRunStatus(t.Status), ReadableId: name, IsEvicted: t.Status == state.Evicted}
		out.IsEvicted = out.GetIsEvicted() || d.GetIsEvicted()
		if text := call.ErrorText(t); text != "" && !wished[id] {
			d.Error = new(text)
		}
		if t.Status == state.Completed && t.LacksContents() { // SDKs would return an empty output; see shrinkRunDetails
			d.Status, out.Status = compatv1.RunStatus_FAILED, compatv1.RunStatus_FAILED
		} else if t.Status == state.Completed || t.Status == state.Skipped {
			d.Output = taskOutput(t)
		}
		out.TaskRuns[name] = d
	}
	return out
}

// shrinkRunDetails makes an answer fit into limit bytes. It leaves out the input first, then the largest outputs. If an
// output of a finished run is left out, the answer reports the task and the run as failed. Otherwise SDKs would return
// the outputs of the completed run without this one.
func shrinkRunDetails(d *compatv1.GetRunDetailsResponse, limit int) {
	if proto.Size(d) > limit {
		d.Input = []byte("{}")
	}
	size := proto.Size(d)
	if size <= limit {
		return
	}
	tasks := slices.SortedFunc(maps.Values(d.GetTaskRuns()), func(a, b *compatv1.TaskRunDetail) int {
		return cmp.Or(cmp.Compare(len(b.GetOutput()), len(a.GetOutput())), cmp.Compare(a.GetReadableId(), b.GetReadableId()))
	})
	for _, t := range tasks {
		text := omittedOutputText(t.GetReadableId(), len(t.GetOutput()), limit)
		if size <= limit || len(t.GetOutput()) <= len(text) { // replacing short outputs would not make the answer smaller
			return
		}
		size -= len(t.GetOutput())
		if t.Output, t.Error = nil, new(text); d.GetDone() {
			t.Status, d.Status = compatv1.RunStatus_FAILED, compatv1.RunStatus_FAILED
		}
		if size <= limit { // size omits the new error texts, so measure again
			size = proto.Size(d)
		}
	}
}

// sdkRunStatus converts a status for SDKs. They have no statuses for tasks that wait for their parents or for a retry, or
// for skipped tasks, so sdkRunStatus returns the most similar one.
func sdkRunStatus(s state.Status) compatv1.RunStatus {
	return compatv1.RunStatus(compatv1.RunStatus_value[s.Simple().String()])
}

// GetRunDetails returns the state of a run and of its task runs. If the answer would be too large for an SDK, some
// payloads are left out: see shrinkRunDetails. The first call for a new run can wait for its end: see pollDelays.
func (a *adminService) GetRunDetails(ctx context.Context, r *compatv1.GetRunDetailsRequest) (*compatv1.GetRunDetailsResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("external_id", r.GetExternalId())
	if err != nil {
		return nil, err
	}
	view, run, err := a.cluster.Run(ctx, t, "external_id", state.RunID(id))
	if err != nil {
		return nil, err
	}
	if limit := a.pollDelays.recordPoll(ctx, view, run); limit > 0 {
		if err = a.delayPoll(ctx, run.ID, limit); err != nil {
			return nil, err
		}
		if view, run, err = a.cluster.Run(ctx, t, "external_id", run.ID); err != nil {
			return nil, err
		}
	}
	out := runDetails(view, run)
	shrinkRunDetails(out, min(a.cfg.MaxMessage, maxSDKMessageSize))
	return out, nil
}

// The Python SDKs poll the status of a run for result(), but read the errors of its tasks for aio_result(). SDK 2 reports
// a cancellation there only if all errors are empty. SDK 1 and TypeScript take empty errors for a success, so they need a
// text if a caller has cancelled the run, or the cluster, for example because of a concurrency limit.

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
	if call.CancelledSetting(view, run) == limpetv1.Cancelled_CANCELLED_ERROR {
		return
	}
	// Programs catch CancelledRunError after their own cancellation, whichever SDK their workers use.
	first := call.CauseOfEnd(view, run)
	isOnPurpose := first != nil && first.Cause.CancelledOnPurpose()
	if !isOnPurpose && time.Since(s.python.at) >= pythonGuessAge {
		s.python = pythonGuess{call.UsesPythonSDK2(view, s.tenant), time.Now()}
	}
	for _, r := range e.GetResults() {
		if (isOnPurpose || s.python.isSDK2) && r.GetError() != "" {
			r.Output, r.Error = r.Error, new("")
		}
	}
}
