package fsm

import (
	"strconv"
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The results of requests are stored so that a repeated request doesn't apply its command twice. A result is deleted
// after maxStoredResultAge, or earlier if there are more than maxStoredResults results. It is kept for at least
// minStoredResultAge, because clients repeat requests for a shorter time.
const (
	maxStoredResultAge = 2 * time.Minute
	minStoredResultAge = 20 * time.Second
	maxStoredResults   = 100_000
)

// storedResult converts the stored result of a request to a [Result].
func storedResult(r *state.StoredResult) Result {
	res := Result{IDs: r.IDs}
	for _, place := range r.Taken {
		if i, err := strconv.Atoi(place); err == nil {
			res.Taken = append(res.Taken, i)
		}
	}
	if r.Code != CodeNone {
		res.Refusal = &Refusal{Code: r.Code, Field: r.Field, Got: r.Got, Want: r.Want, Hint: r.Hint}
		if r.Why != nil {
			res.Refusal.Why = *r.Why
		}
	}
	return res
}

// storeResult stores the result of a request.
func (m *Machine) storeResult(id string, res Result) {
	s := m.st
	r := &state.StoredResult{ID: id, Seq: s.Seq(), At: s.Now(), IDs: res.IDs}
	for _, i := range res.Taken {
		r.Taken = append(r.Taken, itoa(i))
	}
	if refusal := res.Refusal; refusal != nil {
		why := truncateReason(refusal.Why)
		r.Code, r.Field, r.Got, r.Why = refusal.Code, refusal.Field, refusal.Got, &why
		if !s.Has(feature.ReasonCodes) {
			r.Why = nil
			r.Want, r.Hint = refusal.Stored()
		}
	}
	s.AddStoredResult(r)
}

func (m *Machine) removeOldResults() {
	s := m.st
	for range removalLimit(s.CountStoredResults() - maxStoredResults) {
		at, ok := s.OldestStoredResultTime()
		if !ok || s.Now().Sub(at) < storedResultAge(s.View) {
			return
		}
		s.DeleteOldestStoredResult()
	}
}

// storedResultAge returns how long the oldest stored result is kept.
func storedResultAge(v state.View) time.Duration {
	if v.CountStoredResults() > maxStoredResults {
		return minStoredResultAge
	}
	return maxStoredResultAge
}
