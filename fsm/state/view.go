package state

import (
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/settings"
)

// View is a state for reading. The objects that its methods return must not be changed. Any number of goroutines may
// read and clone a view that [View.Clone] has made.
type View struct {
	// data is a *tables. The field has the type any only to keep builds fast. A package that imports this one compiles
	// all methods of the generic types that are named by the declarations it uses. For forty tables, these are some
	// 8,000 functions. With the real type, a build after a change of this package takes 15 minutes of processor time
	// instead of one, and a run is not measurably faster; see contributing/speed.md.
	//
	// So exported declarations must not name a table. The same is true for functions that the compiler inlines in other
	// packages, unless they are marked with go:noinline. Functions that return an iterator are inlined, so that a loop
	// allocates nothing, and the function that they call names the table.
	data any
}

func viewOf(t *tables) View { return View{t} }

// tablesOf returns the tables and indexes of a view.
func tablesOf(v View) *tables {
	t, _ := v.data.(*tables)
	return t
}

// Seq returns the number of applied commands.
//
//go:noinline
func (v View) Seq() Seq { return tablesOf(v).seq }

// Now returns the cluster time of the latest log entry.
//
//go:noinline
func (v View) Now() Instant { return tablesOf(v).stamp.Instant }

// Wall returns the leader's wall clock at the latest log entry, in Unix nanoseconds. It can jump, so deadlines must
// depend on [View.Now] instead.
//
//go:noinline
func (v View) Wall() int64 { return tablesOf(v).stamp.Wall }

// At returns a copy of the view in which the current time is now. The latest log entry of an idle cluster may be old,
// but the ages and remaining times that users see should be correct now.
//
//go:noinline
func (v View) At(now Instant) View {
	s := tablesOf(v.Clone().View)
	if later := now.Sub(s.stamp.Instant); later > 0 {
		s.stamp.Instant, s.stamp.Wall = now, s.stamp.Wall+int64(later)
	}
	return viewOf(s)
}

// AtWall is like [View.At] for a time of the leader's wall clock. It returns v if that time is not after the latest entry.
func (v View) AtWall(now time.Time) View {
	if idle := now.Sub(time.Unix(0, v.Wall())); idle > 0 && v.Wall() > 0 {
		return v.At(v.Now().Add(idle))
	}
	return v
}

// ClusterID returns the ID of the cluster, or "" before the cluster is bootstrapped.
//
//go:noinline
func (v View) ClusterID() string { return tablesOf(v).clusterID }

// Era returns the number of the current era, from 1. A new era begins whenever the cluster continues from a saved
// state, such as a backup. That state does not contain later work, so the cluster rejects workers' reports from earlier
// eras.
//
//go:noinline
func (v View) Era() int64 { return max(tablesOf(v).era, 1) }

// FormerIDs returns the IDs that the cluster had before it was recovered from some of its nodes, oldest first.
//
//go:noinline
func (v View) FormerIDs() []string { return tablesOf(v).formerIDs }

// Settings returns the replicated settings.
//
//go:noinline
func (v View) Settings() settings.Settings { return tablesOf(v).settings }

// Keys returns the keys that sign API tokens.
func (v View) Keys() []*Key { return tablesOf(v).signingKeys.Values() }

// Key returns a signing key by its ID.
func (v View) Key(id string) (*Key, bool) { return tablesOf(v).signingKeys.Get(id) }

// WorkflowByID returns a workflow by its ID. It does not find deleted workflows, even if they still have runs.
func (v View) WorkflowByID(id WorkflowID) (*Workflow, bool) {
	w, ok := tablesOf(v).workflows.Get(id)
	if ok && w.Retired {
		return nil, false
	}
	return w, ok
}

// Workflows iterates over the workflows of a tenant, ordered by ID.
func (v View) Workflows(t TenantID) iter.Seq[*Workflow] {
	return func(yield func(*Workflow) bool) { v.eachWorkflow(t, yield) }
}

func (v View) eachWorkflow(t TenantID, yield func(*Workflow) bool) {
	tablesOf(v).workflows.Scan(func(_ WorkflowID, w *Workflow) bool { return w.Tenant != t || w.Retired || yield(w) })
}

// Version returns a version by its ID.
func (v View) Version(id VersionID) (*Version, bool) { return tablesOf(v).versions.Get(id) }

// Worker returns a worker by its ID.
func (v View) Worker(id WorkerID) (*Worker, bool) { return tablesOf(v).workers.Get(id) }

// Workers iterates over all workers, ordered by ID.
func (v View) Workers() iter.Seq[*Worker] {
	return func(yield func(*Worker) bool) { v.eachWorker(yield) }
}

func (v View) eachWorker(yield func(*Worker) bool) {
	tablesOf(v).workers.Scan(func(_ WorkerID, x *Worker) bool { return yield(x) })
}

