package format1

import (
	"fmt"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

type plannedRun struct {
	spec            *limpetv1.RunSpec
	version         *Version
	desiredWorker   *Worker
	preferredWorker WorkerID
	childKey        string
	existing        RunID
	event           *Event
}

func (m *machine) triggerRuns(c *limpetv1.TriggerRuns) (Result, *Refusal) {
	tenant := TenantID(c.GetTenantId())
	plans := make([]plannedRun, 0, len(c.GetRuns()))
	for i, spec := range c.GetRuns() {
		p, no := m.planRun(tenant, spec)
		if no != nil {
			if len(c.GetRuns()) > 1 {
				no.Field = "workflows[" + itoa(i) + "]." + no.Field
			}
			return Result{}, no
		}
		plans = append(plans, p)
	}
	if no := m.checkRoomForRuns(plans); no != nil {
		return Result{}, no
	}
	res := Result{Ignored: true}
	for i := range plans {
		p := &plans[i]
		if p.existing == "" && p.childKey != "" {

			p.existing, _ = m.st.children.Get(p.childKey)
		}
		if p.existing != "" {
			res.IDs = append(res.IDs, string(p.existing))
			continue
		}
		res.Ignored = false
		res.IDs = append(res.IDs, p.spec.GetRunId())
		m.startRun(tenant, p)
	}
	return res, nil
}

func (m *machine) planRun(tenant TenantID, spec *limpetv1.RunSpec) (plannedRun, *Refusal) {
	s, p := m.st, plannedRun{spec: spec}
	if !ValidUUID(spec.GetRunId()) {
		return p, refuse(CodeInvalid, "run_id", spec.GetRunId(), "must be a UUID", "")
	}
	if r, ok := s.runs.Get(RunID(spec.GetRunId())); ok {
		p.existing = r.ID
		return p, nil
	}
	id, ok := s.workflowsByName.Get(workflowKey(tenant, spec.GetWorkflow()))
	if !ok {
		return p, refuse(CodeNotFound, "name", spec.GetWorkflow(), "no workflow of that name is registered", "start a worker that registers it, or check the name and its namespace")
	}
	w, _ := s.workflows.Get(id)
	p.version, _ = s.versions.Get(w.Latest)
	if len(p.version.Unserved) > 0 {
		return p, refuse(CodeUnsupported, "name", spec.GetWorkflow(),
			"the workflow uses what this version of Limpet does not serve: "+strings.Join(p.version.Unserved, ", "), "see docs/sdk-compatibility.md")
	}
	if pr := spec.GetPriority(); pr < 0 || pr > 3 {
		return p, refuse(CodeInvalid, "priority", itoa(pr), "must be between 1 and 3", "")
	}
	if spec.GetOnLost() < 0 || OnLost(spec.GetOnLost()) > OnLostRepin {
		return p, refuse(CodeInvalid, "on_lost", itoa(spec.GetOnLost()), "must be wait, fail or repin", "")
	}
	if spec.GetParentTaskRunId() != "" {
		key := spec.GetChildKey()
		if key == "" {
			key = "#" + itoa(spec.GetChildIndex())
		}

		p.childKey = spec.GetParentTaskRunId() + "/" + string(w.ID) + "/" + key
		if p.existing, ok = s.children.Get(p.childKey); ok {
			return p, nil
		}
	}
	return p, m.planPin(tenant, &p)
}

func (m *machine) planPin(tenant TenantID, p *plannedRun) *Refusal {
	s := m.st
	want := p.spec.GetDesiredWorker()
	if want == "" {
		parent := TaskRunID(p.spec.GetParentTaskRunId())
		if parent == "" || p.version.Sticky == StrategyNone {
			return nil
		}
		if t, ok := s.tasks.Get(parent); ok && t.Status.Held() {
			p.preferredWorker = t.Worker
		}
		return nil
	}
	if !ValidUUID(want) {
		return refuse(CodeInvalid, "desired_worker_id", want, "must be the UUID of a worker", "")
	}
	if p.version.Sticky == StrategyNone {
		return refuse(CodeInvalid, "desired_worker_id", want,
			"workflow "+quoted(p.version.Name)+" declares no sticky strategy", "declare sticky SOFT or HARD on the child workflow, or spawn it without sticky")
	}
	w, ok := s.workers.Get(WorkerID(want))
	if !ok || w.Tenant != tenant {
		return refuse(CodeInvalid, "desired_worker_id", want, "no such worker", "see `limpet worker list`")
	}
	for i := range p.version.Tasks {
		if a := p.version.Tasks[i].Action; !w.HasAction(a) {
			return refuse(CodeInvalid, "desired_worker_id", want,
				"worker "+quoted(w.Name)+" has not registered the action "+quoted(a)+" of workflow "+quoted(p.version.Name), "register the child workflow with the same worker as its parent")
		}
	}
	p.desiredWorker = w
	return nil
}

func (m *machine) startRun(tenant TenantID, p *plannedRun) {
	s, spec, v := m.st, p.spec, p.version
	r := &Run{
		ID: RunID(spec.GetRunId()), Tenant: tenant, Workflow: v.Workflow, Version: v.ID, Seq: s.nextRunSeq(),
		Status: Queued, Priority: firstNonZero(firstNonZero(spec.GetPriority(), v.DefaultPriority), 1), Input: spec.GetInput(), Metadata: spec.GetMetadata(),
		ParentRun: RunID(spec.GetParentRunId()), ParentTaskRun: TaskRunID(spec.GetParentTaskRunId()),
		ChildKey: p.childKey, ChildIndex: spec.GetChildIndex(), Labels: wishesFrom(spec.GetLabels()), Prefer: p.preferredWorker, OnLost: OnLost(spec.GetOnLost()),
		Open: int32(len(v.Tasks)), CreatedAt: s.stamp.Instant, CreatedWall: s.stamp.Wall,
	}
	if p.event != nil {
		r.EventID, r.EventKey = p.event.ID, p.event.Key
	}
	for i := range v.Tasks {
		r.Tasks = append(r.Tasks, taskRunID(r.ID, i, len(v.Tasks)))
	}
	s.setRun(r)
	if p.childKey != "" {
		s.children.Set(p.childKey, r.ID)
	}
	if p.desiredWorker != nil {
		s.setPin(r.ID, &Pin{
			Run: r.ID, Tenant: tenant, Strategy: v.Sticky, Worker: p.desiredWorker.ID, Cause: PinDesired,
			Seq: s.seq, Since: s.stamp.Instant, Wall: s.stamp.Wall,
		})
	}
	for i := range v.Tasks {
		t := &TaskRun{
			ID: r.Tasks[i], Run: r.ID, Tenant: tenant, Version: v.ID, Index: i, Status: Blocked,
			Waiting: int32(len(v.Tasks[i].Parents)),
		}
		if !v.conditional && t.Waiting == 0 && i != v.OnFailure {
			m.enqueue(t)
		} else {
			s.setTask(t)
		}
	}
	if v.conditional {
		m.startRootTasks(r, v)
	}
}

func (m *machine) startRootTasks(r *Run, v *Version) {
	for i, id := range r.Tasks {
		if t, _ := m.st.tasks.Get(id); t.Waiting == 0 && i != v.OnFailure {
			n := *t
			m.applyPlannedEnd(m.handleEndedParents(&n))
		}
	}
}

func (s *State) nextRunSeq() Seq {
	last, _, _ := s.runOrder.Max()
	return max(s.seq, last+1)
}

func (m *machine) cancelTasks(c *limpetv1.CancelTasks) (Result, *Refusal) {
	s := m.st
	var todo []*TaskRun
	for i, id := range c.GetIds() {
		if r, ok := s.runs.Get(RunID(id)); ok && string(r.Tenant) == c.GetTenantId() {
			for _, t := range r.Tasks {
				if tr, ok := s.tasks.Get(t); ok {
					todo = append(todo, tr)
				}
			}
			continue
		}
		t, ok := s.tasks.Get(TaskRunID(id))
		if !ok || string(t.Tenant) != c.GetTenantId() {
			return Result{}, refuse(CodeNotFound, "external_ids["+itoa(i)+"]", id, "no such run or task run", "see `limpet run list`")
		}
		todo = append(todo, t)
	}
	reason := firstNonZero(c.GetReason(), "cancelled by a caller")
	var res Result
	for i := 0; i < len(todo); i++ {
		t := todo[i]
		if s.settings.CancelChildren {
			todo = append(todo, s.spawnedTaskRuns(t.ID)...)
		}

		now, ok := s.tasks.Get(t.ID)
		if !ok || now.Status.Final() || slices.Contains(res.IDs, string(t.ID)) {
			continue
		}
		res.IDs = append(res.IDs, string(t.ID))
		m.endTaskRun(now, Cancelled, nil, reason)
	}
	res.Ignored = len(res.IDs) == 0
	m.addAuditRecordForIDs(c.GetTenantId(), c.GetActor(), "run cancel", c.GetIds(), c.GetReason(), res)
	return res, nil
}

func (s *State) spawnedTaskRuns(parent TaskRunID) []*TaskRun {
	var out []*TaskRun
	s.visitSpawned(parent, func(_ string, id RunID) {
		r, ok := s.runs.Get(id)
		if !ok {
			return
		}
		for _, t := range r.Tasks {
			if tr, ok := s.tasks.Get(t); ok {
				out = append(out, tr)
			}
		}
	})
	return out
}

func (s *State) visitSpawned(parent TaskRunID, visit func(key string, run RunID)) {
	prefix := string(parent) + "/"
	s.children.Ascend(prefix, func(k string, run RunID) bool {
		if !strings.HasPrefix(k, prefix) {
			return false
		}
		visit(k, run)
		return true
	})
}

const (
	maxEvents     = 1000
	maxEventBytes = 64 << 20
)

type Event struct {
	ID       string
	Tenant   TenantID
	Key      string
	Payload  []byte
	Metadata []byte
	Scope    string
	Seq      Seq
	Wall     int64
}

func (e *Event) fields(c *codec) {
	str(c, 1, &e.ID)
	str(c, 2, &e.Tenant)
	str(c, 3, &e.Key)
	raw(c, 4, &e.Payload)
	raw(c, 5, &e.Metadata)
	str(c, 6, &e.Scope)
	num(c, 7, &e.Seq)
	num(c, 8, &e.Wall)
}

type Case struct {
	Task    TaskRunID
	Cond    int
	Event   string
	Payload []byte
}

func (x *Case) fields(c *codec) {
	str(c, 1, &x.Task)
	num(c, 2, &x.Cond)
	str(c, 3, &x.Event)
	raw(c, 4, &x.Payload)
}

func (x *Case) key() string { return fmt.Sprintf("%s/%04d/%s", x.Task, x.Cond, x.Event) }

func (m *machine) pushEvents(c *limpetv1.PushEvents) (Result, *Refusal) {
	s, tenant := m.st, TenantID(c.GetTenantId())
	for i, e := range c.GetEvents() {
		field := "events[" + itoa(i) + "]."
		if !ValidUUID(e.GetId()) {
			return Result{}, refuse(CodeInvalid, field+"id", e.GetId(), "must be a UUID", "")
		}
		if e.GetKey() == "" {
			return Result{}, refuse(CodeInvalid, field+"key", "", "must not be empty", "give the event a key")
		}
	}
	if no := m.checkRoomForEvents(tenant, c.GetEvents()); no != nil {
		return Result{}, no
	}
	var res Result
	for _, e := range c.GetEvents() {
		res.IDs = append(res.IDs, e.GetId())
		if _, ok := s.events.Get(e.GetId()); ok {
			continue
		}
		last, _, _ := s.eventAge.Max()
		x := &Event{
			ID: e.GetId(), Tenant: tenant, Key: e.GetKey(), Payload: e.GetPayload(), Metadata: e.GetMetadata(),
			Scope: e.GetScope(), Seq: max(s.seq, last+1), Wall: e.GetWall(),
		}
		s.events.Set(x.ID, x)
		s.eventAge.Set(x.Seq, x.ID)
		s.eventBytes += len(x.Payload) + len(x.Metadata)
		m.meetEventConditions(x)
		m.startRunsByEvent(x, e.GetPriority(), e.GetOnLost())
	}
	for s.eventAge.Len() > maxEvents || s.eventBytes > maxEventBytes {
		seq, id, _ := s.eventAge.Min()
		if old, ok := s.events.Get(id); ok {
			s.eventBytes -= len(old.Payload) + len(old.Metadata)
		}
		s.eventAge.Delete(seq)
		s.events.Delete(id)
	}
	return res, nil
}

func (m *machine) meetEventConditions(e *Event) {
	s := m.st
	var found []eventConditionKey
	s.eventConditions.Ascend(eventConditionKey{tenant: e.Tenant, key: e.Key}, func(k eventConditionKey) bool {
		if k.tenant != e.Tenant || k.key != e.Key {
			return false
		}
		found = append(found, k)
		return true
	})
	var touched []TaskRunID
	for _, k := range found {
		t, ok := s.tasks.Get(k.task)
		if !ok {
			continue
		}
		c := &s.taskOf(t).Conditions[k.cond]
		if len(touched) == 0 || touched[len(touched)-1] != k.task {
			touched = append(touched, k.task)
		}
		switch {
		case c.EventScope != "" && c.EventScope != e.Scope:
		case c.Expression == "":
			s.setCondition(k.task, k.cond, CondMet, e.Payload)
		default:
			x := &Case{Task: k.task, Cond: k.cond, Event: e.ID, Payload: e.Payload}
			s.cases.Set(x.key(), x)
		}
	}

	for _, id := range touched {
		m.recheckConditions(id)
	}
}

func (m *machine) startRunsByEvent(e *Event, priority int32, onLost limpetv1.OnLost) {
	s := m.st
	for _, v := range s.versionsTriggeredBy(e.Tenant, e.Key) {
		id := string(taskRunID(RunID(e.ID), int(hashOf(string(v.Workflow))), 2))
		if _, ok := s.runs.Get(RunID(id)); ok {
			continue
		}
		m.startRun(e.Tenant, &plannedRun{version: v, event: e, spec: &limpetv1.RunSpec{
			RunId: id, Workflow: v.Name, Input: e.Payload, Metadata: e.Metadata, Priority: priority, OnLost: onLost,
		}})
	}
}

func (s *State) versionsTriggeredBy(tenant TenantID, key string) []*Version {
	var found []*Version
	s.workflows.Scan(func(_ WorkflowID, w *Workflow) bool {
		v, ok := s.versions.Get(w.Latest)
		if ok && w.Tenant == tenant && len(v.Unserved) == 0 && !v.Filtered && slices.Contains(v.EventTriggers, key) {
			found = append(found, v)
		}
		return true
	})
	return found
}

func (m *machine) judgeCondition(c *limpetv1.JudgeCondition) (Result, *Refusal) {
	s := m.st
	key := (&Case{Task: TaskRunID(c.GetTaskRunId()), Cond: int(c.GetCondition()), Event: c.GetEventId()}).key()
	x, ok := s.cases.Get(key)
	if !ok {
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), "has no such condition to be judged", "")
	}
	s.cases.Delete(key)
	t, ok := s.tasks.Get(x.Task)
	switch {
	case !ok || t.Status != Blocked:
	case c.GetError() != "" && x.Event == "":
		m.endTaskRun(t, Failed, nil, "the condition "+quoted(s.taskOf(t).Conditions[x.Cond].Expression)+" cannot be evaluated: "+c.GetError())
	case c.GetHolds():
		s.setCondition(x.Task, x.Cond, CondMet, x.Payload)
	case x.Event == "":
		s.setCondition(x.Task, x.Cond, CondUnmet, nil)
	}
	m.recheckConditions(x.Task)
	return Result{IDs: []string{string(x.Task)}}, nil
}

