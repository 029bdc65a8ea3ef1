package group

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore/disktest"
)

// Raft can queue only 64 requests to verify the leadership, and doesn't read the queue during a disk write. With one
// request for each read, a slow disk would block the reads and the heartbeats.
func TestReadsEndInTimeWhileDiskIsBlocked(t *testing.T) {
	const patience, stall = 500 * time.Millisecond, 1200 * time.Millisecond
	for _, readers := range []int{1, 64, 300} {
		synctest.Test(t, func(t *testing.T) {
			var disk disktest.Disk
			leader, _ := newServerPair(t, func(cfg *Config) {
				if cfg.Name == "a" {
					cfg.Store = openStore(t, cfg, disk.Fault)
				}
			})
			term := leader.raft.CurrentTerm()
			mend := disk.Stall()
			leader.currentLeadership.Load().proposer.Propose(clustertest.RegisterWorker(1))
			synctest.Wait()
			whole := t.Context()
			stalled, cancel := context.WithTimeout(whole, stall)
			defer cancel()
			var all sync.WaitGroup
			for range readers {
				all.Go(func() {
					for stalled.Err() == nil {
						began := time.Now()
						ctx, cancel := context.WithTimeout(whole, patience)
						err := leader.Barrier(ctx)
						cancel()
						if took := time.Since(began); took > patience || (err != nil && !errors.Is(err, context.DeadlineExceeded)) {
							t.Errorf("%d readers: a read with a deadline of %v ended after %v: %v", readers, patience, took, err)
							return
						}
						time.Sleep(time.Millisecond)
					}
				})
			}
			all.Wait()
			mend()
			if err := leader.Barrier(t.Context()); err != nil || !hasWorker(leader, 1) {
				t.Errorf("%d readers: a read after the stall: %v; the command is applied: %v", readers, err, hasWorker(leader, 1))
			}
			if now := leader.raft.CurrentTerm(); now != term || !leader.Leads() {
				t.Errorf("%d readers: the leadership of term %d was lost; the term is %d", readers, term, now)
			}
		})
	}
}

// A confirmation is valid only for reads that arrived before it started.
func TestReadsShareNextConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, began, proceed := newConfirmations(), 0, make(chan struct{})
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() {
			ended <- c.run(ctx, func(context.Context) error {
				began++
				<-proceed
				return nil
			})
		}()
		isDone := func(read <-chan struct{}) bool {
			synctest.Wait()
			select {
			case <-read:
				return true
			default:
				return false
			}
		}
		first := c.awaitNext()
		synctest.Wait()
		var late []<-chan struct{}
		for range 100 {
			late = append(late, c.awaitNext())
		}
		proceed <- struct{}{}
		if !isDone(first) || isDone(late[0]) {
			t.Errorf("after one confirmation: got the earlier read done: %v, and the later read done: %v", isDone(first), isDone(late[0]))
		}
		proceed <- struct{}{}
		for i, read := range late {
			if !isDone(read) {
				t.Fatalf("read %d is not done after the second confirmation", i)
			}
		}
		if began != 2 {
			t.Errorf("got %d confirmations for 101 reads, want 2", began)
		}
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want context.Canceled", err)
		}
	})
}
