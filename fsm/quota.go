package fsm

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// maxTaskRunsPerCommand limits the task runs that one command creates. It also limits how many task runs can be waiting
// for the events in one command.
const maxTaskRunsPerCommand = 50_000

const (
	// minTaskRunLimit is the smallest limit for the task runs in memory, even if the limit for unfinished runs is low.
	minTaskRunLimit = 1_000_000
	// maxPendingEvaluations limits the expressions that wait until the leader evaluates them. Each takes up to 2 KB of
	// memory.
	maxPendingEvaluations = 100_000
)

// maxTaskRuns returns the limit for the task runs in memory. It is higher than the limit for runs because one run can
// have a thousand task runs. Task runs of finished runs count until they are removed after some seconds.
func maxTaskRuns(s state.View) int {
	return max(2*s.MaxLiveRuns(), minTaskRunLimit) + maxTaskRunsPerCommand
}

// hasRoomForRuns reports whether the cluster can have more unfinished runs and task runs.
func hasRoomForRuns(s state.View, runs, tasks int) bool {
	have := s.Counts()
	return have.LiveRuns+runs <= s.MaxLiveRuns() && have.TaskRuns+tasks <= maxTaskRuns(s)
}

// checkRoomForRuns refuses planned runs if they would exceed a limit of the cluster or of the tenant. These limits keep
// the memory of every node bounded.
func (m *Machine) checkRoomForRuns(tenant state.TenantID, plans []runPlan) *Refusal {
	s := m.st
	fresh, roots, size, tasks := 0, 0, 0, 0
	for i := range plans {
		if plans[i].existingRun == "" {
			fresh++
			if t, ok := s.TaskRun(state.TaskRunID(plans[i].spec.GetParentTaskRunId())); !ok || t.Tenant != tenant || !t.Status.Held() {
				roots++
			}
			tasks += len(plans[i].version.Tasks)
			spec := plans[i].spec
			size += len(spec.GetInput()) + len(spec.GetMetadata()) + 2*len(spec.GetChildKey()) // the key is also stored for the parent
			for _, l := range spec.GetLabels() {
				size += proto.Size(l)
			}
		}
	}
	switch {
	case fresh == 0:
		return nil
	case tasks > maxTaskRunsPerCommand && fresh > 1:
		return refuse(CodeInvalid, "workflows", itoa(fresh), cause.RunsTooMany, itoa(tasks), itoa(maxTaskRunsPerCommand))
	case !hasRoomForRuns(s.View, fresh, tasks):
		return noRoomForRuns(s.View, "runs", fresh)
	case s.PayloadBytes()+size > s.MaxPayloadBytes():
		return refuse(CodeExhausted, "input", itoa(size)+" bytes", cause.NoRoomForPayloads, itoa(s.PayloadBytes()), itoa(s.MaxPayloadBytes()))
	}
	if refusal := checkRoomForIdempotencyKeys(s.View, tenant, plans); refusal != nil {
		return refusal
	}
	if refusal := checkRoomForStickyKeys(s.View, tenant, plans, false); refusal != nil {
		return refusal
	}
	return m.checkTenantLimits(tenant, requestedRunCounts{"runs", fresh, roots, tasks, size})
}

func noRoomForRuns(s state.View, field string, more int) *Refusal {
	have := s.Counts()
	return refuse(CodeExhausted, field, itoa(more), cause.NoRoomForRuns,
		itoa(have.LiveRuns), itoa(s.MaxLiveRuns()), itoa(have.TaskRuns), itoa(maxTaskRuns(s)))
}

// The following limits are for the runs of a single tenant. They never affect runs that have already started.

// requestedRunCounts contains the numbers and the size of the runs that a command would start.
type requestedRunCounts struct {
	field string // name of the request's field that a refusal reports
	// runs counts all runs. roots counts those that were not spawned by an active task run.
	runs, roots  int
	tasks, bytes int
}

