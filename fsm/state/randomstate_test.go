package state_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// randomState is a random state, with lists of the objects in it. Tests compare the results of a view with these lists.
type randomState struct {
	*state.State
	r       *rand.Rand
	workers []*state.Worker
	runs    []*state.Run
	tasks   []*state.TaskRun
	pins    map[state.RunID]*state.Pin
	lastEnd state.Instant // time at which the latest finished run has ended
	seq     state.Seq     // position of the latest run in the list of runs
}

// These tenant IDs are difficult for searches: one begins with the other, and the tenant that was created with the
// cluster does not have the first ID.
const (
	firstTenantID, otherTenantID = "north-south", "north"
	actionCount                  = 3
)

// forRandomStates calls test with several random states, which are the same each time.
func forRandomStates(t *testing.T, test func(t *testing.T, w *randomState)) {
	t.Helper()
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newRandomState(t, seed)
			if bad := w.Check(); len(bad) > 0 {
				t.Fatalf("the new state has contradictions: %q", bad)
			}
			test(t, w)
		})
	}
}

func newRandomState(t *testing.T, seed uint64) *randomState {
	t.Helper()
	w := &randomState{State: state.New(), r: rand.New(rand.NewPCG(1, seed)), pins: map[state.RunID]*state.Pin{}}
	w.SetLevel(state.NewestLevel)
	w.SetStamp(state.Stamp{Instant: 1_000_000, Wall: 1_000_000})
	w.SetTenant(&state.Tenant{ID: otherTenantID, Name: "Guest", CreatedSeq: 2})
	w.SetTenant(&state.Tenant{ID: firstTenantID, Name: "Founder"})
	for _, tenant := range []state.TenantID{firstTenantID, otherTenantID} {
		for sticky := range limpetv1.Strategy(3) {
			w.defineWorkflow(t, tenant, sticky)
		}
		for i := range 4 {
			x := &state.Worker{
				ID: state.WorkerID(fmt.Sprintf("%d-of-%s", i, tenant)), Tenant: tenant, Slots: []definition.Slots{{Type: "default", Units: 100}},
				Used: []definition.Slots{{Type: "default"}}, Lease: state.Lease{State: state.LeaseLive},
			}
			w.SetWorker(x)
			w.workers = append(w.workers, x)
		}
	}
	for range 60 {
		w.addRun()
	}
	slices.SortFunc(w.tasks, func(a, b *state.TaskRun) int { return cmp.Compare(a.ID, b.ID) })
	return w
}

func (w *randomState) defineWorkflow(t *testing.T, tenant state.TenantID, sticky limpetv1.Strategy) {
	t.Helper()
	id := string(tenant) + "/" + sticky.String()
	v := &state.Version{ID: state.VersionID(id + "/1"), Workflow: state.WorkflowID(id), Tenant: tenant}
	d := &limpetv1.WorkflowDefinition{Name: sticky.String(), Sticky: sticky}
	for i := range actionCount {
		d.Tasks = append(d.Tasks, &limpetv1.TaskDefinition{Name: fmt.Sprint(i), Action: fmt.Sprint(i)})
	}
	if no := v.Read(d); no != nil {
		t.Fatal(no)
	}
	for i := range v.Tasks { // only the task runs of a task with limits can have claims
		v.Tasks[i].Limits = []definition.Limit{{Strategy: definition.GroupRoundRobin}}
	}
	w.SetVersion(v)
	w.SetWorkflow(&state.Workflow{ID: v.Workflow, Tenant: tenant, Name: d.GetName(), Latest: v.ID})
}

// randomOne returns one of its arguments at random.
func randomOne[T any](w *randomState, of ...T) T { return of[w.r.IntN(len(of))] }

