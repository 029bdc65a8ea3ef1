package sim

import (
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// rateLimitKey is the key of the rate limit that tasks use. Tasks can use rateUnits units of it per second.
	rateLimitKey = "api"
	rateUnits    = 3
)

func putRateLimit(key string) *limpetv1.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutRateLimit{PutRateLimit: &limpetv1.PutRateLimit{
		TenantId: tenant, Key: key, Limit: rateUnits, Window: int64(time.Second), Actor: "sim",
	}}}
}

// useRateLimits sets the rate limit, as workers do when they start. Then it triggers runs that use rate limits, batches
// or a shared concurrency limit. It also creates, pauses, resumes and deletes another rate limit.
func (w *world) useRateLimits(host string) {
	call := func(op string, cmd *limpetv1.Command) { w.proposeForOperator(host, op, cmd) }
	call(history.OpPutRateLimit, putRateLimit(rateLimitKey))
	for range 4 {
		for _, workflow := range []string{"rated", batchedFlow, hardSharedLimitFlow, plainSharedLimitFlow} {
			w.clients.trigger(w.ctx, host, &limpetv1.RunSpec{Workflow: workflow})
		}
	}
	other := w.uuid()
	call(history.OpPutRateLimit, putRateLimit(other))
	call(history.OpPauseRateLimit, &limpetv1.Command{Kind: &limpetv1.Command_PauseRateLimit{PauseRateLimit: &limpetv1.PauseRateLimit{
		TenantId: tenant, Key: other, Until: time.Now().Add(24 * time.Hour).UnixNano(), Actor: "sim",
	}}})
	call(history.OpResumeRateLimit, &limpetv1.Command{Kind: &limpetv1.Command_ResumeRateLimit{ResumeRateLimit: &limpetv1.ResumeRateLimit{TenantId: tenant, Key: other, Actor: "sim"}}})
	call(history.OpDeleteRateLimit, &limpetv1.Command{Kind: &limpetv1.Command_DeleteRateLimit{DeleteRateLimit: &limpetv1.DeleteRateLimit{TenantId: tenant, Key: other, Actor: "sim"}}})
}

// recordRateUnits records how many units of rate limits a task run has used or returned. It reads these numbers from
// the definition of the task, so that the checkers can find errors in the counters of the state.
func (d *entryDiff) recordRateUnits(old, t *state.TaskRun) {
	now, was := state.Instant(0), d.previous.rateUnitsAt[t.ID]
	if c, ok := d.view.Claim(limitstate.TaskRunClaim(t.ID)); ok {
		now = c.UnitsTakenAt
	}
	if now == was {
		return
	}
	d.previous.rateUnitsAt[t.ID] = now
	e := history.Event{Run: string(t.Run), TaskRun: string(t.ID), Attempt: t.Attempt, Units: map[string]int{}, Limits: map[string]int{}}
	for _, l := range d.view.Task(t).Limits {
		if l.Rate == nil {
			continue
		}
		key := strings.Trim(l.Rate.Name, "'")
		x, ok := d.view.RateLimit(t.Tenant, key)
		if now != 0 && (!ok || x.WindowStart > now) {
			continue // the node restored a snapshot, and the window of these units has ended
		}
		if e.Units[key] = int(l.Rate.Units); ok {
			e.Limits[key], e.Since, e.Limit = rateUnits, time.Duration(x.WindowStart), time.Second
		}
	}
	if was != 0 && old != nil && old.StartedWall == 0 && t.StartedWall == 0 && t.Failures <= old.Failures { // a replay resets Failures
		back := e
		back.Kind = history.RateUnitsReturned
		d.ends = append(d.ends, back)
	}
	if now != 0 {
		e.Kind = history.RateUnitsSpent
		d.assigns = append(d.assigns, e)
	}
}