// checkTenantLimits refuses runs that would exceed the limits of their tenant. Runs that an active task spawns count
// towards the limits, but are never refused: the task waits for them, so the tenant could stay at its limit forever.
// For them, only the limits of the cluster apply.
func (m *Machine) checkTenantLimits(id state.TenantID, more requestedRunCounts) *Refusal {
	s := m.st
	t, ok := s.Tenant(id)
	if !ok || more.roots == 0 {
		return nil
	}
	if isUnlimited := t.Limits == (state.TenantLimits{}) && s.IsOnlyTenant(id); isUnlimited {
		return nil
	}
	used := s.UsageOf(id)
	if limit := t.Limits.LiveRuns; limit > 0 && int64(used.Live+more.runs) > limit {
		return refuse(CodeExhausted, more.field, itoa(more.runs), cause.TenantLiveRuns, itoa(used.Live), itoa(limit), t.Name)
	}
	if limit := t.Limits.LiveBytes; limit > 0 && int64(used.Bytes+more.bytes) > limit {
		return refuse(CodeExhausted, more.field, itoa(more.bytes)+" bytes", cause.TenantLiveBytes, itoa(used.Bytes), itoa(limit), t.Name)
	}
	if refusal := checkFairShare(s.View, t, used, more); refusal != nil {
		return refusal
	}
	return m.checkRunRate(t, more)
}

// checkFairShare limits a tenant to a fair share: at most half of what the other tenants leave free. So one busy tenant
// gets half of the cluster, and two get a third each. New tenants always find room. If the tenant has its own limit for
// live runs or for their memory, this limit applies instead. Memory of finished runs counts as free, because it is
// released when memory is short.
func checkFairShare(s state.View, t *state.Tenant, used state.Usage, more requestedRunCounts) *Refusal {
	if s.IsOnlyTenant(t.ID) {
		return nil
	}
	if exceedsFairShare(s, t.ID, sharedResource{s.Counts().TaskRuns, used.Tasks, more.tasks, maxTaskRuns(s)}) {
		return refuse(CodeExhausted, more.field, itoa(more.runs), cause.TenantShareOfTasks, itoa(used.Tasks))
	}
	if free := s.MaxLiveRuns() - s.Counts().LiveRuns; t.Limits.LiveRuns == 0 && used.Live+more.runs > free {
		return refuse(CodeExhausted, more.field, itoa(more.runs), cause.TenantShareOfRuns, itoa(used.Live), t.Name)
	}
	if free := s.MaxPayloadBytes() - s.LiveBytes(); t.Limits.LiveBytes == 0 && used.Bytes+more.bytes > free {
		return refuse(CodeExhausted, more.field, itoa(more.bytes)+" bytes", cause.TenantShareOfBytes, itoa(used.Bytes), t.Name)
	}
	return nil
}

// sharedResource is a resource that all tenants share. used is the total use, own is the part that one tenant uses,
// more is the amount that this tenant asks for, and limit is the limit for all tenants together.
type sharedResource struct{ used, own, more, limit int }

// exceedsFairShare reports whether a tenant would use more than its fair share of any resource: at most half of what
// the other tenants leave free. A tenant that is alone in the cluster can use everything.
func exceedsFairShare(s state.View, tenant state.TenantID, resources ...sharedResource) bool {
	alone := s.IsOnlyTenant(tenant)
	return slices.ContainsFunc(resources, func(x sharedResource) bool {
		if alone {
			x.own = 0
		}
		return x.used+x.own+x.more > x.limit
	})
}

// checkRunRate limits the new runs of a tenant per second. After a pause, a tenant can start as many runs at once as
// the limit allows in one second. One command may contain more runs than this. Later commands are then refused until
// the average rate is within the limit again.
func (m *Machine) checkRunRate(t *state.Tenant, more requestedRunCounts) *Refusal {
	rate := t.Limits.NewRuns
	if rate == 0 {
		return nil
	}
	now := m.st.Now()
	from := max(t.NewRunsUsedUntil, now)
	paid := from.Add(time.Duration(more.roots) * time.Second / time.Duration(rate))
	if wait := paid.Sub(now) - time.Second; from > now && wait > 0 {
		return refuse(CodeExhausted, more.field, itoa(more.roots), cause.TenantNewRuns, itoa(rate), min(wait, from.Sub(now)).Round(time.Millisecond).String(), t.Name)
	}
	n := *t
	n.NewRunsUsedUntil = paid
	m.st.SetTenant(&n)
	return nil
}

