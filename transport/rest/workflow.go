package rest

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

type workflowList struct {
	Rows       []workflowAnswer `json:"rows"`
	Pagination pagination       `json:"pagination"`
}

type workflowAnswer struct {
	Metadata    resourceMeta `json:"metadata"`
	Name        string       `json:"name"`
	Description string       `json:"description"`
	Paused      bool         `json:"isPaused"`
	// PausedCrons and PausedScheduled report what happens to the runs of crons and one-time schedules during the pause:
	// they are queued or dropped. QueueTTL is how long queued tasks can wait. The fields are set only while the
	// workflow is paused.
	PausedCrons     string `json:"pausedWorkflowCronRunQueueBehavior,omitempty"`
	PausedScheduled string `json:"pausedWorkflowScheduledRunQueueBehavior,omitempty"`
	QueueTTL        string `json:"pausedWorkflowQueueTTL,omitempty"`
	Tenant          string `json:"tenantId"`
	// OnLost is the policy for HARD runs whose worker is lost.
	OnLost   string           `json:"onLost"`
	Versions []versionSummary `json:"versions"`           // only the latest
	Triggers *triggersAnswer  `json:"triggers,omitempty"` // of the latest version
}

// triggersAnswer lists the events and crons that start runs of a version.
type triggersAnswer struct {
	Metadata resourceMeta   `json:"metadata"`
	Version  string         `json:"workflow_version_id"`
	Tenant   string         `json:"tenant_id"`
	Events   []eventTrigger `json:"events"`
	Crons    []cronTrigger  `json:"crons"`
}

type eventTrigger struct {
	Parent string `json:"parent_id"` // ID of the version
	Key    string `json:"event_key"`
}

type cronTrigger struct {
	Parent string `json:"parent_id"` // ID of the version
	Cron   string `json:"cron"`
}

// versionSummary describes a version briefly, as part of its workflow.
type versionSummary struct {
	Metadata resourceMeta `json:"metadata"`
	Version  string       `json:"version"`
	Order    int64        `json:"order"`
	Workflow string       `json:"workflowId"`
}

type versionAnswer struct {
	versionSummary
	Sticky   string                   `json:"sticky"`
	Priority int32                    `json:"defaultPriority"`
	Of       workflowAnswer           `json:"workflow"`
	Jobs     []jobAnswer              `json:"jobs"`
	Schema   json.RawMessage          `json:"inputJsonSchema"`
	Limits   []concurrencyLimitAnswer `json:"v1Concurrency"`
	Triggers *triggersAnswer          `json:"triggers"`
}

// concurrencyLimitAnswer describes a concurrency limit of a version.
type concurrencyLimitAnswer struct {
	Max        int32  `json:"maxRuns"`
	Strategy   string `json:"limitStrategy"`
	Expression string `json:"expression"`
	Scope      string `json:"scope"` // WORKFLOW or TASK
	Task       string `json:"stepReadableId,omitempty"`
}

// jobAnswer contains the tasks of a version. SDKs know this format. Each version has exactly one job.
type jobAnswer struct {
	Metadata resourceMeta `json:"metadata"`
	Tenant   string       `json:"tenantId"`
	Version  string       `json:"versionId"`
	Name     string       `json:"name"`
	Tasks    []taskAnswer `json:"steps"`
}

type taskAnswer struct {
	Metadata resourceMeta     `json:"metadata"`
	Name     string           `json:"readableId"`
	Tenant   string           `json:"tenantId"`
	Job      string           `json:"jobId"`
	Action   string           `json:"action"`
	Timeout  string           `json:"timeout,omitempty"`
	Durable  bool             `json:"isDurable"`
	Slots    map[string]int32 `json:"slotRequests"`
	Children []string         `json:"children"`
	Parents  []string         `json:"parents"`
}

// listWorkflows lists the tenant's workflows. If the request contains a name, the list contains only the workflow with
// this name. Upper and lower case are equal.
func (s *server) listWorkflows(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	name := q.text("name")
	limit, offset := q.limitAndOffset(defaultRows)
	if q.err != nil {
		return nil, q.err
	}
	var all []*state.Workflow
	if name == "" {
		for w := range s.Backend.View().Workflows(tenant) {
			all = append(all, w)
		}
	} else {
		_, w, ok, err := call.Find(r.Context(), s.calls, func(v state.View) (*state.Workflow, bool) { return v.Workflow(tenant, name) })
		if err != nil {
			return nil, err
		}
		if ok {
			all = append(all, w)
		}
	}
	out := workflowList{Rows: []workflowAnswer{}, Pagination: newPagination(limit, offset, len(all))}
	view := s.Backend.View()
	for _, w := range all[min(offset, len(all)):min(offset+limit, len(all))] {
		out.Rows = append(out.Rows, describeWorkflow(view, w))
	}
	return out, nil
}