type Question struct {
	Case       *Case
	Expression string

	Output, Payload []byte
}

type ConditionKind uint8

const (
	CondParent ConditionKind = iota

	CondSleep

	CondEvent
)

type ConditionAction uint8

const (
	ActionQueue ConditionAction = iota
	ActionCancel
	ActionSkip
)

type Condition struct {
	Kind       ConditionKind
	Action     ConditionAction
	Group      string
	Key        string
	Expression string
	Parent     int
	Sleep      time.Duration
	EventKey   string
	EventScope string
}

type CondState uint8

const (
	CondOpen CondState = iota
	CondMet

	CondUnmet
)

type Cond struct {
	State CondState
	At    Instant
	Data  []byte
}

func (x *Cond) fields(c *codec) {
	num(c, 1, &x.State)
	num(c, 2, &x.At)
	raw(c, 3, &x.Data)
}

func conditionsFrom(field string, t *limpetv1.TaskDefinition, parents []int, defs []*limpetv1.TaskDefinition) ([]Condition, *Refusal) {
	var out []Condition
	for i, c := range t.GetConditions() {
		at := fmt.Sprintf("%s.conditions[%d]", field, i)
		x := Condition{
			Kind: ConditionKind(c.GetKind()), Action: ConditionAction(c.GetAction()), Group: firstNonZero(c.GetGroup(), at), Key: c.GetKey(),
			Expression: c.GetExpression(), Sleep: time.Duration(c.GetSleep()), EventKey: c.GetEventKey(), EventScope: c.GetEventScope(),
		}
		switch x.Kind {
		case CondParent:
			x.Parent = slices.IndexFunc(defs, func(o *limpetv1.TaskDefinition) bool { return o.GetName() == c.GetParent() })
			if !slices.Contains(parents, x.Parent) {
				return nil, refuse(CodeInvalid, at+".parent_readable_id", c.GetParent(), "names no parent of the task", "add it to the task's parents")
			}
		case CondSleep:
			if x.Sleep <= 0 {
				return nil, refuse(CodeInvalid, at+".sleep_for", x.Sleep.String(), "must be longer than 0", "for example 10s")
			}
		case CondEvent:
			if x.EventKey == "" {
				return nil, refuse(CodeInvalid, at+".user_event_key", "", "must not be empty", "name the event to wait for")
			}
		default:
			return nil, refuse(CodeInvalid, at+".kind", itoa(x.Kind), "is not a kind of condition that this version knows", "")
		}
		if x.Action > ActionSkip {
			return nil, refuse(CodeInvalid, at+".action", itoa(x.Action), "must be QUEUE, CANCEL or SKIP", "")
		}
		out = append(out, x)
	}
	return out, nil
}

