package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/recovery"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// createBackup creates a backup of the cluster through node n, and returns the bytes of the file.
func (b *testCluster) createBackup(n *Node) []byte {
	b.t.Helper()
	return b.writeBackup(func(w io.Writer) (clusterapi.Snapshot, error) { return n.SaveSnapshot(b.t.Context(), w) })
}

// writeBackup creates a backup file whose content save writes, and returns the bytes of the file.
func (b *testCluster) writeBackup(save func(io.Writer) (clusterapi.Snapshot, error)) []byte {
	b.t.Helper()
	path := filepath.Join(b.t.TempDir(), "backup")
	_, err := backup.Create(path, save)
	if err != nil {
		b.t.Fatal(err)
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		b.t.Fatal(err)
	}
	return raw
}

// restore uploads a backup to the leader and restores it.
func (b *testCluster) restore(raw []byte, r clusterapi.Restore) error {
	b.t.Helper()
	leader := b.leader()
	info, err := leader.ReceiveSnapshot(bytes.NewReader(raw))
	if err != nil {
		b.t.Fatal(err)
	}
	r.Sum = info.Sum
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	defer cancel()
	return leader.RestoreSnapshot(ctx, r)
}

// awaitVoters waits until the given number of nodes are voters.
func (b *testCluster) awaitVoters(want int) {
	b.t.Helper()
	b.await(maxWait, func() error {
		votes := 0
		for _, s := range b.leader().nodes.Servers() {
			if s.Suffrage == raft.Voter {
				votes++
			}
		}
		if votes != want {
			return fmt.Errorf("got %d voters, want %d", votes, want)
		}
		return nil
	})
}

func TestRestoreReplacesStateOfAllNodes(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) { c.Lease.TTL = time.Hour })
		for i := range 3 {
			mustPropose(t, b.leader(), clustertest.RegisterWorker(i))
		}
		mustPropose(t, b.follower(), clustertest.RegisterWorker(3))
		once := func(label string) *limpetv1.Command {
			return &limpetv1.Command{RequestId: []byte("once"), Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{
				TenantId: "707d0855-80ab-4e1f-a156-f1c4546cbf52", WorkerId: string(clustertest.WorkerID(3)), Labels: []*limpetv1.Label{{Key: "gpu", Text: label}},
			}}}
		}
		mustPropose(t, b.follower(), once("old"))
		mustPropose(t, b.follower(), &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
			WorkerId: string(clustertest.WorkerID(3)), Node: b.names[0], Session: "s",
		}}})
		saved, stolen := b.createBackup(b.follower()), "00000000-0000-7000-8000-000000000001"
		mustPropose(t, b.follower(), &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{
			TenantId: "707d0855-80ab-4e1f-a156-f1c4546cbf52", TokenId: stolen, Actor: "ops",
		}}})
		for i := range 20 {
			mustPropose(t, b.leader(), clustertest.RegisterWorker(10+i))
		}
		b.awaitEqualStates(3)
		seq := b.leader().View().Seq()
		if err := b.restore(saved, clusterapi.Restore{}); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "24 workers") {
			t.Fatalf("without the option to replace data: got %v, want ErrRefused", err)
		}
		if err := b.restore(saved, clusterapi.Restore{Replace: true, Actor: "ops"}); err != nil {
			t.Fatal(err)
		}
		b.awaitEqualStates(3)
		b.awaitVoters(3)
		view := b.follower().View()
		w, ok := view.Worker(clustertest.WorkerID(3))
		if countWorkers(b.follower()) != 4 || !ok || w.Lease.State != state.LeaseSuspect || view.Seq() <= seq || view.ClusterID() != "cluster-under-test" {
			t.Errorf("got %d workers, one of them %+v; seq %d after %d, cluster %q, want 4 workers, this one with a suspect lease, a higher seq and the same cluster", countWorkers(b.follower()), w, view.Seq(), seq, view.ClusterID())
		}
		if !view.IsRevoked("707d0855-80ab-4e1f-a156-f1c4546cbf52", stolen) {
			t.Error("a token that was revoked after the backup is valid again")
		}
		// A request from before the backup must not take effect again after the restore.
		mustPropose(t, b.follower(), once("new"))
		if w, _ := b.follower().View().Worker(clustertest.WorkerID(3)); len(w.Labels) != 1 || w.Labels[0].Value() != "old" {
			t.Errorf("a repeated request took effect again: got labels %v", w.Labels)
		}
		mustPropose(t, b.leader(), clustertest.RegisterWorker(5))
		for _, name := range b.names {
			b.kill(name)
		}
		b.start(b.names...)
		b.awaitReady()
		b.awaitEqualStates(3)
		if got := countWorkers(b.leader()); got != 5 {
			t.Errorf("after a restart: got %d workers, want 5", got)
		}
	})
}

