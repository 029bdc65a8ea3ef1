package erasure

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// setValues sets the size of the stored values in the node's state.
func (n *fakeNode) setValues(mebibytes int) {
	s := state.New()
	s.SetClusterID("c")
	s.SetLevel(state.NewestLevel)
	s.SetStoredKey(&state.StoredKey{ID: state.NewKeyID("tenant", "chat", "k"), Version: "v", Values: []state.StoredField{
		{Name: "f", Parts: []string{strings.Repeat("x", mebibytes<<20)}},
	}})
	n.locked(func() { n.view = s.View })
}

func (n *fakeNode) expectAfter(d time.Duration, compactions int, free int64, problem string) {
	n.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	got := n.eraser.Problem()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.compactions != compactions || n.free-n.oldFiles != free || !strings.Contains(got, problem) || (got == "") != (problem == "") {
		n.t.Fatalf("got %d compactions, %d GB free and the problem %q; want %d, %d GB and %q", n.compactions, n.free-n.oldFiles, got, compactions, free, problem)
	}
}

func TestDeletionsFreeALowDiskAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startFakeNode(t)
		n.setValues(40)
		n.expectAfter(time.Hour, 0, 100, "")
		n.locked(func() { n.slices, n.free = 10, 1 })
		n.expectAfter(time.Second, 1, 1, "USE; delete keys")
		n.expectAfter(time.Hour, 1, 1, "USE; delete keys") // nothing has changed

		n.locked(func() { n.free = -1 })
		n.expectAfter(time.Second, 1, -1, "USE; delete other files") // a snapshot could stop the node
		n.locked(func() { n.free = 1 })
		n.expectAfter(time.Second, 2, 1, "USE; delete keys")

		n.locked(func() { n.deleted = 5 })
		n.setValues(1)
		n.expectAfter(time.Second, 3, 6, "") // without the pause
		if len(n.erased) > 0 {
			t.Errorf("entries that other nodes may need were erased: %v", n.erased)
		}
	})
}

func TestSmallChangesRarelyRewriteADiskThatStaysLow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, s := startFakeNode(t), state.New()
		s.SetClusterID("c")
		s.SetLevel(state.NewestLevel)
		changeFor := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(5 * time.Second) {
				n.locked(func() {
					s = s.Clone()
					s.SetStoredKey(&state.StoredKey{ID: state.NewKeyID("tenant", "chat", "k"), Version: "v", Values: []state.StoredField{
						{Name: "f", Parts: []string{time.Now().Format(time.TimeOnly)}},
					}})
					n.view = s.View
				})
			}
		}
		n.locked(func() { n.free = 1 })
		changeFor(15 * time.Second)
		n.expectAfter(0, 2, 1, "USE") // calls during the first attempt may have left much to free
		changeFor(time.Hour)
		n.expectAfter(0, 10, 1, "USE")
	})
}

func TestFailedAttemptsToFreeSpaceAreRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startFakeNode(t)
		n.locked(func() { n.slices, n.free, n.deleted, n.noLeaderUntil = 10, 1, 5, time.Now().Add(5*time.Second) })
		n.expectAfter(minAttemptPause, 0, 1, "no leader")
		n.expectAfter(time.Second, 1, 6, "")
	})
}

func TestSpaceIsFreedWhileARoundWaitsForABackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startFakeNode(t)
		n.locked(func() { n.backupUntil = time.Now().Add(100 * time.Hour) })
		n.expectAfter(25*time.Hour, 1, 100, "")
		n.locked(func() { n.free, n.deleted = 1, 5 })
		n.expectAfter(time.Second, 2, 6, "")
	})
}
