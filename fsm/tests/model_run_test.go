package fsm_test

import (
	"fmt"
	"slices"
	"strings"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// manyModelRuns limits the number of runs in a script. One log entry removes at most 64 old runs, but the model always
// removes all of them.
const manyModelRuns = 40

// modelSpec is a request for one run.
type modelSpec struct {
	id              string
	flow            *modelWorkflow
	priority        int32
	desiredWorkerID string // id of a worker; empty for none
	wishes          []modelWish
	onLost          definition.OnLost
	parent          *modelTask
	key             string // key by which the parent recognizes the child run
}

func (m *model) drawSpec() modelSpec {
	s := modelSpec{id: m.nextID(), flow: pick(m, m.flows, "workflow"), priority: int32(m.draw(0, 3, "priority")), onLost: definition.OnLost(m.draw(0, len(definition.OnLostNames()), "on lost"))}
	if m.oneIn(20, "no such priority") {
		s.priority = 4
	}
	if m.oneIn(4, "labels") {
		s.wishes = m.drawWishes()
	}
	if w := pick(m, m.workers, "worker"); w != nil && m.oneIn(4, "desired") {
		s.desiredWorkerID = w.id
	}
	return s
}

func (s *modelSpec) proto() *limpetv1.RunSpec {
	p := &limpetv1.RunSpec{
		RunId: s.id, Workflow: s.flow.name, Input: []byte(`{}`), Priority: s.priority, DesiredWorker: s.desiredWorkerID,
		Labels: protoWishes(s.wishes), OnLost: limpetv1.OnLost(s.onLost),
	}
	if s.parent != nil {
		p.ParentRunId, p.ParentTaskRunId, p.ChildKey = s.parent.run.id, s.parent.id, s.key
	}
	return p
}

func (s *modelSpec) text(m *model) string {
	out := fmt.Sprintf("%s priority=%d on-lost=%s", s.flow.name, s.priority, s.onLost)
	if s.desiredWorkerID != "" {
		out += " desired=" + m.nameOf(s.desiredWorkerID)
	}
	for _, w := range s.wishes {
		out = strings.Join([]string{out, w.text()}, " ")
	}
	if s.parent != nil {
		out += fmt.Sprintf(" child %s of %s", s.key, s.parent.name())
	}
	return out
}

// triggerRandomRuns starts one or several runs, or repeats a trigger.
func (m *model) triggerRandomRuns() {
	if r := pick(m, m.runs, "run"); r != nil && m.oneIn(10, "again") {
		s := modelSpec{id: r.id, flow: r.version.flow}
		m.trigger(s)
		return
	}
	specs := []modelSpec{m.drawSpec()}
	for m.oneIn(5, "more") {
		specs = append(specs, m.drawSpec())
	}
	m.trigger(specs...)
}

// triggerChild spawns a run from an assigned task run, often on the same worker.
func (m *model) triggerChild() {
	parent := pick(m, m.tasks((*modelTask).isHeld), "parent")
	if parent == nil {
		return
	}
	s := m.drawSpec()
	s.parent, s.key, s.desiredWorkerID = parent, rapid.SampledFrom([]string{"a", "b"}).Draw(m.rt, "key"), ""
	if m.oneIn(2, "on the worker of its parent") {
		s.desiredWorkerID = parent.worker.id
	}
	m.trigger(s)
}

func (m *model) trigger(specs ...modelSpec) {
	if m.createdRuns >= manyModelRuns {
		return
	}
	for _, s := range specs {
		if !s.flow.known {
			m.registerModelVersion(s.flow.versions[0])
		}
	}
	c := &limpetv1.TriggerRuns{TenantId: testTenant}
	text := make([]string, len(specs))
	for i := range specs {
		c.Runs = append(c.Runs, specs[i].proto())
		text[i] = specs[i].text(m)
	}
	first := m.createdRuns + 1
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}}, func() modelAnswer { return m.startAll(specs) },
		"trigger r%d: %s", first, strings.Join(text, "; "))
}

// startAll starts all runs, or none if one is refused.
func (m *model) startAll(specs []modelSpec) modelAnswer {
	ids := make([]string, len(specs))
	var fresh []*modelRun
	for i := range specs {
		r, no := m.planRun(&specs[i])
		if no != fsm.CodeNone {
			return refusedAnswer(no)
		}
		ids[i] = r.id
		if !slices.Contains(m.runs, r) && !r.ended {
			fresh = append(fresh, r)
		}
	}
	if len(fresh) == 0 {
		return repeatedAnswer(ids...)
	}
	spawned := !slices.ContainsFunc(fresh, func(r *modelRun) bool { return r.parent == nil || !r.parent.isHeld() })
	if !m.hasRoomForLiveRuns(len(fresh)) || !spawned && !m.isWithinTenantLimits(len(fresh)) {
		return refusedAnswer(fsm.CodeExhausted)
	}
	for _, r := range fresh {
		m.addRun(r)
	}
	return acceptedAnswer(ids...)
}

