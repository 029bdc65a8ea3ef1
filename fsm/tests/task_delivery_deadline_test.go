package fsm_test

import (
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestLargeAssignmentsGetTimeForASlowLink(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a"}})
	b.registerNamedWorker("one", 4, nil, "w:a")
	b.attach("one", "n1")
	runs := []struct {
		name      string
		size      int
		requeueAt time.Duration
	}{
		{"ahead", 10, 30 * time.Second},
		{"large", 1_000_000, 41 * time.Second},
		{"behind", 10, 41 * time.Second},
		{"second", 500_000, 48 * time.Second},
	}
	var now time.Duration
	for _, r := range runs {
		b.trigger(&limpetv1.RunSpec{RunId: b.id(r.name), Workflow: "w", Input: []byte(`{"a":"` + strings.Repeat("x", r.size) + `"}`)})
		b.advance(time.Second)
		now += time.Second
	}
	b.advance(time.Second / 2)
	for now += time.Second / 2; now < 50*time.Second; now += time.Second {
		for _, r := range runs {
			if got, want := b.task(r.name+".a").Requeues > 0, now > r.requeueAt; got != want {
				t.Fatalf("after %s, the run %q has returned to the queue: %t, want %t", now, r.name, got, want)
			}
		}
		b.advance(time.Second)
	}
}
