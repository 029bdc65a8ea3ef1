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
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state"
)

// runPlan describes a run that a command is about to start. If the run already exists, the plan contains its ID. Then no
// run starts, and the trigger returns the existing one.
type runPlan struct {
	spec            *limpetv1.RunSpec
	version         *state.Version
	desiredWorker   *state.Worker
	preferredWorker state.WorkerID
	childKey        string
	existingRun     state.RunID
	idempotencyKey  string         // the idempotency key from the workflow's expression, or empty
	callerKey       string         // the idempotency key that the caller has chosen, or empty
	keyTaken        bool           // the existing run holds the idempotency key
	event           *state.Event   // the event that starts the run, or nil
	filter          *state.Filter  // the filter that the event has passed, or nil
	stickyKey       *state.RunKey  // the sticky key, or nil
	isCleanup       bool           // the run frees the state of its parent run
	replayed        *state.Run     // the existing run for which a replay plans only the pin, or nil
	position        state.Seq      // a free position before a waiting run, or 0 for the end; see positionOfRun
	continued       *continuedCall // the failed call that the trigger names, or nil
	doubt           time.Duration  // of a timer's try
	hasNewID        bool           // of a timer's try; see [state.Run.HasNewID]
}

func (m *Machine) triggerRuns(c *limpetv1.TriggerRuns) (Result, *Refusal) {
	tenant := state.TenantID(c.GetTenantId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	plans, refusal := m.planEachRun(tenant, c.GetRuns(), 0)
	for i := 0; i < len(plans) && refusal == nil; i++ {
		refusal = m.planContinuation(c, &plans[i])
	}
	if refusal == nil {
		refusal = m.checkRoomForRuns(tenant, plans)
	}
	if refusal != nil {
		return Result{}, refusal
	}
	res := m.startPlannedRuns(tenant, plans)
	m.loadKeysOfTrigger(c.GetLoad())
	return res, nil
}

// planRuns is like planEachRun, but also refuses the runs if the idempotency key of one of them is in use. It is for the
// steps of durable tasks. Their answers can't report a collision, so the task would take another run for its child.
func (m *Machine) planRuns(tenant state.TenantID, specs []*limpetv1.RunSpec, first int) ([]runPlan, *Refusal) {
	plans, refusal := m.planEachRun(tenant, specs, first)
	if refusal == nil && m.st.Has(feature.ChildKeyCollisions) {
		refusal = checkIdempotencyKeysAreFree(plans)
	}
	return plans, refusal
}

// planEachRun checks all runs that a command wants to start. It refuses all of them if one can't start, unless the only
// reason is that its idempotency key is in use. first is the position of the first run in the request of the caller.
func (m *Machine) planEachRun(tenant state.TenantID, specs []*limpetv1.RunSpec, first int) ([]runPlan, *Refusal) {
	plans, tasks := make([]runPlan, 0, len(specs)), 0
	for i, spec := range specs {
		p, refusal := m.planRun(tenant, spec)
		if refusal == nil && p.existingRun == "" {
			tasks += len(p.version.Tasks)
			// Skip the slow check if there are too many task runs, because checkRoomForRuns refuses the command then.
			if tasks <= maxTaskRunsPerCommand || len(specs) == 1 {
				refusal = m.planPin(tenant, &p)
			}
		}
		if refusal != nil {
			if first+len(specs) > 1 {
				refusal.Field = "workflows[" + itoa(first+i) + "]." + refusal.Field
			}
			return nil, refusal
		}
		plans = append(plans, p)
	}
	return plans, nil
}

// startPlannedRuns starts the planned runs. The result has the ID of each run, in the same order.
func (m *Machine) startPlannedRuns(tenant state.TenantID, plans []runPlan) Result {
	res := Result{Ignored: true, IDs: slices.Grow([]string(nil), len(plans))}
	for i := range plans {
		p := &plans[i]
		if p.existingRun == "" && p.childKey != "" {
			// Look again: an earlier run in this command may have the same child key, and has just been started.
			p.existingRun, _ = m.st.ChildRun(p.childKey)
		}
		if p.existingRun == "" {
			// An earlier run in this command may also have the same idempotency key.
			m.findRunWithSameIdempotencyKey(tenant, p)
		}
		if p.keyTaken {
			res.Taken = append(res.Taken, i)
		}
		if p.existingRun != "" {
			m.findFailedCallAgain(p)
			res.IDs = append(res.IDs, string(p.existingRun))
			continue
		}
		res.Ignored = false
		res.IDs = append(res.IDs, p.spec.GetRunId())
		m.startRun(tenant, p)
	}
	return res
}

// planRun checks a run that a command wants to start, and looks for an existing run with the same ID or key.
func (m *Machine) planRun(tenant state.TenantID, spec *limpetv1.RunSpec) (runPlan, *Refusal) {
	p, refusal := m.planRunOfAnyCaller(tenant, spec)
	if refusal == nil && p.existingRun == "" {
		refusal = cmp.Or(checkNotTimerOnly(m.st.View, "method", p.version), checkTryHasNotEnded(m.st.View, spec),
			checkCallerHasNotEnded(m.st.View, spec, p.version))
	}
	return p, refusal
}

// planRunOfAnyCaller is planRun without the checks that depend on who starts the run.
func (m *Machine) planRunOfAnyCaller(tenant state.TenantID, spec *limpetv1.RunSpec) (runPlan, *Refusal) {
	s, p := m.st, runPlan{spec: spec}
	if !ids.Valid(spec.GetRunId()) {
		return p, refuse(CodeInvalid, "run_id", spec.GetRunId(), cause.MustBeUUID)
	}
	if r, ok := s.Run(state.RunID(spec.GetRunId())); ok {
		p.existingRun = r.ID
		return p, nil
	}
	w, ok := s.Workflow(tenant, spec.GetWorkflow())
	if !ok {
		return p, refuse(CodeNotFound, "name", spec.GetWorkflow(), cause.TriggerUnknown)
	}
	p.version = s.MustVersion(w.Latest)
	if missing := s.Unserved(p.version); len(missing) > 0 {
		return p, refuse(CodeUnsupported, "name", spec.GetWorkflow(), cause.WorkflowNotServed, strings.Join(missing, ", "))
	}
	if refusal := checkNotFreeWorkflow(s.View, w, "name", spec.GetVerdict().GetStickyKey() != nil); refusal != nil {
		return p, refusal
	}
	if pr := spec.GetPriority(); pr < 0 || pr > 3 {
		return p, refuse(CodeInvalid, "priority", itoa(pr), cause.PriorityUnknown)
	}
	labels := sizeLimit{"desired_worker_labels.length", len(spec.GetLabels()), maxDesiredLabels}
	if refusal := checkSizeLimits(cause.WishesTooMany, labels); refusal != nil {
		return p, refusal
	}
	if !supportsOnLost(s.View, spec.GetOnLost()) {
		return p, refuse(CodeInvalid, "on_lost", itoa(spec.GetOnLost()), cause.OnLostUnknown)
	}
	if parent := spec.GetParentTaskRunId(); parent != "" {
		p.childKey = dedupeKey(spec, w)
		if t, ok := s.TaskRun(state.TaskRunID(parent)); ok && t.Tenant != tenant {
			// The parent belongs to another tenant, so its own children must not have the same key.
			p.childKey = string(tenant) + "/" + p.childKey
		}
		if p.existingRun, ok = s.ChildRun(p.childKey); ok {
			return p, nil
		}
	}
	refusal := m.planIdempotencyKey(tenant, &p)
	if refusal == nil && p.existingRun == "" {
		refusal = m.planStickyKey(&p, spec.GetVerdict().GetStickyKey())
	}
	return p, refusal
}

// dedupeKey returns the key by which a task finds its child run of the workflow w again. The key contains the workflow,
// because an SDK may use the same index for two children.
func dedupeKey(spec *limpetv1.RunSpec, w *state.Workflow) string {
	key := spec.GetChildKey()
	if key == "" {
		key = "#" + itoa(spec.GetChildIndex())
	}
	return spec.GetParentTaskRunId() + "/" + string(w.ID) + "/" + key
}

// planPin checks the worker that a trigger asks for, and plans the pin of the new run. If the trigger names no worker,
// a sticky child run prefers the worker of its parent. A child with a sticky key only borrows slots there.
func (m *Machine) planPin(tenant state.TenantID, p *runPlan) *Refusal {
	s := m.st
	want := p.spec.GetDesiredWorker()
	if p.stickyKey != nil && want != "" {
		if refusal := checkDesiredWorkerOfKey(s.View, p); refusal != nil {
			return refusal
		}
		want = "" // the key pins the run
	}
	if p.spec.GetNamedWorker() != "" {
		if refusal := planNamedWorker(s.View, p); refusal != nil || p.stickyKey == nil {
			return refusal
		}
	}
	if want == "" {
		parent := state.TaskRunID(p.spec.GetParentTaskRunId())
		if isSticky := p.version.Sticky != definition.StrategyNone || p.stickyKey != nil; parent == "" || !isSticky {
			return nil
		}
		if t, ok := s.TaskRun(parent); ok && t.Tenant == tenant && t.Status.Held() {
			p.preferredWorker = t.Worker
		}
		return nil
	}
	if !ids.Valid(want) {
		return refuse(CodeInvalid, "desired_worker_id", want, cause.MustBeWorkerID)
	}
	if p.version.Sticky == definition.StrategyNone {
		return refuse(CodeInvalid, "desired_worker_id", want, cause.WorkflowNotSticky, p.version.Name)
	}
	w, ok := s.Worker(state.WorkerID(want))
	if !ok || w.Tenant != tenant {
		return refuse(CodeInvalid, "desired_worker_id", want, cause.DesiredWorkerUnknown)
	}
	return planDesiredWorker(s.View, p, w, "desired_worker_id", want)
}

// planDesiredWorker plans the pin of a run to w, and chooses a version of the workflow that w can run. If there is none, p
// is unchanged, and the refusal names the field of the request and its value.
func planDesiredWorker(s state.View, p *runPlan, w *state.Worker, field, value string) *Refusal {
	var r *state.Run // nil for SOFT runs: tasks that need other labels or slots can use other workers
	if p.version.Sticky != definition.StrategySoft {
		r = &state.Run{Labels: label.Wishes(p.spec.GetLabels())}
	}
	v := p.version
	if p.replayed == nil {
		v = versionForWorker(s, s.MustWorkflow(v.Workflow), w, r)
	} else if r != nil {
		r.Labels = p.replayed.Labels
	}
	if gaps := runObjections(s, w, v, r, 1); len(gaps) > 0 {
		why := cause.Because(cause.DesiredWorkerUnfit, w.Name, v.Name).From(gaps[0].reason())
		return refuseWithReason(CodeInvalid, field, value, why)
	}
	p.version, p.desiredWorker = v, w
	return nil
}

// startRun creates a run and its task runs, and queues the task runs that can start.
func (m *Machine) startRun(tenant state.TenantID, p *runPlan) {
	s, spec, v := m.st, p.spec, p.version
	if key := p.stickyKey; key != nil && key.Stage != state.KeyFreeing {
		m.leaveBacklog(key.ID)
	}
	r := &state.Run{
		ID: state.RunID(spec.GetRunId()), Tenant: tenant, Workflow: v.Workflow, Version: v.ID, Seq: positionOfRun(s.View, p),
		Status: state.Queued, Priority: cmp.Or(spec.GetPriority(), v.DefaultPriority, 1),
		Input: spec.GetInput(), Metadata: spec.GetMetadata(),
		ParentRun: state.RunID(spec.GetParentRunId()), ParentTaskRun: state.TaskRunID(spec.GetParentTaskRunId()),
		ChildKey: p.childKey, ChildIndex: spec.GetChildIndex(), Labels: label.Wishes(spec.GetLabels()),
		PreferredWorker: p.preferredWorker, NamedWorker: spec.GetNamedWorker(), OnLost: definition.OnLost(spec.GetOnLost()),
		Open: int32(len(v.Tasks)), CreatedAt: s.Now(), CreatedWall: s.Wall(),
	}
	r.Key, r.Cleanup, r.Sticky = cmp.Or(p.idempotencyKey, p.callerKey), p.isCleanup, p.stickyKey
	r.Unrecorded = r.Sticky != nil && isUnrecorded(s.View, v)
	if s.RestoredWall() != 0 {
		r.Doubt = cmp.Or(p.doubt, doubtOfParent(s.View, tenant, spec))
		r.HasNewID = p.hasNewID || p.doubt == 0 && r.Doubt > 0
	}
	p.continued.copyIdentityTo(r)
	if p.event != nil {
		r.EventID, r.EventKey = p.event.ID, p.event.Key
	}
	if p.filter != nil {
		r.Filter, r.FilterPayload = p.filter.ID, p.filter.Payload
	}
	for i := range v.Tasks {
		r.Tasks = append(r.Tasks, ids.ForTask(r.ID, i, len(v.Tasks)))
	}
	var keyWorker state.WorkerID
	if r.UsesKey() {
		keyWorker = m.joinKey(r)
	}
	s.SetRun(r)
	m.reserveIdempotencyKeys(r, p)
	if p.continued != nil {
		s.ForgetChildKey(p.childKey, p.continued.run)
	}
	if p.childKey != "" {
		s.AddChildKey(p.childKey, r.ID)
	}
	if p.desiredWorker != nil {
		m.pinRun(newPin(s.View, r, p.desiredWorker.ID, state.PinDesired))
	} else if keyWorker != "" {
		m.pinRun(newPin(s.View, r, keyWorker, state.PinKey))
	}
	m.createTaskRuns(r, v, spec.GetVerdict())
	m.continueCall(p.continued, r)
}

// startRootTasks starts the task runs that have no parents. All task runs of the run must exist before, because
// conditions can end some of them at once, and then also others that depend on them.
func (m *Machine) startRootTasks(r *state.Run, v *state.Version) {
	for i, id := range r.Tasks {
		if t := m.st.MustTaskRun(id); t.Status == state.Blocked && t.Waiting == 0 && len(t.Conds) == 0 && i != v.OnFailure {
			n := *t
			m.applyPlannedEnd(m.unblock(&n))
		}
	}
}

// The metadata limpet.worker names the worker of a new run. The node that receives a trigger or an event, or fires a
// schedule, copies the value into the command. planNamedWorker finds the worker, which then is the desired worker of the run.
//
// The state machine looks the name up, and not the node. So a node whose state is behind can't choose the previous
// process of a restarted worker, and each run of a cron finds the worker that has the name at that time.
//
// A named worker differs from desired_worker_id in two ways. It must not be stopping, draining or gone. And the workflow
// needs no sticky strategy: its run is HARD then; see [state.View.StrategyOf].

const (
	namedWorkerField = "additional_metadata." + limpetv1.MetadataWorker
	// maxListedWorkers limits how many IDs the refusal of an ambiguous name lists.
	maxListedWorkers = 8
	// namespaceEnd is the last character of the namespace that SDKs put before the names of workflows and workers.
	namespaceEnd = '_'
)

// planNamedWorker plans the pin of a run whose metadata names a worker. SDKs add their namespace to the names of workers,
// but not to metadata. So if the name alone finds no worker for the workflow, each possible namespace of the workflow is
// tried before it.
func planNamedWorker(s state.View, p *runPlan) *Refusal {
	name, workflow := p.spec.GetNamedWorker(), p.version.Name
	refusal := planWorkerWithName(s, p, name)
	for i := 0; refusal != nil && i < len(workflow); i++ {
		mayLackNamespace := refusal.Why.Code == cause.NamedWorkerUnknown || refusal.Why.Code == cause.DesiredWorkerUnfit
		if workflow[i] != namespaceEnd || !mayLackNamespace {
			continue
		}
		if other := planWorkerWithName(s, p, workflow[:i+1]+name); other == nil || other.Why.Code != cause.NamedWorkerUnknown {
			refusal = other
		}
	}
	return refusal
}

// planWorkerWithName plans the pin of a run to the worker with an ID, a name or an identity. After a refusal, p is unchanged.
func planWorkerWithName(s state.View, p *runPlan, name string) *Refusal {
	tenant := p.version.Tenant
	reject := func(why cause.Code, args ...string) *Refusal {
		return refuse(CodeInvalid, namedWorkerField, p.spec.GetNamedWorker(), why, args...)
	}

	// A sticky key or desired_worker_id has chosen a worker already, so the name only has to agree.
	var chosen state.WorkerID
	if p.stickyKey != nil {
		if b, isBound := s.Binding(p.stickyKey.ID); isBound {
			chosen = b.Worker
		}
	}
	chosen = cmp.Or(chosen, state.WorkerID(p.spec.GetDesiredWorker()))
	found := bestWorkersWithName(s, tenant, name)
	if w, ok := s.Worker(chosen); ok && w.Tenant == tenant && (w.Name == name || w.Identity == name) {
		found = []*state.Worker{w}
	}
	switch {
	case len(found) == 0:
		return reject(cause.NamedWorkerUnknown)
	case p.stickyKey != nil && found[0].ID != chosen:
		return reject(cause.NamedWorkerLacksKey, p.stickyKey.ID.Name())
	case p.stickyKey != nil:
		return nil // the key pins the run
	case chosen != "" && found[0].ID != chosen:
		return reject(cause.NamedWorkerContradicted, string(chosen))
	}

	w := found[0]
	switch rank := rankNamedWorker(w); {
	case rank == namedEnded:
		return reject(cause.NamedWorkerEnded, w.Name, string(w.Status()))
	case rank == namedStopping:
		return reject(cause.NamedWorkerStopping, w.Name)
	case rank == namedDraining && !runsParentTask(s, w, p.spec):
		return reject(cause.NamedWorkerDraining, w.Name)
	case len(found) > 1:
		ids := make([]string, len(found))
		for i, one := range found {
			ids[i] = string(one.ID)
		}
		return reject(cause.NamedWorkerAmbiguous, strings.Join(ids, ", "))
	}
	return planDesiredWorker(s, p, w, namedWorkerField, p.spec.GetNamedWorker())
}

// namedRank orders workers with the same name, the best first. So a name finds the new process of a restarted worker,
// while the previous process still finishes its tasks, or its lease has not ended yet.
type namedRank uint8

const (
	namedLive namedRank = iota
	namedSuspect
	namedPaused
	namedAbsent // lost, but its next process continues as this worker, because it has an identity
	namedDraining
	namedStopping // has paused itself, as SDKs do before they stop, and no process will continue as this worker
	namedEnded
)

func rankNamedWorker(w *state.Worker) namedRank {
	isGone := w.Lease.State == state.LeaseLost || w.HasUnsubscribed()
	switch {
	case isGone && (w.Identity == "" || w.IsSuperseded()):
		return namedEnded
	case w.StatusMode() == state.ModeDraining:
		return namedDraining
	case isGone:
		return namedAbsent
	case w.Mode == state.ModePaused && w.OwnMode && w.Identity == "":
		return namedStopping
	case w.Mode == state.ModePaused:
		return namedPaused
	case w.Lease.State == state.LeaseSuspect:
		return namedSuspect
	}
	return namedLive
}

// bestWorkersWithName returns the worker whose ID is name. Otherwise, it returns up to maxListedWorkers workers that have
// this name or identity, and the best rank among such workers.
func bestWorkersWithName(s state.View, tenant state.TenantID, name string) (best []*state.Worker) {
	if w, ok := s.Worker(state.WorkerID(strings.ToLower(name))); ok && w.Tenant == tenant {
		return []*state.Worker{w}
	}
	bestRank := namedEnded
	consider := func(w *state.Worker) bool {
		rank := rankNamedWorker(w)
		if rank < bestRank {
			best, bestRank = nil, rank
		}
		if rank == bestRank && len(best) < maxListedWorkers && !slices.Contains(best, w) {
			best = append(best, w)
		}
		return bestRank != namedLive || len(best) < maxListedWorkers
	}
	if w, ok := s.WorkerWithIdentity(tenant, name); ok {
		consider(w)
	}
	s.WorkersWithName(tenant, name, consider)
	return best
}

// runsParentTask reports whether w runs the task that starts a run. A drain waits for this task, which may need its child.
func runsParentTask(s state.View, w *state.Worker, spec *limpetv1.RunSpec) bool {
	t, ok := s.TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
	return ok && t.Status.Held() && t.Worker == w.ID
}

// planWorkerOfReplay returns the worker to which the replay of a run must pin it again, or nil. A replay removes the pin
// to a lost worker, but a run that has named its worker must not start on just any other one. A refusal names field.
func planWorkerOfReplay(s state.View, r *state.Run, field string) (*state.Worker, *Refusal) {
	if r.NamedWorker == "" || r.UsesKey() {
		return nil, nil
	}
	if pin, isPinned := s.Pin(r.ID); !isPinned || !replayRemovesPin(s, pin) {
		return nil, nil
	}
	p := runPlan{version: s.MustVersion(r.Version), replayed: r, spec: &limpetv1.RunSpec{NamedWorker: r.NamedWorker}}
	if refusal := planNamedWorker(s, &p); refusal != nil {
		return nil, refuseWithReason(CodeConflict, field, string(r.ID), cause.Because(cause.ReplayLacksWorker, r.NamedWorker).From(refusal.Why))
	}
	return p.desiredWorker, nil
}

// namesWorker reports whether a command names the worker of a new run.
func namesWorker(c Command) bool {
	_, specs := RunSpecsOf(c)
	return slices.ContainsFunc(specs, func(r *limpetv1.RunSpec) bool { return r.GetNamedWorker() != "" }) ||
		slices.ContainsFunc(c.GetPushEvents().GetEvents(), func(e *limpetv1.Event) bool { return e.GetNamedWorker() != "" }) ||
		c.GetFireSchedule().GetNamedWorker() != ""
}
