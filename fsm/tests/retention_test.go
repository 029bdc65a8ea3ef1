package fsm_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func cancelRunsCommand(ids ...string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: ids}}}
}

// newFinishedRuns returns a machine with the given number of runs, which ended one after the other.
func newFinishedRuns(t *testing.T, runs int) (b *testCluster, ids []string) {
	t.Helper()
	b = newTestCluster(t)
	b.skipsInvariantChecks = true
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	ids = generate(runs, func(int) string { return b.nextID() })
	b.apply(triggerCommand(generate(runs, func(i int) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: ids[i], Workflow: "w"} })...))
	b.apply(cancelRunsCommand(ids...))
	return b, ids
}

// Each entry removes a limited number of old runs, so that it takes a limited time. If there are far too many, it
// removes an eighth of them, so that they cannot pile up.
func TestRemovedRunsPerEntryAreLimited(t *testing.T) {
	for _, c := range []struct {
		runs, kept int
		want       []int // the number of runs that each entry removes
	}{
		{100, 90, []int{10, 0}},
		{100, 10, []int{64, 26, 0}},
		{600, 81, []int{64, 64}}, // 519 runs are above the limit, and an eighth of them is still the minimum of 64
		{600, 80, []int{65, 64}},
		{2048*8 + 100, 92, []int{2048, 1793}}, // an eighth of 16,392 runs is above the maximum of 2,048; then an eighth of 14,344 runs is removed
	} {
		b, ids := newFinishedRuns(t, c.runs)
		b.apply(settingsCommand(&limpetv1.Settings{RetentionRuns: int32(c.kept), RetentionAge: int64(time.Hour)}))
		b.now = b.now.Add(15 * time.Second)
		next := 0
		for i, want := range c.want {
			gone := b.m.Begin(state.Stamp{Instant: b.now}).Forgotten
			if len(gone) != want {
				t.Errorf("with %d runs, of which %d may stay, entry %d removes %d, want %d", c.runs, c.kept, i, len(gone), want)
			}
			for _, a := range gone {
				if string(a.Run.ID) != ids[next] {
					t.Fatalf("run %s is removed before the older run %s", a.Run.ID, ids[next])
				}
				next++
			}
		}
	}
}

// The output of a run is removed with the run, and no longer counts for the limit.
func TestRemovedRunFreesItsOutput(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 5 w", "trigger r w", "trigger s w")
	var ids []state.TaskRunID
	for _, run := range []string{"r", "s"} {
		id := p.task(run + ".a").ID
		ids = append(ids, id)
		p.apply(putLogs(&limpetv1.LogLine{TaskRunId: string(id), Message: "one"}, &limpetv1.LogLine{TaskRunId: string(id), Message: "two"}))
		p.apply(putChunks(&limpetv1.Chunk{TaskRunId: string(id), Index: 0}, &limpetv1.Chunk{TaskRunId: string(id), Index: 1}))
	}
	p.playLines("complete r.a", "sleep 10m")
	for i, want := range []string{"", "one two 0 1"} {
		var said []string
		for l := range p.m.View().Logs(ids[i]) {
			said = append(said, l.Message)
		}
		for c := range p.m.View().Chunks(ids[i], 0, 0) {
			said = append(said, fmt.Sprint(c.Index))
		}
		if got := strings.Join(said, " "); got != want {
			t.Errorf("the output of run %d is %q, want %q", i, got, want)
		}
	}
	verifyReplay(t, p.testCluster)
}

// When a run is removed from the state, all its data must be removed with it, because nothing would remove it later.
func TestRemovedRunLeavesNoRecords(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow parent HARD a", "workflow child SOFT b c", "worker one 5 parent child", "trigger r parent", "start r.a",
		"trigger kid child parent=r.a key=k", "trigger other child parent=r.a", "complete kid.b", "complete other.b", "complete other.c")
	p.apply(putLogs(&limpetv1.LogLine{TaskRunId: string(p.task("kid.c").ID)}), putChunks(&limpetv1.Chunk{TaskRunId: string(p.task("r.a").ID)}))
	left := func() (kinds []byte) {
		for _, f := range frames(t, p.m.View()) {
			if f.kind >= 9 && f.kind <= 17 && !slices.Contains(kinds, f.kind) {
				kinds = append(kinds, f.kind)
			}
		}
		return kinds
	}
	if got, want := left(), []byte{9, 10, 11, 12, 16, 17}; !slices.Equal(got, want) {
		t.Fatalf("there are records of the kinds %v, want %v: runs, task runs, pins, children, lines and chunks", got, want)
	}
	p.playLines("complete kid.c", "complete r.a", "sleep 10m")
	if got := left(); len(got) > 0 {
		t.Errorf("the state still contains records of the kinds %v", got)
	}
	verifyReplay(t, p.testCluster)
}

