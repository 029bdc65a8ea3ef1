package limpet

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file finds the attempts and the keys that the cluster has taken from this worker without the worker noticing. It
// cancels these attempts, and closes the instances of these keys.

const (
	// sweepInterval is the time between two searches for instances whose keys have left the worker.
	sweepInterval = time.Minute
	// quickSweepInterval replaces sweepInterval for a class with a folder, a port or a resource. An instance whose key has left still
	// holds the lock for which another worker of the disk may be waiting, its servers still run, and it still uses its amount.
	quickSweepInterval = 3 * time.Second
	// sweepTimeout limits the wait for the cluster in such a search, because a call may be waiting for it.
	sweepTimeout = 5 * time.Second
	// maxKeysPerSweepCall is the number of keys that a node checks in one call.
	maxKeysPerSweepCall = 1000
	// defaultKeyIdle is the cluster's default for [ClassOptions.Idle].
	defaultKeyIdle       = 15 * time.Minute
	attemptCheckInterval = 5 * time.Second
	maxAttemptsPerCheck  = 1000
)

// checkAttemptsRegularly cancels the attempts of classes that the cluster has taken back, until ctx ends. A node doesn't
// repeat a cancellation that was lost with its stream, and such an attempt would block its key.
func (w *Worker) checkAttemptsRegularly(ctx context.Context) {
	repeatUntilDone(ctx, attemptCheckInterval, func() { w.cancelStaleAttempts(ctx) })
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
			s.log.Log(s.worker.reportContext, s.worker.levelOfCancellation(a.task.execution, slog.LevelWarn), "limpet: an attempt is cancelled, because "+reasonHigherFence,
				"key", key, "run", a.task.RunID(), "attempt", a.task.RetryCount())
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

// sweepRegularly closes the instances that should have got a free run by now, if their keys have left. It returns when ctx
// ends.
func (s *instanceSet) sweepRegularly(ctx context.Context) {
	interval, unusedFor := sweepInterval, cmp.Or(s.class.options.Idle, defaultKeyIdle)
	if s.class.needsQuickSweeps() {
		interval, unusedFor = quickSweepInterval, time.Second // the free run of a deleted key gets a head start
	}
	repeatUntilDone(ctx, interval, func() { s.sweep(ctx, unusedFor) })
}

func (c *class) needsQuickSweeps() bool { return c.folder != nil || c.hasPorts() || c.resource != nil }

// sweep asks the cluster about the instances that have had no call for unusedFor, and closes those whose keys have left.
func (s *instanceSet) sweep(ctx context.Context, unusedFor time.Duration) {
	select {
	case s.sweeping <- struct{}{}:
		defer func() { <-s.sweeping }()
	case <-ctx.Done():
		return
	}
	for keys := range slices.Chunk(append(s.unusedKeys(unusedFor), s.renewals.list(s.class.name)...), maxKeysPerSweepCall) {
		stale, err := s.findStaleKeys(ctx, keys)
		if err != nil {
			if ctx.Err() == nil && !s.class.needsQuickSweeps() { // quick sweeps are too frequent for the log
				s.log.Warn("limpet: failed to check which keys have left this worker", "error", err)
			}
			return
		}
		closeEach(s.class, stale, s.closeIfUnused)
	}
}

func (s *instanceSet) unusedKeys(unusedFor time.Duration) (keys []*limpetv1.FencedKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		if e.users == 0 && time.Since(e.lastUse) >= unusedFor {
			keys = append(keys, &limpetv1.FencedKey{Space: s.class.name, Key: e.key, Fence: e.fence})
		}
	}
	return keys
}

func (s *instanceSet) findStaleKeys(ctx context.Context, keys []*limpetv1.FencedKey) (stale []*limpetv1.FencedKey, err error) {
	ctx, cancel := context.WithTimeout(ctx, sweepTimeout)
	defer cancel()
	w := s.worker
	err = w.client.call(ctx, "find stale keys", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		res, err := limpetv1.NewMemberClient(conn).FindStaleKeys(w.withIncarnation(ctx), &limpetv1.FindStaleKeysRequest{WorkerId: w.ID(), Keys: keys})
		stale = res.GetKeys()
		return err
	})
	return stale, err
}

// closeIfUnused closes the instance of a key that has left, unless a task uses it, or it has another fence by now.
func (s *instanceSet) closeIfUnused(key *limpetv1.FencedKey) {
	s.mu.Lock()
	e := s.entries[key.GetKey()]
	if e == nil || e.users == 0 {
		s.renewals.forget(key.GetKey(), key.GetFence())
	}
	if e == nil || e.users > 0 || e.fence != key.GetFence() {
		s.mu.Unlock()
		return
	}
	e.users++
	e.lock <- struct{}{} // doesn't block, because the entry had no users
	s.mu.Unlock()
	s.drop(e, "its key has moved without a free run, or the cluster was restored")
	s.renewals.forget(key.GetKey(), key.GetFence())
	e.unlock()
	s.leave(e)
}

// repeatUntilDone calls do after each interval, until ctx ends.
func repeatUntilDone(ctx context.Context, interval time.Duration, do func()) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			do()
		}
	}
}
