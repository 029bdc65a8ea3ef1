package logstore

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func newConfig(dir, node string) Config {
	return Config{Dir: dir, Node: node, Snapshots: 2, Disk: DiskConfig{WriteDeadline: time.Minute, Failures: 5}, Fatal: func(error) {}, Log: hclog.NewNullLogger()}
}

// After a failed attempt to open a directory, the directory must be unlocked again.
func TestDirectoryBelongsToOneNodeAndProcess(t *testing.T) {
	dir := t.TempDir()
	if _, err := Owner(dir); !errors.Is(err, ErrNoDataDirectory) {
		t.Errorf("got error %v for the owner of an empty directory", err)
	}
	for life := range uint64(3) {
		s, err := Open(newConfig(dir, "node-1"))
		if err != nil {
			t.Fatal(err)
		}
		last, err := s.Logs.LastIndex()
		term, err2 := s.Stable.GetUint64([]byte("CurrentTerm"))
		if err := errors.Join(err, err2); last != life || term != life {
			t.Errorf("start %d: got last index %d and term %d, %v", life, last, term, err)
		}
		if err := errors.Join(s.Logs.StoreLog(&raft.Log{Index: life + 1, Term: 1}), s.Stable.SetUint64([]byte("CurrentTerm"), life+1), s.Stable.Set([]byte("LastVoteCand"), []byte{byte(life)})); err != nil {
			t.Fatal(err)
		}
		if vote, err := s.Stable.Get([]byte("LastVoteCand")); err != nil || vote[0] != byte(life) {
			t.Errorf("start %d: got vote %v, %v", life, vote, err)
		}
		if h := s.Health(); h.Writes != 3 || s.IsAbandoned() {
			t.Errorf("got health %+v after three writes; given up: %v", h, s.IsAbandoned())
		}
		if _, err := Open(newConfig(dir, "node-1")); !errors.Is(err, ErrDirectory) {
			t.Errorf("got error %v for a second process, want ErrDirectory", err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(newConfig(dir, "node-2")); !errors.Is(err, ErrDirectory) {
			t.Errorf("got error %v for another node, want ErrDirectory", err)
		}
	}
	if name, err := Owner(dir); name != "node-1" || err != nil {
		t.Errorf("got owner %q, %v", name, err)
	}
	files, err := os.ReadDir(dir)
	if err != nil || len(files) < 5 {
		t.Fatalf("got the files %v, %v", files, err)
	}
	for _, f := range files {
		if info, err := f.Info(); err != nil || info.Mode().Perm()&0o077 != 0 {
			t.Errorf("other users can read %s: %v, %v", f.Name(), info.Mode(), err)
		}
	}
}

// If the file with the node's name is damaged, the node must not start as a new node.
func TestDirectoryWithDamagedNodeNameIsRefused(t *testing.T) {
	longest := strings.Repeat("n", maxNameLength)
	for text, ok := range map[string]bool{
		"node-1\n": true, " node-1": true, longest: true, longest + "n": false, "": false, "\n": false, "node\x001": false, "no de": false, "node-\xff": false,
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, nameFile)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, logFile), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		err := claimDirectory(path, strings.TrimSpace(text))
		if (err == nil) != ok || (!ok && (!errors.Is(err, ErrDirectory) || !strings.Contains(err.Error(), filepath.Join(dir, nameFile)))) {
			t.Errorf("name %.20q: got error %v", text, err)
		}
		if after, err := os.ReadFile(path); string(after) != text {
			t.Errorf("name %.20q changed to %.20q, %v", text, after, err)
		}
	}
}