// If a task spawns a child again, it gets the same child, even if the child has ended and was removed from the state. A
// child that failed is spawned anew, because the next attempt of the parent could never succeed otherwise.
func TestRemovedChildIsNotSpawnedAgain(t *testing.T) {
	for end, same := range map[string]bool{"complete": true, "fail": false, "give up": true} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow parent NONE a:timeout=5h", "workflow child NONE b", "worker one 5 parent child", "trigger r parent", "start r.a", "trigger kid child parent=r.a key=k")
		switch end {
		case "give up":
			p.reportTaskRun("cancelled", "kid.b", -1, "")
		default:
			p.playLines(end + " kid.b")
		}
		p.advance(10 * time.Minute)
		if _, ok := p.m.View().Run(state.RunID(p.id("kid"))); ok {
			t.Fatalf("%s: the child is still in the state", end)
		}
		p.playLines("trigger again child parent=r.a key=k")
		if got := p.names["again"] == p.names["kid"]; got != same || p.last.Ignored != same {
			t.Errorf("%s: the second spawn returns the same child: %t, want %t (%+v)", end, got, same, p.last)
		}
		verifyReplay(t, p.testCluster)
	}
}

// When the failed child of an earlier attempt is removed from the state, the child of the next attempt must stay.
func TestRemovedChildKeepsLaterChild(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow parent NONE a:timeout=5h;retries=1", "workflow child NONE b:timeout=5h", "worker one 5 parent child", "trigger r parent", "start r.a",
		"trigger first child parent=r.a key=k", "fail first.b", "fail r.a", "start r.a", "trigger second child parent=r.a key=k", "start second.b", "sleep 10m")
	if p.names["first"] == p.names["second"] || isFound(p.m.View().Run(state.RunID(p.id("first")))) {
		t.Fatal("the next attempt has the failed child, or the failed child is still in the state")
	}
	if p.playLines("trigger again child parent=r.a key=k"); p.names["again"] != p.names["second"] {
		t.Error("the current attempt gets another child than before")
	}
	verifyReplay(t, p.testCluster)
}

// A lost worker with an identity may come back after a weekend. But if another worker has its identity, it is removed
// like any other lost worker.
func TestReplacedWorkerIsRemoved(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 1 w identity=i generation=g1", "lose one", "worker two 1 w identity=i generation=g2", "sleep 59m")
	if !isFound(p.m.View().Worker(state.WorkerID(p.id("one")))) {
		t.Error("the replaced worker is removed in less than an hour")
	}
	p.playLines("sleep 1m")
	if isFound(p.m.View().Worker(state.WorkerID(p.id("one")))) || !isFound(p.m.View().Worker(state.WorkerID(p.id("two")))) {
		t.Error("after an hour the replaced worker still exists, or the new worker is missing")
	}
}

// A lost worker stays as long as a run is pinned to it, because it may come back for the run.
func TestLostWorkerStaysWhileRunsArePinned(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	known := func() string {
		return strings.Join(slices.DeleteFunc([]string{"before", "after", "none"}, func(name string) bool {
			return !isFound(p.m.View().Worker(state.WorkerID(p.id(name))))
		}), " ")
	}
	p.playLines("workflow w HARD a:schedule=100h", "workflow v SOFT a:schedule=100h", "worker before 1 w", "worker after 1 v", "worker none 1 w",
		"trigger r w desired=before", "lose before", "lose after", "lose none", "trigger s v desired=after", "sleep 2h")
	if got := known(); got != "before after" {
		t.Errorf("after 2 h there are the workers %q, want the two that runs are pinned to", got)
	}
	p.playLines("cancel r", "sleep 1ms")
	if got := known(); got != "after" {
		t.Errorf("after the end of one run there are the workers %q, want the worker of the other run", got)
	}
	p.playLines("release s", "sleep 1ms")
	if got := known(); got != "" {
		t.Errorf("without a pin there are the workers %q, want none", got)
	}
	verifyReplay(t, p.testCluster)
}

