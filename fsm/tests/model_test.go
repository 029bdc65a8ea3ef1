package fsm_test

import (
	"flag"
	"fmt"
	"slices"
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

var modelRounds = flag.Int("model-rounds", 1, "rounds of the naive model; each plays as many random scripts as -rapid.checks says")

// TestMachineMatchesModel plays random scripts of commands on the machine and on the model, a slow and
// simple second implementation of the rules. After each command, both must have given the same answer, and must have
// the same runs, task runs, pins and workers.
//
// The model follows docs/reference/rules.md and docs/workflows/sdk-compatibility.md, and not the code of the machine. It makes no
// assignments, but checks each assignment of the scheduler (model_assignment_test.go). At the end, no task run may wait
// that a worker could take.
//
// A failing script is shrunk, and printed with one command in each line. The files:
//
//	model_test.go            the test: commands, answers, comparison
//	model_workflow_test.go   the random workflows, workers and labels
//	model_state_test.go      the state of the model
//	model_task_test.go       life of a task run: queue, attempts, retries, ends
//	model_graph_test.go      parents, conditions, the on-failure task, the end of a run
//	model_time_test.go       timers, and the removal of old objects
//	model_worker_test.go     registrations, leases, places
//	model_mode_test.go       pauses, drains, unsubscribed workers
//	model_slot_test.go       slots, and lending them to children
//	model_run_test.go        triggers, children, cancels, replays
//	model_report_test.go     reports of workers about their task runs
//	model_pin_test.go        pins, and the on-lost rules
//	model_event_test.go      events
//	model_filter_test.go     filters on events
//	model_schedule_test.go   schedules
//	model_rate_test.go       rate limits
//	model_topic_test.go      topics
//	model_stored_test.go     imports and deletions of stored keys
//	model_webhook_test.go    webhooks
//	model_durable_test.go    steps, evictions and branches of durable tasks
//	model_hold_test.go       holds of evicted tasks
//	model_assignment_test.go checks of the scheduler's assignments
func TestMachineMatchesModel(t *testing.T) {
	played := map[string]int{}
	for round := range *modelRounds {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			testkit.Check(t, func(rt *rapid.T) {
				m := newModel(t, rt, played)
				verbs := modelSteps()
				rt.Repeat(map[string]func(*rapid.T){"command": func(*rapid.T) { rapid.SampledFrom(verbs).Draw(rt, "verb").play(m) }})
				m.completeAllRuns()
				verifyReplay(m.t, m.testCluster)
			})
		})
	}
	kinds := commandKind.Fields()
	for i := range kinds.Len() {
		if name := string(kinds.Get(i).Name()); played[name] == 0 && played["trigger_runs"] > 5000 && !t.Failed() {
			t.Errorf("no script had the command %s", name)
		}
	}
	for _, what := range sortedKeys(played) {
		t.Logf("%8d %s", played[what], what)
	}
}

var commandKind = (&limpetv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("kind")

// countAnswer counts how often each kind of command was played, and how often it was refused for which reason. The test
// fails if no script contains a certain kind.
func (m *model) countAnswer(c *limpetv1.Command, answer fsm.Code) {
	name := string(c.ProtoReflect().WhichOneof(commandKind).Name())
	m.answerCounts[name]++
	if answer != fsm.CodeNone {
		m.answerCounts[name+" "+answer.String()]++
	}
}

// completeAllRuns is called at the end of a script. It activates and connects all workers again, and completes their
// task runs. All runs must end. Task runs that still wait for an event, or for a worker after a hold, are cancelled.
func (m *model) completeAllRuns() {
	m.script = append(m.script, "all workers are repaired, and complete their task runs")
	for _, p := range m.workerHosts {
		w := m.latestWorkerOn(p)
		if w == nil {
			continue
		}
		c := &limpetv1.SetWorkerMode{TenantId: testTenant, WorkerId: w.id}
		m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: c}}, func() modelAnswer {
			if w.cause == cause.StateGone {
				return refusedAnswer(fsm.CodeFenced)
			}
			m.changeMode(w, state.ModeActive, false, 0)
			return acceptedAnswer(w.id)
		}, "%s is active", w.name)
		m.attach(w, "node-1", true)
	}
	for _, f := range m.flows {
		if f.pause != nil {
			m.setPause(f, nil)
		}
	}
	const bound = 300
	for range bound {
		open := m.tasks(func(t *modelTask) bool { return !t.status.Final() })
		held := m.tasks((*modelTask).isHeld)
		evicted := m.tasks(func(t *modelTask) bool { return t.status == state.Evicted })
		stuck := m.tasks(func(t *modelTask) bool {
			return t.status == state.Blocked && t.conditions != nil || t.status == state.Queued && t.hold() != ""
		})
		switch {
		case len(open) == 0:
			return
		case len(held) > 0:
			t := held[0]
			m.applyAndCompare(reportCommand("completed", t.id, t.attempt, ""), func() modelAnswer { return m.applyReport(t, "completed", t.attempt) }, "%s is completed", t.name())
		case len(evicted) > 0:
			m.restoreTask(evicted[0])
		case len(stuck) > 0:
			c := &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{stuck[0].id}}
			m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: c}}, func() modelAnswer {
				return m.applyCancel(stuck[:1], cause.CancelRequested, false)
			}, "cancel %s", stuck[0].name())
		default:
			m.sleepFor(time.Minute)
		}
	}
	m.failWithScript("runs have not ended, although all workers were repaired")
}

