package state

import (
	"fmt"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/table"
)

// Check returns descriptions of all contradictions that it finds in the state: violated invariants, and indexes or
// totals that differ from the tables. The result must always be empty. Check visits the whole state several times, so
// it is only for tests.
func (v View) Check() []string {
	c := &checker{v: v}
	c.checkTaskRuns()
	c.checkCohorts()
	c.checkLenders()
	c.checkTenants()
	c.checkWorkflows()
	c.checkWorkers()
	c.checkDisks()
	c.checkClassKeeps()
	c.checkKeyDeletions()
	c.checkRuns()
	c.checkHeldCalls()
	c.checkClaims()
	c.checkBatches()
	c.checkTotalSizes()
	return c.problems
}

type checker struct {
	v        View
	problems []string
	timers   int // number of timers that all objects together should have
	// durableBytes is the size of the steps of all durable tasks.
	durableBytes int
}

func (c *checker) addProblem(format string, args ...any) {
	c.problems = append(c.problems, fmt.Sprintf(format, args...))
}

func (c *checker) addBreach(invariant, format string, args ...any) {
	c.addProblem(invariant+": "+format, args...)
}

func (c *checker) checkTaskRuns() {
	s := c.v
	waiting, parked, held, listening, borrowing, restless, grouped, evicted := 0, 0, 0, 0, 0, 0, 0, 0
	tablesOf(s).tasks().Scan(func(_ TaskRunID, t *TaskRun) bool {
		if bad := t.Events().OrderError(); bad != "" {
			c.addProblem("events of task run %s: %s", t.ID, bad)
		}
		if t.Deadline != 0 {
			c.timers++
			checkTaskIndexed(c, t, "timers", tablesOf(s).timers, Timer{TaskTimer, t.Deadline, string(t.ID)})
		}
		if _, n := s.slotBorrowerKeysOf(t); t.Status == Queued {
			borrowing += n
		}
		switch {
		case t.Status.Held():
			held++
			checkTaskIndexed(c, t, "heldTasks", tablesOf(s).heldTasks, heldTaskKeyOf(t))
			s.checkHolder(t, c.addBreach)
		case t.Status == Blocked:
			s.eachEventCondition(t, func(eventConditionKey) { listening++ })
			if t.Waiting == 0 && len(t.Conds) == 0 && !c.canBlockWithoutParents(t) {
				c.addProblem("I7: task run %s is blocked and waits for nothing", t.ID)
			}
		case t.Status == Evicted:
			evicted++
			c.checkEvicted(t)
		case t.Status == Queued && !t.IsAssignable():
			if k, ok := s.parkedTaskKeyOf(t); ok && s.isAffectedByWorkerLoss(k, t) {
				restless++
				checkTaskIndexed(c, t, "affectedByLoss", tablesOf(s).affectedByLoss, k)
			}
		case t.Status == Queued:
			if _, ok := tablesOf(s).pins().Get(t.Run); ok {
				parked++
				k, _ := s.parkedTaskKeyOf(t)
				checkTaskIndexed(c, t, "parked", tablesOf(s).parked, k)
				if n, _ := tablesOf(s).parkedCounts.Get(k.worker); n.isGrouped || n.total() > LongQueue {
					grouped++
					checkTaskIndexed(c, t, "parkedGroups", tablesOf(s).parkedGroups, s.parkedGroupKeyOf(k, t))
				}
				if s.isAffectedByWorkerLoss(k, t) {
					restless++
					checkTaskIndexed(c, t, "affectedByLoss", tablesOf(s).affectedByLoss, k)
				}
			} else {
				waiting++
				checkTaskIndexed(c, t, "waiting", tablesOf(s).waiting, s.cohortQueueKeyOf(t))
			}
			if t.Deadline == 0 {
				c.addProblem("I7: queued task run %s has no deadline", t.ID)
			}
		}
		return true
	})
	if waiting != tablesOf(s).waiting.Len() || parked != tablesOf(s).parked.Len() || held != tablesOf(s).heldTasks.Len() {
		c.addProblem("indexes: waiting %d/%d, parked %d/%d, held %d/%d (true/indexed)",
			waiting, tablesOf(s).waiting.Len(), parked, tablesOf(s).parked.Len(), held, tablesOf(s).heldTasks.Len())
	}
	if evicted != tablesOf(s).evictedTasks {
		c.addProblem("indexes: evicted %d/%d (true/indexed)", evicted, tablesOf(s).evictedTasks)
	}
	if grouped != tablesOf(s).parkedGroups.Len() {
		c.addProblem("indexes: grouped %d/%d (true/indexed)", grouped, tablesOf(s).parkedGroups.Len())
	}
	if listening != tablesOf(s).eventConditions.Len() || borrowing != tablesOf(s).slotBorrowers.Len() || restless != tablesOf(s).affectedByLoss.Len() {
		c.addProblem("indexes: event conditions %d/%d, borrowers %d/%d, affected by losses %d/%d (true/indexed)",
			listening, tablesOf(s).eventConditions.Len(), borrowing, tablesOf(s).slotBorrowers.Len(), restless, tablesOf(s).affectedByLoss.Len())
	}
}

