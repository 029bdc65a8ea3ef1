package session

import (
	"sync"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// maxCachedRuns limits the cache in which a feed stores which watchers follow a run. Without the cache, the feed would
// parse the metadata of a run at each of its changes, and metadata can be large.
const maxCachedRuns = 10_000

// metadataFeed notifies the watchers that follow a tenant's runs by metadata. The hub only passes the id of the changed
// run to the feed, and the goroutine of the feed finds the watchers. So the hub stays fast even with many followers or
// large metadata.
type metadataFeed struct {
	hub           *Hub
	tenant        state.TenantID
	changes       *Watcher      // receives changes of all runs of the tenant
	followerCount int           // protected by the hub's lock
	done          chan struct{} // closed when the last follower has left

	mu           sync.Mutex
	groups       map[string]map[string]watcherSet // by metadata key, then by metadata value
	cachedGroups map[state.RunID][]watcherSet
}

// watcherSet is the set of watchers that follow all runs with the same metadata entry.
type watcherSet map[*Watcher]struct{}

// Follow returns a watcher that is notified of every change of a tenant's runs with the given metadata entry, from now
// on. The caller must close it.
func (h *Hub) Follow(tenant state.TenantID, entry runfilter.Pair) *Watcher {
	w := h.WatchChanges()
	w.feed, w.metadataEntry = h.joinFeed(tenant), entry
	w.feed.addFollower(w)
	return w
}

// joinFeed returns the feed for a tenant, which notifies the watchers of the tenant's runs. It starts the feed if there
// is none, and counts one more watcher, so that the feed stays until this watcher is removed.
func (h *Hub) joinFeed(tenant state.TenantID) *metadataFeed {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.feeds[tenant]
	if f == nil {
		f = &metadataFeed{
			hub: h, tenant: tenant, changes: h.WatchChanges(), done: make(chan struct{}),
			groups: map[string]map[string]watcherSet{}, cachedGroups: map[state.RunID][]watcherSet{},
		}
		h.feeds[tenant] = f
		go f.run()
	}
	f.followerCount++
	return f
}

func (f *metadataFeed) addFollower(w *Watcher) {
	f.mu.Lock()
	defer f.mu.Unlock()
	values := f.groups[w.metadataEntry.Key]
	if values == nil {
		values = map[string]watcherSet{}
		f.groups[w.metadataEntry.Key] = values
	}
	if values[w.metadataEntry.Value] == nil {
		values[w.metadataEntry.Value] = watcherSet{}
		clear(f.cachedGroups) // the cached groups are incomplete now, because the new group may follow any run
	}
	values[w.metadataEntry.Value][w] = struct{}{}
}

// removeFollower removes a watcher that follows runs by metadata. The feed stops when the last one has been removed.
func (f *metadataFeed) removeFollower(w *Watcher) {
	if !f.remove(w) {
		return
	}
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	if f.followerCount--; f.followerCount == 0 {
		delete(f.hub.feeds, f.tenant)
		close(f.done)
	}
}

// remove removes a watcher from its group, and reports whether it was still there.
func (f *metadataFeed) remove(w *Watcher) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	values := f.groups[w.metadataEntry.Key]
	g := values[w.metadataEntry.Value]
	if _, ok := g[w]; !ok {
		return false
	}
	if delete(g, w); len(g) == 0 {
		delete(values, w.metadataEntry.Value)
	}
	if len(values) == 0 {
		delete(f.groups, w.metadataEntry.Key)
	}
	return true
}

// run notifies the watchers of changed runs, until the last watcher has been removed.
func (f *metadataFeed) run() {
	for {
		select {
		case <-f.done:
			return
		case <-f.changes.C():
		}
		runs, behind := f.changes.takeChanged()
		if behind {
			f.reportMissedChanges()
		}
		for _, run := range runs {
			f.notifyFollowers(run)
		}
	}
}

// reportMissedChanges notifies all watchers of the feed that they have missed changes.
func (f *metadataFeed) reportMissedChanges() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.cachedGroups)
	for _, values := range f.groups {
		for _, g := range values {
			for w := range g {
				w.setMissedChanges()
			}
		}
	}
}

// notifyFollowers notifies the watchers that follow a run.
func (f *metadataFeed) notifyFollowers(run state.RunID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, g := range f.findGroups(run) {
		for w := range g {
			w.addChanged(run)
		}
	}
}

// findGroups returns the groups of watchers that follow a run. The result is cached, because the metadata of a run
// never changes. The caller must hold mu.
func (f *metadataFeed) findGroups(id state.RunID) []watcherSet {
	if groups, known := f.cachedGroups[id]; known {
		return groups
	}
	run, ok := f.hub.cfg.Backend.View().Run(id)
	if !ok {
		return nil
	}
	var groups []watcherSet
	for _, p := range runfilter.PairsOf(run.Metadata, func(key string) bool { return f.groups[key] != nil }) {
		if g := f.groups[p.Key][p.Value]; g != nil {
			groups = append(groups, g)
		}
	}
	if len(f.cachedGroups) >= maxCachedRuns {
		clear(f.cachedGroups)
	}
	f.cachedGroups[id] = groups
	return groups
}
