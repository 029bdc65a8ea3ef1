package fsm_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// randomCommands applies random commands to a test cluster. Many of them are refused, which must change nothing. The
// IDs of new objects are in random order.
type randomCommands struct {
	*testCluster
	r       *rapid.T
	runs    []string
	workers []string
}

func (l *randomCommands) newID() string {
	const odd = 0x5bd1e995_5bd1 // an odd factor makes all IDs different
	l.createdIDs++
	return fmt.Sprintf("00000000-0000-7000-8000-%012x", uint64(l.createdIDs)*odd&(1<<48-1))
}

func (l *randomCommands) drawIndex(name string, n int) int {
	return rapid.IntRange(0, n-1).Draw(l.r, name)
}

// After any commands, a restored state equals the live state in every field and index, and behaves like it.
func TestRestoredStateEqualsLiveState(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		l := &randomCommands{testCluster: newTestCluster(t), r: r}
		l.apply(settingsCommand(&limpetv1.Settings{RetentionRuns: 3, CancelChildren: rapid.Bool().Draw(r, "cancel children")}))
		for i := range 3 {
			l.putWorkflow(i)
			l.addWorker()
		}
		for range rapid.IntRange(1, 40).Draw(r, "steps") {
			l.applyRandomCommand()
		}
		verifyReplay(t, l.testCluster)
	})
}

func (l *randomCommands) putWorkflow(i int) {
	def := &limpetv1.WorkflowDefinition{Name: fmt.Sprint("w", i), Sticky: limpetv1.Strategy(i), EventTriggers: []string{fmt.Sprint("start", l.drawIndex("trigger", 2)), "all*"}[:l.drawIndex("triggers", 3)]}
	for j := range 1 + l.drawIndex("tasks", 3) {
		task := &limpetv1.TaskDefinition{
			Name: fmt.Sprint("t", j), Action: fmt.Sprintf("w%d:t%d", i, j), Retries: int32(l.drawIndex("retries", 2)), BackoffFactorMilli: int64(l.drawIndex("backoff", 2)) * 2000,
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1 + int32(l.drawIndex("units", 2))}},
		}
		if j > 0 && rapid.Bool().Draw(l.r, "parent") {
			task.Parents = []string{"t0"}
		}
		task.Conditions = parseConditions(l.t, "wait", limpetv1.ConditionAction_CONDITION_ACTION_QUEUE, []string{"", "", "event/go|sleep/5s", "event/go/input.n > 3"}[l.drawIndex("wait", 4)])
		def.Tasks = append(def.Tasks, task)
	}
	l.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: l.newID(), VersionId: l.newID(), Definition: marshal(l.t, def),
	}}})
}

func (l *randomCommands) addWorker() {
	w := &limpetv1.RegisterWorker{TenantId: testTenant, WorkerId: l.newID(), Name: "worker", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1 + int32(l.drawIndex("slots", 3))}}}
	for i := range 9 {
		if l.drawIndex("has", 5) > 0 {
			w.Actions = append(w.Actions, fmt.Sprintf("w%d:t%d", i/3, i%3))
		}
	}
	if i := l.drawIndex("identity", 4); i > 0 {
		w.Identity, w.Incarnation, w.Generation = fmt.Sprint("place", i), l.newID(), fmt.Sprint(l.drawIndex("generation", 2))
	}
	if res := l.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: w}}); res.Refusal == nil {
		l.workers = append(l.workers, res.IDs[0])
		l.attachWorker(res.IDs[0])
	}
}

func (l *randomCommands) attachWorker(id string) {
	w, ok := l.m.Peek().Worker(state.WorkerID(id))
	if ok {
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "node-1", Session: l.newID(), Incarnation: w.Incarnation}}})
	}
}

func (l *randomCommands) applyRandomCommand() {
	switch l.drawIndex("what", 9) {
	case 0, 1:
		l.triggerRandomRun()
	case 2, 3:
		l.reportRandomTaskRun()
	case 4:
		l.pushRandomEvent()
	case 5:
		l.changeRandomWorker()
	case 6:
		l.changeRandomRun()
	case 7:
		l.advance([]time.Duration{time.Millisecond, time.Second, 20 * time.Second, time.Hour}[l.drawIndex("sleep", 4)])
	case 8:
		if l.drawIndex("again", 3) == 0 {
			l.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: fmt.Sprint("w", l.drawIndex("workflow", 3)), Force: true}}})
		}
		l.putWorkflow(l.drawIndex("workflow", 3))
		l.addWorker()
	}
}

