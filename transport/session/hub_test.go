package session_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
)

// changedRuns returns the runs for which a watcher was notified since the last call. The result contains "behind" if
// the watcher has missed changes.
func changedRuns(w *session.Watcher) string {
	select {
	case <-w.C():
	default:
		return ""
	}
	var names []string
	for _, run := range w.Changed() {
		names = append(names, string(run))
	}
	slices.Sort(names)
	if w.MissedChanges() {
		names = append(names, "behind")
	}
	return strings.Join(names, " ")
}

func TestWatcherIsNotifiedOfItsRuns(t *testing.T) {
	effect := func(kind fsm.EffectKind, id string) []fsm.Effect { return []fsm.Effect{{Kind: kind, ID: id}} }
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		for _, c := range []struct {
			name          string
			effects       []fsm.Effect
			ends, changes string
		}{
			{"a change", effect(fsm.RunChanged, "x"), "", "x"},
			{"an end", effect(fsm.RunFinished, "x"), "x", "x"},
			{"a change of another", effect(fsm.RunChanged, "z"), "", ""},
			{"the end of another", effect(fsm.RunFinished, "z"), "", ""},
			{"a change of a worker", effect(fsm.WorkerChanged, "x"), "", ""},
			{"several", []fsm.Effect{{Kind: fsm.RunFinished, ID: "y"}, {Kind: fsm.RunChanged, ID: "x"}, {Kind: fsm.RunFinished, ID: "y"}}, "y", "x y"},
			{"a snapshot", effect(fsm.Reset, ""), "x y", "x y"},
		} {
			ends, changes := b.hub.Watch(), b.hub.WatchChanges()
			for _, w := range []*session.Watcher{ends, changes} {
				w.Add("x")
				w.Add("y")
			}
			b.hub.Wake(c.effects)
			if got := [2]string{changedRuns(ends), changedRuns(changes)}; got != [2]string{c.ends, c.changes} {
				t.Errorf("after %s, watchers of ends and of changes were notified of %q, want %q", c.name, got, []string{c.ends, c.changes})
			}
			if got := changedRuns(ends) + changedRuns(changes); got != "" {
				t.Errorf("after %s, the watchers were notified twice: %s", c.name, got)
			}
			ends.Remove("x")
			changes.Close()
			b.hub.Wake([]fsm.Effect{{Kind: fsm.RunFinished, ID: "x"}, {Kind: fsm.RunFinished, ID: "y"}})
			if got := [2]string{changedRuns(ends), changedRuns(changes)}; got != [2]string{"y", ""} {
				t.Errorf("after %s, a watcher of y and a closed watcher were notified of %q", c.name, got)
			}
			ends.Close()
		}
	})
}

func TestIsolatedNodeRefusesStreams(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		admits := func(when string, want bool) {
			t.Helper()
			gate, err := b.hub.EndSignal()
			if (err == nil) != want || want && gate.Reason(context.Canceled) != context.Canceled { //nolint:errorlint // Reason must return the same error, not a wrapped one
				t.Errorf("%s: the hub returned %v", when, err)
			}
			if s := b.listen(w); (s.endError() == nil) != want {
				t.Errorf("%s: a stream ended with %v", when, s.endError())
			}
		}
		admits("at first", true)
		gate, _ := b.hub.EndSignal()
		within, stop := gate.Context(t.Context())
		defer stop()
		b.hub.SetIsolated(false) // this must change nothing, because the node was not isolated
		if within.Err() != nil {
			t.Error("SetIsolated(false) ended the streams of a node that was not isolated")
		}
		b.hub.SetIsolated(true)
		synctest.Wait()
		if within.Err() == nil || !errors.Is(gate.Reason(within.Err()), session.ErrIsolated) || gate.Reason(nil) != nil {
			t.Errorf("the isolation did not cancel the context: %v", within.Err())
		}
		admits("isolated", false)
		b.hub.SetIsolated(false)
		admits("with a majority again", true)
		b.hub.Shutdown("gone fishing")
		b.hub.SetIsolated(true)
		b.hub.SetIsolated(false)
		admits("stopping", false)
		if _, err := b.hub.EndSignal(); !strings.Contains(err.Error(), "gone fishing") {
			t.Errorf("the hub returned %v, want the reason of the shutdown", err)
		}
	})
}

// A node that stops reports the end of its workers' streams to the cluster, if it can do so in time.
func TestCloseWaitsForReportedEnds(t *testing.T) {
	for _, leader := range []bool{true, false} {
		testkit.Within(t, 2*time.Second, func(t *testing.T) {
			b := newTestNode(t, session.Config{})
			w := b.registerWorker(&limpetv1.RegisterWorker{})
			b.listen(w)
			b.cluster.SetLeader(false)
			time.AfterFunc(time.Second, func() { b.cluster.SetLeader(leader) })
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			b.hub.Shutdown("gone fishing")
			synctest.Wait() // the node's server stops when its streams have ended, so this waits for both
			began := time.Now()
			err := b.hub.Close(ctx)
			if took := time.Since(began); leader && (err != nil || took != time.Second || b.lease(w).State != state.LeaseSuspect) {
				t.Errorf("Close took %v and returned %v; the lease is %s", took, err, b.lease(w).State)
			} else if !leader && (err == nil || took != 2*time.Second || b.lease(w).State != state.LeaseLive) {
				t.Errorf("without a leader, Close took %v and returned %v", took, err)
			}
		})
	}
}

// If a session is still sending a task when the hub is closed, the end of the session must be reported too.
func TestCloseWaitsForOpenSessions(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		b.openStream(session.Stream{Worker: w, Send: func(*compat.AssignedAction) error {
			time.Sleep(time.Second)
			return nil
		}})
		b.startRun("r", "w")
		began := time.Now()
		if err := b.hub.Close(t.Context()); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took != time.Second || b.lease(w).State != state.LeaseSuspect {
			t.Errorf("Close took %v, and the lease is %s; want 1s and %s", took, b.lease(w).State, state.LeaseSuspect)
		}
	})
}

// If the report that a stream has ended fails, the node repeats it after a pause.
func TestFailedEndReportIsRepeated(t *testing.T) {
	const pause = 200 * time.Millisecond
	testkit.Within(t, 2*pause, func(t *testing.T) {
		b := newTestNode(t, session.Config{Backend: &failingNode{maxFailures: 2, shouldFail: func(c fsm.Command) bool { return c.GetDetachSession() != nil }}})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		b.listen(w).end()
		time.Sleep(2*pause - time.Nanosecond)
		synctest.Wait()
		if got := b.lease(w).State; got != state.LeaseLive {
			t.Errorf("the report arrived too early: the lease is %s", got)
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		if got := b.lease(w).State; got != state.LeaseSuspect {
			t.Errorf("the report didn't arrive: the lease is %s", got)
		}
	})
}
