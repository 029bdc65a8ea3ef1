package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// Values of a workflow's setting for tasks that were cancelled on purpose: callers get an empty text or an error.
const (
	cancelledAsEmptyText = "empty"
	cancelledAsError     = "error"
	cancelledByDefault   = "default"
)

// maxListedVersions limits how many versions are listed for one workflow.
const maxListedVersions = 100

// ListWorkflows returns the workflows of the tenant. If the request names a workflow, it returns only that one, with
// its tasks and versions.
func (s *Service) ListWorkflows(ctx context.Context, r *limpetv1.ListWorkflowsRequest) (*limpetv1.ListWorkflowsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	v := s.view()
	out := &limpetv1.ListWorkflowsResponse{}
	if r.GetName() != "" {
		if w, ok := v.Workflow(tenant, r.GetName()); ok {
			out.Workflows = append(out.Workflows, workflowDetails(v, w))
		}
		return out, nil
	}
	for w := range v.Workflows(tenant) {
		out.Workflows = append(out.Workflows, workflowInfo(v, w))
	}
	return out, nil
}

// SetWorkflowPolicy changes one setting of a workflow: what happens to its HARD runs when they lose their worker, how its
// cancelled tasks are reported, which workflow frees the state of its runs, or how its runs get sticky keys.
func (s *Service) SetWorkflowPolicy(ctx context.Context, r *limpetv1.SetWorkflowPolicyRequest) (*limpetv1.SetWorkflowPolicyResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	set := &limpetv1.SetWorkflow{TenantId: string(tenant), Workflow: r.GetWorkflow(), Actor: call.CallerActor(ctx)}
	switch {
	case hasKeySettings(r) && (r.Cleanup != nil || r.GetCancelled() != "" || r.GetOnLost() != ""):
		err = input.Invalid("key", r.GetKey(), "the settings for sticky keys can't be combined with cleanup, cancelled or on_lost", "use one call for each")
	case hasKeySettings(r):
		set.StickyKey, err = parseKeySettings(ctx, r)
	case r.Cleanup != nil:
		set.Cleanup = r.Cleanup
		if err := s.calls.Require(feature.Cleanup); err != nil {
			return nil, err
		}
		err = input.OptionalName("cleanup", r.GetCleanup())
	case r.GetCancelled() == "":
		set.OnLost, err = request.ParseOnLost("on_lost", r.GetOnLost())
	case r.GetCancelled() == cancelledAsEmptyText:
		set.Cancelled = limpetv1.Cancelled_CANCELLED_EMPTY
	case r.GetCancelled() == cancelledAsError:
		set.Cancelled = limpetv1.Cancelled_CANCELLED_ERROR
	case r.GetCancelled() == cancelledByDefault:
		set.Cancelled = limpetv1.Cancelled_CANCELLED_DEFAULT
	default:
		err = input.Invalid("cancelled", r.GetCancelled(), "must be default, empty or error", "")
	}
	if err != nil {
		return nil, err
	}
	hasCleanup, hasCancelled, hasOnLost := r.Cleanup != nil, r.GetCancelled() != "", r.GetOnLost() != ""
	if (hasCleanup && hasCancelled) || (hasCleanup && hasOnLost) || (hasCancelled && hasOnLost) {
		s.calls.Warn(ctx, "SetWorkflowPolicy changes one setting in each call: the first of cleanup, cancelled and on_lost that is set")
	}
	res, err := s.calls.Propose(ctx, "change the policy of the workflow", &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: set}})
	if err != nil {
		return nil, err
	}
	v := s.view()
	w, ok := v.WorkflowByID(state.WorkflowID(res.IDs[0]))
	if !ok {
		return nil, notFoundError("workflow", r.GetWorkflow(), "the workflow was deleted", "")
	}
	return &limpetv1.SetWorkflowPolicyResponse{Workflow: workflowInfo(v, w)}, nil
}

// PauseWorkflow pauses a workflow. Its tasks are not assigned to workers until the pause ends. Tasks that have started
// continue.
func (s *Service) PauseWorkflow(ctx context.Context, r *limpetv1.PauseWorkflowRequest) (*limpetv1.PauseWorkflowResponse, error) {
	c := &limpetv1.PauseWorkflow{Workflow: r.GetWorkflow(), Paused: true, Actor: call.CallerActor(ctx)}
	ttl, err := input.Duration("queue_ttl", r.GetQueueTtl())
	if err != nil {
		return nil, err
	}
	if r.GetQueueTtl() != "" {
		c.QueueTtl = new(int64(ttl))
	}
	if c.DropCrons, err = call.ParsePauseOption("crons", r.GetCrons()); err != nil {
		return nil, err
	}
	if c.DropScheduled, err = call.ParsePauseOption("scheduled", r.GetScheduled()); err != nil {
		return nil, err
	}
	w, err := s.pauseWorkflow(ctx, c)
	if err != nil {
		return nil, err
	}
	return &limpetv1.PauseWorkflowResponse{Workflow: w}, nil
}

