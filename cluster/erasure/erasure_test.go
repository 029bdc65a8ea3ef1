package erasure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// fakeNode records when its log is erased and when its values are checked, in hours after its first start.
type fakeNode struct {
	t      *testing.T
	began  time.Time
	stable raft.StableStore
	eraser *Eraser
	stop   func()

	mu            sync.Mutex
	view          state.View
	entries       []time.Time // when each entry was added
	snapshots     int
	noLeaderUntil time.Time
	backupUntil   time.Time
	checkErr      error
	readRate      int64 // bytes per second that a check can reach; 0 for any rate
	rate          int64 // only the eraser changes it
	// A compaction has slices of 1 GB. The old files need room until two snapshots have followed, and Prune.
	slices, free, oldFiles int64
	neededBeyondSlice      int64 // room that a slice needs in addition to its own size
	deleted                int64 // space that the next compaction frees
	compactions            int
	erased, checks         []string

	// cluster is nil for a single node. Otherwise, a slice takes the time for its rate, or for diskRate if that is lower.
	cluster  *fakeCluster
	name     string
	diskRate int64
}

func startFakeNode(t *testing.T) *fakeNode {
	t.Helper()
	n := &fakeNode{t: t, began: time.Now(), stable: raft.NewInmemStore(), free: 100}
	n.setDeadline(0)
	n.start()
	t.Cleanup(func() { n.stop() })
	return n
}

func (n *fakeNode) setDeadline(d time.Duration) {
	s := state.New()
	s.SetClusterID("c")
	s.SetSettings(settings.Settings{Disk: settings.Disk{EraseWithin: d}})
	n.locked(func() { n.view = s.View })
}

