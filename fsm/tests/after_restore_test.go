package fsm_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/golden"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// stateFeature is a feature of Limpet with data in the replicated state. The data changes later, because of commands or
// because time passes.
type stateFeature struct {
	name string
	// setup creates the state that is saved and restored.
	setup func(p *scenarioPlayer)
	// exercise uses the feature as clients and workers do. The test calls it after each pause. It may be nil.
	exercise func(p *scenarioPlayer)
}

// pausesAfterRestore are the durations that pass after a restore, one after the other. Together they reach past every
// timeout and every retention period that the rules have by default.
var pausesAfterRestore = []time.Duration{time.Second, 9 * time.Second, 30 * time.Second, 2 * time.Minute, 10 * time.Minute, time.Hour, 25 * time.Hour, 8 * 24 * time.Hour}

// TestRestoredStateBehavesLikeLiveState plays each feature once and records the log. It applies the same log to
// machines that were restored from a snapshot after the setup. Each entry must have the same outcome on all of them,
// and leave the same state and the same indexes.
func TestRestoredStateBehavesLikeLiveState(t *testing.T) {
	filled, played := map[string]bool{}, 0
	for _, f := range stateFeatures() {
		t.Run(f.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.now = state.Instant(time.Second)
			f.setup(p)
			saved := len(p.entries)
			recordFilledTables(p.m.View(), filled)
			for _, pause := range pausesAfterRestore {
				p.advancePastTenDeadlines(pause)
				if f.exercise != nil {
					f.exercise(p)
				}
			}
			compareAfterRestore(t, p.entries, saved, 4)
			played++
		})
	}
	t.Run("held calls", func(t *testing.T) { // no log leads to this state, because the restore of a backup is no command
		p := newStoredPlayer(t, twoHeldCalls)
		recordFilledTables(p.m.View(), filled)
		saved, live := len(p.entries), fsm.Fork(p.m.View())
		restored := []*restoredMachine{{name: "restored once", m: restoreFromSnapshot(t, p.m)}}
		p.playLines("sleep 1h", "release-held held", "interrupt-held also-held", "sleep 1h")
		applyAndCompareRestored(t, live, restored, p.entries[saved:], 1)
	})
	if played < len(stateFeatures()) {
		return
	}
	for _, name := range tableNames(t) {
		if !filled[name] {
			t.Errorf("no feature of this test has %s in its snapshot: add one to features", name)
		}
	}
}

// advancePastTenDeadlines advances the cluster time by d, and applies an entry at each of the first ten deadlines. It skips all
// others to save time.
func (b *testCluster) advancePastTenDeadlines(d time.Duration) {
	end := b.now.Add(d)
	for range 10 {
		at, ok := b.m.Peek().NextTimer()
		if !ok || at > end {
			break
		}
		b.now = max(b.now, at)
		b.apply()
	}
	b.now = end
	b.apply()
}

// tableTypes contains the beginning of the type name of each kind of table and index. The test uses them to find all
// tables of a state.
var tableTypes = []string{"Map[", "CachedMap[", "Index["}

// tableNames names all tables, indexes and kinds of timers that a state may have.
func tableNames(t *testing.T) []string {
	t.Helper()
	var out []string
	for _, kind := range tableTypes {
		names := tables.Names(state.New().View, kind)
		if len(names) == 0 {
			t.Errorf("no table of the state has the type %s...]: correct tableTypes", kind)
		}
		out = append(out, names...)
	}
	source, err := os.ReadFile("../state/timer.go")
	if err != nil {
		t.Fatal(err)
	}
	kinds := regexp.MustCompile(`(?m)^\t([A-Z]\w*Timer)\b`).FindAllSubmatch(source, -1)
	if len(kinds) == 0 {
		t.Fatal("found no kinds of timers in state/timer.go")
	}
	for i := range kinds {
		out = append(out, fmt.Sprint("timers of kind ", i+1))
	}
	return append(out, "batches")
}

// recordFilledTables marks the tables, indexes and kinds of timers that are not empty in a state.
func recordFilledTables(v state.View, filled map[string]bool) {
	for _, kind := range tableTypes {
		for _, name := range tables.Names(v, kind) {
			if tables.Get(v, name).Addr().MethodByName("Len").Call(nil)[0].Int() > 0 {
				filled[name] = true
			}
		}
	}
	timers := tables.Get(v, "timers").Addr().MethodByName("Items").Call(nil)[0]
	for i := range timers.Len() {
		filled[fmt.Sprint("timers of kind ", timers.Index(i).FieldByName("Kind").Uint())] = true
	}
	if !tables.Get(v, "batches").IsNil() {
		filled["batches"] = true
	}
}

