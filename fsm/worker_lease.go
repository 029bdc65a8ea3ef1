package fsm

import (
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

// A lease ([state.Lease]) allows a worker to hold task runs. The state machine never sees a heartbeat, because
// heartbeats would fill the log. The leader watches them (package cluster/lease), and the log contains only its
// conclusions.
//
//	              attachSession          detachSession, suspectSessions, removeWorker
//	Suspect ----------------------> Live --------------------------------------------> Suspect
//	(registered)                    ^  ^                                                |   |
//	                                |  +----------------- attachSession ----------------+   |
//	                                |                                                       |
//	                                +--- attachSession, epoch + 1 --- Lost <--- endLease ---+
//	                                                                          (also from Live)
//
// Two more changes lead to Suspect: a new process with the worker's identity, in any state and with epoch + 1
// (replaceProcess), and the restore of a backup (after_restore.go).
//
//	state     task runs of the worker                 new task runs         effect on its pins
//	Live      stay                                    if its mode allows    none
//	Suspect   stay                                    no                    none
//	Lost      are queued again, and use up no retry   no                    SOFT pins move; on_lost decides on HARD pins
//
// The suspect state lets a worker change its node, or survive a short outage, without losing work or its pins. The mode
// of a worker (active, paused or draining) is independent of its lease. But a worker that unsubscribes (removeWorker)
// is both suspect and draining.
//
// A lease ends if the leader finds the worker silent or dead (loseLease), if its agent or companion reports the exit of
// the process (reportExit), if its drain is complete or has reached its deadline (worker_drain.go), if a process with its identity
// has lost the local state (supersedeWorker), or if its tenant is deleted.
//
// # Invariants
//
//   - A worker with a lost lease holds no task run.
//   - The epoch increases when a lost worker returns, and when a new process replaces the old one. An assignment names
//     the epoch, so a decision about the earlier process is refused. Late reports are refused by their attempt number.
//   - detachSession and loseLease name the session that they are about. So they can't end the lease of a worker that has
//     opened a new stream in the meantime.
//   - A drain ends in the command that completes it. So attachSession, removeWorker, setWorkerMode and replaceProcess
//     call endLeaseIfDrained, and so does transition.go when a task run or a pin leaves the worker.

func (m *Machine) registerWorker(c *limpetv1.RegisterWorker) (Result, *Refusal) {
	s, id := m.st, state.WorkerID(c.GetWorkerId())
	if !ids.Valid(string(id)) {
		return Result{}, refuse(CodeInvalid, "worker_id", string(id), cause.MustBeUUID)
	}
	if _, ok := s.LiveTenant(state.TenantID(c.GetTenantId())); !ok {
		return Result{}, refuse(CodeNotFound, "tenant_id", c.GetTenantId(), cause.TenantUnknown)
	}
	if _, ok := s.Worker(id); ok {
		return Result{IDs: []string{string(id)}, Ignored: true}, nil
	}
	if refusal := checkKeyLabels(s.View, c.GetLabels()); refusal != nil {
		return Result{}, refusal
	}
	slots := definition.SlotsFrom(c.GetSlots())
	used := slices.Clone(slots)
	for i := range slots {
		if slots[i].Units < 0 {
			return Result{}, refuse(CodeInvalid, "slot_config."+slots[i].Type, itoa(slots[i].Units), cause.MustNotBeNegative)
		}
		used[i].Units = 0
	}
	w := &state.Worker{
		ID: id, Tenant: state.TenantID(c.GetTenantId()), Name: c.GetName(), Actions: c.GetActions(),
		Slots: slots, Used: used, Labels: label.All(c.GetLabels()), Lease: state.Lease{Epoch: 1},
		SDK: c.GetSdk(), SDKVersion: c.GetSdkVersion(), LanguageVersion: c.GetLanguageVersion(), OS: c.GetOs(),
		RegisteredAt: s.Now(), RegisteredWall: s.Wall(),
		Identity: c.GetIdentity(), Incarnation: c.GetIncarnation(), Generation: c.GetGeneration(),
		Token: c.GetToken(), Member: c.GetMember(), Classes: workerClassesFrom(s.View, c),
		HasCompanion: c.GetCompanion() && s.Has(feature.Companions),
	}
	if s.Has(feature.Folders) {
		w.Disk = c.GetDisk()
	}
	m.setLeaseState(&w.Lease, state.LeaseSuspect, m.newLeaseEndReason(cause.Registered))
	// A process with another generation replaces no worker: it becomes a new one, and the state keeps the old one too.
	replaced, ok := s.WorkerWithIdentity(w.Tenant, w.Identity)
	if !ok || replaced.Generation != w.Generation {
		replaced = nil
	}
	if refusal := checkRoomForWorker(s.View, w, replaced); refusal != nil {
		return Result{}, refusal
	}
	if res, refusal, done := m.reuseWorker(w); done {
		return res, refusal
	}
	m.storeWorker(w)
	return Result{IDs: []string{string(id)}}, nil
}

func (m *Machine) attachSession(c *limpetv1.AttachSession) (Result, *Refusal) {
	s := m.st
	w, ok := s.Worker(state.WorkerID(c.GetWorkerId()))
	if !ok {
		return Result{}, refuseUnknownWorker("worker_id", c.GetWorkerId())
	}
	if c.GetSteps() {
		return m.openStepStream(w, c)
	}
	if refusal := CheckStream(w, newCaller(c)); refusal != nil {
		return Result{}, refusal
	}
	next := *w
	// The worker had unsubscribed, which drains it, and has now returned. So the drain ends.
	if next.HasUnsubscribed() && next.OwnMode {
		next.EndOwnMode()
	}
	if next.Lease.State == state.LeaseLost {
		next.Lease.Epoch++
	}
	next.Lease.Node, next.Lease.Session = state.NodeID(c.GetNode()), state.SessionID(c.GetSession())
	m.setLeaseState(&next.Lease, state.LeaseLive, leaseEndReason{})
	m.storeWorker(&next)
	if w.Lease.State != state.LeaseLive {
		m.addLeaseNews(LeaseLive, &next)
	}
	// The last task of a draining worker may have ended while the lease was lost. Then the drain is complete, and the
	// new lease ends at once.
	m.endLeaseIfDrained(w.ID)
	return Result{IDs: []string{string(w.ID)}}, nil
}

func (m *Machine) detachSession(c *limpetv1.DetachSession) (Result, *Refusal) {
	w, ok := m.st.Worker(state.WorkerID(c.GetWorkerId()))
	if ok && c.GetSteps() {
		return m.detachStepStream(w, state.SessionID(c.GetSession())), nil
	}
	if !ok || string(w.Lease.Session) != c.GetSession() || w.Lease.State != state.LeaseLive {
		return Result{Ignored: true}, nil
	}
	m.markLeaseSuspect(w, m.reportedLeaseEndReason(cause.StreamEnded, c.GetReason(), c.GetWhy()))
	return Result{IDs: []string{string(w.ID)}}, nil
}

func (m *Machine) suspectSessions(c *limpetv1.SuspectSessions) (Result, *Refusal) {
	m.closeStepStreamsAt(state.NodeID(c.GetNode()), c.GetKeepPrefix())
	var found []*state.Worker
	for w := range m.st.Workers() {
		isKept := c.GetKeepPrefix() != "" && strings.HasPrefix(string(w.Lease.Session), c.GetKeepPrefix())
		if w.Lease.State == state.LeaseLive && string(w.Lease.Node) == c.GetNode() && !isKept {
			found = append(found, w)
		}
	}
	ids := make([]string, 0, len(found))
	for _, w := range found {
		m.markLeaseSuspect(w, m.reportedLeaseEndReason(cause.NodeGone, c.GetReason(), c.GetWhy()))
		ids = append(ids, string(w.ID))
	}
	return Result{IDs: ids}, nil
}

// markLeaseSuspect marks a lease as suspect. The worker keeps its task runs, and has some time to open a new stream.
func (m *Machine) markLeaseSuspect(w *state.Worker, why leaseEndReason) {
	next := *w
	m.setLeaseState(&next.Lease, state.LeaseSuspect, why)
	m.storeWorker(&next)
	m.addLeaseNews(LeaseSuspect, &next)
}

func (m *Machine) loseLease(c *limpetv1.LoseLease) (Result, *Refusal) {
	w, ok := m.st.Worker(state.WorkerID(c.GetWorkerId()))
	if !ok {
		return Result{}, refuseUnknownWorker("worker_id", c.GetWorkerId())
	}
	if w.Lease.State == state.LeaseLost || w.Lease.Epoch != c.GetEpoch() || string(w.Lease.Session) != c.GetSession() {
		return Result{}, refuse(CodeStale, "epoch", itoa(c.GetEpoch()), cause.LeaseChanged)
	}
	why := m.reportedLeaseEndReason(cause.Lease(c.GetCause()), c.GetReason(), c.GetWhy())
	if w.HasUnsubscribed() {
		why.cause = cause.Unsubscribed
	}
	m.endLease(w, why)
	m.backdateDiskLoss(w, time.Duration(c.GetSilentMs())*time.Millisecond)
	return Result{IDs: []string{string(w.ID)}}, nil
}

// endLease ends the lease of a worker, and queues its task runs again.
func (m *Machine) endLease(w *state.Worker, why leaseEndReason) {
	s := m.st
	next := *w
	why.text = truncate(why.text, maxTextBytes)
	m.setLeaseState(&next.Lease, state.LeaseLost, why)
	if next.Mode != state.ModeDraining {
		countLeaseLoss(&next, s.Now())
	}
	m.storeWorker(&next)
	m.addLeaseNews(LeaseLost, &next)
	held := slices.Collect(s.Assignments(w.ID))
	name := truncate(w.Name, maxQuotedValue)
	lost := m.newEndReasonWithDetail(cause.LeaseLost, leaseReason(s.View, &next), name, string(w.ID))
	for _, t := range held {
		// Read the task run again: if an earlier one had borrowed its slots, it has returned them.
		m.requeue(s.MustTaskRun(t.ID), lost)
	}
	m.markTasksOfLostWorker(w.ID)
}

// setLeaseState changes the state of a lease that the caller owns, together with its time and its reason.
func (m *Machine) setLeaseState(l *state.Lease, to state.LeaseState, why leaseEndReason) {
	l.State, l.Since, l.SinceWall = to, m.st.Now(), m.st.Wall()
	l.IsRestored = l.IsRestored && to != state.LeaseLive
	why.storeIn(l)
}

// storeWorker stores a worker, and wakes its session.
func (m *Machine) storeWorker(w *state.Worker) {
	m.noteChangeOfWorker(w)
	old, _ := m.st.Worker(w.ID)
	if old != nil && old.Lease.State != state.LeaseLost && w.Lease.State == state.LeaseLost {
		m.rememberKeeps(old)
	}
	m.st.SetWorker(w)
	m.updateDisksOfWorker(old, w)
	m.addEffect(WorkerChanged, string(w.ID))
}

const (
	// A worker that loses its lease repeatedly gets a quiet period: it receives tasks only if no other worker can run
	// them. The period starts with the third loss (lossesBeforeQuietPeriod), if at most maxLossInterval has passed
	// since each previous loss. It lasts firstQuietPeriod, and twice as long after each further loss, up to
	// maxQuietPeriod.
	lossesBeforeQuietPeriod = 3
	maxLossInterval         = 10 * time.Minute
	firstQuietPeriod        = 5 * time.Second
	maxQuietPeriod          = 2 * time.Minute
)

// countLeaseLoss counts an unexpected loss of the lease. If the worker loses its lease too often, a quiet period
// begins, during which the scheduler avoids the worker.
func countLeaseLoss(w *state.Worker, now state.Instant) {
	if now.Sub(w.LastLeaseLoss) > maxLossInterval {
		w.LeaseLosses = 0
	}
	w.LeaseLosses++
	w.LastLeaseLoss = now
	if over := w.LeaseLosses - lossesBeforeQuietPeriod; over >= 0 {
		w.QuietUntil = now.Add(min(maxQuietPeriod, firstQuietPeriod<<min(over, 10)))
	}
}

// markTasksOfLostWorker is called when a worker was lost, or when its process or its labels have changed. It marks the
// task runs that wait for this worker and whose on_lost policy is not to wait; see markForOnLostPolicy.
func (m *Machine) markTasksOfLostWorker(id state.WorkerID) {
	for t := range m.st.AffectedByLoss(id) {
		m.markForOnLostPolicy(t)
	}
	m.wakeParentsOfWaitingRuns(id)
}

func (m *Machine) removeWorker(c *limpetv1.RemoveWorker) (Result, *Refusal) {
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	if refusal := CheckProcess(w, newCaller(c)); refusal != nil {
		return Result{}, refusal
	}
	if w.Lease.State == state.LeaseLost {
		return Result{IDs: []string{string(w.ID)}, Ignored: true}, nil
	}
	// Some SDKs finish their tasks and report the results after they have unsubscribed. So the lease ends after the
	// last task, or when no more heartbeats arrive.
	next := *w
	next.OwnMode = w.OwnMode || w.Mode != state.ModeDraining
	next.Paused = isPausedByOperator(w)
	next.Mode = state.ModeDraining
	m.markLeaseSuspect(&next, m.newLeaseEndReason(cause.Unsubscribed))
	m.endLeaseIfDrained(w.ID)
	return Result{IDs: []string{string(w.ID)}}, nil
}

func (m *Machine) putWorkerLabels(c *limpetv1.PutWorkerLabels) (Result, *Refusal) {
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	if refusal := CheckProcess(w, newCaller(c)); refusal != nil {
		return Result{}, refusal
	}
	count := sizeLimit{"labels.length", len(c.GetLabels()), maxLabels}
	if refusal := checkSizeLimits(cause.LabelsTooMany, count); refusal != nil {
		return Result{}, refusal
	}
	if refusal := checkKeyLabels(m.st.View, c.GetLabels()); refusal != nil {
		return Result{}, refusal
	}
	next := w.WithLabels(label.All(c.GetLabels()))
	if refusal := checkRoomForWorker(m.st.View, next, w); refusal != nil {
		return Result{}, refusal
	}
	m.storeWorker(next)
	m.markTasksOfLostWorker(w.ID)
	return Result{IDs: []string{string(w.ID)}}, nil
}

func (m *Machine) findWorker(tenant, id string) (*state.Worker, *Refusal) {
	w, ok := m.st.Worker(state.WorkerID(id))
	if !ok || string(w.Tenant) != tenant {
		return nil, refuseUnknownWorker("worker_id", id)
	}
	return w, nil
}

func refuseUnknownWorker(field, id string) *Refusal {
	return refuse(CodeNotFound, field, id, cause.WorkerUnknown)
}

// isWorkerLost reports whether a worker has lost its lease, or was deleted after that.
func isWorkerLost(s state.View, id state.WorkerID) bool {
	w, known := s.Worker(id)
	return !known || w.Lease.State == state.LeaseLost
}

// reuseWorker handles the registration of a process whose identity may belong to an existing worker. If done is true,
// the process continues as this worker, or its registration is refused. If done is false, the process becomes a new
// worker, which the caller must create.
func (m *Machine) reuseWorker(registered *state.Worker) (res Result, refusal *Refusal, done bool) {
	s := m.st
	w, ok := s.WorkerWithIdentity(registered.Tenant, registered.Identity)
	if !ok {
		return Result{}, nil, false
	}
	sameProcess := registered.Incarnation != "" && w.Incarnation == registered.Incarnation
	isLeasedToOtherToken := w.Lease.State != state.LeaseLost && w.Token != registered.Token
	if !sameProcess && (!w.CanBeReplaced() || isLeasedToOtherToken) {
		holder := []string{truncate(w.Name, maxQuotedValue), string(w.ID), w.Lease.State.String()}
		field := "labels." + limpetv1.LabelIdentity
		return Result{}, refuse(CodeBusy, field, registered.Identity, cause.IdentityTaken, holder...), true
	}
	if w.Generation != registered.Generation {
		m.supersedeWorker(w, registered.Generation)
		return Result{}, nil, false
	}
	m.replaceProcess(w, registered, sameProcess)
	return Result{IDs: []string{string(w.ID)}}, nil, true
}

// replaceProcess makes a process that has just registered the current process of the existing worker w. sameProcess is
// true if it is the same process as before, which registers again.
func (m *Machine) replaceProcess(w, registered *state.Worker, sameProcess bool) {
	s := m.st
	next := *registered
	next.ID, next.Lease, next.Mode = w.ID, w.Lease, w.Mode
	next.RegisteredAt, next.RegisteredWall, next.LastAssigned = w.RegisteredAt, w.RegisteredWall, w.LastAssigned
	next.LeaseLosses, next.LastLeaseLoss, next.QuietUntil = w.LeaseLosses, w.LastLeaseLoss, w.QuietUntil
	next.DrainBy, next.Drained, next.OwnMode, next.Paused = w.DrainBy, w.Drained, w.OwnMode, w.Paused
	next.DrainSince, next.KeepsKeys, next.HandOverAt = w.DrainSince, w.KeepsKeys, w.HandOverAt
	next.DrainKeys, next.Process = w.DrainKeys, w.Process
	if sameProcess {
		next.LoadFailures = w.LoadFailures
	}
	// The registration ends a drain that was completed or during which the worker unsubscribed. It also ends a mode that
	// the previous process has set.
	hasUnsubscribedInDrain := w.HasUnsubscribed() && w.Mode == state.ModeDraining
	isModeOfOldProcess := w.OwnMode && !sameProcess
	if w.Drained || hasUnsubscribedInDrain || isModeOfOldProcess {
		next.EndOwnMode()
	}
	// Count the used slots again, because the process may have other slot types than before.
	for t := range s.Assignments(w.ID) {
		if t.TakesSlots() {
			next.CountSlots(s.Task(t).Slots, 1)
		}
	}
	for i := range next.Slots {
		next.Slots[i].Units = max(next.Slots[i].Units, next.Used[i].Units)
	}
	if !sameProcess {
		// The previous process has no task runs left, because its lease is lost or it never opened a stream. The new
		// epoch makes the machine refuse assignments that were meant for the previous process.
		next.Lease.Epoch++
		if s.Has(feature.StickyKeys) {
			next.Process++
		}
		next.Lease.Node, next.Lease.Session = "", ""
		m.setLeaseState(&next.Lease, state.LeaseSuspect, m.newRegisteredAgainReason())
	}
	m.storeWorker(&next)
	// The new process may lack an action that pinned runs need.
	m.markTasksOfLostWorker(next.ID)
	m.endLeaseIfDrained(next.ID)
}

// supersedeWorker ends the lease of a worker, because a process has registered with the same identity but another
// generation. The new generation means that the local state of the worker is lost. So the process becomes a new worker.
func (m *Machine) supersedeWorker(w *state.Worker, generation string) {
	why := m.newLeaseEndReason(cause.StateGone, w.Generation, generation)
	if w.Lease.State != state.LeaseLost {
		m.endLease(w, why)
		return
	}
	next := *w
	why.storeIn(&next.Lease)
	m.storeWorker(&next)
	m.markTasksOfLostWorker(next.ID)
}

// CheckProcess returns a refusal if a call doesn't come from the current process of the worker.
func CheckProcess(w *state.Worker, c state.Caller) *Refusal {
	switch {
	case w.IsSuperseded():
		why := cause.Because(cause.WorkerSuperseded).From(storedLeaseReason(&w.Lease))
		return refuseWithReason(CodeFenced, "worker_id", string(w.ID), why)
	case c.Incarnation != "" && c.Incarnation != w.Incarnation:
		return refuse(CodeFenced, "worker_id", string(w.ID), cause.ProcessReplaced)
	case !w.IsSameProcess(c):
		return refuse(CodeDenied, "worker_id", string(w.ID), cause.NotTheWorker)
	}
	return nil
}

// checkHolder returns a refusal unless the caller is the worker that holds a task run, or that held it last.
func (m *Machine) checkHolder(t *state.TaskRun, c state.Caller) *Refusal {
	if w, ok := m.st.Worker(t.Worker); ok && w.IsSameProcess(c) {
		return nil
	}
	return refuse(CodeDenied, "task_run_external_id", string(t.ID), cause.NotTheHolder)
}

// CheckStream returns a refusal if the caller can't open a stream for the worker now.
func CheckStream(w *state.Worker, c state.Caller) *Refusal {
	switch refusal := CheckProcess(w, c); {
	case refusal != nil:
		return refusal
	case c.Incarnation == "" && w.Identity != "" && w.Lease.State == state.LeaseLive:
		return refuse(CodeBusy, "worker_id", string(w.ID), cause.AnotherStreamOpen)
	}
	return nil
}

// reportExit ends the lease of a worker whose process has exited. The agent or the companion of the process sends
// this command.
func (m *Machine) reportExit(c *limpetv1.ReportExit) (Result, *Refusal) {
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	isCurrentProcess := w.IsSameProcess(state.Caller{Incarnation: c.GetIncarnation()})
	if w.Lease.State == state.LeaseLost || c.GetIncarnation() == "" || !isCurrentProcess {
		return Result{IDs: []string{string(w.ID)}, Ignored: true}, nil
	}
	ids := []string{string(w.ID)}
	for t := range m.st.Assignments(w.ID) {
		ids = append(ids, string(t.ID))
	}
	why := leaseEndReason{cause: cause.ProcessExited, text: c.GetReason()}
	if why.text == "" {
		why = m.newLeaseEndReason(cause.ProcessExited)
	}
	m.endLease(w, why)
	return Result{IDs: ids}, nil
}

// newCaller returns the process that sent a command, identified by its token and its incarnation.
func newCaller(c interface {
	GetToken() string
	GetIncarnation() string
},
) state.Caller {
	return state.Caller{Token: c.GetToken(), Incarnation: c.GetIncarnation()}
}
