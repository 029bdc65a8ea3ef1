package logstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// copyHook calls onCopy while a compaction writes entries to the new file. It uses the debug messages of bbolt, which
// contain the key of each entry.
type copyHook struct {
	bbolt.Logger

	store  *boltStore
	onCopy func(index uint64)
}

// Debugf implements bbolt.Logger.
func (h *copyHook) Debugf(_ string, args ...any) {
	if len(args) == 0 {
		return
	}
	key, ok := args[0].([]byte)
	if !ok || len(key) != binary.Size(uint64(0)) || !h.store.writeLock.TryLock() { // the store is locked while the last entries are copied
		return
	}
	h.store.writeLock.Unlock()
	h.onCopy(binary.BigEndian.Uint64(key))
}

// modelLog applies each change to a log store and to a map, which must then be equal.
type modelLog struct {
	checkedStore

	entries               map[uint64]string
	firstIndex, nextIndex uint64
	votes                 uint64
	writes                int
}

// openModelLog returns a log with the given number of entries, and a function that closes and reopens its file.
func openModelLog(t *testing.T, entries int) (m *modelLog, reopen func()) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "raft.db")
	options := &bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, NoGrowSync: true, NoSync: true, InitialMmapSize: 1 << 20}
	m = &modelLog{entries: map[uint64]string{}, firstIndex: 1, nextIndex: 1}
	open := func() {
		var err error
		if m.checkedStore, err = openChecked(path, options); err != nil {
			t.Fatal(err)
		}
	}
	open()
	t.Cleanup(func() { _ = m.Close() })
	m.store.chunkBytes = 400 // the size of a few entries
	if err := errors.Join(m.appendEntries(entries), m.saveVote()); err != nil {
		t.Fatal(err)
	}
	return m, func() {
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		open()
	}
}

// appendEntries appends n entries with unique data.
func (m *modelLog) appendEntries(n int) error {
	var list []*raft.Log
	for range n {
		m.writes++
		data := fmt.Sprintf("write %d", m.writes)
		list = append(list, &raft.Log{Index: m.nextIndex, Data: []byte(data)})
		m.entries[m.nextIndex] = data
		m.nextIndex++
	}
	return m.StoreLogs(list)
}

// truncate deletes the entries from an index on.
func (m *modelLog) truncate(from uint64) error {
	last := m.nextIndex - 1
	for ; m.nextIndex > from; m.nextIndex-- {
		delete(m.entries, m.nextIndex-1)
	}
	return m.DeleteRange(from, last)
}

// deleteOldest deletes the entries up to an index.
func (m *modelLog) deleteOldest(last uint64) error {
	from := m.firstIndex
	for ; m.firstIndex <= last; m.firstIndex++ {
		delete(m.entries, m.firstIndex)
	}
	return m.DeleteRange(from, last)
}

func (m *modelLog) saveVote() error {
	m.votes++
	return m.SetUint64([]byte("LastVoteTerm"), m.votes)
}

// makeRandomChange makes a random change to the log.
func (m *modelLog) makeRandomChange(r *rand.Rand) error {
	held := m.nextIndex - m.firstIndex
	switch n := r.IntN(8); {
	case n == 0:
		return m.saveVote()
	case n == 1 && held > 1:
		return m.deleteOldest(m.firstIndex + r.Uint64N(held-1))
	case n == 2 && held > 0:
		return errors.Join(m.truncate(m.nextIndex-1-r.Uint64N(min(held, 20))), m.appendEntries(r.IntN(20)))
	default:
		return m.appendEntries(1 + r.IntN(5))
	}
}

// setOnCopy sets the function that is called for each entry that a compaction writes to the new file.
func (m *modelLog) setOnCopy(during func(index uint64)) {
	options := *m.store.options
	options.Logger = &copyHook{Logger: &bbolt.DefaultLogger{Logger: log.New(io.Discard, "", 0)}, store: m.store, onCopy: during}
	m.store.options = &options
}

