package main

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestWorkersAreSelectedByLeaseOrByStatus(t *testing.T) {
	stopped := &limpetv1.WorkerInfo{Lease: "lost", Status: "stopped"}
	fromOlderNode := &limpetv1.WorkerInfo{Lease: "lost"}
	for _, c := range []struct {
		filter workerFilter
		worker *limpetv1.WorkerInfo
		want   bool
	}{
		{workerFilter{lease: "lost"}, stopped, true},
		{workerFilter{status: "stopped"}, stopped, true},
		{workerFilter{status: "lost"}, stopped, false},
		{workerFilter{status: "lost"}, fromOlderNode, true},
	} {
		if got := c.filter.matches(c.worker); got != c.want {
			t.Errorf("%+v selects %v: got %t, want %t", c.filter, c.worker, got, c.want)
		}
	}
}