func TestStoreInMemoryAndOverride(t *testing.T) {
	given := raft.NewInmemStore()
	for name, cfg := range map[string]Config{
		"memory": {},
		"given":  {Dir: "/nowhere", Override: &Stores{Logs: given, Stable: given, Snapshots: raft.NewInmemSnapshotStore()}},
	} {
		cfg.Disk = DiskConfig{WriteDeadline: time.Minute, Failures: 5}
		s, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Logs.StoreLog(&raft.Log{Index: 1}); err != nil || s.Snapshots == nil {
			t.Errorf("%s: got error %v, snapshots in %v", name, err, s.Snapshots)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	if last, _ := given.LastIndex(); last != 1 {
		t.Errorf("got last index %d in the given store, want 1", last)
	}
}

// At a damaged entry, Raft would panic, or ask for the entry again and again. So the node must stop.
func TestNodeStopsAtADamagedEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, _, fatalError := newTestGuard(t)
		g.LogStore = damagedStore{store}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = g.GetLog(1, &raft.Log{})
			t.Error("GetLog returned")
		}()
		<-ended
		if !errors.Is(fatalError(), ErrDamaged) || g.checkRunning() == nil {
			t.Errorf("got fatal error %v, want ErrDamaged", fatalError())
		}
	})
}

// If the disk can't be read, the node must stop, but must not report its log as damaged. It can start again when the
// disk works.
func TestNodeStopsWhenTheDiskCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, store, _, fatalError := newTestGuard(t)
		g.LogStore = unreadableStore{store}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = g.GetLog(1, &raft.Log{})
			t.Error("GetLog returned")
		}()
		<-ended
		if err := fatalError(); !errors.Is(err, ErrDisk) || !errors.Is(err, syscall.EIO) || errors.Is(err, ErrDamaged) {
			t.Errorf("got fatal error %v, want ErrDisk and EIO", err)
		}
	})
	s := Store{}
	for err, damage := range map[error]bool{
		errors.New("failed to get log at index 7: read raft.db: input/output error"): false, errors.New("failed to load any existing snapshots"): true,
	} {
		if got := s.ExplainStartError(err); errors.Is(got, ErrDamaged) != damage || !errors.Is(got, err) {
			t.Errorf("error %v at the start of Raft: got %v", err, got)
		}
	}
}

// unreadableStore returns the error of a failing disk when an entry is read.
type unreadableStore struct{ *raft.InmemStore }

func (unreadableStore) GetLog(uint64, *raft.Log) error {
	return fmt.Errorf("read entry 1 of the log: %w", syscall.EIO)
}

// damagedStore returns the error for a damaged entry when an entry is read.
type damagedStore struct{ *raft.InmemStore }

func (damagedStore) GetLog(uint64, *raft.Log) error { return MarkDamaged(errWrongChecksum) }

