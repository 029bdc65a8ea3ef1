package fsm

import (
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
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
	if refusal := checkRoomForStickyKeys(s.View, tenant, plans); refusal != nil {
		return refusal
	}
	return m.checkTenantLimits(tenant, requestedRunCounts{"runs", fresh, roots, tasks, size})
}

func noRoomForRuns(s state.View, field string, more int) *Refusal {
	have := s.Counts()
	return refuse(CodeExhausted, field, itoa(more), cause.NoRoomForRuns,
		itoa(have.LiveRuns), itoa(s.MaxLiveRuns()), itoa(have.TaskRuns), itoa(maxTaskRuns(s)))
}