// checkTaskIndexed checks that an index contains a task run under its current key.
func checkTaskIndexed[K comparable](c *checker, t *TaskRun, name string, x table.Index[K], k K) {
	if stored, ok := x.Get(k); !ok || stored != k {
		c.addProblem("indexes: task run %s, %s, is not in %q under %+v", t.ID, t.Status, name, k)
	}
}

func checkWorkerIndexed[K any](c *checker, w *Worker, name string, x table.Index[K], k K) {
	if _, ok := x.Get(k); !ok {
		c.addProblem("indexes: worker %s is not in %q under %+v", w.ID, name, k)
	}
}

// canBlockWithoutParents reports whether a task run may have the status Blocked although it has no unfinished parents
// and no open conditions. This is true for an on-failure task, and while the keys of its limits are being evaluated.
func (c *checker) canBlockWithoutParents(t *TaskRun) bool {
	if x := c.v.BlockingClaim(t); x != nil && x.Stage == limitstate.NeedsKeys {
		return true
	}
	v, ok := tablesOf(c.v).versions.Get(t.Version)
	return ok && v.OnFailure == t.Index
}

// checkTenants checks the usage of each tenant, and the index of workers by tenant.
func (c *checker) checkTenants() {
	s, used := c.v, map[TenantID]Usage{}
	tablesOf(s).tenants.Scan(func(id TenantID, t *Tenant) bool {
		if t.SweepAt != 0 {
			c.timers++
			if _, ok := tablesOf(s).timers.Get(Timer{TenantTimer, t.SweepAt, string(id)}); !ok {
				c.addProblem("indexes: tenant %s, which was deleted, is not in \"timers\"", id)
			}
		}
		return true
	})
	tablesOf(s).runs().Scan(func(_ RunID, r *Run) bool {
		u := used[r.Tenant]
		u.Runs, u.Tasks = u.Runs+1, u.Tasks+len(r.Tasks)
		if !r.Status.Final() {
			u.Live, u.Bytes = u.Live+1, u.Bytes+r.runPayloadBytes()
		}
		used[r.Tenant] = u
		return true
	})
	tablesOf(s).tasks().Scan(func(_ TaskRunID, t *TaskRun) bool {
		u := used[t.Tenant]
		if r, ok := tablesOf(s).runs().Get(t.Run); ok && !r.Status.Final() {
			u.Bytes += t.taskPayloadBytes()
		}
		used[t.Tenant] = u
		return true
	})
	tablesOf(s).versions.Scan(func(_ VersionID, v *Version) bool {
		used[v.Tenant] = used[v.Tenant].plus(Usage{DefinitionBytes: v.Cost()})
		return true
	})
	workers, freeWorkflows, versions := 0, 0, 0
	tablesOf(s).workers.Scan(func(id WorkerID, w *Worker) bool {
		u := used[w.Tenant]
		u.Workers, u.WorkerBytes = u.Workers+1, u.WorkerBytes+w.tenantCost()
		used[w.Tenant] = u
		workers++
		checkWorkerIndexed(c, w, "workersOfTenants", tablesOf(s).workersOfTenants, tenantWorkerKey{w.Tenant, id})
		checkWorkerIndexed(c, w, "workersByName", tablesOf(s).workersByName, w.nameKey())
		for _, k := range w.freeWorkflowKeys() {
			freeWorkflows++
			checkWorkerIndexed(c, w, "workersByFreeWorkflow", tablesOf(s).workersByFreeWorkflow, k)
		}
		for _, k := range w.classVersionKeys() {
			versions++
			checkWorkerIndexed(c, w, "classVersions", tablesOf(s).classVersions, k)
		}
		return true
	})
	if versions != tablesOf(s).classVersions.Len() {
		c.addProblem("indexes: versions of classes %d/%d (true/indexed)", versions, tablesOf(s).classVersions.Len())
	}
	if freeWorkflows != tablesOf(s).workersByFreeWorkflow.Len() {
		c.addProblem("indexes: free workflows of workers %d/%d (true/indexed)", freeWorkflows, tablesOf(s).workersByFreeWorkflow.Len())
	}
	if workers != tablesOf(s).workersByName.Len() {
		c.addProblem("indexes: names of workers %d/%d (true/indexed)", workers, tablesOf(s).workersByName.Len())
	}
	if workers != tablesOf(s).workersOfTenants.Len() {
		c.addProblem("indexes: workers of tenants %d/%d (true/indexed)", workers, tablesOf(s).workersOfTenants.Len())
	}
	c.checkTokens(used)
	c.checkSchedules(used)
	c.checkIdempotencyRecords(used)
	c.checkCallerKeys(used)
	c.checkBindings(used)
	c.checkHeldRooms()
	c.checkKeyNeeds()
	c.checkFilters(used)
	c.checkRateLimits(used)
	c.checkEvents(used)
	c.checkTopics(used)
	c.checkStoredKeys(used)
	c.durableBytes = c.checkDurable(used)
	bytes := 0
	tablesOf(s).usage.Scan(func(id TenantID, got Usage) bool {
		bytes += got.Bytes
		if got != used[id] {
			c.addProblem("sizes: tenant %s has %+v and counts %+v", id, used[id], got)
		}
		return true
	})
	if bytes != tablesOf(s).liveBytes {
		c.addProblem("sizes: payloads of live runs %d/%d (true/counted)", bytes, tablesOf(s).liveBytes)
	}
	if len(used) != tablesOf(s).usage.Len() {
		c.addProblem("sizes: tenants that have something %d/%d (true/counted)", len(used), tablesOf(s).usage.Len())
	}
}

