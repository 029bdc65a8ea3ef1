package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// minRunRetention is how long a finished run stays in the state at least, even if memory is short, so that callers can
// fetch its result. It is short because each snapshot contains these runs. Later, the run can still be read from the
// history of each node.
const minRunRetention = 15 * time.Second

// minWorkerRetention is the shortest time for which a lost worker is kept, even if memory is short.
const minWorkerRetention = 10 * time.Minute

// maxUnusedVersions limits the unused versions of all workflows. They are kept because a workflow may return to an
// old definition, which then gets its old version again.
const maxUnusedVersions = 1000

// removeOldObjects removes a limited number of old objects, and returns the finished runs among them.
func (m *Machine) removeOldObjects() []*state.Archived {
	m.removeOldResults()
	s := m.st
	var gone []*state.Archived
	most := int(s.Settings().RetentionRuns)
	for range removalLimit(s.CountFinished() - most) {
		r, ok := s.OldestFinished()
		if !ok || s.Now().Sub(r.FinishedAt) < runRetention(s.View) {
			break
		}
		gone = append(gone, recordForHistory(s.DeleteRun(r)))
		m.deleteRetiredWorkflow(r.Workflow)
	}
	m.removeLostWorkers()
	s.DeleteExpiredRevocations(minRemovedPerEntry)
	s.DeleteExpiredTokens(minRemovedPerEntry)
	s.DeleteExpiredKeyDeletions(minRemovedPerEntry)
	keys, _ := s.CountIdempotencyRecords()
	s.DeleteExpiredIdempotencyRecords(removalLimit(keys))
	keys, _ = s.CountCallerKeys()
	s.DeleteExpiredCallerKeys(removalLimit(keys))
	removeUnusedVersions(s)
	return gone
}

// NextRemoval returns the earliest cluster time at which an entry would remove an old object from the state v. The time
// is not after v.Now if the latest entry has left such objects. No rule calls NextRemoval: it tells an idle leader when
// to write an entry, so it needs a case for each step of removeOldObjects.
func NextRemoval(v state.View) (at state.Instant, ok bool) {
	at, ok = v.NextExpiry()
	consider := func(t state.Instant) {
		if !ok || t < at {
			at, ok = t, true
		}
	}
	if storedAt, found := v.OldestStoredResultTime(); found {
		consider(storedAt.Add(storedResultAge(v)))
	}
	if r, found := v.OldestFinished(); found {
		consider(r.FinishedAt.Add(runRetention(v)))
	}
	looked := 0
	for w, deleteAt := range v.LostWorkers() {
		consider(deleteAt)
		if looked++; !hasManyRegistrations(v) || looked > minRemovedPerEntry {
			break
		}
		consider(w.Lease.Since.Add(minWorkerRetention))
	}
	if excessVersion(v) != nil {
		consider(v.Now())
	}
	return at, ok
}

// runRetention returns how long the oldest finished run stays in the state.
func runRetention(v state.View) time.Duration {
	if v.CountFinished() > int(v.Settings().RetentionRuns) || isMemoryLow(v) {
		return minRunRetention
	}
	return max(minRunRetention, v.Settings().RetentionAge)
}

func hasManyRegistrations(v state.View) bool { return v.Counts().Registrations > MaxRegistrations/2 }

// isMemoryLow reports whether finished runs should be removed early to save memory. This is the case when three
// quarters of a limit are used. Otherwise, commands would soon be refused, and log lines dropped. With several tenants,
// half as many task runs are enough, because a tenant can't use more than half of their limit.
func isMemoryLow(s state.View) bool {
	tasks := maxTaskRuns(s) / 4 * 3
	if s.CountTenants() > 1 {
		tasks /= 2
	}
	return s.Counts().TaskRuns > tasks || s.PayloadBytes() > s.MaxPayloadBytes()/4*3 || s.OutputBytes() > state.MaxAllLineBytes/4*3
}

// removalLimit returns how many objects one entry may remove. excess is the number of objects above the limit.
func removalLimit(excess int) int {
	const share = 8
	return min(max(minRemovedPerEntry, excess/share), maxRemovedPerEntry)
}

func (m *Machine) removeLostWorkers() {
	s := m.st
	var old []*state.Worker
	looked := 0
	for w, at := range s.LostWorkers() {
		looked++
		if isDue := at <= s.Now() || hasManyRegistrations(s.View); !isDue || looked > minRemovedPerEntry {
			break
		}
		if at > s.Now() && s.Now().Sub(w.Lease.Since) < minWorkerRetention {
			continue // the connection of this worker may only be interrupted, and SDKs don't register again after an interruption
		}
		old = append(old, w)
	}
	for _, w := range old {
		s.DeleteWorker(w)
	}
}

func removeUnusedVersions(s *state.State) {
	for range minRemovedPerEntry {
		v := excessVersion(s.View)
		if v == nil {
			return
		}
		s.DeleteVersion(v)
	}
}

// excessVersion returns the oldest unused version if there are too many, or if definitions take too much memory.
// Otherwise it returns nil.
func excessVersion(s state.View) *state.Version {
	v, idle := s.OldestIdleVersion()
	if s.Counts().Definitions <= MaxDefinitions/2 && idle <= maxUnusedVersions {
		return nil
	}
	return v
}
