package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/shell"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

// Explainer explains the state of task runs, runs, pins, workers and sticky keys, and predicts the effect of some
// actions. Package scheduler implements it with the same rules that it uses for its decisions.
type Explainer interface {
	TaskRun(v state.View, t *state.TaskRun) *limpetv1.Explanation
	Run(v state.View, r *state.Run) *limpetv1.Explanation
	Pin(v state.View, p *state.Pin) *limpetv1.Explanation
	Worker(v state.View, w *state.Worker) *limpetv1.Explanation
	Key(v state.View, id state.KeyID) *limpetv1.Explanation
	// WhyNotSaved returns why no free run would save the state of a key, or "" if one would.
	WhyNotSaved(v state.View, b *state.Binding) string
	// Waiting lists up to limit waiting task runs. If code is not empty, it lists only those that wait for this reason.
	Waiting(v state.View, tenant state.TenantID, code string, limit int) *limpetv1.ListWaitingResponse
	PlanDrain(v state.View, w *state.Worker, deadline time.Duration) *limpetv1.PlanDrainResponse
	PlanDrainUntilIdle(v state.View, w *state.Worker, deadline time.Duration) *limpetv1.PlanDrainResponse
	// PlanRun predicts what would happen to the run that a command starts. It returns the result of the command. The
	// plan is nil if the command would start no run.
	PlanRun(v state.View, trigger fsm.Command) (*limpetv1.PlanRunResponse, fsm.Result)
}

// confirmationTimeout limits how long Explain waits for the confirmation that the state of this node is up to date. Without
// a quorum there is no confirmation. Explain then uses the state as it is, and the answer says so.
const confirmationTimeout = time.Second

// explainableKinds contains the kinds of objects that can be explained, in the order in which Explain searches for an id.
var explainableKinds = []string{"run", "task", "pin", "worker", "node", "key"} //nolint:gochecknoglobals // never changed

// Explain explains why a run, task run, pin, worker, node or sticky key is in its current state. The request can contain an
// id, a unique prefix of an id, or a name. A task can also be given as RUN/TASK.
func (s *Service) Explain(ctx context.Context, r *limpetv1.ExplainRequest) (*limpetv1.Explanation, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err := input.Name("id", r.GetId()); err != nil {
		return nil, err
	}
	if r.GetKind() != "" && !slices.Contains(explainableKinds, r.GetKind()) {
		return nil, input.Invalid("kind", r.GetKind(), "must be one of "+strings.Join(explainableKinds, ", ")+", or empty", "")
	}
	current := s.isUpToDate(ctx, confirmationTimeout)
	v := s.view()
	out, err := s.explain(ctx, v, tenant, r)
	if err != nil {
		return nil, err
	}
	out.Node, out.Seq, out.Current = string(s.cfg.Backend.Name()), uint64(v.Seq()), current
	if out.GetKind() != "node" {
		s.addLeaderReasons(ctx, out, current)
	}
	return out, nil
}

// isUpToDate reports whether this node can confirm within timeout that its state is up to date.
func (s *Service) isUpToDate(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return s.calls.WaitUpToDate(ctx) == nil
}

