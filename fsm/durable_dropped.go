package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// failWaitAfterDrops fails an open wait if an event of its mailbox was certainly dropped before the task could receive it. The
// task's next wait continues with the events that are left. x only identifies the step.
//
// hasMissed decides for each open condition that reads a mailbox. It gets the mailbox's newest dropped event, whose Seq is 0 if
// none is known. Marks without a scope don't count: a busy cluster makes them all the time, so they would fail correct tasks.
func (m *Machine) failWaitAfterDrops(x *state.DurableStep, hasMissed func(c *state.StepCond, dropped state.DropMark) bool) {
	s := m.st
	t := s.MustTaskRun(x.Task)
	var update waitUpdate
	if tenant, ok := s.Tenant(t.Tenant); !ok || tenant.EventDrops == nil || !s.Has(feature.WaitsFailAfterDrops) || !m.loadWait(&update, x) {
		return
	}
	var why *cause.Reason
	isMet := metGroups(update.step)
	for i := range update.step.Conds {
		c := &update.step.Conds[i]
		if c.State != state.CondOpen || !c.ReadsMailbox() || isMet[c.Group] {
			continue
		}
		if dropped, _ := s.DroppedEvents(t.Tenant, c.EventKey, c.Scope); hasMissed(c, dropped) {
			why = new(cause.Because(cause.EventWasDropped, truncate(c.EventKey, maxQuotedValue), truncate(c.Scope, maxQuotedValue)))
			c.Dropped, c.Next = true, max(c.Next, dropped.Seq+1)
		}
	}
	if why != nil {
		m.endWait(&update, state.StepFailed, why)
	}
}

// isFailedByDropAlone reports whether a wait has failed for a dropped event before it received any event.
func isFailedByDropAlone(x *state.DurableStep) bool {
	for i := range x.Conds {
		if x.Conds[i].Event != 0 {
			return false
		}
	}
	return x.Why != nil && x.Why.Code == cause.EventWasDropped
}
