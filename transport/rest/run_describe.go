package rest

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/session"
)

// The two kinds of workflow that SDKs distinguish.
const (
	kindDAG  = "DAG"
	kindTask = "TASK"
)

// taskSummary describes a task run, or a whole run as one row of a list.
type taskSummary struct {
	Metadata     resourceMeta    `json:"metadata"`
	Action       string          `json:"actionId,omitempty"`
	Retry        *int32          `json:"retryCount,omitempty"`
	Attempt      *int32          `json:"attempt,omitempty"`
	Extra        json.RawMessage `json:"additionalMetadata"`
	CreatedAt    time.Time       `json:"createdAt"`
	DisplayName  string          `json:"displayName"`
	Duration     *int64          `json:"duration,omitempty"` // milliseconds
	Error        string          `json:"errorMessage,omitempty"`
	StartedAt    *time.Time      `json:"startedAt,omitempty"`
	FinishedAt   *time.Time      `json:"finishedAt,omitempty"`
	Input        json.RawMessage `json:"input"`
	Output       json.RawMessage `json:"output"`
	Spawned      int             `json:"numSpawnedChildren"`
	Status       string          `json:"status"`
	Task         string          `json:"stepId,omitempty"`
	ID           string          `json:"taskExternalId"`
	Number       int64           `json:"taskId"`
	InsertedAt   time.Time       `json:"taskInsertedAt"`
	Tenant       string          `json:"tenantId"`
	Kind         string          `json:"type"`
	Workflow     string          `json:"workflowId"`
	WorkflowName string          `json:"workflowName"`
	Run          string          `json:"workflowRunExternalId"`
	Version      string          `json:"workflowVersionId"`
	Parent       string          `json:"parentTaskExternalId,omitempty"`
	Key          string          `json:"idempotencyKey,omitempty"`
	Durable      bool            `json:"isDurable,omitempty"`
	// Evicted means that a durable task waits without a worker. Its status is RUNNING.
	Evicted bool `json:"isEvicted,omitempty"`
	// Tasks lists the task runs if the run has several. They don't contain the input, because the run's own row has it.
	Tasks []taskSummary `json:"children,omitempty"`
}

// describer converts runs and task runs of one view to JSON answers.
type describer struct {
	view             state.View
	includesPayloads bool // include inputs and outputs
}

// newDescriber returns a describer. If payloads is true, its answers contain inputs and outputs.
func newDescriber(view state.View, payloads bool) *describer {
	return &describer{view: view, includesPayloads: payloads}
}

func (d *describer) task(run *state.Run, t *state.TaskRun) taskSummary {
	def := d.view.Task(t)
	out := d.newSummary(run, string(t.ID), t.Index)
	out.Metadata = newResourceMeta(string(t.ID), run.CreatedWall, lastChangeTime(t))
	out.Action, out.Task, out.DisplayName, out.Kind = def.Action, definitionID(t.Version, def.Name), displayName(def.Name, run), kindTask
	retry := retryCount(d.view, t.ID, t.Attempt)
	out.Retry, out.Attempt, out.Durable, out.Evicted = &retry, new(retry+1), def.Durable, t.Status == state.Evicted
	out.Status, out.Error, out.Spawned = sdkStatusName(t.Status), call.ErrorText(t), d.view.CountChildRuns(t.ID)
	out.StartedAt, out.FinishedAt, out.Duration = runTimes(t.StartedWall, t.FinishedWall)
	if d.includesPayloads {
		out.Input, out.Output = jsonObject(run.Input), jsonObject(taskOutput(t))
	}
	return out
}

// run describes a run as one row. A run with a single task is described as this task run.
func (d *describer) run(run *state.Run) taskSummary {
	if tasks := d.tasks(run); len(run.Tasks) == 1 && len(tasks) == 1 {
		return d.task(run, tasks[0])
	}
	out := d.newSummary(run, string(run.ID), 0)
	out.Metadata = newResourceMeta(string(run.ID), run.CreatedWall, max(run.StartedWall, run.FinishedWall))
	out.DisplayName, out.Kind = displayName(out.WorkflowName, run), kindDAG
	out.Status, out.Error = sdkStatusName(run.Status), d.errorText(run)
	for _, id := range run.Tasks {
		out.Spawned += d.view.CountChildRuns(id)
	}
	out.StartedAt, out.FinishedAt, out.Duration = runTimes(run.StartedWall, run.FinishedWall)
	if d.includesPayloads {
		out.Input, out.Output = jsonObject(run.Input), d.runOutput(run)
	}
	for _, t := range d.visibleTasks(run) {
		task := d.task(run, t)
		task.Input = jsonObject(nil)
		out.Tasks, out.Evicted = append(out.Tasks, task), out.Evicted || task.Evicted
	}
	return out
}

// displayName returns the name by which people tell runs apart: the name of the workflow or task, and the creation time
// of the run in Unix milliseconds. Users of the SDKs know this format.
func displayName(name string, run *state.Run) string {
	return name + "-" + strconv.FormatInt(time.Unix(0, run.CreatedWall).UnixMilli(), 10)
}

// newSummary returns a new summary for a run, or for one of its task runs. It sets only the fields that are set in the
// same way for both.
func (d *describer) newSummary(run *state.Run, id string, index int) taskSummary {
	created := time.Unix(0, run.CreatedWall).UTC()
	return taskSummary{
		ID: id, Number: numericID(run, index), CreatedAt: created, InsertedAt: created, Tenant: string(run.Tenant),
		Workflow: string(run.Workflow), WorkflowName: d.workflowName(run), Run: string(run.ID), Version: string(run.Version),
		Parent: string(run.ParentTaskRun), Key: run.Key, Extra: jsonObject(run.Metadata), Input: jsonObject(nil), Output: jsonObject(nil),
	}
}

