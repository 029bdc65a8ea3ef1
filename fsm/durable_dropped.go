package fsm

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A wait that reads a mailbox fails if an event was dropped before the task could receive it. The task's next wait continues
// with the events that are left.
//
// A busy cluster drops old events all the time, and its marks mostly lack the scope. Such a mark only says that the event was
// possibly in the mailbox. Two rules keep these marks from failing every wait with a long window:
//
//   - An open wait is offered each event at once. So events from that time don't count; see passOfferedEvents.
//   - A mark without the scope counts only if its event was pushed after the run had been created.

// failWaitAfterDrops fails an open wait if it has missed a dropped event. For each open condition that reads a mailbox, unreadOf
// returns a condition that covers the events that the task may not have seen, or nil. x only identifies the step.
func (m *Machine) failWaitAfterDrops(x *state.DurableStep, unreadOf func(*state.StepCond) *state.StepCond) {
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
		unread, code := unreadOf(c), cause.EventWasDropped
		exact, possible := s.DroppedEvents(t.Tenant, c.EventKey, c.Scope)
		switch {
		case unread == nil:
			continue
		case unread.Covers(exact.Seq, exact.Wall):
		case unread.Covers(possible.Seq, possible.Wall) && possible.Wall >= s.MustRun(t.Run).CreatedWall:
			code = cause.EventMayBeDropped
		default:
			continue
		}
		why = new(cause.Because(code, truncate(c.EventKey, maxQuotedValue), truncate(c.Scope, maxQuotedValue)))
		// The error covers everything before the next stored event, so that further drops of other scopes don't repeat it.
		c.Dropped, c.Next = true, max(exact.Seq, possible.Seq)+1
		if e, ok := s.OldestCoveredEvent(t.Tenant, c); ok {
			c.Next = e.Seq
		} else {
			c.Next = s.NextEventSeq()
		}
	}
	if why != nil {
		m.endWait(&update, state.StepFailed, why)
	}
}

// passOfferedEvents notes in a wait, which the caller owns, that its readers have been offered all events before the number end.
// It must be called before a condition is met that ends their reading.
func (m *Machine) passOfferedEvents(x *state.DurableStep, end state.Seq) {
	isReader := func(c state.StepCond) bool { return c.State == state.CondOpen && c.ReadsMailbox() }
	if !m.st.Has(feature.WaitsFailAfterDrops) || !slices.ContainsFunc(x.Conds, isReader) || m.st.AwaitsMailboxVerdict(x.Task) {
		return
	}
	isMet := metGroups(x)
	for i, c := range x.Conds {
		if isReader(c) && !isMet[c.Group] {
			x.Conds[i].Next = max(c.Next, end)
		}
	}
}