func TestRestoreBackupOfAnotherCluster(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		lost := startTestCluster(t, 1, nil)
		for i := range 3 {
			mustPropose(t, lost.leader(), clustertest.RegisterWorker(i))
		}
		saved := lost.createBackup(lost.leader())
		other := func(c *Config) {
			c.BootstrapCommand = func() *limpetv1.Command {
				first := clustertest.Bootstrap()
				first.GetBootstrap().ClusterId = "the next cluster"
				return first
			}
		}
		b := startTestCluster(t, 3, other)
		if err := b.restore(saved, clusterapi.Restore{}); err != nil {
			t.Fatal(err)
		}
		b.awaitEqualStates(3)
		if view := b.follower().View(); countWorkers(b.follower()) != 3 || view.ClusterID() != "the next cluster" {
			t.Errorf("got %d workers in cluster %q, want 3 workers in the next cluster", countWorkers(b.follower()), view.ClusterID())
		}
		if err := b.restore(saved, clusterapi.Restore{Replace: true}); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "cluster-under-test") {
			t.Errorf("restore from another cluster: got %v, want ErrRefused", err)
		}
		if err := b.restore(saved, clusterapi.Restore{Replace: true, Foreign: true}); err != nil {
			t.Error(err)
		}
	})
}

// A majority is sufficient for a restore. A node that was down gets the new state later.
func TestStoppedNodeGetsRestoredState(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		mustPropose(t, b.leader(), clustertest.RegisterWorker(1))
		saved := b.createBackup(b.leader())
		away := string(b.follower().Name())
		for i := range 5 {
			mustPropose(t, b.leader(), clustertest.RegisterWorker(2+i))
		}
		b.kill(away)
		if err := b.restore(saved, clusterapi.Restore{Replace: true}); err != nil {
			t.Fatal(err)
		}
		mustPropose(t, b.leader(), clustertest.RegisterWorker(9))
		b.start(away)
		b.awaitReady()
		b.awaitEqualStates(3)
		b.awaitVoters(3)
		if got := countWorkers(b.nodes[away]); got != 2 {
			t.Errorf("got %d workers on the restarted node, want 2", got)
		}
	})
}

// New data can arrive after the first check of a restore. The check is repeated just before the state is replaced, and
// must then refuse the restore.
func TestRestoreRefusesToDeleteNewData(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 1, nil)
		n := b.leader()
		if _, err := n.ReceiveSnapshot(bytes.NewReader(b.createBackup(n))); err != nil {
			t.Fatal(err)
		}
		saved := n.receivedBackup.Load().File
		if _, err := recovery.NewRestoredState(saved, n.View(), clusterapi.Restore{}); err != nil {
			t.Fatalf("empty cluster: %v", err)
		}
		mustPropose(t, n, &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{
			TenantId: "707d0855-80ab-4e1f-a156-f1c4546cbf52", TokenId: "22222222-2222-4222-8222-222222222222", Role: "sdk", Ttl: int64(time.Hour), Actor: "ops",
		}}})
		if _, err := recovery.NewRestoredState(saved, n.View(), clusterapi.Restore{}); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "1 tokens") {
			t.Errorf("cluster with a token: got %v, want ErrRefused", err)
		}
		mustPropose(t, n, clustertest.RegisterWorker(1))
		if _, err := recovery.NewRestoredState(saved, n.View(), clusterapi.Restore{}); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "1 workers") {
			t.Errorf("cluster with a worker: got %v, want ErrRefused", err)
		}
	})
}

// During a restore, the leader is the only voter. No command may be confirmed before the other nodes have their votes
// back, even if the caller cancels the restore.
func TestRestoreConfirmsNoCommandWithoutMajority(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		var b *testCluster
		votes := make(chan int, 3)
		b = newTestCluster(t, 3, func(c *Config) {
			name := c.Name
			c.OnApplied = func(_, _ uint64, _ *fsm.Entry, s state.View) {
				if _, ok := s.Worker(clustertest.WorkerID(9)); ok && len(votes) == 0 {
					votes <- member.CountVoters(b.nodes[name].nodes.Servers())
				}
			}
		})
		b.start(b.names...)
		b.awaitReady()
		mustPropose(t, b.leader(), clustertest.RegisterWorker(1))
		leader := b.leader()
		info, err := leader.ReceiveSnapshot(bytes.NewReader(b.createBackup(leader)))
		if err != nil {
			t.Fatal(err)
		}
		broken, breakOff := context.WithCancel(t.Context())
		restored := make(chan error, 1)
		go func() { restored <- leader.RestoreSnapshot(broken, clusterapi.Restore{Sum: info.Sum, Replace: true}) }()
		for leader.Leading() && len(restored) == 0 {
			time.Sleep(delay)
		}
		if len(restored) > 0 {
			t.Fatalf("the restore ended before the test could cancel it: %v", <-restored)
		}
		breakOff()
		mustPropose(t, leader, clustertest.RegisterWorker(9))
		if err := <-restored; err != nil {
			t.Errorf("restore: %v", err)
		}
		if got := <-votes; got != 3 {
			t.Errorf("got %d voters when a command was confirmed, want 3", got)
		}
	})
}

