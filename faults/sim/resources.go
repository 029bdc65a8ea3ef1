package sim

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

// This file gives the class of classes.go a resource, and adds a second class that shares it. It has the plans and the clients.
// resourceworker.go has the workers, and resourcekeys.go observes the cluster.

// The second class has the same options as the first, apart from [ResourcePlan.KeepsModels].
const (
	modelSpace    = "model"
	answerMethod  = modelSpace + ".answer"
	modelFreeFlow = modelSpace + "-free"
	resourceName  = "gpu"
)

const (
	// largestChatKey is the highest amount in units of a key whose name doesn't state one.
	largestChatKey = 4
	// longestTurn is how long a key can hold room for which another key is overdue, if all calls are short. It includes the key's
	// shortest protection, a slow load, and the retries of its first call, its last call and its free run.
	longestTurn = roomPatience + 10*time.Second
	// probeTimeout is the schedule timeout in a scenario with ProbeResources. No call may time out before it has starved.
	probeTimeout = 2 * time.Minute
	// slowLoad is the time for the load of a key whose name begins with "slow". It outlasts all attempts of a call.
	slowLoad = 3*executeTimeout + 2*time.Second
	// slowClose makes the cluster give up waiting for a close, but ends before the free run's last attempt.
	slowClose = roomPatience + 3*time.Second
	// longestServiceGap is how long one of two keys with slow loads can go without a completed call: a load of each, and some retries.
	longestServiceGap = 2*slowLoad + 30*time.Second
	// firstSeedWithResources is higher than all seeds of random scenarios in testdata/bug-seeds.txt, whose scripts must not change.
	firstSeedWithResources = 60
)

// ResourcePlan describes the resource of a worker.
type ResourcePlan struct {
	Total int64 // in units
	// If KeepsModels is set, the second class never evicts.
	KeepsModels bool
	// If FailsLoads is set, all loads of the keys whose name begins with "fragile" fail on this worker.
	FailsLoads bool
	// Defect is empty, or a defect such as [history.LoadsFail]. It concerns all keys, and ends with the scenario's faults.
	Defect string
}

// amountOf returns the amount of a key in thousandths. A key such as "a@2.5" states it in units.
func amountOf(key string) int64 {
	if _, text, isStated := strings.Cut(key, "@"); isStated {
		units, _ := strconv.ParseFloat(text, 64) // the cluster refuses a claim of 0
		return int64(units * limpetv1.AmountsPerUnit)
	}
	var sum int64
	for _, c := range key[strings.Index(key, "/")+1:] {
		sum += int64(c)
	}
	return (1 + sum%largestChatKey) * limpetv1.AmountsPerUnit
}

func modelWorkflows() []workflow {
	answer := inTurn(answerMethod, task{name: "answer", retries: 2, failureRate: 0.15})
	answer.limits[0].Name = limpetv1.StickyKeyPrefix + modelSpace
	return []workflow{answer, {name: modelFreeFlow, tasks: []task{{name: "free", retries: 3}}}}
}

// spaceOf returns the space of the keys of a workflow or an action.
func spaceOf(workflow string) string {
	if strings.HasPrefix(workflow, modelSpace) {
		return modelSpace
	}
	return keySpace
}

// isCallOfClass is like isMethod, for both classes.
func isCallOfClass(workflow string) bool { return strings.HasPrefix(workflow, spaceOf(workflow)+".") }

// Groups of workers for the operation ProbeResources.
const (
	oneWorker      = "one-worker"
	oneSlot        = "one-slot"
	unequalWorkers = "unequal-workers"
	limitedKeys    = "max-keys"
	brokenWorker   = "broken-worker"
	failingLoads   = "failing-loads"
	hangingLoads   = "hanging-loads"
	hangingCloses  = "hanging-closes"
)

