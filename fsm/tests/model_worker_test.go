package fsm_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// registerRandomProcess registers a worker process on a random host. This is a new process with the local state of the
// host, a new process after the loss of this state, or the current process again.
func (m *model) registerRandomProcess() {
	p := pick(m, m.workerHosts, "place")
	switch m.draw(0, 3, "how") {
	case 0:
		p.generation++
		m.startProcess(p)
	case 1:
		if w := m.latestWorkerOn(p); w != nil {
			m.registerProcess(p, w.incarnation, w.generation)
		}
	default:
		m.startProcess(p)
	}
	if w := m.latestWorkerOn(p); w != nil && m.oneIn(2, "attach") {
		m.attach(w, "node-1", true)
	}
}

// latestWorkerOn returns the worker that was registered last on a host.
func (m *model) latestWorkerOn(p *modelWorkerHost) *modelWorker {
	var last *modelWorker
	for _, w := range m.workers {
		if w.processHost == p {
			last = w
		}
	}
	return last
}

// startProcess starts the next worker process on a host, and registers it.
func (m *model) startProcess(p *modelWorkerHost) {
	p.starts++
	incarnation := ""
	if p.identity != "" && !p.hidesIncarnation {
		incarnation = fmt.Sprintf("%s#%d", p.name, p.starts)
	}
	m.registerProcess(p, incarnation, p.generation)
}

func (m *model) registerProcess(p *modelWorkerHost, incarnation string, generation int) {
	n := &modelWorker{
		id: m.nextID(), processHost: p, incarnation: incarnation, generation: generation, labels: m.drawLabels(), actions: m.drawActions(),
		slots: modelSlots{int32(m.draw(1, 4, "slots")), int32(m.draw(0, 2, "gpu slots"))},
		lease: state.LeaseSuspect, cause: cause.Registered, since: m.now, epoch: 1,
	}
	p.registrationCount++
	n.name = fmt.Sprintf("%s%d", p.name, p.registrationCount)
	c := &limpetv1.RegisterWorker{
		TenantId: testTenant, WorkerId: n.id, Name: n.name, Actions: n.actions, Slots: n.slots.request(),
		Identity: p.identity, Incarnation: incarnation, Generation: fmt.Sprint(generation),
	}
	for _, key := range sortedKeys(n.labels) {
		c.Labels = append(c.Labels, n.labels[key].proto(key))
	}
	if p.usesRubySDK {
		c.Sdk = "RUBY"
	}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: c}}, func() modelAnswer { return m.applyRegistration(n) },
		"register %s identity=%q process=%q state=%d slots=%v labels=%v ruby=%t %s",
		n.name, p.identity, incarnation, generation, n.slots, n.labels, p.usesRubySDK, m.missingActions(n.actions))
}

// drawActions returns the actions that a worker registers: the actions of all workflows, or only some of them.
func (m *model) drawActions() []string {
	var out []string
	for _, f := range m.flows {
		if !m.oneIn(6, "without a workflow") {
			out = append(out, f.actions()...)
		}
	}
	if len(out) > 0 && m.oneIn(4, "without an action") {
		i := m.draw(0, len(out)-1, "action")
		out = slices.Delete(out, i, i+1)
	}
	slices.Sort(out)
	return out
}

// applyRegistration applies a registration. A process with the identity of a worker becomes that worker, unless another
// process may still be using it. If the local state of the host is lost, the process becomes a new worker.
func (m *model) applyRegistration(n *modelWorker) modelAnswer {
	w := find(m.workers, func(w *modelWorker) bool {
		return n.processHost.identity != "" && w.processHost == n.processHost && w.cause != cause.StateGone
	})
	same := w != nil && n.incarnation != "" && w.incarnation == n.incarnation
	vacant := w != nil && (w.lease == state.LeaseLost || w.lease == state.LeaseSuspect && w.session == "")
	switch {
	case w != nil && !same && !vacant:
		return refusedAnswer(fsm.CodeBusy)
	case w != nil && w.generation == n.generation:
		m.reuseWorker(w, n, same)
		return acceptedAnswer(w.id)
	case w != nil && w.lease != state.LeaseLost:
		m.loseLease(w, cause.StateGone)
	case w != nil:
		w.cause = cause.StateGone
	}
	m.workers = append(m.workers, n)
	m.names[n.name] = n.id
	return acceptedAnswer(n.id)
}