// addRun adds a run with a random status to the state. The run may be pinned, and may be the child of an existing task
// run.
func (w *randomState) addRun() {
	tenant := randomOne[state.TenantID](w, firstTenantID, otherTenantID)
	sticky := randomOne(w, definition.StrategyNone, definition.StrategySoft, definition.StrategyHard)
	flow := string(tenant) + "/" + limpetv1.Strategy(sticky).String()
	w.seq += state.Seq(1 + w.r.IntN(3)) // leave gaps between some positions
	seq := w.seq
	id := state.RunID(fmt.Sprintf("%03x-%d", w.r.IntN(1<<10), seq))
	r := &state.Run{
		ID: id, Tenant: tenant, Workflow: state.WorkflowID(flow), Version: state.VersionID(flow + "/1"), Seq: seq,
		Priority: randomOne[int32](w, 1, 2, 3), Status: randomOne(w, state.Queued, state.Running, state.Running, state.Completed, state.Failed), OnLost: randomOne(w, definition.OnLostUnset, definition.OnLostUnset, definition.OnLostFail),
	}
	if len(w.tasks) > 0 && w.r.IntN(3) == 0 {
		p := randomOne(w, w.tasks[:min(6, len(w.tasks))]...)
		r.ParentTaskRun, r.ParentRun, r.ChildKey = p.ID, p.Run, string(p.ID)+"/"+fmt.Sprint(500-seq)
		w.AddChildKey(r.ChildKey, id)
	}
	for i := range 1 + w.r.IntN(actionCount) {
		r.Tasks = append(r.Tasks, state.TaskRunID(fmt.Sprintf("%s-%d", id, i)))
	}
	if r.Status.Final() {
		w.lastEnd += state.Instant(w.r.IntN(2)) // several runs may end at the same time
		r.FinishedAt = w.lastEnd
	} else {
		r.Open = int32(len(r.Tasks))
	}
	w.SetRun(r)
	w.runs = append(w.runs, r)
	if sticky != definition.StrategyNone && w.r.IntN(4) > 0 {
		at := randomOne(w, w.workersOf(tenant)[:3]...) // no run is pinned to the last worker
		p := &state.Pin{Run: id, Tenant: tenant, Strategy: sticky, Worker: at.ID}
		w.SetPin(id, p)
		w.pins[id] = p
	}
	for i, id := range r.Tasks {
		w.addTaskRun(r, id, i)
	}
}

// addTaskRun adds a task run to a run. The task run waits, is held by a worker, or has ended with its run.
func (w *randomState) addTaskRun(r *state.Run, id state.TaskRunID, i int) {
	t := &state.TaskRun{
		ID: id, Run: r.ID, Tenant: r.Tenant, Version: r.Version, Index: i, Status: r.Status, QueueSeq: r.Seq,
		QueuedAt: state.Instant(1000 * w.r.IntN(1000)), Deadline: 2_000_000,
	}
	switch {
	case r.Status.Final():
		t.Deadline, t.QueuedWall, t.AssignedWall, t.StartedWall, t.FinishedWall = 0, 1, 2, 3, 4
	case r.Status == state.Running && i == 0:
		on := randomOne(w, w.workersOf(r.Tenant)...).ID
		if p := w.pins[r.ID]; p != nil {
			on = p.Worker
		}
		holder, _ := w.Worker(on)
		w.UpdateUsedSlots(holder, w.Task(t).Slots, 1, 0)
		t.Worker = on
	default:
		t.Status = state.Queued
		t.Overflow = r.Status == state.Running && w.pins[r.ID] != nil && w.pins[r.ID].Strategy == definition.StrategySoft && w.r.IntN(2) == 0
	}
	w.SetTaskRun(t)
	w.tasks = append(w.tasks, t)
}

// workersOf returns the workers of a tenant.
func (w *randomState) workersOf(t state.TenantID) []*state.Worker {
	return filtered(w.workers, func(x *state.Worker) bool { return x.Tenant == t })
}

func filtered[T any](all []T, is func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(x T) bool { return !is(x) })
}

// livePins returns the pins of runs that have not ended, ordered by worker and run.
func (w *randomState) livePins() (out []*state.Pin) {
	for _, r := range w.runs {
		if p := w.pins[r.ID]; p != nil && !r.Status.Final() {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(a, b *state.Pin) int { return cmp.Or(cmp.Compare(a.Worker, b.Worker), cmp.Compare(a.Run, b.Run)) })
	return out
}

// queued returns all queued task runs, by priority and then by the age of the run.
func (w *randomState) queued() []*state.TaskRun {
	out := filtered(w.tasks, func(t *state.TaskRun) bool { return t.Status == state.Queued })
	slices.SortFunc(out, w.compareQueueOrder)
	return out
}

func (w *randomState) compareQueueOrder(a, b *state.TaskRun) int {
	return cmp.Or(cmp.Compare(w.priority(b), w.priority(a)), cmp.Compare(a.QueueSeq, b.QueueSeq), cmp.Compare(a.ID, b.ID))
}

func (w *randomState) priority(t *state.TaskRun) int32 {
	r, _ := w.Run(t.Run)
	return r.Priority
}
