// Package erasure removes deleted state from the files of a node within the setting erase-within, and checks the remaining
// state once a day.
//
// Deleted values stay in tables until a compaction, in checkpoints and snapshots until newer ones replace them, and in the log,
// its free pages and its journal. Each node erases its own files, in rounds. A round begins every third of the deadline:
//
//  1. It notes the time, and the log index that contains all deletions until then.
//  2. It compacts the values, and replaces all snapshots.
//  3. It erases the log up to the index of the previous round. So a node that was away since then still needs only the log.
//  4. It waits until no backup or transfer uses the old files.
//
// A deletion is therefore gone at the end of the second round after it, which leaves a third of the deadline for delays. A
// round that begins late erases the log up to its own index.
//
// pace.go uses a part of that third to protect calls: the nodes take turns with steps 2 and 3, and limit their rate.
//
// A disk that runs low can't wait for the next round. free_space.go then compacts the values at once.
package erasure

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	roundsPerDeadline = 3
	checkInterval     = 24 * time.Hour
	tick              = 5 * time.Second // a quarter of the shortest time between two rounds
	checkRate         = 64 << 20        // bytes per second
	maxOffset         = 12 * time.Hour
	// A failure is followed by a pause of pausePerWork times its duration, and at least minRetryPause.
	minRetryPause, pausePerWork = time.Minute, 10
	// A snapshot follows each time that a compaction has rewritten this share of the values, and at least minBytesPerSnapshot.
	snapshotsPerRound, minBytesPerSnapshot = 8, 256 << 20
	// recordKey is the key of the record in Raft's stable store.
	recordKey = "limpet.erasure"
)

// Values contains the methods of valuestore.Store that a round needs.
type Values interface {
	Compact(ctx context.Context, beforeSlice func(bytes, remaining int64) error) (isErased func() bool, err error)
	LimitCompactions(bytesPerSecond int64)
	Check(ctx context.Context, bytesPerSecond int64) error
	TryPrune()
	PruneOlderSnapshots()
}

// Config connects an [Eraser] to its node.
type Config struct {
	Stable raft.StableStore
	Values Values
	View   func() state.View
	// AddEntry commits a log entry without effects. It returns an index that this node has applied, and that is at least the
	// entry's.
	AddEntry func(context.Context) (index uint64, err error)
	// TakeSnapshot takes a snapshot, and returns its index. Snapshots is the number of snapshots that the node keeps.
	TakeSnapshot func(context.Context) (index uint64, err error)
	Snapshots    int
	// EraseLog is [logstore.Store.Erase].
	EraseLog func(ctx context.Context, snapshot, upTo uint64) error
	// DiskSpace and DescribeDiskUse are the functions of [logstore] for the data directory.
	DiskSpace       func() (free, size uint64)
	DescribeDiskUse func() string
	// Name is the name of this node, and IsLeader reports whether it leads.
	Name     string
	IsLeader func() bool
	// AskTurns returns [Eraser.Turn] of the other nodes that answer soon.
	AskTurns func(context.Context) []Turn
	// Offset is between 0 and 1. The higher it is, the earlier the first round and the first check of a new node begin. So nodes
	// seldom wait for their turn, and don't check at the same time.
	Offset float64
	Log    hclog.Logger
}

// record is the progress of a node. It is stored, so that restarts don't delay the next round.
type record struct {
	// FirstStart is when the node first ran a release with erasure.
	FirstStart time.Time `json:"first_start"`
	// Began and Index belong to the latest complete round. Before the first one, Index is 0.
	Began time.Time `json:"began"`
	Index uint64    `json:"index"`
	// ErasedUntil is the time before which all deleted state is gone. It is zero if no round has proven that yet.
	ErasedUntil time.Time `json:"erased_until"`
	Checked     time.Time `json:"checked"`
	// Worked is how long the latest complete round has needed for steps 2 and 3, without waiting for its turn.
	Worked time.Duration `json:"worked"`
	// Deadline is the latest known value of erase-within. GraceUntil is set when that value falls; see noteDeadline.
	Deadline   time.Duration `json:"deadline"`
	GraceUntil time.Time     `json:"grace_until"`
}

