package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestStoredKeysExpire(t *testing.T) {
	const kept = settingCall + "commit r.a n=1 keep=10s\n"
	expires := func(name string, wait time.Duration, text string) deadlineCase {
		return deadlineCase{name, arrangeWithText(wait, text), "state c/1", "n=1", "none"}
	}
	checkDeadlines(t, []deadlineCase{
		expires("after a commit", 10*time.Second, kept),
		expires("after an import", 10*time.Second, "import c/1 n=1 keep=10s"),
		{"at the date of an import", func(p *scenarioPlayer) time.Duration {
			p.playLines("jump 1h")
			k := p.importedKey("c/1", "n=1", "keep=1s")
			k.ExpiresUnixMs = (time.Hour + 10*time.Second).Milliseconds()
			p.applyAll(importKeys(false, k))
			return 10*time.Second - 1 // the wall clock of the tests is one nanosecond ahead
		}, "state c/1", "n=1", "none"},
		expires("whatever the wall clock does", 10*time.Second, kept+"jump 1h"),
		expires("after a call that only reads", 20*time.Second, kept+"sleep 9s\ntrigger s c.a sticky=c/1\ncommit s.a keep=20s"),
		expires("but a failed call doesn't count", time.Second, kept+"sleep 9s\ntrigger s c.a sticky=c/1\nfail s.a"),
		expires("after a call that has outlasted it", 10*time.Second, kept+"trigger s c.a sticky=c/1\nsleep 20s\ncommit s.a keep=10s"),
		expires("after its last timer", 10*time.Second, settingCall+"commit r.a n=1 keep=10s timer:t=a/1h\nsleep 1h\nname-timer c/1 t fired\ncommit fired.a keep=10s"),
	})
	playWithRestores(t, kept, []scenario{
		{"when its last run has failed", `
			trigger s c.a sticky=c/1
			trigger u c.a sticky=c/1
			sleep 20s
			fail s.a
			sleep 1s
			? state c/1 => n=1
			cancel u
			sleep 0s
			? state c/1 => none
			? frees => c/1:...:released:QUEUED`},
		{"never, after a commit without keep", `
			trigger s c.a sticky=c/1
			commit s.a
			skip 1000h
			sleep 0s
			? state c/1 => n=1`},
	})
}

func TestImportStoresAllKeysOrNone(t *testing.T) {
	second := func(name string, changes ...string) func(fsm.Command) {
		return func(c fsm.Command) { c.GetImportStoredKeys().Keys[1] = newTestCluster(t).importedKey(name, changes...) }
	}
	expectRefusals(t, storedClass, func(p *scenarioPlayer) fsm.Command {
		return importKeys(false, p.importedKey("c/1", "n=1"), p.importedKey("c/2", "n=2"))
	}, []refusalCase{
		{"a key exists", "import c/2 timer:t=a/1h", nil, `CONFLICT key "c/2": STORED_KEY_EXISTS`},
		{"a key occurs twice", "", second("c/1", "n=2"), `INVALID key "c/1": STORED_KEY_EXISTS/TWICE`},
		{"a key is too large", "", second("c/2", "a="+jsonText(1<<20)), `INVALID key "c/2": TOO_LARGE/STORED_KEY...`},
		{"an append", "", second("c/2", "l+=[1]"), `INVALID key "c/2": COMMIT_UNFIT/APPEND(l)`},
		{"an empty key", "", second("c/", "n=1"), `INVALID key "c/"...`},
		{"no class", "", second("/2", "n=1"), `INVALID key "/2"...`},
	})
}

func TestOperatorsChangeStoredKeys(t *testing.T) {
	playWithRestores(t, settingCall+"commit r.a n=1 timer:t=a/1h", []scenario{
		{"an import replaces everything, and frees the key", `
			import c/1 replace m=2
			? state c/1 => m=2
			? timers c/1 =>
			? frees => c/1:...:released:QUEUED
			? audit => ops key import c/1 ->`},
		{"a deletion frees the key", `
			delete-key c/1
			? result => 1 false
			? state c/1 => none
			? frees => c/1:...:released:QUEUED
			delete-key c/1
			? result => ... false
			? audit => ops key delete c/1 ->...`},
	})
}

func TestCommandsOfOneOperationShareAnAuditRecord(t *testing.T) {
	p := newStoredPlayer(t, "")
	for _, c := range []fsm.Command{
		importKeys(false, p.importedKey("c/a b", "n=1")), importKeys(false, p.importedKey("c/2", "n=1"), p.importedKey("c/3", "n=1")), importKeys(false, p.importedKey("c/4", "n=1")),
		deleteKeys("c", "unknown", "2", "3"), deleteKeys("c", "4"),
	} {
		if x := c.GetImportStoredKeys(); x != nil {
			x.Operation = "first"
		} else {
			c.GetDeleteStoredKeys().Operation = "second"
		}
		p.applyAll(c)
	}
	p.playText("? audit => ...ops key import c/a b and 3 more ->...\n? audit => ...ops key delete c/unknown and 3 more ->...")
	if n := len(p.m.Peek().Audits(testTenant, 0)); n != 2 {
		t.Errorf("the audit log has %d records, want 2", n)
	}
	p.expectRefusal(deleteKeys("c/a", "b"), `INVALID space "c/a"...`)
}

func TestDeletedTenantLosesOnlyItsOwnStoredKeys(t *testing.T) {
	p := newStoredPlayer(t, storedMethods+"import c/1 n=1")
	gone, v := p.createTenant("acme", nil), p.m.Peek()
	flow, _ := v.Workflow(testTenant, "c.a")
	p.applyAll(
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: gone, WorkflowId: p.nextID(), VersionId: p.nextID(), Definition: v.MustVersion(flow.Latest).Definition,
		}}},
		withTenant(gone, importKeys(false, p.importedKey("c/1", "n=2", "timer:t=a/0s"), p.importedKey("c/2", "timer:t=a/1s"))),
	)
	p.advance(time.Millisecond)
	if live := p.m.Peek().UsageOf(state.TenantID(gone)).Live; live != 1 {
		t.Fatalf("the tenant has %d unfinished runs, want the run of its timer", live)
	}
	p.applyAll(deleteTenant(gone, true))
	p.advance(0)
	if total, used := p.m.Peek().StoredTotal(), p.m.Peek().UsageOf(state.TenantID(gone)); total.Keys != 1 || total.Timers != 0 || used.Live != 0 {
		t.Errorf("the cluster stores %+v, and the tenant uses %+v; want one key of the other tenant", total, used)
	}
	p.playText("? state c/1 => n=1")
}