func (s *server) getWorkflow(r *http.Request, tenant state.TenantID) (any, error) {
	w, err := s.findWorkflow(r, tenant)
	if err != nil {
		return nil, err
	}
	return describeWorkflow(s.Backend.View(), w), nil
}

type workflowPatch struct {
	OnLost *string     `json:"onLost"`
	Pause  *pausePatch `json:"pause"`
	// Paused is the field that earlier releases of the SDKs use to pause a workflow, without settings.
	Paused *bool `json:"isPaused"`
}

// pause returns the command that pauses or unpauses the workflow, or nil if the request does not change that.
func (p *workflowPatch) pause() (*limpetv1.PauseWorkflow, error) {
	switch {
	case p.Pause != nil:
		return p.Pause.command()
	case p.Paused != nil:
		return &limpetv1.PauseWorkflow{Paused: *p.Paused}, nil
	}
	return nil, nil //nolint:nilnil // there is nothing to pause, and no error
}

// pausePatch is the part of a request that pauses or unpauses a workflow. To pause a workflow, all fields are required.
type pausePatch struct {
	Action    string  `json:"action"` // pause or unpause
	Crons     *string `json:"pausedWorkflowCronRunQueueBehavior"`
	Scheduled *string `json:"pausedWorkflowScheduledRunQueueBehavior"`
	QueueTTL  *string `json:"pausedWorkflowQueueTTL"`
}

// command returns the command that the patch describes, or an error if a field is invalid.
func (p *pausePatch) command() (c *limpetv1.PauseWorkflow, err error) {
	c = &limpetv1.PauseWorkflow{Paused: p.Action == "pause"}
	if p.Action == "unpause" {
		return c, nil
	}
	if p.Action != "pause" {
		return nil, input.Invalid("pause.action", p.Action, "must be pause or unpause", "")
	}
	for _, f := range []struct {
		name  string
		value *string
		drop  *bool
	}{{"pausedWorkflowCronRunQueueBehavior", p.Crons, &c.DropCrons}, {"pausedWorkflowScheduledRunQueueBehavior", p.Scheduled, &c.DropScheduled}} {
		if f.value == nil || *f.value == "" {
			return nil, input.Invalid("pause."+f.name, "", "is required", "QUEUE or DROP")
		}
		if *f.drop, err = call.ParsePauseOption("pause."+f.name, *f.value); err != nil {
			return nil, err
		}
	}
	const ttl = "pause.pausedWorkflowQueueTTL"
	if p.QueueTTL == nil || *p.QueueTTL == "" {
		return nil, input.Invalid(ttl, "", "is required", "for example 24h")
	}
	d, err := input.Duration(ttl, *p.QueueTTL)
	c.QueueTtl = new(int64(d))
	return c, err
}

// patchWorkflow pauses or unpauses a workflow, or sets what happens to its HARD runs when their worker is lost, or
// both.
func (s *server) patchWorkflow(r *http.Request, tenant state.TenantID) (any, error) {
	var patch workflowPatch
	body, err := s.readBody(r, s.maxBodySize())
	if err != nil {
		return nil, err
	}
	if err := decode(body, &patch); err != nil {
		return nil, err
	}
	if unknown, found := findUnknownMember(body, &patch); found && patch == (workflowPatch{}) {
		return nil, unknownMemberError(unknown)
	}
	s.warnOfUnknownMembers(r, body, &patch)
	pause, err := patch.pause()
	if err != nil {
		return nil, err
	}
	switch {
	case patch.OnLost == nil && pause != nil:
		return s.pauseWorkflow(r, tenant, pause)
	case patch.OnLost == nil:
		var bodies []string
		for _, name := range definition.OnLostNames() {
			bodies = append(bodies, `{"onLost":"`+name+`"}`)
		}
		bodies = append(bodies, `{"pause":{"action":"unpause"}}`)
		return nil, input.Invalid("onLost", "", "is required without pause", "send "+choice.Or(bodies))
	}
	if c, ok := auth.FromContext(r.Context()); ok { // handlers are never called without claims
		if err := c.Require(auth.RequiredPermissions("/limpet.v1.Admin/SetWorkflowPolicy")); err != nil {
			return nil, err
		}
	}
	policy, err := request.ParseOnLost("onLost", *patch.OnLost)
	if err != nil {
		return nil, err
	}
	w, err := s.findWorkflow(r, tenant)
	if err != nil {
		return nil, err
	}
	_, err = s.calls.Propose(r.Context(), "change the lost-worker policy of workflow "+w.Name, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{
		SetWorkflow: &limpetv1.SetWorkflow{TenantId: string(tenant), Workflow: w.Name, OnLost: policy, Actor: callerName(r)},
	}})
	if err != nil {
		return nil, err
	}
	if pause != nil {
		return s.pauseWorkflow(r, tenant, pause)
	}
	return s.getWorkflow(r, tenant)
}

