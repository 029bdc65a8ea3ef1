package sim

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// operatorCalls returns functions for the calls of operators, and for some calls of clients and workers. callFuncs adds
// the other calls.
func (w *world) operatorCalls(host string) map[Operation]func(Step) {
	call := func(op string, cmd *limpetv1.Command) { w.proposeForOperator(host, op, cmd) }
	return map[Operation]func(Step){
		SetWorkflow: func(s Step) { call(history.OpSetWorkflow, setWorkflow(s.Targets[0], s.Targets[1])) },
		Settings:    func(s Step) { call(history.OpSettings, putSettings(s.Keep)) },
		AddKey: func(s Step) {
			call(history.OpPutKey, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: &limpetv1.PutKey{
				Id: s.Targets[0], Private: []byte("sealed"), Public: []byte("no real key either"),
			}}})
		},
		AddAudit: func(Step) {
			call(history.OpAudit, &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{
				TenantId: tenant, Actor: "sim", Action: "backup", Target: "n1", Reason: "a drill",
			}}})
		},
		RevokeToken: func(Step) {
			call(history.OpRevokeToken, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{
				TenantId: tenant, TokenId: w.uuid(), Remaining: int64(time.Hour), Actor: "sim",
			}}})
		},
		IssueToken: func(Step) {
			call(history.OpIssueToken, &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{
				TenantId: tenant, TokenId: w.uuid(), Name: "sim", Role: "sdk", Ttl: int64(time.Hour), ActorTenantId: tenant, Actor: "sim",
			}}})
		},
		RepeatTrigger: func(s Step) { w.triggerRepeatedly(host, s.Targets[0]) },
		UseFilters:    func(Step) { w.useFilters(host) },
		UseWebhook:    func(Step) { w.useWebhook(host) },
		UseSchedules:  func(s Step) { w.useSchedules(host, s.Targets[0], nil, s.For) },
		UseRateLimits: func(Step) { w.useRateLimits(host) },
		UseDurableTasks: func(Step) {
			w.useDurableTasks(host, slices.Repeat([]*limpetv1.RunSpec{{Workflow: durableHardFlow}}, 4))
		},
		UseBranches:     func(Step) { w.useParallelBranches(host) },
		UseTopics:       func(s Step) { w.useTopics(host, s.For) },
		UseStickyKeys:   func(s Step) { w.useStickyKeys(host, s.For) },
		UseClasses:      func(s Step) { w.useClasses(host, s.For) },
		UseStoredClass:  func(s Step) { w.useStoredClass(host, s.For) },
		UseLiveClass:    func(s Step) { w.useLiveClass(host, s.For) },
		TakeMethodSteps: func(s Step) { w.useMethodSteps(host, s.For) },
		UseStoredLists:  func(s Step) { w.useStoredLists(host, s.For) },
		Overload:        func(s Step) { w.overload(host, s.Targets[0], s.For) },
		ParkOften:       func(s Step) { w.parkOften(host, s.For) },
		EraseOften:      func(s Step) { w.eraseOften(host, s.For) },
		UseFolders:      func(s Step) { w.useFolders(host, s.For) },
		UsePorts:        func(s Step) { w.usePorts(host, s.For) },
		ProbeLostDisk:   func(s Step) { w.probeLostDisk(host, s.For) },
		ProbePorts:      func(s Step) { w.probePorts(host, s.For) },
		ProbeFreeSpace:  func(s Step) { w.probeFreeSpace(host, s.For) },
		ProbeFullDisk:   func(s Step) { w.probeFullDisk(host, s.For) },
		UseResources:    func(s Step) { w.useResources(host, s.For) },
		ProbeResources:  func(Step) { w.probeResources(host) },
		CallNewKeys:     func(s Step) { w.callNewKeys(host, s.For) },
		RepeatCalls:     func(s Step) { w.repeatCalls(host, s.Targets, s.For) },
		KeepBusy:        func(s Step) { w.keepBusy(host, s.Targets, s.For) },
		Backup:          func(Step) { w.saveAndCheckBackup(host) },
		ReplaceWorkflow: func(Step) { w.replaceWorkflow(host) },
		SecondTenant:    func(s Step) { w.runSecondTenant(host, s.For) },
		RelabelWorker: func(s Step) {
			if in := w.currentProcess(s.Targets[0]); in != nil {
				in.relabel()
			}
		},
	}
}

// currentProcess returns the newest process on a worker's host, or nil.
func (w *world) currentProcess(host string) *workerProcess {
	i := slices.IndexFunc(w.workers, func(k *worker) bool { return k.host == host })
	k := w.workers[i]
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.current
}

// workflowSettings returns the values with which operators change the settings of a workflow. The settings determine
// what happens to runs whose worker is lost, which result clients get for cancelled tasks, and which workflow frees the
// state of ended runs.
func workflowSettings() []string {
	return append(definition.OnLostNames(), "restart", "empty", "error", cleanupFlow, cleanupFlow, "no-cleanup")
}