// explain finds the object with the given id or name, and explains it.
func (s *Service) explain(ctx context.Context, v state.View, tenant state.TenantID, r *limpetv1.ExplainRequest) (*limpetv1.Explanation, error) {
	x, id, kind := s.cfg.Explainer, r.GetId(), r.GetKind()
	if kind == "key" {
		return s.explainKey(ctx, v, tenant, id)
	}
	if strings.Contains(id, "/") && (kind == "" || kind == "task") {
		return s.explainTaskOrKey(ctx, v, tenant, id, kind == "")
	}
	if w, ok := v.Worker(state.WorkerID(id)); ok && w.Tenant == tenant && kind == "" {
		return s.explainWorker(v, w), nil // before the search for a run, which may need other nodes
	}
	if kind == "" || kind == "run" || kind == "pin" {
		run, err := findRunByPrefix(v, tenant, id)
		if run == nil && err == nil && ids.Valid(id) {
			v, run, err = s.findRunInViewOrHistory(ctx, v, tenant, id)
			if no, ok := errors.AsType[*fsm.Refusal](err); ok && no.Code == fsm.CodeNotFound {
				v, run, err = s.view(), nil, nil
			}
		}
		if err != nil {
			return nil, err
		}
		if run != nil {
			return s.explainRun(v, run, kind)
		}
	}
	if kind == "" || kind == "task" {
		if t, err := s.findTaskRun(ctx, &v, tenant, id); t != nil || err != nil {
			return explainUnlessError(x.TaskRun, v, t, err)
		}
	}
	if kind == "" || kind == "worker" {
		w, err := findWorker(v, tenant, id)
		if no, ok := errors.AsType[*fsm.Refusal](err); !ok || no.Code != fsm.CodeNotFound {
			return explainUnlessError(s.explainWorker, v, w, err)
		}
	}
	if kind == "" || kind == "node" {
		if out, err := s.explainNode(ctx, id); out != nil || err != nil {
			return out, err
		}
	}
	if (kind == "" || kind == "run" || kind == "pin") && !ids.Valid(id) { // last, because the search is slow, and the ID of a worker can begin alike
		past, run, err := s.findRunInViewOrHistory(ctx, v, tenant, id)
		if err == nil {
			return s.explainRun(past, run, kind)
		}
		if no, ok := errors.AsType[*fsm.Refusal](err); !ok || no.Code != fsm.CodeNotFound {
			return nil, err
		}
	}
	return nil, notFoundError("id", id, "no "+strings.Join(kindsToSearch(kind), ", ")+" has this ID or name", "see `limpet run list`, `limpet worker list` and `limpet cluster status`")
}

// explainTaskOrKey explains the task run RUN/TASK. If that task run doesn't exist and mayBeKey is true, it explains the
// sticky key with this name.
func (s *Service) explainTaskOrKey(ctx context.Context, v state.View, tenant state.TenantID, name string, mayBeKey bool) (*limpetv1.Explanation, error) {
	id, task, _ := strings.Cut(name, "/")
	ofRun, run, err := s.findRunInViewOrHistory(ctx, v, tenant, id)
	if err == nil {
		var t *state.TaskRun
		if t, err = findTaskByName(ofRun, run, task); err == nil {
			return s.cfg.Explainer.TaskRun(ofRun, t), nil
		}
	}
	if !mayBeKey {
		return nil, err
	}
	_, invalidKey := call.ParseKeyName("id", tenant, name)
	namesKeyOfClass := func() bool { return invalidKey == nil && v.Classes(tenant).Has(id) }
	if out, noKey := s.explainKey(ctx, v, tenant, name); noKey == nil || namesKeyOfClass() {
		return out, noKey
	}
	if looksLikeID := strings.Trim(id, "0123456789abcdefABCDEF-") == ""; looksLikeID {
		return nil, err
	}
	return nil, notFoundError("id", name, "is neither a task of a run nor a sticky key that is in use", earlierRunsOfKeyHint)
}

func (s *Service) explainKey(ctx context.Context, v state.View, tenant state.TenantID, name string) (*limpetv1.Explanation, error) {
	id, err := call.ParseKeyName("id", tenant, name)
	if err != nil {
		return nil, err
	}
	if v, err = s.calls.AddParkedKey(ctx, v, id); err != nil {
		return nil, err
	}
	timers := failingTimerFacts(ctx, v, id)
	switch {
	case v.HasStickyKey(id), len(timers) > 0, keyFolderInfo(v, id) != nil:
	case v.Classes(tenant).Has(id.Space()):
		command := shell.Fill("limpet key get {}", func(string) string { return name })
		return nil, notFoundError("id", name, "the key is not in memory, and no call waits for it", "see `"+command+"`")
	default:
		return nil, unusedKeyError("id", name)
	}
	out := s.cfg.Explainer.Key(v, id)
	out.State, out.Facts = keyState(v, id), append(out.Facts, timers...)
	return out, nil
}

