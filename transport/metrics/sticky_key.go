package metrics

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// maxCountedSpaces limits how many spaces of sticky keys have counters of their own, and maxNames limits the share of
	// one tenant. A space keeps its counters until the node stops, because moving counts to another series would look
	// like new events.
	maxCountedSpaces = 3 * maxNames
	// maxSpaceReads limits how many spaces of a tenant are compared to find the largest ones.
	maxSpaceReads = 1000
)

// tenantSpace identifies a space of sticky keys.
type tenantSpace struct {
	tenant state.TenantID
	name   string
}

// spaceCounters contains the counters of one value of the label "space".
type spaceCounters struct {
	starts       [state.KeyAway + 1]prometheus.Counter
	ends         [state.KeyLost + 1]prometheus.Counter
	freeFailures prometheus.Counter
	label        string
	folders      *folderCounters // nil until a class has a folder; guarded by keyCounters.mu
}

// keyCounters counts the starts and ends of sticky keys by space. It is safe for concurrent use.
type keyCounters struct {
	starts, ends, freeFailures *prometheus.CounterVec
	folderLoads, folderLosses  *prometheus.CounterVec
	other                      *spaceCounters

	mu             sync.Mutex
	spaces         map[tenantSpace]*spaceCounters
	spacesOfTenant map[state.TenantID]int
}

func (m *Metrics) newKeyCounters() *keyCounters {
	k := &keyCounters{
		starts:         m.newCounterVec("limpet_sticky_key_starts_total", "Assignments of task runs with a sticky key, by space and by the state of the key on the worker: cold, warm or away.", "space", "state"),
		ends:           m.newCounterVec("limpet_sticky_key_ends_total", "Sticky keys that left their worker, by space and reason.", "space", "reason"),
		freeFailures:   m.newCounterVec("limpet_sticky_key_free_failures_total", "Sticky keys whose free run could not start or did not complete, by space.", "space"),
		folderLoads:    m.newCounterVec("limpet_folder_loads_total", "Instances that got a folder, by class and folder: kept with its files, or new and empty.", "class", "folder"),
		folderLosses:   m.newCounterVec("limpet_folders_given_up_total", "SOFT folders that their key gave up, by class and reason: moved to another disk, or missing on its own.", "class", "reason"),
		spaces:         map[tenantSpace]*spaceCounters{},
		spacesOfTenant: map[state.TenantID]int{},
	}
	k.other = k.newSeries(otherLabel)
	k.other.folders = k.newFolderSeries(otherLabel)
	return k
}

func (k *keyCounters) newSeries(space string) *spaceCounters {
	c := &spaceCounters{freeFailures: k.freeFailures.WithLabelValues(space), label: space}
	for s := state.KeyCold; s <= state.KeyAway; s++ {
		c.starts[s] = k.starts.WithLabelValues(space, s.String())
	}
	for _, e := range state.KeyEnds() {
		c.ends[e] = k.ends.WithLabelValues(space, e.String())
	}
	return c
}

// countersOf returns the counters of a space. A new space gets its own series if the limits allow it.
func (k *keyCounters) countersOf(space tenantSpace) *spaceCounters {
	k.mu.Lock()
	defer k.mu.Unlock()
	if c, ok := k.spaces[space]; ok {
		return c
	}
	if len(k.spaces) == maxCountedSpaces || k.spacesOfTenant[space.tenant] == maxNames {
		return k.other
	}
	k.spacesOfTenant[space.tenant]++
	k.spaces[space] = k.newSeries(space.name)
	return k.spaces[space]
}

// hasSeries reports whether a space has counters of its own.
func (k *keyCounters) hasSeries(space tenantSpace) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.spaces[space] != nil
}

// addBoundSpaces creates the series of the spaces that have bound keys. After a restart of the node, Prometheus must see
// these series at 0, or it would miss their first increase.
func (k *keyCounters) addBoundSpaces(v state.View) {
	for _, t := range v.Tenants() {
		spaces := v.SpacesOf(t.ID)
		for _, s := range spaces[:min(len(spaces), maxNames)] {
			k.countersOf(tenantSpace{t.ID, s.Space})
		}
	}
}

// CountKeyNews counts the news about sticky keys and their folders of one log entry. It ignores other news, and entries that the node
// applies again after its start or applies late.
func (m *Metrics) CountKeyNews(at state.Stamp, news []fsm.News) {
	if len(news) == 0 || !m.hasCaughtUp.Load() || time.Since(time.Unix(0, at.Wall)) > maxChangeAge {
		return
	}
	for i := range news {
		n := &news[i]
		if n.Kind == fsm.KeyStuck || n.Kind == fsm.KeyStillStuck { // each attempt counts, so that the alert lasts as long as the fault
			m.keys.countersOf(tenantSpace{n.Key.Tenant(), n.Key.Space()}).freeFailures.Inc()
			continue
		}
		if n.Kind != fsm.KeyTaskAssigned && n.Kind != fsm.KeyFreed {
			m.keys.countFolderNews(n)
			continue
		}
		c := m.keys.countersOf(tenantSpace{n.Key.Tenant(), n.Key.Space()})
		counter := c.starts[n.KeyState]
		if n.Kind == fsm.KeyFreed {
			counter = c.ends[n.KeyEnd]
		}
		if counter != nil { // nil without a state or a reason
			counter.Add(float64(1 + n.Repeats))
		}
		if n.FreeFailed {
			c.freeFailures.Inc()
		}
	}
}

// countKeys counts the bound sticky keys by space.
func (c *workloadStats) countKeys(v state.View) {
	sizes := map[string]int{}
	c.keys = map[string]int{otherLabel: 0}
	for _, t := range v.Tenants() {
		if !c.includesTenant(t.ID) {
			continue
		}
		for i, s := range v.SpacesOf(t.ID) {
			if i < maxSpaceReads {
				sizes[s.Space] += s.Keys
			} else {
				c.keys[otherLabel] += s.Keys
			}
		}
	}
	label := keepLargestNames(sizes)
	for space, n := range sizes {
		c.keys[label(space)] += n
	}
}

func (p metricSink) addKeys(c *workloadStats) {
	var series []labeledValue
	for space, n := range c.keys {
		series = append(series, labeledValue{space, float64(n)})
	}
	p.addLabeledValues(prometheus.GaugeValue, "limpet_sticky_keys", "Sticky keys that workers hold, by space.", "space", series...)
	p.addGauge("limpet_hard_keys_on_lost_disks", "Keys whose HARD folder is on a disk that has had no worker for a minute.", float64(c.hardKeysOnLostDisks))
	p.addGauge("limpet_full_worker_disks", "Disks of workers that have no room for new folders.", float64(c.fullDisks))
}
