package cluster

import (
	"math"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestDiskSettingsFollowTheReports(t *testing.T) { testkit.AtOnce(t, testDiskSettings) }

func testDiskSettings(t *testing.T) {
	t.Helper()
	const gib = 1 << 30
	now := time.Now()
	roomy, known := diskReport{50 * gib, 100 * gib, now}, settings.Disk{SmallestDisk: 100 * gib}
	full := settings.Disk{SmallestDisk: 100 * gib, IsDiskNearlyFull: true}
	for name, c := range map[string]struct {
		have  settings.Disk
		other diskReport
		want  settings.Disk
	}{
		"first reports":                  {settings.Disk{}, roomy, known},
		"first report of the leader":     {settings.Disk{}, diskReport{}, known},
		"smaller disk":                   {known, diskReport{5 * gib, 10 * gib, now}, settings.Disk{SmallestDisk: 10 * gib}},
		"slightly smaller disk":          {known, diskReport{50 * gib, 99 * gib, now}, known},
		"larger disks":                   {settings.Disk{SmallestDisk: gib}, roomy, known},
		"a disk without a report":        {settings.Disk{SmallestDisk: gib}, diskReport{}, settings.Disk{SmallestDisk: gib}},
		"exactly the reserve":            {known, diskReport{2 * gib, 100 * gib, now}, known},
		"less than the reserve":          {known, diskReport{2*gib - 1, 100 * gib, now}, full},
		"a tenth of a small disk":        {settings.Disk{}, diskReport{gib / 2, 4 * gib, now}, settings.Disk{SmallestDisk: 4 * gib}},
		"a little more than the reserve": {full, diskReport{2*gib + 1, 100 * gib, now}, full},
		"clearly more than the reserve":  {full, diskReport{3 * gib, 100 * gib, now}, known},
		"a full node has stopped":        {full, diskReport{0, 100 * gib, now.Add(-time.Hour)}, known},
	} {
		if got := chooseDiskSettings(c.have, []diskReport{roomy, c.other}); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestLeaderLearnsTheSizeOfTheDisks(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) { c.Memory = func(int) (limit, used uint64) { return 1 << 30, 0 } })
		time.Sleep(2 * time.Second)
		leader := b.leader()
		_, size := leader.DiskSpace()
		if got, other := leader.View().Settings().SmallestDisk, leader.leader.Load().disks.of(b.follower().cfg.Name); got != int64(size) || other.size != size {
			t.Errorf("got the setting %d and a report of %d, want %d", got, other.size, size)
		}
	})
}

func TestHistoryYieldsOnlyShortlyBeforeTheDiskIsFull(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		free, size uint64
		want       int64
	}{{0, 0, math.MaxInt64}, {45 * mib, 1000 * mib, math.MaxInt64}, {33 * mib, 1000 * mib, 100 * mib}} {
		if got := historyLimit(c.free, c.size); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

// limitProbe records the limit of the history on a full disk while it receives a backup.
type limitProbe struct {
	node  *Node
	limit int64
}

func (p *limitProbe) Write(data []byte) (int, error) {
	p.limit = p.node.currentHistoryLimit(0, 1000)
	return len(data), nil
}

func TestHistoryDoesNotYieldToARunningBackup(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		n := startTestCluster(t, 1, func(*Config) {}).leader()
		during := &limitProbe{node: n}
		if _, err := n.SaveSnapshot(t.Context(), during); err != nil {
			t.Fatal(err)
		}
		if after := n.currentHistoryLimit(0, 1000); during.limit != math.MaxInt64 || after != 100 {
			t.Errorf("got the limit %d during the backup and %d afterwards, want none and 100", during.limit, after)
		}
	})
}
