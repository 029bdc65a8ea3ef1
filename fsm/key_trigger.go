package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file gives new runs their sticky key, and checks the settings from which they get it. The node that receives a
// trigger evaluates the expression, or reads the metadata. key_binding.go has the overview.

// planStickyKey sets the sticky key of a run that is about to start. If the key is bound, it also chooses a version of
// the workflow that its worker can run, so that old workers serve their keys during a deploy.
func (m *Machine) planStickyKey(p *runPlan, given *limpetv1.StickyKeyVerdict) *Refusal {
	s := m.st
	flow := s.MustWorkflow(p.version.Workflow)
	var refusal *Refusal
	if p.stickyKey, refusal = m.stickyKey(flow, p.version, given); p.stickyKey == nil {
		return refusal
	}
	if s.Has(feature.Tickets) {
		p.stickyKey.User = p.spec.GetUser()
	}
	if refusal := cmp.Or(checkMethodIsStored(s.View, p.version), checkTicket(s.View, p.stickyKey.ID, p.spec)); refusal != nil {
		return refusal
	}
	var r *state.Run // filled only if needed
	var w *state.Worker
	if b, isBound := s.Binding(p.stickyKey.ID); isBound {
		p.stickyKey.ID = b.ID // equal texts that share their memory are compared faster
		r = m.plannedRun(p)
		w = workerForNewRun(s.View, r, b)
	}
	if w == nil {
		if w = findDisagreeingWorker(s.View, flow, p.version); w == nil {
			return nil
		}
		r = m.plannedRun(p)
	}
	p.version = versionForWorker(s.View, flow, w, r)
	return nil
}

// plannedRun returns the run that a plan would create, as far as it decides which worker can run it. The result is
// valid until the next call.
func (m *Machine) plannedRun(p *runPlan) *state.Run {
	m.lastPlannedRun = state.Run{
		Version: p.version.ID, Labels: label.Wishes(p.spec.GetLabels()), Sticky: p.stickyKey, ParentTaskRun: state.TaskRunID(p.spec.GetParentTaskRunId()),
	}
	return &m.lastPlannedRun
}

// workerForNewRun returns the worker of the binding b if the new run r is likely to run there, or else nil.
func workerForNewRun(s state.View, r *state.Run, b *state.Binding) *state.Worker {
	w, _ := s.Worker(b.Worker)
	switch host := keyHostFor(w, b.ID.Space()); {
	case host.isLost:
	case reopensForRuns(b, host) && host.admitsRuns(), s.AdmitsRunsInGrace(b), hasStayingAncestor(s, r), mayCloseCycle(s, r, b),
		isSharedAt(w, s.MustVersion(r.Version)) && s.OldestOrdinaryRun(b.ID, state.KeyStaying) != nil:
		return w
	}
	return nil
}

// stickyKey returns the sticky key for a new run of the version v, or nil if the run has none.
func (m *Machine) stickyKey(flow *state.Workflow, v *state.Version, given *limpetv1.StickyKeyVerdict) (*state.RunKey, *Refusal) {
	rule := flow.KeyRule(v)
	if hasKey := rule.Expression != "" || given != nil; !hasKey || !m.st.Has(feature.StickyKeys) {
		return nil, nil
	}
	if given.GetExpression() != rule.Expression {
		return nil, refuse(CodeBusy, "name", v.Name, cause.VerdictOld)
	}
	field, value := "sticky_key.expression", rule.Expression
	if rule.Expression == "" {
		rule.Space = given.GetSpace()
		field, value = "additional_metadata."+limpetv1.MetadataKey, rule.Space+"/"+given.GetKey()
	}
	if given.GetFault() != "" {
		return nil, refuse(CodeInvalid, field, value, cause.StickyKeyBroken, given.GetFault())
	}
	if why := cmp.Or(definition.CheckKeySpace(rule.Space), definition.CheckStickyKey(given.GetKey())); why != nil {
		return nil, refuseWithReason(CodeInvalid, field, value, *why)
	}
	if task := batchTaskOf(v); task != "" {
		return nil, refuse(CodeInvalid, "name", v.Name, cause.StickyKeyOfBatch, task)
	}
	id := state.NewKeyID(flow.Tenant, rule.Space, given.GetKey())
	return &state.RunKey{ID: id, Strategy: rule.Strategy, Release: given.GetRelease(), TTL: rule.TTL}, nil
}