func (m *machine) startConditions(t *TaskRun) {
	s := m.st
	def := s.taskOf(t)
	t.Conds = make([]Cond, len(def.Conditions))
	for i := range def.Conditions {
		switch c := &def.Conditions[i]; c.Kind {
		case CondSleep:
			t.Conds[i].At = s.stamp.Instant.Add(c.Sleep)
		case CondParent:
			if c.Expression == "" {
				t.Conds[i].State = CondMet
			} else {
				x := &Case{Task: t.ID, Cond: i}
				s.cases.Set(x.key(), x)
			}
		case CondEvent:
		}
	}
}

func (m *machine) checkConditions(t *TaskRun) plannedEnd {
	s := m.st
	def := s.taskOf(t)
	if s.hasOpenCase(t.ID) {
		s.setTask(t)
		return plannedEnd{}
	}
	t.Deadline = 0
	for i := range t.Conds {
		c := &t.Conds[i]
		if c.State == CondOpen && c.At > s.stamp.Instant && (t.Deadline == 0 || c.At < t.Deadline) {
			t.Deadline = c.At
		}
	}
	switch {
	case def.conditionState(t.Conds, ActionSkip) == CondMet:
		s.setTask(t)
		return plannedEnd{t.ID, Skipped, "its skip condition holds"}
	case def.conditionState(t.Conds, ActionCancel) == CondMet:
		s.setTask(t)
		return plannedEnd{t.ID, Cancelled, "its cancel condition holds"}
	}
	switch def.conditionState(t.Conds, ActionQueue) {
	case CondMet:
		m.enqueue(t)
	case CondUnmet:
		s.setTask(t)
		return plannedEnd{t.ID, Cancelled, "what it waits for can no longer happen: a condition on a parent's output does not hold"}
	case CondOpen:
		s.setTask(t)
	}
	return plannedEnd{}
}