// Lost workers are removed early if all workers use more than half of their limit. Their processes still have ten
// minutes to come back.
func TestLostWorkersMakeRoomForOthers(t *testing.T) {
	for workers, want := range map[int]int{128: 128, 129: 129 - 64} { // each worker uses 1/256 of the limit
		b := newTestCluster(t)
		b.skipsInvariantChecks = true
		for i := range workers {
			name := fmt.Sprint("w", i)
			b.registerWorker(&limpetv1.RegisterWorker{WorkerId: b.nextID(), Name: name, Labels: []*limpetv1.Label{{Key: "k", Text: strings.Repeat("x", fsm.MaxRegistration-1000)}}})
			b.loseWorker(name)
		}
		b.advanceUntilJustBefore(10 * time.Minute)
		if n := b.m.View().Counts().Workers; n != workers {
			t.Errorf("after less than 10 min %d of %d workers exist", n, workers)
		}
		b.advanceToWaitEnd()
		if n := b.m.View().Counts().Workers; n != want {
			t.Errorf("after 10 min %d of %d workers exist, want %d", n, workers, want)
		}
	}
}

// TestMachinesRemoveSameRuns applies one log to two machines. The second machine starts from a snapshot in the middle.
// Both must remove the same finished runs.
func TestMachinesRemoveSameRuns(t *testing.T) {
	b := newTestCluster(t)
	b.registerOneWorker(10)
	b.apply(settingsCommand(&limpetv1.Settings{RetentionAge: int64(time.Hour), RetentionRuns: 3}))
	half := 0
	for i := range 40 {
		b.completeRun(fmt.Sprint("r", i), i%2 == 0)
		b.now = b.now.Add(7 * time.Second)
		if i == 20 {
			half = len(b.entries)
		}
	}
	play := func(m *fsm.Machine, entries []*fsm.Entry) (out []byte) {
		for _, e := range entries {
			for _, a := range m.Apply(e).Forgotten {
				out = a.Encode(out)
			}
		}
		return out
	}
	whole := fsm.NewMachine()
	first := play(whole, b.entries[:half])
	var snap bytes.Buffer
	if err := whole.View().WriteSnapshot(&snap); err != nil {
		t.Fatal(err)
	}
	second := play(whole, b.entries[half:])
	restored, err := fsm.ReadSnapshot(&snap)
	if err != nil {
		t.Fatal(err)
	}
	if len(first) == 0 || len(second) == 0 || !bytes.Equal(second, play(restored, b.entries[half:])) {
		t.Fatalf("%d and %d bytes of runs were forgotten; the machine from the snapshot must return the same", len(first), len(second))
	}
	if whole.View().Hash() != restored.View().Hash() {
		t.Fatal("the states of the two machines differ")
	}
}

// TestFinishedRunsDoNotPileUp finishes far more runs than the state keeps. The state must never contain more than the
// runs of the last minute and a few others.
func TestFinishedRunsDoNotPileUp(t *testing.T) {
	const perSecond, seconds, kept = 20, 400, 100
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	b.registerOneWorker(perSecond)
	b.apply(settingsCommand(&limpetv1.Settings{RetentionAge: int64(time.Hour), RetentionRuns: kept}))
	total, forgotten := 0, 0
	for range seconds {
		var trigger, done []fsm.Command
		for range perSecond {
			id := b.nextID()
			total++
			trigger = append(trigger, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
				TenantId: testTenant, Runs: []*limpetv1.RunSpec{{RunId: id, Workflow: "w"}},
			}}})
			done = append(done, reportCommand("completed", id, 0, ""))
		}
		b.apply(trigger...)
		b.apply(done...)
		b.entries = nil
		b.now = b.now.Add(time.Second)
		forgotten += len(b.m.Begin(state.Stamp{Instant: b.now, Wall: int64(b.now)}).Forgotten)
		if c := b.m.Peek().Counts(); c.Runs > 61*perSecond+kept || c.TaskRuns != c.Runs {
			t.Fatalf("after %d runs the state contains %+v", total, c)
		}
	}
	if kept := b.m.Peek().Counts().Runs; forgotten+kept > total || forgotten < total/2 {
		t.Fatalf("of %d runs %d were returned as forgotten, and %d are still in the state", total, forgotten, kept)
	}
}

// Lost workers stay as long as runs are pinned to them. When there were 64 of them, no other lost worker was removed,
// until there was no room for new workers.
func TestPinnedWorkersDoNotDelayRemovalOfOthers(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a b<a:wait=event/approved")
	for i := range 70 {
		p.playLines(fmt.Sprintf("worker w%d 1 w", i), fmt.Sprintf("trigger r%d w desired=w%d", i, i), fmt.Sprintf("complete r%d.a", i), fmt.Sprint("lose w", i))
	}
	p.playLines("sleep 1s", "worker other 1 w", "lose other", "sleep 2h")
	if isFound(p.m.View().Worker(state.WorkerID(p.id("other")))) {
		t.Error("a worker that no run needs still exists 2 h after its loss")
	}
	if n := p.m.View().Counts().Workers; n != 70 {
		t.Errorf("%d workers exist, want the 70 that runs are pinned to", n)
	}
}
