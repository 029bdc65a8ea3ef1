package propose

import (
	"sync/atomic"
	"time"
)

const (
	// An entry waits until this part of the expected commands is queued.
	gatherShare = 0.9
	// An entry waits for more commands only if at least minGathered commands are expected.
	minGathered = 4
	// An entry waits for gatherTimeFactor times the average commit time, but no longer than maxGatherTime.
	gatherTimeFactor = 1.0
	maxGatherTime    = 5 * time.Millisecond
	// While entries don't wait for more commands, the pacer's confidence that callers return in time grows by the
	// factor confidenceGain with each entry.
	confidenceGain = 1.02
	// averageWeight is the weight of the latest value in an average.
	averageWeight = 0.2
)

// pacer decides how long an entry waits for more commands when no other entry is in flight.
//
// Callers that get their answers from the same entry send their next commands at almost the same time. Without a wait,
// the first command would get an entry of its own, and all others would have to wait for it. So the pacer estimates the
// number of active callers and lets the entry wait for most of them, but no longer than a commit takes. If they don't
// come, it expects fewer.
//
// Only one goroutine may call batchTarget and recordWait. Another one may call recordCommit.
type pacer struct {
	activeCallers     float64      // number of active callers, estimated from latestCommands
	confidence        float64      // estimated part of the active callers whose next commands come in time, from 0 to 1
	averageCommitTime atomic.Int64 // average time from proposal to commit in nanoseconds
	latestCommands    atomic.Int64 // number of commands that were committed or queued at the latest commit
}

func newPacer() *pacer { return &pacer{confidence: 1} }

// recordCommit records the commit of an entry with n commands. waiting is the number of commands that are queued now.
// took is the time from the proposal to the commit.
func (p *pacer) recordCommit(n, waiting int, took time.Duration) {
	old := p.averageCommitTime.Load()
	if old == 0 {
		old = int64(took)
	}
	p.averageCommitTime.Store(old + int64(averageWeight*float64(int64(took)-old)))
	p.latestCommands.Store(int64(n + waiting))
}

// batchTarget returns how many commands the next entry should have, and how long it may wait for them. It returns 0 if
// the entry should not wait.
func (p *pacer) batchTarget() (commands int, wait time.Duration) {
	seen := float64(p.latestCommands.Load())
	p.activeCallers = max(seen, p.activeCallers+averageWeight*(seen-p.activeCallers))
	n := int(p.activeCallers * gatherShare * p.confidence)
	if n < minGathered {
		// The confidence grows slowly, because entries that don't wait can't show whether the callers are back.
		p.confidence = min(1, p.confidence*confidenceGain)
		return 0, 0
	}
	return n, min(maxGatherTime, time.Duration(gatherTimeFactor*float64(p.averageCommitTime.Load())))
}

// recordWait records whether an entry got all expected commands before its wait ended.
func (p *pacer) recordWait(all bool) {
	if all {
		p.confidence = 1
		return
	}
	p.confidence *= 1 - averageWeight
}