// checkTokens checks the indexes of token records and revocations, and adds both to the usage of their tenants.
func (c *checker) checkTokens(used map[TenantID]Usage) {
	s := c.v
	tablesOf(s).tokens.Scan(func(_ string, t *Token) bool {
		used[t.Tenant] = used[t.Tenant].plus(Usage{Tokens: 1})
		if _, ok := tablesOf(s).tokensOfTenants.Get(s.expiryKeyOf(t)); !ok {
			c.addProblem("indexes: token %s is not in \"tokensOfTenants\"", t.ID)
		}
		return true
	})
	spent := 0
	tablesOf(s).revocations.Scan(func(_ string, r *Revocation) bool {
		endless := 1
		if r.Until > 0 {
			endless, spent = 0, spent+1
		}
		used[r.Tenant] = used[r.Tenant].plus(Usage{Revocations: 1, Endless: endless})
		return true
	})
	if spent != tablesOf(s).expiringRevocations.Len() || spent != tablesOf(s).revocationsOfTenants.Len() {
		c.addProblem("indexes: revocations that end %d/%d, revocations that lapse %d/%d (true/indexed)", spent, tablesOf(s).expiringRevocations.Len(), spent, tablesOf(s).revocationsOfTenants.Len())
	}
	if n := tablesOf(s).tokens.Len(); n != tablesOf(s).expiringTokens.Len() || n != tablesOf(s).tokensOfTenants.Len() {
		c.addProblem("indexes: tokens that expire %d/%d, tokens that leave %d/%d (true/indexed)", n, tablesOf(s).expiringTokens.Len(), n, tablesOf(s).tokensOfTenants.Len())
	}
}

