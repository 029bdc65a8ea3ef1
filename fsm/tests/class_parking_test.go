package fsm_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// parkedRows is the part of a node's disk that has the parked keys and the lists.
type parkedRows map[string]string

func (rows parkedRows) FirstRow(from, to string) (first string, value []byte, _ error) {
	for row := range rows {
		if row >= from && row < to {
			first, to, value = row, row, []byte(rows[row])
		}
	}
	return first, value, nil
}

// after doesn't change rows, so branches of a scenario can share them.
func (rows parkedRows) after(writes []state.ValueWrite) parkedRows {
	next := parkedRows{}
	maps.Copy(next, rows)
	for _, w := range writes {
		switch {
		case w.DeletedItems > 0:
			maps.DeleteFunc(next, func(row, _ string) bool {
				return row > state.ListRow(w.Row, w.KeptItems) && row <= state.ListRow(w.Row, w.KeptItems+w.DeletedItems)
			})
		case w.Deleted > 0:
			delete(next, w.Row)
		case w.Row != "":
			next[w.Row] = w.Part
		}
	}
	return next
}

func (b *testCluster) keys() state.KeyReader { return state.KeyReader{View: b.m.View(), Rows: b.rows} }

func (b *testCluster) readHeads(ids []state.KeyID) *limpetv1.HeadsRead {
	read := &limpetv1.HeadsRead{Era: b.m.Peek().Era(), Seq: uint64(b.m.Peek().Seq())}
	for _, id := range ids {
		if head, _ := b.keys().EncodedHead(id); head != nil {
			read.Heads = append(read.Heads, &limpetv1.ParkedHead{Id: string(id), Head: head})
		}
	}
	return read
}

// withHeads adds a read to an import or a deletion, if there are parked keys.
func (b *testCluster) withHeads(c fsm.Command) fsm.Command {
	switch {
	case b.m.Peek().StoredTotal().ParkedKeys == 0:
	case c.GetImportStoredKeys() != nil:
		c.GetImportStoredKeys().Read = b.readHeads(fsm.KeysToRead(c))
	case c.GetForgetDisk() != nil:
		c.GetForgetDisk().Read = b.readHeads(fsm.KeysToRead(c))
	case c.GetForgetStep() != nil:
		c.GetForgetStep().Read = b.readHeads(fsm.KeysToRead(c))
	default:
		c.GetDeleteStoredKeys().Read = b.readHeads(fsm.KeysToRead(c))
	}
	return c
}

func parkKeys(names ...string) fsm.Command {
	ids := generate(len(names), func(i int) string { return string(testKeyID(names[i])) })
	return &limpetv1.Command{Kind: &limpetv1.Command_ParkKeys{ParkKeys: &limpetv1.ParkKeys{Ids: ids}}}
}

func (b *testCluster) loadKeys(names ...string) fsm.Command {
	read := b.readHeads(generate(len(names), func(i int) state.KeyID { return testKeyID(names[i]) }))
	return &limpetv1.Command{Kind: &limpetv1.Command_LoadKeys{LoadKeys: &limpetv1.LoadKeys{Ids: parkKeys(names...).GetParkKeys().GetIds(), Read: read}}}
}

// describePlace answers the query "? place SPACE/KEY".
func (b *testCluster) describePlace(id state.KeyID) string {
	head, _ := b.keys().EncodedHead(id)
	k, isResident := b.m.Peek().StoredKey(id)
	switch {
	case b.m.Peek().IsAwaited(id):
		return "awaited"
	case isResident && k.Backlog != nil:
		return "backlog"
	case isResident:
		return "resident"
	case head != nil:
		return "parked"
	}
	return "none"
}

// parkedKey has the parked keys c/1 and c/other.
const parkedKey = storedClass + "sleep 1s\nimport c/1 l=[1] n=1\nimport c/other n=0\npark c/1 c/other\n"