// hookWriter calls a function before the first write.
type hookWriter struct {
	io.Writer

	beforeWrite func()
}

func (w *hookWriter) Write(b []byte) (int, error) {
	if hook := w.beforeWrite; hook != nil {
		w.beforeWrite = nil
		hook()
	}
	return w.Writer.Write(b)
}

// A slow receiver of a backup must not stop the node, and the backup must contain the state from its start.
func TestBackupIsUnaffectedByCommandsAndCompaction(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) {
			c.Raft.SnapshotThreshold, c.Raft.SnapshotInterval, c.Raft.TrailingLogs = 16, 20*time.Millisecond, minTrailingLogs
		})
		n := b.follower()
		mustApply(t, b.leader(), clustertest.RegisterWorker(0)) // n may not have applied this command yet
		last := b.leader().group.Raft().LastIndex()
		saved := b.writeBackup(func(w io.Writer) (clusterapi.Snapshot, error) {
			return n.SaveSnapshot(t.Context(), &hookWriter{w, func() {
				for i := range 2 * minTrailingLogs {
					testkit.TakesBetween(t, 0, callTime, func() { mustApply(t, n, clustertest.RegisterWorker(1+i)) })
				}
				b.await(maxWait, func() error {
					if first, err := n.storage.Logs.FirstIndex(); err != nil || first <= last {
						return fmt.Errorf("the log still starts at entry %d: %w", first, err)
					}
					return nil
				})
			}})
		})
		if err := b.restore(saved, clusterapi.Restore{Replace: true}); err != nil {
			t.Fatal(err)
		}
		b.awaitEqualStates(3)
		if got := countWorkers(n); got != 1 {
			t.Errorf("got %d workers after the restore, want 1", got)
		}
	})
}

func TestOnlyTheLatestUploadIsRestoredAndOnlyOnce(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader, follower := b.leader(), b.follower()
		var backups [2][]byte
		for i := range backups {
			mustApply(t, leader, clustertest.RegisterWorker(i))
			backups[i] = b.createBackup(leader)
		}
		mustApply(t, leader, clustertest.RegisterWorker(2))
		upload := func(n *Node, raw []byte) clusterapi.Restore {
			info, err := n.ReceiveSnapshot(bytes.NewReader(raw))
			if err != nil {
				t.Fatal(err)
			}
			return clusterapi.Restore{Sum: info.Sum, Replace: true}
		}
		expect := func(step string, n *Node, r clusterapi.Restore, want error, workers int) {
			t.Helper()
			if err := n.RestoreSnapshot(t.Context(), r); !errors.Is(err, want) || countWorkers(leader) != workers {
				t.Fatalf("%s: got %v and %d workers, want %v and %d", step, err, countWorkers(leader), want, workers)
			}
		}
		expect("at a follower", follower, upload(follower, backups[0]), clusterapi.ErrNotLeader, 3)
		first, second := upload(leader, backups[0]), upload(leader, backups[1])
		expect("the earlier upload", leader, first, ErrRefused, 3)
		expect("the later upload after a failed restore", leader, second, ErrRefused, 3)
		upload(leader, backups[0])
		expect("the later upload", leader, upload(leader, backups[1]), nil, 2)
		b.awaitNewLeader()
		expect("the same upload again", leader, second, ErrRefused, 2)
		expect("an older backup", leader, upload(leader, backups[0]), nil, 1)
	})
}

// The recovered cluster has a new id, but the backup is still its own.
func TestBackupFromBeforeARecoveryCanBeRestored(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		c := startOperatedCluster(t)
		saved, workers, texts := c.createBackup(c.follower()), c.workers, maps.Clone(c.texts)
		for range 2 {
			c.recoverFromOneNode()
			c.checkHealth()
		}
		mustApply(t, c.leader(), &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: &limpetv1.PutKey{Id: "key-2", Private: []byte("private"), Public: []byte("public")}}})
		if err := c.restore(saved, clusterapi.Restore{Replace: true, Foreign: true}); err != nil {
			t.Fatal(err)
		}
		c.workers, c.texts = workers, texts
		c.checkHealth()
		if _, ok := c.follower().View().Key("key-2"); !ok {
			t.Error("the restore has removed a newer signing key")
		}
	})
}

// erasedUntil returns the time before which a node reports all deleted state as erased.
func erasedUntil(n *Node) time.Time { return time.UnixMilli(n.Storage().GetErasedUntilMs()) }