// batchTaskOf returns the name of a batch task of a version, or an empty string.
func batchTaskOf(v *state.Version) string {
	if i := slices.IndexFunc(v.Tasks, func(t definition.Task) bool { return t.Batch != nil }); i >= 0 {
		return v.Tasks[i].Name
	}
	return ""
}

// versionForWorker returns the newest version of a workflow that a worker can run for the run r, or else the latest version.
// It prefers versions with the options that the worker has declared for the method.
//
// The trigger was checked against the latest version. So an earlier version must have the same key, strategy and batch task,
// and must agree on idempotency and stored state.
func versionForWorker(s state.View, flow *state.Workflow, w *state.Worker, r *state.Run) *state.Version {
	latest := s.MustVersion(flow.Latest)
	fits := func(v *state.Version) bool { return len(runObjections(s, w, v, r, 1)) == 0 }
	agrees := func(v *state.Version) bool { return !s.Has(feature.WorkerClasses) || agreesWithWorker(v, w) }
	if !s.Has(feature.WorkerVersions) || (fits(latest) && agrees(latest)) {
		return latest
	}
	var runnable *state.Version
	if fits(latest) {
		runnable = latest
	}
	for _, v := range newestVersionsFirst(s, flow) {
		isAlike := v.Sticky == latest.Sticky && (v.Idempotency == nil) == (latest.Idempotency == nil) && batchTaskOf(v) == batchTaskOf(latest)
		hasSameKey := v.KeySpace == latest.KeySpace && v.KeyExpression == latest.KeyExpression
		if isAlike && hasSameKey && v.Stored == latest.Stored && len(s.Unserved(v)) == 0 && fits(v) {
			if agrees(v) {
				return v
			}
			runnable = cmp.Or(runnable, v)
		}
	}
	return cmp.Or(runnable, latest)
}

func newestVersionsFirst(s state.View, flow *state.Workflow) []*state.Version {
	versions, _ := s.VersionsOf(flow.ID)
	slices.SortFunc(versions, func(a, b *state.Version) int { return cmp.Compare(b.Order, a.Order) })
	return versions
}

// checkDesiredWorkerOfKey refuses a trigger if its desired worker doesn't have the sticky key of the run.
func checkDesiredWorkerOfKey(s state.View, p *runPlan) *Refusal {
	want := p.spec.GetDesiredWorker()
	if b, isBound := s.Binding(p.stickyKey.ID); isBound && string(b.Worker) == want {
		return nil
	}
	return refuse(CodeInvalid, "desired_worker_id", want, cause.StickyKeyDecides, p.stickyKey.ID.Name())
}

// checkRoomForStickyKeys refuses runs whose new keys would exceed the limit of their tenant, or its share of the cluster.
func checkRoomForStickyKeys(s state.View, tenant state.TenantID, plans []runPlan, isAwaitedEvent bool) *Refusal {
	var added []state.KeyID
	for i := range plans {
		if key := plans[i].stickyKey; key != nil && plans[i].existingRun == "" && !s.HasStickyKey(key.ID) {
			added = append(added, key.ID)
		}
	}
	if len(added) == 0 {
		return nil
	}
	slices.Sort(added)
	more, used := len(slices.Compact(added)), s.UsageOf(tenant).StickyKeys
	shared := sharedResource{s.CountStickyKeys(), used, more, definition.MaxStickyKeys}
	if isAwaitedEvent {
		shared.more = beyondExtraRoom(used, more)
	}
	if t, ok := s.Tenant(tenant); ok && t.Limits.StickyKeys > 0 {
		if int64(used+shared.more) > t.Limits.StickyKeys {
			return refuse(CodeExhausted, "runs", itoa(more), cause.TenantStickyKeysLimit, itoa(used), itoa(t.Limits.StickyKeys), t.Name)
		}
		shared.own = 0 // its own limit applies instead of the fair share
	}
	if exceedsFairShare(s, tenant, shared) {
		return refuse(CodeExhausted, "runs", itoa(more), cause.NoRoomForStickyKeys, itoa(shared.used), itoa(shared.limit))
	}
	return nil
}

