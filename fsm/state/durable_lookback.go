package state

import (
	"cmp"
	"slices"
	"strings"
)

// ReadsMailbox reports whether the condition takes its event from the stored events with its key and scope. Since level 7,
// all conditions with a lookback window do.
func (x *StepCond) ReadsMailbox() bool { return x.Next != 0 }

// Covers reports whether an event is in the window of a condition that reads a mailbox, and the condition has not passed
// it yet. wall is the time at which the event was pushed.
func (x *StepCond) Covers(event Seq, wall int64) bool {
	return event >= x.Next && (event >= x.Listening || wall >= x.Since)
}

// waitKey orders the waits of a task by their position.
type waitKey struct {
	task         TaskRunID
	branch, node int64
}

func lessWait(a, b waitKey) bool {
	return cmp.Or(cmp.Compare(a.task, b.task), cmp.Compare(a.branch, b.branch), cmp.Compare(a.node, b.node)) < 0
}

// receiptKey records that a wait has received an event. It orders by task and event.
type receiptKey struct {
	waitKey
	event       Seq
	fromMailbox bool
}

func lessReceipt(a, b receiptKey) bool {
	if order := cmp.Or(cmp.Compare(a.task, b.task), cmp.Compare(a.event, b.event)); order != 0 {
		return order < 0
	}
	if a.waitKey != b.waitKey {
		return lessWait(a.waitKey, b.waitKey)
	}
	return !a.fromMailbox && b.fromMailbox
}

// isMailboxWait reports whether the step is open, and one of its conditions reads a mailbox.
func (x *DurableStep) isMailboxWait() bool {
	return x.State == StepOpen && slices.ContainsFunc(x.Conds, func(c StepCond) bool { return c.ReadsMailbox() })
}

// eachReceipt visits the events that a wait has received. A failed wait has passed no events to its task.
func (x *DurableStep) eachReceipt(visit func(receiptKey)) {
	for i := range x.Conds {
		if c := &x.Conds[i]; c.Event != 0 && x.State != StepFailed {
			visit(receiptKey{waitKey{x.Task, x.Branch, x.Node}, c.Event, c.ReadsMailbox()})
		}
	}
}

// indexLookback is the part of [State.indexStep] for mailboxes, and has the same parameters.
func (s *State) indexLookback(x, other *DurableStep, add bool) {
	if x.isMailboxWait() {
		updateIndex(&tablesOf(s.View).mailboxWaits, waitKey{x.Task, x.Branch, x.Node}, add)
	}
	if x.State == StepFailed {
		return
	}
	for i := range x.Conds {
		c := &x.Conds[i]
		isUnchanged := other != nil && other.State != StepFailed && i < len(other.Conds) && other.Conds[i].Event == c.Event
		if c.Event != 0 && !isUnchanged {
			updateIndex(&tablesOf(s.View).receipts, receiptKey{waitKey{x.Task, x.Branch, x.Node}, c.Event, c.ReadsMailbox()}, add)
		}
	}
}

// MailboxWaits returns the open waits on the current branch of a task that read a mailbox, oldest first.
//
//go:noinline
func (v View) MailboxWaits(t TaskRunID) (out []*DurableStep) {
	tablesOf(v).mailboxWaits.Ascend(waitKey{task: t}, func(k waitKey) bool {
		if k.task != t {
			return false
		}
		if x, ok := v.DurableStep(t, k.branch, k.node); ok && v.MustDurableLog(t).Contains(x) {
			out = append(out, x)
		}
		return true
	})
	return out
}

// HasReceived reports whether a wait on the current branch of a task has received an event, and whether such a wait has
// taken it from a mailbox.
//
//go:noinline
func (v View) HasReceived(t TaskRunID, event Seq) (received, fromMailbox bool) {
	tablesOf(v).receipts.Ascend(receiptKey{waitKey: waitKey{task: t}, event: event}, func(k receiptKey) bool {
		if k.task != t || k.event != event {
			return false
		}
		if v.MustDurableLog(t).BranchOf(k.node) == k.branch {
			received, fromMailbox = true, k.fromMailbox
		}
		return !fromMailbox
	})
	return received, fromMailbox
}

// AwaitsMailboxVerdict reports whether the leader must still evaluate an expression for a condition of the task that reads
// a mailbox.
//
//go:noinline
func (v View) AwaitsMailboxVerdict(t TaskRunID) (awaits bool) {
	prefix := stepCasePrefix(t)
	tablesOf(v).cases.Ascend(prefix, func(key string, x *Case) bool {
		isOfTask := strings.HasPrefix(key, prefix)
		awaits = isOfTask && x.EventSeq != 0
		return isOfTask && !awaits
	})
	return awaits
}

// checkLookback checks the indexes of waits that read mailboxes, and of the events that waits have received.
func (c *checker) checkLookback() {
	s, waits, receipts := tablesOf(c.v), 0, map[receiptKey]bool{}
	s.durableSteps.Scan(func(key string, x *DurableStep) bool {
		if x.isMailboxWait() {
			waits++
			if _, ok := s.mailboxWaits.Get(waitKey{x.Task, x.Branch, x.Node}); !ok {
				c.addProblem("indexes: step %s is not in \"mailboxWaits\"", key)
			}
		}
		x.eachReceipt(func(k receiptKey) {
			receipts[k] = true
			if _, ok := s.receipts.Get(k); !ok {
				c.addProblem("indexes: an event of step %s is not in \"receipts\"", key)
			}
		})
		return true
	})
	if waits != s.mailboxWaits.Len() || len(receipts) != s.receipts.Len() {
		c.addProblem("indexes: waits for mailboxes %d/%d, received events %d/%d (true/indexed)", waits, s.mailboxWaits.Len(), len(receipts), s.receipts.Len())
	}
}