// These constants limit the stored events. Events are stored so that users can look at them and push them again, and so
// that durable tasks can look back for events with a scope.
const (
	maxEvents     = 1000
	maxEventBytes = 64 << 20
	// maxScopedEventBytes is the separate room for events with a scope, since level 7. Their number has no limit.
	maxScopedEventBytes = 64 << 20
)

// deleteOldEvents deletes the events that exceed the limits.
func (m *Machine) deleteOldEvents() {
	if !m.st.Has(feature.ScopedEventRoom) {
		m.st.DeleteOldEvents(maxEvents, maxEventBytes)
		return
	}
	m.st.DeleteOldUnscopedEvents(maxEvents, maxEventBytes)
	m.st.DropScopedEvents(maxScopedEventBytes)
}

const (
	// maxEventPatterns limits how many event triggers of a tenant contain a *. Each event is compared with all of them.
	maxEventPatterns = 1000
	// maxEventPatternMatches limits how many comparisons one command can cause between its events and the event
	// triggers that contain a *.
	maxEventPatternMatches = 50_000
)

// checkRoomForPatterns refuses a version if its tenant would have too many event triggers with a *.
func checkRoomForPatterns(s state.View, v *state.Version, w state.WorkflowID) *Refusal {
	n := 0
	for _, key := range v.EventTriggers {
		if trigger.IsKeyPattern(key) {
			n++
		}
	}
	if n == 0 {
		return nil
	}
	return checkSizeLimits(cause.PatternsTooMany, sizeLimit{"event_triggers with a *, of all workflows", n + s.CountPatterns(v.Tenant, w, maxEventPatterns), maxEventPatterns})
}

