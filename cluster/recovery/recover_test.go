package recovery

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// An operator may have configured the node to keep its history for years, and `limpet recover` doesn't know that.
func TestRecoveryKeepsWholeHistory(t *testing.T) {
	s := &StoppedNode{Dir: t.TempDir()}
	ids := []string{"00000000-0000-7000-8000-000000000001", "00000000-0000-7000-8000-000000000002"}
	for _, id := range ids {
		short := history.Bounds{MaxAge: 1, MaxBytes: 1 << 30}
		past, err := history.Open(history.Config{Dir: filepath.Join(s.Dir, history.Folder), Bounds: short})
		if err != nil {
			t.Fatal(err)
		}
		past.Add([]*state.Archived{{Run: &state.Run{ID: state.RunID(id), Status: state.Completed, FinishedWall: time.Now().Add(time.Hour).UnixNano()}}})
		if err := past.Close(); err != nil {
			t.Fatal(err)
		}
	}
	past, err := s.openHistory()
	if err != nil {
		t.Fatal(err)
	}
	past.Expire(time.Now().AddDate(2, 0, 0))
	for _, id := range ids {
		if _, ok, err := past.Get(id); !ok || err != nil {
			t.Errorf("run %s is missing after two years: %v", id, err)
		}
	}
	if err := past.Close(); err != nil {
		t.Fatal(err)
	}
}

// The other nodes must keep nothing that could outrank or change the recovered state: no entry, and no lower term.
func TestRecoveryGivesAllNodesTheSnapshotAndTheLaterEntries(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		a, b, c := newDirectory(t, "a"), newDirectory(t, "b"), newDirectory(t, "c")
		a.appendServers("a", "b", "c", "lost")
		a.appendCommands(clustertest.RegisterWorker(1))
		a.saveSnapshot()
		a.deleteLog()
		a.setTerm(3)
		a.appendCommands(clustertest.RegisterWorker(2))
		a.setTerm(5)
		for i := range 4 { // b was a leader without a majority, and has the longest log
			b.appendCommands(clustertest.RegisterWorker(10 + i))
		}
		must(t, b.store.Stable.Set([]byte(member.LeftBehindKey), []byte("an earlier recovery")))
		c.saveSnapshot()
		c.deleteLog()
		c.setTerm(8)
		c.abstain()
		nodes := []*StoppedNode{a.stop(), b.stop(), c.stop()}
		must(t, nodes[0].Recover(t.Context(), "recovered", nodes[1:]...))

		want := newestSnapshot(t, nodes[0])
		if want.Counts().Workers != 2 || want.ClusterID() != "recovered" || want.Era() == 1 || want.Level() != 5 {
			t.Errorf("got %d workers in cluster %q, era %d and level %d; want 2 workers in the recovered cluster, a new era and level 5",
				want.Counts().Workers, want.ClusterID(), want.Era(), want.Level())
		}
		if audit := want.Audits(tenant, 1); len(audit) != 1 || audit[0].Action != "recover" || audit[0].Why.Code != cause.ClusterRecovered || !slices.Equal(audit[0].Why.Args, []string{"3"}) {
			t.Errorf("got the audit records %+v, want a recovery from 3 nodes", audit)
		}
		for i, wantTerm := range []uint64{5, 5, 8} {
			s := nodes[i]
			reopen(t, s)
			if s.ClusterID != "recovered" || s.Term != 3 || s.Index != 5 || s.WasAbstaining || !slices.Equal(s.Servers, serversNamed("a", "b", "c")) {
				t.Errorf("got %+v, want a voter of the recovered cluster of a, b and c, with entry 5 of term 3", s)
			}
			if newestSnapshot(t, s).Hash() != want.Hash() {
				t.Errorf("node %s has another state than node a", s.Name)
			}
			term, err := s.store.Term()
			last, err2 := s.store.Logs.LastIndex()
			must(t, err, err2)
			leftBehind, _ := s.store.Stable.Get([]byte(member.LeftBehindKey)) // a missing key is an error
			if term != wantTerm || last != 0 || len(leftBehind) > 0 {
				t.Errorf("node %s: got term %d and entries up to %d, left behind by %q; want term %d and neither of the others", s.Name, term, last, leftBehind, wantTerm)
			}
		}
	})
}

// Nodes and backups of both earlier clusters are recognized by their ids.
func TestSecondRecoveryRemembersBothFormerIDs(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s := newDirectory(t, "a").stop()
		must(t, s.Recover(t.Context(), "second cluster"))
		era := newestSnapshot(t, s).Era()
		time.Sleep(time.Millisecond) // snapshots of the same entry are named after their time
		reopen(t, s)
		must(t, s.Recover(t.Context(), "third cluster"))
		if got := newestSnapshot(t, s); got.ClusterID() != "third cluster" || !slices.Equal(got.FormerIDs(), []string{firstID, "second cluster"}) || got.Era() == era {
			t.Errorf("got cluster %q after %q, and era %d after %d; want the third cluster after the two others, and a new era", got.ClusterID(), got.FormerIDs(), got.Era(), era)
		}
	})
}

// The recovery deletes the log, so the history is the only place for the runs that its entries remove from the state.
func TestRecoveryMovesOldRunsToTheHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		d := newDirectory(t, "a")
		d.appendCommands(putWorkflow(t),
			&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: someID, Workflow: "w"}}}}},
			&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: tenant, Ids: []string{someID}}}})
		d.appendCommandsAfter(d.machine.View().Settings().RetentionAge)
		s := d.stop()
		must(t, s.Recover(t.Context(), "recovered"))
		past, err := s.openHistory()
		must(t, err)
		if runs := newestSnapshot(t, s).Counts().Runs; runs != 0 || !past.Has(someID) {
			t.Errorf("got %d runs in the state, want 0; the run is in the history: %t", runs, past.Has(someID))
		}
		must(t, past.Close())
	})
}

