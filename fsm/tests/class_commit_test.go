package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// storedMethods has the stored class c as the libraries register it. Only the method b has a retry.
	storedMethods = `
		workflow c.a NONE a:key=input.key;turns;stored;timeout=1h
		workflow c.b NONE b:key=input.key;turns;stored;timeout=1m;retries=1;backoff=5
		workflow c-free NONE a:timeout=1h
	`
	storedWorker = " c.a c.b c-free keys.c=free=c-free,state=memory\n"
	storedClass  = storedMethods + "worker one 5" + storedWorker
	// runningCall leaves the call r of the key c/1 on its worker, and the call next behind it.
	runningCall = storedClass + `
		import c/1 version=v1 l=[1] n=1
		trigger r c.a sticky=c/1
		trigger next c.a sticky=c/1
	`
)

func newStoredPlayer(t *testing.T, text string) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(text)
	return p
}

// jsonText returns a JSON string with the given size, including its quotes.
func jsonText(bytes int) string { return `"` + strings.Repeat("x", bytes-2) + `"` }

func TestCallBackWaitsForItsAncestorWhoseWorkerIsDeleted(t *testing.T) {
	playWithRestores(t, storedMethods+`
		workflow c.a NONE a:key=input.key;turns;stored;timeout=1h;schedule=3h
		workflow plain NONE a:timeout=3h
		worker side 1 plain
		worker one 5`+storedWorker+`
		trigger first c.a sticky=c/1
		start first.a
		trigger between plain parent=first.a
		start between.a
		lose one
		sleep 61m
	`, []scenario{{"between two attempts", `
		trigger back c.a sticky=c/1 parent=between.a
		worker two 5` + storedWorker + `
		? first.a => ASSIGNED attempt=1...
		? back.a => QUEUED attempt=0
		commit first.a event=1
		? back.a => ASSIGNED attempt=0...`}})
}

func TestCommitChangesState(t *testing.T) {
	playWithRestores(t, runningCall, []scenario{
		{"set, append and remove", `
			commit r.a z={"a":[1]} a=null l+=[2,[3]] -n -unknown
			? r => COMPLETED
			? state c/1 => a=null l=[1,2,[3]] z={"a":[1]}
			? gets next.a => one warm 1
			commit next.a l="[" a=[]
			? state c/1 => a=[] l="[" z={"a":[1]}`},
		{"empty lists", `
			commit r.a e=[] f=[] l+=[]
			commit next.a e+=[[]] f+=[] l+=[2]
			? state c/1 => e=[[]] f=[] l=[1,2] n=1`},
		{"a call that only reads keeps the version", `
			commit r.a
			commit next.a base=v1 n=2
			? state c/1 => l=[1] n=2`},
		{"a call that stores nothing creates no key", `
			trigger s c.a sticky=c/2
			commit s.a keep=1h
			? s => COMPLETED
			? state c/2 => none`},
		{"destroy removes everything, and frees the key", `
			commit r.a timer:t=a/1h
			commit next.a destroy
			? state c/1 => none
			? frees => c/1:1:released:QUEUED`},
		{"changes follow destroy", `
			commit r.a destroy m=1
			? state c/1 => m=1
			? next.a => QUEUED attempt=0
			free c/1
			? gets next.a => one cold 2`},
		{"the state outlives the binding", `
			commit r.a n=2
			complete next.a
			release-key c/1
			free c/1
			? key c/1 => none
			? state c/1 => l=[1] n=2`},
		{"an operator can't let calls overflow to another worker", `
			set-key c.a strategy=SOFT
			trigger s c.a sticky=c/2
			? pin s => HARD one...`},
	})
}

