package state

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// StoredResult is the stored result of a request. If a client repeats the request, it gets the same result.
type StoredResult struct {
	ID    string
	Seq   Seq
	At    Instant
	IDs   []string
	Code  refusal.Code
	Field string
	Got   string
	// Why is the reason of a refusal. Below level 5, Want and Hint contain its text instead.
	Why  *cause.Reason
	Want string
	Hint string
	// Taken contains indexes in IDs, as text. The runs with these IDs existed before the request, and have the
	// requested idempotency keys.
	Taken []string
}

// Fields implements codec.Object.
func (r *StoredResult) Fields(c *codec.Codec) {
	codec.Str(c, 1, &r.ID)
	codec.Num(c, 2, &r.Seq)
	codec.Num(c, 3, &r.At)
	codec.Strs(c, 4, &r.IDs)
	codec.Num(c, 5, &r.Code)
	codec.Str(c, 6, &r.Field)
	codec.Str(c, 7, &r.Got)
	codec.Str(c, 8, &r.Want)
	codec.Str(c, 9, &r.Hint)
	codec.Opt(c, 10, &r.Why)
	codec.Strs(c, 50, &r.Taken)
}

// StoredResult returns the stored result of the call with an ID.
//
//go:noinline
func (v View) StoredResult(id string) (*StoredResult, bool) { return tablesOf(v).storedResults.get(id) }

// CountStoredResults returns the number of stored results.
//
//go:noinline
func (v View) CountStoredResults() int { return tablesOf(v).storedResults.Len() }

// OldestStoredResultTime returns the time of the oldest stored result.
//
//go:noinline
func (v View) OldestStoredResultTime() (Instant, bool) { return tablesOf(v).storedResults.oldestTime() }

// AddStoredResult stores the result of the current command. The state must have no result with the same ID.
//
//go:noinline
func (s *State) AddStoredResult(r *StoredResult) { tablesOf(s.View).storedResults.add(r) }

// DeleteOldestStoredResult deletes the oldest stored result, which must exist.
//
//go:noinline
func (s *State) DeleteOldestStoredResult() { tablesOf(s.View).storedResults.deleteOldest() }