func (n *fakeNode) locked(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func (n *fakeNode) hours(at time.Time) int { return int(at.Sub(n.began).Round(time.Hour).Hours()) }

func (n *fakeNode) start() {
	var err error
	if n.eraser, err = Open(Config{
		Stable: n.stable, Values: n, Snapshots: 2, AddEntry: n.addEntry, EraseLog: n.eraseLog, Log: hclog.NewNullLogger(),
		View: func() (v state.View) { n.locked(func() { v = n.view }); return v },
		DiskSpace: func() (free, size uint64) {
			n.locked(func() { free = uint64(max(0, (n.free-n.oldFiles)*1e9+int64(logstore.LogReserve(1000e9)))) })
			return free, 1000e9
		},
		Name: n.name, IsLeader: func() bool { return n.cluster.isLeader(n) }, AskTurns: func(context.Context) []Turn { return n.cluster.askTurns(n) },
		DescribeDiskUse: func() string { return "USE" },
		TakeSnapshot: func(context.Context) (index uint64, _ error) {
			n.locked(func() { n.snapshots, index = n.snapshots+1, uint64(len(n.entries)) })
			return index, nil
		},
	}); err != nil {
		n.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(n.t.Context())
	var running sync.WaitGroup
	running.Go(func() { n.eraser.Run(ctx) })
	n.stop = func() { cancel(); running.Wait() }
}

func (n *fakeNode) addEntry(context.Context) (uint64, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Now().Before(n.noLeaderUntil) {
		return 0, errors.New("no leader")
	}
	n.entries = append(n.entries, time.Now())
	return uint64(len(n.entries)), nil
}

func (n *fakeNode) eraseLog(_ context.Context, snapshot, upTo uint64) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if snapshot < upTo || uint64(len(n.entries)) < upTo+logstore.TrailingEntries || n.snapshots < 2 {
		n.t.Errorf("entry %d is erased after %d snapshots, the latest at %d of %d entries", upTo, n.snapshots, snapshot, len(n.entries))
	}
	if upTo > 0 {
		n.erased = append(n.erased, fmt.Sprintf("%d until %d", n.hours(time.Now()), n.hours(n.entries[upTo-1])))
	}
	return nil
}

func (n *fakeNode) LimitCompactions(rate int64) { n.rate = rate }

func (n *fakeNode) TryPrune() {
	n.locked(func() {
		if n.snapshots >= 2 {
			n.oldFiles = 0
		}
	})
}

func (n *fakeNode) PruneOlderSnapshots() {}

func (n *fakeNode) Compact(ctx context.Context, beforeSlice func(_, _ int64) error) (func() bool, error) {
	var count int64
	n.locked(func() { n.snapshots, count, n.compactions = 0, n.slices, n.compactions+1 })
	for i := range count {
		if err := beforeSlice(1e9, (count-i)*1e9); err != nil {
			return nil, err
		}
		if n.rate == 0 && n.cluster == nil && n.eraser.record.Load().age() < n.eraser.deadline()*5/6 {
			n.t.Error("the compaction has no limit, although the round isn't late")
		}
		err := n.cluster.rewriteSlice(ctx, n)
		n.locked(func() {
			if n.free-n.oldFiles < 1+n.neededBeyondSlice {
				err = clusterapi.ErrNoRoom
			} else {
				n.snapshots, n.oldFiles = 0, n.oldFiles+1
			}
		})
		if err != nil {
			return nil, err
		}
	}
	n.locked(func() { n.free, n.oldFiles, n.deleted = n.free+n.deleted, n.oldFiles+n.deleted, 0 })
	return func() (isErased bool) {
		n.locked(func() { isErased = time.Now().After(n.backupUntil) })
		return isErased
	}, nil
}

func (n *fakeNode) Check(ctx context.Context, rate int64) error {
	if n.readRate > 0 {
		rate = min(rate, n.readRate)
	}
	if err := sleep(ctx, time.Duration(n.eraser.cfg.View().ValuesID().Bytes/rate)*time.Second); err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.checks = append(n.checks, fmt.Sprint(n.hours(time.Now())))
	return n.checkErr
}

func (n *fakeNode) sleepUntil(hours int) {
	time.Sleep(time.Until(n.began.Add(time.Duration(hours) * time.Hour)))
	synctest.Wait()
}

func TestRoundsKeepTheDeadlineAndADayOfTheLog(t *testing.T) {
	at := func(n *fakeNode, hours int) time.Time { return n.began.Add(time.Duration(hours) * time.Hour) }
	for name, c := range map[string]struct {
		// disturb is called after 50 hours. The test ends after 100.
		disturb        func(*fakeNode)
		erased, checks []string
		until          int
		isOverdue      bool
	}{
		"calm": {func(*fakeNode) {}, []string{"48 until 24", "72 until 48", "96 until 72"}, []string{"24", "48", "72", "96"}, 72, false},
		"restart": {
			func(n *fakeNode) { n.sleepUntil(70); n.stop(); n.start() },
			[]string{"48 until 24", "72 until 48", "96 until 72"},
			[]string{"24", "48", "72", "96"},
			72, false,
		},
		"long stop": {func(n *fakeNode) { n.stop(); n.sleepUntil(90); n.start() }, []string{"48 until 24", "90 until 90"}, []string{"24", "48", "90"}, 90, false},
		"shorter deadline": {
			func(n *fakeNode) { n.sleepUntil(60); n.setDeadline(36 * time.Hour) },
			[]string{"48 until 24", "60 until 60", "72 until 60", "84 until 72", "96 until 84"},
			[]string{"24", "48", "72", "96"},
			84, false,
		},
		"no leader": {
			func(n *fakeNode) { n.locked(func() { n.noLeaderUntil = at(n, 200) }) }, []string{"48 until 24"}, []string{"24", "48", "72", "96"}, 24, true,
		},
		"one failed proposal": {
			func(n *fakeNode) { n.locked(func() { n.noLeaderUntil = at(n, 72).Add(minRetryPause / 2) }) },
			[]string{"48 until 24", "72 until 48", "96 until 72"},
			[]string{"24", "48", "72", "96"},
			72, false,
		},
		"endless backup": {
			func(n *fakeNode) { n.locked(func() { n.backupUntil = at(n, 200) }) }, []string{"48 until 24", "72 until 48"}, []string{"24", "48", "96"}, 24, true,
		},
		"little room": {
			func(n *fakeNode) { n.locked(func() { n.slices, n.free = 10, 4 }) },
			[]string{"48 until 24", "72 until 48", "96 until 72"},
			[]string{"24", "48", "72", "96"},
			72, false,
		},
		"no room": {
			func(n *fakeNode) { n.locked(func() { n.slices, n.free, n.neededBeyondSlice = 10, 4, 4 }) }, []string{"48 until 24"}, []string{"24", "48", "72", "96"}, 24, true,
		},
		"wrong values": {
			func(n *fakeNode) { n.locked(func() { n.checkErr = state.ErrWrongValues }) },
			[]string{"48 until 24", "72 until 48", "96 until 72"},
			[]string{"24", "48", "72", "96"},
			72, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startFakeNode(t)
				if until, isOverdue := n.eraser.Status(); !until.IsZero() || isOverdue {
					t.Errorf("a new node reports %v and %t", until, isOverdue)
				}
				n.sleepUntil(50)
				c.disturb(n)
				n.sleepUntil(100)
				if n.stop(); n.rate != 0 {
					t.Error("compactions still have a limit after the round")
				}
				if !slices.Equal(n.erased, c.erased) || !slices.Equal(n.checks, c.checks) {
					t.Errorf("erased at %q and checked at %q, want %q and %q", n.erased, n.checks, c.erased, c.checks)
				}
				if until, isOverdue := n.eraser.Status(); n.hours(until) != c.until || isOverdue != c.isOverdue {
					t.Errorf("erased until %d, and overdue is %t; want %d and %t", n.hours(until), isOverdue, c.until, c.isOverdue)
				}
				if problem := n.eraser.Problem(); (problem != "") != c.isOverdue {
					t.Errorf("the problem is %q", problem)
				}
			})
		})
	}
}

func TestCompactionHurriesOnlyForTheDeadline(t *testing.T) {
	for _, c := range []struct {
		gibibytes          int64
		deadline           time.Duration
		mebibytesPerSecond int64
	}{{10, 72 * time.Hour, 16}, {1000, 72 * time.Hour, 142}, {10, time.Hour, 102}} {
		if got := usualRate(c.gibibytes<<30, c.deadline) >> 20; got != c.mebibytesPerSecond {
			t.Errorf("%+v: got %d MiB/s", c, got)
		}
	}
}
