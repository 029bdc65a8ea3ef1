package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Each use of a stored key sets its ExpiresAt, from the option keep in the code of its worker. That time can be too early: a deploy
// can have raised or removed keep since, and a restored backup lacks the uses after it. Most keys are parked, so neither event
// changes any key. Instead, [state.View.ExpiryOf] computes the true time, and a key whose ExpiresAt has come too early gets a later one.
//
// During a deploy, the longest keep of all workers with a lease applies. So an old worker that starts again deletes nothing.

// minExpiryCheck is the shortest time between two checks of a key whose class has no keep. It is part of the log's meaning.
const minExpiryCheck = time.Hour

// setExpiry lets a key, which the caller owns, expire at a time, after a use that is now.
func setExpiry(s state.View, k *state.StoredKey, at state.Instant) {
	if k.ExpiresAt = at; s.Has(feature.CurrentKeep) {
		k.Keep = at.Sub(s.Now())
	}
}

// setImportedExpiry lets an imported key, which the caller owns, expire at a date. A longer keep or a restore can move this date.
func setImportedExpiry(s state.View, k *state.StoredKey, unixMillis int64) {
	k.ExpiresAt = max(1, s.Now().Add(max(0, time.Duration(unixMillis)*time.Millisecond-time.Duration(s.Wall()))))
	k.Keep = s.ClassKeep(k.ID.Tenant(), k.ID.Space())
}

// keepLaterExpiry gives an imported key, which the caller owns, the expiry of the key that it replaces, if that is later. A use that
// changes nothing can have renewed the key since its export.
func keepLaterExpiry(s state.View, imported, replaced *state.StoredKey) {
	switch at := s.ExpiryOf(replaced); {
	case replaced.ExpiresAt == 0:
		imported.ExpiresAt, imported.Keep = 0, replaced.Keep
	case at == 0 || at > imported.ExpiresAt:
		imported.ExpiresAt, imported.Keep = replaced.ExpiresAt, s.OwnKeep(replaced)
	}
}

// OutlivesImportedExpiry reports whether an import that replaces only unchanged keys would ignore the date unixMillis, because the
// stored key expires later or never. It ignores up to a second, because an export rounds the date.
func OutlivesImportedExpiry(s state.View, stored *state.StoredKey, unixMillis int64) bool {
	if stored == nil || unixMillis == 0 {
		return false
	}
	at := s.ExpiryOf(stored)
	return at == 0 || time.Unix(0, s.Wall()).Add(at.Sub(s.Now())).After(time.UnixMilli(unixMillis).Add(time.Second))
}

// postponeExpiry is called when the ExpiresAt of a key has come. It returns false if the key has really expired.
func (m *Machine) postponeExpiry(k *state.StoredKey) bool {
	s := m.st
	at, own := s.ExpiryOf(k), s.OwnKeep(k)
	next := *k
	switch {
	case at == 0: // another deploy can bring keep back, so the key is checked again, after longer and longer times
		next.ExpiresAt = s.Now().Add(max(own, minExpiryCheck))
		next.Keep = own + next.ExpiresAt.Sub(k.ExpiresAt)
	case at > s.Now():
		next.ExpiresAt, next.Keep = at, max(own, s.ClassKeep(k.ID.Tenant(), k.ID.Space()))
	default:
		return false
	}
	s.SetStoredKey(&next)
	return true
}

// rememberKeeps is called before a worker loses its lease. If it is the last worker of a class, its keep must still apply.
func (m *Machine) rememberKeeps(w *state.Worker) {
	s := m.st
	for i := range w.Classes {
		if c := &w.Classes[i]; c.Keep != 0 {
			if flow, ok := s.FreeWorkflow(w.Tenant, c.Space); ok && flow.Keep != c.Keep {
				next := *flow
				next.Keep = c.Keep
				s.SetWorkflow(&next)
			}
		}
	}
}