func TestCommitCountsOnlyWithItsRun(t *testing.T) {
	const unchanged = "\n? state c/1 => l=[1] n=1\n? timers c/1 =>"
	const nextStarts = unchanged + "\n? next.a => ASSIGNED attempt=0..."
	playWithRestores(t, runningCall, []scenario{
		{"repeated", `
			commit r.a l+=[2]
			commit r.a l+=[2]
			? result => ...true
			? state c/1 => l=[1,2] n=1`},
		{"after a cancellation", `
			cancel r
			commit r.a n=2 timer:t=a/1s
			? refusal => STALE...` + nextStarts},
		{"after a timeout", `
			start r.a
			sleep 1h
			commit r.a n=2 timer:t=a/1s
			? r => FAILED` + unchanged},
		{"from a lost worker", `
			lose one
			worker two 5` + storedWorker + `
			commit r.a attempt=0 n=2
			? refusal => STALE...` + unchanged + `
			commit r.a l+=[2]
			? state c/1 => l=[1,2] n=1`},
		{"missing", `
			no-commit r.a
			? error r.a => COMMIT_UNFIT/MISSING` + nextStarts},
		{"unexpected", `
			workflow plain NONE a:retries=3
			worker two 1 plain
			trigger s plain sticky=c/2
			commit s.a n=2
			? s => FAILED
			? error s.a => COMMIT_UNFIT/UNEXPECTED
			? state c/2 => none`},
		{"an append to a number", `
			commit r.a l+=[2] timer:t=a/1s n+=[2]
			? error r.a => COMMIT_UNFIT/APPEND(n)` + nextStarts},
		{"an append to nothing", `
			commit r.a m+=[2]
			? error r.a => COMMIT_UNFIT/APPEND(m)` + nextStarts},
		{"another base version", `
			commit r.a base=v0 n=2
			? r.a => ASSIGNED attempt=1 on one...
			? next.a => QUEUED attempt=0` + unchanged + `
			commit r.a n=2
			? r => COMPLETED`},
		{"a fence that the call has renewed", `
			renew-fence r.a 1
			commit r.a n=2
			? r => COMPLETED`},
		{"a fence that another task has renewed", `
			workflow task NONE a
			cancel next
			lose one
			worker two 5 task` + storedWorker + `
			trigger other task sticky=c/1
			renew-fence other.a 2
			commit r.a n=2
			? r.a => ASSIGNED attempt=2 on two...` + unchanged},
		{"after a deletion", `
			delete-key c/1
			commit r.a base=v1 n=2
			? state c/1 => none
			? r.a => ASSIGNED attempt=1 on one...
			commit r.a m=1
			? state c/1 => m=1`},
		{"after an import", `
			import c/1 replace n=5
			commit r.a base=v1 n=2
			? state c/1 => n=5
			? r.a => ASSIGNED attempt=1 on one...`},
	})
}

func TestCommitFromBeforeARestoreIsRefused(t *testing.T) {
	p := newStoredPlayer(t, runningCall)
	era := p.m.Peek().Era()
	p.playLines("restore-backup", "restore-backup", "attach one")
	report := reportCommand("completed", p.id("r"), -1, "")
	report.GetReportCompleted().Era, report.GetReportCompleted().Commit = era+1, p.parseCommit([]string{"n=2"})
	report.GetReportCompleted().GetCommit().BaseVersion = "v1"
	p.expectRefusal(report, "STALE...")
	p.playText("commit r.a n=3\n? state c/1 => l=[1] n=3")
}

// The leader applies commands to a copy, and views are read while the machine continues.
func TestCommitsDoNotChangeCopiesOfTheState(t *testing.T) {
	t.Run("on the disk", func(t *testing.T) { appendBesideCopies(t, state.NewestLevel, nil) })
	t.Run("in memory", func(t *testing.T) { appendBesideCopies(t, 8, []int{4022, 100, 5000, 21, 4094, 3}) })
}

func appendBesideCopies(t *testing.T, level int32, wantParts []int) {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, level)}
	p.playText(storedClass + "import c/1 l=[] timer:t=a/1h")
	var items []string
	for i, size := range []int{10, 10, 4000, 100, 5000, 10, 10, 4090, 3, 3} {
		p.playLines("trigger r c.a sticky=c/1")
		view, draft := p.m.View(), p.branch(t, "the draft")
		hash, item := view.Hash(), jsonText(size)
		draft.playLines("commit r.a l+=["+strings.ToUpper(item)+"] draft=1 cancel:t", "sleep 1ms")
		draftHash := draft.m.View().Hash()
		p.playLines(fmt.Sprintf("commit r.a l+=[%s] timer:t%d=a/1h", item, i))
		items = append(items, item)
		k, _ := p.m.Peek().StoredKey(testKeyID("c/1"))
		if want := "l=[" + strings.Join(items, ",") + "]"; describeFields(k) != want || k.Size() != len(want)-len("=")+len("t")+len("t0")*len(items) {
			t.Fatalf("after append %d, the key has %d bytes and the state %.200s", i, k.Size(), describeFields(k))
		}
		if view.Hash() != hash || draft.m.View().Hash() != draftHash {
			t.Fatalf("append %d has changed a view or a copy", i)
		}
	}
	k, _ := p.m.Peek().StoredKey(testKeyID("c/1"))
	parts := k.Values[0].Parts
	if got := generate(len(parts), func(i int) int { return len(parts[i]) }); !slices.Equal(got, wantParts) {
		t.Errorf("the parts of the list in memory have the sizes %v, want %v", got, wantParts)
	}
}

func TestLimitsOfAStoredKey(t *testing.T) {
	many := func(format string) func(int) string {
		return func(n int) string {
			return strings.Join(generate(n, func(i int) string { return fmt.Sprintf(format, i) }), " ")
		}
	}
	const used = len("l[1]n1")
	for name, c := range map[string]struct {
		changes func(n int) string
		most    int
		want    string
	}{
		"a field":   {func(n int) string { return "a=" + jsonText(n) }, limpetv1.MaxStoredKeyBytes - used - 1, "STORED_KEY(c/1, 1048577, 1048576)"},
		"an append": {func(n int) string { return "l+=[" + jsonText(n) + "]" }, limpetv1.MaxStoredKeyBytes - used - 1, "STORED_KEY(c/1, 1048577, 1048576)"},
		"a timer":   {func(n int) string { return "timer:t=a/1h/" + jsonText(n) }, limpetv1.MaxStoredKeyBytes - used - 1, "STORED_KEY(c/1, 1048577, 1048576)"},
		"fields":    {many("f%d=1"), limpetv1.MaxStoredFields - 2, "STORED_FIELDS(c/1, 1001, 1000)"},
		"timers":    {many("timer:t%d=a/1h"), limpetv1.MaxKeyTimers, "KEY_TIMERS(c/1, 17, 16)"},
	} {
		t.Run(name, func(t *testing.T) {
			newStoredPlayer(t, runningCall+"commit r.a "+c.changes(c.most+1)+`
				? error r.a => STATE_LIMIT[TOO_LARGE/`+c.want+`]
				? state c/1 => l=[1] n=1
				? timers c/1 =>
				commit next.a `+c.changes(c.most)+`
				? next => COMPLETED`)
		})
	}
}