// planRun returns the run for a trigger: a new run, or the run that the same trigger has created before.
func (m *model) planRun(s *modelSpec) (*modelRun, fsm.Code) {
	if r := m.run(s.id); r != nil {
		return r, fsm.CodeNone
	}
	switch {
	case s.flow.latest == nil:
		return nil, fsm.CodeNotFound
	case s.priority > 3:
		return nil, fsm.CodeInvalid
	}
	r := m.newRun(s.flow.latest, s.id)
	r.wishes, r.onLost = s.wishes, s.onLost
	if s.priority != 0 {
		r.priority = s.priority
	}
	if s.parent != nil {
		r.parent, r.childKey = s.parent, s.flow.id+"/"+s.key
		if had := s.parent.children[r.childKey]; had != nil {
			return had, fsm.CodeNone
		}
		if r.strategy() != definition.StrategyNone && s.desiredWorkerID == "" && s.parent.isHeld() {
			r.preferredWorker = s.parent.worker
		}
	}
	if s.desiredWorkerID == "" {
		return r, fsm.CodeNone
	}
	// A trigger can name a worker only for a sticky run, and the worker must have the actions of all tasks. A HARD run
	// can never use another worker, so its worker also needs all labels and slots.
	w := m.worker(s.desiredWorkerID)
	switch {
	case r.strategy() == definition.StrategyNone, w == nil, !w.hasAllActions(r), r.strategy() == definition.StrategyHard && !w.canRunAll(r):
		return nil, fsm.CodeInvalid
	}
	r.pin = &modelPin{w, state.PinDesired}
	return r, fsm.CodeNone
}

// newRun returns a new run. The caller must add it to the model.
func (m *model) newRun(v *modelVersion, id string) *modelRun {
	r := &modelRun{id: id, version: v, priority: max(1, v.priority)}
	for _, d := range v.tasks {
		r.tasks = append(r.tasks, &modelTask{run: r, def: d, children: map[string]*modelRun{}})
	}
	return r
}

func (m *model) addRun(r *modelRun) {
	m.createdRuns++
	r.age, r.name = m.createdRuns, fmt.Sprintf("r%d", m.createdRuns)
	m.names[r.name] = r.id
	m.runs = append(m.runs, r)
	if r.parent != nil {
		r.parent.children[r.childKey] = r
	}
	m.settleBlockedTasks(r)
}

// countLive counts the runs that have not ended.
func (m *model) countLive() int {
	n := 0
	for _, r := range m.runs {
		if !r.ended {
			n++
		}
	}
	return n
}

// hasRoomForLiveRuns reports whether the limit of the cluster has room for new live runs. more is their number.
func (m *model) hasRoomForLiveRuns(more int) bool {
	return m.countLive()+more <= m.settings.maxLiveRuns
}

// isWithinTenantLimits reports whether the limits of the tenant allow new live runs. more is their number, without
// children of running tasks. If there are other tenants, a tenant without a limit must leave as much room as it uses.
func (m *model) isWithinTenantLimits(more int) bool {
	return len(m.otherTenants) == 0 || m.countLive()+more <= m.settings.maxLiveRuns-m.countLive()
}

// copyTaskIDs copies the IDs of new task runs from the machine, which creates them.
func (m *model) copyTaskIDs() {
	for _, r := range m.runs {
		if r.tasks[0].id != "" {
			continue
		}
		got, ok := m.m.Peek().Run(state.RunID(r.id))
		if !ok {
			m.failWithScript("there is no run %s", r.name)
		}
		for i, id := range got.Tasks {
			r.tasks[i].id = string(id)
			m.names[r.tasks[i].name()] = string(id)
		}
	}
}

// drawRunOrTaskIDs draws IDs of runs and task runs for a command, such as a cancel. names contains their names for the
// script.
func (m *model) drawRunOrTaskIDs() (ids []string, names string) {
	for {
		r := pick(m, m.runs, "run")
		if r == nil || m.oneIn(20, "unknown") {
			ids, names = append(ids, m.nextID()), names+" (unknown)"
		} else if t := pick(m, r.tasks, "task run"); m.oneIn(2, "only a task run") {
			ids, names = append(ids, t.id), names+" "+t.name()
		} else {
			ids, names = append(ids, r.id), names+" "+r.name
		}
		if !m.oneIn(6, "more") {
			return ids, names
		}
	}
}

// findRunAndTasks returns a run, and its task runs that id selects. If id belongs to a run, these are all its task
// runs. Otherwise, it is the task run with this ID.
func (m *model) findRunAndTasks(id string) (*modelRun, []*modelTask) {
	for _, r := range m.runs {
		if r.id == id {
			return r, r.tasks
		}
		if t := find(r.tasks, func(t *modelTask) bool { return t.id == id }); t != nil {
			return r, []*modelTask{t}
		}
	}
	return nil, nil
}

func (m *model) cancelRandomRuns() {
	ids, names := m.drawRunOrTaskIDs()
	children := m.oneIn(3, "with children")
	c := &limpetv1.CancelTasks{TenantId: testTenant, Ids: ids, Children: children}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: c}}, func() modelAnswer {
		var all []*modelTask
		for _, id := range ids {
			r, tasks := m.findRunAndTasks(id)
			if r == nil {
				return refusedAnswer(fsm.CodeNotFound)
			}
			all = append(all, tasks...)
		}
		return m.applyCancel(all, cause.CancelRequested, children)
	}, "cancel%s children=%t", names, children)
}

