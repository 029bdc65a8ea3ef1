package fsm_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// model is a simple second implementation of the documented rules, with which the test compares the state machine. It
// has no indexes, and searches all its objects for each answer.
type model struct {
	*testCluster
	rt           *rapid.T
	script       []string       // the commands so far, one in each line
	answerCounts map[string]int // how often each command got each answer, in all scripts

	settings     modelSettings
	flows        []*modelWorkflow
	workerHosts  []*modelWorkerHost
	workers      []*modelWorker // in the order of their registration
	runs         []*modelRun    // in the order of their creation
	createdRuns  int            // the number of runs ever created
	otherTenants []string       // IDs of all tenants except testTenant

	schedules       []*modelSchedule
	filters         []*modelFilter
	topic           []string               // the messages of the only topic
	storedKeys      [2]string              // the values of the stored keys 0 and 1, or empty
	rateLimit       *limpetv1.PutRateLimit // nil if there is no rate limit
	ratePausedUntil int64                  // the end of the rate limit's pause
	webhookKey      *string                // the webhook's expression; nil if there is no webhook
}

// modelSettings are the replicated settings; see docs/reference/settings.md for the defaults.
type modelSettings struct {
	patience, scheduleTimeout, executionTimeout, deliveryTimeout time.Duration
	maxRequeues                                                  int32
	cancelChildren                                               bool
	runRetention                                                 time.Duration // how long finished runs are kept
	maxFinishedRuns, maxLiveRuns                                 int
}

func defaultModelSettings() modelSettings {
	return modelSettings{
		patience: 500 * time.Millisecond, scheduleTimeout: 5 * time.Minute, executionTimeout: time.Minute, deliveryTimeout: 30 * time.Second,
		maxRequeues: 10, runRetention: 10 * time.Minute, maxFinishedRuns: 5000, maxLiveRuns: 2_000_000,
	}
}

// modelRun is one run, from its trigger until it is removed from the state.
type modelRun struct {
	id, name          string
	version           *modelVersion
	age               int // order of creation; older runs have lower numbers
	priority          int32
	tasks             []*modelTask
	wishes            []modelWish       // the wishes of the trigger, which replace the wishes of the tasks
	onLost            definition.OnLost // the on-lost rule of the trigger
	parent            *modelTask
	childKey          string
	preferredWorker   *modelWorker       // the worker of the parent, for the first assignment
	onLostWhenDeleted *definition.OnLost // the on-lost rule that the workflow had when it was deleted; nil if the workflow still exists

	started    bool // a task run of the run has started
	ended      bool
	endedAt    state.Instant
	pin        *modelPin
	pinCleared bool // the run had a pin that was cleared
	restarts   int  // how often the run has started again because its worker was lost
}

// modelPin is the pin of a run to a worker.
type modelPin struct {
	worker *modelWorker
	cause  state.PinCause
}

func (r *modelRun) strategy() definition.Strategy { return r.version.sticky }

func (r *modelRun) isHard() bool { return r.pin != nil && r.strategy() == definition.StrategyHard }

// status returns QUEUED until a task run has started, and then RUNNING. A finished run is FAILED if any task run
// failed, or else CANCELLED if any was cancelled, or else COMPLETED.
func (r *modelRun) status() state.Status {
	has := func(s state.Status) bool {
		return slices.ContainsFunc(r.tasks, func(t *modelTask) bool { return t.status == s })
	}
	switch {
	case !r.ended && !r.started:
		return state.Queued
	case !r.ended:
		return state.Running
	case has(state.Failed):
		return state.Failed
	case has(state.Cancelled):
		return state.Cancelled
	}
	return state.Completed
}

// modelTask is a task run.
type modelTask struct {
	run    *modelRun
	def    *modelTaskDef
	id     string
	status state.Status
	cause  cause.End // the reason why the task run has ended

	attempt  int32
	failures int32 // attempts that failed because of the task
	requeues int32 // attempts that ended for other reasons, such as a lost worker
	worker   *modelWorker
	epoch    int64 // the epoch of the worker's lease at the latest assignment

	// deadline is the time at which the current status ends. It depends on the status: the schedule timeout, the time
	// for the delivery, the execution timeout, or the end of the backoff or of a hold's pause.
	deadline state.Instant
	// queuedAt is the time when the task run was last queued. paused is true while it waits for the end of its
	// workflow's pause.
	queuedAt state.Instant
	paused   bool
	// patienceEnd is the time until which a queued task run of a SOFT run waits only for its own worker. It is 0 if the
	// task run no longer does so.
	patienceEnd state.Instant
	canOverflow bool

	log        *modelLog        // nil if it has taken no durable step and was never evicted
	conditions []modelCondState // nil until the parents of the task run have ended
	children   map[string]*modelRun

	released bool       // the task run has given back its slots, and continues without them
	lentTo   *modelTask // the child that uses the slots of this task run
	lender   *modelTask // the parent whose slots this task run uses
}

func (t *modelTask) name() string { return t.run.name + "." + t.def.name }

func (t *modelTask) isHeld() bool { return t.status == state.Assigned || t.status == state.Running }