// age returns for how long deleted state may have stayed in the files.
func (r *record) age() time.Duration { return time.Since(r.oldestDeletion()) }

// oldestDeletion returns the time of the earliest deletion whose state may still be in the files.
func (r *record) oldestDeletion() time.Time {
	if r.ErasedUntil.IsZero() {
		return r.FirstStart
	}
	return r.ErasedUntil
}

// Eraser runs the rounds of one node.
type Eraser struct {
	cfg    Config
	record atomic.Pointer[record]
	phase  atomic.Int32
	// compacting is full while the values are compacted, by a round or to free space.
	compacting chan struct{}
	// roundProblem and spaceProblem are the two parts of [Eraser.Problem]. Each is nil after a success.
	roundProblem, spaceProblem atomic.Pointer[string]
	// wasCheckTooSlow is true if the latest check has run out of time before a round. Only Run uses it.
	wasCheckTooSlow bool
}

// Open reads the progress of a node.
func Open(cfg Config) (*Eraser, error) {
	e, now := &Eraser{cfg: cfg, compacting: make(chan struct{}, 1)}, time.Now()
	earlier := now.Add(-time.Duration(cfg.Offset * float64(maxOffset)))
	r := record{FirstStart: now, Began: earlier, Checked: earlier}
	raw, err := cfg.Stable.Get([]byte(recordKey))
	switch {
	case len(raw) > 0:
		err = json.Unmarshal(raw, &r)
	case logstore.IsMissingKey(err):
		err = nil
	}
	if err != nil {
		return nil, fmt.Errorf("read when deleted state was last erased: %w", err)
	}
	e.record.Store(&r)
	return e, nil
}

// Status returns the time before which all deleted state is gone from the files, and whether that is longer ago than the
// deadline allows. The time is zero on a new node.
func (e *Eraser) Status() (erasedUntil time.Time, isOverdue bool) {
	r := e.record.Load()
	return r.ErasedUntil, r.age() > e.deadline()
}

// Problem returns why the latest round has failed, or why the disk stays nearly full, with the next step. It is usually empty.
func (e *Eraser) Problem() string {
	if problem := cmp.Or(e.spaceProblem.Load(), e.roundProblem.Load()); problem != nil {
		return *problem
	}
	return ""
}

func (e *Eraser) deadline() time.Duration {
	s := e.cfg.View().Settings()
	return s.ErasureDeadline()
}

// Run starts rounds and checks when they are due, and frees space when the disk is low, until ctx ends.
func (e *Eraser) Run(ctx context.Context) {
	var freeing sync.WaitGroup // a round can wait for a backup, and a check can take hours
	defer freeing.Wait()
	freeing.Go(func() { e.freeSpaceWhenLow(ctx) })
	var failedAt time.Time
	var wantedPause time.Duration
	pause := func() time.Duration { return min(wantedPause, e.deadline()/roundsPerDeadline/4).Round(time.Second) }
	for range awake.Ticks(ctx, tick) {
		if time.Since(failedAt) < pause() || e.cfg.View().ClusterID() == "" {
			continue
		}
		began := time.Now()
		if err := e.runDueWork(ctx); err != nil && ctx.Err() == nil {
			failedAt, wantedPause = time.Now(), max(minRetryPause, pausePerWork*time.Since(began))
			e.cfg.Log.Warn("failed to maintain the files, retrying", "again_in", pause(), "error", err)
		}
	}
}

// isDue reports whether an interval has passed since last. It is also true if the clock was set back by more than the interval.
func isDue(last time.Time, interval time.Duration) bool { return time.Since(last).Abs() >= interval }

