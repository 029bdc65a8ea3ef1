//go:build linux

package fsm_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"syscall"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// BenchmarkScale measures many live runs with one task: their memory without the payload, and the time to write and
// read a snapshot. Run it with -benchtime 1x. If the machine is also doing other things, only the CPU seconds are
// reliable.
func BenchmarkScale(b *testing.B) {
	for _, runs := range []int{100_000, 1_000_000} {
		b.Run(fmt.Sprintf("runs=%d", runs), func(b *testing.B) {
			for b.Loop() {
				benchScale(b, runs)
			}
		})
	}
}

// BenchmarkQueueSummaries measures how long it takes to read the queues for the metrics, and to check the invariants of
// a part of the state.
func BenchmarkQueueSummaries(b *testing.B) {
	v := newMachineWithLiveRuns(b, 100_000).View()
	b.Run("queue", func(b *testing.B) {
		for b.Loop() {
			for l := range v.QueueSummaries(1000) {
				if l.Count != 100_000 {
					b.Fatalf("%d task runs wait, want 100,000", l.Count)
				}
			}
		}
	})
	b.Run("breaches", func(b *testing.B) {
		for b.Loop() {
			if found, _ := v.Breaches(state.BreachCursor{}, 2000); len(found) > 0 {
				b.Fatal(found)
			}
		}
	})
}

const scalePayload = 1 << 10

func benchScale(b *testing.B, runs int) {
	b.Helper()
	before := heapBytes()
	m := newMachineWithLiveRuns(b, runs)
	b.ReportMetric(float64(heapBytes()-before)/float64(runs)-scalePayload, "B/run")
	path := filepath.Join(b.TempDir(), "snapshot")
	began, cpu := time.Now(), cpuTime(b, syscall.RUSAGE_SELF)
	pause, writes := writeUnderLoad(b, m, path, runs)
	b.ReportMetric(time.Since(began).Seconds(), "write-s")
	b.ReportMetric((cpuTime(b, syscall.RUSAGE_SELF) - cpu).Seconds(), "write-cpu-s")
	b.ReportMetric(float64(pause.wall.Microseconds())/1000, "worst-pause-ms")
	b.ReportMetric(float64(pause.cpu.Microseconds())/1000, "worst-pause-cpu-ms")
	b.ReportMetric(float64(writes), "entries-meanwhile")
	runtime.GC() // also frees the memory of the machine, which is no longer used
	f, err := os.Open(path)
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	began, cpu = time.Now(), cpuTime(b, syscall.RUSAGE_SELF)
	read, err := fsm.ReadSnapshot(f)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(time.Since(began).Seconds(), "read-s")
	b.ReportMetric((cpuTime(b, syscall.RUSAGE_SELF) - cpu).Seconds(), "read-cpu-s")
	if got := read.Peek().Counts().LiveRuns; got != runs {
		b.Fatalf("%d runs were restored, want %d", got, runs)
	}
	b.ReportMetric(float64(heapBytes()-before)/float64(runs)-scalePayload, "B/run-restored")
	runtime.KeepAlive(read)
}

// rusageThread is the value of RUSAGE_THREAD on Linux.
const rusageThread = 1

func cpuTime(tb testing.TB, who int) time.Duration {
	tb.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(who, &u); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// entryDuration is the time that an entry took, as wall time and as CPU time.
type entryDuration struct{ wall, cpu time.Duration }

// writeUnderLoad writes a snapshot while the machine applies entries. It returns the longest time that one entry and
// its view took, and the number of entries.
func writeUnderLoad(b *testing.B, m *fsm.Machine, path string, runs int) (worst entryDuration, entries int) {
	b.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	f, err := os.Create(path)
	if err != nil {
		b.Fatal(err)
	}
	view := m.View()
	done := make(chan error, 1)
	go func() { done <- view.WriteSnapshot(f) }()
	for at := m.Stamp().Instant; ; entries++ {
		select {
		case err := <-done:
			if err == nil {
				err = f.Close()
			}
			if err != nil {
				b.Fatal(err)
			}
			return worst, entries
		default:
		}
		// The entries cancel runs in different parts of the tables. This is the worst case, because the machine must
		// copy each tree node that the snapshot still reads.
		at++
		began, cpu := time.Now(), cpuTime(b, rusageThread)
		m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: at}, Commands: []fsm.Command{scaleTrigger(runs+entries*4, 4), {
			Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
				TenantId: testTenant, Ids: []string{scaleID(entries * 7919 % runs)},
			}},
		}}})
		m.View()
		worst.wall = max(worst.wall, time.Since(began))
		worst.cpu = max(worst.cpu, cpuTime(b, rusageThread)-cpu)
		time.Sleep(time.Millisecond)
	}
}

// newMachineWithLiveRuns returns a machine whose state contains the given number of queued runs.
func newMachineWithLiveRuns(tb testing.TB, runs int) *fsm.Machine {
	tb.Helper()
	cluster := newTestCluster(tb)
	cluster.skipsInvariantChecks = true
	cluster.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a", opts: map[string]string{"schedule": "1000h"}}})
	const batch = 500
	m, at := cluster.m, cluster.now
	for i := 0; i < runs; i += batch {
		at++
		// Decode the entry, as a node does with its log, so that each command has its own bytes.
		raw, err := (&fsm.Entry{Stamp: state.Stamp{Instant: at, Wall: int64(at)}, Commands: []fsm.Command{scaleTrigger(i, min(batch, runs-i))}}).Encode()
		if err != nil {
			tb.Fatal(err)
		}
		e, err := fsm.DecodeEntry(raw)
		if err != nil {
			tb.Fatal(err)
		}
		for _, r := range m.Apply(e).Results {
			if r.Refusal != nil {
				tb.Fatal(r.Refusal)
			}
		}
	}
	return m
}

func scaleTrigger(from, n int) fsm.Command {
	c := &limpetv1.TriggerRuns{TenantId: testTenant}
	for i := range n {
		input := bytes.Repeat([]byte("x"), scalePayload)
		input[0], input[scalePayload-1] = '"', '"'
		c.Runs = append(c.Runs, &limpetv1.RunSpec{RunId: scaleID(from + i), Workflow: "w", Input: input})
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}}
}

// scaleID returns an ID in the format that nodes use: ordered by time, and random at the end.
func scaleID(n int) string {
	return fmt.Sprintf("%08x-%04x-7000-8000-%012x", n>>16, n&0xffff, uint64(n)*0x9e3779b97f4a7c15>>16)
}

func heapBytes() int64 {
	debug.FreeOSMemory()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return int64(s.HeapAlloc)
}

// TestASnapshotOfManyRunsIsReadBack is a small version of BenchmarkScale.
func TestASnapshotOfManyRunsIsReadBack(t *testing.T) {
	const runs = 3000
	m := newMachineWithLiveRuns(t, runs)
	var buf bytes.Buffer
	if err := m.View().WriteSnapshot(&buf); err != nil {
		t.Fatal(err)
	}
	read, err := fsm.ReadSnapshot(io.MultiReader(bytes.NewReader(buf.Bytes()[:buf.Len()/3]), bytes.NewReader(buf.Bytes()[buf.Len()/3:])))
	if err != nil {
		t.Fatal(err)
	}
	if a, b := m.View().Hash(), read.View().Hash(); a != b || read.Peek().Counts() != m.Peek().Counts() {
		t.Fatalf("the restored state has the hash %x and the counts %+v, want %x and %+v", b, read.Peek().Counts(), a, m.Peek().Counts())
	}
}