// wishes returns the wishes of the trigger, or of the task if the trigger has none.
func (t *modelTask) wishes() []modelWish {
	if len(t.run.wishes) > 0 {
		return t.run.wishes
	}
	return t.def.wishes
}

// modelWorker is a worker, from its first registration until it is removed from the state.
type modelWorker struct {
	id, name    string
	processHost *modelWorkerHost
	incarnation string
	generation  int
	actions     []string
	labels      map[string]modelLabel
	slots       modelSlots

	lease   state.LeaseState
	cause   cause.Lease
	since   state.Instant // when the state of the lease changed
	epoch   int64
	session string
	node    string

	operatorMode   state.Mode
	processMode    state.Mode // the mode that the worker's process has requested, if hasProcessMode is true
	hasProcessMode bool
	drainBy        state.Instant
	drained        bool

	losses     int // number of leases that the worker has lost recently
	lostAt     state.Instant
	quietUntil state.Instant // until this time, the scheduler avoids the worker, because it has lost its lease too often
	removed    bool
}

// modelWorkerHost is a machine or a directory where the processes of a worker run, one after the other. They share the
// local state there.
type modelWorkerHost struct {
	name              string
	identity          string // empty for a program without an identity
	hidesIncarnation  bool   // processes on this host register without an incarnation
	starts            int
	registrationCount int
	generation        int // increases when the local state of this host is lost
	usesRubySDK       bool
}

func (m *model) run(id string) *modelRun {
	return find(m.runs, func(r *modelRun) bool { return r.id == id })
}

func (m *model) worker(id string) *modelWorker {
	return find(m.workers, func(w *modelWorker) bool { return w.id == id })
}

// tasks returns the task runs of all runs for which the function returns true, the oldest first.
func (m *model) tasks(is func(*modelTask) bool) []*modelTask {
	var out []*modelTask
	for _, r := range m.runs {
		for _, t := range r.tasks {
			if is(t) {
				out = append(out, t)
			}
		}
	}
	return out
}

func (m *model) heldBy(w *modelWorker) []*modelTask {
	return m.tasks(func(t *modelTask) bool { return t.isHeld() && t.worker == w })
}

func find[T any](all []*T, is func(*T) bool) *T {
	if i := slices.IndexFunc(all, is); i >= 0 {
		return all[i]
	}
	return nil
}

// failWithScript ends the test, and prints the script.
func (m *model) failWithScript(format string, args ...any) {
	m.rt.Helper()
	m.rt.Fatalf("%s\n\nThe script:\n%s\n\nThe expected state:\n%s", fmt.Sprintf(format, args...), strings.Join(m.script, "\n"), m.describeState())
}

// describeState describes the workers and the unfinished task runs.
func (m *model) describeState() string {
	var b strings.Builder
	for _, w := range m.workers {
		fmt.Fprintf(&b, "  worker %s, %s, %s, free slots %v of %v\n", w.name, w.lease, w.mode(), m.freeSlots(w), w.slots)
	}
	for _, t := range m.tasks(func(t *modelTask) bool { return !t.status.Final() }) {
		fmt.Fprintf(&b, "  task run %s of %s, priority %d, %s", t.name(), t.run.version.name, t.run.priority, t.status)
		if t.run.pin != nil {
			fmt.Fprintf(&b, ", pinned to %s", t.run.pin.worker.name)
		}
		if t.isHeld() {
			fmt.Fprintf(&b, ", with %s", t.worker.name)
		}
		if t.canOverflow {
			b.WriteString(", impatient")
		}
		b.WriteString("\n")
	}
	return b.String()
}

// modelTB is the testing.TB of the model's test cluster. It passes failures to the model, so that rapid can shrink the
// script.
type modelTB struct {
	testing.TB
	m *model
}

// Helper implements testing.TB.
func (b modelTB) Helper() {}

// Fatalf implements testing.TB.
func (b modelTB) Fatalf(format string, args ...any) { b.m.failWithScript(format, args...) }

// Fatal implements testing.TB.
func (b modelTB) Fatal(args ...any) { b.m.failWithScript("%s", fmt.Sprint(args...)) }

// Errorf implements testing.TB.
func (b modelTB) Errorf(format string, args ...any) { b.m.failWithScript(format, args...) }

// Error implements testing.TB.
func (b modelTB) Error(args ...any) { b.m.failWithScript("%s", fmt.Sprint(args...)) }

// pick returns a random element of all, or nil if all is empty.
func pick[T any](m *model, all []*T, what string) *T {
	if len(all) == 0 {
		return nil
	}
	return all[rapid.IntRange(0, len(all)-1).Draw(m.rt, what)]
}

// oneIn draws a random result, which is true with a probability of 1/in.
func (m *model) oneIn(in int, what string) bool {
	return rapid.IntRange(0, in-1).Draw(m.rt, what) == in-1
}

func (m *model) draw(from, to int, what string) int {
	return rapid.IntRange(from, to).Draw(m.rt, what)
}

func sortedKeys[V any](all map[string]V) []string { return slices.Sorted(maps.Keys(all)) }