func setWorkflow(workflow, word string) *limpetv1.Command {
	set := &limpetv1.SetWorkflow{TenantId: tenant, Workflow: workflow, Actor: "sim"}
	switch word {
	case "empty":
		set.Cancelled = limpetv1.Cancelled_CANCELLED_EMPTY
	case "error":
		set.Cancelled = limpetv1.Cancelled_CANCELLED_ERROR
	case cleanupFlow:
		set.Cleanup = new(cleanupFlow)
	case "no-cleanup":
		set.Cleanup = new("")
	default:
		lost, _ := definition.ParseOnLost(word)
		set.OnLost = limpetv1.OnLost(lost)
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: set}}
}

// clusterSettings returns the settings of the cluster. The operation Settings only changes cancelChildren.
func clusterSettings(cancelChildren bool) *limpetv1.Settings {
	return &limpetv1.Settings{
		SoftPatience: int64(softPatience), ScheduleTimeout: int64(scheduleTimeout),
		ExecutionTimeout: int64(executeTimeout), DeliveryTimeout: int64(deliveryTimeout), CancelChildren: cancelChildren,
	}
}

func putSettings(cancelChildren bool) *limpetv1.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: clusterSettings(cancelChildren)}}}
}

// replaceWorkflow deletes a workflow without runs, and registers it again.
func (w *world) replaceWorkflow(host string) {
	f := workflows()[slices.IndexFunc(workflows(), func(f workflow) bool { return f.hasNoRuns })]
	w.clients.propose(w.ctx, host, history.Event{Op: history.OpDeleteWorkflow, Task: f.name}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{
			TenantId: tenant, Workflow: f.name, Actor: "sim", Force: true,
		}}}
	})
	put, err := w.putWorkflow(f)
	if err != nil {
		w.fail("%v", err)
		return
	}
	w.clients.propose(w.ctx, host, history.Event{Op: history.OpRegisterWorkflow, Task: f.name}, func() *limpetv1.Command {
		return &limpetv1.Command{Kind: put.GetKind()}
	})
}

// resumeWorkers resumes the live workers that an operator has paused. Such a pause remains if the call that should have
// ended it was lost. Free runs and cleanup runs would wait a day for these workers.
func (w *world) resumeWorkers() {
	for k := range w.observer.latest().view.Workers() {
		if k.Tenant == tenant && k.Mode == state.ModePaused && !k.OwnMode && k.Lease.State == state.LeaseLive {
			w.clients.setMode(w.ctx, "c1", &limpetv1.SetWorkerMode{WorkerId: string(k.ID), Mode: limpetv1.WorkerMode_WORKER_MODE_ACTIVE})
		}
	}
}

// releaseHeldRuns releases the HARD pins or the sticky keys of held tasks whose worker is lost. A held task has no schedule
// timeout, so it would wait forever for a worker that doesn't return, or for the idle time of its key.
func (w *world) releaseHeldRuns() {
	v := w.observer.latest().view
	for r := range v.Runs(false) {
		p, ok := v.Pin(r.ID)
		if !ok || p.Strategy != definition.StrategyHard || r.Tenant != tenant {
			continue
		}
		home, ok := v.Worker(p.Worker)
		if (!ok || home.Lease.State == state.LeaseLost) && slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
			t := v.MustTaskRun(id)
			return t.Status == state.Evicted && v.HoldOf(t) != nil && v.MustDurableLog(id).Checks > 1
		}) {
			if r.UsesKey() {
				w.releaseStickyKey("c1", r.Sticky.ID.Key())
			} else {
				w.clients.releasePin(w.ctx, "c1", string(r.ID))
			}
		}
	}
}

// idleRun returns the id of a live run that has a pin but no running task. If there is none, it returns any recent run.
func (c *clients) idleRun() string {
	p := c.world.runningProcess(c.world.anyNode())
	if p == nil {
		return c.recentRun()
	}
	v := p.node.View()
	for r := range v.Runs(true) {
		if _, pinned := v.Pin(r.ID); pinned && !r.Status.Final() && !slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
			t, ok := v.TaskRun(id)
			return ok && t.Status.Held()
		}) {
			return string(r.ID)
		}
	}
	return c.recentRun()
}

// randomRunOrTasks returns either the id of the run, or the ids of one or two of its task runs.
func (c *clients) randomRunOrTasks(run string) []string {
	p := c.world.runningProcess(c.world.anyNode())
	if p == nil || c.world.chance(0.6) {
		return []string{run}
	}
	r, ok := p.node.View().Run(state.RunID(run))
	if !ok {
		return []string{run}
	}
	out := []string{string(r.Tasks[c.world.randomIndex(len(r.Tasks))])}
	if c.world.chance(0.3) {
		out = append(out, string(r.Tasks[c.world.randomIndex(len(r.Tasks))]))
	}
	return out
}
