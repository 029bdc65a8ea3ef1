package rest

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// defaultSlotType is the slot type that SDKs use by default.
const defaultSlotType = "default"

type workerList struct {
	Rows       []workerAnswer `json:"rows"`
	Pagination pagination     `json:"pagination"`
}

type workerAnswer struct {
	Metadata resourceMeta   `json:"metadata"`
	Name     string         `json:"name"`
	Type     string         `json:"type"`
	Status   string         `json:"status"`
	Actions  []string       `json:"actions"`
	Labels   []labelItem    `json:"labels"`
	Held     []heldTaskItem `json:"slots"`
	// Units contains the slots by type. Max and Available are the figures for the default type, [defaultSlotType].
	Units     map[string]slotUnitsItem `json:"slotConfig"`
	Max       int32                    `json:"maxRuns"`
	Available int32                    `json:"availableRuns"`

	Runtime runtimeInfo `json:"runtimeInfo"`
	// Connected is when the worker opened its current stream. It is nil without a live lease.
	Connected *time.Time `json:"lastListenerEstablished,omitempty"`
	// Workflows is set only in the answer to getWorker, because the search reads all workflows of the tenant.
	Workflows []registeredWorkflow `json:"registeredWorkflows,omitzero"`
}

// runtimeInfo contains the details that the worker's SDK sent when it registered.
type runtimeInfo struct {
	Language        string `json:"language,omitempty"`
	LanguageVersion string `json:"languageVersion,omitempty"`
	SDKVersion      string `json:"sdkVersion,omitempty"`
	OS              string `json:"os,omitempty"`
}

type registeredWorkflow struct {
	ID   string `json:"id"`
	Name string `json:"name"`
}

type labelItem struct {
	Metadata resourceMeta `json:"metadata"`
	Key      string       `json:"key"`
	Value    string       `json:"value"`
}

// heldTaskItem is a task run that occupies slots of the worker.
type heldTaskItem struct {
	TaskRun string     `json:"stepRunId"`
	Run     string     `json:"workflowRunId"`
	Action  string     `json:"actionId"`
	Status  string     `json:"status"` // ASSIGNED or RUNNING
	Started *time.Time `json:"startedAt,omitempty"`
}

type slotUnitsItem struct {
	Available int32 `json:"available"`
	Limit     int32 `json:"limit"`
}

type workerPatch struct {
	Paused *bool `json:"isPaused"`
}

// listWorkers lists the workers. Workers with a live lease come first, because SDKs read only the first page.
func (s *server) listWorkers(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	limit, offset := q.limitAndOffset(maxRows)
	statuses := q.words("statuses", "ACTIVE", "INACTIVE", "PAUSED")
	labels, err := runfilter.ParsePairs("labels", q.list("labels"))
	if q.addError(err); q.err != nil {
		return nil, q.err
	}
	view := s.Backend.View()
	var live, others []*state.Worker
	for w := range view.Workers() {
		if err := cpubudget.Yield(r.Context()); err != nil {
			return nil, err
		}
		switch {
		case w.Tenant != tenant, len(statuses) > 0 && !slices.Contains(statuses, workerStatus(w)), !hasLabels(w, labels):
		case w.Lease.State == state.LeaseLive:
			live = append(live, w)
		default:
			others = append(others, w)
		}
	}
	all := append(live, others...)
	out := workerList{Rows: []workerAnswer{}, Pagination: newPagination(limit, offset, len(all))}
	for _, w := range all[min(offset, len(all)):min(offset+limit, len(all))] {
		out.Rows = append(out.Rows, describeWorker(view, w))
	}
	return out, nil
}

// hasLabels reports whether a worker has all the labels.
func hasLabels(w *state.Worker, labels []runfilter.Pair) bool {
	for _, want := range labels {
		if !slices.ContainsFunc(w.Labels, func(l state.Label) bool { return l.Key == want.Key && l.Value() == want.Value }) {
			return false
		}
	}
	return true
}

func (s *server) getWorker(r *http.Request, tenant state.TenantID) (any, error) {
	w, err := s.findWorker(r, tenant)
	if err != nil {
		return nil, err
	}
	view := s.Backend.View()
	out := describeWorker(view, w)
	out.Workflows, err = registeredWorkflows(r.Context(), view, w)
	return out, err
}

// registeredWorkflows returns the workflows of which the worker can run a task. Earlier versions count too, because the
// worker may be older than the latest version.
func registeredWorkflows(ctx context.Context, view state.View, w *state.Worker) ([]registeredWorkflow, error) {
	out := []registeredWorkflow{}
	for workflow := range view.Workflows(w.Tenant) {
		versions, _ := view.VersionsOf(workflow.ID)
		for _, v := range versions {
			if err := cpubudget.Yield(ctx); err != nil {
				return nil, err
			}
			if slices.ContainsFunc(v.Tasks, func(t definition.Task) bool { return w.HasAction(t.Action) }) {
				out = append(out, registeredWorkflow{string(workflow.ID), workflow.Name})
				break
			}
		}
	}
	return out, nil
}