func (t *Task) conditionState(conds []Cond, action ConditionAction) CondState {
	var groups []string
	best := map[string]CondState{}
	for i := range t.Conditions {
		c := &t.Conditions[i]
		if c.Action != action {
			continue
		}
		had, seen := best[c.Group]
		switch now := conds[i].State; {
		case !seen:
			groups = append(groups, c.Group)
			best[c.Group] = now
		case now == CondMet || had == CondMet:
			best[c.Group] = CondMet
		case now == CondOpen:
			best[c.Group] = CondOpen
		}
	}
	if len(groups) == 0 {
		if action == ActionQueue {
			return CondMet
		}
		return CondUnmet
	}
	out := CondMet
	for _, g := range groups {
		switch best[g] {
		case CondUnmet:
			return CondUnmet
		case CondOpen:
			out = CondOpen
		case CondMet:
		}
	}
	return out
}

func (m *machine) endSleeps(t *TaskRun) {
	n := *t
	n.Conds = slices.Clone(t.Conds)
	for i := range n.Conds {
		if c := &n.Conds[i]; c.At != 0 && c.At <= m.st.stamp.Instant {
			c.State = CondMet
		}
	}
	m.applyPlannedEnd(m.checkConditions(&n))
}

func (s *State) setCondition(id TaskRunID, cond int, state CondState, data []byte) {
	t, ok := s.tasks.Get(id)
	if !ok || t.Status != Blocked || cond >= len(t.Conds) || t.Conds[cond].State != CondOpen {
		return
	}
	n := *t
	n.Conds = slices.Clone(t.Conds)
	n.Conds[cond].State, n.Conds[cond].Data = state, data
	s.setTask(&n)
}

func (m *machine) recheckConditions(id TaskRunID) {
	if t, ok := m.st.tasks.Get(id); ok && t.Status == Blocked && len(t.Conds) > 0 {
		n := *t
		m.applyPlannedEnd(m.checkConditions(&n))
	}
}

func (s *State) hasOpenCase(id TaskRunID) bool {
	found := false
	s.cases.Ascend(string(id)+"/", func(k string, _ *Case) bool {
		found = strings.HasPrefix(k, string(id)+"/")
		return false
	})
	return found
}

func (s *State) indexEventConditions(t *TaskRun) {
	s.eachEventCondition(t, func(k eventConditionKey) { s.eventConditions.Set(k) })
}

func (s *State) unindexEventConditions(t *TaskRun) {
	s.eachEventCondition(t, func(k eventConditionKey) { s.eventConditions.Delete(k) })
}

