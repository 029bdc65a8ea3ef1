package workerdisk

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func (w *worker) wantShortage(want limpetv1.DiskSpace_Shortage) {
	w.tb.Helper()
	w.expireProbe()
	if w.sweep(); w.cluster.shortage != want {
		w.tb.Fatalf("got the shortage %v with %+v, want %v; the log is\n%s", w.cluster.shortage, w.cfg.Usage(), want, &w.log.text)
	}
}

func TestDiskIsFullFromHalfOfItsMarginUntilItHasAllOfIt(t *testing.T) {
	for _, c := range []struct {
		margin   int64
		usage    func(free int64) Usage
		shortage limpetv1.DiskSpace_Shortage
	}{
		{2 << 30, func(free int64) Usage { return Usage{FreeBytes: free, TotalBytes: largeDisk} }, limpetv1.DiskSpace_BYTES},
		{10 << 20, func(free int64) Usage { return Usage{FreeBytes: free, TotalBytes: 100 << 20} }, limpetv1.DiskSpace_BYTES},
		{100_000, func(free int64) Usage { return Usage{FreeInodes: free, TotalInodes: 1 << 30} }, limpetv1.DiskSpace_INODES},
		{100, func(free int64) Usage { return Usage{FreeInodes: free, TotalInodes: 1000} }, limpetv1.DiskSpace_INODES},
	} {
		var free int64
		w := newCluster().start(t, t.TempDir(), func(cfg *Config) { cfg.Usage = func() Usage { return c.usage(free) } })
		for i, next := range []int64{c.margin / 2, c.margin/2 - 1, c.margin - 1, c.margin} {
			free = next
			w.wantShortage([]limpetv1.DiskSpace_Shortage{limpetv1.DiskSpace_NONE, c.shortage, c.shortage, limpetv1.DiskSpace_NONE}[i])
		}
	}
}

func TestFullDiskServesOnlyKeysThatHaveNoOtherDisk(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	w.use(hard, "old", "", "1")
	w.use(soft, "old", "", "1")
	w.freeBytes.Store(1)
	c.hasOtherDisks = true
	w.use(hard, "old", "1", "2")
	w.use(soft, "old", "1", "2")
	w.sweep()
	for _, name := range []keyName{{soft, "old"}, {soft, "new"}, {hard, "new"}} {
		_, err := w.tryOpen(name.space, name.key)
		wantError(t, err, ErrStale)
	}
	wantTexts(t, w.path, "2")
	c.hasOtherDisks = false
	w.use(hard, "new", "", "3")
}