// compare fails the test if the entries of the store differ from the expected ones.
func (m *modelLog) compare(t *testing.T, when string) {
	t.Helper()
	if votes, err := m.GetUint64([]byte("LastVoteTerm")); err != nil || votes != m.votes {
		t.Fatalf("%s: got vote %d, want %d; error %v", when, votes, m.votes, err)
	}
	for i := range m.nextIndex + 50 { // truncated entries must be missing too
		var l raft.Log
		err := m.GetLog(i, &l)
		want, exists := m.entries[i]
		if !exists && errors.Is(err, raft.ErrLogNotFound) {
			continue
		}
		if err != nil || !exists || string(l.Data) != want {
			t.Fatalf("%s: got entry %d with %q, want %q; error %v", when, i, l.Data, want, err)
		}
	}
}

// A compaction must not bring back entries that a new leader replaced while they were copied.
func TestCompactionKeepsChangesDuringTheCopy(t *testing.T) {
	const now = 20 // the entry that is being copied when the change happens; its neighbours are copied together with it
	for _, c := range []struct {
		name   string
		change func(m *modelLog) error
		want   error
	}{
		{"a truncation from this entry", func(m *modelLog) error { return errors.Join(m.truncate(now), m.appendEntries(30)) }, errTruncated},
		{"a truncation from the entry before", func(m *modelLog) error { return errors.Join(m.truncate(now-1), m.appendEntries(2)) }, errTruncated},
		{"a truncation without new entries", func(m *modelLog) error { return m.truncate(now) }, errTruncated},
		{"a truncation of entries that are copied later", func(m *modelLog) error { return errors.Join(m.truncate(now+20), m.appendEntries(30)) }, nil},
		{"new entries", func(m *modelLog) error { return m.appendEntries(30) }, nil},
		{"a snapshot that replaces old entries", func(m *modelLog) error { return m.deleteOldest(now) }, nil},
		{"a vote", (*modelLog).saveVote, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			m, reopen := openModelLog(t, 60)
			changed := false
			m.setOnCopy(func(index uint64) {
				if index == now && !changed {
					changed = true
					if err := c.change(m); err != nil {
						t.Error(err)
					}
				}
			})
			if err := m.store.compact(t.Context()); !errors.Is(err, c.want) || !changed {
				t.Errorf("the compaction returned %v, want %v; changed: %t", err, c.want, changed)
			}
			reopen()
			m.compare(t, "after a restart")
		})
	}
}

func TestCompactionDetectsTruncationDuringARead(t *testing.T) {
	m, _ := openModelLog(t, 60)
	to, err := raftboltdb.NewBoltStore(m.store.path + compactSuffix)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = to.Close() }()
	c := &compaction{from: m.store, to: to}
	stored, err := c.beginReadBetweenWrites()
	if err := errors.Join(err, m.truncate(3), c.copyChunk(stored), m.appendEntries(1)); err != nil || c.lastCopied < 3 {
		t.Fatalf("read up to entry %d, want 3 or more; error %v", c.lastCopied, err)
	}
	if _, err := c.finish(); !errors.Is(err, errTruncated) {
		t.Errorf("got error %v, want errTruncated", err)
	}
}

// Other releases and other parts of the node store keys that this package doesn't know.
func TestCompactionKeepsAllValues(t *testing.T) {
	m, reopen := openModelLog(t, 20)
	want := map[string]string{}
	set := func(key, value string) error {
		want[key] = value
		return m.Set([]byte(key), []byte(value))
	}
	if err := errors.Join(set("before the start", "a"), set("\x00\xff", "b"), set("empty", ""), set("changed", "c")); err != nil {
		t.Fatal(err)
	}
	reopen()
	if err := set("after the start", "d"); err != nil {
		t.Fatal(err)
	}
	if err := m.Set(make([]byte, bbolt.MaxKeySize+1), nil); err == nil {
		t.Fatal("a key that is too long was stored")
	}
	for round := range 2 {
		err := m.store.compact(contextWithHook{t.Context(), func() error {
			return errors.Join(set(fmt.Sprint("during compaction ", round), "e"), set("changed", fmt.Sprint(round)))
		}})
		if err != nil {
			t.Fatal(err)
		}
	}
	reopen()
	for key, value := range want {
		if got, err := m.Get([]byte(key)); err != nil || string(got) != value {
			t.Errorf("key %q: got %q, %v; want %q", key, got, err, value)
		}
	}
}

