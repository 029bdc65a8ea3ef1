package cpubudget_test

import (
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/cpubudget"
)

func TestQuota(t *testing.T) {
	const v2, v1 = "32 23 0:29 / /cg rw - cgroup2 cgroup2 rw\n", "33 32 0:30 / /cg rw - cgroup cgroup rw,cpu,cpuacct\n"
	for name, c := range map[string]struct {
		group, mounts string
		files         map[string]string
		want          float64
	}{
		"no control groups": {},
		"no quota":          {"0::/a\n", v2, map[string]string{"cg/a/cpu.max": "max 100000\n"}, 0},
		"half a processor":  {"0::/a\n", v2, map[string]string{"cg/a/cpu.max": "50000 100000\n"}, 0.5},
		"a lower parent":    {"0::/a/b\n", v2, map[string]string{"cg/a/b/cpu.max": "300000 100000\n", "cg/a/cpu.max": "25000 100000\n"}, 0.25},
		"version 1": {"1:cpu,cpuacct:/a\n", v1, map[string]string{
			"cg/a/cpu.cfs_quota_us": "150000\n", "cg/a/cpu.cfs_period_us": "100000\n", "cg/cpu.cfs_quota_us": "-1\n", "cg/cpu.cfs_period_us": "100000\n",
		}, 1.5},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.group)}, "proc/self/mountinfo": {Data: []byte(c.mounts)}}
		for file, text := range c.files {
			root[file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := cpubudget.Quota(root); got != c.want {
			t.Errorf("%s: got %v processors, want %v", name, got, c.want)
		}
	}
}

func TestBudgetIsQuarterOfQuota(t *testing.T) {
	for _, quota := range []float64{0.25, 0.5, 1, 1.5} {
		synctest.Test(t, func(t *testing.T) {
			b, began := cpubudget.New(cpubudget.Config{Processors: 2, Quota: quota}), time.Now()
			const work = 10 * time.Second
			if err := simulateWork(t.Context(), b, cpubudget.Caller{}, work); err != nil {
				t.Fatal(err)
			}
			if share := work.Seconds() / time.Since(began).Seconds() / quota; share < 0.24 || share > 0.26 {
				t.Errorf("%v processors: the work used %.2f of the quota, want 0.25", quota, share)
			}
		})
	}
}