func (s *server) pauseWorkflow(r *http.Request, tenant state.TenantID, c *limpetv1.PauseWorkflow) (any, error) {
	w, err := s.findWorkflow(r, tenant)
	if err != nil {
		return nil, err
	}
	c.Workflow, c.Actor = w.Name, callerName(r)
	if w, err = s.calls.PauseWorkflow(r.Context(), tenant, c); err != nil {
		return nil, err
	}
	return describeWorkflow(s.Backend.View(), w), nil
}

// deleteWorkflow deletes a workflow. SDKs expect that this works even while live workers serve it. With force=false,
// the call fails in this case.
func (s *server) deleteWorkflow(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	force := q.flag("force", true)
	if q.err != nil {
		return nil, q.err
	}
	w, err := s.findWorkflow(r, tenant)
	if err != nil {
		return nil, err
	}
	_, err = s.calls.Propose(r.Context(), "delete workflow "+w.Name, &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{
		DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: string(tenant), Workflow: w.Name, Actor: callerName(r), Force: force},
	}})
	return emptyAnswer{}, err
}

// getVersion describes a version of a workflow: the requested one, or the latest.
func (s *server) getVersion(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	id := state.VersionID(q.id("version"))
	if q.err != nil {
		return nil, q.err
	}
	w, err := s.findWorkflow(r, tenant)
	if err != nil {
		return nil, err
	}
	if id == "" {
		id = w.Latest
	}
	_, v, ok, err := call.Find(r.Context(), s.calls, func(view state.View) (*state.Version, bool) {
		v, ok := view.Version(id)
		return v, ok && v.Workflow == w.ID
	})
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, newRefusal(fsm.CodeNotFound, "version", string(id), "workflow "+w.Name+" has no such version", "omit it for the latest version")
	}
	view := s.Backend.View()
	out := describeVersion(view, w, v)
	if slices.ContainsFunc(out.Limits, hasNewerStrategy) && mayRejectNewerStrategies(r, view, tenant) {
		out.Limits = slices.DeleteFunc(out.Limits, hasNewerStrategy)
		s.warn(r, "v1Concurrency lacks the limits whose strategy the Ruby SDK and the Python SDK 1 can't read")
	}
	return out, nil
}

// hasNewerStrategy reports whether the strategy of a limit is missing from the HTTP models of older SDKs.
func hasNewerStrategy(l concurrencyLimitAnswer) bool {
	return l.Strategy != definition.CancelInProgress.String() && l.Strategy != definition.GroupRoundRobin.String()
}

// mayRejectNewerStrategies reports whether a request may come from the Ruby SDK or the Python SDK 1. They reject the whole
// answer if it contains a strategy that their models lack.
func mayRejectNewerStrategies(r *http.Request, view state.View, tenant state.TenantID) bool {
	isPythonSDK1 := strings.HasSuffix(r.UserAgent(), "/python") && !call.UsesPythonSDK2(view, tenant)
	return isRubySDK(r) || isPythonSDK1
}

// findWorkflow returns the workflow in the path of a request.
func (s *server) findWorkflow(r *http.Request, tenant state.TenantID) (*state.Workflow, error) {
	id, err := input.ID("workflow", r.PathValue("workflow"))
	if err != nil {
		return nil, err
	}
	_, w, ok, err := call.Find(r.Context(), s.calls, func(v state.View) (*state.Workflow, bool) {
		w, ok := v.WorkflowByID(state.WorkflowID(id))
		return w, ok && w.Tenant == tenant
	})
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, newRefusal(fsm.CodeNotFound, "workflow", id, "no such workflow is registered in this tenant", "see `limpet workflow list`")
	}
	return w, nil
}

