package sim

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
)

// A leader with a slow disk sends an entry to its followers while it writes the entry. This file interrupts such writes.

// Targets of the operation InterruptWrite. With the first three, only one follower gets the entry. This follower is then cut
// off for the step's time For, so the other nodes replace the entry.
const (
	ByPowerLoss      = "power-loss"
	ByDiskError      = "disk-error"
	ByWriteDeadline  = "write-deadline" // the disk stores the entry after the leader has given up
	ByPowerLossOfAll = "power-loss-of-all"
	ByHandOver       = "hand-over"
	ByElection       = "election"
)

// firstSeedWithSlowDisks is higher than the random seeds in testdata/bug-seeds.txt, whose scripts must not change.
const firstSeedWithSlowDisks = 60

// addSlowDisks makes all disks a little slow in a third of the scenarios. Unless nodes are upgraded, it also interrupts a write.
func (d randomizer) addSlowDisks(p *Plan) {
	if p.Seed < firstSeedWithSlowDisks || !d.chance(1.0/3) {
		return
	}
	p.DiskDelay = d.randomDuration(time.Millisecond, 8*time.Millisecond)
	if p.OldLevel == 0 {
		causes := []string{ByPowerLoss, ByPowerLoss, ByPowerLoss, ByDiskError, ByWriteDeadline, ByPowerLossOfAll, ByHandOver, ByElection}
		p.Steps = append(p.Steps, interruption(causes[d.IntN(len(causes))], d.randomDuration(time.Second, p.Length-11*time.Second), 5*time.Second))
	}
}

func interruption(cause string, at, length time.Duration) Step {
	return Step{At: at, For: length, Operation: InterruptWrite, Targets: []string{cause}}
}

// interruptWrite returns functions that begin and end the operation InterruptWrite. If another fault keeps the leader from
// sending an entry ahead, the history gets no event WriteInterrupted. Other faults of the nodes that it slows down or
// restarts can end early.
func (w *world) interruptWrite(leader, cause string) (begin, end func()) {
	followers := w.otherNodes(leader)
	w.shuffle(followers)
	receiver, others := followers[0], followers[1:]
	delay := 1500 * time.Millisecond
	if cause == ByWriteDeadline || cause == ByElection {
		delay = 3 * time.Second
	}
	var cuts []nettest.Link
	isolate := func(node string) {
		cuts = nettest.LinksBetween([]string{node}, w.otherNodes(node))
		w.net.Cut(cuts)
	}
	slowed, crashed := []string{leader}, []string(nil)
	crash := func(node string) {
		w.mu.Lock()
		if w.processes[node] != nil {
			crashed = append(crashed, node)
		}
		w.mu.Unlock()
		w.crashNode(node, false)
	}
	begin = func() {
		for _, node := range others {
			switch cause {
			case ByPowerLoss, ByDiskError, ByWriteDeadline:
				crash(node) // a cut link would deliver the entry later
			case ByPowerLossOfAll:
				w.setDiskFault(node, diskFault{delay: delay})
				slowed = append(slowed, node)
			}
		}
		w.setDiskFault(leader, diskFault{delay: delay})
		if entry, ok := w.triggerUntilSentAhead(leader, followers); ok {
			w.recorder.Add(history.Event{Kind: history.WriteInterrupted, Node: leader, Index: entry[0], Term: entry[1], Cause: cause})
		}
		w.setDiskFault(leader, diskFault{full: cause == ByDiskError}) // the current write keeps its delay
		switch cause {
		case ByPowerLoss:
			isolate(receiver)
			crash(leader)
		case ByDiskError, ByWriteDeadline:
			isolate(receiver)
		case ByPowerLossOfAll:
			for _, node := range w.otherNodes() {
				crash(node)
			}
		case ByHandOver:
			w.runStep(Step{Operation: TransferLeader})
		case ByElection:
			isolate(leader)
		}
		_ = sleep(w.ctx, delay)
		for _, node := range slowed {
			w.setDiskFault(node, diskFault{})
		}
		for _, node := range crashed {
			w.startNode(node)
		}
		if cause == ByDiskError {
			w.startNode(leader) // the process may have ended because of the disk
		}
	}
	return begin, func() { w.net.Restore(cuts) }
}

// triggerUntilSentAhead starts runs until a follower has stored an entry that the leader is still writing, for at most a
// second. It returns the index and the term of the entry.
func (w *world) triggerUntilSentAhead(leader string, followers []string) (entry [2]uint64, ok bool) {
	for range 10 {
		w.background.Go(func() { w.runStep(Step{Operation: Trigger, Targets: []string{"plain"}}) })
		_ = sleep(w.ctx, 100*time.Millisecond)
		for _, follower := range followers { // a follower that is behind gets no entry ahead
			if entry, ok = w.observer.entryAhead(leader, follower); ok {
				return entry, true
			}
		}
	}
	return entry, false
}

// entryWrites contains the observer's facts about the writes of a log entry.
type entryWrites struct {
	storedBy    []string // nodes that have completed their write
	isSentAhead bool     // a follower began its write before the leader had completed its own
	isLost      bool     // the leader crashed during its write, and its disk lost the entry
}

// recordWriteEnd records that a node has stored an entry, or has lost it in a crash.
func (t *observer) recordWriteEnd(node string, l *raft.Log, isStored bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := [2]uint64{l.Index, l.Term}
	if writes := t.writes[key]; isStored {
		writes.storedBy, t.lastStored[node] = append(writes.storedBy, node), key
	} else if node == t.proposers[key] {
		writes.isLost = true
	}
}

// entryAhead returns the follower's newest entry, and reports whether the leader has created it but not stored it.
func (t *observer) entryAhead(leader, follower string) (entry [2]uint64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	entry = t.lastStored[follower]
	return entry, t.proposers[entry] == leader && !slices.Contains(t.writes[entry].storedBy, leader)
}

// countSentAhead returns how many entries were sent ahead, and how many of them the leader lost in a crash.
func (t *observer) countSentAhead() (sent, lost int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, writes := range t.writes {
		if writes.isSentAhead {
			sent++
			if writes.isLost {
				lost++
			}
		}
	}
	return sent, lost
}
