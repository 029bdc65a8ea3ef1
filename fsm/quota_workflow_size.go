package fsm

import (
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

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
