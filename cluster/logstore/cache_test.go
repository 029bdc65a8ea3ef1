package logstore

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
)

func entriesFrom(first uint64, count, size int) (logs []*raft.Log) {
	for i := range count {
		logs = append(logs, &raft.Log{Index: first + uint64(i), Term: 1, Data: bytes.Repeat([]byte{byte(first) + byte(i)}, size)})
	}
	return logs
}

func TestCacheIsLimitedInBytes(t *testing.T) {
	for _, c := range []struct {
		name        string
		size, count int
		cached      int // expected number of entries in memory at the end
	}{
		{"small entries", 10, 2000, cacheEntries},
		{"entries that fill the cache", 3000, 1000, 1 << 20 / (3000 + 112)},
		{"large entries", 300 << 10, 20, 3},
		{"entries larger than the cache", 2 << 20, 3, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			store := &entryCache{LogStore: raft.NewInmemStore(), maxBytes: 1 << 20}
			for _, l := range entriesFrom(1, c.count, c.size) {
				if err := store.StoreLog(l); err != nil {
					t.Fatal(err)
				}
				held := 0
				for i := range store.logs {
					held += len(store.logs[i].Data)
				}
				if held > store.maxBytes || len(store.logs) > cacheEntries {
					t.Fatalf("after entry %d, got %d entries with %d bytes in memory", l.Index, len(store.logs), held)
				}
			}
			if len(store.logs) != c.cached {
				t.Errorf("got %d entries in memory, want %d", len(store.logs), c.cached)
			}
			for _, want := range entriesFrom(1, c.count, c.size) {
				var got raft.Log
				if err := store.GetLog(want.Index, &got); err != nil || got.Index != want.Index || !bytes.Equal(got.Data, want.Data) {
					t.Fatalf("entry %d: got entry %d, %v", want.Index, got.Index, err)
				}
			}
		})
	}
}

func TestCacheMatchesItsStore(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		below := raft.NewInmemStore()
		c := &entryCache{LogStore: below, maxBytes: 3000}
		next, snapshot := uint64(1), uint64(0)
		for step := range 60 {
			first, _ := below.FirstIndex()
			switch last := next - 1; {
			case first > 0 && r.IntN(10) == 0 && last > first: // a follower truncates its log
				from := first + r.Uint64N(last-first+1)
				if err := c.DeleteRange(from, last); err != nil {
					t.Fatal(err)
				}
				next = from
			case first > 0 && r.IntN(10) == 0 && last > first+1: // Raft deletes old entries after a snapshot
				if err := c.DeleteRange(first, first+r.Uint64N(last-first)); err != nil {
					t.Fatal(err)
				}
			case first > 0 && r.IntN(10) == 0: // another node sends a snapshot
				snapshot, next = last+5, last+6
				if err := c.DeleteRange(first, last); err != nil {
					t.Fatal(err)
				}
			case first > 0 && r.IntN(5) == 0:
				if err := c.trim(t.Context(), Retention{Snapshot: snapshot, MaxBytes: 2000}); err != nil {
					t.Fatal(err)
				}
			default:
				list := entriesFrom(next, 1+r.IntN(30), r.IntN(200))
				for _, l := range list {
					l.Term = uint64(step)
				}
				if err := c.StoreLogs(list); err != nil {
					t.Fatal(err)
				}
				next += uint64(len(list))
				snapshot = max(snapshot, next/2)
			}
			size := 0
			first, _ = below.FirstIndex()
			for i := first; i < next && first > 0; i++ {
				var got, want raft.Log
				if err := errors.Join(c.GetLog(i, &got), below.GetLog(i, &want)); err != nil || got.Term != want.Term || !bytes.Equal(got.Data, want.Data) {
					t.Fatalf("seed %d, step %d: entry %d of term %d: got term %d, %v", seed, step, i, want.Term, got.Term, err)
				}
				size += len(want.Data)
			}
			if c.totalBytes != size {
				t.Fatalf("seed %d, step %d: the entries have %d bytes, got %d from the cache", seed, step, size, c.totalBytes)
			}
		}
	}
}

// Raft itself limits only the number of entries, and 4,096 entries can have many gigabytes.
func TestTrimLimitsTheLogInBytes(t *testing.T) {
	for _, c := range []struct {
		name        string
		size, count int
		snapshot    uint64
		unneeded    uint64
		limit       int
		first       uint64 // expected first index of the log
		restarted   bool
	}{
		{name: "small entries stay", size: 10, count: 1000, snapshot: 900, limit: 10_000, first: 1},
		{name: "as many as the limit allows", size: 100, count: 1000, snapshot: 900, limit: 50_000, first: 501},
		{name: "entries from before a restart", size: 100, count: 1000, snapshot: 900, limit: 50_000, first: 501, restarted: true},
		{name: "entries after the snapshot stay", size: 100, count: 1000, snapshot: 200, limit: 50_000, first: 201},
		{name: "without a snapshot all entries stay", size: 100, count: 1000, limit: 50_000, first: 1},
		{name: "the newest entries stay at any size", size: 1000, count: 1000, snapshot: 1000, limit: 5000, first: 1001 - TrailingEntries},
		{name: "unneeded entries go below the limit", size: 10, count: 1000, snapshot: 900, unneeded: 300, limit: 10_000, first: 301},
		{name: "unneeded entries after the snapshot stay", size: 10, count: 1000, snapshot: 200, unneeded: 300, limit: 10_000, first: 201},
		{name: "more entries than one deletion takes", size: 1, count: 20_000, snapshot: 19_000, unneeded: 18_000, limit: 50_000, first: 18_001},
		{name: "fewer entries than the minimum", size: 1000, count: 20, snapshot: 20, limit: 5000, first: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			store := raft.NewInmemStore()
			log := &entryCache{LogStore: store, maxBytes: cacheBytes}
			if err := log.StoreLogs(entriesFrom(1, c.count, c.size)); err != nil {
				t.Fatal(err)
			}
			if c.restarted {
				log = &entryCache{LogStore: store, maxBytes: cacheBytes}
				if err := log.readSizes(store); err != nil {
					t.Fatal(err)
				}
			}
			for range 2 { // the second call changes nothing
				if err := log.trim(t.Context(), Retention{Snapshot: c.snapshot, Unneeded: c.unneeded, MaxBytes: uint64(c.limit)}); err != nil {
					t.Fatal(err)
				}
				first, err := store.FirstIndex()
				last, err2 := store.LastIndex()
				if err := errors.Join(err, err2); err != nil || first != c.first || last != uint64(c.count) {
					t.Errorf("got entries %d to %d, %v; want %d to %d", first, last, err, c.first, c.count)
				}
			}
		})
	}
}
