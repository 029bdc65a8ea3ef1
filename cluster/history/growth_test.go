package history_test

import (
	"bytes"
	"fmt"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	tenant        = "11111111-1111-4111-8111-111111111111"
	runsPerSecond = 1000
	keptRuns      = 5000
)

// runGenerator contains a state machine in which a thousand runs start and end per second of simulated time, beside
// 2,000 unfinished ones. Runs that are removed from the state go to a store.
type runGenerator struct {
	tb          testing.TB
	machine     *fsm.Machine
	store       *history.Store
	now         state.Instant
	startedRuns int
	removedRuns int // number of runs removed from the state
}

func newRunGenerator(tb testing.TB, cfg history.Config) *runGenerator {
	tb.Helper()
	store, err := history.Open(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := store.Close(); err != nil {
			tb.Error(err)
		}
	})
	b := &runGenerator{tb: tb, machine: fsm.NewMachine(), store: store}
	definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{
		Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a", ScheduleTimeout: int64(1000 * time.Hour)}},
	})
	if err != nil {
		tb.Fatal(err)
	}
	b.apply(
		&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
			TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1},
			Settings: &limpetv1.Settings{RetentionAge: int64(10 * time.Minute), RetentionRuns: keptRuns},
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: tenant, WorkflowId: tenant, VersionId: tenant, Definition: definition,
		}}},
	)
	b.startRuns(2000, false)
	return b
}

// apply applies the commands as one log entry. Runs that the entry removes from the state are added to the store.
func (b *runGenerator) apply(cmds ...fsm.Command) {
	b.tb.Helper()
	raw, err := (&fsm.Entry{Stamp: state.Stamp{Instant: b.now, Wall: time.Now().UnixNano()}, Commands: cmds}).Encode()
	if err != nil {
		b.tb.Fatal(err)
	}
	e, err := fsm.DecodeEntry(raw)
	if err != nil {
		b.tb.Fatal(err)
	}
	out := b.machine.Apply(e)
	for _, r := range out.Results {
		if r.Refusal != nil {
			b.tb.Fatal(r.Refusal)
		}
	}
	b.store.Add(out.Forgotten)
	b.removedRuns += len(out.Forgotten)
}

// startRuns starts n runs, a hundred with each log entry. If end is true, each of these entries is followed by one that
// cancels its runs.
func (b *runGenerator) startRuns(n int, end bool) {
	b.tb.Helper()
	const batch = 100
	input := append(bytes.Repeat([]byte(" "), 250), "{}"...)
	for ; n > 0; n -= batch {
		start, stop := &limpetv1.TriggerRuns{TenantId: tenant}, &limpetv1.CancelTasks{TenantId: tenant}
		for range batch {
			b.startedRuns++
			id := fmt.Sprintf("%08x-%04x-7000-8000-%012x", b.startedRuns>>16, b.startedRuns&0xffff, b.startedRuns)
			start.Runs = append(start.Runs, &limpetv1.RunSpec{RunId: id, Workflow: "w", Input: input})
			stop.Ids = append(stop.Ids, id)
		}
		b.now = b.now.Add(batch * time.Second / runsPerSecond)
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: start}})
		if end {
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: stop}})
		}
	}
}

// While a thousand runs end per second, the state must contain fewer runs than end within a minute. The same applies to
// the runs that wait for the disk.
func TestManyRunsDoNotGrowTheState_Long(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		testkit.SkipSlow(t)
		b := newRunGenerator(t, history.Config{Dir: t.TempDir(), Bounds: history.Bounds{MaxAge: day, MaxBytes: largeSize}})
		const most = 61*runsPerSecond + keptRuns
		for range 9 {
			b.startRuns(20*runsPerSecond, true)
			if c := b.machine.Peek().Counts(); c.Runs-c.LiveRuns > most || c.LiveRuns != 2000 || c.TaskRuns != c.Runs {
				t.Fatalf("after %d runs got counts %+v", b.startedRuns, c)
			}
			if n := b.store.Stats().Waiting; n > most {
				t.Fatalf("after %d runs got %d waiting runs", b.startedRuns, n)
			}
		}
		flush(t, b.store)
		kept := 0
		err := b.store.VisitNewestFirst(func(*state.Archived) bool {
			kept++
			return true
		})
		if err != nil || kept != b.removedRuns || b.removedRuns+b.machine.Peek().Counts().Runs != b.startedRuns {
			t.Fatalf("%d runs: got %d removed from the state and %d in the history: %v", b.startedRuns, b.removedRuns, kept, err)
		}
	})
}

// BenchmarkManyRuns sends two million runs through the state machine and the store. It reports the size of the heap at
// the start, in the middle and at the end. Run it with -benchtime 1x.
func BenchmarkManyRuns(b *testing.B) {
	const total, tenths = 2_000_000, 10
	for b.Loop() {
		r := newRunGenerator(b, history.Config{Dir: b.TempDir(), Bounds: history.Bounds{MaxAge: day, MaxBytes: 256 << 20}})
		began := time.Now()
		for i := range tenths {
			r.startRuns(total/tenths, true)
			if name := map[int]string{0: "start", tenths / 2: "middle", tenths - 1: "end"}[i]; name != "" {
				b.ReportMetric(float64(heapBytes())/(1<<20), "heap-MiB-"+name)
			}
		}
		b.ReportMetric(total/time.Since(began).Seconds(), "runs/s")
		st := r.store.Stats()
		b.ReportMetric(float64(st.Bytes)/(1<<20), "disk-MiB")
		if st.Dropped > 0 {
			b.Fatalf("%d runs were not written", st.Dropped)
		}
		if err := r.store.Close(); err != nil {
			b.Fatal(err)
		}
	}
}

func heapBytes() uint64 {
	debug.FreeOSMemory()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.HeapAlloc
}
