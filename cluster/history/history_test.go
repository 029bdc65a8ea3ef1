package history_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"

	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	day       = 24 * time.Hour
	largeSize = int64(1 << 40)
	longAge   = 100 * 365 * day
)

// testRunsEnd is the time at which all test runs ended, in Unix nanoseconds. It is in the year 2033.
const testRunsEnd int64 = 2e18

// newRun returns the n-th run to end, with two tasks. Its id contains the number.
func newRun(n int) *state.Archived {
	id := state.RunID(fmt.Sprintf("00000000-0000-7000-8000-%012x", n))
	a := &state.Archived{
		Run: &state.Run{
			ID: id, Tenant: "t", Seq: state.Seq(n), Status: state.Completed, Input: []byte(`{"n":1}`),
			Tasks: []state.TaskRunID{taskID(n, 0), taskID(n, 1)}, FinishedAt: state.Instant(n), FinishedWall: testRunsEnd,
		},
		Pin: &state.Pin{Run: id, Worker: "w"},
	}
	for i, t := range a.Run.Tasks {
		a.Tasks = append(a.Tasks, &state.TaskRun{ID: t, Run: id, Index: i, Status: state.Completed, Output: fmt.Appendf(nil, `{"n":%d}`, n)})
	}
	a.Logs = []*state.LogLine{{Task: a.Tasks[0].ID, Run: id, Message: "hello"}}
	a.Chunks = []*state.Chunk{{Task: a.Tasks[1].ID, Run: id, Message: []byte("piece")}}
	return a
}

func taskID(n, i int) state.TaskRunID {
	return state.TaskRunID(fmt.Sprintf("00000000-0000-7000-900%d-%012x", i, n))
}

func open(t *testing.T, cfg history.Config) *history.Store {
	t.Helper()
	if cfg.MaxAge == 0 {
		cfg.MaxAge = longAge
	}
	if cfg.MaxBytes == 0 {
		cfg.MaxBytes = largeSize
	}
	s, err := history.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

func get(t *testing.T, s *history.Store, id string) *state.Archived {
	t.Helper()
	a, ok, err := s.Get(id)
	if err != nil {
		t.Fatal(err)
	}
	if ok != (a != nil) {
		t.Fatalf("Get(%q) returned %v and the run %v", id, ok, a)
	}
	if ok && !s.Has(id) {
		t.Fatalf("Get(%q) finds the run, but Has doesn't", id)
	}
	return a
}

func flush(t *testing.T, s *history.Store) {
	t.Helper()
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
}

func listRunNumbers(t *testing.T, s *history.Store) []int {
	t.Helper()
	var out []int
	err := s.VisitNewestFirst(func(a *state.Archived) bool {
		out = append(out, int(a.Run.FinishedAt))
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// checkSameRun compares the encoded runs, which contain all fields.
func checkSameRun(t *testing.T, got, want *state.Archived) {
	t.Helper()
	if got == nil {
		t.Fatalf("run %s is missing", want.Run.ID)
	}
	if !bytes.Equal(got.Encode(nil), want.Encode(nil)) {
		t.Fatalf("run %s: got %+v, want %+v", want.Run.ID, got, want)
	}
}

func TestRunIsReadBeforeAndAfterItIsWritten(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, history.Config{Dir: dir})
		want := newRun(1)
		s.Add([]*state.Archived{want})
		checkSameRun(t, get(t, s, string(want.Run.ID)), want)
		flush(t, s)
		if n := s.Stats().Waiting; n != 0 {
			t.Fatalf("got %d waiting runs after a flush, want 0", n)
		}
		checkSameRun(t, get(t, s, string(want.Run.ID)), want)
		checkSameRun(t, get(t, s, string(want.Tasks[1].ID)), want)
		if a := get(t, s, string(newRun(2).Run.ID)); a != nil || s.Has(string(newRun(2).Run.ID)) {
			t.Fatalf("Get or Has finds a run that was never added: %v", a)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		checkSameRun(t, get(t, open(t, history.Config{Dir: dir}), string(want.Tasks[0].ID)), want)
	})
}

func TestCrashLosesOnlyTheRunsOfTheLastSecond(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		cfg := history.Config{Dir: t.TempDir()}
		s := open(t, cfg)
		s.Add([]*state.Archived{newRun(1)})
		time.Sleep(time.Second)
		synctest.Wait()
		s.Add([]*state.Archived{newRun(2)})
		if err := s.Abandon(); err != nil {
			t.Fatal(err)
		}
		if got := listRunNumbers(t, open(t, cfg)); !slices.Equal(got, []int{1}) {
			t.Errorf("got the runs %v, want only run 1", got)
		}
	})
}