// Run returns a run by its ID.
func (v View) Run(id RunID) (*Run, bool) { return tablesOf(v).runs().Get(id) }

// Runs iterates over all runs in the order of their creation, or in reverse order if newestFirst is true.
func (v View) Runs(newestFirst bool) iter.Seq[*Run] {
	return func(yield func(*Run) bool) { v.eachRun(newestFirst, yield) }
}

func (v View) eachRun(newestFirst bool, yield func(*Run) bool) {
	visit := func(_ Seq, id RunID) bool {
		r, ok := tablesOf(v).runs().Get(id)
		return !ok || yield(r)
	}
	if newestFirst {
		tablesOf(v).runOrder.Reverse(visit)
	} else {
		tablesOf(v).runOrder.Scan(visit)
	}
}

// TaskRun returns a task run by its ID.
func (v View) TaskRun(id TaskRunID) (*TaskRun, bool) { return tablesOf(v).tasks().Get(id) }

// Assignments iterates over the task runs that a worker holds, ordered by ID.
func (v View) Assignments(w WorkerID) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachAssignment(w, yield) }
}

func (v View) eachAssignment(w WorkerID, yield func(*TaskRun) bool) {
	tablesOf(v).heldTasks.Ascend(heldTaskKey{worker: w}, func(k heldTaskKey) bool {
		if k.worker != w {
			return false
		}
		t, ok := tablesOf(v).tasks().Get(k.task)
		return !ok || yield(t)
	})
}

// AssignedAttempts iterates over the IDs and attempt numbers of the task runs that a worker holds, ordered by ID. It is
// much faster than [View.Assignments], because it doesn't read the task runs.
func (v View) AssignedAttempts(w WorkerID) iter.Seq2[TaskRunID, int32] {
	return func(yield func(TaskRunID, int32) bool) { v.eachAssignedAttempt(w, yield) }
}

//go:noinline
func (v View) eachAssignedAttempt(w WorkerID, yield func(TaskRunID, int32) bool) {
	tablesOf(v).heldTasks.Ascend(heldTaskKey{worker: w}, func(k heldTaskKey) bool { return k.worker == w && yield(k.task, k.attempt) })
}

// Pin returns the pin of a run. Finished runs keep their pins.
func (v View) Pin(r RunID) (*Pin, bool) { return tablesOf(v).pins().Get(r) }

// Pins iterates over the pins of live runs, ordered by worker and run.
func (v View) Pins() iter.Seq[*Pin] {
	return func(yield func(*Pin) bool) { v.eachPin(yield) }
}

func (v View) eachPin(yield func(*Pin) bool) {
	tablesOf(v).pinnedRuns.Scan(func(k pinKey) bool {
		p, ok := tablesOf(v).pins().Get(k.run)
		return !ok || yield(p)
	})
}

// PinsOf iterates over the pins of live runs to a worker.
func (v View) PinsOf(w WorkerID) iter.Seq[*Pin] {
	return func(yield func(*Pin) bool) { v.eachPinOf(w, yield) }
}

func (v View) eachPinOf(w WorkerID, yield func(*Pin) bool) {
	tablesOf(v).pinnedRuns.Ascend(pinKey{worker: w}, func(k pinKey) bool {
		if k.worker != w {
			return false
		}
		p, ok := tablesOf(v).pins().Get(k.run)
		return !ok || yield(p)
	})
}

// CountStartedWorkflows returns how many workflows an event with this key can start. It does not count workflows with
// filters.
func (v View) CountStartedWorkflows(t TenantID, key string) int {
	n := 0
	v.TriggeredBy(t, key, func(x *Version) bool {
		if v.EventResult(x) == cause.Started && !v.IsFiltered(x.Workflow) {
			n++
		}
		return true
	})
	return n
}

// Counts contains the numbers of objects in the state, for metrics. Queued counts the unpinned task runs that wait for
// a worker, and Parked counts the task runs that wait for their pinned worker.
type Counts struct {
	Runs, LiveRuns, TaskRuns, Queued, Parked, Held, Evicted, Workers, Workflows, Pins, Timers int
	// Cases is the number of expressions that the leader must still evaluate. Definitions and Registrations are the
	// total sizes of all workflow definitions and of all workers, in bytes.
	Cases, Definitions, Registrations int
}

// Counts returns the sizes of the tables, in constant time.
func (v View) Counts() Counts {
	return Counts{
		Runs: tablesOf(v).runs().Len(), LiveRuns: tablesOf(v).runs().Len() - tablesOf(v).finishedRuns.Len(), TaskRuns: tablesOf(v).tasks().Len(),
		Queued: tablesOf(v).waiting.Len(), Parked: tablesOf(v).parked.Len(), Held: tablesOf(v).heldTasks.Len(), Evicted: tablesOf(v).evictedTasks,
		Workers: tablesOf(v).workers.Len(), Workflows: tablesOf(v).workflows.Len(), Pins: tablesOf(v).pinnedRuns.Len(), Timers: tablesOf(v).timers.Len(),
		Cases: tablesOf(v).cases.Len(), Definitions: tablesOf(v).definitionBytes, Registrations: tablesOf(v).workerBytes,
	}
}

