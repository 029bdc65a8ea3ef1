package classstats

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

const (
	// listedKeys is the length of each list of notable keys.
	listedKeys = 10
	// keptCounters is the number of keys that a keyCounter keeps when it forgets the others.
	keptCounters = 128
)

// RankedKey is an entry in a list of notable keys.
type RankedKey struct {
	Key state.KeyID
	// Score orders the list: a number of calls, a number of bytes, or a duration.
	Score int64
	// Run, Call and Error describe the key's slowest call, or its latest failed call. Other lists leave them empty.
	Run   state.RunID
	Call  Call
	Error string
}

// compareRanks orders the highest score first.
func compareRanks(a, b RankedKey) int {
	return cmp.Or(cmp.Compare(b.Score, a.Score), cmp.Compare(a.Key, b.Key))
}

// TopKeys contains the keys with the highest scores, the highest first.
type TopKeys []RankedKey

// Offer adds a key if its score is high enough. A key that is in the list keeps its highest score.
func (top *TopKeys) Offer(k RankedKey) {
	list := *top
	if len(list) == listedKeys && compareRanks(k, list[listedKeys-1]) >= 0 {
		return
	}
	switch i := slices.IndexFunc(list, func(old RankedKey) bool { return old.Key == k.Key }); {
	case i < 0:
		list = append(list, k)
	case list[i].Score < k.Score:
		list[i] = k
	}
	slices.SortFunc(list, compareRanks)
	*top = list[:min(len(list), listedKeys)]
}

// keyCounter finds the most frequent keys of a stream in bounded memory, by lossy counting. When it has twice keptCounters
// keys, it forgets the rarer half. A key that arrives later may have been among them, so it is ranked as if it had been the
// most frequent of the forgotten keys. So a key with more than one in keptCounters of all calls is never missing, and its count
// is too low by at most this share. The zero value is empty.
type keyCounter struct {
	keys      map[state.KeyID]*countedKey
	forgotten int64 // no forgotten key has had more calls
}

type countedKey struct {
	count  int64 // calls since the counter knows the key
	missed int64 // upper bound of its earlier calls
	latest *RankedKey
}

// add counts a call of a key. latest describes the call, and can be nil.
func (c *keyCounter) add(id state.KeyID, latest *RankedKey) {
	k := c.keys[id]
	if k == nil {
		if c.keys == nil {
			c.keys = map[state.KeyID]*countedKey{}
		}
		if len(c.keys) == 2*keptCounters {
			c.forgetRareKeys()
		}
		k = &countedKey{missed: c.forgotten}
		c.keys[id] = k
	}
	k.count++
	k.latest = latest
}

func (c *keyCounter) forgetRareKeys() {
	bounds := make([]int64, 0, len(c.keys))
	for _, k := range c.keys {
		bounds = append(bounds, k.count+k.missed)
	}
	slices.Sort(bounds)
	c.forgotten = bounds[keptCounters-1]
	maps.DeleteFunc(c.keys, func(_ state.KeyID, k *countedKey) bool { return k.count+k.missed <= c.forgotten })
}

// mostFrequent adds up counters, which must be ordered by time.
func mostFrequent(counters []*keyCounter) (top TopKeys) {
	sums := map[state.KeyID]RankedKey{}
	for _, c := range counters {
		for id, k := range c.keys {
			sum := RankedKey{Key: id}
			if k.latest != nil {
				sum = *k.latest
			}
			sum.Score = sums[id].Score + k.count
			sums[id] = sum
		}
	}
	for _, sum := range sums {
		top.Offer(sum)
	}
	return top
}

// LongestPart returns "load", "method" or "save", and the time of all three parts together.
func (c Call) LongestPart() (part string, total time.Duration) {
	t := c.Times
	total = t.Load + t.Method + t.Save
	switch {
	case t.Method >= max(t.Load, t.Save):
		return "method", total
	case t.Load >= t.Save:
		return "load", total
	}
	return "save", total
}

// keysPerYield is the number of stored keys after which other calls can use the processor.
const keysPerYield = 1024

// StoredSize describes the stored keys of a class.
type StoredSize struct {
	Keys, Bytes int
	Largest     TopKeys
}

// StoredSizes returns the sizes of a tenant's stored keys by class. It reads all resident keys, but only the largest parked keys.
func StoredSizes(ctx context.Context, keys state.KeyReader, tenant state.TenantID) (map[string]*StoredSize, error) {
	sizes, reads := map[string]*StoredSize{}, 0
	for k, err := range keys.Notable(tenant, state.BySize, listedKeys) {
		if err != nil {
			return nil, err
		}
		if reads++; reads%keysPerYield == 0 {
			if err := cpubudget.Yield(ctx); err != nil {
				return nil, err
			}
		}
		class, bytes := k.ID.Space(), k.SizeWithLists()
		size := sizes[class]
		if size == nil {
			size = &StoredSize{}
			if parked, ok := keys.View.ParkedClass(k.ID); ok {
				size.Keys, size.Bytes = parked.Keys, parked.Size
			}
			sizes[class] = size
		}
		if _, isResident := keys.View.StoredKey(k.ID); isResident {
			size.Keys, size.Bytes = size.Keys+1, size.Bytes+bytes
		}
		size.Largest.Offer(RankedKey{Key: k.ID, Score: int64(bytes)})
	}
	return sizes, nil
}
