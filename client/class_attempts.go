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
		if w.isClassAction(e.action) && e.isActive() {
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
			if e := executions[a.GetTaskRunId()]; e != nil && e.isActive() {
				w.client.cfg.warningLogger().Warn("limpet: cancelling a call, because the cluster has taken this attempt back",
					"worker", w.name, "task", e.action, "run", e.run)
				e.cancel(ErrCancelled)
			}
		}
	}
}

// isActive reports whether the task's function is running, and hasn't been cancelled.
func (e *execution) isActive() bool {
	select {
	case <-e.cancelled:
		return false
	default:
		return !e.isReporting.Load()
	}
}