func TestQuotasOfStoredKeys(t *testing.T) {
	const quota = 100_000
	liveBytes := func(n int64) fsm.Command { return settingsCommand(&limpetv1.Settings{MaxLiveBytes: n}) }
	ownLimit := func(n int64) fsm.Command {
		return putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{StoredBytes: &n}})
	}
	for name, c := range map[string]struct {
		hasNeighbour bool
		limits       []fsm.Command
		lower        fsm.Command
		want         string
	}{
		"half of max-live-bytes": {false, []fsm.Command{liveBytes(2 * quota)}, liveBytes(quota / 2), "NO_ROOM/STORED_STATE(c/1, 1)"},
		"a fair share":           {true, []fsm.Command{liveBytes(4 * quota)}, liveBytes(quota / 2), "NO_ROOM/STORED_STATE(c/1, 1)"},
		"the tenant's limit in place of its share": {
			true, []fsm.Command{liveBytes(3 * quota), ownLimit(quota)}, ownLimit(1), "TENANT_LIMIT/STORED_BYTES(c/1, 1, 100000, 100000)",
		},
		"the cluster's limit below the tenant's": {true, []fsm.Command{liveBytes(2 * quota), ownLimit(9 * quota)}, liveBytes(quota / 2), "NO_ROOM/STORED_STATE(c/1, 1)"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, storedClass+`import c/1 a=""`)
			if c.hasNeighbour {
				p.createTenant("acme", nil)
			}
			p.applyAll(c.limits...)
			room := quota - p.m.Peek().StoredTotal().Bytes + len(`""`)
			call := func(changes, want string) {
				t.Helper()
				p.playText("trigger r c.b sticky=c/1\n? refusal => none\ncommit r.b " + changes + "\n? error r.b => " + want)
				if !p.task("r.b").Status.Final() {
					t.Fatalf("the call is %s, want it to end without a retry", p.task("r.b").Status)
				}
			}
			call("a="+jsonText(room), "")
			call("a="+jsonText(room+1), "STATE_LIMIT["+c.want+"]")
			call("timer:t=a/1h", "STATE_LIMIT[...")
			p.expectRefusal(importKeys(false, p.importedKey("c/2", "n=1")), "EXHAUSTED keys...")
			p.applyAll(c.lower)
			call("", "")
			call("a="+jsonText(room), "")
			call("a="+jsonText(room-1), "")
			call("a="+jsonText(room), "STATE_LIMIT[...")
			if got := p.m.Peek().UsageOf(testTenant).StoredBytes; got != quota-1 {
				t.Errorf("the tenant stores %d bytes, want %d", got, quota-1)
			}
			call("destroy", "")
			if got := p.m.Peek().StoredTotal(); got != (state.StoredTotal{}) {
				t.Errorf("after destroy, the cluster stores %+v", got)
			}
		})
	}
}

func TestStoredKeysHaveTwoGiBUnlessAnOperatorChooses(t *testing.T) {
	for setting, want := range map[int64]int{0: 2 << 30, 16<<30 + 1: 2 << 30, 1<<30 + 1: 1 << 29, 16 << 30: 8 << 30} {
		b := newTestCluster(t)
		b.applyAll(settingsCommand(&limpetv1.Settings{MaxLiveBytes: setting}))
		all := fsm.ClusterLimits(b.m.Peek())
		if got := all[slices.IndexFunc(all, func(u fsm.LimitUse) bool { return u.Name == "stored-bytes" })].Max; got != want {
			t.Errorf("with max-live-bytes %d, stored keys can have %d bytes, want %d", setting, got, want)
		}
	}
}

func TestGrowsStoredState(t *testing.T) {
	p := newStoredPlayer(t, runningCall)
	for change, want := range map[string]bool{"n=2": false, "-n": false, "destroy": false, "n+=[1]": false, "n=10": false, "l+=[2]": false, "other=1": true, "timer:t=a/1s": true, "event=1": true} {
		report := &limpetv1.ReportCompleted{TaskRunId: p.id("r"), Commit: p.parseCommit([]string{change})}
		if got := fsm.GrowsStoredState(p.m.Peek(), report); got != want {
			t.Errorf("%s grows the state: %t, want %t", change, got, want)
		}
	}
}
