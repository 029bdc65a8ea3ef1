package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file counts how often keys find their folders, how many keys depend on a disk without a worker, and the full disks.

// folderCounters contains the counters of one class. Only a class with a folder has them.
type folderCounters struct {
	kept, created, moved, missing prometheus.Counter
}

// foldersOf returns the counters for the folders of a space, and creates their series at the first call.
func (k *keyCounters) foldersOf(space tenantSpace) *folderCounters {
	c := k.countersOf(space)
	k.mu.Lock()
	defer k.mu.Unlock()
	if c.folders == nil {
		c.folders = k.newFolderSeries(c.label)
	}
	return c.folders
}

func (k *keyCounters) newFolderSeries(class string) *folderCounters {
	return &folderCounters{
		kept: k.folderLoads.WithLabelValues(class, "kept"), created: k.folderLoads.WithLabelValues(class, "new"),
		moved: k.folderLosses.WithLabelValues(class, "moved"), missing: k.folderLosses.WithLabelValues(class, "missing"),
	}
}

// addClassesWithFolders creates the series of the classes that a worker serves with a folder. Prometheus must see a series at 0,
// or it would miss its first increase.
func (k *keyCounters) addClassesWithFolders(v state.View) {
	for w := range v.Workers() {
		for i := range w.Classes {
			if c := &w.Classes[i]; c.Folder != nil {
				k.foldersOf(tenantSpace{w.Tenant, c.Space})
			}
		}
	}
}

// countFolderNews ignores news that isn't about a folder.
func (k *keyCounters) countFolderNews(n *fsm.News) {
	counters := func() *folderCounters { return k.foldersOf(tenantSpace{n.Key.Tenant(), n.Key.Space()}) }
	switch n.Kind { //nolint:exhaustive // the other kinds aren't about folders
	case fsm.FolderKept:
		counters().kept.Inc()
	case fsm.FolderCreated:
		counters().created.Inc()
	case fsm.FolderMoved:
		counters().moved.Inc()
	case fsm.FolderMissing:
		counters().missing.Inc()
	}
}

// countDisks counts the full disks, and the keys with a HARD folder on a disk that has had no worker for a minute. In a rolling deploy,
// some disk lacks its worker for a shorter time at each moment.
func (c *workloadStats) countDisks(v state.View) {
	for _, t := range v.Tenants() {
		if !c.includesTenant(t.ID) {
			continue
		}
		for d := range v.Disks(t.ID, "") {
			if d.LostAt != 0 && v.Now().Sub(d.LostAt) >= time.Minute {
				c.hardKeysOnLostDisks += d.HardKeys
			}
			if v.SpaceOfDisk(t.ID, d.ID).IsFull() {
				c.fullDisks++
			}
		}
	}
}