func TestReplayedLogAddsNoDuplicates(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, history.Config{Dir: dir})
		s.Add([]*state.Archived{newRun(1), newRun(2)})
		flush(t, s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = open(t, history.Config{Dir: dir})
		s.Add([]*state.Archived{newRun(1), newRun(2), newRun(3)})
		if got := fmt.Sprint(listRunNumbers(t, s)); got != "[3 2 1]" {
			t.Fatalf("got %v, want 3 2 1", got)
		}
		s.Add([]*state.Archived{newRun(3)})
		flush(t, s)
		if got := fmt.Sprint(listRunNumbers(t, s)); got != "[3 2 1]" {
			t.Fatalf("got %v after a flush, want 3 2 1", got)
		}
	})
}

// If a run was still running when a backup was made, it runs again after a restore and ends a second time.
func TestRunThatEndedTwiceIsListedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, history.Config{Dir: dir})
		s.Add([]*state.Archived{newRun(1), newRun(2), newRun(3)})
		flush(t, s)
		again := newRun(2)
		again.Run.FinishedAt, again.Run.Status = 7, state.Failed
		for _, when := range []string{"before it is written", "after it is written", "when the store is opened again"} {
			switch when {
			case "before it is written":
				s.Add([]*state.Archived{again})
			case "after it is written":
				flush(t, s)
			default:
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				s = open(t, history.Config{Dir: dir})
			}
			if got := fmt.Sprint(listRunNumbers(t, s)); got != "[7 3 1]" {
				t.Errorf("%s got %v, want 7 3 1", when, got)
			}
			checkSameRun(t, get(t, s, string(again.Run.ID)), again)
		}
	})
}

func TestRunsWithAnEarlierTimeAreStored(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := open(t, history.Config{Dir: t.TempDir()})
		s.Add([]*state.Archived{newRun(9)})
		flush(t, s)
		s.Add([]*state.Archived{newRun(4)}) // in a new cluster, the cluster time begins at 0 again
		flush(t, s)
		checkSameRun(t, get(t, s, string(newRun(4).Run.ID)), newRun(4))
	})
}

func TestOldestFilesAreDeletedWhenTheStoreIsTooLarge(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const limit = 4 << 20
		s := open(t, history.Config{Dir: t.TempDir(), Bounds: history.Bounds{MaxBytes: limit}})
		n := 0
		for range 40 {
			var batch []*state.Archived
			for range 8 {
				n++
				batch = append(batch, withRandomInput(newRun(n), 64<<10))
			}
			s.Add(batch)
			flush(t, s)
			if st := s.Stats(); st.Bytes > limit {
				t.Fatalf("after %d runs got %d bytes, want at most %d", n, st.Bytes, limit)
			} else if n*(64<<10) > limit && st.Bytes < limit/2 { // no more files than necessary may be deleted
				t.Fatalf("after %d runs got only %d bytes with a limit of %d", n, st.Bytes, limit)
			}
		}
		if a := get(t, s, string(newRun(1).Run.ID)); a != nil {
			t.Fatal("the oldest run still exists")
		}
		checkSameRun(t, get(t, s, string(taskID(n, 1))), withRandomInput(newRun(n), 64<<10))
		list := listRunNumbers(t, s)
		if len(list) == 0 || list[0] != n || list[len(list)-1] <= 1 {
			t.Fatalf("got %v of %d runs, want the newest but not the oldest", list, n)
		}
		for i := 1; i < len(list); i++ {
			if list[i] != list[i-1]-1 {
				t.Fatalf("got run %d after %d, want all runs in between", list[i], list[i-1])
			}
		}
	})
}

// withRandomInput sets an incompressible input of about n bytes, which depends only on the run.
func withRandomInput(a *state.Archived, n int) *state.Archived {
	r := rand.New(rand.NewPCG(uint64(a.Run.FinishedAt), 0))
	a.Run.Input = make([]byte, 0, n+8)
	for len(a.Run.Input) < n {
		a.Run.Input = binary.LittleEndian.AppendUint64(a.Run.Input, r.Uint64())
	}
	return a
}