func TestRecoveryChangesNothingUntilAllNodesHaveTheValues(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		d := newEmptyDirectory(t, "a")
		d.appendServers("a", "b", "c")
		d.appendCommands(bootstrap(firstID, state.NewestLevel), clustertest.ImportKey("1", "text"))
		must(t, d.store.Stable.Set([]byte(member.ClusterIDKey), []byte(firstID)))
		d.setTerm(d.term)
		a, b := d.stop(), newDirectory(t, "b").stop()
		obstacle := filepath.Join(b.Dir, logstore.ValuesFolder)
		must(t, os.WriteFile(obstacle, nil, 0o600))
		if err := a.Recover(t.Context(), "recovered", b); err == nil || !strings.Contains(err.Error(), "nothing was changed") {
			t.Errorf("got the error %v", err)
		}
		must(t, os.Remove(obstacle))
		for _, s := range []*StoppedNode{a, b} {
			if reopen(t, s); s.ClusterID != firstID || len(s.Servers) != 3 {
				t.Errorf("got %+v, want an unchanged node", s)
			}
		}

		var progress string
		a.Progress = func(node string, bytes, total int64) { progress = fmt.Sprintf("%s: %d of %d", node, bytes, total) }
		must(t, a.Recover(t.Context(), "recovered", b))
		if reopen(t, b); newestSnapshot(t, b).ValuesID().Bytes != 6 || progress != "b: 6 of 6" { // a start checks the checkpoint
			t.Errorf("got the values %+v and the progress %q", newestSnapshot(t, b).ValuesID(), progress)
		}
	})
}

func TestRecoveryWithARemovedNodeChangesNothing(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		d := newDirectory(t, "a")
		d.appendServers("a", "c")
		a, removed := d.stop(), newDirectory(t, "b").stop()
		if err := a.Recover(t.Context(), "recovered", removed); !errors.Is(err, member.ErrRefused) {
			t.Errorf("got %v, want ErrRefused", err)
		}
		if reopen(t, a); a.ClusterID != firstID || !slices.Equal(a.Servers, d.servers) {
			t.Errorf("got %+v, want an unchanged node", a)
		}
	})
}

// If the newest snapshot is unusable, Raft falls back to an older one, even if the log lacks the entries between them.
func TestRecoveryDoesNotFallBackToAnOlderState(t *testing.T) {
	for name, saveUnusable := range map[string]func(*testDirectory){
		"wrong checksum": saveDamagedSnapshot,
		"invalid content": func(d *testDirectory) {
			d.saveSnapshotWith(func(w io.Writer) error {
				_, err := io.WriteString(w, "no state")
				return err
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				d := newDirectory(t, "a")
				d.saveSnapshot()
				d.appendCommands(clustertest.RegisterWorker(1))
				saveUnusable(d)
				d.deleteLog()
				s := d.stop()
				if err := s.Recover(t.Context(), "recovered"); err == nil {
					t.Error("the cluster was recovered without its newest entry")
				}
				if reopen(t, s); s.ClusterID != firstID {
					t.Errorf("got cluster %q, want an unchanged node", s.ClusterID)
				}
			})
		})
	}
}

func saveDamagedSnapshot(d *testDirectory) {
	d.t.Helper()
	must(d.t, os.WriteFile(filepath.Join(d.path, "snapshots", d.saveSnapshot(), "state.bin"), []byte("damaged"), 0o600))
}

func TestCheckFindsADamagedSnapshotBeforeTheRecovery(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		d := newDirectory(t, "a")
		d.appendCommands(clustertest.RegisterWorker(1))
		saveDamagedSnapshot(d)
		d.deleteLog()
		if err := d.stop().CheckRecovery(t.Context()); !errors.Is(err, ErrDamagedSnapshot) {
			t.Errorf("got %v, want %v", err, ErrDamagedSnapshot)
		}
	})
}

func TestRecoveryReplacesADamagedSnapshotWithTheLog(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		d := newDirectory(t, "a")
		d.saveSnapshot()
		d.appendCommands(clustertest.RegisterWorker(1))
		saveDamagedSnapshot(d)
		s := d.stop()
		must(t, s.Recover(t.Context(), "recovered"))
		if got := newestSnapshot(t, s).Counts().Workers; got != 1 {
			t.Errorf("got %d workers, want 1", got)
		}
	})
}

// A former leader has received a snapshot, and has stopped before the next entries replaced its uncommitted ones.
func TestRecoveryIgnoresEntriesThatTheSnapshotContradicts(t *testing.T) {
	for _, isGapRemoved := range []bool{false, true} {
		testkit.Within(t, time.Second, func(t *testing.T) {
			d := newDirectory(t, "a")
			withoutWorkers := d.machine.View()
			for i := range 4 {
				d.appendCommands(clustertest.RegisterWorker(i))
			}
			d.setTerm(3)
			d.index = 4
			if d.saveSnapshotWith(withoutWorkers.WriteSnapshot); isGapRemoved {
				must(t, logstore.RemoveGap(d.store.Logs, d.index, d.term))
			}
			s := d.stop()
			must(t, s.Recover(t.Context(), "recovered"))
			if got := newestSnapshot(t, s); s.Term != 3 || s.Index != 4 || got.Counts().Workers != 0 || got.ClusterID() != "recovered" {
				t.Errorf("got %d workers in cluster %q from entry %d of term %d; want none in the recovered cluster from entry 4 of term 3",
					got.Counts().Workers, got.ClusterID(), s.Index, s.Term)
			}
		})
	}
}