func resourceWorkers(group string) []WorkerPlan {
	worker := func(slots int, o keyOptions, r ResourcePlan) WorkerPlan {
		return WorkerPlan{Slots: slots, Zone: "a", Size: 1, Keys: o.String(), Resource: &r}
	}
	var unlimited keyOptions
	withDefect := func(defect string, total int64) []WorkerPlan {
		return []WorkerPlan{worker(8, unlimited, ResourcePlan{Total: total, Defect: defect}), worker(3, unlimited, ResourcePlan{Total: total})}
	}
	return map[string][]WorkerPlan{
		failingLoads: withDefect(history.LoadsFail, 100), hangingLoads: withDefect(history.LoadsHang, 100), hangingCloses: withDefect(history.ClosesHang, 4),
		oneWorker: {worker(4, unlimited, ResourcePlan{Total: 10})},
		oneSlot:   {worker(1, unlimited, ResourcePlan{Total: 10}), worker(1, unlimited, ResourcePlan{Total: 5})},
		unequalWorkers: {
			worker(3, unlimited, ResourcePlan{Total: 10}), worker(3, unlimited, ResourcePlan{Total: 7}),
			worker(2, unlimited, ResourcePlan{Total: 4}), worker(2, unlimited, ResourcePlan{}),
		},
		limitedKeys: {
			worker(3, keyOptions{max: 2}, ResourcePlan{Total: 10}),
			worker(3, keyOptions{max: 1, idle: 6 * time.Second}, ResourcePlan{Total: 7, KeepsModels: true}),
		},
		brokenWorker: {worker(3, unlimited, ResourcePlan{Total: 20, FailsLoads: true}), worker(2, unlimited, ResourcePlan{Total: 8})},
	}[group]
}

// resourcePlans returns the scenarios with resources. Their first step names the workers, and may name the strategy of a folder.
func resourcePlans() []Named {
	const s, ms = time.Second, time.Millisecond
	probe := func(targets ...string) Step { return Step{Operation: ProbeResources, Targets: targets} }
	busy := func(at, length time.Duration, keys ...string) Step {
		return Step{At: at, For: length, Operation: KeepBusy, Targets: keys}
	}
	calls := Step{At: s, For: 20 * s, Operation: UseResources}
	return []Named{
		{"large-key-among-busy-keys", []Step{
			probe(oneWorker), busy(s, 35*s, "chat/a@3", "chat/b@2.5", "model/c@3"), busy(3*s, s, "model/large@9"), busy(15*s, 21*s, "model/d@2"),
		}},
		{"resources-with-one-slot", []Step{probe(oneSlot), calls, busy(s, 20*s, "chat/a@3")}},
		{"resources-with-max-keys", []Step{probe(limitedKeys), calls}},
		{"loads-fail-on-one-worker", []Step{probe(brokenWorker), calls, busy(s, 3*s, "model/fragile@1", "chat/fragile@2")}},
		{"all-loads-fail-on-one-worker", []Step{probe(failingLoads), {At: s, For: 45 * s, Operation: CallNewKeys}}},
		{"all-loads-hang-on-one-worker", []Step{probe(hangingLoads), {At: s, For: 45 * s, Operation: CallNewKeys}}},
		{"closes-hang-on-one-worker", []Step{
			probe(hangingCloses), busy(s, s, "model/a@4"), busy(5*s, s, "model/b@4"), busy(9*s, s, "model/c@4"), busy(45*s, s, "model/d@4"), busy(80*s, s, "model/e@4"),
		}},
		{"loads-outlast-their-calls", []Step{probe(oneWorker), {At: s, For: longestServiceGap + 5*s, Operation: RepeatCalls, Targets: []string{"model/slow-a@7", "model/slow-b@7"}}}},
		{"resources-with-soft-folders", []Step{probe(unequalWorkers, history.Soft), calls}},
		{"resources-with-hard-folders", []Step{probe(unequalWorkers, history.Hard), calls}},
		{"resources-during-faults", []Step{
			probe(unequalWorkers), calls, busy(s, 20*s, "chat/a@3", "model/b@4"),
			{At: 4 * s, For: 5 * s, Operation: Drain, Targets: []string{"w1"}, Amount: 4 * s},
			{At: 4500 * ms, For: 2 * s, Operation: CrashLeader},
			{At: 10 * s, For: 9 * s, Operation: WorkerFreeze, Targets: []string{"w2"}},
			{At: 13 * s, For: s, Operation: WorkerHandOver, Targets: []string{"w3"}},
			{At: 15 * s, For: 3 * s, Operation: IsolateLeader},
			{At: 19 * s, For: s, Operation: WorkerCrash, Targets: []string{"w1"}},
		}},
	}
}