func describeWorkflow(view state.View, w *state.Workflow) workflowAnswer {
	out := workflowAnswer{
		Metadata: newResourceMeta(string(w.ID), w.CreatedWall, w.CreatedWall), Name: w.Name, Tenant: string(w.Tenant), OnLost: w.Policy().String(),
		Versions: []versionSummary{},
	}
	if p := w.Pause; p != nil {
		out.Paused, out.PausedCrons, out.PausedScheduled = true, pauseBehavior(p.DropCrons), pauseBehavior(p.DropScheduled)
		if p.Expires {
			out.QueueTTL = p.TTL.String()
		}
	}
	if v, ok := view.Version(w.Latest); ok {
		def := definitionOf(v)
		out.Metadata = newResourceMeta(string(w.ID), w.CreatedWall, v.CreatedWall)
		out.Description = def.GetDescription()
		out.Versions = append(out.Versions, describeVersionMeta(v, def))
		out.Triggers = describeTriggers(v)
	}
	return out
}

// pauseBehavior returns the SDKs' word for the behavior of schedules during a pause.
func pauseBehavior(drop bool) string {
	if drop {
		return "DROP"
	}
	return "QUEUE"
}

func describeVersionMeta(v *state.Version, def *limpetv1.WorkflowDefinition) versionSummary {
	return versionSummary{
		Metadata: newResourceMeta(string(v.ID), v.CreatedWall, v.CreatedWall), Version: def.GetVersion(), Order: v.Order, Workflow: string(v.Workflow),
	}
}

func describeVersion(view state.View, w *state.Workflow, v *state.Version) versionAnswer {
	def := definitionOf(v)
	return versionAnswer{
		versionSummary: describeVersionMeta(v, def), Sticky: v.Sticky.String(), Priority: max(1, v.DefaultPriority),
		Of: describeWorkflow(view, w), Jobs: []jobAnswer{describeJob(v)}, Schema: jsonObject(def.GetInputJsonSchema()), Limits: describeLimits(v),
		Triggers: describeTriggers(v),
	}
}

// describeTriggers returns the triggers that a version declares. Crons that a call has created belong to no version.
func describeTriggers(v *state.Version) *triggersAnswer {
	id := string(v.ID)
	out := &triggersAnswer{
		Metadata: newResourceMeta(id, v.CreatedWall, v.CreatedWall), Version: id, Tenant: string(v.Tenant), Events: []eventTrigger{}, Crons: []cronTrigger{},
	}
	for _, key := range v.EventTriggers {
		out.Events = append(out.Events, eventTrigger{id, key})
	}
	for _, cron := range v.Crons {
		out.Crons = append(out.Crons, cronTrigger{id, cron})
	}
	return out
}

// describeLimits returns the concurrency limits of a version and of its tasks.
func describeLimits(v *state.Version) []concurrencyLimitAnswer {
	out := []concurrencyLimitAnswer{}
	add := func(all []definition.Limit, scope, task string) {
		for _, l := range all {
			if l.Strategy.Supported() { // false for rate limits and for the groups of batches
				out = append(out, concurrencyLimitAnswer{l.Max, l.Strategy.String(), l.Expression, scope, task})
			}
		}
	}
	add(v.Limits, "WORKFLOW", "")
	for i := range v.Tasks {
		add(v.Tasks[i].Limits, "TASK", v.Tasks[i].Name)
	}
	return out
}

// definitionOf decodes the definition of a version, for the fields that the state does not store separately.
func definitionOf(v *state.Version) *limpetv1.WorkflowDefinition {
	var def limpetv1.WorkflowDefinition
	if proto.Unmarshal(v.Definition, &def) != nil {
		return &limpetv1.WorkflowDefinition{} // can't happen: the version was created from it
	}
	return &def
}

func describeJob(v *state.Version) jobAnswer {
	job := jobAnswer{
		Metadata: newResourceMeta(string(v.ID), v.CreatedWall, v.CreatedWall), Tenant: string(v.Tenant), Version: string(v.ID),
		Name: v.Name, Tasks: []taskAnswer{},
	}
	ids := func(indices []int) []string {
		out := []string{}
		for _, i := range indices {
			out = append(out, definitionID(v.ID, v.Tasks[i].Name))
		}
		return out
	}
	for i := range v.Tasks {
		t := &v.Tasks[i]
		item := taskAnswer{
			Metadata: newResourceMeta(definitionID(v.ID, t.Name), v.CreatedWall, v.CreatedWall), Name: t.Name, Tenant: string(v.Tenant),
			Job: job.Metadata.ID, Action: t.Action, Durable: t.Durable, Slots: map[string]int32{}, Children: ids(t.Children), Parents: ids(t.Parents),
		}
		if t.ExecutionTimeout != 0 {
			item.Timeout = t.ExecutionTimeout.String()
		}
		for _, s := range t.Slots {
			item.Slots[s.Type] = s.Units
		}
		job.Tasks = append(job.Tasks, item)
	}
	return job
}