func (s *State) eachEventCondition(t *TaskRun, visit func(eventConditionKey)) {
	if len(t.Conds) == 0 {
		return
	}
	def := s.taskOf(t)
	for i := range t.Conds {
		if c := &def.Conditions[i]; c.Kind == CondEvent && t.Conds[i].State == CondOpen {
			visit(eventConditionKey{t.Tenant, c.EventKey, t.ID, i})
		}
	}
}

func (m *machine) assign(c *limpetv1.Assign) (Result, *Refusal) {
	s := m.st
	t, ok := s.tasks.Get(TaskRunID(c.GetTaskRunId()))
	if !ok || t.Status != Queued || t.Attempt != c.GetAttempt() {
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), "is not queued at that attempt", "")
	}
	w, ok := s.workers.Get(WorkerID(c.GetWorkerId()))
	if !ok || w.Lease.State != LeaseLive || w.Lease.Epoch != c.GetEpoch() || w.Tenant != t.Tenant {
		return Result{}, refuse(CodeStale, "worker_id", c.GetWorkerId(), "has no live lease at that epoch", "")
	}
	def := s.taskOf(t)
	r, _ := s.runs.Get(t.Run)
	room, lender := w, (*TaskRun)(nil)
	if c.GetBorrow() {
		if lender = s.slotLender(t, w); lender == nil {
			return Result{}, refuse(CodeStale, "borrow", string(t.ID), "its parent has no slots to lend at the worker", "")
		}
		room = w.withSlots(s.taskOf(lender).Slots, -1)
	}
	if why := s.rejectReason(room, t, def, r); why != "" {
		return Result{}, refuse(CodeStale, "worker_id", c.GetWorkerId(), why, "")
	}
	pin, calm, no := s.pinAfterAssignment(w, t, c.GetMovePin())
	if no != nil {
		return Result{}, no
	}
	n := *t
	n.Status, n.Worker, n.Epoch, n.Reason = Assigned, w.ID, w.Lease.Epoch, c.GetReason()
	n.AssignedWall, n.StartedWall = s.stamp.Wall, 0
	n.Deadline = s.stamp.Instant.Add(s.settings.DeliveryTimeout)
	n.Output, n.Error = nil, ""
	n.Released, n.LentTo, n.Lender = false, "", ""
	if lender != nil {
		from := *lender
		from.LentTo, n.Lender = n.ID, from.ID
		s.setTask(&from)
	}
	s.setTask(&n)
	if pin != nil {
		s.setPin(t.Run, pin)
	}
	if calm {
		m.restartSoftPatience(t.Run, t.ID)
	}
	at := s.seq
	if lender != nil {
		s.setWorker(room)
	}
	s.updateUsedSlots(room, def.Slots, 1, at)
	return Result{IDs: []string{string(n.ID), string(w.ID)}}, nil
}

func (s *State) rejectReason(w *Worker, t *TaskRun, def *Task, r *Run) string {
	p, pinned := s.pins.Get(t.Run)
	mine := pinned && p.Worker == w.ID
	switch {
	case !w.HasAction(def.Action):
		return "has not registered the action"
	case w.Drained:
		return "takes nothing: it has drained"
	case w.Mode == ModePaused, w.Mode == ModeDraining && (!mine || p.Strategy != StrategyHard):
		return "takes nothing new: it is " + w.Mode.String()
	case !w.Fits(def.Slots):
		return "has no free slot"
	}
	wishes := s.wishesOf(def, r)
	for i := range wishes {
		if wishes[i].Required && !wishes[i].Holds(w.Labels) {
			return "does not meet the required label " + quoted(wishes[i].Label.Key)
		}
	}
	return ""
}

func (s *State) wishesOf(def *Task, r *Run) []LabelWish {
	if len(r.Labels) > 0 {
		return r.Labels
	}
	return def.Labels
}

func (s *State) pinAfterAssignment(w *Worker, t *TaskRun, move bool) (pin *Pin, calm bool, no *Refusal) {
	v, _ := s.versions.Get(t.Version)
	if v.Sticky == StrategyNone {
		return nil, false, nil
	}
	p, ok := s.pins.Get(t.Run)
	if !ok {
		n := &Pin{
			Run: t.Run, Tenant: t.Tenant, Strategy: v.Sticky, Worker: w.ID, Cause: PinFirst,
			Seq: s.seq, Since: s.stamp.Instant, Wall: s.stamp.Wall,
		}
		if r, _ := s.runs.Get(t.Run); r.Unpinned > 0 {
			n.Cause, n.From, n.Moves = PinAgain, r.UnpinnedFrom, r.Unpinned
		}
		return n, true, nil
	}
	if p.Worker == w.ID {
		return nil, false, nil
	}
	if p.Strategy == StrategyHard {
		return nil, false, refuse(CodeStale, "worker_id", string(w.ID), "the run is pinned HARD to worker "+string(p.Worker), "")
	}
	holder, known := s.workers.Get(p.Worker)
	gone := !known || holder.Lease.State == LeaseLost || holder.Mode == ModeDraining
	n := *p
	switch {
	case gone:
		n.From, n.Worker, n.Cause, n.Moves = p.Worker, w.ID, PinMoved, p.Moves+1
		n.Seq, n.Since, n.Wall = s.seq, s.stamp.Instant, s.stamp.Wall
	case move:
		return nil, false, refuse(CodeStale, "move_pin", string(w.ID), "the pinned worker's lease has not ended", "")
	case holder.Mode == ModeActive && !t.Overflow:
		return nil, false, refuse(CodeStale, "worker_id", string(w.ID), "the patience for the pinned worker is not over", "")
	default:
		n.Overflows++
	}
	return &n, gone, nil
}