// applyCancel ends task runs. If the command or the setting says so, it also ends their children, even for task runs
// that have already ended.
func (m *model) applyCancel(todo []*modelTask, why cause.End, children bool) modelAnswer {
	ids := []string{}
	for i := 0; i < len(todo); i++ {
		t := todo[i]
		for _, key := range sortedKeys(t.children) {
			if r := t.children[key]; (children || m.settings.cancelChildren) && slices.Contains(m.runs, r) {
				todo = append(todo, r.tasks...)
			}
		}
		if !t.status.Final() {
			m.endTaskRun(t, state.Cancelled, why)
			ids = append(ids, t.id)
		}
	}
	if len(ids) == 0 {
		return repeatedAnswer(ids...)
	}
	return acceptedAnswer(ids...)
}

func (m *model) replayRandomRuns() { m.replay(m.drawRunOrTaskIDs()) }

// replay replays runs and task runs. names contains their names for the script.
func (m *model) replay(ids []string, names string) {
	c := &limpetv1.ReplayTasks{TenantId: testTenant, Ids: ids}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: c}}, func() modelAnswer {
		var runs []*modelRun
		chosen := map[*modelRun][]*modelTask{}
		for i, id := range ids {
			r, tasks := m.findRunAndTasks(id)
			if slices.Contains(ids[:i], id) {
				continue
			}
			if r == nil {
				return refusedAnswer(fsm.CodeNotFound)
			}
			if chosen[r] == nil {
				runs = append(runs, r)
			}
			chosen[r] = append(chosen[r], tasks...)
		}
		if slices.ContainsFunc(runs, func(r *modelRun) bool { return r.lacksStateInReplay(chosen[r]) }) {
			return refusedAnswer(fsm.CodeConflict)
		}
		ended := len(slices.DeleteFunc(slices.Clone(runs), func(r *modelRun) bool { return !r.ended }))
		if ended > 0 && !m.isWithinTenantLimits(ended) {
			return refusedAnswer(fsm.CodeExhausted)
		}
		again := []string{}
		for _, r := range runs {
			again = append(again, m.replayRun(r, chosen[r])...)
		}
		return acceptedAnswer(again...)
	}, "replay%s", names)
}

// lacksStateInReplay reports whether a replay of the chosen task runs would keep a completed task run of a HARD run whose
// worker is lost.
func (r *modelRun) lacksStateInReplay(chosen []*modelTask) bool {
	if !r.isHard() || r.pin.worker.lease != state.LeaseLost || r.effectiveOnLost() == definition.OnLostRepin {
		return false
	}
	chosen = slices.Clone(chosen)
	for _, t := range r.tasks {
		switch {
		case slices.ContainsFunc(t.awaitedTasks(), func(p *modelTask) bool { return slices.Contains(chosen, p) }):
			chosen = append(chosen, t)
		case t.status == state.Completed && !t.def.onFailure && !slices.Contains(chosen, t):
			return true
		}
	}
	return false
}

// replayRun restarts task runs, all task runs that depend on them, and the on-failure task. The pin stays, unless its
// worker is lost.
func (m *model) replayRun(r *modelRun, chosen []*modelTask) []string {
	var ids []string
	all := len(chosen) >= len(r.tasks)
	for _, t := range r.tasks {
		named := slices.Contains(chosen, t) && !all
		depends := slices.ContainsFunc(t.awaitedTasks(), func(p *modelTask) bool { return slices.Contains(chosen, p) })
		if !slices.Contains(chosen, t) && !depends && !t.def.onFailure {
			continue
		}
		chosen = append(chosen, t)
		if !t.def.onFailure || named { // if only other tasks are replayed, the answer doesn't contain the on-failure task
			ids = append(ids, t.id)
		}
		if t.log != nil && t.status.Final() {
			t.log.replayed = true
			if t.status != state.Completed && !t.log.isOnEmptyBranch() {
				t.withdrawLastFailures(false)
			}
		}
		if t.isHeld() || t.status.Final() {
			t.attempt++ // reports about the old attempt must be refused
		}
		m.releaseSlotsOfTask(t)
		children := map[string]*modelRun{}
		if t.log != nil {
			children = t.children // a durable task continues with the child runs in its log
		}
		*t = modelTask{run: r, def: t.def, id: t.id, attempt: t.attempt, worker: t.worker, epoch: t.epoch, log: t.log, children: children}
	}
	for m.endOneIdleLease() { // ends the leases of unsubscribed workers that hold no task runs any more
	}
	if r.ended {
		r.ended, r.restarts = false, 0
	}
	r.started = slices.ContainsFunc(r.tasks, func(t *modelTask) bool { return t.status == state.Running || t.status == state.Evicted })
	if r.pin != nil && r.pin.worker.lease == state.LeaseLost {
		r.pin, r.pinCleared = nil, true
	}
	m.settleBlockedTasks(r)
	return ids
}
