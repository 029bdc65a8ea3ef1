package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/group"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func newArchivedRun(n int) *state.Archived {
	id := fmt.Sprintf("00000000-0000-7000-8000-%012d", n)
	return &state.Archived{
		Run:   &state.Run{ID: state.RunID(id), Status: state.Completed, Tasks: []state.TaskRunID{state.TaskRunID(id)}, FinishedAt: state.Instant(n), FinishedWall: time.Now().UnixNano()},
		Tasks: []*state.TaskRun{{ID: state.TaskRunID(id), Run: state.RunID(id), Status: state.Completed, Output: []byte(`{"n":1}`)}},
	}
}

// TestMissingRunIsFoundOnOtherNodes checks that a node finds runs that are missing in its own history. This happens if
// the node got a snapshot instead of the log.
func TestMissingRunIsFoundOnOtherNodes(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		want := newArchivedRun(1)
		b.nodes["node-1"].history.Add([]*state.Archived{want})
		for _, n := range b.nodes {
			got, err := n.Past(t.Context(), "t", string(want.Run.ID))
			if err != nil || got == nil || !bytes.Equal(got.Encode(nil), want.Encode(nil)) {
				t.Errorf("%s: got %+v, %v", n.Name(), got, err)
			}
			if got, err := n.Past(t.Context(), "t", string(newArchivedRun(2).Run.ID)); got != nil || err != nil {
				t.Errorf("%s: got %+v, %v for a run that never existed", n.Name(), got, err)
			}
		}
		b.kill("node-1")
		ctx, cancel := context.WithTimeout(t.Context(), maxWait)
		defer cancel()
		if got, err := b.nodes["node-2"].Past(ctx, "t", string(want.Run.ID)); got != nil || !errors.Is(err, ErrUnavailable) {
			t.Errorf("without the only node that has the run: got %+v, %v, want ErrUnavailable", got, err)
		}
		b.start("node-1")               // the node wrote its history to disk when it stopped
		b.await(maxWait, func() error { // node-1 may not accept connections immediately
			if got, err := b.nodes["node-2"].Past(t.Context(), "t", string(want.Run.ID)); got == nil || err != nil {
				return errors.Join(fmt.Errorf("after the restart of the node: got %+v", got), err)
			}
			return nil
		})
	})
}

// logOfFailedRuns returns log entries that start runs without any worker. The runs fail, and are then removed from the
// state.
func logOfFailedRuns(t *testing.T) []*raft.Log {
	t.Helper()
	const tenant = "707d0855-80ab-4e1f-a156-f1c4546cbf52"
	definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{
		Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "t", Action: "w:t", ScheduleTimeout: int64(time.Second)}},
	})
	if err != nil {
		t.Fatal(err)
	}
	var logs []*raft.Log
	at := state.Instant(0)
	add := func(cmds ...fsm.Command) {
		at = at.Add(10 * time.Second)
		data, err := (&fsm.Entry{Stamp: state.Stamp{Instant: at, Wall: int64(at)}, Commands: cmds}).Encode()
		if err != nil {
			t.Fatal(err)
		}
		logs = append(logs, &raft.Log{Index: uint64(len(logs) + 1), Type: raft.LogCommand, Data: data})
	}
	add(clustertest.Bootstrap(),
		&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{RetentionAge: 1}}}},
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: tenant, WorkflowId: string(clustertest.WorkerID(1)), VersionId: string(clustertest.WorkerID(2)), Definition: definition,
		}}},
	)
	for i := range 30 {
		add(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: string(newArchivedRun(i).Run.ID), Workflow: "w"}},
		}}})
	}
	return logs
}