// changeKeyRule returns the operator's settings for the sticky keys of a workflow after the change c. Runs that exist
// keep their keys.
func changeKeyRule(s state.View, flow *state.Workflow, c *limpetv1.StickyKeySettings) (state.KeyRule, *Refusal) {
	rule, latest := flow.Key, s.MustVersion(flow.Latest)
	if c.Expression != nil {
		rule.Expression = c.GetExpression()
	}
	if c.Space != nil {
		rule.Space = c.GetSpace()
	}
	if c.Strategy != nil {
		if c.GetStrategy() < 0 || c.GetStrategy() > limpetv1.Strategy_STRATEGY_HARD {
			return rule, refuse(CodeInvalid, "key-strategy", itoa(c.GetStrategy()), cause.StickyUnknown)
		}
		rule.Strategy = definition.Strategy(c.GetStrategy())
	}
	if c.Ttl != nil {
		rule.TTL = time.Duration(c.GetTtl())
	}
	if why := definition.CheckKeyTime("key-ttl="+rule.TTL.String(), rule.TTL, definition.MaxKeyIdle); rule.TTL != 0 && why != nil {
		return rule, refuseWithReason(CodeInvalid, "key-ttl", rule.TTL.String(), *why)
	}
	switch space := cmp.Or(rule.Space, flow.Name); {
	case latest.KeyExpression != "" && c.GetExpression()+c.GetSpace() != "":
		return rule, refuse(CodeConflict, "key", cmp.Or(c.GetExpression(), space), cause.StickyKeyInCode, latest.KeyExpression, latest.KeySpace)
	case c.GetExpression() != "" && batchTaskOf(latest) != "":
		return rule, refuse(CodeInvalid, "workflow", flow.Name, cause.StickyKeyOfBatch, batchTaskOf(latest))
	case rule.Expression+rule.Space != "" && definition.CheckKeySpace(space) != nil:
		return rule, refuseWithReason(CodeInvalid, "key-space", space, *definition.CheckKeySpace(space))
	}
	return rule, nil
}

// formatKeyRule returns the settings of an operator for the audit log.
func formatKeyRule(rule state.KeyRule) string {
	var words []string
	add := func(isSet bool, word string) {
		if isSet {
			words = append(words, word)
		}
	}
	add(rule.Expression != "", "key="+truncate(rule.Expression, maxQuotedValue))
	add(rule.Space != "", "key-space="+rule.Space)
	add(rule.Strategy != definition.StrategyNone, "key-strategy="+strings.ToLower(rule.Strategy.String()))
	add(rule.TTL != 0, "key-ttl="+rule.TTL.String())
	return strings.Join(words, " ")
}

// checkKeyLabels refuses the labels of a worker if its options for a space of sticky keys are invalid.
func checkKeyLabels(s state.View, labels []*limpetv1.Label) *Refusal {
	for _, l := range labels {
		space, ok := strings.CutPrefix(l.GetKey(), limpetv1.StickyKeyPrefix)
		if !ok || !s.Has(feature.StickyKeys) {
			continue
		}
		text := l.GetText()
		if l.GetIsNumber() {
			text = itoa(l.GetNumber())
		}
		if why := definition.CheckKeySpace(space); why != nil {
			return refuseWithReason(CodeInvalid, "labels."+l.GetKey(), space, *why)
		}
		if _, why := definition.ParseKeyOptions(text); why != nil {
			return refuseWithReason(CodeInvalid, "labels."+l.GetKey(), text, *why)
		}
	}
	return nil
}

// usesStickyKeys reports whether a command has a field that belongs to sticky keys.
func usesStickyKeys(c Command) bool {
	hasKey := func(v *limpetv1.Verdict) bool { return v.GetStickyKey() != nil }
	_, specs := RunSpecsOf(c)
	limits := c.GetPutTenant().GetLimits()
	setsKeyQuota := limits != nil && limits.StickyKeys != nil
	return setsKeyQuota || slices.ContainsFunc(specs, func(r *limpetv1.RunSpec) bool { return hasKey(r.GetVerdict()) }) ||
		slices.ContainsFunc(c.GetPushEvents().GetEvents(), func(e *limpetv1.Event) bool { return slices.ContainsFunc(e.GetVerdicts(), hasKey) }) ||
		hasKey(c.GetFireSchedule().GetVerdict()) || c.GetSetWorkflow().GetStickyKey() != nil || c.GetSetWorkerMode().GetKeys() != 0
}