func (m *machine) restartSoftPatience(run RunID, but TaskRunID) {
	s := m.st
	r, _ := s.runs.Get(run)
	v, _ := s.versions.Get(r.Version)
	if v.Sticky != StrategySoft {
		return
	}
	for _, id := range r.Tasks {
		if o, ok := s.tasks.Get(id); ok && id != but && o.Status == Queued {
			n := *o
			n.Overflow, n.Deadline = false, min(o.ScheduleBy, s.stamp.Instant.Add(s.settings.SoftPatience))
			s.setTask(&n)
		}
	}
}

func (m *machine) findCurrentAttempt(tenant, id string, attempt int32) (*TaskRun, *Refusal) {
	t, ok := m.st.tasks.Get(TaskRunID(id))
	if !ok || string(t.Tenant) != tenant {
		return nil, refuse(CodeNotFound, "task_run_external_id", id, "no such task run", "it may have been forgotten; see `limpet run list`")
	}
	if attempt < 0 {
		attempt = t.Attempt
	}
	switch {
	case attempt != t.Attempt:

		return nil, refuse(CodeStale, "retry_count", itoa(attempt), "this attempt is over; the task run is at attempt "+itoa(t.Attempt), "")
	case t.Status.Held():
		return t, nil
	case t.Status == Completed || t.Status == Failed:
		return nil, nil
	default:

		return nil, refuse(CodeStale, "task_run_external_id", id, "the task run is "+t.Status.String()+", not with a worker", "")
	}
}

func (m *machine) reportStarted(c *limpetv1.ReportStarted) (Result, *Refusal) {
	t, no := m.findCurrentAttempt(c.GetTenantId(), c.GetTaskRunId(), c.GetAttempt())
	if no != nil {
		return Result{}, no
	}
	if t == nil || t.Status == Running {
		return Result{Ignored: true}, nil
	}
	s, n := m.st, *t
	n.Status, n.StartedWall = Running, s.stamp.Wall
	n.ExecuteBy = s.stamp.Instant.Add(firstNonZero(s.taskOf(t).ExecutionTimeout, s.settings.ExecutionTimeout))
	n.Deadline = n.ExecuteBy
	s.setTask(&n)
	m.markRunStarted(n.Run)
	return Result{IDs: []string{string(n.ID)}}, nil
}

func (m *machine) markRunStarted(id RunID) {
	if r, ok := m.st.runs.Get(id); ok && r.Status == Queued {
		n := *r
		n.Status, n.StartedWall = Running, m.st.stamp.Wall
		m.st.setRun(&n)
	}
}

func (m *machine) reportCompleted(c *limpetv1.ReportCompleted) (Result, *Refusal) {
	t, no := m.findCurrentAttempt(c.GetTenantId(), c.GetTaskRunId(), c.GetAttempt())
	if no != nil {
		return Result{}, no
	}
	if t == nil {
		return Result{Ignored: true}, nil
	}
	m.markRunStarted(t.Run)
	m.endTaskRun(t, Completed, c.GetOutput(), "")
	return Result{IDs: []string{string(t.ID)}}, nil
}

func (m *machine) reportFailed(c *limpetv1.ReportFailed) (Result, *Refusal) {
	t, no := m.findCurrentAttempt(c.GetTenantId(), c.GetTaskRunId(), c.GetAttempt())
	if no != nil {
		return Result{}, no
	}
	if t == nil {
		return Result{Ignored: true}, nil
	}
	m.markRunStarted(t.Run)
	m.endFailedAttempt(t, firstNonZero(c.GetError(), "the task failed and gave no reason"), c.GetNoRetry())
	return Result{IDs: []string{string(t.ID)}}, nil
}

func (m *machine) reportCancelled(c *limpetv1.ReportCancelled) (Result, *Refusal) {
	if t, ok := m.st.tasks.Get(TaskRunID(c.GetTaskRunId())); ok && string(t.Tenant) == c.GetTenantId() && t.Status.Final() {
		return Result{Ignored: true}, nil
	}
	t, no := m.findCurrentAttempt(c.GetTenantId(), c.GetTaskRunId(), c.GetAttempt())
	if no != nil {
		return Result{}, no
	}
	begun := *t
	begun.markStarted(m.st.stamp.Wall)
	m.st.setTask(&begun)
	m.markRunStarted(t.Run)
	return m.cancelTasks(&limpetv1.CancelTasks{TenantId: c.GetTenantId(), Ids: []string{c.GetTaskRunId()}, Reason: "cancelled by its worker"})
}

func (m *machine) endFailedAttempt(t *TaskRun, why string, final bool) {
	s := m.st
	def := s.taskOf(t)
	if final || t.Failures >= def.Retries {
		begun := *t
		begun.markStarted(s.stamp.Wall)
		m.endTaskRun(&begun, Failed, nil, why)
		return
	}
	n := *t
	n.Failures++
	n.Attempt++
	n.Error = why
	m.freeSlots(t)
	delay := def.retryDelay(n.Failures)
	if delay <= 0 {
		m.enqueue(&n)
	} else {
		n.Status, n.ExecuteBy = Backoff, 0
		n.Deadline = s.stamp.Instant.Add(delay)
		s.setTask(&n)
	}
	m.endLeaseIfDrained(t.Worker)
}

func (m *machine) requeue(t *TaskRun, why string) {
	if t.Requeues >= m.st.settings.MaxRequeues {
		m.endTaskRun(t, Failed, nil, "taken back "+itoa(t.Requeues)+" times without an end, which is the limit (max_requeues); the last time because "+why)
		return
	}
	n := *t
	n.Requeues++
	n.Attempt++
	m.freeSlots(t)
	m.enqueue(&n)
	m.endLeaseIfDrained(t.Worker)
}

func (m *machine) freeSlots(t *TaskRun) {
	if !t.Status.Held() {
		return
	}
	s := m.st
	if w, ok := s.workers.Get(t.Worker); ok {
		if t.takesSlots() {
			w = s.updateUsedSlots(w, s.taskOf(t).Slots, -1, 0)
		}
		m.returnBorrowedSlots(t, w)
	}
}

