package fsm

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
)

// The stored events with one key and one scope are a mailbox. A condition with a lookback window reads this mailbox, and
// each task reads it independently of other tasks. These rules give a task each event once, the oldest first:
//
//   - A wait stores which events it has received. Other waits of the task skip them, unless the wait has failed, or a new
//     branch has replaced it.
//   - A window also covers the windows of the task's earlier waits for the mailbox, and all time since the first of them.
//     So an event doesn't become too old while the task works on earlier ones.
//   - If several waits accept an event, the oldest wait receives it. The exception is a wait that seems to have lost a
//     race, because the program may have abandoned it; see [mailboxHistory.nextTurn].
//   - While the leader evaluates expressions for an event, no later event is delivered. The last verdict continues the
//     delivery.
//   - A wait fails instead of skipping an event that was certainly dropped; see [Machine.failWaitAfterDrops].
//
// A condition without a window reads no mailbox. It receives the next event that is pushed, even if other open waits of
// the task receive this event too.

// mailboxName identifies a mailbox within a tenant.
type mailboxName struct{ key, scope string }

// mailboxHistory summarizes the earlier waits of a task for one mailbox.
type mailboxHistory struct {
	since     int64     // start of the earliest window
	listening state.Seq // start of the first wait
	// latest is the latest condition that reads the mailbox, or nil. isLatestOpen is true if its wait has not ended.
	latest       *state.StepCond
	isLatestOpen bool
	// passed is the sequence number below which all events were offered to the waits, or were reported as dropped.
	passed state.Seq
	// lastReceipt is the highest Order of the waits that have received an event.
	lastReceipt int64
	// readers contains the latest condition for each expression. It is never iterated, because the order of a map is random.
	readers map[string]*state.StepCond
}

// add adds a condition of the earlier wait x.
func (h *mailboxHistory) add(l *state.DurableLog, x *state.DurableStep, c *state.StepCond) {
	h.since, h.listening = min(h.since, cmp.Or(c.Since, h.since)), min(h.listening, x.Seq)
	if c.State == state.CondMet {
		h.lastReceipt = max(h.lastReceipt, x.Order)
	}
	if !c.ReadsMailbox() {
		return
	}
	h.latest, h.isLatestOpen = c, x.State == state.StepOpen && c.State == state.CondOpen
	if x.State != state.StepFailed || c.Dropped { // other failures free their events
		h.passed = max(h.passed, c.Next)
	}
	// A condition of an earlier branch may have skipped events that the new branch has freed.
	if x.Branch == l.Branch {
		h.readers[c.Expression] = c
	}
}

// nextTurn returns the turn of a new condition. ended is the number of the task's steps that have ended. If the previous
// wait is still open although other steps have ended, it has probably lost a race against them, and the program repeats
// the race with a new wait. Then the new wait comes first.
func (h *mailboxHistory) nextTurn(ended int64) int32 {
	switch {
	case h.latest == nil:
		return 0
	case h.isLatestOpen && ended > h.latest.EndedBefore && h.lastReceipt <= h.latest.EndedBefore:
		return h.latest.Turn + 1
	}
	return h.latest.Turn
}