// restoredMachine is a machine that applies the same log as a live one, from a restored snapshot.
type restoredMachine struct {
	name string
	m    *fsm.Machine
	// aheadOfLive is how much later the cluster time of the restored machine is than that of the live one.
	aheadOfLive time.Duration
	// If restoredRepeatedly is true, the machine is restored from a new snapshot after each comparison.
	restoredRepeatedly bool
}

// compareAfterRestore applies a log to a live machine. Before the entry with index saved, it restores other machines
// from a snapshot of the live one. Then it applies the remaining entries to all machines, and compares their states.
// entriesPerComparison is the number of entries between two comparisons.
func compareAfterRestore(tb testing.TB, entries []*fsm.Entry, saved, entriesPerComparison int) {
	tb.Helper()
	live := fsm.NewMachine()
	for _, e := range entries[:saved] {
		live.Apply(encodeAndDecodeEntry(tb, e))
	}
	machines := []*restoredMachine{
		{name: "restored once", m: restoreFromSnapshot(tb, live)},
		{name: "restored again and again", m: restoreFromSnapshot(tb, live), restoredRepeatedly: true},
	}
	// The times of parked keys have an origin, which restores move only once the cluster has that feature. So the machine with
	// the later clock is compared up to the raise of the level, and is restored again after it.
	rest := entries[saved:]
	parts := [][]*fsm.Entry{rest}
	if i := slices.IndexFunc(rest, raisesToParkedKeys); i >= 0 {
		parts = [][]*fsm.Entry{rest[:i], rest[i : i+1], rest[i+1:]}
	}
	for _, part := range parts {
		compared := slices.Clone(machines)
		if len(part) != 1 || !raisesToParkedKeys(part[0]) {
			compared = append(compared, &restoredMachine{name: "restored later", m: restoreWithLaterClock(tb, live, 1000*time.Hour), aheadOfLive: 1000 * time.Hour})
		}
		applyAndCompareRestored(tb, live, compared, part, entriesPerComparison)
	}
}

func raisesToParkedKeys(e *fsm.Entry) bool {
	return slices.ContainsFunc(e.Commands, func(c fsm.Command) bool { return int(c.GetRaiseLevel().GetLevel()) >= feature.ParkedKeys.Level() })
}

// applyAndCompareRestored applies entries to a live machine and to the restored machines. It compares the outcome of
// each entry. It also compares the states; comparisonInterval is the number of entries between two such comparisons.
func applyAndCompareRestored(tb testing.TB, live *fsm.Machine, restoredMachines []*restoredMachine, entries []*fsm.Entry, comparisonInterval int) {
	tb.Helper()
	compareRestoredState(tb, restoredMachines[0].name+", before the first entry", live, restoredMachines[0], true)
	begin := live.Stamp().Instant
	for i, e := range entries {
		when := fmt.Sprintf("entry %d of %d, %s after the restore", i, len(entries), e.Stamp.Instant.Sub(begin))
		out := live.Apply(encodeAndDecodeEntry(tb, e))
		for _, w := range restoredMachines {
			e := encodeAndDecodeEntry(tb, e)
			e.Stamp.Instant = e.Stamp.Instant.Add(w.aheadOfLive)
			got := w.m.Apply(e)
			if diff := cmp.Diff(describeOutcome(out, w.aheadOfLive), describeOutcome(got, w.aheadOfLive)); diff != "" {
				tb.Fatalf("%s: the outcome of %s differs (-live +restored):\n%s", w.name, when, diff)
			}
			if last := i+1 == len(entries); i%comparisonInterval == 0 || last {
				compareRestoredState(tb, w.name+", after "+when, live, w, last)
				if w.restoredRepeatedly {
					w.m = restoreFromSnapshot(tb, w.m)
				}
			}
		}
	}
}

// encodeAndDecodeEntry encodes an entry and decodes it again, as another node reads it from its log.
func encodeAndDecodeEntry(tb testing.TB, e *fsm.Entry) *fsm.Entry {
	tb.Helper()
	raw, err := e.Encode()
	if err != nil {
		tb.Fatal(err)
	}
	return decodeEntryOrFail(tb, raw)
}

func decodeEntryOrFail(tb testing.TB, raw []byte) *fsm.Entry {
	tb.Helper()
	e, err := fsm.DecodeEntry(raw)
	if err != nil {
		tb.Fatal(err)
	}
	return e
}

