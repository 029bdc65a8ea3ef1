package limpet

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// waitTick is longer than most waits, so these are never reported.
	waitTick         = 100 * time.Millisecond
	repeatWaitsAfter = time.Second
)

// waitReporter reports which calls the methods of a worker wait for, so that the cluster can find keys that wait for each
// other. Its goroutine runs only while there are waits.
type waitReporter struct {
	mu          sync.Mutex
	waits       map[*limpetv1.CallWait]*waiter
	isReporting bool
}

type waiter struct {
	scope *classScope
	end   context.CancelCauseFunc
}

// watchWait returns the context for a wait for a run. If ctx belongs to a method, and the wait closes a circle, the context
// ends with a *RunError as its cause. The caller must call done.
func watchWait(ctx context.Context, run string) (_ context.Context, done func()) {
	task := parentOf(ctx)
	if task == nil || task.scope == nil {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	r, wait := &task.worker.waits, &limpetv1.CallWait{TaskRunId: task.TaskRunID(), Key: task.scope.class + "/" + task.scope.key, RunId: run}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waits == nil {
		r.waits = map[*limpetv1.CallWait]*waiter{}
	}
	r.waits[wait] = &waiter{task.scope, cancel}
	if !r.isReporting {
		r.isReporting = true
		go r.reportRegularly(task.worker)
	}
	return ctx, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.waits, wait)
		cancel(nil)
	}
}

func (r *waitReporter) reportRegularly(w *Worker) {
	var earlier, reported map[*limpetv1.CallWait]*waiter
	var reportedAt time.Time
	for pause := time.Duration(0); sleep(w.reportContext, pause); {
		pause = waitTick
		r.mu.Lock()
		maps.DeleteFunc(r.waits, func(_ *limpetv1.CallWait, w *waiter) bool { return w.scope.hasEnded.Load() })
		lasting := earlier
		maps.DeleteFunc(lasting, func(wait *limpetv1.CallWait, _ *waiter) bool { return r.waits[wait] == nil })
		earlier, r.isReporting = maps.Clone(r.waits), len(r.waits)+len(reported) > 0
		r.mu.Unlock()
		if len(earlier)+len(reported) == 0 {
			return
		}
		isSame := maps.EqualFunc(lasting, reported, func(_, _ *waiter) bool { return true })
		isRepeatDue := len(lasting) > 0 && time.Since(reportedAt) >= repeatWaitsAfter
		if isSame && !isRepeatDue {
			continue
		}
		reported, reportedAt = lasting, time.Now()
		reportWaits(w, lasting)
	}
}

// reportWaits makes one try to report the waits, and ends those that close a circle.
func reportWaits(w *Worker, waits map[*limpetv1.CallWait]*waiter) {
	conn, err := w.client.nodes.Get()
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(w.withIncarnation(w.reportContext), 2*repeatWaitsAfter)
	defer cancel()
	list := slices.Collect(maps.Keys(waits))
	list = list[:min(len(list), limpetv1.MaxWaitsPerCall)]
	// After an error, the report is repeated while a wait lasts.
	res, _ := limpetv1.NewMemberClient(conn).ReportWaits(ctx, &limpetv1.ReportWaitsRequest{WorkerId: w.ID(), Waits: list})
	for _, circle := range res.GetCircles() {
		for _, wait := range list {
			if wait.GetTaskRunId() == circle.GetWait().GetTaskRunId() && wait.GetRunId() == circle.GetWait().GetRunId() {
				waits[wait].end(&RunError{RunID: wait.GetRunId(), Code: CodeCircle, Message: "these keys wait for each other: " + strings.Join(circle.GetKeys(), " -> ") +
					"; the calls of a key run one at a time, so start one of the calls without waiting for its result"})
			}
		}
	}
}
