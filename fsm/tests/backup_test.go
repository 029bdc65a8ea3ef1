package fsm_test

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// recoverBackup replaces the state of a running cluster with the backup saved, as the command for a recovery does.
func recoverBackup(tb testing.TB, saved, running state.View) *fsm.Machine {
	tb.Helper()
	var buf bytes.Buffer
	if err := saved.WriteSnapshot(&buf); err != nil {
		tb.Fatal(err)
	}
	s, err := state.ReadSnapshotAfter(&buf, state.Stamp{Instant: running.Now() + 1, Wall: running.Wall()}, running.Seq()+1)
	if err != nil {
		tb.Fatal(err)
	}
	m := fsm.Fork(s.View)
	m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: running.ClusterID(), Era: 7, Level: running.Level(), Actor: "ops", Action: "snapshot restore", Why: cause.Quote("restored")})
	m.KeepRevoked(running)
	m.KeepKeys(running)
	return m
}

// TestBackupIsIndependentOfClusterTime saves each feature, lets the cluster continue for an hour, and restores the
// backup. A second cluster, whose cluster time is 1,000 hours later, restores the same backup. Both clusters must then
// behave alike.
func TestBackupIsIndependentOfClusterTime(t *testing.T) {
	for _, f := range stateFeatures() {
		t.Run(f.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.now = state.Instant(time.Second)
			f.setup(p)
			saved := p.m.View()
			p.advancePastTenDeadlines(time.Hour)
			if f.exercise != nil {
				f.exercise(p)
			}
			const ahead = 1000 * time.Hour
			running := p.m
			p.m = recoverBackup(t, saved, running.View())
			for x := range p.m.Peek().TaskRuns() {
				if x.Status.Held() {
					t.Errorf("after the restore task run %s is still %s, want it taken back from its worker", x.ID, x.Status)
				}
			}
			live, later := fsm.Fork(p.m.View()), recoverBackup(t, saved, restoreWithLaterClock(t, running, ahead).View())
			p.now, p.entries = p.m.Stamp().Instant, nil
			for i, pause := range pausesAfterRestore {
				p.advancePastTenDeadlines(pause)
				if i == 0 {
					for w := range p.m.View().Workers() { // the workers connect again
						if name := p.nameOf(string(w.ID)); w.Lease.State == state.LeaseSuspect && p.names[name] != "" {
							p.attach(name, "n1")
						}
					}
				}
				if f.exercise != nil && i%3 == 0 {
					f.exercise(p)
				}
			}
			applyAndCompareRestored(t, live, []*restoredMachine{{name: "restored once more", m: restoreFromSnapshot(t, live)}, {name: "restored later", m: later, aheadOfLive: ahead}}, p.entries, 8)
		})
	}
}

// TestBackupKeepsRevocationsAndRetiredKeys compares a cluster that restored a backup with the same cluster
// without the restore. Tokens that are revoked in the second must always be revoked in the first, and both must have
// the same signing keys.
func TestBackupKeepsRevocationsAndRetiredKeys(t *testing.T) {
	b := newTestCluster(t)
	b.now = state.Instant(time.Second)
	ids := make([]string, 8)
	for i := range ids {
		ids[i] = b.nextID()
	}
	b.applyAll(signingKeyCommand("k2"), signingKeyCommand("k3"), keepToken(ids[0], "a", 50*time.Hour), revokeToken(testTenant, ids[0], 50*time.Hour), revokeToken(testTenant, ids[1], 0), revokeToken(testTenant, ids[2], time.Hour))
	saved := b.m.View()
	b.advance(3 * time.Hour)
	b.applyAll(
		revokeToken(testTenant, ids[3], 2*time.Hour), revokeToken(testTenant, ids[4], 90*time.Hour), revokeToken(testTenant, ids[5], 0), keepToken(ids[6], "g", 10*time.Hour),
		retireOtherKeysCommand("k3"), signingKeyCommand("k4"),
	)
	restored := &testCluster{t: t, m: recoverBackup(t, saved, b.m.View()), now: b.now + 1, names: map[string]string{}}
	for step, pause := range []time.Duration{0, time.Minute, 25 * time.Hour, 2 * time.Hour, 30 * time.Hour, 90 * time.Hour, 300 * time.Hour} {
		b.advance(pause)
		restored.advance(pause)
		if step == 2 { // revoke another token, and retire another signing key
			for _, x := range []*testCluster{b, restored} {
				x.applyAll(revokeToken(testTenant, ids[6], 8*time.Hour), retireOtherKeysCommand("k4"))
			}
		}
		want, got := b.m.View(), restored.m.View()
		for i, id := range ids {
			if want.IsRevoked(testTenant, id) && !got.IsRevoked(testTenant, id) {
				t.Errorf("step %d: token %d is valid again after the restore, want it revoked", step, i)
			}
		}
		if got.IsRevoked(testTenant, ids[7]) {
			t.Errorf("step %d: the restore has revoked a token that was valid", step)
		}
		if a, b := keyIDs(want), keyIDs(got); !slices.Equal(a, b) {
			t.Errorf("step %d: the keys are %q, and %q after the restore; want the same keys", step, a, b)
		}
		if _, kept := want.Token(testTenant, ids[6]); kept {
			if _, ok := got.Token(testTenant, ids[6]); !ok {
				t.Errorf("step %d: the record of a token that was made after the backup is missing", step)
			}
		}
	}
	if n := restored.m.View().CountRevocations(); n != 2 {
		t.Errorf("at the end %d revocations are stored, want the 2 that never expire", n)
	}
	if n := restored.m.View().CountTokens(); n != 0 {
		t.Errorf("at the end %d token records are stored, want 0", n)
	}
}

func keyIDs(v state.View) (out []string) {
	for _, k := range v.Keys() {
		out = append(out, k.ID)
	}
	return out
}