func TestCallsOfParkedKeys(t *testing.T) {
	playWithRestores(t, parkedKey, []scenario{
		{"wait for the head, and keep their order", `
			trigger r c.a sticky=c/1
			trigger s c.a sticky=c/1
			? place c/1 => awaited
			? r.a => QUEUED attempt=0
			load c/1
			trigger u c.a sticky=c/1
			commit r.a l+=[2]
			commit s.a l+=[3]
			commit u.a l+=[4]
			? state c/1 => l=[1,2,3,4] n=1`},
		{"a new key waits once", `
			trigger r c.a sticky=c/new
			? r.a => QUEUED attempt=0
			load c/new
			commit r.a
			trigger s c.a sticky=c/new
			? s.a => ASSIGNED...`},
		{"a new key doesn't wait after the last parked key is gone", `
			trigger r c.a sticky=c/new
			delete-key c/1
			? place c/new => awaited
			load c/other
			? r.a => ASSIGNED...`},
		{"a cancelled call awaits nothing", `
			trigger r c.a sticky=c/1
			cancel r
			? place c/1 => parked`},
		{"a retry waits too", `
			trigger r c.a sticky=c/1
			cancel r
			retry r continue
			? place c/1 => awaited`},
		{"an import ends the wait", `
			trigger r c.a sticky=c/1
			import c/1 replace l=[7]
			commit r.a l+=[8]
			? state c/1 => l=[7,8]`},
		{"a deletion ends the wait", `
			trigger r c.a sticky=c/1
			delete-key c/1
			commit r.a m=1
			? state c/1 => m=1`},
		{"an import doesn't replace without being asked", `
			import c/1 n=2
			? state c/1 => l=[1] n=1
			? place c/1 => parked`},
		{"an import parks", `
			import c/2 n=2
			? place c/2 => parked`},
		{"a key with a call or a worker stays", `
			pause one
			trigger r c.a sticky=c/1
			load c/1 c/1
			park c/1
			? place c/1 => resident
			resume one
			commit r.a n=2 event=1
			park c/1
			? place c/1 => resident
			release-key c/1
			free c/1
			park c/1 c/1
			? place c/1 => parked
			? position c/1 => import ... 2`},
		{"a due timer starts with the load", `
			import c/2 timer:t=a/1h timer:u=a/2h
			sleep 1h
			? timers c/2 => t set; u set
			load c/2
			? timers c/2 => t running; u set`},
		{"timers that were due before a call come first", `
			import c/2 l=[] timer:t=a/@1m timer:u=a/2m timer:v=a/3m
			sleep 2m
			trigger r c.a sticky=c/2
			sleep 1m
			trigger s c.a sticky=c/2
			load c/2
			sleep 0s
			name-timer c/2 t first
			name-timer c/2 u second
			name-timer c/2 v last
			commit first.a l+=[1]
			commit second.a l+=[2]
			commit r.a l+=[3]
			commit last.a l+=[4]
			commit s.a l+=[5]
			? state c/2 => l=[1,2,3,4,5]`},
		{"a date during an outage comes after an earlier call", `
			import c/2 timer:t=a/@1m
			trigger r c.a sticky=c/2
			jump 5m
			load c/2
			? timers c/2 => t running
			? r.a => ASSIGNED...`},
		{"a late retry doesn't take the state from a call that came in time", `
			import c/2 n=2 keep=1s
			trigger r c.a sticky=c/2
			cancel r
			trigger s c.a sticky=c/2
			sleep 1s
			retry r continue
			load c/2
			? state c/2 => n=2`},
		{"a retry after the expiry finds no state", `
			import c/2 n=2 keep=1s
			trigger r c.a sticky=c/2
			cancel r
			sleep 1s
			retry r continue
			load c/2
			? state c/2 => none`},
		{"an expired key ends with the load", `
			import c/2 n=2 keep=1h
			sleep 1h
			load c/2
			? place c/2 => none`},
		{"a call after the expiry finds no state", `
			import c/2 n=2 keep=1h
			sleep 1h
			trigger r c.a sticky=c/2
			load c/2
			commit r.a m=1
			? state c/2 => m=1`},
		{"a call before the expiry keeps the state", `
			import c/2 n=2 keep=1s
			sleep 999ms
			trigger r c.a sticky=c/2
			sleep 1s
			load c/2
			sleep 1s
			commit r.a m=1
			? state c/2 => m=1 n=2`},
	})
}

