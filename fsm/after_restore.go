package fsm

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// RestoreOptions describes the cluster that continues from a saved state.
type RestoreOptions struct {
	// ClusterID is the new ID of the cluster. Former contains the IDs that the cluster had earlier, because a recovery
	// changes the ID.
	ClusterID string
	Former    []string
	// Era is the number of the new era. Reports of workers contain the era of their attempt, and reports from earlier
	// eras are refused. Clusters that continue from copies of the same state need different numbers.
	Era int64
	// Level is the level of the cluster's rules. It is ignored if the level of the state is higher.
	Level int
	// Wall is the current date, and SavedWall the date of the saved state, in Unix nanoseconds.
	Wall, SavedWall int64
	// Actor, Action and Why are stored in the audit log. Why is also stored as the reason why the leases of workers
	// are suspect, and why attempts have ended.
	Actor, Action string
	Why           cause.Reason
}

// ContinueAfterRestore changes a saved state so that a cluster can continue from it. It isn't a command: the caller must call it
// once, before the state is replicated.
//
// Workers may have run more tasks since the state was saved, and their reports are lost. So ContinueAfterRestore takes all task runs
// away from their workers, and queues them again. The cluster now uses attempt numbers that it may have used before. So
// a new era begins, and reports from earlier eras are refused.
//
// The leases of connected workers become suspect until they open a new stream, as after the failure of a node. So pins
// stay, and no on_lost policy is applied yet.
//
// The result leads from the values of the saved state to the values of the new one.
func (m *Machine) ContinueAfterRestore(by RestoreOptions) []state.ValueWrite {
	m.convertFormat1()
	s := m.st
	m.effects, m.firstEffect, m.fencedReports, m.requestedEvaluations = nil, 0, 0, nil
	s.SetClusterID(by.ClusterID)
	s.SetFormerIDs(by.Former)
	s.BeginEra(by.Era)
	s.ForgetValueWrites()
	m.setLevel(max(s.Level(), by.Level))
	if s.Has(feature.CurrentKeep) { // any key may have been used since the state was saved
		s.RestartKeep()
	}
	m.beginDoubt(by.SavedWall, max(by.Wall, s.Wall()))
	m.forgetStepStreams()
	var live, suspect []*state.Worker
	var held []state.TaskRunID
	for w := range s.Workers() {
		if w.Lease.State == state.LeaseLive {
			live = append(live, w)
		}
		if w.Lease.State == state.LeaseSuspect && s.Has(feature.RestoredSuspects) {
			suspect = append(suspect, w)
		}
		for t := range s.Assignments(w.ID) {
			held = append(held, t.ID)
		}
	}
	for _, w := range live {
		m.markLeaseSuspect(w, m.reportedLeaseEndReason(cause.NodeGone, say.Stored(by.Why), ReasonToProto(by.Why)))
	}
	for _, w := range suspect {
		next := *w
		next.Lease.Since, next.Lease.SinceWall = s.Now(), s.Wall() // leaders count the time without a stream from here
		m.storeWorker(&next)
	}
	for _, id := range held {
		if t, ok := s.TaskRun(id); ok && t.Status.Held() { // this task run may have ended together with another one in this loop
			if t, mayRun := m.countReassignment(t, by.Why); mayRun {
				m.returnToQueue(t, m.newStoredEndReason(cause.LeaseLost, by.Why))
			}
		}
	}
	m.finishCommand()
	m.skipAttempts()
	m.markRestoredIdentities()
	if t, ok := s.FirstTenant(); ok {
		m.addAuditRecord(&state.Audit{Tenant: t.ID, Actor: by.Actor, Action: by.Action, Why: &by.Why})
	}
	m.effects = nil // the nodes read the whole state after this
	return s.ValueWrites()
}

// markRestoredIdentities lets nodes tell a process that has started after the backup from a process that was replaced.
func (m *Machine) markRestoredIdentities() {
	for _, w := range slices.Collect(m.st.Workers()) {
		if w.Identity != "" && m.st.Has(feature.RestoredIdentities) {
			marked := *w
			marked.Lease.IsRestored = true
			m.st.SetWorker(&marked)
		}
	}
}

// KeepRevoked is called after the cluster has continued from an older state, such as a backup. It copies the
// revocations and token records from newer, the state that was replaced, for tenants that exist in both states.
// Otherwise, a token that was revoked after the older state was saved would be valid again. Tokens that were created
// after this time still have a valid signature, so their records are needed to list and revoke them.
func (m *Machine) KeepRevoked(newer state.View) {
	later := m.st.Now().Sub(newer.Now()) // the cluster times of the two states may differ
	for _, r := range newer.Revocations() {
		if _, ok := m.st.Tenant(r.Tenant); ok && !m.st.IsRevoked(r.Tenant, r.Token) {
			n := *r
			if n.Until > 0 {
				n.Until = n.Until.Add(later)
			}
			m.st.AddRevocation(&n)
		}
	}
	for _, t := range newer.Tokens("") {
		_, ok := m.st.Tenant(t.Tenant)
		if _, has := m.st.Token(t.Tenant, t.ID); ok && !has {
			n := *t
			n.Until = n.Until.Add(later)
			m.st.AddToken(&n)
		}
	}
}

// KeepKeys is called after the cluster has continued from an older state. It replaces the signing keys with the keys
// from newer, the state that was replaced. So a key that was retired after the older state was saved stays retired, and
// tokens that were signed later stay valid.
func (m *Machine) KeepKeys(newer state.View) {
	for _, k := range m.st.Keys() {
		if _, ok := newer.Key(k.ID); !ok {
			m.st.DeleteKey(k.ID)
		}
	}
	for _, k := range newer.Keys() {
		m.st.SetKey(k)
	}
}
