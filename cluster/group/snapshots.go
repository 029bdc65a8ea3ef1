package group

import (
	"context"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/raftnet"
	"github.com/limpet-dev/limpet/fsm/state"
)

// logSize measures the log since the latest snapshot, and decides when the next snapshot is due.
//
// A snapshot contains the whole state. With fixed thresholds, a large state would be written again and again, even if
// only a small part of it changes. So the thresholds grow with the size of the latest snapshot: between two snapshots,
// at least as many bytes are added to the log as the latest snapshot has. The cost of snapshots is then proportional to
// the log, and the time of a restart is proportional to the state.
//
// All nodes apply the same log, so each node multiplies its thresholds by a random factor. If all nodes wrote their
// snapshots at the same time, every commit would be delayed.
type logSize struct {
	entries, bytes     atomic.Uint64
	latestSnapshotSize atomic.Uint64 // size of the latest snapshot before compression, in bytes
}

// addEntry adds an applied entry of the given size in bytes.
func (l *logSize) addEntry(bytes int) {
	l.entries.Add(1)
	l.bytes.Add(uint64(bytes))
}

// extraReplayBytes returns how much larger an entry counts because it parks or loads keys. An imported key can have only 60 bytes
// in the log, so a start would otherwise replay over a million of them.
func extraReplayBytes(writes []state.ValueWrite) (bytes int) {
	const eachRow = 128
	for i := range writes {
		if writes[i].Row != "" {
			bytes += eachRow
		}
	}
	return bytes
}

func (l *logSize) reset() {
	l.entries.Store(0)
	l.bytes.Store(0)
}

// randomThresholdFactor returns the factor for a node's next thresholds, from 1 to 1.5. drawn is a random number from 0
// to 1.
func randomThresholdFactor(drawn float64) float64 { return 1 + drawn/2 }

// snapshotSizeFactor returns the size of the latest snapshot as a multiple of SnapshotBytes, but at least 1.
func (l *logSize) snapshotSizeFactor(c *RaftConfig) float64 {
	return max(1, float64(l.latestSnapshotSize.Load())/float64(c.SnapshotBytes))
}

// trailingBytes returns how many bytes of the log may stay on disk after a snapshot.
func (l *logSize) trailingBytes(c *RaftConfig) uint64 {
	return uint64(l.snapshotSizeFactor(c) * float64(c.TrailingBytes))
}

// reachedThresholds reports which thresholds for a new snapshot the log has reached: the number of entries, and their
// bytes. Both thresholds are multiplied by factor.
func (l *logSize) reachedThresholds(c *RaftConfig, factor float64) (entries, bytes bool) {
	scale := factor * l.snapshotSizeFactor(c)
	most := scale * float64(c.SnapshotBytes)
	if c.ReplayBytes > 0 {
		most = min(most, factor*float64(max(c.ReplayBytes, c.SnapshotBytes)))
	}
	return float64(l.entries.Load()) >= scale*float64(c.SnapshotThreshold), float64(l.bytes.Load()) >= most
}

// snapshotRegistrationTime is how long Raft needs to register a snapshot that it has restored. Old log entries are
// deleted only after that.
const snapshotRegistrationTime = 20 * time.Millisecond

// takeDueSnapshots takes a snapshot whenever one is due, and truncates the log, until ctx ends. Raft's own schedule
// isn't used because it ignores the size of snapshots.
func (g *Group) takeDueSnapshots(ctx context.Context) {
	c := &g.cfg.Raft
	tick := time.NewTicker(min(time.Second, c.SnapshotInterval))
	defer tick.Stop()
	nextEntriesCheck, factor := time.Now(), randomThresholdFactor(rand.Float64()) //nolint:gosec // the factor needs no secure source
	for {
		if err := g.removeGap(g.latestSnapshot()); err != nil && ctx.Err() == nil {
			g.log.Warn("failed to repair the log, retrying", "error", err)
		}
		if err := g.cfg.Store.Trim(ctx, g.retention()); err != nil && ctx.Err() == nil {
			g.log.Warn("failed to truncate the log, retrying", "error", err)
		}
		g.cfg.Values.TryPrune()
		select {
		case <-ctx.Done():
			return
		case <-g.machine.restored: // Raft registers the snapshot a moment later
			tick.Reset(min(snapshotRegistrationTime, c.SnapshotInterval))
			continue
		case <-tick.C:
			tick.Reset(min(time.Second, c.SnapshotInterval))
		}
		entries, bytes := g.machine.logSize.reachedThresholds(c, factor)
		if !bytes && (!entries || time.Now().Before(nextEntriesCheck)) {
			continue
		}
		nextEntriesCheck = time.Now().Add(c.SnapshotInterval + rand.N(c.SnapshotInterval)) //nolint:gosec // the interval needs no secure source
		_, err := g.TakeSnapshot(ctx)
		if err == nil || errors.Is(err, raft.ErrNothingNewToSnapshot) {
			factor = randomThresholdFactor(rand.Float64()) //nolint:gosec // the factor needs no secure source
		} else if ctx.Err() == nil {
			g.log.Warn("failed to take a snapshot, retrying", "error", err)
		}
	}
}