func TestOldReadsOfTheDiskChangeNothing(t *testing.T) {
	commands := map[string]func(p *scenarioPlayer, key string) fsm.Command{
		"load":     func(p *scenarioPlayer, key string) fsm.Command { return p.loadKeys("c/" + key) },
		"deletion": func(p *scenarioPlayer, key string) fsm.Command { return p.withHeads(deleteKeys("c", key)) },
		"import": func(p *scenarioPlayer, key string) fsm.Command {
			return p.withHeads(importKeys(true, p.importedKey("c/"+key, "n=9")))
		},
	}
	otherChanges := func(n int) string { return strings.Repeat("import c/other replace n=0\n", n) }
	for name, c := range map[string]struct {
		key, meanwhile string
		counts         bool
	}{
		"changed and parked again":     {"1", "trigger r c.a sticky=c/1\nload c/1\ncommit r.a n=2\nrelease-key c/1\nfree c/1\npark c/1", false},
		"deleted":                      {"1", "delete-key c/1", false},
		"created":                      {"new", "import c/new n=2", false},
		"changed before many others":   {"1", "import c/1 replace n=2\n" + otherChanges(512), false},
		"its class had no parked keys": {"1", "load c/other\ndelete-key c/1\npark c/other", false},
		"restored":                     {"1", "restore-backup", false},
		"only other keys have changed": {"1", otherChanges(511), true},
	} {
		for kind, command := range commands {
			t.Run(name+"/"+kind, func(t *testing.T) {
				p := newStoredPlayer(t, parkedKey)
				old := command(p, c.key)
				p.playText(c.meanwhile)
				if !c.counts {
					p.expectRefusal(old, "BUSY ... VERDICT_OLD/HEADS")
				} else if res := p.apply(old); res.Refusal != nil || res.Ignored {
					t.Errorf("got %+v, want an effect", res)
				}
			})
		}
	}
	newStoredPlayer(t, parkedKey).expectRefusal(deleteKeys("c", "1"), "BUSY ... VERDICT_OLD/HEADS")
}

func TestParkedKeysCountForAllButMemory(t *testing.T) {
	p := newStoredPlayer(t, "import c/1 l=[1] n=1 timer:t=a/1s timer:u=a/1h\nimport c/2 n=2 keep=1h\nsleep 1m")
	resident := p.m.View()
	p.playText("park c/1 c/2")
	v, want := p.m.View(), resident.StoredTotal()
	if got := v.StoredTotal(); got.Keys != 2 || got.Bytes != want.Bytes || got.Timers != 2 || got.FailingTimers != 1 || got.MemoryBytes != 0 {
		t.Errorf("got %+v, want %+v without memory", got, want)
	}
	if used := v.UsageOf(testTenant); used.StoredBytes != want.Bytes || !v.HasStoredKeys(testTenant, "c") || v.Counts().Timers != 0 {
		t.Errorf("got %+v and %d deadlines", used, v.Counts().Timers)
	}
	p.apply(settingsCommand(&limpetv1.Settings{MaxStoredBytes: int64(want.Bytes), MaxLiveBytes: 2}))
	p.expectRefusal(p.withHeads(importKeys(true, p.importedKey("c/2", "n=22"))), "... NO_ROOM/IMPORT(1)")
	p.apply(settingsCommand(&limpetv1.Settings{MaxStoredBytes: 1 << 20, MaxLiveBytes: 2}))
	p.playText("import c/3 n=3\n? state c/3 => n=3\ndelete-key c/3\nload c/1 c/2")
	if got := p.m.View().StoredTotal(); got != want || len(p.rows) > 0 {
		t.Errorf("after the load: got %+v and the rows %q, want %+v", got, p.rows, want)
	}
}

func TestRestoresMoveTheTimesOfParkedKeys(t *testing.T) {
	p := newStoredPlayer(t, parkedKey+"import c/before n=1 keep=1h")
	restoreLater := func() {
		p.now = p.now.Add(24 * time.Hour)
		s, err := state.ReadSnapshotAfter(snapshotOf(t, p.m), state.Stamp{Instant: p.now, Wall: int64(p.now)}, 0)
		if err != nil || s.ValuesID() != p.m.Peek().ValuesID() {
			t.Fatalf("the restore needs other rows: %v", err)
		}
		p.m = fsm.Fork(s.View)
	}
	restoreLater()
	p.playText("import c/between n=1 keep=1h")
	restoreLater()
	var from state.IndexEntry
	for _, key := range []string{"before", "between"} {
		e, _, _ := p.keys().FirstInIndex(state.ByExpiry, testKeyID("c/"), from)
		k, _ := p.keys().Get(testKeyID("c/" + key))
		if want := p.now.Add(time.Hour); e.Key != key || p.m.Peek().DueTimeOfRank(state.ByExpiry, e.Rank) != want || k.ExpiresAt != want {
			t.Errorf("%s: got %+v and %d, want the time %d", key, e, k.ExpiresAt, want)
		}
		from = state.IndexEntry{Rank: e.Rank, Key: e.Key + "0"}
	}
	if p.playText("load c/1 c/other c/before c/between"); len(p.rows) > 0 {
		t.Errorf("rows are left: %q", p.rows)
	}
}

