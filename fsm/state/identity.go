package state

import "github.com/limpet-dev/limpet/fsm/cause"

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
	isDisconnected := w.Lease.State == LeaseSuspect && w.Lease.Session == ""
	return w.Lease.State == LeaseLost || isDisconnected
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