// TestRunIsAlwaysInStateOrHistory simulates a crash after several different entries. The node restarts from a snapshot
// and applies the rest of the log again. Each run must then be either in the state or in the history.
func TestRunIsAlwaysInStateOrHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		logs := logOfFailedRuns(t)
		for crash := 12; crash <= len(logs); crash += 3 {
			dir := t.TempDir()
			open := func() (*group.Machine, *history.Store) {
				h, err := history.Open(history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: time.Hour, MaxBytes: 1 << 30}})
				if err != nil {
					t.Fatal(err)
				}
				values, err := valuestore.Open(valuestore.Config{Disk: logstore.DefaultDisk()}, raft.NewInmemSnapshotStore())
				if err != nil {
					t.Fatal(err)
				}
				return group.NewMachine(&group.Config{Values: values, Now: time.Now, Contact: member.NewContact(time.Now()), Host: group.Host{
					Answer: func([]fsm.Result) {}, Restored: func() {}, Fatal: func(err error) { t.Error(err) }, Forgotten: h.Add,
					Flush: func() {
						if err := h.Flush(); err != nil {
							t.Error(err)
						}
					},
				}}), h
			}
			f, h := open()
			kept, snapshot := raft.NewInmemSnapshotStore(), ""
			for i, l := range logs[:crash] {
				f.ApplyBatch([]*raft.Log{l})
				if i == crash/2 {
					s, err := f.Snapshot()
					if err != nil {
						t.Fatal(err)
					}
					sink, err := kept.Create(raft.SnapshotVersionMax, l.Index, 1, raft.Configuration{}, 1, nil)
					if err != nil {
						t.Fatal(err)
					}
					if err := s.Persist(sink); err != nil {
						t.Fatal(err)
					}
					snapshot = sink.ID()
				}
			}
			if err := h.Abandon(); err != nil { // runs that aren't on disk yet are lost
				t.Fatal(err)
			}
			f, h = open()
			_, in, err := kept.Open(snapshot)
			if err != nil {
				t.Fatal(err)
			}
			if err := f.Restore(in); err != nil {
				t.Fatal(err)
			}
			f.ApplyBatch(logs[crash/2+1:])
			found := 0
			for i := range 30 {
				id := newArchivedRun(i).Run.ID
				_, live := f.View().Run(id)
				a, past, err := h.Get(string(id))
				if err != nil || live == past {
					t.Errorf("crash after entry %d: run %d: got in the state %v, in the history %v, %v", crash, i, live, past, err)
				}
				if a != nil {
					found++
				}
			}
			if found == 0 {
				t.Errorf("crash after entry %d: got no run in the history", crash)
			}
			if err := h.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

// A node that restarts applies old entries again, and can't tell their age.
func TestRestartedNodeOfIdleClusterKnowsTheTime(t *testing.T) {
	testkit.Within(t, 5*time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 1, nil)
		time.Sleep(150 * time.Second) // stored results have expired
		latest := b.nodes["node-1"].View().Now()
		if time.Sleep(2 * time.Minute); b.nodes["node-1"].View().Now() != latest {
			t.Error("a cluster without deadlines writes entries")
		}
		b.kill("node-1")
		b.start("node-1")
		n := b.nodes["node-1"]
		b.await(maxWait, func() error { return n.Barrier(t.Context()) })
		time.Sleep(time.Second)
		if behind := time.Since(n.Wall()); behind > time.Second {
			t.Errorf("the node's estimate of the time is %v behind", behind)
		}
	})
}

// historyCluster is a cluster of three nodes with a short log. Its runs fail for lack of a worker, and soon leave the state.
type historyCluster struct {
	*testCluster

	tenant string
}

func startHistoryCluster(t *testing.T) historyCluster {
	t.Helper()
	b := historyCluster{tenant: clustertest.Bootstrap().GetBootstrap().GetTenantId(), testCluster: startTestCluster(t, 3, func(c *Config) {
		c.Raft.SnapshotThreshold, c.Raft.SnapshotInterval, c.Raft.TrailingLogs = 64, 100*time.Millisecond, 64
		c.Raft.KeepsLogForMembers = false
	})}
	definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{
		Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "t", Action: "w:t", ScheduleTimeout: int64(time.Second)}},
	})
	if err != nil {
		t.Fatal(err)
	}
	mustApply(t, b.leader(), &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{RetentionAge: 1}}}})
	mustApply(t, b.leader(), &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: b.tenant, WorkflowId: string(clustertest.WorkerID(1)), VersionId: string(clustertest.WorkerID(2)), Definition: definition,
	}}})
	return b
}

// finishRuns starts the runs with the numbers from from to to-1, and waits until they have left the state and the log.
func (b historyCluster) finishRuns(from, to int) {
	b.t.Helper()
	leader := b.leader()
	trigger := &limpetv1.TriggerRuns{TenantId: b.tenant}
	for i := from; i < to; i++ {
		trigger.Runs = append(trigger.Runs, &limpetv1.RunSpec{RunId: string(newArchivedRun(i).Run.ID), Workflow: "w"})
	}
	mustApply(b.t, leader, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: trigger}})
	b.await(maxWait, func() error {
		time.Sleep(time.Second)
		mustPropose(b.t, leader, clustertest.RegisterWorker(0)) // only an entry removes runs
		if n := leader.View().Counts().Runs; n > 0 {
			return fmt.Errorf("the state has %d runs", n)
		}
		return nil
	})
	last, err := leader.storage.Logs.LastIndex()
	b.await(maxWait, func() error {
		mustPropose(b.t, leader, clustertest.RegisterWorker(0))
		if first, _ := leader.storage.Logs.FirstIndex(); err != nil || first <= last {
			return fmt.Errorf("the log still starts at entry %d: %w", first, err)
		}
		return nil
	})
}

