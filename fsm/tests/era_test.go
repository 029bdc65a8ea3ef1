package fsm_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// resumeFrom replaces the player's cluster with a cluster that continues from a saved state. now and era are the
// cluster time and the era of the new cluster.
func (p *scenarioPlayer) resumeFrom(saved state.View, now time.Duration, era int64) {
	p.t.Helper()
	var buf bytes.Buffer
	if err := saved.WriteSnapshot(&buf); err != nil {
		p.t.Fatal(err)
	}
	s, err := state.ReadSnapshotAfter(&buf, state.Stamp{Instant: state.Instant(now), Wall: int64(now) + 1}, saved.Seq()+100)
	if err != nil {
		p.t.Fatal(err)
	}
	p.m = fsm.Fork(s.View)
	p.m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c2", Actor: "ops", Action: "snapshot restore", Why: cause.Quote("restored"), Era: era})
	p.now = p.m.Stamp().Instant
	if bad := p.m.View().Check(); len(bad) > 0 {
		p.t.Fatalf("the resumed state is inconsistent: %s", strings.Join(bad, "; "))
	}
}

const savedStateScript = `
workflow w HARD a:retries=0;timeout=60s b<a
worker one 1 w
worker two 1 w
`

func TestContinueFromBackup(t *testing.T) {
	for _, c := range []struct {
		name          string
		before, after string
		now           time.Duration // the cluster time of the cluster that continues from the backup
	}{
		{"a disconnected worker gets the full time to return", "trigger r w\nstart r.a\ndetach one\nsleep 25s", "? lease one => suspect since 1h0m0s...", time.Hour},
		{
			"a HARD run restarts its task on its worker", "trigger r w\nstart r.a", `
			? r.a => QUEUED attempt=1
			? pin r => HARD one (first assignment) moves=0 overflows=0
			? lease one => suspect since ... NODE_GONE (restored)
			? audit => ops snapshot restore  -> restored
			attach one
			? r.a => ASSIGNED attempt=1 on one ...
			complete r.a 0
			? fenced => 1
			start r.a
			complete r.a
			start r.b
			complete r.b
			? r => COMPLETED`, 0,
		},
		{
			"a HARD run waits for its worker, although another is live", "trigger r w\nstart r.a", `
			attach two
			? r.a => QUEUED attempt=1
			lose one
			? r.a => QUEUED attempt=1
			attach one
			? r.a => ASSIGNED attempt=1 on one ...`, 0,
		},
		{
			"the time of the cluster does not shorten timeouts", "trigger r w\nstart r.a\nsleep 50s", `
			attach one
			start r.a
			sleep 59s
			? r.a => RUNNING attempt=1 on one ...
			sleep 2s
			? r.a => FAILED attempt=1`, 100 * time.Hour,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(savedStateScript + c.before)
			saved := p.m.View()
			p.playText("complete r.a\nlose two") // this happens after the backup, so the restored state doesn't contain it
			p.resumeFrom(saved, c.now, 7)
			p.playText(c.after)
		})
	}
}

// acceptsCompletion reports the end of an attempt of r.a that was assigned in the given era. It returns whether the
// report is accepted.
func (p *scenarioPlayer) acceptsCompletion(attempt int32, era int64) bool {
	res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
		TenantId: testTenant, TaskRunId: string(p.task("r.a").ID), Attempt: attempt, Era: era,
	}}})
	if res.Refusal != nil && res.Refusal.Code != fsm.CodeStale {
		p.t.Fatal(res.Refusal)
	}
	return res.Refusal == nil
}

// After a restore, a worker may still report on a task that it got after the backup was made. By then, another worker
// may run the task with the same attempt number. The machine tells the two reports apart by their era.
func TestEraFencesAttemptsAfterBackup(t *testing.T) {
	const worker = "worker one 1 w\n"
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w SOFT a:retries=3 b<a\ntrigger r w")
	saved := p.m.View()
	p.playText(worker + "? r.a => ASSIGNED attempt=0 on one ...")
	before := int64(1)
	for _, era := range []int64{7, 8} { // the second restore also refuses reports from the first
		p.resumeFrom(saved, 0, era)
		p.playText(worker + "? r.a => ASSIGNED attempt=0 on one ...")
		if p.acceptsCompletion(0, before) {
			t.Errorf("in era %d a report of era %d is accepted", era, before)
		}
		p.playText("? r.a => ASSIGNED attempt=0 on one ...")
		before = era
	}
	if !p.acceptsCompletion(0, before) {
		t.Error("a report of the current era is refused")
	}
	p.playText("? r.b => ASSIGNED attempt=0 on one ...")
}

// A replay that was made after the backup is lost. If the run is replayed again after the restore, the new attempt has
// the same number as the lost one.
func TestEraFencesReplaysAfterBackup(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w SOFT a\nworker one 1 w\ntrigger r w\nstart r.a\ncomplete r.a")
	saved := p.m.View()
	again := &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{string(p.task("r.a").ID)}}}}
	p.apply(again)
	p.playText("? r.a => ASSIGNED attempt=1 on one ...")
	p.resumeFrom(saved, 0, 7)
	p.playText("attach one")
	p.apply(again)
	p.playText("? r.a => ASSIGNED attempt=1 on one ...")
	if p.acceptsCompletion(1, 1) || !p.acceptsCompletion(1, 7) {
		t.Error("the report of the lost replay is accepted, or the report of the new replay is refused")
	}
}

