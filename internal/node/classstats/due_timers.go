package classstats

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file finds the timers that are due, but have not reached a worker. When many are due together, the leader starts only a
// few calls at a time; see package cluster/parking. The other timers have no run yet, and wait in a backlog or on the disk. So
// the queue alone shows a few dozen short waits, however many timers are late.

const (
	// maxDueKeyReads limits the keys of a class that are counted, in its backlogs and again on the disk. Each parked key costs a
	// seek in an index. So the counts can be too low, but the waits are exact, because the oldest keys come first.
	maxDueKeyReads = 10_000
	// maxDueHeadReads limits the parked keys of a class whose timers are read. The others count like the last of them.
	maxDueHeadReads = 100
)

// DueTimers describes the timers of one class that are due, but have not reached a worker.
type DueTimers struct {
	// Class is the result of [state.KeyID.Class].
	Class state.KeyID
	// Unstarted contains the timers that have no run yet, by the name of their method.
	Unstarted map[string]UnstartedTimers
	// UnboundKeys counts the keys of these timers that have no worker.
	UnboundKeys int
	// Lateness is the longest time for which a timer has been due. It includes timers whose first call is queued.
	Lateness time.Duration
}

// UnstartedTimers describes the due timers of a method that have no run yet.
type UnstartedTimers struct {
	Count       int
	LongestWait time.Duration
}

func (d *DueTimers) addUnstarted(methods []string, wait time.Duration) {
	for _, method := range methods {
		old := d.Unstarted[method]
		d.Unstarted[method] = UnstartedTimers{old.Count + 1, max(old.LongestWait, wait)}
	}
	d.Lateness = max(d.Lateness, wait)
}

// FindDueTimers returns an entry for each class with due timers, ordered by tenant and class. An empty tenant means all tenants.
// If keys.Rows is nil, it leaves out parked keys.
func FindDueTimers(keys state.KeyReader, tenant state.TenantID) ([]*DueTimers, error) {
	f := dueTimerFinder{keys: keys, tenant: tenant, classes: map[state.KeyID]*DueTimers{}}
	f.addQueuedCalls()
	f.addBacklogs()
	for _, class := range keys.View.ParkedClasses() {
		if keys.Rows == nil || class.Timers == 0 || !f.includes(class.ID.Tenant()) {
			continue
		}
		if err := f.addParkedKeys(class.ID); err != nil {
			return nil, err
		}
	}
	return slices.SortedFunc(maps.Values(f.classes), func(a, b *DueTimers) int { return cmp.Compare(a.Class, b.Class) }), nil
}

type dueTimerFinder struct {
	keys    state.KeyReader
	tenant  state.TenantID
	classes map[state.KeyID]*DueTimers
	// diskReads counts the seeks for all classes. After maxKeyReads, only the oldest key of each class is read.
	diskReads int
}

// includes is false for deleted tenants, whose timers never start.
func (f *dueTimerFinder) includes(tenant state.TenantID) bool {
	_, isLive := f.keys.View.LiveTenant(tenant)
	return isLive && (f.tenant == "" || f.tenant == tenant)
}

func (f *dueTimerFinder) class(id state.KeyID) *DueTimers {
	if f.classes[id] == nil {
		f.classes[id] = &DueTimers{Class: id, Unstarted: map[string]UnstartedTimers{}}
	}
	return f.classes[id]
}

// addQueuedCalls counts from the date of a timer, because its call may have started long after that. It ignores later attempts,
// which are late because the method has failed.
func (f *dueTimerFinder) addQueuedCalls() {
	v, reads := f.keys.View, 0
	if v.StoredTotal().RunningTimers == 0 {
		return
	}
	for _, tenant := range v.Tenants() {
		if !f.includes(tenant.ID) {
			continue
		}
		for id := range v.KeysWithRuns(tenant.ID, "") {
			if reads++; reads > maxKeyReads {
				return
			}
			k, isStored := v.StoredKey(id)
			for i := 0; isStored && i < len(k.Timers); i++ {
				if t := &k.Timers[i]; isFirstAttemptQueued(v, t) {
					c := f.class(id.Class())
					c.Lateness = max(c.Lateness, time.Duration(v.Wall()-t.DueWall))
				}
			}
		}
	}
}

func isFirstAttemptQueued(v state.View, t *state.KeyTimer) bool {
	if !t.IsRunning || t.Failures > 0 {
		return false
	}
	task := v.MustTaskRun(v.MustRun(t.Run).Tasks[0])
	return task.Status == state.Queued && !task.Past.HasRestart(0, task.Attempt)
}

func (f *dueTimerFinder) addBacklogs() {
	v, reads := f.keys.View, map[state.KeyID]int{}
	for _, oldest := range v.Backlogs() {
		backlog := oldest.Backlog
		if !f.includes(backlog.Class.Tenant()) {
			continue
		}
		c := f.class(backlog.Class)
		for _, id := range v.OldestInBacklog(backlog, max(1, maxDueKeyReads-reads[backlog.Class])) {
			reads[backlog.Class]++
			k, _ := v.StoredKey(id)
			c.addUnstarted(dueMethods(v, k), time.Duration(v.Wall()-k.Backlog.SinceWall))
			if backlog.Worker == "" {
				c.UnboundKeys++
			}
		}
	}
}

func (f *dueTimerFinder) addParkedKeys(class state.KeyID) error {
	v := f.keys.View
	counted := map[string]bool{} // a timer with a delay is in both indexes
	for _, index := range []state.KeyIndex{state.ByDate, state.ByDelay} {
		var methods []string
		for from, reads := (state.IndexEntry{}), 0; reads == 0 || reads < maxDueKeyReads && f.diskReads < maxKeyReads; reads++ {
			f.diskReads++
			entry, exists, err := f.keys.FirstInIndex(index, class, from)
			if err != nil {
				return err
			}
			if !exists || v.DueTimeOfRank(index, entry.Rank) > v.Now() {
				break
			}
			from = state.IndexEntry{Rank: entry.Rank, Key: entry.Key + "\x00"}
			c, wait := f.class(class), v.Now().Sub(v.DueTimeOfRank(index, entry.Rank))
			if counted[entry.Key] {
				c.Lateness = max(c.Lateness, wait)
				continue
			}
			if methods == nil || len(counted) < maxDueHeadReads {
				k, err := f.keys.Get(class + state.KeyID(entry.Key))
				if err != nil {
					return err
				}
				methods = dueMethods(v, k)
			}
			counted[entry.Key] = true
			c.addUnstarted(methods, wait)
			c.UnboundKeys++
		}
	}
	return nil
}

// dueMethods returns the method of each due timer of a key, which can be nil.
func dueMethods(v state.View, k *state.StoredKey) (methods []string) {
	for i := 0; k != nil && i < len(k.Timers); i++ {
		if k.Timers[i].IsDueAt(v.Stamp()) {
			methods = append(methods, k.Timers[i].Method)
		}
	}
	return methods
}