// awaitRuns waits until a node has caught up and says that its history is complete. Its list and its summary must then
// contain the given number of failed runs.
func (b historyCluster) awaitRuns(name string, limit time.Duration, want int64) {
	b.t.Helper()
	n := b.nodes[name]
	mustCatchUp(b.t, n)
	b.await(limit, func() error {
		if !n.IsHistoryComplete() {
			return fmt.Errorf("the history of %s is incomplete", name)
		}
		return nil
	})
	var rows, failed int64
	err := n.PastRows(state.RunEnd{}, nil, func(*runindex.Row, func() (*state.Archived, error)) bool { rows++; return true })
	summary, summaryErr := n.PastSummary(runindex.Query{Tenant: state.TenantID(b.tenant)})
	for _, c := range summary.Minutes {
		failed += c.Failed
	}
	if err := errors.Join(err, summaryErr); err != nil || rows != want || failed != want {
		b.t.Errorf("%s lists %d runs and counts %d, want %d: %v", name, rows, failed, want, err)
	}
}

func TestNodesCopyTheRunsThatTheyHaveMissed(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		b := startHistoryCluster(t)
		name := string(b.follower().Name())
		b.awaitRuns(name, time.Second, 0)
		b.finishRuns(0, 20)
		for _, c := range []struct {
			name      string
			whileDown func() error
			copied    int
		}{
			{"snapshot", func() error { b.finishRuns(19, 50); return nil }, 31}, // run 19 ends a second time
			{"restart", func() error { return nil }, 0},
			{"damaged file", func() error {
				return os.WriteFile(filepath.Join(b.dirs[name], history.Folder, "0000000001.history"), []byte("this is not a database"), 0o600)
			}, 20},
			{"empty disk", func() error { b.dirs[name] = t.TempDir(); return nil }, 51},
		} {
			b.kill(name)
			if err := c.whileDown(); err != nil {
				t.Fatal(err)
			}
			b.start(name)
			b.awaitRuns(name, time.Second, 50)
			if got := b.nodes[name].HistoryStats(); got.Copied != c.copied || got.IsIncomplete {
				t.Errorf("%s: got %+v, want %d copied runs", c.name, got, c.copied)
			}
		}
	})
}

// A running node gets a snapshot, which skips the second end of a run. Whenever the node has published the new state, it
// must not return the first record any more.
func TestLatestPastNeverReturnsAnEarlierRecord(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		b := startHistoryCluster(t)
		n, id := b.follower(), string(newArchivedRun(0).Run.ID)
		b.finishRuns(0, 1)
		b.awaitRuns(string(n.Name()), 0, 1)
		links := nettest.LinksBetween([]string{hostOf(n.cfg.Name)}, []string{"n1", "n2", "n3"})
		b.network.Cut(links)
		b.finishRuns(0, 1)
		want, err := b.leader().LatestPast(t.Context(), "t", id)
		if err != nil {
			t.Fatal(err)
		}
		b.network.Restore(links)
		if err := n.group.AwaitApplied(t.Context(), b.leader().View().Now()); err != nil {
			t.Fatal(err)
		}
		if own, _, _ := n.history.Get(id); own == nil || own.Run.FinishedAt == want.Run.FinishedAt || n.IsHistoryComplete() {
			t.Fatalf("the node must have only the first record, and know about its gap; it has %+v", own)
		}
		if got, err := n.LatestPast(t.Context(), "t", id); err != nil || got.Run.FinishedAt != want.Run.FinishedAt {
			t.Errorf("before the copy: got %+v, %v", got, err)
		}
		b.awaitRuns(string(n.Name()), time.Second, 1)
		testkit.Takes(t, 0, func() {
			if got, err := n.LatestPast(t.Context(), "t", id); err != nil || got.Run.FinishedAt != want.Run.FinishedAt {
				t.Errorf("after the copy: got %+v, %v", got, err)
			}
		})
	})
}

func TestSingleNodeIsAlwaysComplete(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		n := startTestCluster(t, 1, nil).leader()
		if n.history.NoteGap(n.View().Now().Add(time.Hour)); !n.IsHistoryComplete() {
			t.Error("the history is incomplete")
		}
	})
}