// beginLookback makes the conditions of the new wait x read their mailboxes, if they have a lookback window.
func (m *Machine) beginLookback(tenant state.TenantID, x *state.DurableStep) {
	s := m.st
	histories := map[mailboxName]*mailboxHistory{} // never iterated, because the order of a map is random
	for i := range x.Conds {
		if c := &x.Conds[i]; c.Since != 0 && c.Scope != "" {
			histories[mailboxName{c.EventKey, c.Scope}] = &mailboxHistory{since: noWindow, listening: x.Seq, readers: map[string]*state.StepCond{}}
		}
	}
	if len(histories) == 0 {
		return
	}
	m.identifyEventsOfLevel6(tenant, x)
	l := *s.MustDurableLog(x.Task)
	hasFailedWait := false // such a wait frees its events, and earlier conditions may have skipped them
	for old := range s.DurableSteps(x.Task) {
		if old.Kind != state.StepWait || old.Node == x.Node || !l.Contains(old) {
			continue
		}
		hasFailedWait = hasFailedWait || old.State == state.StepFailed && !isFailedByDropAlone(old)
		for i := range old.Conds {
			if h := histories[mailboxName{old.Conds[i].EventKey, old.Conds[i].Scope}]; h != nil {
				h.add(&l, old, &old.Conds[i])
			}
		}
	}
	n := *x
	n.Conds = slices.Clone(x.Conds)
	for i := range n.Conds {
		c := &n.Conds[i]
		h := histories[mailboxName{c.EventKey, c.Scope}]
		if h == nil || c.Since == 0 {
			continue
		}
		c.Since, c.Listening, c.Next = min(c.Since, h.since), h.listening, 1
		c.Turn, c.EndedBefore = h.nextTurn(l.Ended), l.Ended
		// Without this shortcut, each wait of a loop would ask the leader again about all rejected events.
		if same := h.readers[c.Expression]; same != nil && same.Since <= c.Since && !hasFailedWait {
			c.Next = same.Next
		}
		exact, possible := s.DroppedEvents(tenant, c.EventKey, c.Scope)
		c.Dropped = c.Covers(exact.Seq, exact.Wall) || c.Covers(possible.Seq, possible.Wall)
	}
	s.SetDurableStep(&l, &n)
	m.failWaitAfterDrops(&n, func(c *state.StepCond, dropped state.DropMark) bool {
		h := histories[mailboxName{c.EventKey, c.Scope}]
		return c.Covers(dropped.Seq, dropped.Wall) && dropped.Seq >= h.passed
	})
	m.deliverEvents(x.Task)
}

// noWindow is later than the start of every window.
const noWindow = 1<<63 - 1

// unknownEvent stands for an event that a wait has received, and that was deleted before its sequence number was
// stored. No event has this number, because the first command creates the cluster.
const unknownEvent state.Seq = 1

// identifyEventsOfLevel6 finds the events that earlier waits have received, for the keys that the new wait x looks
// back for. Level 6 stored only their payloads.
func (m *Machine) identifyEventsOfLevel6(tenant state.TenantID, x *state.DurableStep) {
	s := m.st
	keys := map[string]bool{} // never iterated, because the order of a map is random
	for i := range x.Conds {
		keys[x.Conds[i].EventKey] = keys[x.Conds[i].EventKey] || x.Conds[i].Since != 0
	}
	isUnidentified := func(c state.StepCond) bool { return c.State == state.CondMet && c.Event == 0 && keys[c.EventKey] }
	var waits []*state.DurableStep
	for old := range s.DurableSteps(x.Task) {
		if slices.ContainsFunc(old.Conds, isUnidentified) {
			waits = append(waits, old)
		}
	}
	if len(waits) == 0 {
		return
	}
	stored := s.OldestEvents(tenant, maxEvents) // level 6 kept no more
	for _, old := range waits {
		l, n := *s.MustDurableLog(x.Task), *old
		n.Conds = slices.Clone(old.Conds)
		for i := range n.Conds {
			if c := &n.Conds[i]; isUnidentified(*c) {
				c.Event = findEventOfLevel6(stored, old, c)
			}
		}
		s.SetDurableStep(&l, &n)
	}
}

// findEventOfLevel6 returns the event that has met the condition c of the wait x by the rules of level 6: the newest event
// in the window, or else the first event after the start of the wait. stored is ordered by age, oldest first.
func findEventOfLevel6(stored []*state.Event, x *state.DurableStep, c *state.StepCond) state.Seq {
	found := unknownEvent
	for _, e := range stored {
		isInScope := c.Scope == "" || e.Scope == c.Scope
		switch {
		case e.Key != c.EventKey || !isInScope || !bytes.Equal(e.Payload, c.Data):
		case e.Seq < x.Seq && c.Since != 0 && e.Wall >= c.Since:
			found = e.Seq
		case e.Seq >= x.Seq && found == unknownEvent:
			return e.Seq
		}
	}
	return found
}

