package history_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// benchStore is a store that receives runs of 20 workflows, each with one task. Every tenth run fails.
type benchStore struct {
	*history.Store

	b        *testing.B
	rng      *rand.Rand
	interval time.Duration // between the ends of two runs
	runs     int
	keys     int // if it isn't 0, each run has one of this many sticky keys, and every second run has a log line
}

func newBenchStore(b *testing.B, dir string, interval time.Duration) *benchStore {
	b.Helper()
	s, err := history.Open(history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: longAge, MaxBytes: 2 << 30}})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = s.Close() })
	return &benchStore{Store: s, b: b, rng: rand.New(rand.NewPCG(1, 1)), interval: interval}
}

func (s *benchStore) nextRuns(n int) (runs []*state.Archived) {
	for range n {
		s.runs++
		at, took := time.Hour+time.Duration(s.runs)*s.interval, time.Duration(s.rng.Int64N(int64(200*time.Millisecond)))
		wall, ms := testRunsEnd+int64(at), (at - took).Milliseconds()
		id := fmt.Sprintf("%08x-%04x-7%03x-8%03x-%012x", ms>>16, ms&0xffff, s.rng.IntN(1<<12), s.rng.IntN(1<<12), s.rng.Int64N(1<<48))
		workflow := fmt.Sprintf("22222222-2222-4222-8222-%012d", s.rng.IntN(20))
		r := &state.Run{
			ID: state.RunID(id), Tenant: tenant, Workflow: state.WorkflowID(workflow), Version: state.VersionID("3" + workflow[1:]), Seq: state.Seq(s.runs),
			Status: state.Completed, Input: fmt.Appendf(nil, `{"customer":"%x","kind":"monthly"}`, binary.AppendUvarint(nil, s.rng.Uint64())),
			Tasks: []state.TaskRunID{state.TaskRunID(id)}, CreatedAt: state.Instant(at - took), FinishedAt: state.Instant(at),
			CreatedWall: wall - int64(took), StartedWall: wall - int64(took)*9/10, FinishedWall: wall,
		}
		t := &state.TaskRun{ID: r.Tasks[0], Run: r.ID, Tenant: tenant, Worker: tenant, Output: []byte(`{"ok":true}`), AssignedWall: r.StartedWall, FinishedWall: wall}
		if s.runs%10 == 0 {
			r.Status, t.Error = state.Failed, fmt.Sprint("the payment service answered with status ", 500+s.runs%7)
		}
		t.Status = r.Status
		a := &state.Archived{Run: r, Tasks: []*state.TaskRun{t}}
		if s.keys > 0 {
			r.Sticky = &state.RunKey{ID: state.NewKeyID(tenant, "chat", strconv.Itoa(s.rng.IntN(s.keys)))}
			a.Logs = []*state.LogLine{{Task: t.ID, Run: r.ID, Seq: r.Seq << 12, Wall: wall, Message: "answered"}}[:s.runs%2]
		}
		runs = append(runs, a)
	}
	return runs
}

func (s *benchStore) write(runs []*state.Archived) {
	s.Add(runs)
	if err := s.Flush(); err != nil {
		s.b.Fatal(err)
	}
}

// BenchmarkWrite flushes the runs of one second at a time.
func BenchmarkWrite(b *testing.B) {
	for _, c := range []struct{ perSecond, keys int }{{2, 0}, {3000, 0}, {3000, 10_000}} {
		b.Run(fmt.Sprint(c.perSecond, " runs per second with ", c.keys, " keys"), func(b *testing.B) {
			s := newBenchStore(b, b.TempDir(), time.Second/time.Duration(c.perSecond))
			s.keys = c.keys
			for b.Loop() {
				b.StopTimer()
				runs := s.nextRuns(c.perSecond)
				b.StartTimer()
				s.write(runs)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(s.runs), "ns/run")
			b.ReportMetric(float64(s.Stats().Bytes)/float64(s.runs), "disk-B/run")
		})
	}
}

// BenchmarkRead reads a history of a million runs, which have ended within a week.
func BenchmarkRead(b *testing.B) {
	const total = 1_000_000
	s := newBenchStore(b, b.TempDir(), 7*day/total)
	var ends []state.RunEnd // of every 50th run
	for s.runs < total {
		runs := s.nextRuns(5000)
		for i := 0; i < len(runs); i += 50 {
			ends = append(ends, state.EndOf(runs[i].Run))
		}
		s.write(runs)
	}
	visit := func(before state.RunEnd, limit int, withRecords bool) func() error {
		return func() error {
			n := 0
			return s.VisitRows(before, nil, func(_ *runindex.Row, read func() (*state.Archived, error)) bool {
				if n++; withRecords {
					_, _ = read()
				}
				return n < limit
			})
		}
	}
	summary := func(since time.Duration, without []state.RunEnd) func() error {
		return func() error {
			_, err := s.Summary(runindex.Query{Tenant: tenant, Since: runindex.MinuteOf(testRunsEnd + int64(since)), Without: without})
			return err
		}
	}
	for _, c := range []struct {
		name string
		read func() error
	}{
		{"all rows", visit(state.RunEnd{}, total, false)},
		{"50 records from the middle", visit(ends[len(ends)/2], 50, true)},
		{"10,000 records", visit(state.RunEnd{}, 10_000, true)},
		{"summary of a day", summary(6*day, nil)},
		{"summary of a week", summary(0, nil)},
		{"summary of a week without 20,000 runs", summary(0, ends)},
		{"one run", func() error {
			_, _, err := s.Get(string(ends[s.rng.IntN(len(ends))].Run))
			return err
		}},
	} {
		b.Run(c.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := c.read(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
