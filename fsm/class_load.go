package fsm

import (
	"hash/fnv"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file records how loads end. scheduler/preferred_workers.go uses the records to choose workers. Workers don't report a load
// itself, so the end of a cold key's call has to show it:
//
//	the attempt                   the key                                   the worker
//	completes                     forgets its failure on this worker        forgets its failures
//	fails in its method           -                                         forgets its failures
//	fails in its load             leaves, and prefers other workers         counts the key
//	is refused by its load        leaves, and prefers other workers         -
//	times out                     keeps its room for a repeated call        counts the key
//
// A refusal is an error that allows no retry, such as an AppError. A timeout may also come from a slow method, but then all workers
// count alike.
//
// A worker that has counted three keys is avoided for that class. After each pause it gets one key, whose assignment begins the next
// pause. So a worker that is still broken costs one attempt for each pause, however many keys wait.

// These constants are part of the log's meaning.
const (
	// failedLoadAge is how long a key remembers its failures.
	failedLoadAge = 10 * time.Minute
	// maxFailedWorkers limits the failed workers of one key. From maxKeyNeeds records on, the failures of further keys aren't recorded.
	maxFailedWorkers = 8
	maxKeyNeeds      = 100_000
	// A worker is avoided for as long as its loads have been failing, within these bounds.
	minAvoidance, maxAvoidance = 30 * time.Second, 2 * time.Minute
	// maxLateLoad is how long the libraries continue a load after its call has timed out.
	maxLateLoad = 10 * time.Minute
)

// bindingOfCall returns the binding that the attempt t runs with, or nil if t is no call or has an old fence.
func bindingOfCall(s state.View, t *state.TaskRun) *state.Binding {
	if t.Fence == 0 || !s.IsCall(t) {
		return nil
	}
	if b, isBound := s.Binding(s.MustRun(t.Run).Sticky.ID); isBound && b.Fence == t.Fence {
		return b
	}
	return nil
}

// noteFailedCall is called before the attempt t fails because of its worker's report.
func (m *Machine) noteFailedCall(t *state.TaskRun, report *limpetv1.ReportFailed) {
	b := bindingOfCall(m.st.View, t)
	switch times := report.GetTimes(); {
	case b == nil || !m.st.Has(feature.FailedLoads):
	case times.GetMethodUs() != 0:
		m.noteCompletedLoad(t)
	case times.GetLoadUs() != 0:
		if b.IsLoaded { // a reload has failed, and the next one that completes must end the worker's failures
			b = new(*b)
			b.IsLoaded = false
			m.st.SetBinding(b)
		}
		if !report.GetNoRetry() {
			m.countFailedLoad(b)
		}
		m.moveAfterFailedLoad(t, b)
	}
}

// noteTimedOutCall is called before the attempt t fails by its timeout. Its load may still be running. If the key could be evicted now,
// two such keys would interrupt each other's loads for ever.
func (m *Machine) noteTimedOutCall(t *state.TaskRun) {
	s := m.st
	b := bindingOfCall(s.View, t)
	if b == nil || b.IsLoaded || b.Warm || !s.Has(feature.SlowLoads) || unfinishedChild(s.View, t) != nil {
		return
	}
	m.countFailedLoad(b)
	if b.LateLoadSince != 0 && !mayBeLoading(s.View, b) {
		m.moveAfterFailedLoad(t, b)
		return
	}
	late := *b
	if late.LateLoadSince == 0 {
		late.LateLoadSince = s.Now()
	}
	late.AwaitsCallUntil = endOfProtection(s.View, b)
	s.SetBinding(&late)
	m.noteKey(b.ID)
}

// mayBeLoading reports whether a load of the key may have outlasted its call, and no later call has found the instance yet.
func mayBeLoading(s state.View, b *state.Binding) bool {
	return b.LateLoadSince != 0 && s.Now() < b.LateLoadSince.Add(maxLateLoad)
}

// noteCompletedLoad is called when the end of the attempt t shows that its key has an instance.
func (m *Machine) noteCompletedLoad(t *state.TaskRun) {
	s := m.st
	if !s.Has(feature.SlowLoads) {
		return
	}
	b := bindingOfCall(s.View, t)
	if b == nil || b.IsLoaded {
		return
	}
	loaded := *b
	if loaded.IsLoaded = true; b.LateLoadSince != 0 { // the load has yet to pay off
		loaded.LateLoadSince, loaded.AwaitsCallUntil, loaded.ProtectedUntil = 0, 0, 0
		m.noteKey(b.ID)
	}
	s.SetBinding(&loaded)
	if w := s.MustWorker(b.Worker); w.LoadFailuresOf(b.ID.Space()) != nil {
		s.SetWorker(w.WithLoadFailures(b.ID.Space(), nil))
	}
}

// countFailedLoad counts the key of a binding against its worker. A key counts once, however often it fails.
func (m *Machine) countFailedLoad(b *state.Binding) {
	s, space := m.st, b.ID.Space()
	if !s.Has(feature.AvoidedWorkers) {
		return
	}
	w, f := s.MustWorker(b.Worker), state.LoadFailures{Space: space, Since: s.Now()}
	if old := w.LoadFailuresOf(space); old != nil {
		f = *old
	}
	hash := fnv.New32a() // the name of a deleted key must not remain
	_, _ = hash.Write([]byte(b.ID))
	if key := itoa(int64(hash.Sum32())); !f.IsBroken() && !slices.Contains(f.Keys, key) {
		f.Keys = append(slices.Clone(f.Keys), key)
		m.storeLoadFailures(w, f)
	}
}

// storeLoadFailures stores the failures of a worker. If they are enough, it begins a pause.
func (m *Machine) storeLoadFailures(w *state.Worker, f state.LoadFailures) {
	if now := m.st.Now(); f.IsBroken() {
		f.AvoidedUntil = now.Add(min(max(now.Sub(f.Since), minAvoidance), maxAvoidance))
	}
	m.st.SetWorker(w.WithLoadFailures(f.Space, &f))
}

// resumeAvoidance is called when t has been assigned. If t has brought a key to a worker between two pauses, it begins the next pause.
func (m *Machine) resumeAvoidance(t *state.TaskRun) {
	b, w := bindingOfCall(m.st.View, t), m.st.MustWorker(t.Worker)
	if b == nil || b.Since != m.st.Now() {
		return
	}
	if f := w.LoadFailuresOf(b.ID.Space()); f.IsBroken() && !f.IsAvoided() {
		m.storeLoadFailures(w, *f)
	}
}

// endAvoidance ends a worker's pause for a class, so that it gets one more key.
func (m *Machine) endAvoidance(w *state.Worker, space string) {
	if f := w.LoadFailuresOf(space); f.IsAvoided() {
		ended := *f
		ended.AvoidedUntil = 0
		m.st.SetWorker(w.WithLoadFailures(space, &ended))
	}
}

// moveAfterFailedLoad closes the binding b of the attempt t, unless the key would gain nothing by that.
func (m *Machine) moveAfterFailedLoad(t *state.TaskRun, b *state.Binding) {
	s := m.st
	w := s.MustWorker(b.Worker)
	if isBoundByIdentity := w.Identity != "" && !hasNothingToWaitFor(s.View, s.MustRun(t.Run), w); isBoundByIdentity {
		return
	}
	// A key with an amount leaves even if it must come back, because it has no use for the amount now.
	if b.Amount == 0 && (s.ResidentFolder(b.ID) != nil || !hasOtherWorker(s.View, w, t)) {
		return
	}
	if s.KeyNeed(b.ID) != nil || s.CountKeyNeeds() < maxKeyNeeds {
		n := copyNeed(s.View, b.ID)
		n.FailedOn = append(withoutWorker(n.FailedOn, w.ID), w.ID)
		n.FailedOn, n.FailedAt = n.FailedOn[max(0, len(n.FailedOn)-maxFailedWorkers):], s.Now()
		m.storeNeed(n)
	}
	failed := *b
	failed.HasFailedLoad = true
	s.SetBinding(&failed)
	m.closeBinding(&failed, state.KeyMoved)
}

// hasOtherWorker reports whether a worker other than w takes keys for the call t.
func hasOtherWorker(s state.View, w *state.Worker, t *state.TaskRun) bool {
	id := s.MustRun(t.Run).Sticky.ID
	for other := range s.WorkersOfClass(t.Tenant, id.Space()) {
		if other.ID != w.ID && other.IsServing() && !s.IsOutdatedFor(other, id) && s.CouldHold(other, id) && CanRun(s, other, t) {
			return true
		}
	}
	return false
}

// followsFailedLoad reports whether the call t, which is being queued for a retry, must let its key leave first. It keeps its turn
// during its backoff, so that no later call passes it.
func followsFailedLoad(s state.View, t *state.TaskRun, r *state.Run) bool {
	if t.Failures == 0 || !r.UsesKey() || r.Sticky.Stage != state.KeyStaying {
		return false
	}
	b, isBound := s.Binding(r.Sticky.ID)
	return isBound && b.HasFailedLoad && s.IsCall(t)
}

// forgetFailedLoad is called when a task run of a bound key has completed. The failures on other workers still count. A broken worker
// stays empty, and so would get each next load of the key.
func (m *Machine) forgetFailedLoad(b *state.Binding) {
	if old := m.st.KeyNeed(b.ID); old != nil && !b.HasFailedLoad && slices.Contains(old.FailedOn, b.Worker) {
		n := *old
		n.FailedOn = withoutWorker(n.FailedOn, b.Worker)
		m.storeNeed(&n)
	}
}

func withoutWorker(all []state.WorkerID, w state.WorkerID) []state.WorkerID {
	return slices.DeleteFunc(slices.Clone(all), func(id state.WorkerID) bool { return id == w })
}