// openWait is a wait during a delivery. step doesn't show the changes of this delivery.
type openWait struct {
	step      *state.DurableStep
	metGroups map[string]bool // never iterated, because the order of a map is random
	hasEnded  bool
}

// mailboxReader is a condition that reads a mailbox.
type mailboxReader struct {
	*state.StepCond
	wait  *openWait
	index int // in the conditions of the wait
}

// isSatisfied reports whether the condition needs no event any more.
func (r mailboxReader) isSatisfied() bool { return r.wait.hasEnded || r.wait.metGroups[r.Group] }

// mailbox is a mailbox during a delivery.
type mailbox struct {
	mailboxName
	readers []mailboxReader // in the order in which they may take an event
	window  state.StepCond  // covers at least the events that the readers cover
	next    *state.Event    // the oldest event that a reader may accept, or nil
}

// removeSatisfiedReaders removes the readers that need no more events, and fits the window to the others.
func (b *mailbox) removeSatisfiedReaders() {
	b.readers = slices.DeleteFunc(b.readers, mailboxReader.isSatisfied)
	if len(b.readers) == 0 {
		return
	}
	w := *b.readers[0].StepCond
	for _, r := range b.readers {
		w.Next, w.Since, w.Listening = min(w.Next, r.Next), min(w.Since, r.Since), min(w.Listening, r.Listening)
	}
	b.window = w
}

// deliverEvents passes stored events to the open waits of a task that read mailboxes, the oldest event first.
func (m *Machine) deliverEvents(task state.TaskRunID) {
	if m.st.AwaitsMailboxVerdict(task) {
		return
	}
	tenant, boxes := m.st.MustTaskRun(task).Tenant, m.openMailboxes(task)
	for _, b := range boxes {
		m.findNextEvent(tenant, b, 0)
	}
	var update waitUpdate
	for {
		var oldest *mailbox
		for _, b := range boxes {
			if b.next != nil && (oldest == nil || b.next.Seq < oldest.next.Seq) {
				oldest = b
			}
		}
		if oldest == nil || !m.deliverEvent(&update, task, oldest) {
			break
		}
		m.findNextEvent(tenant, oldest, oldest.next.Seq+1)
	}
	m.storeWait(&update)
}

// metGroups returns the set of a wait's groups that accept no more events.
func metGroups(x *state.DurableStep) map[string]bool {
	groups := map[string]bool{}
	for i := range x.Conds {
		// A sleep without a duration is met from the start. A program uses it to take an event only if there is one.
		if c := &x.Conds[i]; c.State == state.CondMet && (!c.IsSleep() || c.At != 0) {
			groups[c.Group] = true
		}
	}
	return groups
}

// openMailboxes returns the mailboxes that the open waits on a task's current branch read.
func (m *Machine) openMailboxes(task state.TaskRunID) (boxes []*mailbox) {
	byName := map[mailboxName]*mailbox{} // never iterated, because the order of a map is random
	for _, x := range m.st.MailboxWaits(task) {
		w := &openWait{step: x, metGroups: metGroups(x)}
		for i := range x.Conds {
			c := &x.Conds[i]
			if c.State != state.CondOpen || !c.ReadsMailbox() {
				continue
			}
			name := mailboxName{c.EventKey, c.Scope}
			if byName[name] == nil {
				byName[name] = &mailbox{mailboxName: name}
				boxes = append(boxes, byName[name])
			}
			byName[name].readers = append(byName[name].readers, mailboxReader{c, w, i})
		}
	}
	for _, b := range boxes {
		slices.SortStableFunc(b.readers, func(x, y mailboxReader) int { return cmp.Compare(y.Turn, x.Turn) })
		b.removeSatisfiedReaders()
	}
	return boxes
}