// untilRound returns the time until the next round is due, or 0 if it is due.
func (e *Eraser) untilRound() time.Duration {
	began, interval := e.record.Load().Began, e.deadline()/roundsPerDeadline
	if isDue(began, interval) {
		return 0
	}
	return time.Until(began.Add(interval))
}

// runDueWork runs a round and a check, if they are due.
func (e *Eraser) runDueWork(ctx context.Context) (err error) {
	if r := *e.record.Load(); r.noteDeadline(e.deadline()) { // also stores the first record of a node
		err = e.save(r)
	}
	isRoundDue := e.untilRound() == 0
	if isRoundDue {
		err = errors.Join(err, e.erase(ctx))
	}
	return errors.Join(err, e.checkIfDue(ctx, isRoundDue))
}

// erase runs a round, and records its result.
func (e *Eraser) erase(ctx context.Context) error {
	e.phase.Store(phaseWaiting)
	defer e.phase.Store(phaseIdle)
	r, deadline := *e.record.Load(), e.deadline()
	isLate := r.age() > deadline-deadline/roundsPerDeadline/2
	if err := e.runRound(ctx, &r, isLate); err != nil {
		e.roundProblem.Store(new(e.explain(err)))
		return fmt.Errorf("erase deleted state: %w", err)
	}
	e.roundProblem.Store(nil)
	return e.save(r)
}