// UnpauseWorkflow ends the pause of a workflow.
func (s *Service) UnpauseWorkflow(ctx context.Context, r *limpetv1.UnpauseWorkflowRequest) (*limpetv1.UnpauseWorkflowResponse, error) {
	w, err := s.pauseWorkflow(ctx, &limpetv1.PauseWorkflow{Workflow: r.GetWorkflow(), Actor: call.CallerActor(ctx)})
	if err != nil {
		return nil, err
	}
	return &limpetv1.UnpauseWorkflowResponse{Workflow: w}, nil
}

func (s *Service) pauseWorkflow(ctx context.Context, c *limpetv1.PauseWorkflow) (*limpetv1.WorkflowInfo, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	w, err := s.calls.PauseWorkflow(ctx, tenant, c)
	if err != nil {
		return nil, err
	}
	return workflowInfo(s.view(), w), nil
}

// DeleteWorkflow deletes a workflow. Its runs continue, but runs that wait for the end of a pause are cancelled.
func (s *Service) DeleteWorkflow(ctx context.Context, r *limpetv1.DeleteWorkflowRequest) (*limpetv1.DeleteWorkflowResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	before := &limpetv1.WorkflowInfo{Name: r.GetWorkflow()}
	if v := s.view(); r.GetWorkflow() != "" {
		if w, ok := v.Workflow(tenant, r.GetWorkflow()); ok {
			before = workflowInfo(v, w)
		}
	}
	if _, err := s.calls.Propose(ctx, "delete the workflow", &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{
		TenantId: string(tenant), Workflow: r.GetWorkflow(), Actor: call.CallerActor(ctx), Force: r.GetForce(),
	}}}); err != nil {
		return nil, err
	}
	return &limpetv1.DeleteWorkflowResponse{Workflow: before}, nil
}

func workflowInfo(v state.View, w *state.Workflow) *limpetv1.WorkflowInfo {
	out := &limpetv1.WorkflowInfo{Id: string(w.ID), Name: w.Name, Versions: w.Versions, OnLost: w.Policy().String(), Cleanup: w.Cleanup}
	out.OnLostIsSet = w.OnLost != definition.OnLostUnset
	if out.Cancelled = cancelledByDefault; w.Cancelled == limpetv1.Cancelled_CANCELLED_ERROR {
		out.Cancelled = cancelledAsError
	} else if w.Cancelled == limpetv1.Cancelled_CANCELLED_EMPTY {
		out.Cancelled = cancelledAsEmptyText
	}
	if p := w.Pause; p != nil {
		out.Pause = &limpetv1.WorkflowPause{
			SinceMs: nanosToMillis(p.Wall), Crons: pauseOption(p.DropCrons), Scheduled: pauseOption(p.DropScheduled), Waiting: int64(v.CountPaused(w.ID)),
		}
		if p.Expires {
			out.Pause.QueueTtl = p.TTL.String()
		}
	}
	ver, ok := v.Version(w.Latest)
	if !ok {
		return out
	}
	out.ClassName, _ = v.MemberOf(w.Tenant, ver)
	out.Notes = say.Missing(call.DescribeUnserved(v, ver), len(ver.Crons) > 0 && !v.Has(feature.Schedules), len(ver.Filters) > 0 && !v.Has(feature.EventFilters))
	if ver.HasPlainKeyLimit() {
		out.Notes = append(out.Notes, "its code declares a sticky key, but a node of an older release has stored it as a plain limit; restart its workers after the upgrade")
	}
	if w.Cleanup != "" {
		if refusal := fsm.CheckCleanup(v, w, w.Cleanup); refusal != nil {
			out.Notes = append(out.Notes, "no state is freed: "+refusal.Error())
		}
	}
	out.Sticky, out.Tasks, out.StickyKey = ver.Sticky.String(), int32(len(ver.Tasks)), workflowKey(w, ver)
	if key := out.GetStickyKey(); key.GetExpression() != "" {
		out.Sticky = key.GetStrategy()
	}
	for x := range v.Workers() {
		if x.Tenant == w.Tenant && x.Lease.State == state.LeaseLive && canRunAllTasks(x, ver) {
			out.Workers++
		}
	}
	return out
}

