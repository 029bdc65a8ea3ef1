// Package erasure removes deleted state from the files of a node within the setting erase-within, and checks the remaining
// state once a day.
//
// Deleted values stay in tables until a compaction, in checkpoints and snapshots until newer ones replace them, and in the log,
// its free pages and its journal. Each node works alone, in rounds. A round begins every third of the deadline:
//
//  1. It notes the time, and the log index that contains all deletions until then.
//  2. It compacts the values, and replaces all snapshots.
//  3. It erases the log up to the index of the previous round. So a node that was away since then still needs only the log.
//  4. It waits until no backup or transfer uses the old files.
//
// A deletion is therefore gone at the end of the second round after it, which leaves a third of the deadline for delays. A
// round that begins late erases the log up to its own index.
//
// A disk that runs low can't wait for the next round. free_space.go then compacts the values at once.
package erasure

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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
	Compact(ctx context.Context, beforeSlice func(bytes int64) error) (isErased func() bool, err error)
	LimitCompactions(bytesPerSecond int64)
	Check(ctx context.Context) error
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
	// Offset is between 0 and 1. The higher it is, the earlier the first round of a new node begins. Nodes with different offsets
	// don't compact at the same time.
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
}

// age returns for how long deleted state may have stayed in the files.
func (r *record) age() time.Duration {
	if r.ErasedUntil.IsZero() {
		return time.Since(r.FirstStart)
	}
	return time.Since(r.ErasedUntil)
}

// Eraser runs the rounds of one node.
type Eraser struct {
	cfg     Config
	record  atomic.Pointer[record]
	isSaved bool // whether the stable store has a record; only Run uses it
	// compacting is full while the values are compacted, by a round or to free space.
	compacting chan struct{}
	// roundProblem and spaceProblem are the two parts of [Eraser.Problem]. Each is nil after a success.
	roundProblem, spaceProblem atomic.Pointer[string]
}

// Open reads the progress of a node.
func Open(cfg Config) (*Eraser, error) {
	e, now := &Eraser{cfg: cfg, compacting: make(chan struct{}, 1)}, time.Now()
	r := record{FirstStart: now, Began: now.Add(-time.Duration(cfg.Offset * float64(maxOffset))), Checked: now}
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
	e.isSaved = len(raw) > 0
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
		if err := errors.Join(e.eraseIfDue(ctx), e.checkIfDue(ctx)); err != nil && ctx.Err() == nil {
			failedAt, wantedPause = time.Now(), max(minRetryPause, pausePerWork*time.Since(began))
			e.cfg.Log.Warn("failed to maintain the files, retrying", "again_in", pause(), "error", err)
		}
	}
}

// isDue reports whether an interval has passed since last. It is also true if the clock was set back by more than the interval.
func isDue(last time.Time, interval time.Duration) bool { return time.Since(last).Abs() >= interval }

// eraseIfDue runs a round if it is due.
func (e *Eraser) eraseIfDue(ctx context.Context) error {
	r, interval := *e.record.Load(), e.deadline()/roundsPerDeadline
	if isDue(r.Began, interval) {
		isLate := r.age() > e.deadline()-interval/2
		if err := e.runRound(ctx, &r, isLate); err != nil {
			e.roundProblem.Store(new(e.explain(err)))
			return fmt.Errorf("erase deleted state: %w", err)
		}
		e.roundProblem.Store(nil)
	} else if e.isSaved {
		return nil
	}
	return e.save(r)
}

// checkIfDue checks the values if that is due.
func (e *Eraser) checkIfDue(ctx context.Context) error {
	r := *e.record.Load()
	if !isDue(r.Checked, checkInterval) {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r.Checked = time.Now()
	// The store itself reports damage, and another check wouldn't change that.
	if err := e.cfg.Values.Check(ctx); err != nil && !errors.Is(err, state.ErrWrongValues) && !errors.Is(err, logstore.ErrDamaged) {
		return fmt.Errorf("check the stored state: %w", err)
	}
	return e.save(r)
}

func (e *Eraser) save(r record) error {
	raw, err := json.Marshal(r)
	if err == nil {
		err = e.cfg.Stable.Set([]byte(recordKey), raw)
	}
	if err == nil {
		e.record.Store(&r)
		e.isSaved = true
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
	isErased, err := e.compactValues(ctx)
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
	waitBegan := time.Now()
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

// compactValues takes snapshots on the way, because their checkpoints keep the old files beside the new ones.
func (e *Eraser) compactValues(ctx context.Context) (isErased func() bool, err error) {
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
	return e.cfg.Values.Compact(ctx, func(bytes int64) (err error) {
		e.cfg.Values.LimitCompactions(compactionRate(e.cfg.View().ValuesID().Bytes, e.deadline()))
		free, size := e.cfg.DiskSpace()
		needed := uint64(2 * bytes) // rows can be rewritten at several levels
		switch {
		case bytes > 0 && logstore.IsLow(free-min(free, needed), size):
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

// compactionRate returns how many bytes a round may write in a second. The pauses for this rate take at most a quarter of the
// time between two rounds.
func compactionRate(valueBytes int64, deadline time.Duration) int64 {
	const gentleRate, writesPerByte = 32 << 20, 3
	return max(gentleRate, int64(float64(writesPerByte*valueBytes)/(deadline/roundsPerDeadline/4).Seconds()))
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
