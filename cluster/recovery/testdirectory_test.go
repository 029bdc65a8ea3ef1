package recovery

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	tenant  = "707d0855-80ab-4e1f-a156-f1c4546cbf52" // the tenant of clustertest
	someID  = "00000000-0000-7000-8000-0000000000aa"
	firstID = "first cluster"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func bootstrap(clusterID string, level int32) fsm.Command {
	cmd := clustertest.Bootstrap()
	cmd.GetBootstrap().ClusterId, cmd.GetBootstrap().Level = clusterID, level
	return cmd
}

// putWorkflow returns a command that creates the workflow "w".
func putWorkflow(t *testing.T) fsm.Command {
	t.Helper()
	definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
	must(t, err)
	return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: someID, VersionId: someID, Definition: definition}}}
}

// mustApply applies the commands as one entry, which comes pause after the previous one, and returns this entry.
func mustApply(t *testing.T, m *fsm.Machine, pause time.Duration, cmds ...fsm.Command) *fsm.Entry {
	t.Helper()
	e := &fsm.Entry{Stamp: state.Stamp{Instant: m.Stamp().Instant.Add(pause), Wall: time.Now().UnixNano()}, Commands: cmds}
	for _, r := range m.Apply(e).Results {
		if r.Refusal != nil {
			t.Fatal(r.Refusal)
		}
	}
	return e
}

// serversNamed returns voters whose addresses are their names with the port 1.
func serversNamed(names ...string) (servers []raft.Server) {
	for _, name := range names {
		servers = append(servers, raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name + ":1")})
	}
	return servers
}

// testDirectory writes a data directory as a running node would.
type testDirectory struct {
	t       *testing.T
	path    string
	store   *logstore.Store
	machine *fsm.Machine
	servers []raft.Server

	term, index uint64 // the term of the next entry, and the index of the newest one
}

func newEmptyDirectory(t *testing.T, name string) *testDirectory {
	t.Helper()
	d := &testDirectory{t: t, path: t.TempDir(), machine: fsm.NewMachine(), term: 2}
	var err error
	d.store, err = logstore.Open(logstore.Config{
		Dir: d.path, Node: name, Snapshots: 2, Disk: logstore.DefaultDisk(), Fatal: func(err error) { t.Error(err) }, Log: hclog.NewNullLogger(),
	})
	must(t, err)
	return d
}

// newDirectory returns the directory of a node in the cluster of a, b and c. Its log has two entries of term 2.
func newDirectory(t *testing.T, name string) *testDirectory {
	t.Helper()
	d := newEmptyDirectory(t, name)
	d.appendServers("a", "b", "c")
	d.appendCommands(bootstrap(firstID, 0))
	must(t, d.store.Stable.Set([]byte(member.ClusterIDKey), []byte(firstID)))
	d.setTerm(d.term)
	return d
}

// setTerm stores the node's term. Later entries have this term.
func (d *testDirectory) setTerm(term uint64) {
	d.t.Helper()
	d.term = term
	must(d.t, d.store.Stable.SetUint64([]byte(logstore.TermKey), term))
}

// abstain stores that the node has lost data, and hasn't caught up.
func (d *testDirectory) abstain() {
	d.t.Helper()
	must(d.t, d.store.Stable.Set([]byte("limpet-voter"), []byte(`{"abstains":true}`)))
}

func (d *testDirectory) appendEntry(kind raft.LogType, data []byte) {
	d.t.Helper()
	d.index++
	must(d.t, d.store.Logs.StoreLog(&raft.Log{Index: d.index, Term: d.term, Type: kind, Data: data}))
}

func (d *testDirectory) appendServers(names ...string) {
	d.t.Helper()
	d.servers = serversNamed(names...)
	d.appendEntry(raft.LogConfiguration, raft.EncodeConfiguration(raft.Configuration{Servers: d.servers}))
}

func (d *testDirectory) appendCommands(cmds ...fsm.Command) {
	d.t.Helper()
	d.appendCommandsAfter(time.Millisecond, cmds...)
}

// appendCommandsAfter advances the cluster time by pause, and appends an entry with the commands.
func (d *testDirectory) appendCommandsAfter(pause time.Duration, cmds ...fsm.Command) {
	d.t.Helper()
	data, err := new(compress.Packer).Encode(mustApply(d.t, d.machine, pause, cmds...))
	must(d.t, err)
	d.appendEntry(raft.LogCommand, data)
}

// saveSnapshot saves the state after the newest entry, and returns the id of the snapshot.
func (d *testDirectory) saveSnapshot() string {
	d.t.Helper()
	return d.saveSnapshotWith(d.machine.View().WriteSnapshot)
}

// saveSnapshotWith is like saveSnapshot, but write provides the content. It takes a millisecond, because snapshots of
// the same entry are named after their time.
func (d *testDirectory) saveSnapshotWith(write func(io.Writer) error) string {
	d.t.Helper()
	_, trans := raft.NewInmemTransport("")
	sink, err := d.store.Snapshots.Create(raft.SnapshotVersionMax, d.index, d.term, raft.Configuration{Servers: d.servers}, 1, trans)
	must(d.t, err)
	out := compress.Snapshot(sink)
	must(d.t, write(out), out.Close(), sink.Close())
	time.Sleep(time.Millisecond)
	return sink.ID()
}

// deleteLog deletes all entries, as a node does when it gets a snapshot from the leader.
func (d *testDirectory) deleteLog() {
	d.t.Helper()
	first, err := d.store.Logs.FirstIndex()
	must(d.t, err, d.store.Logs.DeleteRange(first, d.index))
}

// stop closes the directory, and opens it for a recovery until the test ends. No other node answers.
func (d *testDirectory) stop() *StoppedNode {
	d.t.Helper()
	must(d.t, d.store.Close())
	s, err := Open(d.path)
	must(d.t, err)
	s.Dial = func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
	d.t.Cleanup(func() { must(d.t, s.Close()) })
	return s
}

// reopen reads the directory of a node again.
func reopen(t *testing.T, s *StoppedNode) {
	t.Helper()
	must(t, s.Close())
	again, err := Open(s.Dir)
	must(t, err)
	again.Dial = s.Dial
	*s = *again
}

// newestSnapshot returns the state in the newest snapshot of a node.
func newestSnapshot(t *testing.T, s *StoppedNode) state.View {
	t.Helper()
	kept, err := s.store.Snapshots.List()
	if err != nil || len(kept) == 0 {
		t.Fatalf("node %s has %d snapshots: %v", s.Name, len(kept), err)
	}
	_, content, err := s.store.Snapshots.Open(kept[0].ID)
	must(t, err)
	m, err := fsm.ReadSnapshot(compress.ReadSnapshot(content))
	must(t, err, content.Close())
	return m.View()
}
