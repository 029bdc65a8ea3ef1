package fsm_test

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// lead makes one log entry exactly as the leader does: it applies the commands, makes a single pass of the scheduler, and
// creates a view for readers.
func (b *testCluster) lead(cmds ...fsm.Command) *fsm.Entry {
	draft := b.m.Draft(state.Stamp{Instant: b.now, Wall: int64(b.now) + 1})
	for _, r := range draft.Add(cmds...) {
		if r.Refusal != nil {
			b.t.Fatal(r.Refusal)
		}
	}
	scheduler.Decide(draft, state.Cursor{})
	b.m.View()
	return draft.Entry()
}

// newChatCluster returns a cluster with four workers for the one-task workflow "w". With hasKey, the field chat of the
// input is the sticky key. With hasLimit, only one run of each chat runs at a time.
func newChatCluster(tb testing.TB, hasKey, hasLimit bool) *testCluster {
	tb.Helper()
	b := newTestCluster(tb)
	def := &limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{
		{Name: "a", Action: "w:a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}},
	}}
	var labels []*limpetv1.Label
	if hasKey {
		def.StickyKey = &limpetv1.StickyKeyDeclaration{Space: "chat", Expression: "input.chat"}
		labels = []*limpetv1.Label{{Key: limpetv1.StickyKeyPrefix + "chat", Text: "max=10000 idle=1h"}}
	}
	if hasLimit {
		limit := concurrencyLimit(definition.GroupRoundRobin, 1, "input.chat")
		limit.Name, limit.TenantScoped = limpetv1.StickyKeyPrefix+"chat", true
		def.Concurrency = []*limpetv1.Concurrency{limit}
	}
	b.lead(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(tb, def),
	}}})
	for i := range 4 {
		b.registerNamedWorker(fmt.Sprint("worker ", i), 250, labels, "w:a")
		b.attach(fmt.Sprint("worker ", i), "node-1")
	}
	return b
}

// chatTrigger returns the command that starts a run of a chat, with the results of its expressions.
func (b *testCluster) chatTrigger(run string, chat int) fsm.Command {
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
		TenantId: testTenant,
		Runs:     []*limpetv1.RunSpec{{RunId: run, Workflow: "w", Input: fmt.Appendf(nil, `{"chat":"c%d"}`, chat)}},
	}}}
	b.expressionEvaluator.Fill(b.m.Peek, cmd)
	return cmd
}

// A second entry for the assignment would add a disk write and a round trip to each run of a busy key.
func TestResultAndNextAssignmentOfKeyShareEntry(t *testing.T) {
	b := newChatCluster(t, true, true)
	runs := generate(20, func(int) string { return b.nextID() })
	for _, run := range runs {
		b.lead(b.chatTrigger(run, 1))
	}
	worker := b.m.Peek().MustTaskRun(state.TaskRunID(runs[0])).Worker
	for i, next := range runs[1:] {
		cmds := b.lead(reportCommand("completed", runs[i], 0, "")).Commands
		if len(cmds) != 2 || cmds[1].GetAssign().GetTaskRunId() != next || cmds[1].GetAssign().GetWorkerId() != string(worker) {
			t.Fatalf("the entry with result %d is %v, want the result and the assignment of %s to %s", i, cmds, next, worker)
		}
	}
}

func TestRunsKeepTheTimerOfTheirKey(t *testing.T) {
	b := newChatCluster(t, true, true)
	began := b.now
	for _, step := range []struct {
		at, wantTimer time.Duration
		hasRun        bool
	}{
		{0, time.Hour, true},
		{20 * time.Minute, time.Hour, true},
		{time.Hour, 80 * time.Minute, false},
	} {
		b.now = began.Add(step.at)
		b.lead()
		if run := b.nextID(); step.hasRun {
			b.lead(b.chatTrigger(run, 1))
			b.lead(reportCommand("completed", run, 0, ""))
		}
		if timer, _ := b.m.Peek().NextTimer(); timer.Sub(began) != step.wantTimer || b.m.Peek().CountBindings() != 1 {
			t.Fatalf("after %v: got %d keys and a timer at %v, want 1 and %v", step.at, b.m.Peek().CountBindings(), timer.Sub(began), step.wantTimer)
		}
	}
	b.now = began.Add(80 * time.Minute)
	if b.lead(); b.m.Peek().CountBindings() != 0 {
		t.Error("the key is still bound an hour after its last run")
	}
}

