package fsm_test

import (
	"reflect"
	"slices"
	"strings"
	"time"
	"unsafe"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/table"
	"github.com/limpet-dev/limpet/fsm/taskevent"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// damage is one contradiction that a test adds to a state. [state.View.Check] must report it with a text that contains
// wantProblem. If wantProblem starts with #, the rest names a counter, which Check must report as "name a/b" with a != b.
type damage struct {
	name, wantProblem string
	damageState       func(v state.View)
}

// applyTo returns a copy of the state v that contains the damage.
func (d damage) applyTo(v state.View) state.View {
	v = v.Clone().View
	d.damageState(v)
	return v
}

type workers = table.CachedMap[state.WorkerID, *state.Worker]

// unusedKey returns a key that no index contains.
func unusedKey(key reflect.Type) reflect.Value {
	out := reflect.New(key).Elem()
	var fill func(v reflect.Value)
	fill = func(v reflect.Value) {
		v = reflect.NewAt(v.Type(), unsafe.Pointer(v.UnsafeAddr())).Elem()
		switch v.Kind() { // other kinds keep their zero value
		case reflect.Struct:
			for _, f := range v.Fields() {
				fill(f)
			}
		case reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
			fill(v.Elem())
		case reflect.String:
			v.SetString("zz")
		case reflect.Int64:
			v.SetInt(1 << 60)
		}
	}
	fill(out)
	return out
}

func deleteFirstEntry(v state.View, name string) {
	index := tables.Get(v, name).Addr()
	list := index.MethodByName("Items")
	if !list.IsValid() {
		list = index.MethodByName("Keys")
	}
	index.MethodByName("Delete").Call([]reflect.Value{list.Call(nil)[0].Index(0)})
}

// indexDamages returns ways to damage the index with the given name: an additional entry, a missing entry, or a wrong
// entry.
func indexDamages(name, expectedProblem string) []damage {
	more := func(v state.View) {
		set := tables.Get(v, name).Addr().MethodByName("Set")
		var args []reflect.Value
		for arg := range set.Type().Ins() {
			args = append(args, unusedKey(arg))
		}
		set.Call(args)
	}
	less := func(v state.View) { deleteFirstEntry(v, name) }
	out := []damage{{name + ": one too many", "#" + expectedProblem, more}}
	if name == "topicsByAge" || name == "slotBorrowers" || name == "eventConditions" || name == "finishedRuns" || name == "idleVersions" || name == "eventTriggers" || name == "sharedLimits" || name == "expiringRevocations" || name == "revocationsOfTenants" || name == "expiringTokens" || name == "firedSchedules" {
		return append(out, damage{name + ": one too few", "#" + expectedProblem, less})
	}
	return append(out, damage{name + ": one that stands elsewhere", ` is not in "` + name + `"`, func(v state.View) {
		less(v)
		more(v)
	}})
}

// damageTaskRun returns a function that damages a state. It looks for the first task run t for which(t) is true, and
// changes it by calling how.
func damageTaskRun(which func(t *state.TaskRun) bool, how func(t *state.TaskRun)) func(v state.View) {
	return func(v state.View) {
		tables.EditRunRecords(v, "task", func(t *state.TaskRun) bool {
			isChosen := which(t)
			if isChosen {
				how(t)
			}
			return isChosen
		})
	}
}

func isRunningWithSlots(t *state.TaskRun) bool { return t.Status == state.Running && t.LentTo == "" }

func isQueued(t *state.TaskRun) bool { return t.WantsWorker() }

// waitsForEvent reports whether the conditions of a task run still block it.
func waitsForEvent(t *state.TaskRun) bool { return t.Status == state.Blocked && len(t.Conds) > 0 }

// damageWorker returns a function that damages a state. It changes the worker with the given name by calling how.
func damageWorker(name string, how func(w *state.Worker)) func(v state.View) {
	return func(v state.View) {
		all := tables.Of[workers](v, "workers")
		for _, w := range all.Values() {
			if w.Name == name {
				n := *w
				n.Used = slices.Clone(w.Used)
				how(&n)
				all.Set(w.ID, &n)
				return
			}
		}
		panic("there is no worker " + name)
	}
}

type durableLogs = table.Map[state.TaskRunID, *state.DurableLog]

// damageLog returns a function that damages a state. It changes the log of the first durable task by calling how.
func damageLog(how func(l *state.DurableLog)) func(v state.View) {
	return func(v state.View) {
		all := tables.Of[durableLogs](v, "durableLogs")
		l := *all.Values()[0]
		how(&l)
		all.Set(l.Task, &l)
	}
}

// damageStep returns a function that damages a state. It looks for the first step x for which(x) is true, and changes it by
// calling how.
func damageStep(which func(x *state.DurableStep) bool, how func(x *state.DurableStep)) func(v state.View) {
	return func(v state.View) {
		all := tables.Of[table.Map[string, *state.DurableStep]](v, "durableSteps")
		for i, x := range all.Values() {
			if which(x) {
				n := *x
				how(&n)
				all.Set(all.Keys()[i], &n)
				return
			}
		}
		panic("there is no such step")
	}
}

func isWait(x *state.DurableStep) bool { return x.Kind == state.StepWait }

// damageRun returns a function that damages a state. It changes the first run by calling how.
func damageRun(how func(r *state.Run)) func(v state.View) {
	return func(v state.View) {
		tables.EditRunRecords(v, "run", func(r *state.Run) bool {
			how(r)
			return true
		})
	}
}

// damageStoredKey returns a function that damages a state. It changes the first stored key by calling how.
func damageStoredKey(how func(k *state.StoredKey)) func(v state.View) {
	return func(v state.View) {
		all := tables.Of[table.Trie[state.KeyID, *state.StoredKey]](v, "storedKeys")
		k := *all.Values()[0]
		k.Timers = slices.Clone(k.Timers)
		how(&k)
		all.Set(k.ID, &k)
	}
}

// damageCounter returns a function that damages a state. It increases the counter with the given name by one, so that
// the counter is wrong.
func damageCounter(name string) func(v state.View) {
	return func(v state.View) { *tables.Of[int](v, name)++ }
}

// damages returns a list with at least one damage for everything that [state.View.Check] verifies.
func damages() []damage {
	out := []damage{
		{"events out of order", "events of task run", damageTaskRun(isRunningWithSlots, func(t *state.TaskRun) {
			t.Past = taskevent.List{{Kind: taskevent.Completed, Attempt: t.Attempt + 1}, {Kind: taskevent.Completed}}
		})},
		{"a wait for nothing", "is blocked and waits for nothing", func(v state.View) {
			damageTaskRun(waitsForEvent, func(t *state.TaskRun) { t.Conds = nil })(v)
			deleteFirstEntry(v, "eventConditions")
		}},
		{"a wait without an end", "has no deadline", damageTaskRun(isQueued, func(t *state.TaskRun) { t.Deadline = 0 })},
		{"an unknown holder", "is held by unknown worker", damageTaskRun(isRunningWithSlots, func(t *state.TaskRun) { t.Worker = "nobody" })},
		{"a holder of another epoch", "is held at epoch 7 by worker", damageTaskRun(isRunningWithSlots, func(t *state.TaskRun) { t.Epoch = 7 })},
		{"a holder that is lost", "whose lease is lost at epoch 1", damageWorker("one", func(w *state.Worker) { w.Lease.State = state.LeaseLost })},
		{"a holder that is not the pinned worker", "of a run pinned HARD to ghost is held by", func(v state.View) {
			for range *tables.Of[int](v, "pinCount") {
				tables.EditRunRecords(v, "pin", func(p *state.Pin) bool {
					wasWhole := p.Worker != "ghost"
					p.Worker = "ghost"
					return wasWhole
				})
			}
		}},
		{"an identity of another worker", "is that of worker nobody", func(v state.View) {
			all := tables.Of[table.Map[string, state.WorkerID]](v, "workersByIdentity")
			all.Set(all.Keys()[0], "nobody")
		}},
		{"an identity without a worker", "#places", func(v state.View) {
			tables.Of[table.Map[string, state.WorkerID]](v, "workersByIdentity").Set("zz", "nobody")
		}},
		{"slots that are not counted", "of 1 default slots and counts 0", damageWorker("one", func(w *state.Worker) { w.Used[0].Units = 0 })},
		{"slots without a holder", "holds 0 of 4 default slots and counts 3", damageWorker("spare", func(w *state.Worker) { w.Used[0].Units = 3 })},
		{"more slots than there are", "holds 1 of 0 default slots and counts 1", damageWorker("one", func(w *state.Worker) { w.Slots = []definition.Slots{{Type: "default"}} })},
		{"a worker with work is not in attention", "deserves attention: true, and has it: false", func(v state.View) {
			*tables.Of[table.Map[state.WorkerID, struct{}]](v, "workersToVisit") = table.New[state.WorkerID, struct{}]()
		}},
		{"a worker without work is in attention", "deserves attention: false, and has it: true", func(v state.View) {
			for w := range v.Workers() {
				tables.Of[table.Map[state.WorkerID, struct{}]](v, "workersToVisit").Set(w.ID, struct{}{})
			}
		}},
		{"a task run that is not counted as open", "open task runs and counts 7", damageRun(func(r *state.Run) { r.Open = 7 })},
		{"a run that has ended before its task runs", "is COMPLETED with", damageRun(func(r *state.Run) { r.Status = state.Completed })},
		{"another number of runs of a version", "runs and counts 9", func(v state.View) {
			all := tables.Of[table.Map[state.VersionID, int]](v, "runsOfVersions")
			all.Set(all.Keys()[0], 9)
		}},
		{"a holder of another tenant", "I13: task run", damageWorker("one", func(w *state.Worker) { w.Tenant = "another" })},
		{"missing usage of a tenant", "#tenants that have something", func(v state.View) {
			*tables.Of[table.Map[state.TenantID, state.Usage]](v, "usage") = table.New[state.TenantID, state.Usage]()
		}},
		{"wrong usage of a tenant", "and counts {Runs:7 Tasks:0 Live:0 Bytes:0 Workers:0 WorkerBytes:0 DefinitionBytes:0 Tokens:0 Revocations:0 Endless:0 Schedules:0 ScheduleBytes:0 Fired:0 Keys:0 KeyBytes:0 CallerKeys:0 Filters:0 FilterBytes:0 Rates:0 Events:0 EventBytes:0 StickyKeys:0 TopicBytes:0 StoredKeys:0 StoredBytes:0 StoredMemory:0}", func(v state.View) {
			tables.Of[table.Map[state.TenantID, state.Usage]](v, "usage").Set(testTenant, state.Usage{Runs: 7})
		}},
		{"a deletion that does not go on", "which was deleted, is not in", func(v state.View) {
			tables.Of[table.Map[state.TenantID, *state.Tenant]](v, "tenants").Set("gone", &state.Tenant{ID: "gone", SweepAt: 1})
		}},
		{"a claim of a run that has ended", "which has ended", func(v state.View) {
			tables.Of[table.CachedMap[limitstate.ClaimID, *limitstate.Claim]](v, "claims").Set("x", &limitstate.Claim{Run: "x"})
		}},
		{"counted keys without a claim", "#keys of limits", func(v state.View) {
			tables.Of[table.Trie[string, limitstate.Counts]](v, "claimCounts").Set("x", limitstate.Counts{Holding: 1})
		}},
		{"a changed key that was not processed", "were not looked at", func(v state.View) {
			*tables.Of[[]string](v, "pendingChanges") = []string{"x"}
		}},
		{"more units than there are", "I18: rate limit", func(v state.View) {
			tables.Of[table.Map[string, *state.RateLimit]](v, "rateLimits").Set("x", &state.RateLimit{Left: 1})
		}},
		{"a window without an end", "indexes: rate limit", func(v state.View) {
			tables.Of[table.Map[string, *state.RateLimit]](v, "rateLimits").Set("x", &state.RateLimit{WindowStart: 1})
		}},
		{"a task run that waits at no limit", "I15: task run", damageTaskRun(isQueued, func(t *state.TaskRun) { t.WaitsForLimit = true })},
		{"claimEntries: one too many", "#claims to places", indexDamages("claimEntries", "")[0].damageState},
		{"a step without a log", "steps without a log 1", func(v state.View) {
			tables.Of[table.Map[string, *state.DurableStep]](v, "durableSteps").Set("x", &state.DurableStep{Task: "x"})
		}},
		{"a log without a task run", "the log of x has no task run", func(v state.View) {
			tables.Of[durableLogs](v, "durableLogs").Set("x", &state.DurableLog{Task: "x"})
		}},
		{"a log with wrong totals", "and counts 1, 3, 0, ", damageLog(func(l *state.DurableLog) { l.Steps = 1 })},
		{"a position without a step", "is at step 9 of attempt 0", damageLog(func(l *state.DurableLog) { l.Node = 9 })},
		{"a missing step", "follows no other step", damageStep(func(x *state.DurableStep) bool { return x.Node == 1 }, func(x *state.DurableStep) { x.Node = 7 })},
		{"an end without a number", "3 open, 2 ended", func(v state.View) {
			damageLog(func(l *state.DurableLog) { l.Ended = 1 })(v)
			damageStep(isWait, func(x *state.DurableStep) { x.Order = 2 })(v)
		}},
		{"a step that waits for an ended run", "waits for run nothing, which has ended", damageStep(func(x *state.DurableStep) bool { return x.Child != "" }, func(x *state.DurableStep) { x.Child = "nothing" })},
		{"a wait whose conditions are met", "and waits for 0 of its conditions", damageStep(isWait, func(x *state.DurableStep) { x.Conds = nil })},
		{"a sleep that has ended early", "has ended early", damageStep(isWait, func(x *state.DurableStep) { x.Conds = []state.StepCond{{State: state.CondMet, At: 1 << 60}} })},
		{"an evicted task that waits for nothing", "is evicted and waits for a step: false", damageTaskRun(isRunningWithSlots, func(t *state.TaskRun) { t.Status = state.Evicted })},
		{"a wrong number of children with keys", "#has children with keys", func(v state.View) {
			tables.Of[table.Map[state.WorkerID, int]](v, "keyBorrowerCounts").Set("zz", 1)
		}},
		{"a key's timer at another time", `is not in "timers"`, damageStoredKey(func(k *state.StoredKey) { k.Timers[1].DueAt++ })},
		{"backlogs: a missing key", `"backlogs" has`, damageStoredKey(func(k *state.StoredKey) { k.Backlog = &state.BacklogPlace{SinceWall: 1} })},
		{"a key's timer that has forgotten its run", "is wrong about the end of its run", damageStoredKey(func(k *state.StoredKey) { k.Timers[0].IsRunning = false })},
		{"a run without its timer", `although its timer "due" is gone`, damageStoredKey(func(k *state.StoredKey) { k.Timers = k.Timers[1:] })},
		{"a stored key of another size", "sizes: stored keys", damageStoredKey(func(k *state.StoredKey) { k.Values = nil })},
		{"an expired key that stays", "has expired, and waits for no run", func(v state.View) {
			tables.Of[table.Trie[state.KeyID, *state.StoredKey]](v, "storedKeys").Set(testKeyID("c/9"), &state.StoredKey{ID: testKeyID("c/9"), IsOverdue: true})
		}},
		{"a key that has missed its last event", "but its topic ends with", func(v state.View) {
			k, _ := v.StoredKey(testKeyID("c/3"))
			k = new(*k)
			k.LastEvent.Index--
			tables.Of[table.Trie[state.KeyID, *state.StoredKey]](v, "storedKeys").Set(k.ID, k)
		}},
		{"events of a key that never expire", `is not in "timers"`, func(v state.View) {
			topic, _ := v.Topic(state.KeyTopicID(testKeyID("c/3")))
			at := topic.OldestAt.Add(state.KeyEventAge + time.Second)
			tables.Get(v, "timers").Addr().MethodByName("Delete").Call([]reflect.Value{
				reflect.ValueOf(state.Timer{Kind: state.MessageTimer, At: at, ID: string(state.KeyTopicsOf(testTenant))}),
			})
		}},
		{"payloads", "#payloads", damageCounter("payloadBytes")},
		{"paused workflows", "#paused workflows", damageCounter("pausedWorkflows")},
		{"lines", "#lines", damageCounter("outputBytes")},
		{"topics", "#bytes of topics", damageCounter("topicBytes")},
		{"definitions", "#definitions", damageCounter("definitionBytes")},
		{"registrations", "#workers", damageCounter("workerBytes")},
	}
	for _, x := range [][2]string{
		{"heldTasks", "held"},
		{"parked", "parked"},
		{"parkedGroups", "grouped"},
		{"affectedByLoss", "affected by losses"},
		{"waiting", "waiting"},
		{"servedHeads", "served cohorts"},
		{"unservedHeads", "their heads"},
		{"endedSteps", "ended steps"},
		{"namedSteps", "named steps"},
		{"unservedCohorts", "cohorts without a worker"},
		{"slotBorrowers", "borrowers"},
		{"lenders", "lenders"},
		{"eventConditions", "event conditions"},
		{"timers", "timers"},
		{"lostWorkers", "lost ones"},
		{"freeWorkers", "free workers"},
		{"finishedRuns", "finished runs"},
		{"childRuns", "runs with a parent"},
		{"tasksInDoubt", "held calls"},
		{"idleVersions", "idle versions"},
		{"eventTriggers", "event triggers"},
		{"sharedLimits", "shared limits"},
		{"expiringRevocations", "revocations that end"},
		{"expiringTokens", "tokens that expire"},
		{"dueSchedules", "schedules that will fire"},
		{"schedulesOfWorkflows", "schedules of workflows"},
		{"firedSchedules", "that have fired"},
		{"tokensOfTenants", "tokens that leave"},
		{"expiringIdempotency", "idempotency keys"},
		{"expiringCallerKeys", "pages of callers' keys"},
		{"filtersOfWorkflows", "filters"},
		{"eventsOfTenants", "events by tenant"},
		{"revocationsOfTenants", "revocations that lapse"},
		{"workersOfTenants", "workers of tenants"},
		{"workersByName", "names of workers"},
		{"workersByFreeWorkflow", "free workflows of workers"},
		{"workersByDisk", "disks of workers"},
		{"reservations", "reservations"},
		{"classVersions", "versions of classes"},
		{"classKeeps", "keeps of classes"},
		{"keyDeletionsInOrder", "ordered deletions"},
		{"expiringKeyDeletions", "expiring deletions"},
		{"pausedTasks", "paused task runs"},
		{"bindingsOfWorkers", "bindings of workers"},
		{"runsOfKeys", "runs with keys"},
		{"topicsByAge", "expiring topics"},
		{"stepEvents", "events of steps"},
		{"unscopedEvents", "events without a scope"},
		{"eventsOfGroups", "events in groups"},
		{"eventGroups", "groups of events"},
		{"eventGroupsBySize", "groups by size"},
		{"mailboxWaits", "waits for mailboxes"},
		{"receipts", "received events"},
		{"stepsOfChildren", "steps of child runs"},
	} {
		out = append(out, indexDamages(x[0], x[1])...)
	}
	return out
}

// uncheckedIndexes are the indexes that Check does not verify.
var uncheckedIndexes = []string{"profilesByAction", "versionsByDefinition", "pinnedRuns"}

// indexesWithoutDamage returns the names of indexes that no entry of damages changes.
func indexesWithoutDamage(v state.View) (missing []string) {
	for _, name := range append(tables.Names(v, "Index["), tables.Names(v, "Groups[")...) {
		if !slices.Contains(uncheckedIndexes, name) && !slices.ContainsFunc(damages(), func(d damage) bool { return strings.HasPrefix(d.name, name+":") }) {
			missing = append(missing, name)
		}
	}
	return missing
}
