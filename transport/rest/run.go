package rest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

type runDetails struct {
	Run    runAnswer     `json:"run"`
	Events []taskEvent   `json:"taskEvents"`
	Shape  []graphItem   `json:"shape"`
	Tasks  []taskSummary `json:"tasks"`
}

type runAnswer struct {
	Metadata    resourceMeta    `json:"metadata"`
	Status      string          `json:"status"`
	StartedAt   *time.Time      `json:"startedAt,omitempty"`
	FinishedAt  *time.Time      `json:"finishedAt,omitempty"`
	Duration    *int64          `json:"duration,omitempty"` // milliseconds
	Tenant      string          `json:"tenantId"`
	Extra       json.RawMessage `json:"additionalMetadata"`
	DisplayName string          `json:"displayName"`
	Workflow    string          `json:"workflowId"`
	Version     string          `json:"workflowVersionId"`
	Input       json.RawMessage `json:"input"`
	Output      json.RawMessage `json:"output"`
	Error       string          `json:"errorMessage,omitempty"`
	CreatedAt   time.Time       `json:"createdAt"`
	Parent      string          `json:"parentTaskExternalId,omitempty"`
}

// graphItem describes the position of a task run in the graph of its run.
type graphItem struct {
	TaskRun  string   `json:"taskExternalId"`
	Task     string   `json:"stepId"`
	Children []string `json:"childrenStepIds"`
	Name     string   `json:"taskName"`
}

func (s *server) getRunStatus(r *http.Request, tenant state.TenantID) (any, error) {
	_, run, err := s.findRun(r, tenant)
	if err != nil {
		return nil, err
	}
	return sdkStatusName(run.Status), nil
}

func (s *server) getRun(r *http.Request, tenant state.TenantID) (any, error) {
	view, run, err := s.findRun(r, tenant)
	if err != nil {
		return nil, err
	}
	// The size of the input counts once for each task, because the answer repeats it there.
	if err := checkAnswerSize(row{run: run}.size(view, true)+len(run.Tasks)*len(run.Input), "request its tasks one by one"); err != nil {
		return nil, err
	}
	return describeRun(view, run), nil
}

// findRun returns the run in the path of a request, from the state or from the history. The returned view contains the
// run.
func (s *server) findRun(r *http.Request, tenant state.TenantID) (state.View, *state.Run, error) {
	id, err := input.ID("run", r.PathValue("run"))
	if err != nil {
		return state.View{}, nil, err
	}
	return s.calls.Run(r.Context(), tenant, "run", state.RunID(id))
}

func describeRun(view state.View, run *state.Run) runDetails {
	d := newDescriber(view, true)
	out := runDetails{Run: d.runAnswer(run), Events: []taskEvent{}, Shape: d.graph(run), Tasks: []taskSummary{}}
	for _, t := range d.visibleTasks(run) {
		out.Tasks = append(out.Tasks, d.task(run, t))
		out.Events = append(out.Events, d.events(t)...)
	}
	for i := range out.Events {
		out.Events[i].Number = i + 1
	}
	return out
}

func (d *describer) runAnswer(run *state.Run) runAnswer {
	out := runAnswer{
		Metadata: newResourceMeta(string(run.ID), run.CreatedWall, max(run.StartedWall, run.FinishedWall)),
		Status:   sdkStatusName(run.Status), Tenant: string(run.Tenant), Extra: jsonObject(run.Metadata), DisplayName: displayName(d.workflowName(run), run),
		Workflow: string(run.Workflow), Version: string(run.Version), Input: jsonObject(run.Input), Output: d.runOutput(run),
		Error: d.errorText(run), CreatedAt: time.Unix(0, run.CreatedWall).UTC(), Parent: string(run.ParentTaskRun),
	}
	out.StartedAt, out.FinishedAt, out.Duration = runTimes(run.StartedWall, run.FinishedWall)
	return out
}

func (d *describer) graph(run *state.Run) []graphItem {
	out := []graphItem{}
	version, ok := d.view.Version(run.Version)
	if !ok {
		return out
	}
	for _, t := range d.tasks(run) {
		def := &version.Tasks[t.Index]
		item := graphItem{TaskRun: string(t.ID), Task: definitionID(version.ID, def.Name), Children: []string{}, Name: def.Name}
		for _, i := range def.Children {
			item.Children = append(item.Children, definitionID(version.ID, version.Tasks[i].Name))
		}
		out = append(out, item)
	}
	return out
}

// explain reports why a run, task run, pin, worker or node is in its current state. The answer is the gRPC answer in
// protobuf's JSON format.
func (s *server) explain(r *http.Request, _ state.TenantID) (any, error) {
	if s.Explain == nil {
		return nil, &fsm.Refusal{Code: fsm.CodeUnsupported, Field: "explain", Got: r.PathValue("id"), Want: "this node does not support explanations"}
	}
	e, err := s.Explain(r.Context(), &limpetv1.ExplainRequest{Id: r.PathValue("id"), Kind: newQuery(r).text("kind")})
	if err != nil {
		return nil, err
	}
	text, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode the explanation: %w", err)
	}
	return json.RawMessage(text), nil
}