// checkIfDue checks the values if that is due. A check keeps old files, and can take hours, so it must not run into the next
// round. If the time is too short, the check waits until it follows a round, and then reads as fast as necessary.
//
// A check that has run out of time begins at the first row again, and would be stopped at the same place. So the second try reads at
// full speed and to its end. If that makes the round late, [Eraser.Status] reports it.
func (e *Eraser) checkIfDue(ctx context.Context, followsRound bool) error {
	r := *e.record.Load()
	if !isDue(r.Checked, checkInterval) {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	left := e.untilRound()
	if left == 0 { // rounds fail, perhaps because of damage, or follow each other without a break
		left = e.deadline() / roundsPerDeadline / 4
	}
	neededRate := rateFor(2*e.cfg.View().ValuesID().Bytes, left) // the keys of the rows count towards the rate too
	if neededRate > checkRate && !followsRound {
		return nil
	}
	rate := max(checkRate, neededRate)
	if e.wasCheckTooSlow {
		rate, left = math.MaxInt64, math.MaxInt64
	}
	checking, cancel := context.WithTimeout(ctx, left)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	deadline := e.deadline()
	watcher.Go(func() {
		for range awake.Ticks(checking, tick) {
			if e.deadline() < deadline {
				cancel()
			}
		}
	})
	r.Checked = time.Now()
	e.phase.Store(phaseChecking)
	defer e.phase.Store(phaseIdle)
	switch err := e.cfg.Values.Check(checking, rate); {
	case err == nil, errors.Is(err, state.ErrWrongValues), errors.Is(err, logstore.ErrDamaged):
		e.wasCheckTooSlow = false
		return e.save(r) // the store itself reports damage, and another check wouldn't change that
	case checking.Err() != nil && ctx.Err() == nil: // an error would delay the round
		e.wasCheckTooSlow = errors.Is(checking.Err(), context.DeadlineExceeded)
		e.cfg.Log.Warn("stopped the daily check of the stored state for an erasure, and will repeat it; if this happens often, lengthen the setting erase-within")
		return nil
	default:
		return fmt.Errorf("check the stored state: %w", err)
	}
}

func (e *Eraser) save(r record) error {
	raw, err := json.Marshal(r)
	if err == nil {
		err = e.cfg.Stable.Set([]byte(recordKey), raw)
	}
	if err == nil {
		e.record.Store(&r)
	}
	return err
}

// runRound runs one round, and updates r if it succeeds.
func (e *Eraser) runRound(ctx context.Context, r *record, isLate bool) error {
	began := time.Now()
	index, err := e.cfg.AddEntry(ctx)
	if err != nil {
		return err
	}
	upTo, until := r.Index, r.Began
	if isLate || r.Index > index { // a recovery can have shortened the log
		upTo, until = index, began
	}
	for last := index; last < upTo+logstore.TrailingEntries; { // the newest entries always stay in the log
		if last, err = e.cfg.AddEntry(ctx); err != nil {
			return err
		}
	}
	p := &pacer{eraser: e, record: r, began: began}
	if _, err := p.awaitTurn(ctx, e.cfg.View().ValuesID().Bytes); err != nil {
		return err
	}
	isErased, err := e.compactValues(ctx, p.awaitTurn)
	if err == nil {
		_, err = p.awaitTurn(ctx, 0)
	}
	var snapshot uint64
	if err == nil {
		snapshot, err = e.replaceSnapshots(ctx)
	}
	if err == nil {
		err = e.cfg.EraseLog(ctx, snapshot, upTo)
	}
	if err != nil {
		return err
	}
	e.phase.Store(phaseFinishing)
	waitBegan := time.Now()
	r.Worked = time.Since(began) - p.waited
	for range awake.Ticks(ctx, time.Second) {
		if !isErased() {
			if time.Since(waitBegan) >= e.deadline()/roundsPerDeadline {
				return errors.New("a backup or a transfer to another node still uses the old files, or they can't be deleted")
			}
			continue
		}
		if r.Began, r.Index = began, index; upTo > 0 {
			r.ErasedUntil = until
			e.cfg.Log.Info("erased deleted state from the files", "deleted_before", until.UTC().Format(time.RFC3339), "took", time.Since(began).Round(time.Second))
		}
		return nil
	}
	return context.Cause(ctx)
}

// compactValues takes snapshots on the way, because their checkpoints keep the old files beside the new ones. Before
// each slice with work, it calls pace with the size of the remaining files, and limits compactions to the returned rate.
func (e *Eraser) compactValues(ctx context.Context, pace func(ctx context.Context, remaining int64) (rate int64, _ error)) (isErased func() bool, err error) {
	select {
	case e.compacting <- struct{}{}:
		defer func() { <-e.compacting }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if err := e.checkRoomForFlush(); err != nil {
		return nil, err
	}
	var rewritten int64
	defer e.cfg.Values.LimitCompactions(0)
	return e.cfg.Values.Compact(ctx, func(bytes, remaining int64) error {
		if bytes == 0 {
			return nil
		}
		rate, err := pace(ctx, remaining)
		if err != nil {
			return err
		}
		e.cfg.Values.LimitCompactions(rate)
		free, size := e.cfg.DiskSpace()
		needed := uint64(2 * bytes) // rows can be rewritten at several levels
		switch {
		case logstore.IsLow(free-min(free, needed), size):
			rewritten = 0
			_, err = e.replaceSnapshots(ctx)
		case rewritten >= max(minBytesPerSnapshot, e.cfg.View().ValuesID().Bytes/snapshotsPerRound):
			rewritten = 0
			_, err = e.takeSnapshot(ctx)
		}
		rewritten += bytes
		return err
	})
}

// replaceSnapshots takes snapshots until all earlier ones are gone, and returns the index of the last one.
func (e *Eraser) replaceSnapshots(ctx context.Context) (index uint64, err error) {
	for range e.cfg.Snapshots {
		if index, err = e.takeSnapshot(ctx); err != nil {
			return 0, err
		}
	}
	e.cfg.Values.TryPrune()
	return index, nil
}

// takeSnapshot adds an entry first, because Raft takes no snapshot of a node that has applied nothing since its start.
func (e *Eraser) takeSnapshot(ctx context.Context) (index uint64, err error) {
	if err := e.checkRoomForFlush(); err != nil {
		return 0, err
	}
	if _, err := e.cfg.AddEntry(ctx); err != nil {
		return 0, err
	}
	return e.cfg.TakeSnapshot(ctx)
}