func TestCompactionKeepsGapsAndEmptyLogs(t *testing.T) {
	m, reopen := openModelLog(t, 10)
	m.nextIndex += 500 // as after a snapshot from another node
	if err := errors.Join(m.appendEntries(10), m.store.compact(t.Context())); err != nil {
		t.Fatal(err)
	}
	m.compare(t, "with a gap")
	if err := errors.Join(m.truncate(1), m.store.compact(t.Context())); err != nil {
		t.Fatal(err)
	}
	reopen()
	m.compare(t, "without entries")
}

// The copy keeps the checksums, so that damage from before a compaction is still found after it.
func TestCompactionDoesNotHideDamage(t *testing.T) {
	m, _ := openModelLog(t, 10)
	damaged := &raft.Log{Index: 11, Data: []byte("changed"), Extensions: entryChecksum(&raft.Log{Index: 11, Data: []byte("written")})}
	if err := errors.Join(m.store.StoreLogs([]*raft.Log{damaged}), m.store.compact(t.Context())); err != nil {
		t.Fatal(err)
	}
	if err := m.GetLog(11, new(raft.Log)); !errors.Is(err, ErrDamaged) {
		t.Errorf("got error %v, want ErrDamaged", err)
	}
}

// The test copies the directory at each step of a compaction, and starts from each copy.
func TestCrashDuringACompactionLosesNothing(t *testing.T) {
	m, _ := openModelLog(t, 12)
	crashes := 0
	crash := func() {
		crashes++
		dir := t.TempDir()
		if err := os.CopyFS(dir, os.DirFS(filepath.Dir(m.store.path))); err != nil {
			t.Fatal(err)
		}
		restarted := *m
		var err error
		if restarted.checkedStore, err = openChecked(filepath.Join(dir, logFile), &bbolt.Options{NoFreelistSync: true, NoSync: true}); err != nil {
			t.Fatal(err)
		}
		defer func() { _ = restarted.Close() }()
		restarted.compare(t, fmt.Sprint("after crash ", crashes))
		if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
			t.Errorf("after crash %d: got the files %v, %v; want only the log", crashes, left, err)
		}
	}
	m.setOnCopy(func(uint64) { crash() })
	m.store.move = func(from, to string) error {
		crash()
		defer crash()
		return files.Move(from, to)
	}
	err := m.store.compact(contextWithHook{t.Context(), func() error { return errors.Join(m.appendEntries(1), m.saveVote()) }})
	if err != nil || crashes < 12 {
		t.Fatalf("got error %v after %d crashes, want 12 or more", err, crashes)
	}
	crash()
}

// Windows refuses to rename or replace a file that is open.
func TestCompactionRenamesOnlyClosedFiles(t *testing.T) {
	m, reopen := openModelLog(t, 12)
	var opened []*os.File
	m.store.options.OpenFile = func(name string, flag int, mode os.FileMode) (*os.File, error) {
		f, err := os.OpenFile(name, flag, mode)
		opened = append(opened, f)
		return f, err
	}
	reopen()
	checked := 0
	m.store.move = func(from, to string) error {
		for _, f := range opened {
			checked++
			if _, err := f.Stat(); err == nil {
				t.Errorf("%s is open", f.Name())
			}
		}
		return files.Move(from, to)
	}
	if err := m.store.compact(t.Context()); err != nil || checked < 2 {
		t.Errorf("got error %v after checking %d files, want the log and its copy", err, checked)
	}
}

func TestFailedSwitchToTheCopyLosesNothing(t *testing.T) {
	for _, c := range []struct {
		name     string
		isMoved  bool
		moveErr  error
		openErr  error
		recovers bool
	}{
		{"the rename is refused", false, syscall.EACCES, nil, true},
		{"the directory can't be synced", true, syscall.ENOSPC, nil, true},
		{"the copy can't be opened", true, nil, syscall.EMFILE, true},
		{"no file can be renamed or opened", false, syscall.ENOSPC, syscall.ENOSPC, true},
		{"another process has locked the copy", true, nil, errors.New("timeout"), true},
		{"the disk fails during the rename", true, syscall.EIO, nil, false},
		{"the disk fails while the copy is opened", true, nil, syscall.EIO, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			m, reopen := openModelLog(t, 12)
			m.store.move = func(from, to string) error {
				if c.openErr != nil {
					m.store.options.OpenFile = func(string, int, os.FileMode) (*os.File, error) { return nil, c.openErr }
				}
				if c.isMoved {
					return errors.Join(files.Move(from, to), c.moveErr)
				}
				return c.moveErr
			}
			if err := m.store.compact(t.Context()); !errors.Is(err, cmp.Or(c.moveErr, c.openErr)) {
				t.Errorf("the compaction returned %v", err)
			}
			if err := m.GetLog(1, new(raft.Log)); errors.Is(err, ErrDamaged) || (c.openErr != nil && !errors.Is(err, c.openErr)) {
				t.Errorf("got error %v for a read, want %v", err, c.openErr)
			}
			m.store.options.OpenFile = nil
			if c.recovers {
				if err := errors.Join(m.appendEntries(1), m.saveVote()); err != nil {
					t.Fatal(err)
				}
			} else if err := m.Set([]byte("key"), nil); !errors.Is(err, syscall.EIO) {
				t.Errorf("got error %v for a write, want EIO", err)
			}
			reopen()
			m.compare(t, "after a restart")
		})
	}
}

