package state

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/table"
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

// resultTable contains the stored results of requests. It can be copied at no cost.
//
// A busy cluster has 100,000 results, and hardly ever reads one. As objects in a tree, they would be half of the work of the
// garbage collector. So only the recent results are objects. When there are enough of them, they are encoded into a block,
// which never changes and has almost no pointers.
//
// Results are deleted in the order of their age. So the table only counts the deleted results of its oldest block, and
// drops the block after the last one. A search asks each block, whose Bloom filter nearly always answers with one read.
// Snapshots and hashes pay for this: they must sort and decode all results.
//
// Where the blocks begin depends on the node's history, so no rule, snapshot or hash may depend on it.
type resultTable struct {
	recent      table.Trie[string, *StoredResult]
	recentByAge table.Map[Seq, *StoredResult]
	recentIDs   int // total length of the field IDs of the recent results

	blocks  []*resultBlock // the oldest first; copies share the array
	deleted int            // number of deleted results in the first block
	size    int
}

// These constants limit a block, so that it is encoded within about a millisecond.
const (
	maxResultsInBlock = 2048
	maxIDsInBlock     = 16 * 1024
)

// resultBlock contains results in the order of their age.
type resultBlock struct {
	results []packedResult
	hashes  []uint32 // the upper half of the hash of each request ID
	ids     string   // the request IDs
	data    []byte   // the encoded results, without their request IDs
	filter  [maxResultsInBlock / 2]uint64
}

// packedResult is a result in a block. Its request ID and its data follow the previous result's ID and data.
type packedResult struct {
	idEnd, dataEnd int
	at             Instant
}

func newResultTable() resultTable { return resultTable{recentByAge: table.New[Seq, *StoredResult]()} }

func (t *resultTable) clone() resultTable {
	recent, recentByAge := t.recent.Clone(), t.recentByAge.Clone()
	other := *t
	other.recent, other.recentByAge = recent, recentByAge
	return other
}

// Len returns the number of results.
func (t *resultTable) Len() int { return t.size }

func (t *resultTable) get(id string) (*StoredResult, bool) {
	if r, ok := t.recent.Get(id); ok || len(t.blocks) == 0 {
		return r, ok
	}
	hash := xxhash.Sum64String(id)
	word, bits := filterBitsOf(hash)
	for n, b := range t.blocks {
		if b.filter[word]&bits != bits {
			continue
		}
		for i := t.firstIn(n); i < len(b.hashes); i++ {
			if b.hashes[i] == uint32(hash>>32) && b.idAt(i) == id {
				return b.resultAt(i), true
			}
		}
	}
	return nil, false
}

// firstIn returns the index of the first result in block n that is not deleted.
func (t *resultTable) firstIn(n int) int {
	if n == 0 {
		return t.deleted
	}
	return 0
}

// add stores a result that is newer than all others, and has another ID.
func (t *resultTable) add(r *StoredResult) {
	t.recent.Set(r.ID, r)
	t.recentByAge.Load(r.Seq, r)
	t.recentIDs += len(r.IDs)
	t.size++
	if t.recent.Len() < maxResultsInBlock && t.recentIDs < maxIDsInBlock {
		return
	}
	packed := newResultTable()
	packed.blocks = append(slices.Clip(t.blocks), newResultBlock(t.recentByAge.Values()))
	packed.deleted, packed.size = t.deleted, t.size
	*t = packed
}

// oldestTime returns the time of the oldest result.
func (t *resultTable) oldestTime() (Instant, bool) {
	if len(t.blocks) > 0 {
		return t.blocks[0].results[t.deleted].at, true
	}
	if _, r, ok := t.recentByAge.Min(); ok {
		return r.At, true
	}
	return 0, false
}

// deleteOldest deletes the oldest result. The table must not be empty.
func (t *resultTable) deleteOldest() {
	t.size--
	if len(t.blocks) == 0 {
		_, r, _ := t.recentByAge.PopMin()
		t.recent.Delete(r.ID)
		t.recentIDs -= len(r.IDs)
		return
	}
	if t.deleted++; t.deleted == len(t.blocks[0].results) {
		t.blocks, t.deleted = slices.Clone(t.blocks[1:]), 0 // the old array would keep the block in memory
	}
}

// scan visits all results in the order of their request IDs, until visit returns false.
func (t *resultTable) scan(visit func(string, *StoredResult) bool) {
	type place struct {
		id    string
		block *resultBlock // nil for a recent result
		index int
	}
	all := make([]place, 0, t.size)
	for _, id := range t.recent.Keys() {
		all = append(all, place{id: id})
	}
	for n, b := range t.blocks {
		for i := t.firstIn(n); i < len(b.results); i++ {
			all = append(all, place{b.idAt(i), b, i})
		}
	}
	slices.SortFunc(all, func(a, b place) int { return strings.Compare(a.id, b.id) })
	for _, p := range all {
		var r *StoredResult
		if p.block != nil {
			r = p.block.resultAt(p.index)
		} else {
			r, _ = t.recent.Get(p.id)
		}
		if !visit(p.id, r) {
			return
		}
	}
}

// Values returns all results in the order of their request IDs. Tests use it to compare tables, whatever their blocks.
func (t *resultTable) Values() (all []*StoredResult) {
	t.scan(func(_ string, r *StoredResult) bool {
		all = append(all, r)
		return true
	})
	return all
}

// rebuild completes a table whose results a snapshot has put into the field recent.
func (t *resultTable) rebuild() {
	all := t.recent.Values()
	slices.SortFunc(all, func(a, b *StoredResult) int { return cmp.Compare(a.Seq, b.Seq) })
	*t = newResultTable()
	for _, r := range all {
		t.add(r)
	}
}

func newResultBlock(results []*StoredResult) *resultBlock {
	b := &resultBlock{results: make([]packedResult, len(results)), hashes: make([]uint32, len(results))}
	var (
		encoder   codec.Codec
		ids       strings.Builder
		withoutID StoredResult
	)
	for i, r := range results {
		withoutID = *r
		withoutID.ID = ""
		b.data = encoder.Encode(b.data, &withoutID)
		ids.WriteString(r.ID)
		b.results[i] = packedResult{idEnd: ids.Len(), dataEnd: len(b.data), at: r.At}
		hash := xxhash.Sum64String(r.ID)
		word, bits := filterBitsOf(hash)
		b.filter[word] |= bits
		b.hashes[i] = uint32(hash >> 32)
	}
	b.ids, b.data = strings.Clone(ids.String()), slices.Clone(b.data) // without the room for further results
	return b
}

// filterBitsOf returns the word of a block's filter that belongs to a hash, and up to four bits in it. A full block has about
// one false hit in 1,000.
func filterBitsOf(hash uint64) (word int, bits uint64) {
	for range 4 {
		bits |= 1 << (hash % 64)
		hash /= 64
	}
	return int(hash % uint64(len(resultBlock{}.filter))), bits
}

// previous returns the result before index i. Its ends are where the ID and the data of result i begin.
func (b *resultBlock) previous(i int) packedResult {
	if i == 0 {
		return packedResult{}
	}
	return b.results[i-1]
}

func (b *resultBlock) idAt(i int) string { return b.ids[b.previous(i).idEnd:b.results[i].idEnd] }

func (b *resultBlock) resultAt(i int) *StoredResult {
	r := &StoredResult{ID: b.idAt(i)}
	if err := codec.Decode(b.data[b.previous(i).dataEnd:b.results[i].dataEnd], r); err != nil {
		panic(err) // this process has encoded the data, so its memory is damaged
	}
	return r
}
