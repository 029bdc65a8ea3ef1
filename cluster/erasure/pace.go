package erasure

import (
	"context"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/cluster/logstore"
)

// This file keeps a round from slowing calls down, as far as the deadline allows.
//
// Nodes take turns, so that a majority with idle disks can commit. Before each slice, a node asks the others, and waits if one of
// them works, or waits and precedes it. Followers precede the leader, and otherwise the names decide. Nobody holds a lock, so
// nothing must be released after a crash, and an election only changes the order from the next slice on. A node that is down or
// cut off doesn't answer, and nobody waits for it. Two nodes that begin together both wait at their next slice.
//
// Each node judges its own deadline. A round has the time until it is due, at most one interval between rounds:
//
//	due - interval       due - 3/4 interval      due - 1/2 interval                  due
//	|-- waits for turns --|-- limits its rate ----|-- full speed ---------------------|
//
// The rate rises so that the work ends by the middle. The second half remains for a slow disk, a backup or another try.

const (
	// gentleRate is how many bytes a round writes in a second if it has enough time.
	gentleRate = 16 << 20
	// lowDiskRate is the lowest rate while the disk is low.
	lowDiskRate = 32 << 20
	// slowDiskRate is the speed with which a node plans when it decides whether it can afford to wait. A slower node
	// relies on the duration of its previous round.
	slowDiskRate = 8 << 20
	// writesPerByte is about how often a round writes a byte of the files, because rows pass through several levels.
	writesPerByte = 2
	// turnInterval is the time between two questions of a waiting node.
	turnInterval = time.Second
)

// The phases of an Eraser.
const (
	phaseIdle      int32 = iota // neither a round nor a check runs
	phaseWaiting                // for the round's first entries, or for its turn
	phaseWorking                // steps 2 and 3
	phaseFinishing              // step 4
	phaseChecking               // the daily check runs, so a due round can't begin
)

// Turn is a node's position in the order of rounds.
type Turn struct {
	Node                           string
	IsWorking, IsWaiting, IsLeader bool
}

// delays reports whether the node of own must wait for the node of t.
func (t Turn) delays(own Turn) bool {
	precedes := t.Node < own.Node
	if t.IsLeader != own.IsLeader {
		precedes = own.IsLeader
	}
	return t.IsWorking || t.IsWaiting && precedes
}

// Turn returns the position of this node. A round that is due counts as waiting before it begins, so that the order doesn't
// depend on which node's tick comes first.
func (e *Eraser) Turn() Turn {
	phase := e.phase.Load()
	beginsSoon := phase == phaseIdle && e.roundProblem.Load() == nil && e.cfg.View().ClusterID() != "" && e.untilRound() == 0
	return Turn{Node: e.cfg.Name, IsWorking: phase == phaseWorking, IsWaiting: phase == phaseWaiting || beginsSoon, IsLeader: e.cfg.IsLeader()}
}

// noteDeadline records the value of erase-within, and reports whether it has changed. A shorter deadline makes all nodes late
// at once, for state that was deleted under the longer deadline. So the next round gets its usual time, if the longer one allows.
func (r *record) noteDeadline(deadline time.Duration) (hasChanged bool) {
	if deadline < r.Deadline {
		r.GraceUntil = earliest(r.dueAt(r.Deadline), time.Now().Add(deadline/roundsPerDeadline))
	}
	hasChanged, r.Deadline = deadline != r.Deadline, deadline
	return hasChanged
}

// dueAt returns when the next round must have ended.
func (r *record) dueAt(deadline time.Duration) time.Time {
	due := r.oldestDeletion().Add(deadline)
	if deadline == r.Deadline && r.GraceUntil.After(due) {
		return r.GraceUntil
	}
	return due
}

func earliest(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// pacer decides when and how fast one round works.
type pacer struct {
	eraser *Eraser
	record *record // before the round
	began  time.Time
	waited time.Duration // for turns
}

// awaitTurn blocks until it is this node's turn, or until the node can't afford to wait. remaining is the size of the files that
// the round may still have to rewrite. The result is the rate for the next slice in bytes per second, or 0 for no limit.
func (p *pacer) awaitTurn(ctx context.Context, remaining int64) (rate int64, _ error) {
	e := p.eraser
	for began := time.Now(); ; {
		deadline := e.deadline() // an operator can change it during the round
		interval := deadline / roundsPerDeadline
		left := time.Until(earliest(p.record.dueAt(deadline), p.began.Add(interval)))
		isDiskLow := logstore.IsLow(e.cfg.DiskSpace()) // an attempt to free space waits for this round
		hasTime := left > max(interval*3/4, 2*p.record.Worked) && rateFor(writesPerByte*remaining, left) <= slowDiskRate
		if !hasTime || isDiskLow || !e.mustWait(ctx) {
			e.phase.Store(phaseWorking)
			p.waited += time.Since(began)
			if left <= interval/2 {
				return 0, nil
			}
			rate = max(usualRate(e.cfg.View().ValuesID().Bytes, deadline), rateFor(writesPerByte*remaining, left-interval/2))
			if isDiskLow {
				rate = max(rate, lowDiskRate)
			}
			return rate, nil
		}
		e.phase.Store(phaseWaiting)
		select {
		case <-time.After(turnInterval):
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
}

// mustWait reports whether it is another node's turn.
func (e *Eraser) mustWait(ctx context.Context) bool {
	others, own := e.cfg.AskTurns(ctx), e.Turn()
	return slices.ContainsFunc(others, func(t Turn) bool { return t.delays(own) })
}

// usualRate returns a rate at which three nodes, one after the other, finish within half an interval.
func usualRate(valueBytes int64, deadline time.Duration) int64 {
	const nodes = 3
	return max(gentleRate, rateFor(nodes*writesPerByte*valueBytes, deadline/roundsPerDeadline/2))
}

// rateFor returns the bytes per second at which bytes take the duration d, or one second if d is shorter.
func rateFor(bytes int64, d time.Duration) int64 { return int64(float64(bytes) / max(1, d.Seconds())) }