// The message for the operator says that the node must be replaced, so it must only appear if data is lost.
func TestWhichErrorsAreDamage(t *testing.T) {
	file := filepath.Join(t.TempDir(), logFile)
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for err, damage := range map[error]bool{
		bbolterrors.ErrInvalid: true, bbolterrors.ErrChecksum: true, bbolterrors.ErrVersionMismatch: true, bbolterrors.ErrInvalidMapping: true,
		bbolterrors.ErrTimeout: false, os.ErrPermission: false,
	} {
		if got := explainError(file, fmt.Errorf("open: %w", err)); errors.Is(got, ErrDamaged) != damage || !errors.Is(got, err) {
			t.Errorf("error %v: got %v", err, got)
		}
	}
	if explainError(file, nil) != nil {
		t.Error("got an error for nil")
	}
	// A page that the disk can't read looks like damage, because the file is mapped into memory.
	if got := explainError(filepath.Dir(file), &boltfile.Error{What: "cannot be read"}); errors.Is(got, ErrDamaged) || !files.HasErrno(got) {
		t.Errorf("got %v for a page that the disk can't read", got)
	}
	dir := t.TempDir()
	s, err := Open(newConfig(dir, "node-1"))
	if err != nil {
		t.Fatal(err)
	}
	_, trans := raft.NewInmemTransport("")
	sink, err := s.Snapshots.Create(1, 7, 2, raft.Configuration{}, 1, trans)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(sink.Close(), s.Close(), os.WriteFile(filepath.Join(dir, "snapshots", sink.ID(), "meta.json"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	for range 2 { // a second time, because a failed attempt must unlock the directory
		if _, err := Open(newConfig(dir, "node-1")); !errors.Is(err, ErrDamaged) {
			t.Errorf("got error %v for a damaged snapshot, want ErrDamaged", err)
		}
	}
}

// Each setting is valid at its limit, and invalid just beyond it.
func TestDiskConfigValidate(t *testing.T) {
	const shortest = 10 * time.Millisecond
	for _, c := range []struct {
		cfg   DiskConfig
		wrong string // the invalid setting, or "" if all are valid
	}{
		{DefaultDisk(), ""},
		{DiskConfig{WriteDeadline: shortest, Failures: 1}, ""},
		{DiskConfig{WriteDeadline: shortest}, "Disk.Failures"},
		{DiskConfig{WriteDeadline: shortest - 1, Failures: 1}, "Disk.WriteDeadline"},
	} {
		var wrong *configcheck.Error
		if err := c.cfg.Validate(); errors.As(err, &wrong) != (c.wrong != "") || (wrong != nil && wrong.Field != c.wrong) {
			t.Errorf("%+v: got %v, want an error for %q", c.cfg, err, c.wrong)
		}
	}
}

// The store learns the sizes of entries at its start, so the limit also applies to entries of an earlier process.
func TestLogIsTrimmedAfterARestart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cfg := newConfig(t.TempDir(), "node-1")
		s, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.Logs.StoreLogs(entriesFrom(1, 100, 10)), s.Close()); err != nil {
			t.Fatal(err)
		}
		if s, err = Open(cfg); err != nil {
			t.Fatal(err)
		}
		for _, c := range []struct{ limit, first uint64 }{{math.MaxUint64, 1}, {900, 11}, {0, 21}} {
			err := s.Trim(t.Context(), Retention{Snapshot: 20, MaxBytes: c.limit})
			if first, err2 := s.Logs.FirstIndex(); first != c.first || errors.Join(err, err2) != nil {
				t.Errorf("limit of %d bytes: got the first entry %d, %v, %v; want %d", c.limit, first, err, err2, c.first)
			}
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestDroppedLastWriteIsLogged(t *testing.T) {
	const lastFrame = 2 * 4096 // after the header and the first frame
	dir := t.TempDir()
	s, err := Open(newConfig(dir, "node-1"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	if err := errors.Join(s.Logs.StoreLogs(entriesFrom(1, 1, 10)), s.Logs.StoreLogs(entriesFrom(2, 1, 10))); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		offset    int
		isDropped bool
	}{
		"checksum":    {lastFrame, true},
		"length":      {lastFrame + 8, true},
		"generation":  {lastFrame + 23, true},
		"entry":       {lastFrame + 32, true},
		"padding":     {lastFrame + 4000, false},
		"unused page": {lastFrame + 4096, false},
	} {
		t.Run(name, func(t *testing.T) {
			// A copy of the open store's files is the state after a crash.
			cfg := newConfig(t.TempDir(), "node-1")
			for _, file := range []string{logFile, "raft.journal.0", "raft.journal.1"} {
				content, err := os.ReadFile(filepath.Join(dir, file))
				if err != nil {
					t.Fatal(err)
				}
				if file == "raft.journal.0" {
					content[c.offset] ^= 1
				}
				if err := os.WriteFile(filepath.Join(cfg.Dir, file), content, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			// The second start finds the same bytes, but they are old content by then.
			for start, wantsWarning := range []bool{c.isDropped, false} {
				var log strings.Builder
				cfg.Log = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn})
				again, err := Open(cfg)
				if err != nil {
					t.Fatal(err)
				}
				last, err := again.Logs.LastIndex()
				if err := errors.Join(err, again.Close()); err != nil || (last == 1) != c.isDropped {
					t.Errorf("start %d: got the last index %d, %v", start, last, err)
				}
				if strings.Contains(log.String(), fmt.Sprint("offset=", lastFrame)) != wantsWarning {
					t.Errorf("start %d: got the log %q; want a warning: %t", start, log.String(), wantsWarning)
				}
			}
		})
	}
}