// workflowDetails returns a workflow with the tasks of its newest version, and with its versions.
func workflowDetails(v state.View, w *state.Workflow) *limpetv1.WorkflowInfo {
	out := workflowInfo(v, w)
	if latest, ok := v.Version(w.Latest); ok {
		for i := range latest.Tasks {
			out.Definition = append(out.Definition, taskDefinition(v, latest, i))
		}
	}
	versions, _ := v.VersionsOf(w.ID)
	slices.SortFunc(versions, func(a, b *state.Version) int { return cmp.Compare(b.Order, a.Order) })
	for _, x := range versions[:min(len(versions), maxListedVersions)] {
		out.History = append(out.History, &limpetv1.WorkflowVersion{
			Id: string(x.ID), Number: x.Order, CreatedMs: nanosToMillis(x.CreatedWall), Tasks: int32(len(x.Tasks)), Runs: int64(v.CountRunsOfVersion(x.ID)),
		})
	}
	return out
}

func taskDefinition(v state.View, of *state.Version, i int) *limpetv1.WorkflowTask {
	t := &of.Tasks[i]
	out := &limpetv1.WorkflowTask{Name: t.Name, Retries: t.Retries, Timeout: cmp.Or(t.ExecutionTimeout, v.Settings().ExecutionTimeout).String(), OnFailure: i == of.OnFailure}
	for _, p := range t.Parents {
		out.Parents = append(out.Parents, of.Tasks[p].Name)
	}
	for j := range t.Conditions {
		switch c := &t.Conditions[j]; c.Kind {
		case definition.CondEvent:
			out.Conditions = append(out.Conditions, "event "+c.EventKey)
		case definition.CondSleep:
			out.Conditions = append(out.Conditions, "sleep "+c.Sleep.String())
		case definition.CondParent:
			out.Conditions = append(out.Conditions, c.Expression)
		}
	}
	return out
}

func pauseOption(drop bool) string {
	if drop {
		return call.PauseDrop
	}
	return call.PauseQueue
}

func canRunAllTasks(w *state.Worker, ver *state.Version) bool {
	for i := range ver.Tasks {
		if !w.HasAction(ver.Tasks[i].Action) {
			return false
		}
	}
	return true
}

func hasKeySettings(r *limpetv1.SetWorkflowPolicyRequest) bool {
	return r.Key != nil || r.KeySpace != nil || r.KeyStrategy != nil || r.KeyTtl != nil
}

// parseKeySettings checks and converts the settings for sticky keys in a request. Empty settings return to the default.
func parseKeySettings(ctx context.Context, r *limpetv1.SetWorkflowPolicyRequest) (*limpetv1.StickyKeySettings, error) {
	out := &limpetv1.StickyKeySettings{Expression: r.Key, Space: r.KeySpace}
	if r.GetKey() != "" {
		if err := call.CheckExpression(ctx, "key", r.GetKey(), expression.Keys, "for example input.chat"); err != nil {
			return nil, err
		}
	}
	if why := definition.CheckKeySpace(r.GetKeySpace()); r.GetKeySpace() != "" && why != nil {
		return nil, refusal.New(fsm.CodeInvalid, "key_space", r.GetKeySpace(), *why)
	}
	if r.KeyStrategy != nil {
		switch strings.ToLower(r.GetKeyStrategy()) {
		case "":
			out.Strategy = new(limpetv1.Strategy)
		case "hard":
			out.Strategy = new(limpetv1.Strategy_STRATEGY_HARD)
		case "soft":
			out.Strategy = new(limpetv1.Strategy_STRATEGY_SOFT)
		default:
			return nil, input.Invalid("key_strategy", r.GetKeyStrategy(), "must be hard or soft", "leave it empty for the default")
		}
	}
	if r.KeyTtl != nil {
		ttl, err := input.Duration("key_ttl", r.GetKeyTtl())
		if err != nil {
			return nil, err
		}
		if r.GetKeyTtl() != "" && definition.CheckKeyTime("", ttl, definition.MaxKeyIdle) != nil {
			return nil, input.Invalid("key_ttl", r.GetKeyTtl(), "must be from 1s to 7d", "leave it empty for the default")
		}
		out.Ttl = new(int64(ttl))
	}
	return out, nil
}

// workflowKey returns the settings for the sticky keys of new runs. It returns nil if neither the code of the workflow nor
// an operator has a setting.
func workflowKey(w *state.Workflow, latest *state.Version) *limpetv1.WorkflowKey {
	if w.Key == (state.KeyRule{}) && latest.KeyExpression == "" {
		return nil
	}
	rule := w.KeyRule(latest)
	out := &limpetv1.WorkflowKey{Expression: rule.Expression, Space: rule.Space, Declared: latest.KeyExpression != "", Strategy: rule.Strategy.String()}
	if rule.TTL != 0 {
		out.Ttl = say.Duration(rule.TTL)
	}
	return out
}
