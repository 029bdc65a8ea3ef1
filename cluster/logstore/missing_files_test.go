package logstore

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
)

// writeDirectory fills a data directory with the entries first to last, and with snapshots at the given indexes. It returns
// the directories of the snapshots.
func writeDirectory(t *testing.T, dir string, first, last uint64, snapshots ...uint64) (paths []string) {
	t.Helper()
	s, err := Open(newConfig(dir, "node-1"))
	if err != nil {
		t.Fatal(err)
	}
	err = s.Stable.SetUint64([]byte(TermKey), 3)
	for i := first; i <= last; i++ {
		err = errors.Join(err, s.Logs.StoreLog(&raft.Log{Index: i, Term: 3}))
	}
	_, transport := raft.NewInmemTransport("")
	for _, index := range snapshots {
		sink, err := s.Snapshots.Create(raft.SnapshotVersionMax, index, 3, raft.Configuration{}, 1, transport)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := sink.Write([]byte("state")); errors.Join(err, sink.Close()) != nil {
			t.Fatal("the snapshot was not written")
		}
		paths = append(paths, filepath.Join(SnapshotFolder, sink.ID()))
	}
	if err := errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	return paths
}

func TestDeletedFilesAreNoticed(t *testing.T) {
	file := func(name string) func([]string) string { return func([]string) string { return name } }
	snapshot := func(i int, name string) func([]string) string {
		return func(paths []string) string { return filepath.Join(paths[i], name) }
	}
	for name, c := range map[string]struct {
		first, last uint64 // the entries of the log; the snapshots are at 10 and 20
		deleted     func(snapshots []string) string
		isComplete  bool
	}{
		"log file":                                {15, 25, file(logFile), false},
		"first file of the journal":               {15, 25, file("raft.journal.0"), false},
		"second file of the journal":              {15, 25, file("raft.journal.1"), false},
		"all snapshots":                           {15, 25, file(SnapshotFolder), false},
		"all snapshots, with an empty log":        {1, 0, file(SnapshotFolder), false},
		"newest snapshot":                         {15, 25, snapshot(1, ""), false},
		"newest snapshot, which a leader sent":    {1, 12, snapshot(1, ""), false},
		"state of the newest snapshot":            {1, 12, snapshot(1, "state.bin"), false},
		"metadata of the newest snapshot":         {15, 25, snapshot(1, "meta.json"), false},
		"newest snapshot, which the log replaces": {5, 25, snapshot(1, ""), true},
		"older snapshot":                          {15, 25, snapshot(0, ""), true},
		"state of the older snapshot":             {15, 25, snapshot(0, "state.bin"), true},
		"metadata of the older snapshot":          {15, 25, snapshot(0, "meta.json"), true},
		"name of the node":                        {15, 25, file(nameFile), true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.RemoveAll(filepath.Join(dir, c.deleted(writeDirectory(t, dir, c.first, c.last, 10, 20)))); err != nil {
				t.Fatal(err)
			}
			cfg := newConfig(dir, "node-1")
			if !c.isComplete {
				if _, err := Open(cfg); !errors.Is(err, ErrDamaged) {
					t.Fatalf("without SetAside: got %v, want ErrDamaged", err)
				}
			}
			remaining, _ := raftFiles(dir)
			cfg.SetAside = true
			for range 2 { // the second start finds the same
				s, err := Open(cfg)
				if err != nil {
					t.Fatal(err)
				}
				term, _ := s.Term()
				last, _ := s.Logs.LastIndex()
				if lost := s.LostFiles(); (lost == "") != c.isComplete || (term == 3) != c.isComplete || (last > 0) != c.isComplete {
					t.Errorf("got term %d, last index %d and the finding %q", term, last, lost)
				}
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
			}
			if kept, _ := raftFiles(filepath.Join(dir, "incomplete-1")); !c.isComplete && !slices.Equal(kept, remaining) {
				t.Errorf("%v were set aside, want %v", kept, remaining)
			}
		})
	}
}

func TestDirectoryOfMemberWithoutAnyLogIsIncomplete(t *testing.T) {
	cfg := newConfig(t.TempDir(), "node-1")
	cfg.MemberFile = "token"
	if err := os.WriteFile(filepath.Join(cfg.Dir, cfg.MemberFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(cfg); !errors.Is(err, ErrDamaged) {
		t.Fatalf("without SetAside: got %v, want ErrDamaged", err)
	}
	cfg.SetAside = true
	s, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil || s.LostFiles() == "" {
		t.Errorf("got %v and no finding", err)
	}
}

// After a crash in the middle, the files that were not moved yet must not count as a directory of their own.
func TestSettingAsideContinuesAfterCrash(t *testing.T) {
	dir := t.TempDir()
	writeDirectory(t, dir, 1, 5)
	moving := filepath.Join(dir, movingFolder)
	if err := errors.Join(os.Mkdir(moving, 0o700), os.Mkdir(filepath.Join(dir, "incomplete-1"), 0o700), os.WriteFile(filepath.Join(moving, findingFile), []byte("x"), 0o600),
		os.Rename(filepath.Join(dir, "raft.journal.0"), filepath.Join(moving, "raft.journal.0"))); err != nil {
		t.Fatal(err)
	}
	s, err := Open(newConfig(dir, "node-1"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	if kept, _ := raftFiles(filepath.Join(dir, "incomplete-2")); len(kept) != 3 || s.LostFiles() == "" {
		t.Errorf("%v were set aside with the finding %q, want the log file and the journal", kept, s.LostFiles())
	}
	if err := s.MarkComplete(); err != nil || readLostFiles(dir) != "" {
		t.Errorf("after the node has caught up: got %v and the finding %q", err, readLostFiles(dir))
	}
}

func TestStartWithLessThanNewestSnapshotIsRefused(t *testing.T) {
	dir := t.TempDir()
	writeDirectory(t, dir, 1, 12, 10, 20)
	s, err := Open(newConfig(dir, "node-1"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	if s.CheckLoaded(19) == nil || s.CheckLoaded(20) != nil {
		t.Errorf("got %v for entry 19 and %v for entry 20, want an error only for the first", s.CheckLoaded(19), s.CheckLoaded(20))
	}
}
