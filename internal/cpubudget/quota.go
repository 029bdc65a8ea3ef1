package cpubudget

import (
	"fmt"
	"io/fs"
	"path"

	"github.com/limpet-dev/limpet/internal/cgroup"
)

// Quota returns the number of processors that the control groups of this process let it use on average, for example 0.5.
// It returns 0 if there is no quota, or if none can be read. root is the root directory.
//
// GOMAXPROCS follows the quota too, but it is rounded up, and never less than 2.
func Quota(root fs.FS) (processors float64) {
	groups, _ := cgroup.Find(root, "cpu")
	for _, g := range groups {
		read := func(name string) string {
			text, _ := fs.ReadFile(root, path.Join(g.Dir, name)) // the top group has no such files
			return string(text)
		}
		text := read("cpu.max")
		if !g.V2 {
			text = read("cpu.cfs_quota_us") + read("cpu.cfs_period_us")
		}
		var quota, period float64 // a group without a quota has "max" or -1
		_, err := fmt.Sscan(text, &quota, &period)
		if hasQuota := err == nil && quota > 0 && period > 0; hasQuota && (processors == 0 || quota/period < processors) {
			processors = quota / period
		}
	}
	return processors
}
