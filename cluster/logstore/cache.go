package logstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

const (
	// cacheBytes limits the memory for the newest entries. Entries are applied from there, and sent to followers that
	// keep up.
	cacheBytes = 32 << 20
	// cacheEntries limits the number of entries in memory.
	cacheEntries = 512
	// TrailingEntries is the number of entries that always stay in the log. A node that lacks fewer entries needs no
	// snapshot.
	TrailingEntries = 64
)

// entryCache keeps the newest entries of a log store in memory. It also knows the size of all entries, so that the log
// can be limited in bytes.
type entryCache struct {
	raft.LogStore

	maxBytes int // maximum memory use of logs, in bytes

	mu         sync.RWMutex
	logs       []raft.Log // the newest entries, oldest first, without gaps
	bytes      int        // memory use of logs, in bytes
	entrySizes []int      // sizes of the entries in the log, oldest first, without gaps
	nextIndex  uint64     // index that follows the newest entry
	totalBytes int        // sum of entrySizes
}

// readSizes reads all entries of the store to learn their sizes. It returns the error of the first entry that can't be
// read, because Raft would panic at it.
func (c *entryCache) readSizes(store raft.LogStore) error {
	first, err := store.FirstIndex()
	if err != nil {
		return err
	}
	last, err := store.LastIndex()
	if err != nil || last == 0 {
		return err
	}
	for i := first; i <= last; i++ {
		var l raft.Log
		if err := store.GetLog(i, &l); err == nil {
			c.countEntry(&l)
		} else if !errors.Is(err, raft.ErrLogNotFound) { // a missing entry is only a gap, see [RemoveGap]
			return err
		}
	}
	return nil
}

// countEntry adds the size of a new entry to the total. The caller must hold mu.
func (c *entryCache) countEntry(l *raft.Log) {
	if l.Index != c.nextIndex { // a snapshot that another node sent leaves a gap, see [RemoveGap]
		c.entrySizes, c.totalBytes = nil, 0
	}
	c.entrySizes = append(c.entrySizes, len(l.Data))
	c.totalBytes += len(l.Data)
	c.nextIndex = l.Index + 1
}

// GetLog implements raft.LogStore.
func (c *entryCache) GetLog(index uint64, l *raft.Log) error {
	c.mu.RLock()
	if n := len(c.logs); n > 0 && index >= c.logs[0].Index && index <= c.logs[n-1].Index {
		*l = c.logs[index-c.logs[0].Index]
		c.mu.RUnlock()
		return nil
	}
	c.mu.RUnlock()
	return c.LogStore.GetLog(index, l)
}

// StoreLog implements raft.LogStore.
func (c *entryCache) StoreLog(l *raft.Log) error { return c.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (c *entryCache) StoreLogs(logs []*raft.Log) error {
	if err := c.LogStore.StoreLogs(logs); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range logs {
		c.countEntry(l)
		if n := len(c.logs); n > 0 && l.Index != c.logs[n-1].Index+1 {
			c.dropAll()
		}
		c.logs = append(c.logs, *l)
		c.bytes += entryMemory(l)
	}
	drop := 0
	for ; c.bytes > c.maxBytes || len(c.logs)-drop > cacheEntries; drop++ {
		c.bytes -= entryMemory(&c.logs[drop])
	}
	clear(c.logs[:drop]) // lets the garbage collector free their data
	c.logs = c.logs[drop:]
	return nil
}

// entryMemory returns the memory that an entry uses, in bytes.
func entryMemory(l *raft.Log) int {
	const head = 112 // size of the struct raft.Log
	return head + cap(l.Data) + cap(l.Extensions)
}

// dropAll removes all entries from memory. The caller must hold mu.
func (c *entryCache) dropAll() { c.logs, c.bytes = nil, 0 }

// DeleteRange implements raft.LogStore.
func (c *entryCache) DeleteRange(first, last uint64) error {
	c.mu.Lock()
	if n := len(c.logs); n > 0 && last >= c.logs[0].Index && first <= c.logs[n-1].Index {
		c.dropAll()
	}
	c.mu.Unlock()
	if err := c.LogStore.DeleteRange(first, last); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	oldest := c.nextIndex - uint64(len(c.entrySizes))
	switch {
	case last+1 >= c.nextIndex: // truncated: no entry from first on is left
		keep := 0
		if first > oldest {
			keep = int(min(first, c.nextIndex) - oldest)
		}
		c.nextIndex = oldest + uint64(keep)
		c.entrySizes = c.entrySizes[:keep]
	case last >= oldest: // entries at the front were deleted
		c.entrySizes = slices.Clone(c.entrySizes[last+1-oldest:])
	}
	c.totalBytes = 0
	for _, size := range c.entrySizes {
		c.totalBytes += size
	}
	return nil
}

// Retention determines which entries [Store.Trim] deletes.
type Retention struct {
	// Snapshot is the index of the latest snapshot. Later entries always stay, and so do the newest 64.
	Snapshot uint64
	// Unneeded is the index up to which entries are deleted, whatever the size of the log.
	Unneeded uint64
	// MaxBytes limits the size of all entries. Above it, entries after Unneeded are deleted too.
	MaxBytes uint64
}

// Writes to the log wait during a deletion, so one deletion removes at most this many entries and bytes.
const maxDeletedEntries, maxDeletedBytes = 8192, 16 << 20

// trim deletes the oldest entries that r doesn't keep. It stops early if ctx ends.
func (c *entryCache) trim(ctx context.Context, r Retention) error {
	for ctx.Err() == nil {
		last := c.endOfNextDeletion(r)
		if last == 0 {
			return nil
		}
		first, err := c.FirstIndex()
		if err != nil {
			return fmt.Errorf("read the first index of the log: %w", err)
		}
		if err := c.DeleteRange(first, last); err != nil {
			return fmt.Errorf("delete entries %d to %d, which a snapshot holds: %w", first, last, err)
		}
	}
	return context.Cause(ctx)
}

// endOfNextDeletion returns the last index that trim deletes in its next step, or 0 if it has finished.
func (c *entryCache) endOfNextDeletion(r Retention) (last uint64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	oldest, deletedBytes := c.nextIndex-uint64(len(c.entrySizes)), 0
	for i := range min(len(c.entrySizes)-TrailingEntries, maxDeletedEntries) {
		index := oldest + uint64(i)
		isUnwanted := index <= r.Unneeded || uint64(c.totalBytes-deletedBytes) > r.MaxBytes
		if !isUnwanted || index > r.Snapshot || deletedBytes >= maxDeletedBytes {
			break
		}
		last, deletedBytes = index, deletedBytes+c.entrySizes[i]
	}
	return last
}