// checkWorkers checks invariant I10, that no worker has more tasks than slots. It also checks the indexes of workers.
func (c *checker) checkWorkers() {
	s := c.v
	free, gone, places := 0, 0, 0
	tablesOf(s).workers.Scan(func(id WorkerID, w *Worker) bool {
		if at := w.nextTimer(); at != 0 {
			c.timers++
			checkWorkerIndexed(c, w, "timers", tablesOf(s).timers, Timer{WorkerTimer, at, string(id)})
		}
		if w.Lease.State == LeaseLost && !s.HasPins(id, definition.StrategySoft) {
			gone++
			checkWorkerIndexed(c, w, "lostWorkers", tablesOf(s).lostWorkers, timedObjectKey{w.deleteAt(), string(id)})
		}
		if w.Identity != "" && !w.IsSuperseded() {
			places++
			if at, _ := tablesOf(s).workersByIdentity.Get(identityKey(w.Tenant, w.Identity)); at != id {
				c.addProblem("I2: the identity %q of worker %s is that of worker %s", w.Identity, id, at)
			}
		}
		s.checkSlots(w, c.addBreach)
		if w.acceptsUnpinned() {
			free++
			checkWorkerIndexed(c, w, "freeWorkers", tablesOf(s).freeWorkers, freeWorkerKey{w.profile, w.Load(), w.LastAssigned, id})
		}
		if _, ok := tablesOf(s).workersToVisit.Get(id); ok != s.needsSchedulerAttention(w) {
			c.addProblem("indexes: worker %s deserves attention: %v, and has it: %v", id, !ok, ok)
		}
		return true
	})
	if c.timers != tablesOf(s).timers.Len() || places != tablesOf(s).workersByIdentity.Len() {
		c.addProblem("indexes: timers %d/%d, places %d/%d (true/indexed)", c.timers, tablesOf(s).timers.Len(), places, tablesOf(s).workersByIdentity.Len())
	}
	if free != tablesOf(s).freeWorkers.Len() || gone != tablesOf(s).lostWorkers.Len() {
		c.addProblem("indexes: free workers %d/%d, lost ones %d/%d (true/indexed)", free, tablesOf(s).freeWorkers.Len(), gone, tablesOf(s).lostWorkers.Len())
	}
}

// checkTotalSizes checks the totals that are compared with memory limits.
func (c *checker) checkTotalSizes() {
	s := c.v
	payload, lines, runs := 0, 0, map[VersionID]int{}
	tablesOf(s).runs().Scan(func(_ RunID, r *Run) bool {
		payload += r.runPayloadBytes()
		runs[r.Version]++
		return true
	})
	tablesOf(s).tasks().Scan(func(_ TaskRunID, t *TaskRun) bool {
		payload += t.taskPayloadBytes()
		return true
	})
	payload += s.childKeyBytes() + c.durableBytes
	tablesOf(s).outputBytesOfRuns.Scan(func(_ RunID, n int) bool {
		lines += n
		return true
	})
	defined, registered := 0, 0
	idle, starts, shared := 0, map[eventTriggerKey]bool{}, map[sharedLimitKey]bool{}
	plainKeyLimits := 0
	tablesOf(s).versions.Scan(func(id VersionID, v *Version) bool {
		defined += v.Cost()
		w, ok := tablesOf(s).workflows.Get(v.Workflow)
		if latest := ok && w.Latest == id && !w.Retired; latest {
			s.eachTrigger(v, func(k eventTriggerKey) { starts[k] = true })
			for _, k := range sharedLimitKeys(w, v) {
				shared[k] = true
			}
		} else if runs[id] == 0 {
			idle++
		}
		if v.HasPlainKeyLimit() {
			plainKeyLimits++
		}
		if n, _ := tablesOf(s).runsOfVersions.Get(id); n != runs[id] {
			c.addProblem("indexes: version %s has %d runs and counts %d", id, runs[id], n)
		}
		return true
	})
	tablesOf(s).workers.Scan(func(_ WorkerID, w *Worker) bool {
		registered += w.Cost()
		return true
	})
	if defined != tablesOf(s).definitionBytes || registered != tablesOf(s).workerBytes || idle != tablesOf(s).idleVersions.Len() || len(starts) != tablesOf(s).eventTriggers.Len() || len(shared) != tablesOf(s).sharedLimits.Len() {
		c.addProblem("sizes: definitions %d/%d, workers %d/%d, idle versions %d/%d, event triggers %d/%d, shared limits %d/%d (true/counted)",
			defined, tablesOf(s).definitionBytes, registered, tablesOf(s).workerBytes, idle, tablesOf(s).idleVersions.Len(), len(starts), tablesOf(s).eventTriggers.Len(), len(shared), tablesOf(s).sharedLimits.Len())
	}
	if plainKeyLimits != tablesOf(s).plainKeyLimits {
		c.addProblem("sizes: plain key limits %d/%d (true/counted)", plainKeyLimits, tablesOf(s).plainKeyLimits)
	}
	if payload != tablesOf(s).payloadBytes || lines != tablesOf(s).outputBytes {
		c.addProblem("sizes: payloads %d/%d, lines %d/%d (true/counted)", payload, tablesOf(s).payloadBytes, lines, tablesOf(s).outputBytes)
	}
}