func (m *machine) refreshTimeout(c *limpetv1.RefreshTimeout) (Result, *Refusal) {
	s := m.st
	by := time.Duration(c.GetBy())
	if by <= 0 {
		return Result{}, refuse(CodeInvalid, "increment_timeout_by", by.String(), "must be longer than 0", "for example 15s")
	}
	t, no := m.heldTask(c.GetTenantId(), c.GetTaskRunId())
	if no != nil {
		return Result{}, no
	}
	n := *t
	if t.Status == Assigned {

		n.Status, n.StartedWall = Running, s.stamp.Wall
		n.ExecuteBy = s.stamp.Instant.Add(firstNonZero(s.taskOf(t).ExecutionTimeout, s.settings.ExecutionTimeout))
		m.markRunStarted(n.Run)
	}
	n.ExecuteBy = n.ExecuteBy.Add(by)
	n.Deadline = n.ExecuteBy
	s.setTask(&n)
	return Result{IDs: []string{string(n.ID)}}, nil
}

func (m *machine) releaseSlot(c *limpetv1.ReleaseSlot) (Result, *Refusal) {
	s := m.st
	t, no := m.heldTask(c.GetTenantId(), c.GetTaskRunId())
	if no != nil {
		return Result{}, no
	}
	if t.Released {
		return Result{IDs: []string{string(t.ID)}, Ignored: true}, nil
	}
	m.freeSlots(t)
	t, _ = s.tasks.Get(t.ID)
	n := *t
	n.Released, n.LentTo, n.Lender = true, "", ""
	s.setTask(&n)
	return Result{IDs: []string{string(n.ID)}}, nil
}

func (m *machine) heldTask(tenant, id string) (*TaskRun, *Refusal) {
	t, ok := m.st.tasks.Get(TaskRunID(id))
	switch {
	case !ok || string(t.Tenant) != tenant:
		return nil, refuse(CodeNotFound, "task_run_external_id", id, "task run not found: "+id, "it may have been forgotten; see `limpet run list`")
	case !t.Status.Held():
		return nil, refuse(CodeConflict, "task_run_external_id", id, "the task run is "+t.Status.String()+", not with a worker", "")
	}
	return t, nil
}

func (m *machine) endTaskRun(t *TaskRun, status Status, output []byte, why string) {
	type end struct {
		task   *TaskRun
		status Status
		output []byte
		why    string
	}
	todo := []end{{t, status, output, why}}
	for len(todo) > 0 {
		e := todo[0]
		todo = todo[1:]
		if e.task.Status.Final() {
			continue
		}
		m.freeSlots(e.task)
		n := *e.task
		n.Status, n.Output, n.Error, n.Deadline, n.FinishedWall = e.status, e.output, e.why, 0, m.st.stamp.Wall
		if n.Status == Completed {
			n.markStarted(m.st.stamp.Wall)
		}
		m.st.setTask(&n)
		if n.Worker != "" {
			m.endLeaseIfDrained(n.Worker)
		}
		m.countEndedTaskRun(n.Run)
		for _, c := range m.childTasks(&n) {
			if stop := m.countEndedParent(c); stop.task != "" {
				child, _ := m.st.tasks.Get(c.ID)
				todo = append(todo, end{child, stop.status, nil, stop.why})
			}
		}
		if f, status := m.checkOnFailureTask(n.Run); f != nil {
			todo = append(todo, end{f, status, nil, ""})
		}
	}
}

func (m *machine) childTasks(t *TaskRun) []*TaskRun {
	r, _ := m.st.runs.Get(t.Run)
	var out []*TaskRun
	for _, i := range m.st.taskOf(t).Children {
		if c, ok := m.st.tasks.Get(r.Tasks[i]); ok {
			out = append(out, c)
		}
	}
	return out
}

const parentsSkippedText = "all parents were skipped"

func (m *machine) countEndedParent(t *TaskRun) plannedEnd {
	if t.Status != Blocked || t.Waiting == 0 {
		return plannedEnd{}
	}
	n := *t
	n.Waiting--
	m.st.setTask(&n)
	if n.Waiting > 0 {
		return plannedEnd{}
	}
	next := n
	return m.handleEndedParents(&next)
}

func (m *machine) handleEndedParents(t *TaskRun) plannedEnd {
	s := m.st
	r, _ := s.runs.Get(t.Run)
	def := s.taskOf(t)
	skipped := 0
	for _, i := range def.Parents {
		p, _ := s.tasks.Get(r.Tasks[i])
		switch p.Status {
		case Failed, Cancelled:
			return plannedEnd{t.ID, Cancelled, "parent task " + quoted(s.taskOf(p).Name) + " ended " + p.Status.String()}
		case Skipped:
			skipped++
		case Blocked, Queued, Backoff, Assigned, Running, Completed:
		}
	}
	if skipped > 0 && skipped == len(def.Parents) {
		return plannedEnd{t.ID, Skipped, parentsSkippedText}
	}
	if len(def.Conditions) > 0 {
		m.startConditions(t)
		return m.checkConditions(t)
	}
	m.enqueue(t)
	return plannedEnd{}
}

type plannedEnd struct {
	task   TaskRunID
	status Status
	why    string
}

func (m *machine) applyPlannedEnd(e plannedEnd) {
	if e.task == "" {
		return
	}
	if t, ok := m.st.tasks.Get(e.task); ok {
		m.endTaskRun(t, e.status, nil, e.why)
	}
}

func (m *machine) checkOnFailureTask(id RunID) (*TaskRun, Status) {
	s := m.st
	r, _ := s.runs.Get(id)
	v, _ := s.versions.Get(r.Version)
	if v.OnFailure < 0 || r.Open != 1 {
		return nil, 0
	}
	f, _ := s.tasks.Get(r.Tasks[v.OnFailure])
	if f.Status != Blocked {
		return nil, 0
	}
	for i, tid := range r.Tasks {
		if t, _ := s.tasks.Get(tid); i != v.OnFailure && t.Status == Failed {
			n := *f
			m.enqueue(&n)
			return nil, 0
		}
	}
	return f, Skipped
}

