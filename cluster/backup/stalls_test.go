package backup_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// slowDirectory calls pause before each step, with the step's name.
type slowDirectory struct {
	backup.Directory

	pause func(step string)
}

func (d slowDirectory) Names(ctx context.Context, prefix string) ([]string, error) {
	d.pause("list")
	return d.Directory.Names(ctx, prefix)
}

func (d slowDirectory) Clean(ctx context.Context, prefix string, idle time.Duration) error {
	d.pause("clean")
	return d.Directory.Clean(ctx, prefix, idle)
}

func (d slowDirectory) Remove(ctx context.Context, name string) error {
	d.pause("remove")
	return d.Directory.Remove(ctx, name)
}

func (d slowDirectory) Create(ctx context.Context, name string, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
	d.pause("create")
	return d.Directory.Create(ctx, name, func(w io.Writer) (clusterapi.Snapshot, error) {
		defer d.pause("sync")
		return fill(slowFile{w, d.pause})
	})
}

type slowFile struct {
	file  io.Writer
	pause func(step string)
}

func (f slowFile) Write(p []byte) (int, error) {
	f.pause("write")
	return f.file.Write(p)
}

// testSchedule is a running schedule of a leader, which keeps one backup.
type testSchedule struct {
	backup.Schedule

	isFollower atomic.Bool
	saving     atomic.Int32 // number of calls of Save that haven't returned
	mu         sync.Mutex
	results    []error
}

func startSchedule(t *testing.T, to backup.Store) *testSchedule {
	t.Helper()
	s, view := &testSchedule{}, testState(t)
	s.Schedule = backup.Schedule{
		To: backup.LimitStalls(to), Every: 24 * time.Hour, Keep: 1, Leads: func() bool { return !s.isFollower.Load() }, ClusterID: func() string { return "c-1" },
		Save: func(_ context.Context, w io.Writer) (clusterapi.Snapshot, error) {
			s.saving.Add(1)
			defer s.saving.Add(-1)
			return backup.Write(w, view, nil, time.Now())
		},
		Saved: func(time.Time) {}, Log: hclog.NewNullLogger(),
		Checked: func(err error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.results = append(s.results, err)
		},
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { s.Run(t.Context()) })
	return s
}

// resultsAfter waits, and returns the results of the checks since its last call.
func (s *testSchedule) resultsAfter(d time.Duration) (results []error) {
	time.Sleep(d)
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	results, s.results = s.results, nil
	return results
}

// directoryWithOldBackup returns a directory in which a backup is due.
func directoryWithOldBackup(t *testing.T) backup.Directory {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "limpet-c-1-19990101T000000Z.backup"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return backup.Directory(dir)
}

// A buffered or compressing writer writes again when it is closed.
func TestStallIsReportedAtOnceAfterAFurtherWrite(t *testing.T) {
	testkit.Within(t, 3*time.Minute, func(t *testing.T) {
		repaired := make(chan struct{})
		store := backup.LimitStalls(slowDirectory{backup.Directory(t.TempDir()), func(string) { <-repaired }})
		_, err := store.Create(t.Context(), "mine", func(w io.Writer) (clusterapi.Snapshot, error) {
			_, first := w.Write([]byte("a"))
			_, second := w.Write([]byte("b"))
			return clusterapi.Snapshot{}, errors.Join(first, second)
		})
		if !errors.Is(err, backup.ErrStalled) {
			t.Errorf("got the error %v", err)
		}
		close(repaired)
		synctest.Wait()
	})
}

func TestDirectoryThatHangsFailsTheBackup(t *testing.T) {
	for _, step := range []string{"list", "clean", "create", "write", "sync", "remove"} {
		t.Run(step, func(t *testing.T) {
			testkit.Within(t, 2*time.Hour, func(t *testing.T) {
				dir, repaired, hanging := directoryWithOldBackup(t), make(chan struct{}), atomic.Int32{}
				s := startSchedule(t, slowDirectory{dir, func(at string) {
					if at == step {
						hanging.Add(1)
						<-repaired
					}
				}})
				if got := s.resultsAfter(5 * time.Minute); len(got) == 0 || !errors.Is(got[0], backup.ErrStalled) || s.saving.Load() > 0 {
					t.Errorf("got the results %v, and %d backups that keep the values open", got, s.saving.Load())
				}
				if got := s.resultsAfter(time.Hour); len(got) != 30 || slices.Contains(got, nil) || hanging.Load() != 1 {
					t.Errorf("got the results %v and %d calls that hang, want a failure every two minutes and one call", got, hanging.Load())
				}
				close(repaired)
				if got := s.resultsAfter(time.Minute); len(got) == 0 || errors.Join(got...) != nil {
					t.Errorf("after the repair, got the results %v", got)
				}
				names, err := dir.Names(t.Context(), "")
				if err != nil || len(names) == 0 || names[0][0] == '.' {
					t.Fatalf("got the files %q, %v; want no incomplete file", names, err)
				}
				if _, err := readBackup(filepath.Join(string(dir), names[len(names)-1])); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestCancelledBackupLeavesNoFile(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		dir := backup.Directory(t.TempDir())
		ctx, cancel := context.WithCancel(t.Context())
		_, err := backup.LimitStalls(slowDirectory{dir, func(string) { time.Sleep(time.Millisecond) }}).Create(ctx, "mine", func(io.Writer) (clusterapi.Snapshot, error) {
			time.Sleep(10 * time.Millisecond)
			cancel()
			return clusterapi.Snapshot{}, ctx.Err()
		})
		if names, _ := dir.Names(t.Context(), ""); !errors.Is(err, context.Canceled) || len(names) > 0 {
			t.Errorf("got the error %v and the files %q", err, names)
		}
	})
}

// Both nodes finish their backups, and then remove the same old one.
func TestLeaderChangesDuringABackup(t *testing.T) {
	testkit.Within(t, time.Hour, func(t *testing.T) {
		dir := directoryWithOldBackup(t)
		slow := slowDirectory{dir, func(step string) {
			if step != "list" && step != "clean" {
				time.Sleep(40 * time.Second)
			}
		}}
		first := startSchedule(t, slow)
		time.Sleep(90 * time.Second)
		first.isFollower.Store(true)
		second := startSchedule(t, slow)
		err := errors.Join(slices.Concat(first.resultsAfter(15*time.Minute), second.resultsAfter(0))...)
		if names, _ := dir.Names(t.Context(), ""); err != nil || !slices.Equal(names, []string{"limpet-c-1-20000101T000100Z.backup", "limpet-c-1-20000101T000230Z.backup"}) {
			t.Errorf("got the error %v and the files %q", err, names)
		}
	})
}

func TestBackupOfAKilledLeaderIsRemovedBeforeTheNextIsDue(t *testing.T) {
	testkit.Within(t, 2*time.Hour, func(t *testing.T) {
		dir := t.TempDir()
		part := filepath.Join(dir, ".limpet-c-1-20000101T000000Z.backup.1.part")
		if err := errors.Join(os.WriteFile(part, nil, 0o600), os.Chtimes(part, time.Now(), time.Now())); err != nil {
			t.Fatal(err)
		}
		startSchedule(t, backup.Directory(dir)).resultsAfter(61 * time.Minute)
		if _, err := os.Stat(part); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the incomplete file is still there: %v", err)
		}
	})
}