// modelStep is a kind of step in a random script, such as the trigger of a run.
type modelStep struct {
	name string
	play func(*model)
}

// String returns the name of the step for the output of rapid.
func (v modelStep) String() string { return v.name }

// modelSteps returns all kinds of steps. Frequent steps occur several times in the list.
func modelSteps() []modelStep {
	var out []modelStep
	for _, v := range []struct {
		often int
		modelStep
	}{
		{12, modelStep{"trigger", (*model).triggerRandomRuns}},
		{4, modelStep{"durable task", (*model).followDurableTask}},
		{24, modelStep{"report", (*model).reportRandomAttempt}},
		{8, modelStep{"sleep", (*model).sleepRandomTime}},
		{4, modelStep{"child", (*model).triggerChild}},
		{4, modelStep{"push", (*model).pushRandomEvent}},
		{3, modelStep{"cancel", (*model).cancelRandomRuns}},
		{4, modelStep{"replay", (*model).replayRandomRuns}},
		{3, modelStep{"attach", (*model).attachRandomWorker}},
		{2, modelStep{"detach", (*model).detachRandomWorker}},
		{2, modelStep{"node gone", (*model).reportFailedNode}},
		{3, modelStep{"lose", (*model).loseRandomLease}},
		{2, modelStep{"exit", (*model).reportRandomExit}},
		{3, modelStep{"register", (*model).registerRandomProcess}},
		{1, modelStep{"goodbye", (*model).unsubscribeRandomWorker}},
		{4, modelStep{"mode", (*model).changeRandomWorkerMode}},
		{2, modelStep{"labels", (*model).changeRandomLabels}},
		{2, modelStep{"settings", (*model).changeSettings}},
		{2, modelStep{"put workflow", (*model).putRandomWorkflow}},
		{2, modelStep{"set workflow", (*model).setRandomWorkflowPolicy}},
		{1, modelStep{"delete workflow", (*model).deleteRandomWorkflow}},
		{2, modelStep{"pause workflow", (*model).pauseRandomWorkflow}},
		{2, modelStep{"more time", (*model).refreshRandomTimeout}},
		{2, modelStep{"release slot", (*model).releaseRandomSlot}},
		{1, modelStep{"log or chunk", (*model).writeRandomOutput}},
		{1, modelStep{"what changes no run", (*model).runOtherCommand}},
		{8, modelStep{"durable step", (*model).takeRandomStep}},
		{3, modelStep{"evicted parent", (*model).loseWorkerOfEvictedParent}},
		{1, modelStep{"memo", (*model).rememberRandomValue}},
		{3, modelStep{"evict", (*model).evictRandomTask}},
		{1, modelStep{"restore", (*model).restoreRandomTask}},
		{1, modelStep{"branch", (*model).branchRandomTask}},
		{2, modelStep{"release pin", (*model).releaseRandomPin}},
		{2, modelStep{"move pin", (*model).moveRandomPin}},
		{3, modelStep{"schedule", (*model).changeRandomSchedule}},
		{3, modelStep{"tick", (*model).fireRandomTick}},
		{2, modelStep{"filter", (*model).changeRandomFilter}},
		{1, modelStep{"rate limit", (*model).changeRandomRateLimit}},
		{1, modelStep{"topic", (*model).changeTopic}},
		{1, modelStep{"step of a method", (*model).putRandomStep}},
		{1, modelStep{"folder", (*model).changeRandomFolder}},
		{1, modelStep{"stored key", (*model).changeStoredKey}},
		{1, modelStep{"webhook", (*model).changeWebhook}},
	} {
		for range v.often {
			out = append(out, v.modelStep)
		}
	}
	return out
}

// modelAnswer is the answer that the model expects to a command.
type modelAnswer struct {
	code    fsm.Code
	ignored bool     // the command changes nothing
	ids     []string // nil if any IDs are correct
}

func refusedAnswer(code fsm.Code) modelAnswer  { return modelAnswer{code: code} }
func acceptedAnswer(ids ...string) modelAnswer { return modelAnswer{ids: ids} }
func repeatedAnswer(ids ...string) modelAnswer { return modelAnswer{ignored: true, ids: ids} }