func (m *machine) countEndedTaskRun(id RunID) {
	s := m.st
	r, _ := s.runs.Get(id)
	n := *r
	n.Open--
	if n.Open == 0 {
		n.Status = m.finalStatus(r)
		n.FinishedAt, n.FinishedWall = s.stamp.Instant, s.stamp.Wall
	}
	s.setRun(&n)
	if n.Open == 0 {
		if p, ok := s.pins.Get(id); ok {
			m.endLeaseIfDrained(p.Worker)
		}
	}
}

func (m *machine) finalStatus(r *Run) Status {
	out := Completed
	for _, id := range r.Tasks {
		t, _ := m.st.tasks.Get(id)
		if t.Status == Failed {
			return Failed
		}
		if t.Status == Cancelled {
			out = Cancelled
		}
	}
	return out
}

func (m *machine) replayTasks(c *limpetv1.ReplayTasks) (Result, *Refusal) {
	s := m.st
	chosen := map[RunID][]int{}
	var order []RunID
	for i, id := range c.GetIds() {
		r, at := s.findRun(c.GetTenantId(), id)
		if r == nil {
			return Result{}, refuse(CodeNotFound, "external_ids["+itoa(i)+"]", id, "no such run or task run", "see `limpet run list`; finished runs are kept for a limited time")
		}
		if _, seen := chosen[r.ID]; !seen {
			order = append(order, r.ID)
		}
		chosen[r.ID] = append(chosen[r.ID], at...)
	}
	var res Result
	for _, id := range order {
		res.IDs = append(res.IDs, m.replayRun(id, chosen[id])...)
	}
	res.Ignored = len(res.IDs) == 0
	m.addAuditRecordForIDs(c.GetTenantId(), c.GetActor(), "run replay", c.GetIds(), "", res)
	return res, nil
}

func (s *State) findRun(tenant, id string) (*Run, []int) {
	if r, ok := s.runs.Get(RunID(id)); ok && string(r.Tenant) == tenant {
		all := make([]int, len(r.Tasks))
		for i := range all {
			all[i] = i
		}
		return r, all
	}
	if t, ok := s.tasks.Get(TaskRunID(id)); ok && string(t.Tenant) == tenant {
		r, _ := s.runs.Get(t.Run)
		return r, []int{t.Index}
	}
	return nil, nil
}

func (m *machine) replayRun(id RunID, from []int) []string {
	s := m.st
	r, _ := s.runs.Get(id)
	v, _ := s.versions.Get(r.Version)
	again := v.tasksToReplay(from)
	var ids []string
	for i, on := range again {
		if !on {
			continue
		}
		t, _ := s.tasks.Get(r.Tasks[i])
		m.resetTaskRun(t)
		if i != v.OnFailure {
			ids = append(ids, string(t.ID))
		}
	}
	m.reopenRun(r)
	m.releasePinToLostWorker(id)
	var ready []TaskRunID
	for i, on := range again {
		if !on {
			continue
		}
		t, _ := s.tasks.Get(r.Tasks[i])
		n := *t
		n.Waiting = 0
		for _, p := range v.Tasks[i].Parents {
			if parent, _ := s.tasks.Get(r.Tasks[p]); !parent.Status.Final() {
				n.Waiting++
			}
		}
		s.setTask(&n)
		if n.Waiting == 0 && i != v.OnFailure {
			ready = append(ready, n.ID)
		}
	}
	for _, id := range ready {
		if t, _ := s.tasks.Get(id); t.Status == Blocked {
			n := *t
			m.applyPlannedEnd(m.handleEndedParents(&n))
		}
	}
	if f, status := m.checkOnFailureTask(id); f != nil {
		m.endTaskRun(f, status, nil, "")
	}
	return ids
}

func (v *Version) tasksToReplay(from []int) []bool {
	out := make([]bool, len(v.Tasks))
	todo := slices.Clone(from)
	if v.OnFailure >= 0 {
		todo = append(todo, v.OnFailure)
	}
	for len(todo) > 0 {
		i := todo[0]
		todo = todo[1:]
		if !out[i] {
			out[i] = true
			todo = append(todo, v.Tasks[i].Children...)
		}
	}
	return out
}

func (m *machine) resetTaskRun(t *TaskRun) {
	s := m.st
	m.freeSlots(t)
	t, _ = s.tasks.Get(t.ID)
	n := &TaskRun{
		ID: t.ID, Run: t.Run, Tenant: t.Tenant, Version: t.Version, Index: t.Index, Status: Blocked,
		Attempt: t.Attempt, Worker: t.Worker, Epoch: t.Epoch,
	}
	if t.Status.Held() || t.Status.Final() {
		n.Attempt++
	}
	s.deleteChildKeys(t.ID)
	s.setTask(n)
	if t.Worker != "" {
		m.endLeaseIfDrained(t.Worker)
	}
}

func (m *machine) reopenRun(r *Run) {
	s := m.st
	n := *r
	n.Open, n.Status = 0, Queued
	n.StartedWall, n.FinishedAt, n.FinishedWall = 0, 0, 0
	for _, id := range r.Tasks {
		if t, _ := s.tasks.Get(id); !t.Status.Final() {
			n.Open++
		}
	}
	s.setRun(&n)
}

func (m *machine) releasePinToLostWorker(id RunID) {
	s := m.st
	p, ok := s.pins.Get(id)
	if !ok {
		return
	}
	if w, known := s.workers.Get(p.Worker); !known || w.Lease.State == LeaseLost {
		s.setPin(id, nil)
	}
}
