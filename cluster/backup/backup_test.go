package backup_test

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// testState returns a state that is large enough for several compressed blocks.
func testState(t *testing.T) state.View {
	t.Helper()
	const tenant = "11111111-1111-4111-8111-111111111111"
	m := fsm.NewMachine()
	cmds := []fsm.Command{{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: tenant, TenantName: "default", ClusterId: "c-1", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel,
	}}}}
	for range 5 {
		cmds = append(cmds, &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{TenantId: tenant, Actor: "a", Action: "b", Reason: strings.Repeat("why ", 200)}}})
	}
	m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 5, Wall: 6}, Commands: cmds})
	return m.View()
}

func saveBackup(t *testing.T, view state.View) (path string, info clusterapi.Snapshot) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "x.backup")
	info, err := backup.Create(path, func(w io.Writer) (clusterapi.Snapshot, error) {
		return backup.Write(w, view, nil, time.UnixMilli(1_700_000_000_123))
	})
	if err != nil {
		t.Fatal(err)
	}
	return path, info
}

func readBackup(path string) (*state.State, error) {
	b, err := backup.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = b.Close() }()
	return b.State(state.Stamp{}, 0)
}

// Each release saved its backup from a cluster with paused, pinned and durable runs. Its nodes reported the expected
// hash. TestDataOfEarlierReleasesIsComplete in package cluster restores the backups from 0.1.0 on, and compares their
// contents. It also has the hashes from 0.2.0 on.
func TestBackupOfEarlierReleaseIsRead(t *testing.T) {
	for release, want := range map[string]struct {
		hash  uint64
		level int
	}{"0.0.3": {0x0856953e7b9c49fd, 6}, "0.1.0": {0xa154184755ad2ea9, 7}} {
		s, err := readBackup("testdata/" + release + ".backup")
		if err != nil {
			t.Fatal(release, err)
		}
		if s.Hash() != want.hash || s.Level() != want.level {
			t.Errorf("%s: got the hash %x at level %d, want %x at level %d", release, s.Hash(), s.Level(), want.hash, want.level)
		}
		if bad := s.Check(); len(bad) > 0 {
			t.Errorf("%s: invariants do not hold: %q", release, bad)
		}
	}
}

func TestBackupContainsTheState(t *testing.T) {
	view := testState(t)
	path, info := saveBackup(t, view)
	b, err := backup.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = b.Close() }()
	want := clusterapi.Snapshot{Level: state.NewestLevel, ClusterID: "c-1", Seq: view.Seq(), Taken: time.UnixMilli(1_700_000_000_123).UTC(), Bytes: info.Bytes, Sum: info.Sum}
	if info.Taken = info.Taken.UTC(); b.Snapshot != want || info != want {
		t.Errorf("got header %+v and description %+v, want %+v", b.Snapshot, info, want)
	}
	s, err := b.State(state.Stamp{}, 0)
	if err != nil || s.Hash() != view.Hash() {
		t.Errorf("got another state: %v", err)
	}
	stat, err := os.Stat(path)
	if err != nil || stat.Mode().Perm() != 0o600 {
		t.Errorf("got file mode %v, %v", stat.Mode(), err)
	}
	raw, err := os.ReadFile(path)
	if line, _, _ := bytes.Cut(raw, []byte("\n")); err != nil || len(line) != 511 || !bytes.HasPrefix(line, []byte(`{"limpet_snapshot":1,"level":`)) {
		t.Errorf("got first line %q, %v", line, err)
	}
	if whole, err := io.ReadAll(b.Reader()); err != nil || !bytes.Equal(whole, raw) {
		t.Errorf("got %d of %d bytes from Reader, %v", len(whole), len(raw), err)
	}
	after := state.Stamp{Instant: 500, Wall: 600}
	if s, err = b.State(after, 70); err != nil || s.Now() < after.Instant || s.Seq() < 70 {
		t.Errorf("with a later time and seq got state %v, %v", s, err)
	}
}

// A backup must be refused if any of its bytes has changed.
func TestDamagedBackupIsRefused(t *testing.T) {
	path, _ := saveBackup(t, testState(t))
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	header := bytes.TrimRight(whole[:511], " ")
	taken := bytes.Index(header, []byte(`"taken"`)) // a changed time can't be detected, because the content doesn't include the time
	for at := range whole {
		isInTime, isInPadding := at >= taken && at < taken+len(`"taken":"2023-11-14T22:13:20.123Z"`), at >= len(header) && at < 512
		if isInTime || isInPadding {
			continue
		}
		bad := bytes.Clone(whole)
		bad[at] ^= 0x01
		if err := os.WriteFile(path, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readBackup(path); err == nil {
			t.Fatalf("byte %d of %d: got no error after a change from %q to %q", at, len(whole), whole[at], bad[at])
		}
	}
	for _, c := range []struct {
		name string
		want error
		raw  []byte
	}{
		{"nothing", backup.ErrNoBackup, nil},
		{"another file", backup.ErrNoBackup, bytes.Repeat([]byte("x"), 600)},
		{"the first half", backup.ErrNoBackup, whole[:len(whole)/2]},
		{"additional data", backup.ErrWrongSize, append(bytes.Clone(whole), 0)},
		{"a later format", state.ErrNewer, bytes.Replace(whole, []byte(`shot":1`), []byte(`shot":2`), 1)},
		{"zeros in the middle", backup.ErrDamaged, append(append(bytes.Clone(whole[:600]), make([]byte, 30)...), whole[630:]...)},
	} {
		if err := os.WriteFile(path, c.raw, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readBackup(path); !errors.Is(err, c.want) {
			t.Errorf("%s: got error %v, want %q", c.name, err, c.want)
		}
		if _, err := backup.Receive(t.TempDir(), bytes.NewReader(c.raw)); err == nil {
			t.Errorf("%s: got no error from Receive", c.name)
		}
	}
}

func TestFailedBackupKeepsThePreviousOne(t *testing.T) {
	view := testState(t)
	path, _ := saveBackup(t, view)
	broken := errors.New("the node is gone")
	for name, fill := range map[string]func(w io.Writer) (clusterapi.Snapshot, error){
		"an error": func(w io.Writer) (clusterapi.Snapshot, error) {
			_, _ = w.Write([]byte("half"))
			return clusterapi.Snapshot{}, broken
		},
		"missing content": func(w io.Writer) (clusterapi.Snapshot, error) {
			return backup.Write(io.MultiWriter(io.Discard), view, nil, time.Now())
		},
	} {
		if _, err := backup.Create(path, fill); err == nil {
			t.Errorf("%s: no error", name)
		}
		if s, err := readBackup(path); err != nil || s.Hash() != view.Hash() {
			t.Errorf("%s: got error %v for the previous file", name, err)
		}
		if left, err := os.ReadDir(filepath.Dir(path)); err != nil || len(left) != 1 {
			t.Errorf("%s: got the files %v, %v", name, left, err)
		}
	}
	if _, err := backup.Open(path + "x"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got error %v for a missing file", err)
	}
}
