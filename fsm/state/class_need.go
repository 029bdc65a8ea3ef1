package state

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// KeyNeed is what the cluster has learned about the worker that a key needs next. Most keys have no such record.
// fsm/class_need.go explains its life.
type KeyNeed struct {
	ID KeyID
	// Amount is the key's amount of Resource. It is 0 unless the key has runs, but no binding. The key has waited for it since Since.
	Resource string
	Amount   Amount
	Since    Instant
	// The process ClaimProcess of the worker ClaimWorker has computed Amount.
	ClaimWorker  WorkerID
	ClaimProcess int32
	// Worker is the worker on which Amount is reserved, or empty. ReservedSeq identifies and orders the reservation. ReservedAt is the
	// time of its latest change.
	Worker      WorkerID
	ReservedSeq Seq
	ReservedAt  Instant
	// AwaitedOn lists the workers whose reservations may wait for a call of this key, so that it can't wait for them.
	AwaitedOn []WorkerID
	// FailedOn lists the workers on which a load of the key has failed, the latest one last. That one was at FailedAt.
	FailedOn []WorkerID
	FailedAt Instant
	// WakeAt is the time of the record's timer.
	WakeAt Instant
}

// Fields implements codec.Object.
func (n *KeyNeed) Fields(c *codec.Codec) {
	codec.Str(c, 1, &n.ID)
	codec.Name(c, 2, &n.Resource)
	codec.Num(c, 3, &n.Amount)
	codec.Num(c, 4, &n.Since)
	codec.Name(c, 5, &n.ClaimWorker)
	codec.Num(c, 6, &n.ClaimProcess)
	codec.Name(c, 7, &n.Worker)
	codec.Num(c, 8, &n.ReservedSeq)
	codec.Num(c, 9, &n.ReservedAt)
	codec.Strs(c, 10, &n.AwaitedOn)
	codec.Strs(c, 11, &n.FailedOn)
	codec.Num(c, 12, &n.FailedAt)
	codec.Num(c, 13, &n.WakeAt)
}

// IsAwaitedOn reports whether AwaitedOn contains a worker. It accepts a nil receiver.
func (n *KeyNeed) IsAwaitedOn(w WorkerID) bool { return n != nil && slices.Contains(n.AwaitedOn, w) }

// cohort returns the part of a cohort that depends on the record. It accepts a nil receiver.
func (n *KeyNeed) cohort() string {
	switch {
	case n == nil:
		return ""
	case n.Worker != "":
		return "/reserved/" + n.ID.Key()
	}
	return fmt.Sprint("/needs/", n.Amount, n.AwaitedOn, n.FailedOn)
}

// reservationKey orders reservations by their worker, and then the oldest first.
type reservationKey struct {
	worker WorkerID
	seq    Seq
	key    KeyID
}

func lessReservation(a, b reservationKey) bool {
	return cmp.Or(cmp.Compare(a.worker, b.worker), cmp.Compare(a.seq, b.seq)) < 0
}

// KeyNeed returns the record of a key, or nil.
//
//go:noinline
func (v View) KeyNeed(id KeyID) *KeyNeed {
	if v.CountKeyNeeds() == 0 {
		return nil
	}
	n, _ := tablesOf(v).keyNeeds.Get(id)
	return n
}

// CountKeyNeeds returns the number of records of all tenants.
//
//go:noinline
func (v View) CountKeyNeeds() int { return tablesOf(v).keyNeeds.Len() }

// KeyNeeds iterates over the records of a tenant in the order of their keys. It begins at the first name that is not less than from.
// The state must not change during the iteration.
func (v View) KeyNeeds(t TenantID, from string) iter.Seq[*KeyNeed] {
	return func(yield func(*KeyNeed) bool) { v.eachKeyNeed(t, from, yield) }
}