// workflowName returns the name of the run's workflow, or "" if its version is not in the view.
func (d *describer) workflowName(run *state.Run) string {
	if v, ok := d.view.Version(run.Version); ok {
		return v.Name
	}
	return ""
}

// tasks returns the task runs of a run in the order of their definition.
func (d *describer) tasks(run *state.Run) []*state.TaskRun {
	var out []*state.TaskRun
	for _, id := range run.Tasks {
		if t, ok := d.view.TaskRun(id); ok {
			out = append(out, t)
		}
	}
	return out
}

// visibleTasks returns the task runs that SDKs see. It leaves out task runs that still wait for their parents or
// conditions.
func (d *describer) visibleTasks(run *state.Run) []*state.TaskRun {
	return slices.DeleteFunc(d.tasks(run), func(t *state.TaskRun) bool { return t.Status == state.Blocked })
}

// resultTasks returns the task runs that belong to the run's result. It leaves out an on-failure task that was not
// needed.
func (d *describer) resultTasks(run *state.Run) []*state.TaskRun {
	var out []*state.TaskRun
	version, ok := d.view.Version(run.Version)
	for _, t := range d.tasks(run) {
		if !ok || t.Index != version.OnFailure || t.Status != state.Skipped {
			out = append(out, t)
		}
	}
	return out
}

// runOutput returns the output of a run: the output of its only task, or an object with the outputs of all tasks by
// name.
func (d *describer) runOutput(run *state.Run) json.RawMessage {
	results := d.resultTasks(run)
	if len(run.Tasks) == 1 && len(results) == 1 {
		return jsonObject(taskOutput(results[0]))
	}
	all := map[string]json.RawMessage{}
	for _, t := range results {
		if t.Status == state.Completed || t.Status == state.Skipped {
			all[d.view.Task(t).Name] = jsonOrString(taskOutput(t))
		}
	}
	text, err := json.Marshal(all)
	if err != nil {
		return jsonObject(nil) // can't happen: each value is valid JSON
	}
	return text
}

// errorText returns the errors of a run's tasks in one line. If the run has several tasks, each error starts with the
// task's name.
func (d *describer) errorText(run *state.Run) string {
	var texts []string
	for _, t := range d.tasks(run) {
		text := call.ErrorText(t)
		if text != "" && len(run.Tasks) > 1 {
			text = d.view.Task(t).Name + ": " + text
		}
		if text != "" {
			texts = append(texts, text)
		}
	}
	return strings.Join(texts, "; ")
}

func taskOutput(t *state.TaskRun) []byte {
	if len(t.Output) == 0 && t.Status == state.Skipped {
		return []byte(session.SkippedOutput)
	}
	return t.Output
}

// sdkStatusName returns the name of a status for SDKs.
func sdkStatusName(status state.Status) string { return status.Simple().String() }

// jsonObject returns a payload as a JSON object, because SDKs accept nothing else. Any other value is put into the
// member "value" of an object.
func jsonObject(payload []byte) json.RawMessage {
	text := jsonOrString(payload)
	if text[0] == '{' {
		return text
	}
	return json.RawMessage(`{"value":` + string(text) + `}`)
}

// jsonOrString returns a payload as JSON. An empty payload becomes {}, and a payload that is not JSON becomes a string.
func jsonOrString(payload []byte) json.RawMessage {
	text := bytes.TrimSpace(payload)
	switch {
	case len(text) == 0:
		return json.RawMessage("{}")
	case json.Valid(text):
		return text
	}
	quoted, err := json.Marshal(strings.ToValidUTF8(string(payload), "\uFFFD"))
	if err != nil {
		return json.RawMessage("{}") // can't happen: any string can be encoded
	}
	return quoted
}

// runTimes converts the start and the end of a run from Unix nanoseconds, and returns the duration in milliseconds. For
// an unknown time, started or finished is 0, and the results that depend on it are nil.
func runTimes(started, finished int64) (from, to *time.Time, took *int64) {
	from, to = wallTime(started), wallTime(finished)
	if from != nil && to != nil {
		took = new(max(0, to.Sub(*from).Milliseconds()))
	}
	return from, to, took
}

func wallTime(wall int64) *time.Time {
	if wall == 0 {
		return nil
	}
	return new(time.Unix(0, wall).UTC())
}

// lastChangeTime returns the time of a task run's last change, in Unix nanoseconds.
func lastChangeTime(t *state.TaskRun) int64 {
	return max(t.QueuedWall, t.AssignedWall, t.StartedWall, t.FinishedWall)
}

// numericID computes the numeric ID that SDKs expect for a task run. The same task run always gets the same number, and
// a float64 can represent it exactly.
func numericID(run *state.Run, index int) int64 {
	const perRun = 1 << 10
	return int64(run.Seq)*perRun + int64(index)
}

// definitionID computes the ID that SDKs expect for a task of a workflow version.
func definitionID(version state.VersionID, task string) string {
	space, err := uuid.Parse(string(version))
	if err != nil {
		space = uuid.Nil // can't happen: the node that accepts a registration creates this ID
	}
	return uuid.NewSHA1(space, []byte(task)).String()
}
