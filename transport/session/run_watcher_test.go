package session

import (
	"strconv"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// emptyBackend is the backend of a node without runs.
type emptyBackend struct {
	clusterapi.Backend
	view state.View
}

func (b emptyBackend) View() state.View { return b.view }

// A caller may never read the changes that a watcher stores. A watcher that follows runs by metadata must then limit
// their number. A watcher of one run stores only this run.
func TestFollowerChangesAreLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := NewHub(Config{Backend: emptyBackend{view: fsm.NewMachine().View()}, Metrics: metrics.New("test"), Logger: hclog.NewNullLogger()})
		follower, watcher := h.Follow("tenant", runfilter.Pair{Key: "team", Value: "red"}), h.Watch()
		defer follower.Close()
		defer watcher.Close()
		watcher.Add("0")
		for i := range maxPendingChanges + 1000 {
			follower.addChanged(state.RunID(strconv.Itoa(i)))
			h.Wake([]fsm.Effect{{Kind: fsm.RunFinished, ID: "0"}})
		}
		if !follower.MissedChanges() {
			t.Error("a follower that has missed changes is not behind")
		}
		if n := len(follower.Changed()); n != maxPendingChanges {
			t.Errorf("got %d stored changes for a follower that doesn't read, want %d", n, maxPendingChanges)
		}
		if got := watcher.Changed(); watcher.MissedChanges() || len(got) != 1 || got[0] != "0" {
			t.Errorf("the watcher of one run was notified of %v", got)
		}
	})
}

// A node runs for months and creates a watcher for each result that a client waits for, so it must not keep closed
// watchers.
func TestClosedWatchersAreRemoved(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := NewHub(Config{Backend: emptyBackend{view: fsm.NewMachine().View()}, Metrics: metrics.New("test"), Logger: hclog.NewNullLogger()})
		one, two, follower := h.Watch(), h.Watch(), h.Follow("tenant", runfilter.Pair{Key: "team", Value: "red"})
		for _, run := range []state.RunID{"x", "y"} {
			one.Add(run)
			two.Add(run)
			h.Wake([]fsm.Effect{{Kind: fsm.RunFinished, ID: string(run)}})
		}
		one.Remove("x")
		if got := one.Changed(); len(got) != 1 || got[0] != "y" || one.runs.len() != 1 {
			t.Errorf("got changes of %v, want only the run that is still watched", got)
		}
		two.Remove("x")
		if set := h.watchers["y"]; len(h.watchers) != 1 || set.len() != 2 {
			t.Errorf("the hub stores %v, want one run with two watchers", h.watchers)
		}
		for _, w := range []*Watcher{one, two, follower, follower} { // closing a watcher twice has no further effect
			w.Close()
			if w.runs.len()+w.changed.len() != 0 {
				t.Errorf("a closed watcher stores %v and %v", w.runs, w.changed)
			}
		}
		if len(h.watchers)+len(h.feeds)+len(follower.feed.groups) != 0 {
			t.Errorf("without watchers, the hub stores %v and %v", h.watchers, h.feeds)
		}
	})
}
