package valuestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/state"
)

// contents has the JSON of each field, by "key.field".
type contents map[string]string

// testNode is a store with the state that it belongs to.
type testNode struct {
	*Store

	t         *testing.T
	snapshots *memorySnapshots
	state     *state.State
	want      contents
	fatal     chan error
	stalls    chan struct{}
}

// tryOpen starts a node from the newest snapshot.
func tryOpen(t *testing.T, fs vfs.FS, snapshots *memorySnapshots) (*testNode, error) {
	t.Helper()
	return tryOpenWith(t, fs, snapshots, false)
}

func openNodeWithPeers(t *testing.T, fs vfs.FS, snapshots *memorySnapshots) *testNode {
	t.Helper()
	n, err := tryOpenWith(t, fs, snapshots, true)
	must(t, err)
	return n
}

func tryOpenWith(t *testing.T, fs vfs.FS, snapshots *memorySnapshots, hasPeers bool) (*testNode, error) {
	t.Helper()
	n := &testNode{t: t, snapshots: snapshots, state: state.New(), want: contents{}, fatal: make(chan error, 1), stalls: make(chan struct{}, 10)}
	n.state.SetLevel(state.NewestLevel)
	disk := logstore.DefaultDisk()
	if time.Now().Year() > 2000 { // in real time, Close should hardly wait for a stuck database, and a busy machine is no fault
		disk = logstore.DiskConfig{WriteDeadline: 20 * time.Millisecond, Failures: 10_000}
	}
	var err error
	if n.Store, err = Open(Config{
		FS: fs, HasPeers: hasPeers, Disk: disk, Log: hclog.NewNullLogger(), Fatal: func(err error) { n.fatal <- err }, Stalled: func() { n.stalls <- struct{}{} },
	}, snapshots); err != nil {
		return nil, err
	}
	t.Cleanup(n.Close)
	if kept := snapshots.copy().kept; len(kept) > 0 {
		return n, n.restore(kept[0])
	}
	return n, nil
}

func openNode(t *testing.T, fs vfs.FS, snapshots *memorySnapshots) *testNode {
	t.Helper()
	n, err := tryOpen(t, fs, snapshots)
	must(t, err)
	return n
}