func (v View) eachKeyNeed(t TenantID, from string, yield func(*KeyNeed) bool) {
	tablesOf(v).keyNeeds.Ascend(KeyID(string(t)+"/"+from), func(id KeyID, n *KeyNeed) bool { return id.Tenant() == t && yield(n) })
}

// Reservations iterates over the records with a reservation on a worker, the oldest reservation first. The state must not change
// during the iteration.
func (v View) Reservations(w WorkerID) iter.Seq[*KeyNeed] {
	return func(yield func(*KeyNeed) bool) { v.eachReservation(w, yield) }
}

func (v View) eachReservation(w WorkerID, yield func(*KeyNeed) bool) {
	tablesOf(v).reservations.Ascend(reservationKey{worker: w}, func(k reservationKey) bool { return k.worker == w && yield(v.KeyNeed(k.key)) })
}

// SetKeyNeed stores the record of a key, or deletes it if n is nil. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetKeyNeed(id KeyID, n *KeyNeed) {
	old := s.KeyNeed(id)
	var requeued []*Run // deferred runs are in no queue
	if old.cohort() != n.cohort() {
		requeued = slices.AppendSeq(slices.Collect(s.KeyRuns(id, KeyStaying)), s.KeyRuns(id, KeyReady))
	}
	for _, r := range requeued {
		s.eachQueuedTask(r, s.leaveQueue)
	}
	if old != nil {
		s.stopTimer(NeedTimer, old.WakeAt, string(id))
		tablesOf(s.View).reservations.Delete(reservationKey{old.Worker, old.ReservedSeq, id})
	}
	if n == nil {
		tablesOf(s.View).keyNeeds.Delete(id)
	} else {
		tablesOf(s.View).keyNeeds.Set(id, n)
		s.indexKeyNeed(n)
	}
	for _, r := range requeued {
		s.eachQueuedTask(r, s.enterQueue)
	}
}

func (s *State) indexKeyNeed(n *KeyNeed) {
	s.setTimer(NeedTimer, n.WakeAt, string(n.ID))
	if n.Worker != "" {
		tablesOf(s.View).reservations.Set(reservationKey{n.Worker, n.ReservedSeq, n.ID})
	}
}

func (s *State) rebuildKeyNeeds() {
	tablesOf(s.View).keyNeeds.Scan(func(_ KeyID, n *KeyNeed) bool {
		s.indexKeyNeed(n)
		return true
	})
}

// DeleteKeyNeedsOf deletes up to limit records of a deleted tenant, and reports whether there were any.
func (s *State) DeleteKeyNeedsOf(t TenantID, limit int) bool {
	var gone []KeyID
	s.eachKeyNeed(t, "", func(n *KeyNeed) bool {
		gone = append(gone, n.ID)
		return len(gone) < limit
	})
	return deleteUpTo(gone, limit, func(id KeyID) { s.SetKeyNeed(id, nil) })
}

// checkKeyNeeds checks the records and their indexes.
func (c *checker) checkKeyNeeds() {
	s, reserved := tablesOf(c.v), 0
	s.keyNeeds.Scan(func(id KeyID, n *KeyNeed) bool {
		c.checkTimer(Timer{NeedTimer, n.WakeAt, string(id)})
		if n.Worker != "" {
			reserved++
			if k, _ := s.reservations.Get(reservationKey{n.Worker, n.ReservedSeq, id}); k.key != id {
				c.addProblem("indexes: key %q is not in \"reservations\"", id)
			}
		}
		_, isBound := c.v.Binding(id)
		if isWaiting := !isBound && c.v.KeyHasRuns(id); n.WakeAt == 0 || (n.Amount > 0 && !isWaiting) || (n.Amount == 0 && n.Worker != "") {
			c.addProblem("I7: key %q needs %s of %q, but waits for nothing", id, n.Amount, n.Resource)
		}
		return true
	})
	if reserved != s.reservations.Len() {
		c.addProblem("indexes: reservations %d/%d (true/indexed)", reserved, s.reservations.Len())
	}
}