// checkSchedules checks the indexes of schedules, and their total size.
func (c *checker) checkSchedules(used map[TenantID]Usage) {
	due, fired, bytes := 0, 0, 0
	tablesOf(c.v).schedules.Scan(func(id ScheduleID, x *Schedule) bool {
		bytes += x.Cost()
		used[x.Tenant] = used[x.Tenant].plus(scheduleUsage(x, 1))
		if _, ok := tablesOf(c.v).dueSchedules.Get(dueScheduleKey{x.Tenant, x.Due, id}); !ok && x.WillFire() {
			c.addProblem("indexes: schedule %s is not in \"dueSchedules\"", id)
		}
		if _, ok := tablesOf(c.v).schedulesOfWorkflows.Get(scheduleKey(x)); !ok {
			c.addProblem("indexes: schedule %s is not in \"schedulesOfWorkflows\"", id)
		}
		if x.WillFire() {
			due++
		}
		if x.Fired != 0 {
			fired++
		}
		return true
	})
	if s := tablesOf(c.v); due != s.dueSchedules.Len() || fired != s.firedSchedules.Len() || s.schedules.Len() != s.schedulesOfWorkflows.Len() || bytes != s.scheduleBytes {
		c.addProblem("indexes: schedules that will fire %d/%d, that have fired %d/%d, schedules of workflows %d/%d; bytes %d/%d (true/indexed)",
			due, s.dueSchedules.Len(), fired, s.firedSchedules.Len(), s.schedules.Len(), s.schedulesOfWorkflows.Len(), bytes, s.scheduleBytes)
	}
}

// checkRuns checks that each run is final exactly when all its task runs are.
func (c *checker) checkRuns() {
	s := c.v
	final, children := 0, 0
	tablesOf(s).runs().Scan(func(_ RunID, r *Run) bool {
		if r.ParentTaskRun != "" {
			children++
			if _, ok := tablesOf(s).childRuns.Get(childRunKey{r.ParentTaskRun, r.ID}); !ok {
				c.addProblem("indexes: run %s is not in %q", r.ID, "childRuns")
			}
		}
		s.checkRunStatus(r, c.addBreach)
		if r.Status.Final() {
			final++
		}
		return true
	})
	if final != tablesOf(s).finishedRuns.Len() {
		c.addProblem("indexes: finished runs %d/%d (true/indexed)", final, tablesOf(s).finishedRuns.Len())
	}
	if children != tablesOf(s).childRuns.Len() {
		c.addProblem("indexes: runs with a parent %d/%d (true/indexed)", children, tablesOf(s).childRuns.Len())
	}
}