// restoreWithLaterClock restores a snapshot of the machine into another cluster, whose cluster time is later by the
// duration by.
func restoreWithLaterClock(tb testing.TB, m *fsm.Machine, by time.Duration) *fsm.Machine {
	tb.Helper()
	at := m.Stamp()
	at.Instant = at.Instant.Add(by)
	s, err := state.ReadSnapshotAfter(snapshotOf(tb, m), at, 0)
	if err != nil {
		tb.Fatal(err)
	}
	return fsm.Fork(s.View)
}

// compareRestoredState fails the test unless the restored machine w has the same state as the live machine, with all
// times later by w.aheadOfLive. If whole is true, it also compares the indexes, which takes far longer.
func compareRestoredState(tb testing.TB, when string, live *fsm.Machine, w *restoredMachine, whole bool) {
	tb.Helper()
	want := live
	if w.aheadOfLive > 0 {
		want = restoreWithLaterClock(tb, live, w.aheadOfLive)
	}
	a, b := want.View(), w.m.View()
	if a.Hash() != b.Hash() || whole {
		if diff := tables.Differences(a, b); len(diff) > 0 {
			tb.Fatalf("%s: the states differ (-live +restored):\n%s", when, strings.Join(diff, "\n"))
		}
	}
	if bad := b.Check(); whole && len(bad) > 0 {
		tb.Fatalf("%s: the restored state is inconsistent: %s", when, strings.Join(bad, "; "))
	}
}

// describeOutcome lists what an entry did, so that the test can compare two machines. If ahead is not 0, the cluster
// times of the machines differ. Then the list omits the content of runs that were removed from the state, because it
// includes times.
func describeOutcome(o fsm.Outcome, ahead time.Duration) []string {
	out := []string{fmt.Sprintf("%d timers, %d reports fenced, waited %v", o.Timers, o.Fenced, o.Waited)}
	for _, r := range o.Results {
		out = append(out, fmt.Sprintf("result %q seq=%d ids=%q taken=%v ignored=%t refusal=%v", r.RequestID, r.Seq, r.IDs, r.Taken, r.Ignored, r.Refusal))
	}
	for _, e := range o.Effects {
		out = append(out, fmt.Sprintf("effect %d %s", e.Kind, e.ID))
	}
	for _, a := range o.Forgotten {
		out = append(out, "forgotten run "+string(a.Run.ID))
		if ahead == 0 {
			out = append(out, fmt.Sprintf("%x", a.Encode(nil)))
		}
	}
	for _, n := range o.News {
		out = append(out, fmt.Sprintf("news %d of lease %s %s, run %s", n.Kind, n.Worker, n.Lease.State, n.Run))
	}
	return out
}

// TestRecordedLogsContinueAfterRestore applies logs that were recorded from clusters with all kinds of commands. It
// restores a snapshot at a random entry, and continues with the rest of the log.
func TestRecordedLogsContinueAfterRestore(t *testing.T) {
	dirs, err := filepath.Glob(fmt.Sprintf("testdata/golden/level-%d/*", state.NewestLevel))
	if err != nil || len(dirs) == 0 {
		t.Fatalf("found no recorded logs: %v", err)
	}
	chance := rand.New(rand.NewPCG(1, 2))
	for i, dir := range dirs {
		if i%6 != 0 { // test only every sixth log, to save time
			continue
		}
		t.Run(filepath.Base(dir), func(t *testing.T) {
			l, err := golden.Read(dir)
			if err != nil {
				t.Fatal(err)
			}
			entries := make([]*fsm.Entry, len(l.Entries))
			for i, raw := range l.Entries {
				entries[i] = decodeEntryOrFail(t, raw)
			}
			saved := 1 + chance.IntN(len(entries)-1)
			t.Logf("restored after entry %d of %d", saved, len(entries))
			compareAfterRestore(t, entries, saved, 50)
		})
	}
}