// checkRoomForEvents refuses events if they would start too many runs, if too many task runs wait for them, or if their only runs
// can't start. An event that starts no run is accepted even at the limit for runs, because tasks may wait for it.
//
// Tasks that fill the memory must not wait forever for an event. So the runs of an awaited event have extra room, since level 11.
// Beyond it, the event is accepted without its runs, and runsWithheld is true. The exception is an event whose sender repeats
// refused events, for which resent is true.
func (m *Machine) checkRoomForEvents(tenant state.TenantID, events []*limpetv1.Event, resent bool) (runsWithheld bool, refusal *Refusal) {
	s := m.st
	if n := len(events); n > 1 && n*s.CountPatterns(tenant, "", maxEventPatterns) > maxEventPatternMatches {
		return false, refuse(CodeInvalid, "events", itoa(n), cause.EventsOnPatterns)
	}
	starts, idle, tasks, reached, size, heard := 0, 0, 0, 0, 0, 0
	var versions []*state.Version // of the workflows that the current event should start
	var withKeys []runPlan
	mustKeepRuns := resent // only the runs of an awaited event can be withheld
	for i, e := range events {
		started, told := starts, reached
		versions = versions[:0]
		s.TriggeredBy(tenant, e.GetKey(), func(v *state.Version) bool {
			for _, x := range m.applyFilters(v, e.GetScope(), m.findVerdict(v, e.GetVerdicts())) {
				// Nobody evaluates the filters of an unserved workflow, so the event may not be meant for it.
				isDue := x.Cause == cause.Started || x.Cause == cause.Unserved && !s.IsFiltered(v.Workflow)
				if isDue && (len(versions) == 0 || versions[len(versions)-1] != v) {
					versions = append(versions, v)
				}
				if x.Cause != cause.Started {
					idle++
					continue
				}
				if f, ok := s.Filter(x.Filter); ok {
					size += len(f.Payload)
				}
				starts++
				tasks += len(v.Tasks)
			}
			return tasks <= maxTaskRunsPerCommand && idle <= maxTaskRunsPerCommand
		})
		for range s.Listeners(tenant, e.GetKey()) {
			if reached++; reached > maxTaskRunsPerCommand {
				break
			}
		}
		reached += len(s.StepListeners(tenant, e.GetKey(), e.GetScope()))
		if onlyStartsRuns := starts > started && reached == told; onlyStartsRuns && s.Has(feature.EventsKeepRuns) {
			mustKeepRuns = true
		}
		bytes := len(e.GetKey()) + len(e.GetPayload()) + len(e.GetMetadata())
		size, heard = size+(starts-started)*bytes, heard+(reached-told)*bytes
		mustBeSplit := tasks+idle+reached > maxTaskRunsPerCommand && len(events) > 1
		if tasks > maxTaskRunsPerCommand || mustBeSplit {
			return false, refuse(CodeInvalid, "events", itoa(len(events)), cause.EventsReachTooMany, itoa(maxTaskRunsPerCommand))
		}
		if refusal := m.checkEventRuns(e, versions, reached > told, &withKeys); refusal != nil {
			if len(events) > 1 {
				refusal.Field = "events[" + itoa(i) + "]." + refusal.Field
			}
			return false, refusal
		}
	}
	if cases := s.Counts().Cases; reached > 0 && cases+reached > maxPendingEvaluations {
		return false, refuse(CodeExhausted, "events", itoa(len(events)), cause.NoRoomForConditions, itoa(cases), itoa(maxPendingEvaluations))
	}
	if beyond := s.MaxPayloadBytes() / awaitedEventMemoryDivisor; heard > 0 && s.PayloadBytes()+heard > s.MaxPayloadBytes()+beyond {
		return false, refuse(CodeExhausted, "events", itoa(heard)+" bytes", cause.NoRoomForEvents)
	}
	if reached == 0 || mustKeepRuns {
		if refusal := checkRoomForStickyKeys(s.View, tenant, withKeys, reached > 0); refusal != nil {
			return false, refusal
		}
	}
	if refusal = m.checkRoomForStarts(tenant, starts, tasks, size+heard); refusal == nil || reached == 0 {
		return false, refusal
	}
	if s.Has(feature.EventsKeepRuns) {
		if starts == 0 {
			return false, nil
		}
		// The tenant's rate of new runs has no extra room, because its refusals end by themselves.
		if refusal = m.checkExtraRoomForStarts(tenant, starts, tasks, size+heard, refusal); refusal == nil || refusal.Why.Code == cause.TenantNewRuns {
			return false, refusal
		}
	}
	if !mustKeepRuns && s.Has(feature.AwaitedEventsWhenFull) {
		return true, nil
	}
	return false, refusal
}

// Events that tasks wait for are accepted even at a limit, because the waiting tasks may be the reason why it was reached.
const (
	// awaitedEventMemoryDivisor determines their extra room: one eighth of the limit.
	awaitedEventMemoryDivisor = 8
	// minAwaitedEventRoom is their extra room at a small limit, in runs or sticky keys.
	minAwaitedEventRoom = 100
)

// beyondExtraRoom returns the part of more that counts for a limit if an awaited event asks for it. It can be negative. An
// eighth of the limit is a ninth of the total.
func beyondExtraRoom(used, more int) int {
	return more - max((used+more)/(awaitedEventMemoryDivisor+1), minAwaitedEventRoom)
}