func (m *model) reuseWorker(w, n *modelWorker, same bool) {
	if w.drained || w.cause == cause.Unsubscribed || !same {
		m.endProcessMode(w)
	}
	used := w.slots
	for i, free := range m.freeSlots(w) {
		used[i] -= free
	}
	w.incarnation, w.actions, w.labels, w.slots = n.incarnation, n.actions, n.labels, n.slots
	if !same {
		w.lease, w.cause, w.since, w.session, w.node = state.LeaseSuspect, cause.Registered, m.now, "", ""
		w.epoch++
		return
	}
	for i := range w.slots { // the task runs of the worker keep their slots
		if w.slots[i] > 0 {
			w.slots[i] = max(w.slots[i], used[i])
		}
	}
}

// isProcess reports whether a caller is the current process of the worker.
func (w *modelWorker) isProcess(incarnation string) bool {
	return w != nil && !w.removed && w.incarnation == incarnation
}

// callerRefusal returns the code with which the machine must refuse a call for the worker, or CodeNone if it must
// accept the call. incarnation identifies the process that makes the call.
func (w *modelWorker) callerRefusal(incarnation string) fsm.Code {
	switch {
	case w.cause == cause.StateGone, incarnation != "" && !w.isProcess(incarnation):
		return fsm.CodeFenced
	case !w.isProcess(incarnation):
		return fsm.CodeDenied
	}
	return fsm.CodeNone
}

// drawCaller draws the incarnation for a call, which identifies the process that makes the call. Usually, this is the
// worker's current process. says describes the caller in the script.
func (m *model) drawCaller(w *modelWorker) (incarnation, says string) {
	if w != nil {
		incarnation = w.incarnation
	}
	if m.oneIn(10, "another process") {
		incarnation = rapid.SampledFrom([]string{"", "A#1", "nobody"}).Draw(m.rt, "process")
		return incarnation, fmt.Sprintf(" by process %q", incarnation)
	}
	return incarnation, ""
}

func (m *model) attachRandomWorker() {
	m.attach(pick(m, m.workers, "worker"), fmt.Sprintf("node-%d", m.draw(1, 2, "node")), false)
}

// attach opens the stream of a worker.
func (m *model) attach(w *modelWorker, node string, own bool) {
	if w == nil {
		return
	}
	incarnation, says := w.incarnation, ""
	if !own {
		incarnation, says = m.drawCaller(w)
	}
	m.createdIDs++
	session := fmt.Sprintf("%s/%d", node, m.createdIDs)
	c := &limpetv1.AttachSession{WorkerId: w.id, Node: node, Session: session, Incarnation: incarnation}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: c}}, func() modelAnswer {
		if no := w.callerRefusal(incarnation); no != fsm.CodeNone {
			return refusedAnswer(no)
		}
		if incarnation == "" && w.processHost.identity != "" && w.lease == state.LeaseLive {
			return refusedAnswer(fsm.CodeBusy) // without an incarnation, the machine can't tell which process with this identity has called
		}
		if w.cause == cause.Unsubscribed && w.hasProcessMode {
			m.endProcessMode(w) // the worker has come back after it unsubscribed
		}
		if w.lease == state.LeaseLost {
			w.epoch++
		}
		w.lease, w.cause, w.since, w.session, w.node = state.LeaseLive, cause.LeaseNone, m.now, session, node
		return acceptedAnswer(w.id)
	}, "attach %s at %s%s", w.name, node, says)
}

func (m *model) markLeaseSuspect(w *modelWorker, why cause.Lease) {
	w.lease, w.cause, w.since = state.LeaseSuspect, why, m.now
}

func (m *model) detachRandomWorker() {
	w := pick(m, m.workers, "worker")
	if w == nil {
		return
	}
	session, says := w.session, ""
	if m.oneIn(6, "an older stream") {
		session, says = "older", " (an older stream)"
	}
	c := &limpetv1.DetachSession{WorkerId: w.id, Session: session, Reason: "stream broke"}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: c}}, func() modelAnswer {
		if w.lease != state.LeaseLive || w.session != session {
			return repeatedAnswer()
		}
		m.markLeaseSuspect(w, cause.StreamEnded)
		return acceptedAnswer(w.id)
	}, "detach %s%s", w.name, says)
}