func TestKeyOfACrowdedClassLeavesAfterItsLastTimer(t *testing.T) {
	p := newStoredPlayer(t, parkedKey+"import c/2 timer:t=a/1s timer:u=a/1s\nsleep 1s")
	load := p.loadKeys("c/2")
	load.GetLoadKeys().CrowdedClasses = []string{string(testKeyID("c/"))}
	p.apply(load)
	p.playText("name-timer c/2 t r\nname-timer c/2 u s\ncommit r.a n=1\n? s.a => ASSIGNED...\ncommit s.a n=2\n? frees => c/2:...released...")
}

func TestListsMergeParkedAndResidentKeys(t *testing.T) {
	names := []string{"c/a", "c/ab", "c/b", "c/é", "c0/a"}
	for parked := range 1 << len(names) {
		p := newStoredPlayer(t, "import c/a n=1\nimport c/ab timer:t=a/1s\nimport c/b timer:t=a/1h\nimport c/é timer:t=a/1s\nimport c0/a timer:t=a/1s\nsleep 1s")
		p.apply(parkKeys(slices.DeleteFunc(slices.Clone(names), func(name string) bool { return parked>>slices.Index(names, name)&1 == 0 })...))
		for _, c := range [][4]string{{"", "", "[a ab b é]", "[ab é]"}, {"a", "", "[a ab]", "[ab]"}, {"", "ab\x00", "[b é]", "[é]"}, {"a", "b", "[]", "[]"}} {
			var all, failing []string
			for k, err := range p.keys().List(testKeyID("c/"+c[0]), testKeyID("c/"+c[1])) {
				if err != nil {
					t.Fatal(err)
				}
				all = append(all, k.ID.Key())
			}
			for k, err := range p.keys().ListFailing(testKeyID("c/"+c[0]), testKeyID("c/"+c[1])) {
				if err != nil {
					t.Fatal(err)
				}
				failing = append(failing, k.ID.Key())
			}
			if fmt.Sprint(all) != c[2] || fmt.Sprint(failing) != c[3] {
				t.Errorf("parked %05b: got %s and %s, want %q", parked, all, failing, c)
			}
		}
	}
}

func TestKeyWithLargeStepsStaysResident(t *testing.T) {
	for steps, want := range map[int]string{2: "parked", 3: "resident"} {
		p := newStoredPlayer(t, firedTimer)
		for i := range steps {
			p.applyAll(putStep(string(p.task("fired.a").ID), 0, &limpetv1.MethodStep{
				Name: fmt.Sprint(i), Count: 1, Status: limpetv1.MethodStep_DONE, Value: jsonText(900 << 10),
			}))
		}
		p.playText("fail fired.a\nrelease-key c/1\nfree c/1\npark c/1\n? place c/1 => " + want)
	}
}

func TestTriggerLoadsItsKey(t *testing.T) {
	triggerWithRead := func(p *scenarioPlayer, name, key string, load fsm.Command) {
		spec := &limpetv1.RunSpec{RunId: p.id(name), Workflow: "c.a", Input: []byte(`{"key":"` + key[2:] + `"}`), Verdict: p.stickyKeyVerdict("c.a", key, false)}
		p.applyAll(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: testTenant, Runs: []*limpetv1.RunSpec{spec}, Load: load.GetLoadKeys(),
		}}})
		p.playText("sleep 1ms")
	}
	for name, c := range map[string]struct{ key, before, between, after string }{
		"a parked key":     {key: "c/1", after: "commit r.a l+=[2]\n? state c/1 => l=[1,2] n=1"},
		"a new key":        {key: "c/new", after: "? r.a => ASSIGNED..."},
		"an earlier call":  {key: "c/1", before: "trigger q c.a sticky=c/1", after: "? q.a => ASSIGNED...\n? r.a => QUEUED..."},
		"a due timer":      {key: "c/2", before: "import c/2 timer:t=a/1s\nsleep 2s", after: "name-timer c/2 t q\n? q.a => ASSIGNED...\n? r.a => QUEUED..."},
		"an expired key":   {key: "c/2", before: "import c/2 n=1 keep=1s\nsleep 2s", after: "? state c/2 => none\n? r.a => ASSIGNED..."},
		"an outdated head": {key: "c/1", between: "import c/1 replace n=5", after: "? place c/1 => awaited\nload c/1\n? state c/1 => n=5"},
		"no longer new":    {key: "c/new", between: "import c/new n=5", after: "? place c/new => awaited"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, parkedKey+c.before)
			load := p.loadKeys(c.key)
			p.playText(c.between)
			triggerWithRead(p, "r", c.key, load)
			p.playText(c.after)
		})
	}
}