// stateFeatures lists the parts of the state that must survive a restore.
func stateFeatures() []stateFeature {
	second := int64(time.Second)
	do := func(cmds ...fsm.Command) func(p *scenarioPlayer) {
		return func(p *scenarioPlayer) { p.t.Helper(); p.applyAll(cmds...) }
	}
	script := func(lines string) func(p *scenarioPlayer) {
		return func(p *scenarioPlayer) { p.t.Helper(); p.playText(lines) }
	}
	once := recordAct(testTenant, "ops", "look")
	once.RequestId = []byte("once")
	return []stateFeature{
		{
			"sticky keys",
			script(chatWorkflows + `worker one 3 say forget class.c=1 keys.c=max=3,idle=1m,age=1h,free=forget
				trigger idle say sticky=c/1
				complete idle.a
				trigger busy say sticky=c/2
				trigger last say sticky=c/3 release
				complete last.a
				trigger held say sticky=c/3`),
			script("trigger more say sticky=c/2"),
		},
		{
			"folders",
			script(keyWithFolder("soft/40s") + `trigger other c.a sticky=c/2
				folder other.a CREATE y
				commit other.a destroy
				lose one` + callOfFolder),
			script("trigger more c.a sticky=c/1"),
		},
		{
			"a raised keep and deleted keys",
			script(keptKey() + keepingWorker("new", "2h") + "delete-key c/2"),
			script("trigger more c.a sticky=c/2 ticket=0\ndelete-key c/3"),
		},
		{
			"resources",
			script(resourceClasses + gpuWorker("one", 5, 24) + loaded("c/a=12", "c/b=12") + asks("c/big=24", "c/huge=30")),
			script("trigger more c.a sticky=c/big"),
		},
		{
			"steps of methods",
			script(firedTimer + `step fired.a plan 1
				fail fired.a
				trigger busy c.a sticky=c/2
				step busy.a pay started`),
			script("trigger more c.a sticky=c/2"),
		},
		{
			"stored keys",
			script(storedClass + `trigger r c.a sticky=c/1
				commit r.a n=1 l=[1] keep=1m timer:soon=b/5s timer:date=b/@20s timer:gone=missing/0s
				trigger s c.a sticky=c/2
				commit s.a n=1 keep=5s
				trigger busy c.a sticky=c/2
				import c/3 n=1 keep=1h`),
			script("trigger more c.a sticky=c/4"),
		},
		{
			"parked keys",
			script(parkedKey + "import c/2 timer:t=a/5s\nimport c/3 n=1 keep=1m\ntrigger r c.a sticky=c/1"),
			script("load c/1 c/2 c/3\npark c/3"),
		},
		{"stored lists", script(keyWithList + "upload c/2 u/1 items:l+=1\nupload c/3 u/1 items:l+=1"), script("import c/2 upload=u/1 n=1\ndelete-key c/1")},
		{"backlogs of timers", script(storedClass + runningTimers(directTimers) + boundKeyWithTimers + "sleep 1m"), script("load c/1")},
		{
			"events of keys",
			script(storedClass + `trigger r c.a sticky=c/1
				commit r.a n=1 event=1
				sleep 1m
				trigger r c.a sticky=c/1
				commit r.a event=2
				trigger s c.a sticky=c/2
				commit s.a event=1
				trigger u c.a sticky=c/3
				commit u.a n=1 keep=1m event:20=1
				import c/4 n=1`),
			script("attach one\ntrigger more c.a sticky=c/4\ncommit more.a event=1"),
		},
		{
			"children with sticky keys",
			script(chatWorkflows + `worker one 1 say
				trigger r say sticky=c/1
				trigger k1 say sticky=c/2 parent=r.a key=1
				trigger k2 say sticky=c/3 parent=r.a key=2`),
			script("trigger more say sticky=c/3"),
		},
		{
			"a loop of messages",
			script(durableFlow + threeMessages + "wait r.a earlier/m/s\nwait r.a earlier/m/s/input.n>3\nevict r.a"),
			script(`push m scope=s {"n":4}`),
		},
		{"finished runs with their output", func(p *scenarioPlayer) {
			p.applyAll(settingsCommand(&limpetv1.Settings{RetentionRuns: 2}))
			p.playText("workflow w NONE a\nworker one 9 w")
			for _, run := range []string{"r", "s", "t", "u"} {
				p.playText("trigger " + run + " w\nstart " + run + ".a")
				id := string(p.task(run + ".a").ID)
				p.applyAll(putLogs(&limpetv1.LogLine{TaskRunId: id, Message: run}), putChunks(&limpetv1.Chunk{TaskRunId: id, Message: []byte(run)}))
				p.playText("complete " + run + ".a\nsleep 4s")
			}
		}, nil},
		{
			"topics",
			func(p *scenarioPlayer) {
				p.applyAll(uploadPart(p.id("used"), 1, "a"), uploadPart(p.id("unused"), 1, "b"), publishAs("p", 0, "chat", "1", "@"+p.id("used")))
				p.advance(time.Minute)
				p.applyAll(publish("chat", "3"), resetChat(), publish("other", "1"))
			},
			do(publish("chat", "more")),
		},
		{"a long queue of a worker", (*scenarioPlayer).fillLongQueue, nil},
		{"idempotency keys of callers", triggerWithCallerKey, triggerWithCallerKey},
		{"remembered requests", do(once), do(once)},
		{"workflows whose names differ only in case", func(p *scenarioPlayer) {
			p.applyAll(putDefinition(p.testCluster, newDefinition("Chat", "a")), putDefinition(p.testCluster, newDefinition("chat", "b")))
		}, func(p *scenarioPlayer) {
			p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "chat"})
		}},
		{"children", script("workflow w HARD a\nworker one 9 w\ntrigger r w\nstart r.a\ntrigger c w parent=r.a key=k"), func(p *scenarioPlayer) {
			p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", ParentRunId: p.id("r"), ParentTaskRunId: p.id("r"), ChildKey: "k"})
		}},
		{"timeouts of queued, assigned, running and retrying tasks", script(`
			workflow w NONE a:timeout=20s;schedule=15s;retries=3;backoff=2
			worker one 3 w
			trigger r w
			trigger s w
			start s.a
			refresh s.a 15s
			worker two 1 w
			trigger t w
			fail t.a
			trigger u w
			trigger v w`), nil},
		{"patience and lent slots", script(`
			workflow long NONE x:timeout=1h
			workflow w SOFT a b<a
			workflow hard HARD a
			worker one 1 long w hard
			trigger q long
			start q.x
			worker two 1 w
			trigger r w desired=one
			trigger c hard parent=q.x desired=one`), nil},
		{"a pause that has not reached all runs", func(p *scenarioPlayer) {
			p.playText("workflow w NONE a:retries=1\nworker one 1 w\ntrigger r w\ntrigger s w\nhold w ttl=10m\ntrigger t w")
			var tasks []taskSpec
			for i := range 600 {
				tasks = append(tasks, taskSpec{name: fmt.Sprint("t", i)})
			}
			p.registerWorkflow("wide", 0, tasks)
			p.playText("trigger u wide\ntrigger v wide\ntrigger x wide\nhold wide")
		}, nil},
		{"sleeps", script("workflow w NONE a:wait=sleep/40s b<a:wait=sleep/5s|event/e\nworker one 2 w\ntrigger r w\ntrigger s w"), nil},
		{"steps of durable tasks", script(durableFlow + `
			trigger s w
			wait r.a sleep/10m|event/e event/f//input.n>1
			spawn r.a k=child l=child/l
			memo r.a m
			remember r.a 4 "v"
			complete k.c
			evict r.a
			wait s.a earlier/e/eu sleep/3h
			branch s.a 1
			worker two 1 w
			trigger t w
			wait t.a event/ended
			push ended`), func(p *scenarioPlayer) {
			p.playText("push e scope=eu {\"n\":1}\npush f {\"n\":2}")
			for t := range p.m.Peek().TaskRuns() {
				if x, _ := p.m.Peek().DurableStep(t.ID, 1, 1); t.Status.Held() && x != nil && x.Kind == state.StepWait {
					name := p.nameOf(string(t.Run)) + ".a"
					p.playText("wait " + name + " sleep/10m|event/e event/f//input.n>1\nwait " + name + " event/g\nevict " + name)
				}
			}
		}},
		{"events and their listeners", script(`
			workflow w NONE a:wait=event/e/input.n>1 b:wait=event/e c:skip=event/f
			worker one 9 w
			trigger r w
			push e {"n":2}
			push none
			trigger q w`), func(p *scenarioPlayer) { p.playText("trigger s w\npush e {\"n\":3}") }},
		{"work that the scheduler has not seen", func(p *scenarioPlayer) {
			p.playText(lendingWorkflowsScript + `
			workflow e NONE a:wait=event/e/input.n>1
			trigger s e
			trigger k1 c parent=r.a key=1
			trigger k2 c parent=r.a key=2
			no-scheduler
			complete k1.x
			push e {"n":2}`)
		}, func(p *scenarioPlayer) { p.withoutScheduler = false }},
		{"lost workers and their places", script(`
			workflow w HARD a b<a
			workflow soft SOFT a b<a
			worker one 3 w soft identity=i incarnation=1 generation=g
			worker two 3 w soft
			worker three 3 w soft
			trigger r w
			trigger s w
			trigger t soft
			trigger u w desired=two
			on-lost w fail
			complete r.a
			lose one
			lose two
			detach three`), script("worker one 3 w soft identity=i incarnation=2 generation=g")},
		{"runs that wait for a lost worker", script(`
			workflow w HARD a b<a
			worker one 2 w
			worker two 2 w
			trigger r w desired=one
			trigger s w desired=one
			trigger t w desired=one
			complete r.a
			lose one`), nil},
		{"runs that restart on another worker if theirs is lost", script(`
			workflow w HARD a b<a
			worker one 1 w
			worker two 1 w
			on-lost w repin
			trigger r w desired=one
			trigger s w desired=one
			trigger t w desired=one on-lost=fail
			trigger u w desired=one on-lost=wait`), func(p *scenarioPlayer) { p.playText("lose one\nattach one") }},
		{"drains and pauses", script(`
			workflow w HARD a b<a
			worker one 1 w
			worker two 1 w
			worker three 1 w
			trigger r w desired=one
			start r.a
			drain one 40s
			drain two
			pause three`), nil},
		{"a worker that was lost often", script("workflow w NONE a\nworker one 1 w\nlose one\nattach one\nlose one\nattach one\nlose one\nattach one"), func(p *scenarioPlayer) { p.playText("lose one\nattach one") }},
		{"revocations and tokens", func(p *scenarioPlayer) {
			p.applyAll(keepToken(p.id("short"), "short", time.Minute), keepToken(p.id("long"), "long", 48*time.Hour), keepToken(p.id("other"), "other", time.Hour))
			p.applyAll(revokeToken(testTenant, p.id("short"), time.Minute), revokeToken(testTenant, p.id("long"), 48*time.Hour), revokeToken(testTenant, p.id("ever"), 0))
		}, func(p *scenarioPlayer) {
			p.apply(revokeToken(testTenant, p.id("short"), time.Minute), revokeToken(testTenant, p.nextID(), time.Minute), keepToken(p.id("long"), "long", time.Hour))
		}},
		{"signing keys", do(signingKeyCommand("k2"), signingKeyCommand("k3")), func(p *scenarioPlayer) {
			p.applyAll(&limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: testTenant, OnlyKeyId: "k3", Actor: "ops"}}})
			p.applyAll(signingKeyCommand("k4"))
		}},
		{"schedules", func(p *scenarioPlayer) {
			p.registerWorkflowWithCrons("@daily", "@hourly")
			p.applyAll(putSchedules(
				&limpetv1.ScheduleSpec{Id: p.id("cron"), Workflow: "w", Name: "nightly", Cron: "@daily"}, &limpetv1.ScheduleSpec{Id: p.id("off"), Workflow: "w", Name: "off", Cron: "@daily"},
				&limpetv1.ScheduleSpec{Id: p.id("fired"), Workflow: "w", Due: 2 * second}, &limpetv1.ScheduleSpec{Id: p.id("once"), Workflow: "w", Due: int64(time.Hour)},
			))
			p.applyAll(fireSchedule(p.id("fired"), 2*second, 2*second, 0), fireSchedule(p.id("cron"), 0, 0, 60*second), enableCronCommand(p.id("off"), false))
		}, func(p *scenarioPlayer) {
			for _, x := range p.m.Peek().DueSchedules(int64(p.now), 9, "", skipNoTenant) {
				next := int64(0)
				if x.Cron != "" {
					next = int64(p.now) + 60*second
				}
				p.apply(fireSchedule(string(x.ID), x.Due, x.Due, next))
			}
			p.apply(enableCronCommand(p.id("off"), true))
		}},
		{"idempotency keys", func(p *scenarioPlayer) {
			p.names["v"] = string(p.registerWorkflowWithKeys("w", time.Minute, 0).ID)
			p.names["u"] = string(p.registerWorkflowWithKeys("u", 48*time.Hour, 1).ID)
			p.useIdempotencyKeys()
		}, (*scenarioPlayer).useIdempotencyKeys},
		{"places at concurrency limits", func(p *scenarioPlayer) {
			for i := definition.GroupRoundRobin; i <= definition.CancelQueuedExceptOldest; i++ {
				f := oneLimitWorkflow(i%2 == 0, concurrencyLimit(i, 1, "input.user"))
				f.name, f.retries, f.backoff, f.scheduleTimeout = fmt.Sprint("w", i), 1, 3, 30*time.Second
				p.registerWorkflowWithLimits(f)
				p.registerNamedWorker(fmt.Sprint("worker", i), 9, nil, f.name+":t0")
				p.attach(fmt.Sprint("worker", i), "n1")
				p.useConcurrencyLimits(f.name)
			}
		}, func(p *scenarioPlayer) {
			for i := definition.GroupRoundRobin; i <= definition.CancelQueuedExceptOldest; i++ {
				p.useConcurrencyLimits(fmt.Sprint("w", i))
			}
		}},
		{"limits that are computed for each run", func(p *scenarioPlayer) {
			f := limitedWorkflow{name: "w", taskLimits: [][]*limpetv1.Concurrency{nil}, scheduleTimeout: time.Hour}
			for _, key := range []string{"input.user", "input.team"} {
				f.limits = append(f.limits, &limpetv1.Concurrency{Expression: key, MaxRuns: 1, MaxRunsExpression: "input.seats", Strategy: int32(definition.GroupRoundRobin)})
			}
			p.registerWorkflowWithLimits(f)
			p.registerNamedWorker("one", 9, nil, "w:t0")
			p.attach("one", "n1")
			for range 4 {
				p.triggerWithInput(p.nextID(), "w", `{"user":"ada","team":"red","seats":2}`)
			}
		}, func(p *scenarioPlayer) { p.triggerWithInput(p.nextID(), "w", `{"user":"bob","team":"red","seats":3}`) }},
		{"limits that workflows share", func(p *scenarioPlayer) {
			for _, name := range []string{"w", "v"} {
				f := oneLimitWorkflow(false, sharedConcurrency(definition.GroupRoundRobin, 2, "input.user"))
				f.name = name
				p.registerWorkflowWithLimits(f)
			}
			p.registerNamedWorker("one", 9, nil, "w:t0", "v:t0")
			p.attach("one", "n1")
			p.useConcurrencyLimits("w")
			p.useConcurrencyLimits("v")
		}, func(p *scenarioPlayer) { p.useConcurrencyLimits("v") }},
		{"windows of rate limits", func(p *scenarioPlayer) {
			p.registerWorkflowWithRateLimits(rateLimitedWorkflow{name: "w", scheduleTimeout: time.Hour, rates: append(apiRateLimit(1), &limpetv1.RateLimit{Key: "k", KeyExpression: "input.user", Units: 1, LimitExpression: "2", Window: minuteWindow})})
			p.registerNamedWorker("one", 50, nil, "w:t0")
			p.attach("one", "n1")
			p.applyAll(putRateLimitCommand("api", 3, 50*time.Second), putRateLimitCommand("other", 3, time.Hour), putRateLimitCommand("paused", 1, time.Hour))
			p.applyAll(pauseRateLimitCommand("paused", int64(p.now.Add(time.Minute))+1))
			for i := range 5 {
				p.triggerWithInput(fmt.Sprint("r", i), "w", `{"user":"ada"}`)
			}
		}, func(p *scenarioPlayer) { p.triggerWithInput(p.nextID(), "w", `{"user":"bob"}`) }},
		{"batches", func(p *scenarioPlayer) {
			p.registerVersion(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{
				Name: "t0", Action: "w:t0", ScheduleTimeout: int64(time.Hour), ExecutionTimeout: int64(time.Hour), Batch: &limpetv1.Batch{MaxSize: 3, MaxInterval: 20 * second},
			}}})
			p.registerNamedWorker("one", 2, nil, "w:t0")
			p.attach("one", "n1")
			p.startRuns("a", "b", "c", "d")
		}, func(p *scenarioPlayer) { p.startRuns(p.nextID()) }},
		{"filters", func(p *scenarioPlayer) {
			p.registerWorkflowWithFilters("w", &limpetv1.DefaultFilter{Scope: "eu", Expression: "true", Payload: []byte("{}")})
			p.applyAll(putFilter(p.id("f"), "w", "us", "true", "{}"), putFilter(p.id("g"), "w", "us", "false", "{}"))
			p.push("go")
		}, func(p *scenarioPlayer) { p.apply(deleteFilter(p.id("f"))); p.push("go") }},
		{"webhooks", func(p *scenarioPlayer) {
			p.applyAll(putWebhook("github", p.id("hook"), "'go'"), putWebhook("other", p.id("other"), "'go'"))
			p.pushFromWebhook(p.id("hook"), p.nextID())
			p.deliver(p.id("hook"), "go", 1)
		}, func(p *scenarioPlayer) {
			p.pushFromWebhook(p.id("hook"), p.nextID())
			p.deliver(p.id("hook"), "go", 1)
			p.apply(deleteWebhook("other"))
		}},
		{"a tenant that is being deleted", func(p *scenarioPlayer) {
			a := p.createTenant("acme", nil)
			p.applyAll(p.tenantWorkflowCommand(a), p.tenantRunsCommand(a, runSpecs(300)...))
			p.addTenantWorker(a, "theirs")
			p.applyAll(pushTenantEventCommand(a, p.nextID()), withTenant(a, keepToken(p.nextID(), "theirs", time.Hour)))
			p.withoutScheduler = true // without this, the test cluster would apply the next step of the deletion at once
			p.applyAll(deleteTenant(a, true))
		}, nil},
		{"a tenant with limits", func(p *scenarioPlayer) {
			a := p.createTenant("acme", &limpetv1.TenantLimits{NewRuns: new(int64(3)), LiveRuns: new(int64(8))})
			p.applyAll(p.tenantWorkflowCommand(a))
			p.applyAll(p.tenantRunsCommand(a, runSpecs(3)...))
		}, func(p *scenarioPlayer) {
			p.apply(p.tenantRunsCommand(p.id("acme"), runSpecs(3)...))
			p.apply(p.tenantRunsCommand(p.id("acme"), runSpecs(1)...))
		}},
		{"workflows with earlier versions", func(p *scenarioPlayer) {
			for _, tasks := range [][]string{{"a"}, {"a", "b"}, {"a", "b", "c"}} {
				p.registerVersion(newDefinition("w", tasks...))
			}
			p.registerWorkflowForEvents("e", "paid", "order:*")
			p.playText("trigger r w")
		}, func(p *scenarioPlayer) {
			p.registerVersion(newDefinition("w", "a"))
			p.push("paid")
			p.playText("trigger s w")
		}},
		{"queued runs by priority and label", script(`
			workflow w NONE a
			workflow l NONE a:label=gpu=a100;required=yes
			worker one 1 gpu=a100 w l
			worker two 2 l
			trigger r w
			trigger s w priority=1
			trigger t w priority=3
			trigger u w label=gpu:none
			trigger v l`), func(p *scenarioPlayer) {
			if held := slices.Collect(p.m.Peek().Assignments(state.WorkerID(p.id("one")))); len(held) > 0 {
				p.applyAll(reportCommand("completed", string(held[0].ID), -1, ""))
			}
		}},
	}
}