// reportFailedNode reports to the machine that a node has failed. The node may have restarted and opened some sessions
// since.
func (m *model) reportFailedNode() {
	node, keep := fmt.Sprintf("node-%d", m.draw(1, 2, "node")), ""
	if w := pick(m, m.workers, "worker"); w != nil && m.oneIn(3, "keeps one") {
		keep = w.session
	}
	c := &limpetv1.SuspectSessions{Node: node, KeepPrefix: keep, Reason: "gone"}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{SuspectSessions: c}}, func() modelAnswer {
		ids := []string{}
		for _, w := range m.workers {
			if w.lease == state.LeaseLive && w.node == node && (keep == "" || !strings.HasPrefix(w.session, keep)) {
				m.markLeaseSuspect(w, cause.NodeGone)
				ids = append(ids, w.id)
			}
		}
		return acceptedAnswer(ids...)
	}, "%s is gone, but for %q", node, keep)
}

// loseRandomLease ends a lease, which may have changed in the meantime.
func (m *model) loseRandomLease() { m.loseLeaseOf(pick(m, m.workers, "worker")) }

func (m *model) loseLeaseOf(w *modelWorker) {
	if w == nil {
		return
	}
	epoch, says := w.epoch, ""
	if m.oneIn(8, "an older lease") {
		epoch, says = epoch-1, " (an older lease)"
	}
	c := &limpetv1.LoseLease{WorkerId: w.id, Epoch: epoch, Session: w.session, Reason: "silence", Cause: limpetv1.LeaseCause_LEASE_CAUSE_SILENT}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: c}}, func() modelAnswer {
		if w.lease == state.LeaseLost || epoch != w.epoch {
			return refusedAnswer(fsm.CodeStale)
		}
		why := cause.Silent
		if w.cause == cause.Unsubscribed {
			why = cause.Unsubscribed
		}
		m.loseLease(w, why)
		return acceptedAnswer(w.id)
	}, "lose %s%s", w.name, says)
}

// reportRandomExit reports the exit of a process, sometimes of an earlier one.
func (m *model) reportRandomExit() {
	w := pick(m, m.workers, "worker")
	if w == nil {
		return
	}
	incarnation, says := m.drawCaller(w)
	c := &limpetv1.ReportExit{TenantId: testTenant, WorkerId: w.id, Incarnation: incarnation, Reason: "killed"}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_ReportExit{ReportExit: c}}, func() modelAnswer {
		if w.lease == state.LeaseLost || incarnation == "" || !w.isProcess(incarnation) {
			return repeatedAnswer(w.id)
		}
		ids := []string{w.id}
		for _, t := range m.heldInOrder(w) {
			ids = append(ids, t.id)
		}
		m.loseLease(w, cause.ProcessExited)
		return acceptedAnswer(ids...)
	}, "exit %s%s", w.name, says)
}

func (m *model) heldInOrder(w *modelWorker) []*modelTask {
	held := m.heldBy(w)
	slices.SortFunc(held, func(a, b *modelTask) int { return cmp.Compare(a.id, b.id) })
	return held
}

// loseLease ends a lease. The task runs of the worker return to the queue. Its pins stay until a rule changes them. A
// worker that often loses its lease unexpectedly is avoided by the scheduler for a while.
func (m *model) loseLease(w *modelWorker, why cause.Lease) {
	w.lease, w.cause, w.since = state.LeaseLost, why, m.now
	if w.mode() != state.ModeDraining {
		if m.now.Sub(w.lostAt) > 10*time.Minute {
			w.losses = 0
		}
		w.losses++
		w.lostAt = m.now
		if w.losses >= 3 {
			w.quietUntil = m.now.Add(min(2*time.Minute, 5*time.Second<<(w.losses-3)))
		}
	}
	for _, t := range m.heldInOrder(w) {
		m.requeue(t)
	}
}

// changeRandomLabels changes some labels of a worker. Its other labels stay.
func (m *model) changeRandomLabels() {
	w := pick(m, m.workers, "worker")
	if w == nil {
		return
	}
	labels := m.drawLabels()
	incarnation, says := m.drawCaller(w)
	c := &limpetv1.PutWorkerLabels{TenantId: testTenant, WorkerId: w.id, Incarnation: incarnation}
	for _, key := range sortedKeys(labels) {
		c.Labels = append(c.Labels, labels[key].proto(key))
	}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: c}}, func() modelAnswer {
		if no := w.callerRefusal(incarnation); no != fsm.CodeNone {
			return refusedAnswer(no)
		}
		maps.Copy(w.labels, labels)
		return acceptedAnswer(w.id)
	}, "labels %s %v%s", w.name, labels, says)
}
