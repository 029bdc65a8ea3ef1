package limits

import (
	"strconv"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
)

// WaitReason returns the reason why a task run waits for a limit or for its batch. It returns false if the task run
// waits for something else, such as a worker, or doesn't wait.
func WaitReason(v state.View, t *state.TaskRun) (cause.Reason, bool) {
	switch {
	case t.Status == state.Blocked && t.Waiting == 0:
		if c := v.BlockingClaim(t); c != nil && c.Stage == limitstate.NeedsKeys {
			return cause.Because(cause.KeyPending), true
		}
	case t.Status != state.Queued || t.Paused:
	case t.WaitsForLimit:
		return limitReason(v, v.BlockingClaim(t)), true
	case t.Batch != nil && !t.Batch.Leads:
		return batchReason(v, t)
	}
	return cause.Reason{}, false
}

// limitReason returns the reason why a claim waits. For a concurrency limit, this includes its name, and the oldest run
// that holds a place there.
func limitReason(v state.View, c *limitstate.Claim) cause.Reason {
	if c == nil || c.Stage == limitstate.NeedsKeys {
		return cause.Because(cause.KeyPending)
	}
	full := v.FullKeyOf(c)
	if full.Units > 0 {
		return rateLimitReason(v, full)
	}
	key, holder := full.Key, ""
	if oldest := v.OldestHolder(key, c.ID()); oldest != nil {
		holder = string(oldest.Run)
	}
	return cause.Because(cause.LimitFull, v.LimitText(key), itoa(v.DeclaredMax(key)), clip(limitstate.KeyValue(key)), itoa(v.CountsAt(key).Holding), holder)
}

// rateLimitReason returns the reason why a task run waits for units of a rate limit. If possible, the reason contains
// the remaining time.
func rateLimitReason(v state.View, k limitstate.Key) cause.Reason {
	name := clip(limitstate.KeyValue(k.Key))
	rate, ok := storedRateLimit(v, k)
	switch {
	case !ok && k.Limit == 0:
		return cause.Because(cause.RateUnknown, name)
	case !ok:
		rate = &state.RateLimit{Limit: k.Limit, Left: k.Limit, Window: k.Window}
	case k.Units > rate.Limit:
		return cause.Because(cause.RateTooLow, name, itoa(k.Units), itoa(rate.Limit), rate.Window.String())
	case rate.PausedUntil != 0:
		return cause.Because(cause.RatePaused, name, timeUntil(v, rate.PausedUntil))
	}
	return cause.Because(cause.RateLimited, name, itoa(rate.Limit), rate.Window.String(), itoa(rate.Left), itoa(k.Units), timeUntil(v, rate.WindowEnd()))
}

// batchReason returns why a task run in a batch queue isn't assigned to a worker. It returns false if the queue has a
// leader, because then the batch waits for a worker.
func batchReason(v state.View, t *state.TaskRun) (cause.Reason, bool) {
	queue, def := v.BatchQueueOf(t), v.Task(t).Batch
	if _, hasLeader := v.BatchLeader(queue, ""); hasLeader {
		return cause.Reason{}, false
	}
	if running := v.RunningBatches(queue.Group); running >= int(def.MaxRuns) {
		return cause.Because(cause.BatchGroupFull, itoa(running), clip(t.Batch.Group)), true
	}
	return cause.Because(cause.BatchPending, itoa(v.BatchCounts(queue).Waiters), itoa(def.MaxSize), timeUntil(v, t.Batch.WaitsUntil)), true
}

// timeUntil formats the remaining time with a precision of 100 ms. It returns "0s" for a time in the past.
func timeUntil(v state.View, at state.Instant) string {
	return max(0, at.Sub(v.Now())).Round(100 * time.Millisecond).String()
}

// clip shortens a value from a user to the length that reasons quote.
func clip(value string) string { return refusal.Clip(value, refusal.MaxGot) }

func itoa[T ~int | ~int32 | ~int64](v T) string { return strconv.FormatInt(int64(v), 10) }