// failingTimerFacts describes the first timers of a key that have failed or are late, if the caller may read stored state.
func failingTimerFacts(ctx context.Context, v state.View, id state.KeyID) (out []*limpetv1.ExplainedFact) {
	const maxListedTimers = 5
	k, ok := v.StoredKey(id)
	if !ok || !mayReadStoredState(ctx) {
		return nil
	}
	for _, t := range class.DescribeStoredKey(v, k, false).GetTimers() {
		if t.GetFailures() == 0 && t.GetProblem() == "" {
			continue
		}
		if len(out) == maxListedTimers {
			return append(out, &limpetv1.ExplainedFact{Topic: "timers", Text: "more timers have failed or are late; `limpet key get` lists all"})
		}
		next, details := "has no further try", "see `limpet explain "+t.GetRunId()+"`"
		if t.GetIsRunning() {
			next = "is trying again"
		} else if t.GetRetryUnixMs() != 0 {
			next = "tries again in " + max(0, time.UnixMilli(t.GetRetryUnixMs()).Sub(time.Unix(0, v.Wall()))).Round(time.Second).String()
		}
		text := fmt.Sprintf("%q (method `%s`) has failed %d time(s), and %s; %s", t.GetName(), t.GetMethod(), t.GetFailures(), next, cmp.Or(t.GetProblem(), details))
		if t.GetFailures() == 0 {
			text = fmt.Sprintf("%q (method `%s`): %s", t.GetName(), t.GetMethod(), t.GetProblem())
		}
		out = append(out, &limpetv1.ExplainedFact{Topic: "timers", Text: text})
	}
	return out
}

func (s *Service) explainWorker(v state.View, w *state.Worker) *limpetv1.Explanation {
	out := s.cfg.Explainer.Worker(v, w)
	for _, text := range append(loadWarnings(w), (&labelChecker{}).warnings(v, w)...) {
		out.Facts = append(out.Facts, &limpetv1.ExplainedFact{Topic: "warning", Text: text})
	}
	return out
}

func kindsToSearch(kind string) []string {
	if kind != "" {
		return []string{kind}
	}
	return explainableKinds
}

func explainUnlessError[T any](explain func(state.View, T) *limpetv1.Explanation, v state.View, of T, err error) (*limpetv1.Explanation, error) {
	if err != nil {
		return nil, err
	}
	return explain(v, of), nil
}

func (s *Service) explainRun(v state.View, run *state.Run, kind string) (*limpetv1.Explanation, error) {
	if kind != "pin" {
		return s.cfg.Explainer.Run(v, run), nil
	}
	p, ok := v.Pin(run.ID)
	if !ok {
		return nil, notFoundError("id", string(run.ID), "the run is not pinned", "see `limpet pin list`")
	}
	return s.cfg.Explainer.Pin(v, p), nil
}

// findRunByPrefix searches the state for a run with this id or a unique prefix of it. It returns nil if there is none.
func findRunByPrefix(v state.View, tenant state.TenantID, id string) (*state.Run, error) {
	found := v.RunsWithPrefix(tenant, id)
	switch {
	case len(found) == 0:
		return nil, nil
	case len(found) > 1 && string(found[0].ID) != id:
		return nil, ambiguousRunError(id, string(found[0].ID))
	}
	return found[0], nil
}