// applyAndCompare applies a command to the machine and to the model, and compares them. rule applies the command to the
// model, and returns the expected answer.
func (m *model) applyAndCompare(cmd *limpetv1.Command, rule func() modelAnswer, script string, args ...any) {
	if script != "" {
		m.script = append(m.script, fmt.Sprintf("%8s  ", m.now.Sub(0))+fmt.Sprintf(script, args...))
	}
	m.passTime()
	want := rule()
	if want.code != fsm.CodeNone {
		m.script[len(m.script)-1] += "  -> " + want.code.String()
	}
	m.applyImmediateChanges()
	own := 0
	if cmd == nil {
		m.apply()
	} else {
		m.compareAnswer(m.apply(cmd), want)
		m.countAnswer(cmd, want.code)
		own = 1
	}
	m.copyTaskIDs()
	m.checkAssignments(m.entries[len(m.entries)-1].Commands[own:])
	m.compareWithMachine()
}

func (m *model) compareAnswer(got fsm.Result, want modelAnswer) {
	code := fsm.CodeNone
	if got.Refusal != nil {
		code = got.Refusal.Code
	}
	if code != want.code || got.Ignored != want.ignored {
		m.failWithScript("the answer is %s (changed nothing: %t; %v), want %s (%t)", code, got.Ignored, got.Refusal, want.code, want.ignored)
	}
	if want.ids != nil && !slices.Equal(got.IDs, want.ids) {
		m.failWithScript("the answer names %s, want %s", m.namesOf(got.IDs), m.namesOf(want.ids))
	}
}

func (m *model) namesOf(ids []string) string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = m.nameOf(id)
	}
	return "[" + strings.Join(names, " ") + "]"
}

// compareWithMachine compares the whole state of the machine with the model.
func (m *model) compareWithMachine() {
	v := m.m.Peek()
	runs := 0
	for r := range v.Runs(false) {
		runs++
		x := m.run(string(r.ID))
		if x == nil {
			m.failWithScript("run %s still exists, want it forgotten", r.ID)
		}
		if r.Status != x.status() {
			m.failWithScript("run %s is %s, want %s", x.name, r.Status, x.status())
		}
		m.comparePin(v, x)
		for i, id := range r.Tasks {
			t, _ := v.TaskRun(id)
			m.compareTask(t, x.tasks[i])
			m.compareSteps(v, t, x.tasks[i])
		}
	}
	if runs != len(m.runs) {
		m.failWithScript("%d runs are in memory, want %d", runs, len(m.runs))
	}
	for w := range v.Workers() {
		m.compareWorker(w)
	}
	m.compareSchedules(v)
	m.compareFilters(v)
}

func (m *model) compareTask(got *state.TaskRun, x *modelTask) {
	worker := ""
	if x.worker != nil {
		worker = x.worker.id
	}
	if got.Status != x.status || got.Attempt != x.attempt || string(got.Worker) != worker {
		m.failWithScript("task run %s is %s, attempt %d, worker %q; want %s, attempt %d, worker %q",
			x.name(), got.Status, got.Attempt, m.nameOf(string(got.Worker)), x.status, x.attempt, m.nameOf(worker))
	}
	if x.status.Final() && got.Cause != x.cause {
		m.failWithScript("task run %s is %s because of %s, want %s", x.name(), got.Status, got.Cause, x.cause)
	}
}

func (m *model) comparePin(v state.View, x *modelRun) {
	got, pinned := v.Pin(state.RunID(x.id))
	switch {
	case pinned != (x.pin != nil):
		m.failWithScript("run %s has a pin: %t, want %t", x.name, pinned, x.pin != nil)
	case pinned && (string(got.Worker) != x.pin.worker.id || got.Cause != x.pin.cause || got.Strategy != x.version.sticky):
		m.failWithScript("run %s is pinned %s to %s (%s), want %s to %s (%s)",
			x.name, got.Strategy, m.nameOf(string(got.Worker)), got.Cause, x.version.sticky, x.pin.worker.name, x.pin.cause)
	}
}

func (m *model) compareWorker(got *state.Worker) {
	w := m.worker(string(got.ID))
	if w == nil {
		m.failWithScript("worker %s still exists, want it forgotten", got.ID)
	}
	if got.Lease.State != w.lease || got.Lease.Epoch != w.epoch || got.Mode != w.mode() || got.Drained != w.drained {
		m.failWithScript("worker %s is %s at epoch %d and %s (drained: %t), want %s at epoch %d and %s (%t)",
			w.name, got.Lease.State, got.Lease.Epoch, got.Mode, got.Drained, w.lease, w.epoch, w.mode(), w.drained)
	}
	for _, s := range got.Slots {
		for i, name := range modelSlotTypes {
			if free := m.freeSlots(w)[i]; s.Type == name && w.slots[i]-free != usedOf(got, name) {
				m.failWithScript("worker %s has %d of %d %s slots in use, want %d", w.name, usedOf(got, name), s.Units, name, w.slots[i]-free)
			}
		}
	}
}

func usedOf(w *state.Worker, slotType string) int32 {
	for _, u := range w.Used {
		if u.Type == slotType {
			return u.Units
		}
	}
	return 0
}