func newNode(t *testing.T) *testNode {
	t.Helper()
	return openNode(t, vfs.NewMem(), &memorySnapshots{})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func keyID(key string) state.KeyID { return state.NewKeyID("tenant", "chat", key) }

// change replaces a field with the result of next, which returns nil to remove it.
func (n *testNode) change(key, field string, next func(old state.StoredField) *state.StoredField) {
	k := state.StoredKey{ID: keyID(key), Version: "v"}
	if old, ok := n.state.StoredKey(k.ID); ok {
		k.Values = slices.Clone(old.Values)
	}
	i, exists := k.FindField(field)
	if !exists {
		k.Values = slices.Insert(k.Values, i, state.StoredField{Name: field})
	}
	if f := next(k.Values[i]); f != nil {
		k.Values[i] = *f
	} else {
		k.Values = slices.Delete(k.Values, i, i+1)
	}
	n.state.SetStoredKey(&k)
	n.writeEntry()
}

func (n *testNode) writeEntry() {
	view := n.state.Clone().View
	n.Write(func() state.View { return view }, n.state.ValueWrites())
	n.state.ForgetValueWrites()
}

func (n *testNode) set(key, field, value string) {
	n.want[key+"."+field] = value
	n.change(key, field, func(state.StoredField) *state.StoredField {
		return &state.StoredField{Name: field, Parts: []string{value}}
	})
}

// appendItem replaces a field that is no list.
func (n *testNode) appendItem(key, field, item string) {
	n.change(key, field, func(f state.StoredField) *state.StoredField {
		before := "["
		if f.IsList {
			before = strings.TrimSuffix(n.want[key+"."+field], "]") + ","
		} else {
			f = state.StoredField{Name: field, IsList: true}
		}
		n.want[key+"."+field], f.Parts = before+item+"]", []string{item}
		return &f
	})
}

func (n *testNode) remove(key, field string) {
	delete(n.want, key+"."+field)
	n.change(key, field, func(state.StoredField) *state.StoredField { return nil })
}

func (n *testNode) deleteKey(key string) {
	maps.DeleteFunc(n.want, func(name, _ string) bool { return strings.HasPrefix(name, key+".") })
	n.state.DeleteStoredKey(keyID(key))
	n.writeEntry()
}

// fill stores some keys whose values depend on version.
func (n *testNode) fill(version string) {
	for i := range 5 {
		n.set(fmt.Sprint("k", i), "name", version+strings.Repeat("x", 100*i))
		n.appendItem(fmt.Sprint("k", i), "lines", version)
	}
}

// loadAll returns all values of a reader, after it has checked that there are no further rows.
func loadAll(r *Reader) (contents, error) {
	got := contents{}
	for k := range r.View().ResidentKeys("", "") {
		loaded, err := r.Load(k)
		if err != nil {
			return nil, err
		}
		for _, f := range loaded.Values {
			got[k.ID.Key()+"."+f.Name] = f.JSON()
		}
	}
	return got, r.WriteValues(io.Discard)
}

func (n *testNode) read() (contents, error) {
	r, err := n.Read(n.t.Context())
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return loadAll(r)
}

func (n *testNode) checkValues() {
	n.t.Helper()
	if got, err := n.read(); err != nil || !maps.Equal(got, n.want) {
		n.t.Fatalf("got %.300v, %v; want %.300v", fmt.Sprint(got), err, fmt.Sprint(n.want))
	}
}

// trySnapshot does what Raft and the node do for a snapshot.
func (n *testNode) trySnapshot() error {
	wait, release := n.Checkpoint(n.state.ValuesID())
	err := wait(n.t.Context())
	if err == nil {
		err = n.storeSnapshot(n.state.View, n.want)
	}
	release()
	return errors.Join(err, n.Prune())
}

func (n *testNode) snapshot() *memorySnapshot {
	n.t.Helper()
	must(n.t, n.trySnapshot())
	return n.snapshots.copy().kept[0]
}

func (n *testNode) storeSnapshot(view state.View, want contents) error {
	sink, _ := n.Snapshots().Create(1, 0, 0, raft.Configuration{}, 0, nil)
	outer, _ := sink.(*snapshotSink)
	inner, _ := outer.SnapshotSink.(*memorySnapshot)
	inner.want = maps.Clone(want)
	out := compress.Snapshot(sink)
	return errors.Join(view.WriteSnapshot(out), out.Close(), sink.Close())
}

func (n *testNode) restore(s *memorySnapshot) (err error) {
	n.state, n.want = s.readState(), maps.Clone(s.want)
	return n.Restore(n.state.Clone().View)
}

// sendTo sends the values of a snapshot to another node.
func (n *testNode) sendTo(ctx context.Context, other *testNode, id state.ValuesID) error {
	ours, theirs := net.Pipe()
	var serving sync.WaitGroup
	defer serving.Wait()
	serving.Go(func() { other.Serve(theirs, "sender") })
	return n.Send(ctx, ours, id)
}

// install does what happens on a follower that gets a snapshot.
func (n *testNode) install(from *testNode, s *memorySnapshot) error {
	view := s.readState().View
	err := from.sendTo(n.t.Context(), n, view.ValuesID())
	if err == nil {
		err = n.storeSnapshot(view, s.want)
	}
	if err == nil {
		err = n.restore(s)
	}
	return errors.Join(err, n.Prune())
}

// directories returns the kinds of the directories in the store, such as "live".
func (n *testNode) directories() (kinds []string) {
	names, _ := n.fs.List(n.dir)
	for _, name := range names {
		kind, _, _ := strings.Cut(name, "-")
		kinds = append(kinds, kind)
	}
	slices.Sort(kinds)
	return kinds
}

// readFiles returns the content of all files in the store, by their paths.
func readFiles(t *testing.T, fs vfs.FS) map[string][]byte {
	t.Helper()
	all := map[string][]byte{}
	dirs, _ := fs.List(logstore.ValuesFolder)
	for _, dir := range dirs {
		if dir == damageFile {
			continue
		}
		dir = fs.PathJoin(logstore.ValuesFolder, dir)
		names, err := fs.List(dir)
		must(t, err)
		for _, name := range names {
			f, err := fs.Open(fs.PathJoin(dir, name))
			must(t, err)
			content, err := io.ReadAll(f)
			must(t, errors.Join(err, f.Close()))
			all[fs.PathJoin(dir, name)] = content
		}
	}
	return all
}

// memorySnapshots keeps the two newest snapshots. A snapshot survives a crash as soon as it is closed.
type memorySnapshots struct {
	mu   sync.Mutex
	kept []*memorySnapshot // the newest first
}

type memorySnapshot struct {
	bytes.Buffer

	store *memorySnapshots
	want  contents
}

func (s *memorySnapshots) copy() *memorySnapshots {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &memorySnapshots{kept: slices.Clone(s.kept)}
}

func (s *memorySnapshots) Create(raft.SnapshotVersion, uint64, uint64, raft.Configuration, uint64, raft.Transport) (raft.SnapshotSink, error) {
	return &memorySnapshot{store: s}, nil
}

func (s *memorySnapshots) List() (list []*raft.SnapshotMeta, _ error) {
	for _, x := range s.copy().kept {
		list = append(list, &raft.SnapshotMeta{ID: x.ID()})
	}
	return list, nil
}

func (s *memorySnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	for _, x := range s.copy().kept {
		if x.ID() == id {
			return nil, io.NopCloser(bytes.NewReader(x.Bytes())), nil
		}
	}
	return nil, nil, errors.New("no such snapshot")
}

func (s *memorySnapshot) ID() string  { return fmt.Sprintf("%p", s) }
func (*memorySnapshot) Cancel() error { return nil }

func (s *memorySnapshot) Close() error {
	s.store.mu.Lock()
	defer s.store.mu.Unlock()
	s.store.kept = append([]*memorySnapshot{s}, s.store.kept[:min(1, len(s.store.kept))]...)
	return nil
}

func (s *memorySnapshot) readState() *state.State {
	read, err := state.ReadSnapshot(compress.ReadSnapshot(bytes.NewReader(s.Bytes())))
	if err != nil {
		panic(err)
	}
	return read
}

// receivedAfter returns how long it takes until a channel has a value.
func receivedAfter[T any](c <-chan T) (T, time.Duration) {
	began := time.Now()
	return <-c, time.Since(began)
}