// The time of a backup is unrelated to the time of the cluster that restores it. So a restore keeps the time that is
// left until each deadline.
func TestBackupKeepsTimeUntilDeadlines(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		l := &randomCommands{testCluster: newTestCluster(t), r: r}
		for i := range 3 {
			l.putWorkflow(i)
			l.addWorker()
		}
		for range rapid.IntRange(1, 40).Draw(r, "steps") {
			l.applyRandomCommand()
		}
		var buf bytes.Buffer
		saved := l.m.View()
		if err := saved.WriteSnapshot(&buf); err != nil {
			t.Fatal(err)
		}
		later := time.Duration(rapid.Int64Range(1, int64(100*time.Hour)).Draw(r, "later"))
		s, err := state.ReadSnapshotAfter(&buf, state.Stamp{Instant: saved.Now().Add(later)}, 0)
		if err != nil {
			t.Fatal(err)
		}
		if bad := s.Check(); len(bad) > 0 {
			t.Fatalf("the restored state is inconsistent: %v", bad)
		}
		at, due := saved.NextTimer()
		moved, still := s.NextTimer()
		if due != still || due && moved != at.Add(later) {
			t.Fatalf("the next timer is at %v, and in a cluster that is %v later at %v; want the same remaining time", at, later, moved)
		}
		if s.Seq() != saved.Seq() || s.Now() != saved.Now().Add(later) {
			t.Fatalf("the sequence number is %d at %v, want %d at %v", s.Seq(), s.Now(), saved.Seq(), saved.Now().Add(later))
		}
	})
}

// A backup must not make a token valid again that was revoked after the backup.
func TestTokenRevokedAfterBackupStaysRevoked(t *testing.T) {
	const token = "22222222-2222-4222-8222-222222222222"
	b := newTestCluster(t)
	saved := b.m.View()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: testTenant, TokenId: token}}})
	m := fsm.Fork(saved)
	m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c1"})
	if m.View().IsRevoked(testTenant, token) {
		t.Fatal("the token is already revoked in the saved state")
	}
	m.KeepRevoked(b.m.View())
	if !m.View().IsRevoked(testTenant, token) {
		t.Error("the token is valid again")
	}
	empty := fsm.NewMachine()
	if empty.KeepRevoked(b.m.View()); empty.View().CountRevocations() != 0 {
		t.Error("a state has a revocation of a tenant that does not exist there")
	}
}

// A token that was created after the backup is still valid, because its signature is. Users can only revoke it if they
// see it in the list.
func TestTokenCreatedAfterBackupIsListed(t *testing.T) {
	const token = "22222222-2222-4222-8222-222222222222"
	b := newTestCluster(t)
	saved := b.m.View()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{
		TenantId: testTenant, TokenId: token, Name: "ci", Role: "sdk", Ttl: int64(time.Hour), ActorTenantId: testTenant, Actor: "ops",
	}}})
	m := fsm.Fork(saved)
	m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c1"})
	m.KeepRevoked(b.m.View())
	if kept, ok := m.View().Token(testTenant, token); !ok || kept.Name != "ci" {
		t.Errorf("the record of the token is %+v, want the record from the newer state", kept)
	}
}

// The records of tokens that were created or revoked after the backup are kept as long as before the restore, although
// the cluster time is different.
func TestBackupKeepsExpiryOfTokenRecords(t *testing.T) {
	saved, b := newTestCluster(t), newTestCluster(t)
	made, revoked := b.nextID(), b.nextID()
	b.now = state.Instant(1000 * time.Hour)
	b.apply(keepToken(made, "made", time.Hour), revokeToken(testTenant, revoked, time.Hour))
	m := fsm.Fork(saved.m.View())
	m.KeepRevoked(b.m.View())
	v := m.View()
	const ahead = 25 * time.Hour // a day longer than the tokens are valid
	if x, ok := v.Token(testTenant, made); !ok || x.Until.Sub(v.Now()) != ahead {
		t.Errorf("the record of the token is %+v at %d, want the same remaining time as before", x, v.Now())
	}
	if all := v.Revocations(); len(all) != 1 || all[0].Until.Sub(v.Now()) != ahead {
		t.Errorf("the revocations are %+v at %d, want one with the same remaining time as before", all, v.Now())
	}
}

// A signing key that was retired after the backup must not sign again. Tokens that a new key has signed must remain
// valid.
func TestBackupUsesCurrentSigningKeys(t *testing.T) {
	put := func(id string) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: &limpetv1.PutKey{Id: id, Private: []byte("s"), Public: []byte("p")}}}
	}
	saved, b := newTestCluster(t), newTestCluster(t)
	saved.apply(put("retired"))
	b.apply(put("new"))
	m := fsm.Fork(saved.m.View())
	m.KeepKeys(b.m.View())
	var got []string
	for _, k := range m.View().Keys() {
		got = append(got, k.ID)
	}
	if strings.Join(got, " ") != "k1 new" {
		t.Errorf("the keys are %q, want k1 and new", got)
	}
}
