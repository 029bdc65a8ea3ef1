package fsm_test

import (
	"bytes"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// stateBytes returns the size of the whole state in bytes.
func (b *testCluster) stateBytes() int {
	b.t.Helper()
	var out bytes.Buffer
	if err := b.m.View().WriteSnapshot(&out); err != nil {
		b.t.Fatal(err)
	}
	return out.Len()
}

// newByteLimitedCluster returns a cluster whose runs may have at most maxBytes of payloads together. run is the ID of a
// run with a task on its worker.
func newByteLimitedCluster(t *testing.T, maxBytes int64) (b *testCluster, run string) {
	t.Helper()
	b = newTestCluster(t)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveBytes: maxBytes}}}})
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a", opts: map[string]string{"retries": "1000", "schedule": "1s"}}})
	b.registerNamedWorker("x", 1, nil, "w:a")
	b.attach("x", "n")
	run = b.nextID()
	b.apply(triggerCommand(&limpetv1.RunSpec{RunId: run, Workflow: "w"}))
	return b, run
}

func triggerCommand(s ...*limpetv1.RunSpec) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: testTenant, Runs: s}}}
}

// The texts in these commands used to be stored at any length, and counted towards no limit. Some hundred requests
// filled the memory of every node, also after a restart.
func TestLongTextsAreLimited(t *testing.T) {
	const calls, most = 100, 1 << 20
	long := strings.Repeat("x", 1<<20)
	for name, call := range map[string]func(b *testCluster, run string) fsm.Command{
		"key of a child": func(b *testCluster, _ string) fsm.Command {
			return triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", ParentTaskRunId: b.nextID(), ChildKey: long})
		},
		"labels of a trigger": func(b *testCluster, _ string) fsm.Command {
			return triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "a", Text: long}}}})
		},
		"level of a line": func(_ *testCluster, run string) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{TenantId: testTenant, Lines: []*limpetv1.LogLine{{TaskRunId: run, Level: long}}}}}
		},
		"reason of a drain": func(b *testCluster, _ string) fsm.Command {
			b.registerNamedWorker("y", 1, nil, "w:a")
			delete(b.names, "y")
			return &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
				TenantId: testTenant, WorkerId: b.last.IDs[0], Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Reason: long,
			}}}
		},
		"reason of an exit": func(b *testCluster, _ string) fsm.Command {
			b.registerWorker(&limpetv1.RegisterWorker{WorkerId: b.nextID(), Name: "y", Incarnation: "i"})
			return &limpetv1.Command{Kind: &limpetv1.Command_ReportExit{ReportExit: &limpetv1.ReportExit{TenantId: testTenant, WorkerId: b.last.IDs[0], Incarnation: "i", Reason: long}}}
		},
	} {
		b, run := newByteLimitedCluster(t, most)
		for range calls {
			b.apply(call(b, run))
		}
		if n := b.stateBytes(); n > 8*most+calls*2048 {
			t.Errorf("%s: the state has %d bytes after %d calls, which is more than the limit allows", name, n, calls)
		}
	}
}

// The scope of an event may be as long as its payload, and counts for the size of the stored events.
func TestScopesOfEventsHaveALimit(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	for range 100 {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: testTenant, Events: []*limpetv1.Event{{Id: b.nextID(), Key: "k", Scope: strings.Repeat("x", 1<<20)}},
		}}})
	}
	if n := b.stateBytes(); n > 65<<20 {
		t.Errorf("the state has %d bytes of events, want at most 65 MiB", n)
	}
}

// The error of a task run counts towards the limit for payloads, like its output.
func TestErrorsCountAsPayload(t *testing.T) {
	b, run := newByteLimitedCluster(t, 1<<20)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{TenantId: testTenant, TaskRunId: run, Error: strings.Repeat("x", 1<<20), NoRetry: true}}})
	if res := b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Input: []byte("{}")})); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
		t.Errorf("beside an error of 1 MiB a run returns %v, want EXHAUSTED", res.Refusal)
	}
}

// When a run timed out while it waited for a worker, its error used to contain the worker's name: 250 kB for each of
// 30,000 runs that one command can start.
func TestTimeoutErrorsOmitLongWorkerNames(t *testing.T) {
	b, _ := newByteLimitedCluster(t, 1<<30)
	b.registerWorker(&limpetv1.RegisterWorker{WorkerId: b.nextID(), Name: strings.Repeat("\x01", 200_000), Actions: []string{"w:a"}})
	id, before := b.last.IDs[0], b.stateBytes()
	for range 50 {
		b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", DesiredWorker: id}))
	}
	b.advance(2e9)
	if n := b.stateBytes() - before; n > 50*4096 {
		t.Errorf("the errors of 50 runs that timed out use %d bytes, want at most 4096 each", n)
	}
}

// When a run whose parent doesn't exist is removed from the state, its child key must be removed too.
func TestRemovedChildFreesItsKey(t *testing.T) {
	b, _ := newByteLimitedCluster(t, 1<<20)
	for range 20 {
		id := b.nextID()
		b.apply(triggerCommand(&limpetv1.RunSpec{RunId: id, Workflow: "w", ParentTaskRunId: b.nextID(), ChildKey: strings.Repeat("x", 40_000)}))
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{id}}}})
		b.advance(25 * 3600e9)
	}
	if n := b.stateBytes(); n > 20*4096+40_000 {
		t.Errorf("the state has %d bytes after all children were removed, want the keys of removed children to be deleted", n)
	}
}

// A trigger may contain only a limited number of labels. Each change of a queue used to read all labels of the trigger,
// so that one command took 40 s.
func TestLabelsOfTriggerAreLimited(t *testing.T) {
	b, _ := newByteLimitedCluster(t, 1<<20)
	labels := func(n int) []*limpetv1.LabelWish {
		return generate(n, func(i int) *limpetv1.LabelWish {
			return &limpetv1.LabelWish{Label: &limpetv1.Label{Key: strings.Repeat("k", i+1)}}
		})
	}
	if res := b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Labels: labels(64)})); res.Refusal != nil {
		t.Errorf("a trigger with 64 labels is refused: %v", res.Refusal)
	}
	if res := b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Labels: labels(65)})); res.Refusal == nil || res.Refusal.Code != fsm.CodeInvalid {
		t.Errorf("a trigger with 65 labels returns %v, want INVALID", res.Refusal)
	}
}
