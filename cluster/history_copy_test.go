package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// historyCluster is a cluster of three nodes with a short log. Its runs fail for lack of a worker, and soon leave the state.
type historyCluster struct {
	*testCluster

	tenant string
}

func startHistoryCluster(t *testing.T) historyCluster {
	t.Helper()
	b := historyCluster{tenant: clustertest.Bootstrap().GetBootstrap().GetTenantId(), testCluster: startTestCluster(t, 3, func(c *Config) {
		c.Raft.SnapshotThreshold, c.Raft.SnapshotInterval, c.Raft.TrailingLogs = 64, 100*time.Millisecond, 64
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
