package logstore

import (
	"errors"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore/disktest"
)

// newTestGuard returns a guard for a store in memory, and its disk. fatalError waits until all goroutines are idle, and
// returns the error with which the node stopped, or nil.
func newTestGuard(t *testing.T) (g *writeGuard, store *raft.InmemStore, disk *disktest.Disk, fatalError func() error) {
	t.Helper()
	store, disk = raft.NewInmemStore(), &disktest.Disk{}
	cfg := DiskConfig{WriteDeadline: 2 * time.Second, Failures: 5}
	cfg.Fault = disk.Fault
	var mu sync.Mutex
	var why error
	g = newGuard(store, store, "/data", cfg, func(err error) {
		mu.Lock()
		defer mu.Unlock()
		why = errors.Join(why, err)
	})
	return g, store, disk, func() error {
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		return why
	}
}

// entries returns entries with the indexes 1 to last.
func entries(term, last uint64) (out []*raft.Log) {
	for i := uint64(1); i <= last; i++ {
		out = append(out, &raft.Log{Index: i, Term: term})
	}
	return out
}

// Raft treats the entries of a late write as not written. If they stayed in the log, they would follow entries of a
// later term. After a restart, the log would look older than it is, and the node could vote for a leader that lacks
// committed entries.
func TestLateEntriesAreRemovedBeforeTheNextWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, fatalError := newTestGuard(t)
		repair := disk.Stall()
		if err := g.StoreLogs(entries(1, 3)); !errors.Is(err, errStalled) {
			t.Fatalf("got error %v for a stalled write, want errStalled", err)
		}
		repair()
		synctest.Wait()
		if last, _ := store.LastIndex(); last != 3 {
			t.Fatalf("got last index %d after the late write, want 3", last)
		}
		if err := g.StoreLogs(entries(2, 1)); err != nil {
			t.Fatal(err)
		}
		var l raft.Log
		if last, _ := store.LastIndex(); last != 1 {
			t.Errorf("got last index %d, want 1", last)
		}
		if err := store.GetLog(1, &l); err != nil || l.Term != 2 {
			t.Errorf("got term %d for entry 1 (%v), want 2", l.Term, err)
		}
		if h := g.diskHealth(); h.Stalls != 1 || h.Failures != 1 || h.Writes != 2 || fatalError() != nil {
			t.Errorf("got health %+v and fatal error %v", h, fatalError())
		}
	})
}

func TestNodeStopsAfterSuccessiveFailures(t *testing.T) {
	for _, c := range []struct {
		name  string
		cause error
	}{{"full", syscall.ENOSPC}, {"stalled", errStalled}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, _, disk, fatalError := newTestGuard(t)
				repair := func() {}
				if c.name == "stalled" {
					repair = disk.Stall()
				} else {
					disk.Fail(c.cause)
				}
				tries := 0
				for ; fatalError() == nil && tries < 100; tries++ {
					if g.StoreLogs(entries(1, 1)) == nil {
						t.Fatal("a write succeeded")
					}
					time.Sleep(100 * time.Millisecond)
				}
				repair()
				synctest.Wait()
				if tries < g.cfg.Failures || !errors.Is(fatalError(), ErrDisk) || !errors.Is(fatalError(), c.cause) {
					t.Errorf("got fatal error %[2]v after %[1]d tries, want ErrDisk with its cause after the configured number of failures", tries, fatalError())
				}
			})
		})
	}
}

// On a full disk, terms and other records still fit into the free pages of the log's file. A node writes them at each election,
// and regularly in between.
func TestOtherWritesDoNotHideFailingEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, disk, fatalError := newTestGuard(t)
		disk.Fail(syscall.ENOSPC)
		for range g.cfg.Failures {
			time.Sleep(time.Second)
			disk.AllowNext(1)
			if err := g.SetUint64([]byte("term"), 7); err != nil || g.StoreLogs(entries(1, 1)) == nil {
				t.Fatalf("got %v for the term, or no error for the entry", err)
			}
		}
		if !errors.Is(fatalError(), ErrDisk) {
			t.Errorf("got the fatal error %v, want ErrDisk", fatalError())
		}
	})
}

// The number of failed writes doesn't matter if they all happen within a short time.
func TestNodeSurvivesShortDiskFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, disk, fatalError := newTestGuard(t)
		for range 10 {
			disk.Fail(syscall.ENOSPC)
			for range 20 {
				if g.StoreLogs(entries(1, 1)) == nil {
					t.Fatal("a write succeeded")
				}
				time.Sleep(50 * time.Millisecond)
			}
			disk.Fail(nil)
			if err := g.StoreLogs(entries(1, 1)); err != nil {
				t.Fatal(err)
			}
		}
		if fatalError() != nil {
			t.Errorf("the node stopped: %v", fatalError())
		}
	})
}

func TestTermsAreWrittenDespiteFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, fatalError := newTestGuard(t)
		disk.Fail(syscall.ENOSPC)
		time.AfterFunc(time.Second, func() { disk.Fail(nil) })
		if err := g.SetUint64([]byte("term"), 7); err != nil {
			t.Fatal(err)
		}
		if got, err := store.GetUint64([]byte("term")); got != 7 || err != nil || fatalError() != nil {
			t.Errorf("got term %d, %v; fatal error %v", got, err, fatalError())
		}
	})
}

// A leader uses a new configuration even if its write failed. So it would count a new node as a voter although the log
// doesn't contain it.
func TestConfigurationIsWrittenOrTheNodeStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, fatalError := newTestGuard(t)
		disk.Fail(errors.New("no space left on device"))
		if err := g.StoreLog(&raft.Log{Index: 1, Type: raft.LogNoop}); err == nil {
			t.Error("a failed write returned no error")
		}
		time.AfterFunc(g.cfg.WriteDeadline/2, func() { disk.Fail(nil) })
		if err := g.StoreLog(&raft.Log{Index: 1, Type: raft.LogConfiguration}); err != nil {
			t.Errorf("the write of a configuration: %v", err)
		}
		if last, err := store.LastIndex(); last != 1 || err != nil || fatalError() != nil {
			t.Errorf("got last index %d, %v; fatal error %v", last, err, fatalError())
		}
		disk.Fail(errors.New("no space left on device"))
		go func() { _ = g.StoreLog(&raft.Log{Index: 2, Type: raft.LogConfiguration}) }()
		<-g.stopSignal
	})
}

// When the node stops, waiting calls of Raft's goroutines must end. Otherwise, a leader would remain the leader,
// because its heartbeats would continue.
func TestCallersEndWhenTheNodeStops(t *testing.T) {
	for _, how := range []string{"fails", "hangs"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, _, disk, fatalError := newTestGuard(t)
				repair := func() {}
				if how == "hangs" {
					repair = disk.Stall()
				} else {
					disk.Fail(errors.New("no space left on device"))
				}
				ended := make(chan struct{})
				go func() {
					defer close(ended)
					_ = g.SetUint64([]byte("term"), 2)
					t.Error("a failed write returned")
				}()
				<-ended
				if !errors.Is(fatalError(), ErrDisk) {
					t.Errorf("got fatal error %v", fatalError())
				}
				repair()
			})
		})
	}
}

// unreliableStore reports the next writes as failed although they succeeded, like a store whose last sync fails.
type unreliableStore struct {
	*raft.InmemStore

	failures int // number of writes to report as failed
}

var errIO = errors.New("input/output error")

func (s *unreliableStore) injectFailure(err error) error {
	if s.failures > 0 && err == nil {
		s.failures--
		return errIO
	}
	return err
}

func (s *unreliableStore) StoreLogs(l []*raft.Log) error {
	return s.injectFailure(s.InmemStore.StoreLogs(l))
}

func (s *unreliableStore) DeleteRange(first, last uint64) error {
	return s.injectFailure(s.InmemStore.DeleteRange(first, last))
}

// If a truncation took effect but was reported as failed, Raft would continue as if the truncated entries still
// existed.
func TestTruncationIsRepeatedUntilItSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, inner, _, fatalError := newTestGuard(t)
		store := &unreliableStore{InmemStore: inner}
		g.LogStore = store
		if err := g.StoreLogs(entries(1, 5)); err != nil {
			t.Fatal(err)
		}
		store.failures = 2
		if err := g.DeleteRange(3, 5); err != nil {
			t.Errorf("got error %v for the truncation", err)
		}
		store.failures = 1
		if err := g.StoreLogs([]*raft.Log{{Index: 3, Term: 2}}); err != nil {
			t.Errorf("got error %v for the write after the truncation", err)
		}
		if last, _ := store.LastIndex(); last != 3 || fatalError() != nil {
			t.Errorf("got last index %d, want 3; fatal error %v", last, fatalError())
		}
	})
}

func TestDeletionOfOldEntriesCanFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, disk, fatalError := newTestGuard(t)
		if err := g.StoreLogs(entries(1, 5)); err != nil {
			t.Fatal(err)
		}
		disk.Fail(errIO)
		if err := g.DeleteRange(1, 3); !errors.Is(err, errIO) || fatalError() != nil {
			t.Errorf("got error %v, want errIO; fatal error %v", err, fatalError())
		}
	})
}

// Raft treats the entries of a failed write as not written. If they stayed in the log, they would follow entries of a
// later term after a restart.
func TestEntriesOfAFailedWriteAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, inner, _, _ := newTestGuard(t)
		store := &unreliableStore{InmemStore: inner, failures: 1}
		g.LogStore = store
		if err := g.StoreLogs(entries(1, 3)); !errors.Is(err, errIO) {
			t.Fatalf("got error %v, want errIO", err)
		}
		var l raft.Log
		if last, _ := store.LastIndex(); last != 3 {
			t.Fatalf("got last index %d after the write, want 3", last)
		}
		if err := g.GetLog(2, &l); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("got error %v for the hidden entry 2, want ErrLogNotFound", err)
		}
		if err := g.StoreLogs(entries(2, 1)); err != nil {
			t.Fatal(err)
		}
		if last, _ := store.LastIndex(); last != 1 {
			t.Errorf("got last index %d, want 1", last)
		}
	})
}

