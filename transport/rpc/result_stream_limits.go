package rpc

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/internal/fairshare"
	"github.com/limpet-dev/limpet/internal/gcpace"
	"github.com/limpet-dev/limpet/internal/netlimit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

const (
	// awaitedRunSize estimates the memory in bytes that a stream needs for each run that it waits for.
	awaitedRunSize = 512
	// awaitedMemoryDivisor is a divisor: awaited runs can use 1/awaitedMemoryDivisor of the memory.
	awaitedMemoryDivisor = 8
	// defaultMaxAwaitedRuns is the limit on awaited runs if the size of the memory is unknown.
	defaultMaxAwaitedRuns = 1_000_000
	// evictionTimeout limits how long a stream may take to end after the limiter has ended it to make room for others.
	// Then its connection is closed. Otherwise, a stream whose client doesn't read would never end and never release its
	// memory.
	evictionTimeout = time.Second
	// maxStreamRuns limits the runs that one stream waits for.
	maxStreamRuns = 100_000
)

func maxAwaitedRuns(memory uint64) int {
	if memory == 0 {
		return defaultMaxAwaitedRuns
	}
	return int(memory / awaitedMemoryDivisor / awaitedRunSize)
}

// waitLimiter limits how many runs all result streams of a node together wait for. If there are too many, it ends a
// stream of the caller that waits for the most runs: see [fairshare].
type waitLimiter struct {
	limit int
	pool  *fairshare.Pool
}

// waiter is a result stream that waits for runs.
type waiter struct {
	*fairshare.User

	evictErr atomic.Pointer[error] // why the limiter has ended the stream, or nil if it hasn't
}

func newWaitLimiter(limit int) *waitLimiter {
	if limit == 0 {
		limit = maxAwaitedRuns(gcpace.Memory())
	}
	return &waitLimiter{limit: limit, pool: fairshare.New(limit)}
}

// addWaiter registers a stream that waits for runs. If the limiter must end this stream to make room for others, it
// calls end once with the reason. end must not block. The caller must call Leave on the waiter when the stream is over.
func (a *waitLimiter) addWaiter(end func(error), groups ...fairshare.Group) *waiter {
	h := &waiter{}
	h.User = a.pool.Join(func(runs int) {
		err := apierror.Exhausted("workflow_run_id", fmt.Sprintf("%d runs", runs),
			fmt.Sprintf("too many for one stream: all streams of this node together can wait for %d runs, and the stream with the most runs was closed", a.limit),
			"wait for fewer runs at a time, or use another node")
		h.evictErr.Store(&err)
		end(err)
	}, groups...)
	return h
}

// addRun counts one more run for which a stream waits. It returns an error if the node has no room for the run, or if
// the limiter has ended the stream.
func (a *waitLimiter) addRun(h *waiter) error {
	if h.Take(1) {
		return nil
	}
	if err := h.evictErr.Load(); err != nil {
		return *err
	}
	return apierror.Unavailable("this node has too many streams that wait for runs; use another node")
}

// addWaiter registers the result stream of a call. The returned context is cancelled if the limiter ends the stream to
// make room for others. Its cause is then the reason. The caller must call leave when the stream is over.
func (s *Services) addWaiter(ctx context.Context) (within context.Context, h *waiter, leave func()) {
	conn := netlimit.ConnOfCall(ctx)
	within, cancel := context.WithCancelCause(ctx)
	unread := time.AfterFunc(evictionTimeout, func() {
		if conn != nil {
			_ = conn.Close()
		}
	})
	unread.Stop()
	var groups []fairshare.Group
	if c, ok := auth.FromContext(ctx); ok {
		groups = c.Groups(s.cfg.Backend.View())
	}
	h = s.waitLimiter.addWaiter(func(why error) {
		unread.Reset(evictionTimeout)
		cancel(why)
	}, append(groups, fairshare.Group{Key: conn})...)
	return within, h, func() {
		h.Leave()
		unread.Stop()
		cancel(nil)
	}
}
