package metrics

import (
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/testtools/golden"
)

// replayLogs replays recorded logs, which contain all kinds of workers, runs and failures. After every few entries, it
// calls show with the state.
func replayLogs(t *testing.T, show func(v state.View)) {
	t.Helper()
	dirs, err := filepath.Glob("../../fsm/tests/testdata/golden/level-*/*")
	if err != nil || len(dirs) == 0 {
		t.Fatalf("no recorded logs: %v", err)
	}
	for _, dir := range dirs {
		l, err := golden.Read(dir)
		if err != nil {
			t.Fatal(err)
		}
		m := fsm.NewMachine()
		show(m.View())
		for i, raw := range l.Entries {
			e, err := fsm.DecodeEntry(raw)
			if err != nil {
				t.Fatal(err)
			}
			m.Apply(e)
			if i%golden.HashEvery == 0 || i == len(l.Entries)-1 {
				show(m.View())
			}
		}
	}
}

// To save time, the metrics count the queue, the pins and the slots without reading each object. This test compares the
// results with a count of all objects.
func TestWorkloadStatsMatchState(t *testing.T) {
	waited, pinned, reasons := 0, 0, map[string]bool{}
	replayLogs(t, func(v state.View) {
		waits, pins := map[string]queuedTasks{}, map[pinKey]int{}
		for r := range v.Runs(false) {
			for _, id := range r.Tasks {
				if task, ok := v.TaskRun(id); ok && task.Status == state.Queued {
					w := waits[workflowName(v, task)]
					w.add(queuedTasks{1, task.QueuedWall})
					waits[workflowName(v, task)] = w
					waited++
				}
			}
		}
		for p := range v.Pins() {
			at, strategy := "unknown", "soft"
			if w, ok := v.Worker(p.Worker); ok {
				at = workerState(w)
			}
			if p.Strategy == definition.StrategyHard {
				strategy = "hard"
			}
			pins[pinKey{strategy, at}]++
			pinned++
		}
		c := collectWorkloadStats(v, "", nil)
		got := map[string]queuedTasks{}
		for k, w := range c.queued {
			sum := got[k.workflow]
			sum.add(*w)
			got[k.workflow] = sum
			reasons[k.reason] = true
		}
		if len(got) != len(waits) {
			t.Fatalf("%d workflows have queued task runs, want %d", len(got), len(waits))
		}
		for name, want := range waits {
			if got[name] != want {
				t.Fatalf("workflow %s has the queued task runs %+v, want %+v", name, got[name], want)
			}
		}
		for k, n := range c.pins {
			if n != pins[k] {
				t.Fatalf("%+v has %d pins, want %d", k, n, pins[k])
			}
		}
	})
	if waited == 0 || pinned == 0 || len(reasons) < 5 {
		t.Errorf("the logs contain only %d queued task runs, %d pins and the reasons %v", waited, pinned, reasons)
	}
}

// If there are thousands of workflows, those with few queued task runs share a series.
func TestSmallWorkflowsShareSeries(t *testing.T) {
	c := &workloadStats{queued: map[queueKey]*queuedTasks{}}
	for i := range maxNames + 3 {
		c.queued[queueKey{fmt.Sprintf("w%02d", i), string(cause.SlotsFull)}] = &queuedTasks{count: 100 - i, oldestQueuedAt: int64(time.Second) * int64(100-i)}
	}
	series := make(chan prometheus.Metric, 100)
	metricSink(series).addQueue(c, nil, time.Unix(100, 0))
	close(series)
	got := map[string]float64{}
	for m := range series {
		var out dto.Metric
		if err := m.Write(&out); err != nil {
			t.Fatal(err)
		}
		for _, l := range out.GetLabel() {
			if l.GetName() == "workflow" && (l.GetValue() == otherLabel || l.GetValue() == "w00") {
				got[l.GetValue()+" "+strings.Split(m.Desc().String(), `"`)[1]] = out.GetGauge().GetValue()
			}
		}
	}
	const depth, oldest = " limpet_queue_depth", " limpet_queue_oldest_wait_seconds"
	want := map[string]float64{"w00" + depth: 100, "w00" + oldest: 0, otherLabel + depth: 80 + 79 + 78, otherLabel + oldest: 22}
	if !maps.Equal(got, want) {
		t.Errorf("the series are %v, want %v", got, want)
	}
}

// If the queue contains too many task runs for the same workers, the metrics read only the first of them. They assume
// that the others belong to the same workflows in the same proportions.
func TestLongLineIsExtrapolated(t *testing.T) {
	c := &workloadStats{queued: map[queueKey]*queuedTasks{}}
	a, b := queueKey{"a", "PIN_WORKER_FULL"}, queueKey{"b", "PIN_WORKER_FULL"}
	waiting := c.addQueueLine(state.QueueSummary{Worker: "w", Hard: true, Count: 1000, First: make([]*state.TaskRun, 4)}, map[queueKey]*queuedTasks{a: {3, 7}, b: {1, 5}})
	if *c.queued[a] != (queuedTasks{750, 7}) || *c.queued[b] != (queuedTasks{250, 5}) || waiting != 1000 {
		t.Errorf("the shares are %+v and %+v, and %d task runs are stuck", *c.queued[a], *c.queued[b], waiting)
	}
}

// A lease gets a new epoch after each loss. So a loss is counted even if the lease was renewed between two checks of
// the state.
func TestEveryLostLeaseIsCounted_Release(t *testing.T) {
	var m *Metrics
	lost := 0
	judge := func(v state.View) {
		own, _ := gather(t, m)
		got, want := 0.0, 0.0
		for labels, n := range own["limpet_lease_changes_total"].series {
			if strings.HasSuffix(labels, "lost") {
				got += n
			}
		}
		for w := range v.Workers() {
			if want += float64(w.Lease.Epoch - 1); w.Lease.State == state.LeaseLost {
				want++
			}
		}
		if got != want {
			t.Fatalf("got %v losses, want %v", got, want)
		}
		lost += int(want)
		for invariant, n := range own["limpet_invariant_breaches_total"].series {
			if n != 0 {
				t.Fatalf("%v breaches of %s", n, invariant)
			}
		}
	}
	replayLogs(t, func(v state.View) {
		if v.Seq() == 0 {
			m = New("v")
			m.AddNodeMetrics(idleNode{}, netlimit.New(netlimit.Config{}))
		}
		m.stateObserver.update(v, time.Time{}, hclog.NewNullLogger())
		judge(v)
	})
	if lost == 0 {
		t.Error("no lease was lost in the logs")
	}
}

func TestWorkloadStatsAreCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, v := &workloadStatsCache{}, fsm.NewMachine().View()
		for round := range 3 {
			first := c.get(func() *workloadStats { return collectWorkloadStats(v, "", nil) })
			time.Sleep(workloadStatsAge)
			if c.get(func() *workloadStats { return collectWorkloadStats(v, "", nil) }) != first {
				t.Errorf("round %d: the figures were counted again too early", round)
			}
			time.Sleep(time.Nanosecond)
			if c.get(func() *workloadStats { return collectWorkloadStats(v, "", nil) }) == first {
				t.Errorf("round %d: old figures were reused", round)
			}
		}
	})
}