// The entries of a failed write can follow a gap in the log, which a snapshot has left. If none of them was written,
// there is nothing to remove.
func TestRemovalSkipsEntriesThatWereNeverWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, _ := newTestGuard(t)
		disk.Fail(errIO)
		if err := g.StoreLogs([]*raft.Log{{Index: 9, Term: 1}}); !errors.Is(err, errIO) {
			t.Fatalf("got error %v, want errIO", err)
		}
		disk.Fail(nil)
		if err := g.SetUint64([]byte("term"), 2); err != nil {
			t.Fatal(err)
		}
		if last, _ := store.LastIndex(); last != 0 {
			t.Errorf("got last index %d of an empty log, want 0", last)
		}
	})
}

// After a failed sync, the kernel may have dropped the data, and the next sync would succeed without it. So the node
// must stop at the first error.
func TestNodeStopsAfterAnInputOutputError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, fatalError := newTestGuard(t)
		disk.Fail(fmt.Errorf("sync raft.db: %w", syscall.EIO))
		if err := g.StoreLogs(entries(1, 1)); !errors.Is(err, syscall.EIO) || !errors.Is(fatalError(), ErrDisk) {
			t.Errorf("got error %v, want EIO; fatal error %v", err, fatalError())
		}
		disk.Fail(nil)
		if err := g.StoreLogs(entries(1, 1)); !errors.Is(err, ErrDisk) {
			t.Errorf("got error %v for the next write, want ErrDisk", err)
		}
		if last, _ := store.LastIndex(); last != 0 {
			t.Errorf("got last index %d, want 0", last)
		}
	})
}

// The node must stop even if the input/output error arrives when no caller waits for the write any more.
func TestNodeStopsAfterALateInputOutputError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, fatalError := newTestGuard(t)
		repair := disk.Stall()
		disk.Fail(syscall.EIO)
		if err := g.StoreLogs(entries(1, 1)); !errors.Is(err, errStalled) || fatalError() != nil {
			t.Fatalf("got error %v, want errStalled; fatal error %v", err, fatalError())
		}
		repair()
		disk.Fail(nil)
		synctest.Wait()
		if err := g.StoreLogs(entries(1, 1)); !errors.Is(err, ErrDisk) || !errors.Is(fatalError(), syscall.EIO) {
			t.Errorf("got error %v for the next write, want ErrDisk; fatal error %v", err, fatalError())
		}
		if last, _ := store.LastIndex(); last != 0 {
			t.Errorf("got last index %d, want 0", last)
		}
	})
}

// If a slow write were reported as failed, a follower would start an election against a healthy leader.
func TestFollowerHasNoWriteDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, fatalError := newTestGuard(t)
		isLeader := false
		is := func() bool { return isLeader }
		g.isLeader.Store(&is)
		repair := disk.Stall()
		time.AfterFunc(2*g.cfg.WriteDeadline, repair)
		if err := g.StoreLogs(entries(1, 1)); err != nil || fatalError() != nil {
			t.Errorf("got error %v for a follower's write; fatal error %v", err, fatalError())
		}
		if last, _ := store.LastIndex(); last != 1 {
			t.Errorf("got last index %d, want 1", last)
		}
		isLeader, repair = true, disk.Stall()
		if err := g.StoreLogs(entries(1, 2)[1:]); !errors.Is(err, errStalled) {
			t.Errorf("got error %v for a leader's write, want errStalled", err)
		}
		repair()
	})
}

// The truncation was reported to Raft as failed, so it must not take effect when the disk recovers.
func TestNothingIsTruncatedAfterTheNodeStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, disk, _ := newTestGuard(t)
		if err := g.StoreLogs(entries(1, 5)); err != nil {
			t.Fatal(err)
		}
		repair := disk.Stall()
		if err := g.DeleteRange(3, 5); !errors.Is(err, ErrDisk) {
			t.Errorf("got error %v for the truncation, want ErrDisk", err)
		}
		repair()
		synctest.Wait()
		if last, _ := store.LastIndex(); last != 5 {
			t.Errorf("got last index %d, want 5", last)
		}
	})
}

// If a write hangs for too long, the node must stop, even if no caller waits for the write any more.
func TestNodeStopsIfAnAbandonedWriteHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, disk, fatalError := newTestGuard(t)
		repair := disk.Stall()
		if err := g.StoreLogs(entries(1, 1)); !errors.Is(err, errStalled) || fatalError() != nil {
			t.Errorf("got error %v, want errStalled; fatal error %v", err, fatalError())
		}
		<-g.stopSignal
		if !errors.Is(fatalError(), ErrDisk) {
			t.Errorf("got fatal error %v, want ErrDisk", fatalError())
		}
		repair()
	})
}