func TestCompactionDoesNotOpenAClosedLog(t *testing.T) {
	m, reopen := openModelLog(t, 12)
	if err := m.store.compact(contextWithHook{t.Context(), m.Close}); !errors.Is(err, errNotOpen) {
		t.Errorf("got error %v, want errNotOpen", err)
	}
	reopen()
	m.compare(t, "after a restart")
}

func TestCompactionsKeepRandomChanges(t *testing.T) {
	complete, dropped := 0, 0
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 1))
		m, reopen := openModelLog(t, 1+r.IntN(100))
		change := func() {
			if r.IntN(15) == 0 {
				if err := m.makeRandomChange(r); err != nil {
					t.Fatal(err)
				}
			}
		}
		m.setOnCopy(func(uint64) { change() })
		for range 4 {
			err := m.store.compact(contextWithHook{t.Context(), func() error { change(); return nil }})
			switch {
			case err == nil:
				complete++
			case errors.Is(err, errTruncated):
				dropped++
			default:
				t.Fatal(err)
			}
			m.compare(t, fmt.Sprintf("seed %d", seed))
		}
		reopen()
		m.compare(t, fmt.Sprintf("seed %d, after a restart", seed))
	}
	if complete < 10 || dropped < 10 {
		t.Errorf("got %d complete compactions and %d dropped copies; want 10 or more of both", complete, dropped)
	}
}

// Entries before a snapshot that another node sent may never have been committed. As a leader, the node would send them
// to followers as committed ones, so they must be removed.
func TestRemoveGap(t *testing.T) {
	for name, c := range map[string]struct {
		readAll        [][2]uint64 // ranges of indexes in the log
		snapshot, term uint64
		want           [2]uint64 // expected first and last index
	}{
		"a snapshot after the log":         {[][2]uint64{{1, 9}}, 20, 1, [2]uint64{0, 0}},
		"a snapshot between entries":       {[][2]uint64{{1, 9}, {21, 25}}, 20, 1, [2]uint64{21, 25}},
		"a snapshot of the node's own":     {[][2]uint64{{5, 30}}, 20, 1, [2]uint64{5, 30}},
		"a snapshot at the end of the log": {[][2]uint64{{5, 20}}, 20, 1, [2]uint64{5, 20}},
		"no entries before the snapshot":   {[][2]uint64{{21, 25}}, 20, 1, [2]uint64{21, 25}},
		"another entry at the snapshot":    {[][2]uint64{{5, 30}}, 20, 2, [2]uint64{21, 30}},
		"no snapshot":                      {[][2]uint64{{1, 9}}, 0, 1, [2]uint64{1, 9}},
		"no log":                           {nil, 20, 1, [2]uint64{0, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			g, store, _, _ := newTestGuard(t)
			for _, r := range c.readAll {
				for i := r[0]; i <= r[1]; i++ {
					if err := store.StoreLog(&raft.Log{Index: i, Term: 1}); err != nil {
						t.Fatal(err)
					}
				}
			}
			if err := RemoveGap(g, c.snapshot, c.term); err != nil {
				t.Fatal(err)
			}
			first, err1 := store.FirstIndex()
			last, err2 := store.LastIndex()
			if err := errors.Join(err1, err2); err != nil || first != c.want[0] || last != c.want[1] {
				t.Errorf("got entries %d to %d (%v), want %v", first, last, err, c.want)
			}
		})
	}
}