// prepareResourceProbe replaces the workers of a plan with the targets of a step ProbeResources.
func (p *Plan) prepareResourceProbe(targets []string) {
	p.Workers, p.OldLevel, p.SDKClients = resourceWorkers(targets[0]), 0, nil
	if p.ServeClass(); len(targets) > 1 {
		p.StoreClass()
		p.DeclareFolder(targets[1])
	}
}

// addResources declares a resource in a part of the scenarios with a class. A few scenarios without sticky keys keep only their
// faults and drains, and get short calls of both classes, so that waits have a limit. Older builds would refuse the workers.
func (d randomizer) addResources(p *Plan) {
	has := func(ops ...Operation) bool {
		return slices.ContainsFunc(p.Steps, func(s Step) bool { return slices.Contains(ops, s.Operation) })
	}
	hasClass := has(UseClasses, UseStoredClass, UseLiveClass)
	if p.Seed < firstSeedWithResources || p.OldLevel != 0 || has(UseStickyKeys) || !d.chance(map[bool]float64{true: 0.35, false: 0.1}[hasClass]) {
		return
	}
	for i := range p.Workers {
		w := &p.Workers[i]
		w.Resource = &ResourcePlan{Total: largestChatKey + d.Int64N(7), KeepsModels: i > 0 && d.chance(0.25), FailsLoads: d.chance(0.3)}
		if d.chance(0.2) {
			w.Resource.Defect = history.LoadsFail
		} else if hasClass && d.chance(0.1) { // waits have no limit then
			w.Resource.Defect = history.LoadsHang
		}
		if d.chance(0.6) { // otherwise, max_keys would nearly always be the tighter limit
			w.Keys = strings.Join(slices.DeleteFunc(strings.Fields(w.Keys), func(word string) bool { return strings.HasPrefix(word, "max=") }), " ")
		}
		if w.Resource.KeepsModels && !strings.Contains(w.Keys, "idle=") { // other keys would never get the room
			w.Keys += " idle=2s"
		}
		if w.SDK == "ruby" { // see StoreClass
			w.SDK = "python"
		}
	}
	calls := Step{At: time.Second, For: p.Length - 2*time.Second, Operation: UseResources} // before the probe lengthens the plan
	if !hasClass {
		d.addResourceProbe(p)
	}
	p.Steps = append(p.Steps, calls)
}

// addResourceProbe removes the calls of a plan, and keeps some keys busy. It adds some time after the last fault, in which a large
// key must get its turn.
func (d randomizer) addResourceProbe(p *Plan) {
	p.Steps = slices.DeleteFunc(p.Steps, func(s Step) bool {
		return (isCall(s.Operation) && s.Operation != Drain && s.Operation != Pause) || s.Operation == UseTopics
	})
	if p.ServeClass(); d.chance(0.3) {
		p.Workers[len(p.Workers)-1].Resource.Total = 0
	}
	// The added time exceeds the limit of I47 for a key that waits behind one other key.
	busy := Step{At: time.Second, For: p.Length + roomPatience + 3*longestTurn, Operation: KeepBusy}
	for i := range len(p.Workers) + d.IntN(2) {
		busy.Targets = append(busy.Targets, fmt.Sprintf("chat/busy-%d@%d", i, 1+d.IntN(largestChatKey)))
	}
	var largestTotal int64 // a smaller key would mostly find an empty worker
	for _, w := range p.Workers {
		if !w.Resource.KeepsModels {
			largestTotal = max(largestTotal, w.Resource.Total)
		}
	}
	large := Step{At: p.Length - time.Second, For: time.Second, Operation: KeepBusy, Targets: []string{fmt.Sprint("model/large@", largestTotal)}}
	p.Steps = append(p.Steps, Step{Operation: ProbeResources}, busy, large)
	p.Length = busy.At + busy.For
}

// HasResources reports whether the classes of the plan declare a resource.
func (p *Plan) HasResources() bool { return len(p.Workers) > 0 && p.Workers[0].Resource != nil }

