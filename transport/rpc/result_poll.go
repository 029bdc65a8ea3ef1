package rpc

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
)

const (
	// maxPollDelay is the time after a trigger during which the first poll for its run can be delayed.
	maxPollDelay = 500 * time.Millisecond
	// maxStartedRuns limits how many runs a node records in one period of maxPollDelay. Polls for further runs aren't delayed.
	maxStartedRuns = 10_000
	// maxSampledWorkflows limits the number of workflows whose speed a node remembers.
	maxSampledWorkflows = 4096
)

// pollDelays decides which calls of GetRunDetails wait for the end of their run.
//
// Without async, the Python SDKs poll for a result: right after the trigger, and then once a second. So even the shortest
// run would take a second, unless the node delays the first poll until the run has ended. But a caller that only checks
// the status sends the same request. To disturb few of these checks, a poll is delayed only if all of this is true:
//
//   - A Python SDK sends it, and has started the run at this node with the same token. The connection can't identify the
//     caller, because the SDKs use one gRPC channel for triggers and another for polls.
//   - It is the first such poll for the run.
//   - Less than maxPollDelay has passed since the trigger. The delay ends then too, so a caller that starts many runs and
//     then checks each of them loses this time only once.
//   - The workflow isn't known to be slow: see speedSample. For a slow run, a delay would only postpone the next poll.
//   - The workflow has no durable task. Callers often poll until such a run is RUNNING, and then send it an event. A delayed
//     poll would never show this status for a short run.
//
// The zero value is ready to use. mu protects all fields, and no other lock is taken while it is locked.
type pollDelays struct {
	mu sync.Mutex
	// current and previous contain the triggers of the runs of the last two periods. Dropping a whole map
	// removes the runs that nobody has polled, without a timer.
	current, previous map[startedRun]recentTrigger
	periodEnd         time.Time
	recorded          int // number of runs that were added to current
	samples           map[state.WorkflowID]speedSample
}

// startedRun is a run, with the ID of the token that has started it.
type startedRun struct {
	run   state.RunID
	token string
}

// recentTrigger is a call that has started one or more runs.
type recentTrigger struct {
	delayEnd time.Time
	// lastRun serves as the sample, because the first runs of a long batch are quick although its caller waits for all.
	lastRun state.RunID
}

// speedSample predicts whether the runs of a workflow outlast a delay. It follows one trigger at a time, also if its
// polls weren't delayed, so it notices when the workflow is quick again.
type speedSample struct {
	recentTrigger
	isSlow bool // the previous sample has taken longer than maxPollDelay
}

// pythonToken returns the ID of the caller's token, if the caller uses a Python SDK, directly or through an agent. Unlike
// hasUserAgent it doesn't copy all headers, because every trigger calls it.
func pythonToken(ctx context.Context) (token string, isPython bool) {
	agent := request.Header(ctx, limpetv1.HeaderUserAgent)
	if agent == "" {
		agent = request.Header(ctx, "user-agent")
	}
	if !strings.Contains(agent, "grpc-python") {
		return "", false
	}
	claims, ok := auth.FromContext(ctx)
	if !ok {
		return "", false
	}
	return claims.TokenID, true
}

// recordTrigger records the runs that the caller has just started, if it uses a Python SDK.
func (p *pollDelays) recordTrigger(ctx context.Context, runs ...string) {
	token, isPython := pythonToken(ctx)
	if !isPython {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	delayEnd := now.Add(maxPollDelay)
	if !now.Before(p.periodEnd) {
		p.previous, p.current = p.current, map[startedRun]recentTrigger{}
		p.periodEnd, p.recorded = delayEnd, 0
	}
	for _, id := range runs[:min(len(runs), maxStartedRuns-p.recorded)] {
		p.current[startedRun{state.RunID(id), token}] = recentTrigger{delayEnd, state.RunID(runs[len(runs)-1])}
		p.recorded++
	}
}

// recordPoll records a poll for a run, and returns for how long it can be delayed. It returns 0 if the poll must be answered
// at once.
func (p *pollDelays) recordPoll(ctx context.Context, view state.View, run *state.Run) time.Duration {
	token, isPython := pythonToken(ctx)
	if !isPython || hasDurableTask(view, run) {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	key := startedRun{run.ID, token}
	trigger, ok := p.current[key]
	if !ok {
		trigger = p.previous[key]
	}
	delete(p.current, key)
	delete(p.previous, key)
	left := time.Until(trigger.delayEnd)
	if left <= 0 {
		return 0
	}
	if isSlow := p.updateSampleLocked(view, run, trigger); isSlow || run.Status.Final() {
		return 0
	}
	return left
}

func hasDurableTask(view state.View, run *state.Run) bool {
	version, ok := view.Version(run.Version)
	return ok && slices.ContainsFunc(version.Tasks, func(t definition.Task) bool { return t.Durable })
}

// updateSampleLocked reports whether the workflow of a run is slow. Its trigger becomes the workflow's sample, unless the
// present sample can still end in time. A workflow counts as quick if it has no sample, or the sample has left memory.
func (p *pollDelays) updateSampleLocked(view state.View, run *state.Run, trigger recentTrigger) (isSlow bool) {
	sample, hasSample := p.samples[run.Workflow]
	if sampled, ok := view.Run(sample.lastRun); ok {
		switch {
		case sampled.Status.Final():
			isSlow = time.Duration(sampled.FinishedWall-sampled.CreatedWall) > maxPollDelay
		case time.Now().Before(sample.delayEnd):
			return sample.isSlow
		default:
			isSlow = true
		}
	}
	if lacksRoom := !hasSample && len(p.samples) >= maxSampledWorkflows; p.samples == nil || lacksRoom {
		p.samples = map[state.WorkflowID]speedSample{}
	}
	p.samples[run.Workflow] = speedSample{trigger, isSlow}
	return isSlow
}

// delayPoll waits until a run has ended, for at most limit, and has no permit for a processor meanwhile. It returns nil
// earlier if the node stops or has lost the majority, or if half of the time until the caller's deadline has passed.
func (s *Services) delayPoll(ctx context.Context, id state.RunID, limit time.Duration) error {
	nodeEnd, err := s.cfg.Hub.EndSignal()
	if err != nil {
		return nil //nolint:nilerr // a node that accepts no streams still answers polls
	}
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	waiter := class.Waiter{Backend: s.cfg.Backend, Hub: s.cfg.Hub, Limit: max(limit, 0), NodeEnd: nodeEnd.Done()}
	return cpubudget.Wait(ctx, func() error {
		_, err := waiter.Wait(ctx, id)
		return err
	})
}