func (l *randomCommands) triggerRandomRun() {
	spec := &limpetv1.RunSpec{RunId: l.newID(), Workflow: fmt.Sprint("w", l.drawIndex("workflow", 3)), Input: []byte(`{}`), Priority: int32(l.drawIndex("priority", 4)), OnLost: limpetv1.OnLost(l.drawIndex("on lost", 1+len(definition.OnLostNames())))}
	if held := l.drawHeldTaskRun(); held != nil && rapid.Bool().Draw(l.r, "child") {
		spec.ParentRunId, spec.ParentTaskRunId, spec.ChildKey = string(held.Run), string(held.ID), fmt.Sprint(l.drawIndex("key", 3))
	}
	if l.drawIndex("labelled", 3) == 0 {
		spec.Labels = []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "k", Text: "v"}, Weight: 5}}
	}
	if res := l.trigger(spec); res.Refusal == nil {
		l.runs = append(l.runs, res.IDs...)
	}
}

// drawHeldTaskRun returns a random task run that a worker holds, or nil if there is none.
func (l *randomCommands) drawHeldTaskRun() *state.TaskRun {
	var all []*state.TaskRun
	for _, w := range l.workers {
		all = append(all, slices.Collect(l.m.Peek().Assignments(state.WorkerID(w)))...)
	}
	if len(all) == 0 {
		return nil
	}
	return all[l.drawIndex("held", len(all))]
}

func (l *randomCommands) reportRandomTaskRun() {
	t := l.drawHeldTaskRun()
	if t == nil {
		return
	}
	id, run := string(t.ID), string(t.Run)
	w, _ := l.m.Peek().Worker(t.Worker)
	switch what := l.drawIndex("report", 9); what {
	case 0, 1, 2, 3, 4:
		l.apply(reportCommand([]string{"started", "completed", "completed", "failed", "cancelled"}[what], id, t.Attempt, ""))
	case 5:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_RefreshTimeout{RefreshTimeout: &limpetv1.RefreshTimeout{TenantId: testTenant, TaskRunId: id, By: int64(time.Second), Incarnation: w.Incarnation}}})
	case 6:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{TenantId: testTenant, TaskRunId: id, Incarnation: w.Incarnation}}})
	case 7:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{TenantId: testTenant, Incarnation: w.Incarnation, Lines: []*limpetv1.LogLine{{TaskRunId: id, Message: run}, {TaskRunId: id}}}}})
	case 8:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{TenantId: testTenant, Incarnation: w.Incarnation, Chunks: []*limpetv1.Chunk{{TaskRunId: id, Message: []byte(run), Index: int64(l.drawIndex("index", 4)) - 1}}}}})
	}
}

func (l *randomCommands) pushRandomEvent() {
	e := &limpetv1.Event{Id: l.newID(), Key: []string{"go", "start0", "start1", "allow"}[l.drawIndex("event", 4)], Payload: fmt.Appendf(nil, `{"n":%d}`, l.drawIndex("n", 6)), Metadata: []byte(`{"m":1}`)}
	l.apply(&limpetv1.Command{RequestId: []byte(l.newID()), Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: testTenant, Events: []*limpetv1.Event{e}}}})
}

func (l *randomCommands) changeRandomWorker() {
	id := l.workers[l.drawIndex("worker", len(l.workers))]
	w, ok := l.m.Peek().Worker(state.WorkerID(id))
	if !ok {
		return
	}
	switch l.drawIndex("to the worker", 7) {
	case 0:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: id, Session: string(w.Lease.Session)}}})
	case 1:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: id, Epoch: w.Lease.Epoch, Session: string(w.Lease.Session)}}})
	case 2, 3:
		l.attachWorker(id)
	case 4:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: testTenant, WorkerId: id, Mode: limpetv1.WorkerMode(l.drawIndex("mode", 3)), Deadline: int64(l.drawIndex("deadline", 2)) * int64(time.Second), Reason: "test",
		}}})
	case 5:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{
			TenantId: testTenant, WorkerId: id, Incarnation: w.Incarnation, Labels: []*limpetv1.Label{{Key: fmt.Sprint("k", l.drawIndex("label", 2)), Text: fmt.Sprint(l.drawIndex("value", 2))}},
		}}})
	case 6:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{RemoveWorker: &limpetv1.RemoveWorker{TenantId: testTenant, WorkerId: id, Incarnation: w.Incarnation}}})
	}
}

func (l *randomCommands) changeRandomRun() {
	if len(l.runs) == 0 {
		return
	}
	id := l.runs[l.drawIndex("run", len(l.runs))]
	switch l.drawIndex("to the run", 5) {
	case 0:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{id}, Children: rapid.Bool().Draw(l.r, "children")}}})
	case 1, 2:
		if r, ok := l.m.Peek().Run(state.RunID(id)); ok && rapid.Bool().Draw(l.r, "a task") {
			id = string(r.Tasks[l.drawIndex("task", len(r.Tasks))])
		}
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{id}}}})
	case 3:
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{ReleasePin: &limpetv1.ReleasePin{TenantId: testTenant, RunId: id, Reason: "test"}}})
	case 4:
		to := l.workers[l.drawIndex("worker", len(l.workers))]
		l.apply(&limpetv1.Command{Kind: &limpetv1.Command_MovePin{MovePin: &limpetv1.MovePin{TenantId: testTenant, RunId: id, WorkerId: to, Reason: "test"}}})
	}
}
