package erasure

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file frees the space of deleted and overwritten values while the disk is low. Each node watches its own disk, because one
// nearly full follower makes the whole cluster refuse calls.
//
// An attempt begins with the steps that need the least room, and each step makes room for the next:
//
//  1. It deletes the checkpoint of the older snapshot, which writes nothing.
//  2. It replaces the snapshots. That frees the tables that only their checkpoints have kept, and lets the log shrink.
//  3. It compacts the values in slices, and replaces the snapshots after each.
//
// Unlike a round, an attempt keeps the entries that other nodes still need, so it proves nothing about erasure. It waits for
// no turn, because calls may be refused meanwhile.

const (
	// notableShare is the part of the disk's reserve that must be deleted or become free to end the pause after an attempt.
	notableShare = 64
	// flushShare is the part of the reserve that the values in memory can need when they are written to a table.
	flushShare = 64
	// minAttemptPause is shorter than the pause between failed rounds, because calls may be refused meanwhile.
	minAttemptPause = 10 * time.Second
	// maxExtraPause limits attempt.extraPause.
	maxExtraPause = time.Hour
)

// attempt describes the latest attempt to free space.
type attempt struct {
	values   state.ValuesID // at its beginning; Bytes is the highest number since then
	free     uint64         // free space at its beginning if it has failed, and otherwise at its end
	err      error
	pauseEnd time.Time
	// extraPause follows pauseEnd if the values have only small changes. It doubles with each attempt that has no other reason.
	// Otherwise, a trickle of calls would rewrite the values all the time on a disk that other files keep low.
	extraPause time.Duration
}

// isWorthRepeating reports whether another attempt could free more, and returns the extraPause of that attempt. Deletions start it
// at once, because an operator waits for their effect. Overwritten values and the log wait for the end of the pause.
func (a *attempt) isWorthRepeating(values state.ValuesID, free, size uint64) (_ bool, extraPause time.Duration) {
	notable := logstore.Reserve(size) / notableShare
	hasDeletions, hasMoreRoom := values.Bytes+int64(notable) < a.values.Bytes, free > a.free+notable
	switch {
	case hasDeletions || (errors.Is(a.err, clusterapi.ErrNoRoom) && hasMoreRoom):
		return true, 0
	case a.err != nil || free+notable < a.free:
		return !time.Now().Before(a.pauseEnd), 0
	}
	return values.Changes != a.values.Changes && time.Since(a.pauseEnd) >= a.extraPause, min(max(2*a.extraPause, minAttemptPause), maxExtraPause)
}

// freeSpaceWhenLow makes attempts while the disk is low, until ctx ends.
func (e *Eraser) freeSpaceWhenLow(ctx context.Context) {
	var last *attempt
	for range awake.Ticks(ctx, time.Second) {
		free, size := e.cfg.DiskSpace()
		if free >= logstore.ReserveAfterRefusal(size) {
			e.spaceProblem.Store(nil)
		}
		if !logstore.IsLow(free, size) {
			last = nil
			continue
		}
		view := e.cfg.View()
		if view.ClusterID() == "" {
			continue
		}
		shouldTry, extraPause := true, time.Duration(0)
		if last != nil {
			shouldTry, extraPause = last.isWorthRepeating(view.ValuesID(), free, size)
		}
		if !shouldTry {
			last.values.Bytes = max(last.values.Bytes, view.ValuesID().Bytes)
			continue
		}
		began := time.Now()
		last = &attempt{values: view.ValuesID(), free: free, extraPause: extraPause, err: e.freeSpace(ctx)}
		last.pauseEnd = time.Now().Add(max(minAttemptPause, pausePerWork*time.Since(began)))
		if ctx.Err() != nil {
			return
		}
		freeNow, _ := e.cfg.DiskSpace()
		if last.err == nil {
			last.free = freeNow
			e.cfg.Log.Info("freed the space of deleted state, because the disk is low", "free_before", free, "free_now", freeNow, "took", time.Since(began).Round(time.Second))
		} else {
			e.cfg.Log.Warn("failed to free the space of deleted state, retrying", "free", freeNow, "error", last.err)
		}
		e.reportSpaceProblem(last.err)
	}
}

// freeSpace makes one attempt.
func (e *Eraser) freeSpace(ctx context.Context) error {
	e.cfg.Values.PruneOlderSnapshots()
	for range logstore.TrailingEntries { // the newest entries always stay in the log, and can be large
		if _, err := e.cfg.AddEntry(ctx); err != nil {
			return err
		}
	}
	if _, err := e.replaceSnapshots(ctx); err != nil {
		return err
	}
	_, compactErr := e.compactValues(ctx, func(context.Context, int64) (int64, error) {
		return max(lowDiskRate, usualRate(e.cfg.View().ValuesID().Bytes, e.deadline())), nil
	})
	if compactErr != nil && !errors.Is(compactErr, clusterapi.ErrNoRoom) {
		return compactErr
	}
	if _, err := e.replaceSnapshots(ctx); err != nil { // also frees the slices that did fit
		return err
	}
	return compactErr
}

// checkRoomForFlush returns [clusterapi.ErrNoRoom] if the values in memory may not fit on the disk. Snapshots and compactions write
// them first, and a failure of that write would stop the node.
func (e *Eraser) checkRoomForFlush() error {
	if free, size := e.cfg.DiskSpace(); free < logstore.Reserve(size)/flushShare {
		return fmt.Errorf("%w for a snapshot", clusterapi.ErrNoRoom)
	}
	return nil
}

// reportSpaceProblem records why the disk is still nearly full after an attempt that has returned err.
func (e *Eraser) reportSpaceProblem(err error) {
	free, size := e.cfg.DiskSpace()
	switch {
	case free >= logstore.ReserveAfterRefusal(size) || (free >= logstore.Reserve(size) && !e.cfg.View().Settings().IsDiskNearlyFull):
		e.spaceProblem.Store(nil)
	case err != nil:
		e.spaceProblem.Store(new(e.explain(err)))
	default:
		e.spaceProblem.Store(new(fmt.Sprintf("the disk needs %s of free space, and compacting the stored state has freed too little; %s; delete keys or other files, or enlarge the disk",
			clusterapi.Size(logstore.ReserveAfterRefusal(size)), e.cfg.DescribeDiskUse())))
	}
}

// explain returns the text of an error for [Eraser.Problem]. Deleting keys is no remedy for a lack of room, because it needs room itself.
func (e *Eraser) explain(err error) string {
	if !errors.Is(err, clusterapi.ErrNoRoom) {
		return err.Error()
	}
	return fmt.Sprintf("%v; %s; delete other files or enlarge the disk, and the node continues by itself", err, e.cfg.DescribeDiskUse())
}