// findNextEvent sets b.next to the oldest event from the sequence number from on that a reader may accept. It must not
// visit the readers: a task can have thousands of them, and thousands of taken events that each delivery passes.
func (m *Machine) findNextEvent(tenant state.TenantID, b *mailbox, from state.Seq) {
	b.next, b.window.Next = nil, max(b.window.Next, from)
	if len(b.readers) > 0 {
		b.next, _ = m.st.OldestCoveredEvent(tenant, &b.window)
	}
}

// deliverEvent passes b.next to the first wait that accepts it, if there is one. The event can meet several groups of this
// wait. deliverEvent returns false if the leader must evaluate expressions first.
func (m *Machine) deliverEvent(update *waitUpdate, task state.TaskRunID, b *mailbox) bool {
	e := b.next
	isReceived, isTaken := m.st.HasReceived(task, e.Seq)
	if isTaken {
		return true
	}
	var accepting []mailboxReader
	isDecided := true
	for _, r := range b.readers {
		switch {
		case len(accepting) > 0 && accepting[0].wait != r.wait:
		case r.isSatisfied() || !r.Covers(e.Seq, e.Wall):
		case isReceived && e.Seq < r.wait.step.Seq: // the task has seen the event, which is older than this wait
		case r.Expression == "" || r.Accepted == e.Seq:
			accepting = append(accepting, r)
		default:
			isDecided = false
			m.requestEvaluation(&state.Case{
				Task: task, Step: r.wait.step.Position(), Cond: r.index, Event: e.ID, EventSeq: e.Seq, Payload: e.Payload, Metadata: e.Metadata,
			})
		}
	}
	if !isDecided {
		return false
	}
	for _, r := range accepting {
		if !r.isSatisfied() {
			m.meetStepCondition(update, r.wait.step, r.index, e)
			r.wait.metGroups[r.Group], r.wait.hasEnded = true, update.step == nil
		}
	}
	b.removeSatisfiedReaders()
	return true
}

// handleMailboxVerdict stores the result of an expression in its condition, and continues the delivery. The delivery also
// continues if a replay has withdrawn the wait, because the other waits of the task have waited for this verdict too.
func (m *Machine) handleMailboxVerdict(q *state.Case, holds bool) {
	var update waitUpdate
	if x, ok := m.st.StepOfCase(q); ok && x.Conds[q.Cond].ReadsMailbox() && m.loadWait(&update, x) {
		c := &update.step.Conds[q.Cond]
		if holds {
			c.Accepted = q.EventSeq
		} else {
			c.Next = max(c.Next, q.EventSeq+1)
		}
		// Events can be dropped while the leader evaluates.
		_, isStored := m.st.Event(q.Event)
		exact, _ := m.st.DroppedEvents(m.st.MustTaskRun(x.Task).Tenant, c.EventKey, c.Scope)
		hasLostMatch := holds && !isStored
		c.Dropped = c.Dropped || hasLostMatch || c.Covers(exact.Seq, exact.Wall)
		if !isStored {
			name := mailboxName{c.EventKey, c.Scope}
			hasMissed := hasLostMatch || c.Covers(exact.Seq, exact.Wall)
			m.storeWait(&update)
			m.failWaitAfterDrops(x, func(other *state.StepCond, _ state.DropMark) bool {
				return hasMissed && name == mailboxName{other.EventKey, other.Scope}
			})
		}
	}
	m.storeWait(&update)
	if _, ok := m.st.TaskRun(q.Task); ok {
		m.deliverEvents(q.Task)
	}
}

// offerEventToReader handles a new event for a condition that reads its mailbox, and reports whether the task needs a
// delivery. A cancelled or completed task skips the event, so that an approval doesn't count for a later replay. A failed
// task receives it, so that a replay continues without a gap.
func (m *Machine) offerEventToReader(update *waitUpdate, x *state.DurableStep, cond int, e *state.Event) bool {
	if t := m.st.MustTaskRun(x.Task); !t.Status.Final() || t.Status == state.Failed {
		return m.st.MustDurableLog(x.Task).Contains(x)
	}
	if m.loadWait(update, x) {
		update.step.Conds[cond].Next = e.Seq + 1
	}
	return false
}
