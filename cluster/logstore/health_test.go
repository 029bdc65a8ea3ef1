package logstore

import (
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// The statistics show operators a slow disk before it causes elections.
func TestDiskHealthCountsWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _, disk, _ := newTestGuard(t)
		var observed atomic.Int64
		g.cfg.WriteTime = func(took time.Duration) { observed.Add(int64(took)) }
		for i, c := range []struct {
			takes time.Duration
			fails error
			want  clusterapi.DiskHealth
		}{
			{time.Second, nil, clusterapi.DiskHealth{Writes: 1, Slowest: time.Second, Spent: time.Second}},
			{time.Second / 2, syscall.ENOSPC, clusterapi.DiskHealth{Writes: 2, Failures: 1, Fails: true, Slowest: time.Second, Spent: 1500 * time.Millisecond}},
			{3 * time.Second, nil, clusterapi.DiskHealth{Writes: 3, Failures: 2, Stalls: 1, Fails: true, Slowest: 3 * time.Second, Spent: 4500 * time.Millisecond}},
			{0, nil, clusterapi.DiskHealth{Writes: 4, Failures: 2, Stalls: 1, Slowest: 3 * time.Second, Spent: 4500 * time.Millisecond}},
		} {
			disk.Fail(c.fails)
			if c.takes > 0 {
				time.AfterFunc(c.takes, disk.Stall())
			}
			_ = g.StoreLogs(entries(1, 1))
			time.Sleep(5 * time.Second)
			synctest.Wait()
			if got := g.diskHealth(); got != c.want {
				t.Errorf("after write %d got %+v, want %+v", i+1, got, c.want)
			}
			if got := time.Duration(observed.Swap(0)); got != c.takes {
				t.Errorf("write %d: WriteTime got %v, want %v", i+1, got, c.takes)
			}
		}
	})
}