// Stamp returns the stamp of the latest log entry.
//
//go:noinline
func (v View) Stamp() Stamp { return tablesOf(v).stamp }

// PayloadBytes returns the total size of all fields of variable length in runs and task runs.
//
//go:noinline
func (v View) PayloadBytes() int { return tablesOf(v).payloadBytes }

// OutputBytes returns the total size of all log lines and streamed output in memory.
//
//go:noinline
func (v View) OutputBytes() int { return tablesOf(v).outputBytes }

// MaxLiveRuns returns the maximum number of runs that have not ended.
//
//go:noinline
func (v View) MaxLiveRuns() int { return tablesOf(v).settings.LiveRuns() }

// MaxPayloadBytes returns the maximum total size of the payloads of all runs in memory, in bytes. Stored keys use a part of
// [View.MaxLiveBytes]. They leave half of it even if the setting is lowered, because calls must be able to shrink them.
func (v View) MaxPayloadBytes() int {
	return v.MaxLiveBytes() - min(v.StoredTotal().MemoryBytes, v.MaxLiveBytes()/2)
}

// MaxLiveBytes returns the setting max-live-bytes.
//
//go:noinline
func (v View) MaxLiveBytes() int { return tablesOf(v).settings.LiveBytes() }

// The methods that begin with Must are for IDs that another object of the same view refers to, such as the run of a task run.
// [View.Check] verifies that these objects exist. If one is missing, the state contradicts itself, so the methods panic
// and name the ID. Never use them for an ID from a command, a request or another view.

// MustRun returns a run that must exist.
func (v View) MustRun(id RunID) *Run {
	r, ok := v.Run(id)
	if !ok {
		v.panicMissing("run", string(id))
	}
	return r
}

// MustTaskRun returns a task run that must exist.
func (v View) MustTaskRun(id TaskRunID) *TaskRun {
	t, ok := v.TaskRun(id)
	if !ok {
		v.panicMissing("task run", string(id))
	}
	return t
}

// MustVersion returns a version of a workflow that must exist.
func (v View) MustVersion(id VersionID) *Version {
	version, ok := v.Version(id)
	if !ok {
		v.panicMissing("workflow version", string(id))
	}
	return version
}

// MustWorkflow returns a workflow that must exist. It also finds a deleted workflow that still has runs.
func (v View) MustWorkflow(id WorkflowID) *Workflow {
	w, ok := v.WorkflowEvenIfDeleted(id)
	if !ok {
		v.panicMissing("workflow", string(id))
	}
	return w
}

// MustWorker returns a worker that must exist.
func (v View) MustWorker(id WorkerID) *Worker {
	w, ok := v.Worker(id)
	if !ok {
		v.panicMissing("worker", string(id))
	}
	return w
}

// MustPin returns the pin of a run that must have one.
func (v View) MustPin(run RunID) *Pin {
	p, ok := v.Pin(run)
	if !ok {
		v.panicMissing("pin of run", string(run))
	}
	return p
}

// MustDurableLog returns the log of a durable task run that must have one.
func (v View) MustDurableLog(id TaskRunID) *DurableLog {
	l, ok := v.DurableLog(id)
	if !ok {
		v.panicMissing("durable log of task run", string(id))
	}
	return l
}

func (v View) panicMissing(kind, id string) {
	panic(fmt.Sprintf("state: %s %q is missing after command %d, although the state refers to it", kind, id, v.Seq()))
}

// maxPrefixMatches is the maximum number of results of a search by prefix. Two are enough to show that a prefix is
// ambiguous.
const maxPrefixMatches = 2

// RunsWithPrefix returns up to two runs of a tenant whose IDs begin with prefix.
//
//go:noinline
func (v View) RunsWithPrefix(t TenantID, prefix string) []*Run {
	return findByPrefix(tablesOf(v).runs().Ascend, RunID(prefix), func(r *Run) bool { return r.Tenant == t })
}

// TaskRunsWithPrefix returns up to two task runs of a tenant whose IDs begin with prefix.
//
//go:noinline
func (v View) TaskRunsWithPrefix(t TenantID, prefix string) []*TaskRun {
	return findByPrefix(tablesOf(v).tasks().Ascend, TaskRunID(prefix), func(x *TaskRun) bool { return x.Tenant == t })
}

func findByPrefix[K ~string, V any](ascend func(K, func(K, *V) bool), prefix K, ours func(*V) bool) (out []*V) {
	ascend(prefix, func(id K, x *V) bool {
		is := strings.HasPrefix(string(id), string(prefix))
		if is && ours(x) {
			out = append(out, x)
		}
		return is && len(out) < maxPrefixMatches
	})
	return out
}