// If runs arrive faster than the disk can write, Add blocks, so that memory use is limited.
func TestSlowDiskLimitsWaitingRuns_Long(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const payload, runs = 1 << 20, 200
		s := open(t, history.Config{Dir: t.TempDir()})
		for n := 1; n <= runs; n++ {
			s.Add([]*state.Archived{withRandomInput(newRun(n), payload)})
			if waits := s.Stats().Waiting; waits > 66 {
				t.Fatalf("got %d waiting runs of 1 MiB, want at most 66", waits)
			}
		}
		flush(t, s)
		if got := listRunNumbers(t, s); len(got) != runs {
			t.Fatalf("got %d of %d runs", len(got), runs)
		}
	})
}

func TestStoreInMemoryIsLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := open(t, history.Config{Bounds: history.Bounds{MaxBytes: 1 << 20}})
		for n := 1; n <= 100; n++ {
			s.Add([]*state.Archived{withRandomInput(newRun(n), 64<<10)})
		}
		flush(t, s)
		got := listRunNumbers(t, s)
		if len(got) == 0 || len(got) > 16 || got[0] != 100 {
			t.Fatalf("got %v for 100 runs of 64 KiB in 1 MiB", got)
		}
	})
}

// A run may end twice, for example after a restore. If its first record is removed, the second one must still be found.
func TestTrimKeepsTheLatestRecordOfARun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := open(t, history.Config{Bounds: history.Bounds{MaxBytes: 1 << 20}})
		again := newRun(1)
		again.Run.FinishedAt = 9
		s.Add([]*state.Archived{withRandomInput(newRun(1), 900<<10), withRandomInput(newRun(2), 200<<10), again}) // exceeds the limit, so the first record of run 1 is removed
		flush(t, s)
		if got := listRunNumbers(t, s); !slices.Equal(got, []int{9, 2}) {
			t.Fatalf("got %v, want 9 2", got)
		}
		checkSameRun(t, get(t, s, string(again.Run.ID)), again)
		checkSameRun(t, get(t, s, string(again.Tasks[1].ID)), again)
	})
}

func TestStoreWorksAfterAFileWasDamaged(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"empty":       func([]byte) []byte { return nil },
		"no database": func([]byte) []byte { return []byte("this is not a database") },
		"cut short":   func(b []byte) []byte { return b[:24<<10] },
		"zeroes":      func(b []byte) []byte { return append(b[:8192], make([]byte, len(b)-8192)...) },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				dir := t.TempDir()
				s := open(t, history.Config{Dir: dir})
				for n := 1; n <= 50; n++ {
					s.Add([]*state.Archived{withRandomInput(newRun(n), 4<<10)})
				}
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				modifyFile(t, dir, damage)
				var said bytes.Buffer
				s = open(t, history.Config{Dir: dir, Logger: hclog.New(&hclog.LoggerOptions{Output: &said})})
				s.Add([]*state.Archived{newRun(51)})
				flush(t, s)
				checkSameRun(t, get(t, s, string(newRun(51).Run.ID)), newRun(51))
				if name != "empty" && !strings.Contains(said.String(), ".history") {
					t.Fatalf("the log doesn't name the damaged file: %q", said.String())
				}
			})
		})
	}
}

func modifyFile(t *testing.T, dir string, damage func([]byte) []byte) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*.history"))
	if err != nil || len(files) != 1 {
		t.Fatalf("history files: %v, %v", files, err)
	}
	b, err := os.ReadFile(files[0])
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(files[0], damage(b), 0o600); err != nil {
		t.Fatal(err)
	}
}

// If a value of the database is damaged, a caller must get an error, so that it can ask another node for the run. Runs
// that were written by other flushes can still be read.
func TestWrongByteReturnsAnError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, history.Config{Dir: dir})
		s.Add([]*state.Archived{withRandomInput(newRun(1), 1<<10)})
		flush(t, s)
		s.Add([]*state.Archived{newRun(2)})
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		text := withRandomInput(newRun(1), 1<<10).Run.Input[512:528]
		modifyFile(t, dir, func(b []byte) []byte {
			if !bytes.Contains(b, text) {
				t.Fatal("the input is not in the file")
			}
			return bytes.ReplaceAll(b, text, append([]byte{text[0] + 1}, text[1:]...))
		})
		s = open(t, history.Config{Dir: dir})
		if a, ok, err := s.Get(string(newRun(1).Run.ID)); ok || err == nil {
			t.Fatalf("got a changed record without an error: %v", a)
		}
		checkSameRun(t, get(t, s, string(newRun(2).Run.ID)), newRun(2))
	})
}

