package backup_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func TestLeaderWritesBackupsAndKeepsTheNewest(t *testing.T) {
	view := testState(t)
	dir := filepath.Join(t.TempDir(), "backups")
	synctest.Test(t, func(t *testing.T) {
		var leads, broken atomic.Bool
		var failed atomic.Int32
		var last atomic.Pointer[time.Time]
		s := &backup.Schedule{
			To: backup.Directory(dir), Every: time.Hour, Keep: 3,
			Leads: leads.Load, ClusterID: func() string { return "c-1" },
			Save: func(_ context.Context, w io.Writer) (clusterapi.Snapshot, error) {
				if broken.Load() {
					return clusterapi.Snapshot{}, errors.New("the disk is full")
				}
				return backup.Write(w, view, nil, time.Now())
			},
			Saved: func(at time.Time) { last.Store(&at) }, Log: hclog.NewNullLogger(),
			Checked: func(err error) {
				if err != nil {
					failed.Add(1)
				}
			},
		}
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			s.Run(ctx)
		}()
		after := func(d time.Duration, want int) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			files, err := os.ReadDir(dir)
			if err != nil || len(files) != want {
				t.Errorf("after %v got %v, %v; want %d backups", d, files, err, want)
			}
			for _, f := range files {
				if s, err := readBackup(filepath.Join(dir, f.Name())); strings.HasPrefix(f.Name(), "limpet-c-1-") && (err != nil || s.Hash() != view.Hash()) {
					t.Errorf("%s: got error %v or another state", f.Name(), err)
				}
			}
		}
		after(3*time.Hour, 0)
		leads.Store(true)
		after(2*time.Minute, 1)
		after(50*time.Minute, 1)
		after(10*time.Hour, 3)
		if time.Since(*last.Load()) > time.Hour+2*time.Minute {
			t.Errorf("got newest backup from %v, now it is %v", last.Load(), time.Now())
		}
		broken.Store(true)
		after(3*time.Hour, 3)
		if failed.Load() < 2 {
			t.Errorf("got %d reported failures, want at least 2", failed.Load())
		}
		if err := os.WriteFile(filepath.Join(dir, "limpet-c-2-20000101T000000Z.backup"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		broken.Store(false)
		after(3*time.Hour, 4) // the three newest backups of this cluster, and the backup of cluster c-2, which must not be removed
		stop()
		<-ended
	})
}

// A backup can have a time in the future if a clock was wrong for a moment, and can be incomplete if a process was
// killed while it wrote the backup.
func TestScheduleIgnoresFutureAndIncompleteBackups(t *testing.T) {
	view, dir := testState(t), t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		future, part, fresh := "limpet-c-1-20990101T000000Z.backup", ".limpet-c-1-19990101T000000Z.backup.1.part", ".limpet-c-1-19990101T000000Z.backup.2.part"
		for name, age := range map[string]time.Duration{future: 0, part: 2 * time.Hour, fresh: 0} {
			path, made := filepath.Join(dir, name), time.Now().Add(-age)
			if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Chtimes(path, made, made)); err != nil {
				t.Fatal(err)
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		s := &backup.Schedule{
			To: backup.Directory(dir), Every: time.Hour, Keep: 3, Leads: func() bool { return true }, ClusterID: func() string { return "c-1" },
			Save: func(_ context.Context, w io.Writer) (clusterapi.Snapshot, error) {
				return backup.Write(w, view, nil, time.Now())
			},
			Saved: func(time.Time) { stop() }, Log: hclog.NewNullLogger(),
			Checked: func(err error) { t.Errorf("no backup was made: %v", err) },
		}
		s.Run(ctx)
		made, _ := filepath.Glob(filepath.Join(dir, "limpet-c-1-2000*.backup"))
		_, gone := os.Stat(filepath.Join(dir, part))
		_, stays := os.Stat(filepath.Join(dir, fresh))
		if len(made) != 1 || !os.IsNotExist(gone) || stays != nil {
			t.Errorf("got backups %v; error %v for the old part, %v for the new one", made, gone, stays)
		}
	})
}
