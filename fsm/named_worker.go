package fsm

import (
	"cmp"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The metadata limpet.worker names the worker of a new run. The node that receives a trigger or an event, or fires a
// schedule, copies the value into the command. This file finds the worker, which then is the desired worker of the run.
//
// The state machine looks the name up, and not the node. So a node whose state is behind can't choose the previous
// process of a restarted worker, and each run of a cron finds the worker that has the name at that time.
//
// A named worker differs from desired_worker_id in two ways. It must not be stopping, draining or gone. And the workflow
// needs no sticky strategy: its run is HARD then; see [state.View.StrategyOf].

const (
	namedWorkerField = "additional_metadata." + limpetv1.MetadataWorker
	// maxListedWorkers limits how many IDs the refusal of an ambiguous name lists.
	maxListedWorkers = 8
	// namespaceEnd is the last character of the namespace that SDKs put before the names of workflows and workers.
	namespaceEnd = '_'
)

// planNamedWorker plans the pin of a run whose metadata names a worker. SDKs add their namespace to the names of workers,
// but not to metadata. So if the name alone finds no worker for the workflow, each possible namespace of the workflow is
// tried before it.
func planNamedWorker(s state.View, p *runPlan) *Refusal {
	name, workflow := p.spec.GetNamedWorker(), p.version.Name
	refusal := planWorkerWithName(s, p, name)
	for i := 0; refusal != nil && i < len(workflow); i++ {
		mayLackNamespace := refusal.Why.Code == cause.NamedWorkerUnknown || refusal.Why.Code == cause.DesiredWorkerUnfit
		if workflow[i] != namespaceEnd || !mayLackNamespace {
			continue
		}
		if other := planWorkerWithName(s, p, workflow[:i+1]+name); other == nil || other.Why.Code != cause.NamedWorkerUnknown {
			refusal = other
		}
	}
	return refusal
}

// planWorkerWithName plans the pin of a run to the worker with an ID, a name or an identity. After a refusal, p is unchanged.
func planWorkerWithName(s state.View, p *runPlan, name string) *Refusal {
	tenant := p.version.Tenant
	reject := func(why cause.Code, args ...string) *Refusal {
		return refuse(CodeInvalid, namedWorkerField, p.spec.GetNamedWorker(), why, args...)
	}

	// A sticky key or desired_worker_id has chosen a worker already, so the name only has to agree.
	var chosen state.WorkerID
	if p.stickyKey != nil {
		if b, isBound := s.Binding(p.stickyKey.ID); isBound {
			chosen = b.Worker
		}
	}
	chosen = cmp.Or(chosen, state.WorkerID(p.spec.GetDesiredWorker()))
	found := bestWorkersWithName(s, tenant, name)
	if w, ok := s.Worker(chosen); ok && w.Tenant == tenant && (w.Name == name || w.Identity == name) {
		found = []*state.Worker{w}
	}
	switch {
	case len(found) == 0:
		return reject(cause.NamedWorkerUnknown)
	case p.stickyKey != nil && found[0].ID != chosen:
		return reject(cause.NamedWorkerLacksKey, p.stickyKey.ID.Name())
	case p.stickyKey != nil:
		return nil // the key pins the run
	case chosen != "" && found[0].ID != chosen:
		return reject(cause.NamedWorkerContradicted, string(chosen))
	}

	w := found[0]
	switch rank := rankNamedWorker(w); {
	case rank == namedEnded:
		return reject(cause.NamedWorkerEnded, w.Name, string(w.Status()))
	case rank == namedStopping:
		return reject(cause.NamedWorkerStopping, w.Name)
	case rank == namedDraining && !runsParentTask(s, w, p.spec):
		return reject(cause.NamedWorkerDraining, w.Name)
	case len(found) > 1:
		ids := make([]string, len(found))
		for i, one := range found {
			ids[i] = string(one.ID)
		}
		return reject(cause.NamedWorkerAmbiguous, strings.Join(ids, ", "))
	}
	return planDesiredWorker(s, p, w, namedWorkerField, p.spec.GetNamedWorker())
}

// namedRank orders workers with the same name, the best first. So a name finds the new process of a restarted worker,
// while the previous process still finishes its tasks, or its lease has not ended yet.
type namedRank uint8

const (
	namedLive namedRank = iota
	namedSuspect
	namedPaused
	namedAbsent // lost, but its next process continues as this worker, because it has an identity
	namedDraining
	namedStopping // has paused itself, as SDKs do before they stop, and no process will continue as this worker
	namedEnded
)

func rankNamedWorker(w *state.Worker) namedRank {
	isGone := w.Lease.State == state.LeaseLost || w.HasUnsubscribed()
	switch {
	case isGone && (w.Identity == "" || w.IsSuperseded()):
		return namedEnded
	case w.StatusMode() == state.ModeDraining:
		return namedDraining
	case isGone:
		return namedAbsent
	case w.Mode == state.ModePaused && w.OwnMode && w.Identity == "":
		return namedStopping
	case w.Mode == state.ModePaused:
		return namedPaused
	case w.Lease.State == state.LeaseSuspect:
		return namedSuspect
	}
	return namedLive
}

// bestWorkersWithName returns the worker whose ID is name. Otherwise, it returns up to maxListedWorkers workers that have
// this name or identity, and the best rank among such workers.
func bestWorkersWithName(s state.View, tenant state.TenantID, name string) (best []*state.Worker) {
	if w, ok := s.Worker(state.WorkerID(strings.ToLower(name))); ok && w.Tenant == tenant {
		return []*state.Worker{w}
	}
	bestRank := namedEnded
	consider := func(w *state.Worker) bool {
		rank := rankNamedWorker(w)
		if rank < bestRank {
			best, bestRank = nil, rank
		}
		if rank == bestRank && len(best) < maxListedWorkers && !slices.Contains(best, w) {
			best = append(best, w)
		}
		return bestRank != namedLive || len(best) < maxListedWorkers
	}
	if w, ok := s.WorkerWithIdentity(tenant, name); ok {
		consider(w)
	}
	s.WorkersWithName(tenant, name, consider)
	return best
}

// runsParentTask reports whether w runs the task that starts a run. A drain waits for this task, which may need its child.
func runsParentTask(s state.View, w *state.Worker, spec *limpetv1.RunSpec) bool {
	t, ok := s.TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
	return ok && t.Status.Held() && t.Worker == w.ID
}

// planWorkerOfReplay returns the worker to which the replay of a run must pin it again, or nil. A replay removes the pin
// to a lost worker, but a run that has named its worker must not start on just any other one. A refusal names field.
func planWorkerOfReplay(s state.View, r *state.Run, field string) (*state.Worker, *Refusal) {
	if r.NamedWorker == "" || r.UsesKey() {
		return nil, nil
	}
	if pin, isPinned := s.Pin(r.ID); !isPinned || !replayRemovesPin(s, pin) {
		return nil, nil
	}
	p := runPlan{version: s.MustVersion(r.Version), replayed: r, spec: &limpetv1.RunSpec{NamedWorker: r.NamedWorker}}
	if refusal := planNamedWorker(s, &p); refusal != nil {
		return nil, refuseWithReason(CodeConflict, field, string(r.ID), cause.Because(cause.ReplayLacksWorker, r.NamedWorker).From(refusal.Why))
	}
	return p.desiredWorker, nil
}

// namesWorker reports whether a command names the worker of a new run.
func namesWorker(c Command) bool {
	_, specs := RunSpecsOf(c)
	return slices.ContainsFunc(specs, func(r *limpetv1.RunSpec) bool { return r.GetNamedWorker() != "" }) ||
		slices.ContainsFunc(c.GetPushEvents().GetEvents(), func(e *limpetv1.Event) bool { return e.GetNamedWorker() != "" }) ||
		c.GetFireSchedule().GetNamedWorker() != ""
}