// applyAll applies commands one by one, and fails if one is refused.
func (b *testCluster) applyAll(cmds ...fsm.Command) {
	b.t.Helper()
	for _, c := range cmds {
		if res := b.apply(c); res.Refusal != nil {
			b.t.Fatalf("%v is refused: %v", c, res.Refusal)
		}
	}
}

func signingKeyCommand(id string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: &limpetv1.PutKey{Id: id, Private: []byte("s"), Public: []byte("p")}}}
}

// retireOtherKeysCommand returns a command that removes all signing keys except one.
func retireOtherKeysCommand(keptKeyID string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: testTenant, OnlyKeyId: keptKeyID, Actor: "ops"}}}
}

// useIdempotencyKeys triggers runs with idempotency keys, and cancels one of the runs.
func (p *scenarioPlayer) useIdempotencyKeys() {
	p.t.Helper()
	for _, name := range []string{"v", "u"} {
		v, ok := p.m.Peek().Version(state.VersionID(p.id(name)))
		if !ok {
			p.t.Fatalf("no version %s", name)
		}
		for _, key := range []string{"one", "two", p.nextID()} {
			if res := p.trigger(p.runSpecWithKey(v, key)); res.Refusal != nil {
				p.t.Fatal(res.Refusal)
			} else if key == "two" {
				p.apply(cancelRunsCommand(res.IDs...))
			}
		}
	}
}

// useConcurrencyLimits starts three runs for one user and one for another, in a workflow with concurrency limits. Then
// it completes one task run that a worker holds.
func (p *scenarioPlayer) useConcurrencyLimits(workflow string) {
	p.t.Helper()
	for _, user := range []string{"ada", "ada", "bob", "ada"} {
		p.triggerWithInput(p.nextID(), workflow, fmt.Sprintf(`{"user":%q}`, user))
	}
	for t := range p.m.Peek().TaskRuns() {
		if v, _ := p.m.Peek().Version(t.Version); t.Status.Held() && v.Name == workflow {
			p.apply(reportCommand("completed", string(t.ID), -1, ""))
			return
		}
	}
}

func triggerWithCallerKey(p *scenarioPlayer) {
	p.playLines("workflow w NONE a")
	p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", CallerKey: "k", CallerKeyTtl: int64(time.Hour)})
}