func TestOldRunsExpire(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, history.Config{Dir: dir})
		old := newRun(1)
		old.Run.FinishedWall = time.Now().Add(-8 * day).UnixNano()
		s.Add([]*state.Archived{old})
		flush(t, s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		// The store begins a new file when the current one is too old. So set back the time of the file.
		files, err := filepath.Glob(filepath.Join(dir, "*.history"))
		if err != nil || len(files) != 1 {
			t.Fatal(files, err)
		}
		before := time.Now().Add(-8 * day)
		if err := os.Chtimes(files[0], before, before); err != nil {
			t.Fatal(err)
		}
		s = open(t, history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: 7 * day}})
		s.Add([]*state.Archived{newRun(2)})
		flush(t, s)
		s.Expire(time.Now())
		if a := get(t, s, string(old.Run.ID)); a != nil {
			t.Fatal("a run older than the limit still exists")
		}
		checkSameRun(t, get(t, s, string(newRun(2).Run.ID)), newRun(2))
	})
}

func TestRunsWaitWhileTheDiskFails(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "history")
		s := open(t, history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: time.Hour, MaxBytes: 1 << 30}})
		if err := os.RemoveAll(dir); err != nil { // no file can be created then, as on a full disk
			t.Fatal(err)
		}
		s.Add([]*state.Archived{newRun(1), newRun(2)})
		if err := s.Flush(); err == nil {
			t.Fatal("the flush succeeded without a directory")
		}
		s.Add([]*state.Archived{newRun(3)})
		checkSameRun(t, get(t, s, string(newRun(1).Run.ID)), newRun(1))
		if got := listRunNumbers(t, s); !slices.Equal(got, []int{3, 2, 1}) {
			t.Errorf("got %v before the flush, want 3 2 1", got)
		}
		if got := s.Stats(); got.Waiting != 3 || got.Dropped != 0 || got.Failed == 0 {
			t.Errorf("got stats %+v with 3 waiting runs, want 3 waiting runs, no dropped ones and a failure", got)
		}
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		flush(t, s)
		if got := s.Stats(); got.Waiting != 0 || got.Dropped != 0 {
			t.Errorf("got stats %+v after the flush, want no waiting or dropped runs", got)
		}
		if got := listRunNumbers(t, s); !slices.Equal(got, []int{3, 2, 1}) {
			t.Errorf("got %v after the flush, want 3 2 1", got)
		}
	})
}

// Add is called by the state machine. If it blocked forever, a leader would remain the leader because of its
// heartbeats, but apply nothing.
func TestHangingDiskDoesNotBlockAddForLong(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		s := open(t, history.Config{Dir: t.TempDir(), Bounds: history.Bounds{MaxAge: time.Hour, MaxBytes: 1 << 30}})
		repair := s.HangDisk()
		const payload = 1 << 20
		for n := 3; n < 150; n++ { // adds more runs than may wait
			s.Add([]*state.Archived{withRandomInput(newRun(n), payload)})
		}
		repair()
		if got := s.Stats(); got.Dropped == 0 {
			t.Errorf("got stats %+v, want dropped runs", got)
		}
		flush(t, s)
		s.Add([]*state.Archived{withRandomInput(newRun(200), payload)})
		checkSameRun(t, get(t, s, string(newRun(200).Run.ID)), withRandomInput(newRun(200), payload))
	})
}

// On a full disk, each write fails at once. Waiting for space would only delay the state machine.
func TestFailingDiskDoesNotBlockAdd(t *testing.T) {
	base := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(base, "history")
		s := open(t, history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: time.Hour, MaxBytes: 1 << 30}})
		n := 0
		for round := range 2 {
			if err := os.RemoveAll(dir); err != nil {
				t.Fatal(err)
			}
			dropped, began := s.Stats().Dropped, time.Now()
			for range 100 { // adds more runs than may wait
				n++
				s.Add([]*state.Archived{withRandomInput(newRun(n), 1<<20)})
			}
			if d := time.Since(began); d != 0 {
				t.Errorf("round %d: Add blocked for %v", round, d)
			}
			if got := s.Stats(); got.Dropped == dropped || got.Failed == 0 {
				t.Errorf("round %d: got stats %+v, want dropped runs and failed writes", round, got)
			}
			if err := os.Mkdir(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			flush(t, s)
			if waits := s.Stats().Waiting; waits != 0 {
				t.Errorf("round %d: got %d waiting runs after a successful flush, want 0", round, waits)
			}
		}
	})
}