// checkExtraRoomForStarts returns nil if the runs of awaited events fit into the extra room, and otherwise atLimit, or the refusal
// for the tenant's rate of new runs.
func (m *Machine) checkExtraRoomForStarts(tenant state.TenantID, starts, tasks, size int, atLimit *Refusal) *Refusal {
	s := m.st
	all, own := s.Counts(), s.UsageOf(tenant)
	if s.PayloadBytes()+size > s.MaxPayloadBytes()+s.MaxPayloadBytes()/awaitedEventMemoryDivisor ||
		!hasRoomForRuns(s.View, beyondExtraRoom(all.LiveRuns, starts), beyondExtraRoom(all.TaskRuns, tasks)) {
		return atLimit
	}
	refusal := m.checkTenantLimits(tenant, requestedRunCounts{
		field: "events", roots: starts,
		runs: beyondExtraRoom(own.Live, starts), tasks: beyondExtraRoom(own.Tasks, tasks), bytes: beyondExtraRoom(own.Bytes, size),
	})
	if refusal == nil || refusal.Why.Code == cause.TenantNewRuns {
		return refusal
	}
	return atLimit
}

// checkRoomForStarts refuses events if there is no room for the runs that they would start, or for the data that these
// runs and waiting tasks would store.
func (m *Machine) checkRoomForStarts(tenant state.TenantID, starts, tasks, size int) *Refusal {
	switch s := m.st; {
	case size > 0 && s.PayloadBytes()+size > s.MaxPayloadBytes():
		return refuse(CodeExhausted, "events", itoa(size)+" bytes", cause.NoRoomForEvents)
	case starts == 0:
		return nil
	case !hasRoomForRuns(s.View, starts, tasks):
		return noRoomForRuns(s.View, "events", starts)
	}
	return m.checkTenantLimits(tenant, requestedRunCounts{"events", starts, starts, tasks, size})
}

// These constants limit the registration of a worker. Every node keeps registrations in memory and reads them in
// [Machine.Apply]. So the time that a rule needs must not grow faster than the size of the registration.
const (
	// MaxRegistration limits the name, actions, slots and labels of a worker, in bytes.
	MaxRegistration = 256 << 10

	maxLabels    = 256
	maxSlotTypes = 64     // of a worker, and of a task
	maxSlotUnits = 50_000 // of one slot type; if a worker is lost, one log entry queues all its task runs again
	maxActions   = 10_000
)

// MaxRegistrations limits the registrations of all workers together, in bytes. When half of the space is used, the state
// machine removes lost workers early, unless an unfinished run is pinned to them.
const MaxRegistrations = 64 << 20

// checkRoomForWorker refuses a worker that is too large, or for which there is no memory left. old is the worker that n
// replaces, or nil.
func checkRoomForWorker(s state.View, n, old *state.Worker) *Refusal {
	more, most := n.Cost(), int32(0)
	for i := range n.Slots {
		most = max(most, n.Slots[i].Units)
	}
	if refusal := checkSizeLimits(cause.WorkerTooLarge,
		sizeLimit{"labels.length", len(n.Labels), maxLabels}, sizeLimit{"actions.length", len(n.Actions), maxActions},
		sizeLimit{"slot_config.length", len(n.Slots), maxSlotTypes}, sizeLimit{"slot_config.units", int(most), maxSlotUnits}, sizeLimit{"registration.bytes", more, MaxRegistration}); refusal != nil {
		return refusal
	}
	if old != nil {
		more -= old.Cost()
	}
	have, own := s.Counts().Registrations, s.UsageOf(n.Tenant).WorkerBytes
	switch {
	case more <= 0:
		return nil
	case have+more > MaxRegistrations:
		return refuse(CodeExhausted, "workers", itoa(more)+" bytes", cause.NoRoomForWorkers, itoa(have), itoa(MaxRegistrations))
	// Each tenant can use half of the space for registrations. A limit that depends on the free space would be too
	// strict: lost workers use space too, although they are removed automatically.
	case own+more > MaxRegistrations/2 && !s.IsOnlyTenant(n.Tenant):
		return refuse(CodeExhausted, "workers", itoa(more)+" bytes", cause.TenantShareOfWorkers, itoa(own))
	}
	return nil
}

