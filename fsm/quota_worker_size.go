package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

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