// probeResources registers both classes, with a schedule timeout that hides no starving key.
func (w *world) probeResources(host string) {
	w.recorder.Add(history.Event{Kind: history.TurnsLimited, Limit: longestTurn, Due: roomPatience})
	list := slices.Concat(classWorkflows(), modelWorkflows())
	if w.plan.storesClass() {
		list = append(list, storedMethods()...)
	}
	for i := range list {
		if list[i].scheduleTimeout = probeTimeout; list[i].name == modelFreeFlow {
			list[i].tasks[0].timeout = probeTimeout // so that no timeout ends a close that hangs
		}
	}
	w.hasModels.Store(w.registerClassBy(time.Now().Add(w.plan.Length), func() bool { return w.registerWorkflows(host, list) }))
}

// useResources calls random keys for the given time. One key fits on no worker. Without probes, it calls only the second class.
func (w *world) useResources(host string, length time.Duration) {
	end := time.Now().Add(length)
	keys := []string{"model/a@1", "model/b@2", "model/c@2.5", "model/d@4", "model/e@4", "model/f@7", "model/fragile@2", "model/huge@21"}
	if w.plan.hasProbes() {
		keys = append(keys, "chat/g@0.5", "chat/h@2", "chat/i@3", "chat/j@4", "chat/k@6")
	} else {
		w.hasModels.Store(w.registerClassBy(end, func() bool { return w.registerWorkflows(host, modelWorkflows()) }))
	}
	for time.Now().Before(end) && sleep(w.ctx, w.drawDurationBetween(0, 1500*time.Millisecond)) == nil {
		key := keys[w.randomIndex(len(keys))]
		for range 1 + w.randomIndex(3) {
			w.background.Go(func() { w.callAndGiveUp(host, key) })
		}
	}
}

// callAndGiveUp calls a key. It cancels some calls soon, which must end their reservation, and so all calls that w1 can't hold.
func (w *world) callAndGiveUp(host, key string) {
	run := w.callSizedKey(host, key)
	givesUp := w.chance(0.05) || amountOf(key) > w.plan.Workers[0].Resource.Total*limpetv1.AmountsPerUnit
	if run != "" && givesUp && sleep(w.ctx, w.drawDurationBetween(0, 6*time.Second)) == nil {
		w.clients.cancelRun(w.ctx, host, run)
	}
}

// callSizedKey calls a key of either class, written like "model/a@1". It returns the run, or "".
func (w *world) callSizedKey(host, name string) string {
	space, key, _ := strings.Cut(name, "/")
	if !w.hasModels.Load() {
		return ""
	}
	return w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: map[string]string{keySpace: sayMethod, modelSpace: answerMethod}[space]}, classInput{Key: key})
}

// keepBusy starts a call whenever one of the keys has fewer than three unfinished calls, for the given time.
func (w *world) keepBusy(host string, keys []string, length time.Duration) {
	end := time.Now().Add(length)
	for _, name := range keys {
		w.background.Go(func() {
			for time.Now().Before(end) && sleep(w.ctx, 50*time.Millisecond) == nil {
				if w.observer.latest().view.CountUnfinishedKeyRuns(keyIDOf(name)) < 3 {
					w.callSizedKey(host, name)
				}
			}
		})
	}
}

// callNewKeys calls one new key after the other, for the given time.
func (w *world) callNewKeys(host string, length time.Duration) {
	end := time.Now().Add(length)
	for n := 0; time.Now().Before(end) && sleep(w.ctx, w.drawDurationBetween(0, 1500*time.Millisecond)) == nil; n++ {
		w.background.Go(func() { w.callSizedKey(host, fmt.Sprintf("model/new-%d@1", n)) })
	}
}

// repeatCalls calls each key again a second after its call has ended, for the given time.
func (w *world) repeatCalls(host string, keys []string, length time.Duration) {
	end := time.Now().Add(length)
	for _, name := range keys {
		w.recorder.Add(history.Event{Kind: history.CallsRepeated, Key: name, Limit: longestServiceGap, Due: w.recorder.Since(end)})
		w.background.Go(func() {
			for time.Now().Before(end) && sleep(w.ctx, time.Second) == nil {
				if !w.observer.latest().view.KeyHasRuns(keyIDOf(name)) {
					w.callSizedKey(host, name)
				}
			}
		})
	}
}