func TestAssignmentsOfOneSpaceShareTheirNews(t *testing.T) {
	b := newChatCluster(t, true, false)
	first := b.nextID()
	b.lead(b.chatTrigger(first, 1))
	b.lead(reportCommand("completed", first, 0, ""))
	b.lead(generate(5, func(i int) fsm.Command { return b.chatTrigger(b.nextID(), []int{1, 2, 1, 3, 4}[i]) })...)
	got := map[state.KeyState]int{}
	for _, n := range currentNews(b.m) {
		got[n.KeyState] = 1 + n.Repeats
	}
	if want := (map[state.KeyState]int{state.KeyWarm: 2, state.KeyCold: 3}); !maps.Equal(got, want) || len(currentNews(b.m)) != len(want) {
		t.Errorf("got the news %+v, want one for each of %v", currentNews(b.m), want)
	}
}

func TestKeysOfOtherSpacesAndTenantsAreToldApart(t *testing.T) {
	id := state.NewKeyID("t", "chat", "a/b")
	for other, want := range map[state.KeyID]bool{"t/chat/c": true, "t/chat/a/b": true, "t/chats/a/b": false, "t/cha/t": false, "u/chat/a/b": false} {
		if id.HasSpaceOf(other) != want || other.HasSpaceOf(id) != want {
			t.Errorf("%s and %s: want %t", id, other, want)
		}
	}
}

// BenchmarkRunOnLeader measures all work of the leader's state machine for a one-task run: its expressions, its commands,
// the scheduler, the views, and the removal of the finished run. The runs belong to 10,000 warm chats, and the
// state has as many finished runs and stored results as under full load.
func BenchmarkRunOnLeader(b *testing.B) {
	for _, c := range []struct {
		name             string
		hasKey, hasLimit bool
		runsPerEntry     int
	}{
		{"plain", false, false, 50},
		{"bulk", false, false, 500},
		{"key", true, false, 50},
		{"key-and-limit", true, true, 100},
	} {
		b.Run(c.name, func(b *testing.B) {
			const chats, runsPerSecond = 10_000, 4000
			random := rand.New(rand.NewPCG(1, 0))
			cluster := newChatCluster(b, c.hasKey, c.hasLimit)
			cluster.lead(settingsCommand(&limpetv1.Settings{RetentionRuns: 1}))
			runs, cmds := make([]string, c.runsPerEntry), make([]fsm.Command, c.runsPerEntry)
			play := func(count int, chatOf func(run int) int) {
				for n := 0; n < count; n += len(runs) {
					cluster.now = cluster.now.Add(time.Duration(len(runs)) * time.Second / runsPerSecond)
					for i := range runs {
						runs[i] = cluster.nextID()
						cmds[i] = cluster.chatTrigger(runs[i], chatOf(n+i))
						cmds[i].RequestId, cmds[i].Remember = binary.BigEndian.AppendUint64(nil, random.Uint64()), true
					}
					cluster.lead(cmds...)
					for i, run := range runs {
						cmds[i] = reportCommand("completed", run, 0, "")
					}
					cluster.lead(cmds...)
				}
			}
			play(12*chats, func(run int) int { return run % chats })
			b.ReportAllocs()
			b.ResetTimer()
			// The chats are random, but those of one entry are all different.
			play(b.N, func(run int) int { return random.IntN(chats/len(runs))*len(runs) + run%len(runs) })
		})
	}
}
