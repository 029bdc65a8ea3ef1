package limpet

import (
	"context"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	attemptCheckInterval = 5 * time.Second
	maxAttemptsPerCheck  = 1000
)

// checkAttemptsRegularly cancels the attempts of classes that the cluster has taken back, until ctx ends. A node doesn't
// repeat a cancellation that was lost with its stream, and such an attempt would block its key.
func (w *Worker) checkAttemptsRegularly(ctx context.Context) {
	tick := time.NewTicker(attemptCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			w.cancelStaleAttempts(ctx)
		}
	}
}

// cancelStaleAttempts asks one node once. After an error, the next check asks again.
func (w *Worker) cancelStaleAttempts(ctx context.Context) {
	var attempts []*limpetv1.RunningAttempt
	executions := map[string]*execution{}
	w.mu.Lock()
	for id, e := range w.running {
		if w.isClassAction(e.action) && !e.isOver.Load() {
			attempts, executions[id] = append(attempts, &limpetv1.RunningAttempt{TaskRunId: id, Attempt: e.attempt}), e
		}
	}
	w.mu.Unlock()
	ctx, cancel := context.WithTimeout(w.withIncarnation(ctx), attemptCheckInterval)
	defer cancel()
	for some := range slices.Chunk(attempts, maxAttemptsPerCheck) {
		conn, err := w.client.nodes.Get()
		if err != nil {
			return
		}
		request := &limpetv1.FindStaleAttemptsRequest{WorkerId: w.ID(), Attempts: some}
		stale, err := limpetv1.NewMemberClient(conn.ClientConn).FindStaleAttempts(ctx, request)
		if err != nil {
			return
		}
		for _, a := range stale.GetAttempts() {
			if e := executions[a.GetTaskRunId()]; e != nil {
				w.takeBack(e, ErrCancelled)
			}
		}
	}
}

// keyAttempt is an attempt that may hold the lock of a key or wait for it, with the fence of its assignment.
type keyAttempt struct {
	task  *taskContext
	fence int64
}

// cancelOutdatedAttempts cancels the attempts from before a key has left this worker and returned with this fence. The cluster
// has taken them back, but a frozen or disconnected worker can miss the cancellations. Shared methods end with the old instance.
func (s *instanceSet) cancelOutdatedAttempts(key string, fence int64) {
	s.mu.Lock()
	attempts := slices.Clone(s.attempts[key])
	s.mu.Unlock()
	for _, a := range attempts {
		if a.task.Err() == nil && s.renewals.hasMoved(key, a.fence, fence) {
			s.log.Warn("limpet: an attempt is cancelled, because "+reasonHigherFence, "key", key, "run", a.task.RunID(), "attempt", a.task.RetryCount())
			a.task.cancel(ErrSuperseded)
		}
	}
}

// beginAttempt cancels the key's outdated attempts, and records this attempt until the caller calls end.
func (s *instanceSet) beginAttempt(task *taskContext, key string, fence int64) (end func()) {
	s.cancelOutdatedAttempts(key, fence)
	attempt := &keyAttempt{task, fence}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts[key] = append(s.attempts[key], attempt)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.attempts[key] = slices.DeleteFunc(s.attempts[key], func(other *keyAttempt) bool { return other == attempt })
		if len(s.attempts[key]) == 0 {
			delete(s.attempts, key)
		}
	}
}
