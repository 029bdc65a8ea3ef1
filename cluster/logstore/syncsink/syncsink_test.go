package syncsink

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

var errIO = errors.New("input/output error")

// countingFile counts how often a file is synced. Each sync returns err.
type countingFile struct {
	syncs  int
	err    error
	closed bool
}

func (s *countingFile) Sync() error { s.syncs++; return s.err }

func (s *countingFile) Close() error {
	if s.closed {
		return errors.New("closed twice")
	}
	s.closed = true
	return nil
}

// newTestSink creates a snapshot in a store on the disk, and replaces its file. It fails if Raft uses another file name
// than Store expects.
func newTestSink(t *testing.T) (Store, *sink, *countingFile) {
	t.Helper()
	dir := t.TempDir()
	store, err := Open(dir, 2, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	_, trans := raft.NewInmemTransport("")
	to, err := store.Create(1, 7, 2, raft.Configuration{}, 1, trans)
	if err != nil {
		t.Fatal(err)
	}
	inner, ok := to.(*sink)
	if !ok {
		t.Fatalf("got a sink of type %T without its file", to)
	}
	if err := inner.file.Close(); err != nil {
		t.Fatal(err)
	}
	s := &countingFile{}
	inner.file = s
	return store, inner, s
}

func TestLargeSnapshotIsSyncedInSteps(t *testing.T) {
	store, sink, s := newTestSink(t)
	part, wrote := bytes.Repeat([]byte("x"), 1<<20), 0
	for range 20 {
		n, err := sink.Write(part)
		if err != nil {
			t.Fatal(err)
		}
		wrote += n
	}
	if s.syncs != 2 {
		t.Errorf("got %d syncs for 20 MiB, want 2", s.syncs)
	}
	for range 2 { // Raft also closes a snapshot twice
		if err := sink.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if !s.closed {
		t.Error("the file is still open")
	}
	list, err := store.List()
	if err != nil || len(list) != 1 || list[0].Index != 7 {
		t.Fatalf("got snapshots %v, %v", list, err)
	}
	_, in, err := store.Open(list[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = in.Close() }()
	if n, err := io.Copy(io.Discard, in); err != nil || int(n) != wrote {
		t.Errorf("got %d of %d bytes, %v", n, wrote, err)
	}
}

func TestFailedSnapshotIsNotListed(t *testing.T) {
	store, sink, s := newTestSink(t)
	s.err = errors.New("sync failed")
	if _, err := sink.Write(make([]byte, bytesPerSync)); !errors.Is(err, s.err) {
		t.Errorf("got error %v, want the error of the sync", err)
	}
	if err := sink.Cancel(); err != nil {
		t.Fatal(err)
	}
	if list, err := store.List(); err != nil || len(list) != 0 {
		t.Errorf("got snapshots %v, %v", list, err)
	}
}

// leakySink behaves like Raft's sink on a full disk: the snapshot isn't listed, but its files remain.
type leakySink struct{ raft.SnapshotSink }

func (leakySink) Close() error  { return errIO }
func (leakySink) Cancel() error { return errIO }

// If the files of a failed snapshot remained, each attempt would use more of a full disk, until the log has no space.
func TestFailedSnapshotLeavesNoFiles(t *testing.T) {
	for how, end := range map[string]func(raft.SnapshotSink) error{"close": raft.SnapshotSink.Close, "cancel": raft.SnapshotSink.Cancel} {
		t.Run(how, func(t *testing.T) {
			store, sink, _ := newTestSink(t)
			sink.SnapshotSink = leakySink{sink.SnapshotSink}
			if err := end(sink); !errors.Is(err, errIO) {
				t.Errorf("got error %v, want errIO", err)
			}
			if left, err := os.ReadDir(filepath.Join(store.Dir, snapshotDir)); err != nil || len(left) != 0 {
				t.Errorf("got remaining files %v, %v", left, err)
			}
		})
	}
}

func TestUnfinishedSnapshotsAreRemoved(t *testing.T) {
	store, sink, _ := newTestSink(t)
	if err := removeUnfinished(store.Dir); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(sink.dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s: %v", sink.dir, err)
	}
}

// A crash can interrupt the deletion of an old snapshot. Its state may contain deleted keys.
func TestOnlyOlderSnapshotsWithoutMetadataAreRemoved(t *testing.T) {
	store, sink, _ := newTestSink(t) // its index is 7
	for name, wantsToStay := range map[string]bool{"1-6-1": false, "1-8-1": true} {
		dir := filepath.Join(store.Dir, snapshotDir, name)
		if err := errors.Join(sink.Close(), os.Mkdir(dir, 0o700), removeUnfinished(store.Dir)); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(dir); (err == nil) != wantsToStay {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// With damaged metadata, Raft would use a wrong index or wrong servers. So the damage must be detected when the
// snapshots are opened.
func TestMetadataIsComparedWithItsChecksum(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(dir string) error
		damaged bool
	}{
		"unchanged": {func(string) error { return nil }, false},
		"another index": {func(dir string) error {
			path := filepath.Join(dir, metaFile)
			raw, err := os.ReadFile(path)
			return errors.Join(err, os.WriteFile(path, bytes.Replace(raw, []byte(`"Index":7`), []byte(`"Index":8`), 1), 0o600))
		}, true},
		"missing metadata, which Newest reports": {func(dir string) error { return os.Remove(filepath.Join(dir, metaFile)) }, false},
		"no checksum, from an earlier release":   {func(dir string) error { return os.Remove(filepath.Join(dir, checksumFile)) }, false},
	} {
		store, sink, _ := newTestSink(t)
		if err := sink.Close(); err != nil {
			t.Fatal(err)
		}
		dir := filepath.Join(store.Dir, snapshotDir, sink.ID())
		if files, err := filepath.Glob(filepath.Join(dir, "*")); err != nil || len(files) != 3 {
			t.Fatalf("%s: got the files %q, %v", name, files, err)
		}
		if err := c.change(dir); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(store.Dir, 2, hclog.NewNullLogger()); errors.Is(err, ErrDamaged) != c.damaged || (!c.damaged && err != nil) {
			t.Errorf("%s: got error %v", name, err)
		}
	}
}

// A snapshot that is closed late may be older than all snapshots that are kept. It must not replace one of them.
func TestNewestSnapshotsAreKept(t *testing.T) {
	store, sink, _ := newTestSink(t)
	_, trans := raft.NewInmemTransport("")
	for _, index := range []uint64{8, 9} {
		newer, err := store.Create(1, index, 2, raft.Configuration{}, 1, trans)
		if err != nil {
			t.Fatal(err)
		}
		if err := newer.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if err := sink.Close(); err != nil {
		t.Errorf("got error %v for an old snapshot", err)
	}
	list, err := store.List()
	if err != nil || len(list) != 2 || list[0].Index != 9 || list[1].Index != 8 {
		t.Errorf("got snapshots %+v, %v", list, err)
	}
}
