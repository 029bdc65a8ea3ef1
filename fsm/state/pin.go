package state

import (
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// PinCause is the reason why a run is pinned to its worker.
type PinCause uint8

// The reasons for a pin.
const (
	// PinDesired means that the trigger named the worker.
	PinDesired PinCause = iota + 1
	// PinFirst means that the first task run of the run was assigned to the worker.
	PinFirst
	// PinMoved means that a SOFT pin has moved, because its previous worker was lost or draining.
	PinMoved
	// PinAgain means that the run was pinned again after its pin had been cleared. An operator can clear a pin, and so
	// can the policy for lost workers.
	PinAgain
	// PinOperator means that an operator moved the run to the worker.
	PinOperator
	// PinKey means that the worker has the sticky key of the run.
	PinKey
)

// String returns a short description of the cause.
func (p PinCause) String() string {
	switch p {
	case PinDesired:
		return "desired at trigger"
	case PinFirst:
		return "first assignment"
	case PinMoved:
		return "moved"
	case PinAgain:
		return "pinned anew"
	case PinOperator:
		return "moved by an operator"
	case PinKey:
		return "sticky key"
	}
	return "none"
}

// Pin binds a run to a worker. A run has at most one pin. fsm/run_pin.go explains its rules.
type Pin struct {
	Run      RunID
	Tenant   TenantID
	Strategy definition.Strategy
	Worker   WorkerID
	Cause    PinCause
	Seq      Seq
	Since    Instant
	Wall     int64
	// Moves is how often the run was pinned to another worker. Overflows is how many of its tasks were assigned to
	// another worker while the pin stayed.
	Moves     int32
	Overflows int32
	// From is the worker that the run was pinned to before.
	From WorkerID
}

// Fields implements codec.Object.
func (p *Pin) Fields(c *codec.Codec) {
	codec.Str(c, 1, &p.Run)
	codec.Name(c, 2, &p.Tenant)
	codec.Num(c, 3, &p.Strategy)
	codec.Name(c, 4, &p.Worker)
	codec.Num(c, 5, &p.Cause)
	codec.Num(c, 6, &p.Seq)
	codec.Num(c, 7, &p.Since)
	codec.Num(c, 8, &p.Wall)
	codec.Num(c, 9, &p.Moves)
	codec.Num(c, 10, &p.Overflows)
	codec.Str(c, 11, &p.From)
}

// HasPins reports whether any live run is pinned to the worker with the given strategy. StrategySoft also includes HARD
// runs.
func (v View) HasPins(id WorkerID, strategy definition.Strategy) bool {
	tied := false
	v.PinsOf(id)(func(p *Pin) bool {
		tied = p.Strategy >= strategy
		return !tied
	})
	return tied
}

// indexPin adds a pin to the index if its run is live, and otherwise removes it. A lost worker is only deleted while no
// live run is pinned to it, so indexPin also updates the index of workers to delete.
func (s *State) indexPin(p *Pin, lives bool) {
	if k := (pinKey{p.Worker, p.Run}); lives {
		tablesOf(s.View).pinnedRuns.Set(k)
	} else {
		tablesOf(s.View).pinnedRuns.Delete(k)
	}
	if w, ok := tablesOf(s.View).workers.Get(p.Worker); !ok || w.Lease.State != LeaseLost {
		return
	} else if k := (timedObjectKey{w.deleteAt(), string(w.ID)}); s.HasPins(w.ID, definition.StrategySoft) {
		tablesOf(s.View).lostWorkers.Delete(k)
	} else {
		tablesOf(s.View).lostWorkers.Set(k)
	}
}

// SetPin stores the pin of a run and moves its queued task runs to the matching queues. If p is nil, it deletes the
// pin.
func (s *State) SetPin(run RunID, p *Pin) {
	old, had := tablesOf(s.View).pins().Get(run)
	if had && p != nil && old.Worker == p.Worker && old.Strategy == p.Strategy {
		tablesOf(s.View).pins().Set(run, p) // the worker is the same, so the queues don't change
		return
	}
	r, _ := tablesOf(s.View).runs().Get(run)
	s.eachQueuedTask(r, s.leaveQueue)
	if had {
		s.indexPin(old, false)
	}
	if p == nil {
		tablesOf(s.View).pins().Delete(run)
	} else {
		tablesOf(s.View).pins().Set(run, p)
		s.indexPin(p, !r.Status.Final())
	}
	s.eachQueuedTask(r, s.enterQueue)
	s.setClaimWorkers(r, p)
}