// findTaskRun searches the state for a task run with this id or a unique prefix of it. If the id is complete,
// findTaskRun also searches the history, and sets v to a view that contains the task run. It returns nil if there is no
// such task run.
func (s *Service) findTaskRun(ctx context.Context, v *state.View, tenant state.TenantID, id string) (*state.TaskRun, error) {
	found := v.TaskRunsWithPrefix(tenant, id)
	switch {
	case len(found) > 1 && string(found[0].ID) != id:
		return nil, input.Invalid("id", id, "matches several task run IDs", "use a longer prefix, such as "+string(found[0].ID))
	case len(found) > 0:
		return found[0], nil
	case !ids.Valid(id):
		return nil, nil
	}
	past, _, err := call.Past(ctx, s.cfg.Backend, tenant, id)
	if no, ok := errors.AsType[*fsm.Refusal](err); ok && no.Code == fsm.CodeNotFound {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if t, ok := past.TaskRun(state.TaskRunID(id)); ok && t.Tenant == tenant {
		*v = past
		return t, nil
	}
	return nil, nil
}

// findTaskByName returns the task run for the task with this name.
func findTaskByName(v state.View, run *state.Run, name string) (*state.TaskRun, error) {
	var names []string
	for _, id := range run.Tasks {
		t, ok := v.TaskRun(id)
		if !ok {
			continue
		}
		if have := v.Task(t).Name; strings.EqualFold(have, name) {
			return t, nil
		} else {
			names = append(names, have)
		}
	}
	return nil, notFoundError("id", string(run.ID)+"/"+name, "the run has no task with this name", "its tasks are "+joinFirstEight(names))
}

// explainNode explains the state of a node. It returns nil if there is no node with this name.
func (s *Service) explainNode(ctx context.Context, name string) (*limpetv1.Explanation, error) {
	if _, err := s.calls.OperatorTenant(ctx); err != nil {
		return nil, nil //nolint:nilerr // only operators of the cluster may learn which nodes exist
	}
	st, err := s.calls.ClusterStatus(ctx, clusterapi.WithoutHashes)
	if err != nil {
		return nil, apierror.Unavailable("%v", err)
	}
	for i := range st.Nodes {
		n := &st.Nodes[i]
		if string(n.Name) == name {
			return explainNodeStatus(st, n), nil
		}
	}
	return nil, nil
}

// ListWaiting returns waiting task runs, grouped by the reason for which they wait.
func (s *Service) ListWaiting(ctx context.Context, r *limpetv1.ListWaitingRequest) (*limpetv1.ListWaitingResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err := input.OptionalName("code", r.GetCode()); err != nil {
		return nil, err
	}
	of := waitingListKey{tenant, strings.ToUpper(r.GetCode()), rowLimit(r.GetLimit(), defaultLimit)}
	return s.waitingLists.get(of, func() *limpetv1.ListWaitingResponse {
		return s.cfg.Explainer.Waiting(s.view(), of.tenant, of.code, of.limit)
	}), nil
}

// PlanDrain predicts what would happen if a worker were drained.
func (s *Service) PlanDrain(ctx context.Context, r *limpetv1.PlanDrainRequest) (*limpetv1.PlanDrainResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	deadline, err := input.DurationOf("deadline_ms", r.GetDeadlineMs(), time.Millisecond)
	if err != nil {
		return nil, err
	}
	w, err := s.findWorkerInUpToDateState(ctx, tenant, r.GetWorker())
	if err != nil {
		return nil, err
	}
	v := s.view()
	// A second drain keeps the earlier deadline, and the earlier choice for the keys.
	if left := max(1, w.DrainBy.Sub(v.Now())); w.DrainBy != 0 && (deadline == 0 || left < deadline) {
		deadline = left
	}
	if r.GetKeepKeysUntilIdle() || w.DrainKeys == limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE {
		return s.cfg.Explainer.PlanDrainUntilIdle(v, w, deadline), nil
	}
	return s.cfg.Explainer.PlanDrain(v, w, deadline), nil
}

// PlanRun predicts which worker a new run would get. It accepts and refuses the same requests as TriggerRun.
func (s *Service) PlanRun(ctx context.Context, r *limpetv1.PlanRunRequest) (*limpetv1.PlanRunResponse, error) {
	b := &planningBackend{Backend: s.cfg.Backend, service: s}
	if _, err := s.trigger(ctx, &call.Cluster{Backend: b}, r); err != nil {
		return nil, err
	}
	return b.plan, nil
}

// planningBackend is a backend that predicts the result of a command instead of proposing it. So PlanRun can use the code
// of TriggerRun, and the state of the cluster does not change.
type planningBackend struct {
	clusterapi.Backend

	service *Service
	plan    *limpetv1.PlanRunResponse
}

// ProposeWithin plans the run that cmd starts, and stores the plan. It returns the result that the command would have.
func (b *planningBackend) ProposeWithin(ctx context.Context, _ time.Duration, cmd fsm.Command) (res fsm.Result, err error) {
	v := b.service.view()
	if err := b.service.evaluator.FillWithin(ctx, func() state.View { return v }, cmd); err != nil {
		return res, err
	}
	if no := b.CheckFeature(fsm.FeatureOf(cmd)); no != nil {
		return fsm.Result{Refusal: no}, nil //nolint:nilerr // the refusal is part of the result
	}
	if err := cpubudget.Acquire(ctx); err != nil {
		return res, err
	}
	b.plan, res = b.service.cfg.Explainer.PlanRun(v, cmd)
	return res, nil
}
