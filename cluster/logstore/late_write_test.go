package logstore

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore/disktest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// emptyFSM is a state machine without state.
type emptyFSM struct{}

func (emptyFSM) Apply(*raft.Log) any                 { return nil }
func (emptyFSM) Snapshot() (raft.FSMSnapshot, error) { return nil, raft.ErrNothingNewToSnapshot }
func (emptyFSM) Restore(io.ReadCloser) error         { return nil }

// followerTest contains a Raft follower with a simulated disk, and the transport of a simulated leader.
type followerTest struct {
	t            *testing.T
	deadline     time.Duration
	disk         *disktest.Disk
	store        *raft.InmemStore
	raft         *raft.Raft
	followerAddr raft.ServerAddress
	leader       *raft.InmemTransport
	leaderAddr   []byte
}

func newFollowerTest(t *testing.T) *followerTest {
	t.Helper()
	store, disk := raft.NewInmemStore(), &disktest.Disk{}
	cfg := DiskConfig{WriteDeadline: 200 * time.Millisecond, Failures: 1000, Fault: disk.Fault}
	s := &Store{Stores: Stores{Logs: store, Stable: store}}
	if err := s.addGuard("/data", cfg, func(err error) { t.Error(err) }); err != nil {
		t.Fatal(err)
	}
	addr, trans := raft.NewInmemTransportWithTimeout("", 10*time.Second)
	from, leader := raft.NewInmemTransportWithTimeout("", 10*time.Second)
	leader.Connect(addr, trans)
	rc := raft.DefaultConfig()
	rc.LocalID, rc.LogLevel = "follower", "OFF"
	rc.HeartbeatTimeout, rc.ElectionTimeout = time.Minute, time.Minute
	snaps := raft.NewInmemSnapshotStore()
	servers := raft.Configuration{Servers: []raft.Server{{ID: "follower", Address: addr}, {ID: "leader", Address: from}, {ID: "third", Address: "third"}}}
	if err := raft.BootstrapCluster(rc, s.Logs, s.Stable, snaps, trans, servers); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(rc, emptyFSM{}, s.Logs, s.Stable, snaps, trans)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Shutdown().Error() })
	return &followerTest{t: t, deadline: cfg.WriteDeadline, disk: disk, store: store, raft: r, followerAddr: addr, leader: leader, leaderAddr: []byte(from)}
}

// sendEntries sends count no-op entries of the given term that follow entry prev, as a leader does. It reports whether
// the follower accepted them.
func (b *followerTest) sendEntries(term, prev, prevTerm uint64, count int) bool {
	b.t.Helper()
	req := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: b.leaderAddr},
		Term:      term, PrevLogEntry: prev, PrevLogTerm: prevTerm,
	}
	for i := range count {
		req.Entries = append(req.Entries, &raft.Log{Index: prev + uint64(i) + 1, Term: term, Type: raft.LogNoop})
	}
	var resp raft.AppendEntriesResponse
	if err := b.leader.AppendEntries("follower", b.followerAddr, req, &resp); err != nil {
		b.t.Fatal(err)
	}
	return resp.Success
}

// missingEntry returns the lowest index that the follower reports as stored but lacks, or 0.
func (b *followerTest) missingEntry() uint64 {
	for i := uint64(1); i <= b.raft.LastIndex(); i++ {
		var l raft.Log
		if err := b.store.GetLog(i, &l); err != nil {
			return i
		}
	}
	return 0
}

// Raft looks up the entry before the new ones in the store, even if it doesn't count that entry as its own. If the
// entry was written too late and is removed afterwards, the follower would acknowledge a log with a gap.
func TestFollowerDoesNotAppendAfterALateEntry(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newFollowerTest(t)
		if !b.sendEntries(2, 1, 1, 1) {
			t.Fatal("entry 2 was refused")
		}
		repair := b.disk.Stall()
		if b.sendEntries(2, 2, 2, 1) {
			t.Fatal("an entry whose write stalled was acknowledged")
		}
		repair()
		b.checkStore(func() bool { last, _ := b.store.LastIndex(); return last == 3 })
		ok := b.sendEntries(2, 3, 2, 1) // in a pipeline, this request may already be on its way
		if i := b.missingEntry(); i != 0 {
			t.Errorf("entry 4 was acknowledged (%v), but entry %d is missing", ok, i)
		}
		if !b.sendEntries(2, 2, 2, 2) || b.raft.LastIndex() != 4 || b.missingEntry() != 0 {
			t.Errorf("resent entries were refused: last index %d, missing entry %d", b.raft.LastIndex(), b.missingEntry())
		}
	})
}

// If a slow truncation were reported as failed, Raft would look for the truncated entries forever.
func TestFollowerContinuesAfterASlowTruncation(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newFollowerTest(t)
		if !b.sendEntries(2, 1, 1, 3) || !b.sendEntries(3, 1, 1, 0) {
			t.Fatal("entries 2 to 4, or the next term, were refused")
		}
		repair := b.disk.Stall()
		time.AfterFunc(2*b.deadline, repair)
		b.sendEntries(3, 2, 2, 1)
		b.checkStore(func() bool { l, _ := b.store.LastIndex(); return l < 4 })
		for range 5 { // the leader goes back to an earlier entry and sends the rest again
			if b.sendEntries(3, 2, 2, 1) || (b.sendEntries(3, 1, 1, 0) && b.sendEntries(3, 2, 2, 1)) {
				break
			}
		}
		if last, missingEntry := b.raft.LastIndex(), b.missingEntry(); last != 3 || missingEntry != 0 {
			t.Errorf("got last index %d, want 3; missing entry %d", last, missingEntry)
		}
	})
}

// Raft truncates its log and then writes the new entries. If only the second step failed, Raft would still count the
// truncated entries as stored. It would refuse the leader's entries forever, and start elections with a log that it
// doesn't have.
func TestFirstWriteAfterATruncationIsRepeated(t *testing.T) {
	for name, trouble := range map[string]func(*disktest.Disk) func(){
		"fails": func(d *disktest.Disk) func() {
			d.Fail(errors.New("no space left on device"))
			return func() { d.Fail(nil) }
		},
		"stalls": (*disktest.Disk).Stall,
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				b := newFollowerTest(t)
				if !b.sendEntries(2, 1, 1, 3) || !b.sendEntries(3, 1, 1, 0) {
					t.Fatal("entries 2 to 4, or the next term, were refused")
				}
				b.disk.AllowNext(1) // only the truncation succeeds
				time.AfterFunc(3*b.deadline, trouble(b.disk))
				b.sendEntries(3, 1, 1, 1)
				if last, missingEntry := b.raft.LastIndex(), b.missingEntry(); last != 2 || missingEntry != 0 {
					t.Errorf("got last index %d, want 2; missing entry %d", last, missingEntry)
				}
				if !b.sendEntries(3, 1, 1, 2) || b.missingEntry() != 0 {
					t.Errorf("resent entries were refused: last index %d, missing entry %d", b.raft.LastIndex(), b.missingEntry())
				}
			})
		})
	}
}

// checkStore waits for all writes that can continue, and then checks a condition.
func (b *followerTest) checkStore(ok func() bool) {
	b.t.Helper()
	if synctest.Wait(); !ok() {
		b.t.Fatal("the late write has not taken effect")
	}
}