// TakeSnapshot takes a snapshot now, and returns the index of the latest one.
func (g *Group) TakeSnapshot(ctx context.Context) (index uint64, err error) {
	if err = g.cfg.Values.Flush(ctx); err == nil {
		err = g.removeGap(g.latestSnapshot()) // the new snapshot would hide the gap
	}
	if err == nil {
		err = Await(ctx, g.raft.Snapshot())
	}
	return g.latestSnapshot().Index, err
}

// LacksLatestSnapshot reports whether Raft's latest snapshot has disappeared from the disk, or has turned out to be
// unreadable. If the snapshots can't be listed, the result is false.
func (g *Group) LacksLatestSnapshot() bool {
	latest := g.latestSnapshot().Index // before the list, because Raft registers a snapshot after it has stored it
	kept, err := g.cfg.Store.Snapshots.List()
	return err == nil && latest > 0 && (len(kept) == 0 || kept[0].Index < latest || g.cfg.Values.FailedToOpen(kept[0].ID))
}

// removeGap removes the entries that don't lead to a snapshot, whose last entry is end. Then the log can continue after end.
func (g *Group) removeGap(end raftnet.EntryID) error {
	if end.Index == 0 {
		return nil
	}
	if err := logstore.RemoveGap(g.cfg.Store.Logs, end.Index, end.Term); err != nil {
		return err
	}
	g.cfg.Transport.SetSnapshotEnd(end)
	return nil
}

// retention returns which entries must stay in the log. Followers keep the same entries as the leader, because any of
// them can be the leader when a server returns.
func (g *Group) retention() logstore.Retention {
	c, slowest := &g.cfg.Raft, uint64(math.MaxUint64)
	r := logstore.Retention{Snapshot: g.latestSnapshot().Index, MaxBytes: g.machine.logSize.trailingBytes(c)}
	if r.Snapshot == 0 {
		return r
	}
	r.Unneeded = r.Snapshot - min(r.Snapshot, c.TrailingLogs)
	if c.KeepsLogForMembers && g.cfg.SlowestMember != nil {
		slowest = g.cfg.SlowestMember()
		if g.cfg.Store.IsDiskLow() { // entries that a member lacks still stay: its disk may have no room for a transfer either
			r.Unneeded = r.Snapshot
		}
	}
	var valueBytes int64
	if !g.cfg.Store.IsDiskNearlyFull() { // other disks don't count: a transfer fills the disk of the node that needs this log
		valueBytes = g.View().ValuesID().Bytes
	}
	return keepForMember(r, slowest, valueBytes)
}

// keepForMember extends r for a member that has the entries up to index. Without them, it would need valueBytes of stored values.
// The limit rises only for a member that is behind the snapshot, because a start reads the whole log.
func keepForMember(r logstore.Retention, index uint64, valueBytes int64) logstore.Retention {
	const valuesPerLogByte = 4
	r.Unneeded = min(r.Unneeded, max(index, 1)-1) // Raft needs the term of a server's last entry
	if index < r.Snapshot {
		r.MaxBytes = max(r.MaxBytes, uint64(valueBytes/valuesPerLogByte))
	}
	return r
}

// countingStream counts the bytes that are read or written.
type countingStream struct {
	io.Reader
	io.Writer

	bytes uint64
}

// Read implements io.Reader.
func (c *countingStream) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	c.bytes += uint64(n)
	return n, err
}

// Write implements io.Writer.
func (c *countingStream) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.bytes += uint64(n)
	return n, err
}

// latestSnapshot returns the last entry of Raft's latest snapshot. Its index is 0 if Raft has no snapshot.
func (g *Group) latestSnapshot() (end raftnet.EntryID) {
	stats := g.raft.Stats() // has decimal numbers
	end.Index, _ = strconv.ParseUint(stats["last_snapshot_index"], 10, 64)
	end.Term, _ = strconv.ParseUint(stats["last_snapshot_term"], 10, 64)
	return end
}