// The client is killed after its upload, so the restore never begins.
func TestAbandonedUploadIsDeletedBeforeErasureIsReported(t *testing.T) {
	testkit.Within(t, 5*time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 1, nil)
		n := b.leader()
		mustApply(t, n, eraseWithin(time.Minute))
		b.storeTexts(1, 3, 100)
		info, err := n.ReceiveSnapshot(bytes.NewReader(b.createBackup(n)))
		if err != nil {
			t.Fatal(err)
		}
		upload, deletedAt := n.receivedBackup.Load(), time.Now()
		mustApply(t, n, clustertest.DeleteKey("0"))
		time.Sleep(keepUploadFor - time.Second)
		if until := erasedUntil(n); until.After(deletedAt) {
			t.Errorf("the node has the upload, but reports an erasure until %v after the deletion", until.Sub(deletedAt))
		}
		time.Sleep(2 * time.Second)
		if _, err := upload.Reader().Read(make([]byte, 1)); !errors.Is(err, os.ErrClosed) {
			t.Errorf("reading the upload: got %v, want a closed file", err)
		}
		if err := n.RestoreSnapshot(t.Context(), clusterapi.Restore{Sum: info.Sum, Replace: true}); !errors.Is(err, ErrRefused) {
			t.Errorf("late restore: got %v, want ErrRefused", err)
		}
		time.Sleep(time.Minute)
		if !erasedUntil(n).After(deletedAt) {
			t.Error("the erasure hasn't continued")
		}
	})
}

// startSlowRestore starts to restore a backup whose text no node has in its files. It returns the text, and a function that
// cancels the restore and returns its error. slow needs the time delay to store the backup's values.
func (b *testCluster) startSlowRestore(disks *faultyDisks, slow *Node, delay time.Duration) (text string, cancel func() error) {
	b.t.Helper()
	other := startTestCluster(b.t, 1, nil)
	text = other.storeTexts(1, 3, 5000)["0"]
	leader := b.leader()
	info, err := leader.ReceiveSnapshot(bytes.NewReader(other.createBackup(other.leader())))
	if err != nil {
		b.t.Fatal(err)
	}
	disks.set(slow.Name(), func(op errorfs.Op) error {
		if isReceivedTable(op) {
			time.Sleep(delay)
		}
		return nil
	})
	ctx, stop := context.WithCancel(b.t.Context())
	restored := make(chan error, 1)
	go func() { restored <- leader.RestoreSnapshot(ctx, clusterapi.Restore{Sum: info.Sum, Replace: true}) }()
	return text, func() error {
		stop()
		return <-restored
	}
}

func TestKilledRestoreLeavesNothing(t *testing.T) {
	for name, slowNode := range map[string]func(*testCluster) *Node{"while the leader stores": (*testCluster).leader, "while a follower stores": (*testCluster).follower} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				disks := &faultyDisks{}
				b := startTestCluster(t, 3, disks.configure)
				texts := b.storeTexts(2, 3, 100)
				text, kill := b.startSlowRestore(disks, slowNode(b), 5*time.Second)
				time.Sleep(2 * time.Second)
				if err := b.restore(b.createBackup(b.leader()), clusterapi.Restore{Replace: true}); !errors.Is(err, ErrRefused) {
					t.Errorf("second restore at the same time: got %v, want ErrRefused", err)
				}
				if err := kill(); !errors.Is(err, ErrRefused) {
					t.Errorf("got %v, want ErrRefused", err)
				}
				time.Sleep(5 * time.Second)
				b.settle()
				for _, dir := range b.dirs {
					for path := range filesWithText(t, dir, text) {
						t.Errorf("%s has values of the backup", path)
					}
				}
				b.checkTextsOfAll(texts)
			})
		})
	}
}

func TestErasureWaitsForTheValuesOfAnUnfinishedRestore(t *testing.T) {
	testkit.Within(t, 5*time.Minute, func(t *testing.T) {
		disks := &faultyDisks{}
		b := startTestCluster(t, 3, disks.configure)
		mustApply(t, b.leader(), eraseWithin(time.Minute))
		slow := b.follower()
		_, kill := b.startSlowRestore(disks, slow, 90*time.Second)
		time.Sleep(time.Second)
		began := time.Now()
		time.Sleep(25 * time.Second) // less than the time after which the leader gives up on a silent node
		_ = kill()
		time.Sleep(time.Minute)
		if until := erasedUntil(slow); until.After(began) {
			t.Errorf("the node still stores the backup's values, but reports an erasure until %v after they began to arrive", until.Sub(began))
		}
		time.Sleep(90 * time.Second)
		if !erasedUntil(slow).After(began) {
			t.Error("the erasure hasn't continued")
		}
	})
}
