package rest

import (
	"encoding/json"
	"net/http"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// runV0 describes a run in the format of the first version of the API. The TypeScript SDK requests it if a run has
// finished, but its results were too large for a gRPC message.
type runV0 struct {
	Metadata    resourceMeta    `json:"metadata"`
	Tenant      string          `json:"tenantId"`
	Workflow    string          `json:"workflowId"`
	Version     string          `json:"workflowVersionId"`
	Status      string          `json:"status"`
	DisplayName string          `json:"displayName"`
	Jobs        []jobV0         `json:"jobRuns"`
	TriggeredBy triggerV0       `json:"triggeredBy"`
	Input       json.RawMessage `json:"input"`
	Error       string          `json:"error,omitempty"`
	StartedAt   *time.Time      `json:"startedAt,omitempty"`
	FinishedAt  *time.Time      `json:"finishedAt,omitempty"`
	Duration    *int64          `json:"duration,omitempty"` // milliseconds
	Extra       json.RawMessage `json:"additionalMetadata"`
	Parent      string          `json:"parentId,omitempty"`
	ParentTask  string          `json:"parentStepRunId,omitempty"`
}

type triggerV0 struct {
	Metadata resourceMeta `json:"metadata"`
	Parent   string       `json:"parentWorkflowRunId,omitempty"`
}

// jobV0 contains the task runs of a run. Each run has exactly one job.
type jobV0 struct {
	Metadata   resourceMeta `json:"metadata"`
	Tenant     string       `json:"tenantId"`
	Run        string       `json:"workflowRunId"`
	Job        string       `json:"jobId"`
	Definition jobAnswer    `json:"job"`
	TaskRuns   []taskRunV0  `json:"stepRuns"`
	Status     string       `json:"status"`
	StartedAt  *time.Time   `json:"startedAt,omitempty"`
	FinishedAt *time.Time   `json:"finishedAt,omitempty"`
}

type taskRunV0 struct {
	Metadata   resourceMeta `json:"metadata"`
	Tenant     string       `json:"tenantId"`
	Job        string       `json:"jobRunId"`
	Task       string       `json:"stepId"`
	Status     string       `json:"status"`
	Worker     string       `json:"workerId,omitempty"`
	Output     string       `json:"output,omitempty"` // JSON text
	Error      string       `json:"error,omitempty"`
	Cancelled  string       `json:"cancelledReason,omitempty"`
	StartedAt  *time.Time   `json:"startedAt,omitempty"`
	FinishedAt *time.Time   `json:"finishedAt,omitempty"`
}

// getRunV0 returns a run with its results.
func (s *server) getRunV0(r *http.Request, tenant state.TenantID) (any, error) {
	view, run, err := s.findRun(r, tenant)
	if err != nil {
		return nil, err
	}
	version, ok := view.Version(run.Version)
	if !ok {
		return nil, newRefusal(fsm.CodeNotFound, "run", string(run.ID), "the workflow version of this run is no longer stored", "")
	}
	if err := checkAnswerSize(row{run: run}.size(view, true), "request its tasks one by one"); err != nil {
		return nil, err
	}
	d := newDescriber(view, true)
	head := newResourceMeta(string(run.ID), run.CreatedWall, max(run.StartedWall, run.FinishedWall))
	out := runV0{
		Metadata: head, Tenant: string(run.Tenant), Workflow: string(run.Workflow), Version: string(run.Version),
		Status: statusV0(run.Status), DisplayName: displayName(version.Name, run), TriggeredBy: triggerV0{head, string(run.ParentRun)},
		Input: jsonObject(run.Input), Error: d.errorText(run), Extra: jsonObject(run.Metadata),
		Parent: string(run.ParentRun), ParentTask: string(run.ParentTaskRun),
	}
	out.StartedAt, out.FinishedAt, out.Duration = runTimes(run.StartedWall, run.FinishedWall)
	job := jobV0{
		Metadata: head, Tenant: out.Tenant, Run: string(run.ID), Definition: describeJob(version), TaskRuns: []taskRunV0{},
		Status: out.Status, StartedAt: out.StartedAt, FinishedAt: out.FinishedAt,
	}
	job.Job = job.Definition.Metadata.ID
	for _, t := range d.resultTasks(run) {
		job.TaskRuns = append(job.TaskRuns, d.taskRunV0(run, t))
	}
	out.Jobs = []jobV0{job}
	return out, nil
}

func (d *describer) taskRunV0(run *state.Run, t *state.TaskRun) taskRunV0 {
	out := taskRunV0{
		Metadata: newResourceMeta(string(t.ID), run.CreatedWall, lastChangeTime(t)), Tenant: string(t.Tenant), Job: string(run.ID),
		Task: definitionID(t.Version, d.view.Task(t).Name), Status: statusV0(t.Status), Worker: string(t.Worker),
		Output: string(taskOutput(t)), Error: call.ErrorText(t),
	}
	if t.Status == state.Cancelled {
		out.Cancelled = out.Error
	}
	out.StartedAt, out.FinishedAt, _ = runTimes(t.StartedWall, t.FinishedWall)
	return out
}

// statusV0 returns the name of a status in the first version of the API.
func statusV0(status state.Status) string {
	switch status {
	case state.Completed, state.Skipped:
		return "SUCCEEDED"
	case state.Failed:
		return "FAILED"
	case state.Cancelled:
		return "CANCELLED"
	case state.Running, state.Evicted:
		return "RUNNING"
	case state.Backoff:
		return "BACKOFF"
	case state.Queued, state.Blocked, state.Assigned:
	}
	return "PENDING"
}
