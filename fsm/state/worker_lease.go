package state

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// LeaseState is the state of a worker's lease. fsm/worker_lease.go has the diagram of its changes.
type LeaseState uint8

// The states of a lease. The worker's Mode (paused or draining) is independent of them.
const (
	// LeaseSuspect means that the worker has no open stream. It has registered and not attached yet, or it has lost its
	// stream or its node. The worker keeps its pins and its running attempts, but gets no new tasks.
	LeaseSuspect LeaseState = iota
	// LeaseLive means that the worker has an open stream.
	LeaseLive
	// LeaseLost means that the cluster has given up the worker. Its attempts were queued again, and SOFT pins may move.
	LeaseLost
)

// LeaseStates returns all states of leases, from the best to the worst.
func LeaseStates() []LeaseState { return []LeaseState{LeaseLive, LeaseSuspect, LeaseLost} }

// String returns "live", "suspect" or "lost".
func (s LeaseState) String() string {
	switch s {
	case LeaseLive:
		return "live"
	case LeaseLost:
		return "lost"
	case LeaseSuspect:
	}
	return "suspect"
}

// Lease allows a worker to hold task runs.
type Lease struct {
	// Epoch increases each time the worker returns after it has lost its lease. Task runs store the epoch, so that
	// reports from the time before are refused.
	Epoch int64
	State LeaseState
	// IsRestored is true if the worker has an identity, and hasn't connected since a restore. Its latest process may then be
	// newer than this record.
	IsRestored bool
	// Node and Session identify the newest stream of the worker. They are kept after its end.
	Node    NodeID
	Session SessionID
	// Since is the time at which the lease entered State. A new stream of a live worker resets it.
	Since     Instant
	SinceWall int64
	// Cause is the reason why the lease is suspect or lost, and Args are the values in its text. Why is a more detailed
	// reason, if there is one. Reason is a text that is shown instead of both. No rule depends on the text.
	Cause  cause.Lease
	Reason string
	Args   []string
	Why    *cause.Reason
}

// Because returns the reason why the lease is suspect or lost, or nil if the lease is live.
func (l *Lease) Because() *cause.Reason {
	var why cause.Reason
	switch {
	case l.Reason != "":
		why = cause.Quote(l.Reason)
	case l.Why != nil:
		return l.Why
	case l.Cause == cause.LeaseNone:
		return nil
	default:
		why = l.Cause.Because(l.Args...)
	}
	return &why
}

// Fields implements codec.Object.
func (l *Lease) Fields(c *codec.Codec) {
	codec.Num(c, 1, &l.Epoch)
	codec.Num(c, 2, &l.State)
	codec.Str(c, 3, &l.Node)
	codec.Str(c, 4, &l.Session)
	codec.Num(c, 5, &l.Since)
	codec.Num(c, 6, &l.SinceWall)
	codec.Str(c, 7, &l.Reason)
	codec.Num(c, 8, &l.Cause)
	codec.Strs(c, 9, &l.Args)
	codec.Opt(c, 10, &l.Why)
	codec.Flag(c, 11, &l.IsRestored)
}

// identityKey returns the key under which a worker is found by its identity.
func identityKey(t TenantID, identity string) string { return string(t) + "/" + identity }

// setWorkerOfIdentity records that an identity now belongs to this worker. It does nothing if another worker has taken
// over the identity.
func (s *State) setWorkerOfIdentity(w *Worker) {
	if w.Identity != "" && !w.IsSuperseded() {
		tablesOf(s.View).workersByIdentity.Set(identityKey(w.Tenant, w.Identity), w.ID)
	}
}

// IsSuperseded reports whether another worker has taken over this worker's identity. This happens when a process
// registers with the same identity after the local state of the worker was lost.
func (w *Worker) IsSuperseded() bool { return w.Lease.Cause == cause.StateGone }

// CanBeReplaced reports whether another process may take over the worker's identity. Its lease must be lost, or it must
// have registered without ever opening a stream.
func (w *Worker) CanBeReplaced() bool {
	hasNeverOpenedStream := w.Lease.State == LeaseSuspect && w.Lease.Session == ""
	return w.Lease.State == LeaseLost || hasNeverOpenedStream
}

// Caller identifies the process that makes a call. It contains the ID of the token, and the incarnation of the process,
// which is empty if the call does not contain one.
type Caller struct{ Token, Incarnation string }

// IsSameProcess reports whether the caller is the worker's current process. If the worker registered with an
// incarnation, the caller must have the same one. Otherwise the caller must have no incarnation, and the same token.
func (w *Worker) IsSameProcess(c Caller) bool {
	own := w.Incarnation
	if own == string(w.ID) {
		own = "" // earlier releases stored the worker ID as the incarnation; it isn't secret, so it proves nothing
	}
	if own != "" || c.Incarnation != "" {
		return own == c.Incarnation
	}
	return w.Token == c.Token || w.Token == "" // workers from earlier releases have no token, so any token is accepted
}

// WorkerWithIdentity returns the worker that currently has an identity.
func (v View) WorkerWithIdentity(t TenantID, identity string) (*Worker, bool) {
	id, ok := tablesOf(v).workersByIdentity.Get(identityKey(t, identity))
	if !ok {
		return nil, false
	}
	return v.Worker(id)
}

// HasUnsubscribed reports whether the worker has unsubscribed and not returned. Its lease may have expired since then.
func (w *Worker) HasUnsubscribed() bool { return w.Lease.Cause == cause.Unsubscribed }