// These constants limit the registration of a workflow. Every node keeps registrations in memory and reads them in
// [Machine.Apply]. So the time that a rule needs must not grow faster than the size of the registration.
const (
	// MaxTasks limits the tasks of a workflow.
	MaxTasks = 1000
	// MaxDefinition limits the encoded definition of a workflow, in bytes.
	MaxDefinition = 1 << 20

	maxParents       = 10_000 // of all tasks of a workflow together
	maxConditions    = 64     // of a task
	maxAllConditions = 2048   // of all tasks of a workflow together
	maxDesiredLabels = 64     // worker labels that a task or a trigger asks for
	maxNameBytes     = 1024   // in bytes, for the name of a workflow, a task, an action or a label
)

// MaxDefinitions limits the definitions of all workflows together, in bytes. When half of the space is used, the state
// machine removes unused versions early. These are versions without runs that aren't the latest of their workflow.
const MaxDefinitions = 64 << 20

// validateDefinition decodes the definition of a version and checks it against the limits. It is only for new
// definitions. Stored definitions can exceed the limits, because they may be older.
func validateDefinition(v *state.Version) *Refusal {
	if refusal := checkSizeLimits(cause.DefinitionTooLarge, sizeLimit{"definition.bytes", len(v.Definition), MaxDefinition}); refusal != nil {
		return refusal
	}
	var d limpetv1.WorkflowDefinition
	if err := proto.Unmarshal(v.Definition, &d); err != nil {
		return refuse(CodeInvalid, "definition", err.Error(), cause.DefinitionUnreadable)
	}
	parents, conditions := 0, 0
	for i, t := range append(d.GetTasks()[:len(d.GetTasks()):len(d.GetTasks())], d.GetOnFailure()) {
		field := "tasks[" + itoa(i) + "]."
		parents += len(t.GetParents())
		conditions += len(t.GetConditions())
		if refusal := checkSizeLimits(cause.WorkflowTooLarge, sizeLimit{field + "conditions.length", len(t.GetConditions()), maxConditions},
			sizeLimit{field + "worker_labels.length", len(t.GetLabels()), maxDesiredLabels}, sizeLimit{field + "slot_requests.length", len(t.GetSlots()), maxSlotTypes},
			sizeLimit{field + "readable_id.bytes", len(t.GetName()), maxNameBytes}, sizeLimit{field + "action.bytes", len(t.GetAction()), maxNameBytes}); refusal != nil {
			return refusal
		}
	}
	if refusal := checkSizeLimits(cause.WorkflowTooLarge, sizeLimit{"name.bytes", len(d.GetName()), maxNameBytes}, sizeLimit{"tasks.length", len(d.GetTasks()), MaxTasks},
		sizeLimit{"tasks.parents.length", parents, maxParents}, sizeLimit{"tasks.conditions.length", conditions, maxAllConditions}); refusal != nil {
		return refusal
	}
	if refusal := checkIdempotency(d.GetIdempotency()); refusal != nil {
		return refusal
	}
	return v.Read(&d)
}

// checkRoomForVersion refuses a version if the definitions of its tenant, or of all tenants, would take too much
// memory.
func checkRoomForVersion(s state.View, v *state.Version) *Refusal {
	have, own := s.Counts().Definitions, s.UsageOf(v.Tenant).DefinitionBytes
	// A tenant can always change its workflows while it uses less than half of the space, even if other tenants have
	// used up the rest.
	upgrade := v.Order > 1 && own+v.Cost() <= MaxDefinitions/2
	switch {
	case have+v.Cost() > MaxDefinitions:
		return refuse(CodeExhausted, "definition", itoa(v.Cost())+" bytes", cause.NoRoomForDefinitions, itoa(have), itoa(MaxDefinitions))
	case !upgrade && exceedsFairShare(s, v.Tenant, sharedResource{have, own, v.Cost(), MaxDefinitions}):
		return refuse(CodeExhausted, "definition", itoa(v.Cost())+" bytes", cause.TenantShareOfDefinitions, itoa(own))
	}
	return nil
}
