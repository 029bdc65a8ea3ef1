package main

import (
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// A program that was killed and restarted several times must not fill the list with its earlier workers.
func TestReplacedWorkersAreOmitted(t *testing.T) {
	t.Parallel()
	rest, removed := withoutReplaced([]*limpetv1.WorkerInfo{
		{Id: "1", Name: "agent-1", Lease: "lost"},
		{Id: "2", Name: "agent-1", Lease: "lost", Pins: 1},
		{Id: "3", Name: "agent-1", Lease: "lost", Running: 1},
		{Id: "4", Name: "agent-1", Lease: "suspect"},
		{Id: "5", Name: "agent-1", Lease: "lost"},
		{Id: "6", Name: "agent-2", Lease: "lost"},
		{Id: "7", Name: "agent-2", Lease: "lost"},
		{Id: "8", Name: "agent-3", Lease: "live"},
		{Id: "9", Name: "agent-3", Lease: "live"},
	})
	var ids []string
	for _, w := range rest {
		ids = append(ids, w.GetId())
	}
	if want := []string{"2", "3", "4", "7", "8", "9"}; !slices.Equal(ids, want) || removed != 3 {
		t.Errorf("got workers %v and %d removed, want %v and 3", ids, removed, want)
	}
}

// Users who have installed a package have no example programs, and no README.
func TestAdviceForFirstWorkerNamesTheQuickstart(t *testing.T) {
	t.Chdir(t.TempDir())
	if got := (&client{token: "x"}).noWorkersNote(); !strings.Contains(got, " /docs/classes/quickstart-python ") {
		t.Errorf("got %q, want the path of the quickstart", got)
	}
}

func TestWorkersAreSelectedByLeaseOrByStatus(t *testing.T) {
	stopped := &limpetv1.WorkerInfo{Lease: "lost", Status: "stopped"}
	for _, c := range []struct {
		filter workerFilter
		worker *limpetv1.WorkerInfo
		want   bool
	}{
		{workerFilter{lease: "lost"}, stopped, true},
		{workerFilter{status: "stopped"}, stopped, true},
		{workerFilter{status: "lost"}, stopped, false},
	} {
		if got := c.filter.matches(c.worker); got != c.want {
			t.Errorf("%+v selects %v: got %t, want %t", c.filter, c.worker, got, c.want)
		}
	}
}
