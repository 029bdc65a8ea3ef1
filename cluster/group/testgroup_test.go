package group

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/cluster/quorum"
	"github.com/limpet-dev/limpet/cluster/raftnet"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestMain(m *testing.M) {
	// Await leaves a goroutine behind if Raft never completes a future because of its shutdown.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/limpet-dev/limpet/cluster/group.Await.func1"))
}

// permanentLeaderContact implements Contact for a node that always has a leader.
type permanentLeaderContact struct{}

func (permanentLeaderContact) LedTime(moment time.Time) time.Time      { return moment }
func (permanentLeaderContact) LedSince(moment time.Time) time.Duration { return time.Since(moment) }

// testConfig returns a configuration whose callbacks do nothing.
func testConfig(t *testing.T) *Config {
	t.Helper()
	return &Config{Values: openValues(t, raft.NewInmemSnapshotStore()), Now: time.Now, Wall: time.Now, Contact: permanentLeaderContact{}, MaxWaiting: 100, Host: Host{
		Answer: func([]fsm.Result) {}, Restored: func() {}, Fatal: func(err error) { t.Error(err) },
		Saturated: func() bool { return false }, Refused: func(int) {}, LeadershipEnded: func() {}, LeaderChanged: func() {},
		Lead:         func(*propose.Proposer) []func(context.Context) error { return nil },
		AskReadIndex: func(context.Context) (state.Instant, error) { return 0, clusterapi.ErrNotLeader },
	}}
}

// newLoneTransport returns the transport of a server that can reach no other one.
func newLoneTransport(name string) *raft.NetworkTransport {
	stream := &memoryStreamLayer{name: name, closed: make(chan struct{})}
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: stream, Logger: hclog.NewNullLogger()})
}

// openLeader opens a group with a single server, and waits until it is the leader.
func openLeader(t *testing.T, name string) *Group {
	t.Helper()
	inner := newLoneTransport(name)
	g := openGroup(t, name, inner, nil)
	if err := g.Configuration().Bootstrap(t.Context(), []raft.Server{{ID: raft.ServerID(name), Address: inner.LocalAddr()}}); err != nil {
		t.Fatal(err)
	}
	await(t, g.Leads)
	return g
}

// openGroup opens a group that has no servers yet, and closes it at the end of the test.
func openGroup(t *testing.T, name string, inner *raft.NetworkTransport, change func(*Config)) *Group {
	t.Helper()
	testkit.RequireVirtualTime(t)
	cfg := testConfig(t)
	cfg.Name, cfg.Log, cfg.Acks, cfg.Closed, cfg.WriteDeadline = name, hclog.NewNullLogger(), &quorum.Acks{}, t.Context().Done(), time.Minute
	cfg.Raft = RaftConfig{
		Heartbeat: 50 * time.Millisecond, Election: 50 * time.Millisecond, Lease: 50 * time.Millisecond, CommitTimeout: 5 * time.Millisecond,
		SnapshotInterval: time.Hour, SnapshotThreshold: 1000, SnapshotBytes: 1 << 20, TrailingLogs: 100,
	}
	if change != nil {
		change(cfg)
	}
	if cfg.Store == nil {
		cfg.Store = openStore(t, cfg, nil)
	}
	cfg.Values = openValues(t, cfg.Store.Snapshots)
	cfg.Transport = raftnet.New(inner, raftnet.Config{
		Acks: cfg.Acks, Dead: cfg.Store.Abandoned(), WhyDead: logstore.ErrDisk, Handover: time.Second, LimitStalls: func(r io.Reader) io.Reader { return r },
		Target: func(_ raft.ServerID, at raft.ServerAddress) raft.ServerAddress { return at },
	})
	var all sync.WaitGroup
	cfg.Go = all.Go
	g, err := Open(*cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(func() {
		synctest.Wait() // if Raft shuts down while it has work, it leaves some futures unanswered
		cancel()
		if err := errors.Join(g.Shutdown()(), cfg.Transport.Close(), inner.Close()); err != nil {
			t.Error(err)
		}
		all.Wait()
		if err := cfg.Store.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, loop := range g.Loops() {
		all.Go(func() { loop(ctx) })
	}
	return g
}

// openStore opens a log in memory. fault is called before each write and may return an error. It is nil for a disk
// without faults.
func openStore(t *testing.T, cfg *Config, fault func() error) *logstore.Store {
	t.Helper()
	store, err := logstore.Open(logstore.Config{
		Node: cfg.Name, Snapshots: 1, Disk: logstore.DiskConfig{WriteDeadline: time.Minute, Failures: 1, Fault: fault}, Fatal: cfg.Fatal, Log: cfg.Log,
	})
	if err != nil {
		t.Fatal(err)
	}
	return store
}

// openValues opens a store for values in memory.
func openValues(t *testing.T, snapshots raft.SnapshotStore) *valuestore.Store {
	t.Helper()
	values, err := valuestore.Open(valuestore.Config{Disk: logstore.DefaultDisk(), Fatal: func(err error) { t.Error(err) }, Log: hclog.NewNullLogger()}, snapshots)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(values.Close)
	return values
}

// await waits until the condition so is true. The test fails after 20 seconds of virtual time.
func await(t *testing.T, so func() bool) {
	t.Helper()
	synctest.Wait()
	for began := time.Now(); !so(); synctest.Wait() {
		if time.Since(began) > 20*time.Second {
			t.Fatal("the condition is still false after 20s")
		}
		time.Sleep(time.Millisecond)
	}
}

// encodeEntry returns the bytes of an entry.
func encodeEntry(t *testing.T, at state.Instant, cmds ...fsm.Command) []byte {
	t.Helper()
	data, err := (&fsm.Entry{Stamp: state.Stamp{Instant: at}, Commands: cmds}).Encode()
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// memorySink is a snapshot in memory.
type memorySink struct{ bytes.Buffer }

// ID implements raft.SnapshotSink.
func (*memorySink) ID() string { return "memory" }

// Cancel implements raft.SnapshotSink.
func (*memorySink) Cancel() error { return nil }

// Close implements raft.SnapshotSink.
func (*memorySink) Close() error { return nil }