// patchWorker pauses or resumes a worker. SDKs pause their own worker when they stop.
func (s *server) patchWorker(r *http.Request, tenant state.TenantID) (any, error) {
	var patch workerPatch
	if err := s.decodeUpTo(r, s.maxBodySize(), &patch); err != nil {
		return nil, err
	}
	if patch.Paused == nil {
		return nil, input.Invalid("isPaused", "", "is required", `send {"isPaused":true} or {"isPaused":false}`)
	}
	w, err := s.findWorker(r, tenant)
	if err != nil {
		return nil, err
	}
	actor := operatorName(r)
	by := request.CallerWithIncarnation(r.Context(), r.Header.Get(limpetv1.HeaderIncarnation))
	// own is true if the worker itself makes the call, and not an operator. A worker can have an operator's token, but the
	// pause with which it stops must still end with its process.
	own := actor == "" || (*patch.Paused && by.Incarnation != "" && w.IsSameProcess(by))
	if !own {
		by = state.Caller{} // accept an operator's call without the right incarnation: the Limpet agent adds its own one to all requests that it forwards
	}
	if own && !*patch.Paused && w.Mode == state.ModePaused && !w.OwnMode {
		return nil, newRefusal(fsm.CodeConflict, "isPaused", "false", "an operator has paused the worker", "use `limpet worker resume`")
	}
	mode := limpetv1.WorkerMode_WORKER_MODE_ACTIVE
	if *patch.Paused && w.Mode == state.ModeDraining {
		return describeWorker(s.Backend.View(), w), nil // do nothing, because a draining worker already gets no new tasks
	}
	if *patch.Paused {
		mode = limpetv1.WorkerMode_WORKER_MODE_PAUSED
	} else if w.Mode == state.ModeDraining {
		// A drain can't be ended by this call, which SDKs make, but only by an operator's call: see resumeWorker.
		return nil, newRefusal(fsm.CodeConflict, "isPaused", "false", "the worker is draining and accepts no new tasks",
			"start a new worker instead")
	}
	if _, err := s.calls.Propose(r.Context(), "pause or resume worker "+string(w.ID), &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{
		SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: string(tenant), WorkerId: string(w.ID), Mode: mode, Actor: actor, ByWorker: own,
			Token: by.Token, Incarnation: by.Incarnation,
			// This node may not know of a drain yet.
			UnlessDraining: *patch.Paused && s.Backend.View().Has(feature.PauseUnlessDraining),
		},
	}}); err != nil {
		return nil, err
	}
	if w, err = s.findWorker(r, tenant); err != nil {
		return nil, err
	}
	return describeWorker(s.Backend.View(), w), nil
}

// findWorker returns the worker in the path of a request.
func (s *server) findWorker(r *http.Request, tenant state.TenantID) (*state.Worker, error) {
	id, err := input.ID("worker", r.PathValue("worker"))
	if err != nil {
		return nil, err
	}
	return s.calls.Worker(r.Context(), tenant, "worker", state.WorkerID(id))
}

func describeWorker(view state.View, w *state.Worker) workerAnswer {
	out := workerAnswer{
		Metadata: newResourceMeta(string(w.ID), w.RegisteredWall, w.Lease.SinceWall),
		Name:     w.Name, Type: "SELFHOSTED", Status: workerStatus(w),
		Actions: append([]string{}, w.Actions...), Labels: []labelItem{}, Held: []heldTaskItem{}, Units: map[string]slotUnitsItem{},
		Runtime: runtimeInfo{Language: languageName(w.SDK), LanguageVersion: w.LanguageVersion, SDKVersion: w.SDKVersion, OS: w.OS},
	}
	if w.Lease.State == state.LeaseLive {
		out.Connected = wallTime(w.Lease.SinceWall)
	}
	for i := range w.Labels {
		l := &w.Labels[i]
		out.Labels = append(out.Labels, labelItem{newResourceMeta(labelID(w.ID, l.Key), w.RegisteredWall, w.RegisteredWall), l.Key, l.Value()})
	}
	for i := range w.Slots {
		units := slotUnitsItem{Available: max(0, w.Slots[i].Units-w.Used[i].Units), Limit: w.Slots[i].Units}
		out.Units[w.Slots[i].Type] = units
		if w.Slots[i].Type == defaultSlotType {
			out.Max, out.Available = units.Limit, units.Available
		}
	}
	for t := range view.Assignments(w.ID) {
		item := heldTaskItem{TaskRun: string(t.ID), Run: string(t.Run), Action: view.Task(t).Action, Status: "ASSIGNED"}
		if t.Status == state.Running {
			item.Status, item.Started = "RUNNING", new(time.Unix(0, t.StartedWall).UTC())
		}
		out.Held = append(out.Held, item)
	}
	return out
}

// languageName converts the language in a registration to its name in the SDKs' HTTP models. It returns "" for a language
// that these models lack.
func languageName(sdk string) string {
	switch sdk {
	case "GO":
		return "GOLANG"
	case "PYTHON", "TYPESCRIPT", "RUBY":
		return sdk
	}
	return ""
}

// workerStatus converts the lease and the mode of a worker to one of the three statuses that SDKs know. A worker
// without a live lease is always inactive.
func workerStatus(w *state.Worker) string {
	switch {
	case w.Lease.State != state.LeaseLive:
		return "INACTIVE"
	case w.Mode != state.ModeActive:
		return "PAUSED"
	default:
		return "ACTIVE"
	}
}

// labelID computes the ID that SDKs expect for a label. The same label of a worker always gets the same ID.
func labelID(w state.WorkerID, key string) string {
	space, err := uuid.Parse(string(w))
	if err != nil {
		space = uuid.Nil // can't happen: the state machine validates worker IDs
	}
	return uuid.NewSHA1(space, []byte(key)).String()
}
