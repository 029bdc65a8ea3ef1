package sim

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/history"
)

// The first leader fires a schedule and then loses its quorum. The next leader, whose clock is behind, writes the
// command to the log. The observer must not report that the schedule fired early.
func TestTickOfPreviousLeaderIsNotEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		observer := newObserver(history.NewRecorder(), cluster.LeaseConfig{}, t.Fatalf)
		observer.setClock("behind", -time.Hour, 0)
		observer.recordWrite("right", &raft.Log{Index: 1, Term: 1})
		time.Sleep(10 * time.Second)
		early := func(ago time.Duration) time.Duration {
			tick := time.Now().Add(-ago)
			return observer.tickEarliness(tick.UnixNano(), "behind", observer.readWall("behind").UnixNano(), observer.rec.Since(time.Now()))
		}
		observer.recordWrite("behind", &raft.Log{Index: 2, Term: 2})
		time.Sleep(5 * time.Second) // the previous leader is isolated
		observer.recordWrite("behind", &raft.Log{Index: 3, Term: 3})
		if by := early(6 * time.Second); by > 0 {
			t.Errorf("got a tick %v early, want none: it was due before the first election", by)
		}
		time.Sleep(20 * time.Second)
		if by := early(time.Second); by < 59*time.Minute {
			t.Errorf("got a tick %v early by the leader's own clock, want 59m or more", by)
		}
	})
}
