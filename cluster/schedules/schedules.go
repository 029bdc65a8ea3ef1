// Package schedules starts the runs of schedules. Each time at which a schedule is due is called a tick. On the leader,
// Run compares due schedules with the clock, evaluates their cron expressions, and proposes a command for each tick.
// The state machine accepts each tick only once, so it starts only one run, even if the leader changes.
package schedules

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
)

const (
	// pollInterval is how often Run checks the state for due schedules.
	pollInterval = 250 * time.Millisecond
	// maxPerRound limits how many schedules fire in one round. Thousands can be due at a full hour.
	maxPerRound = 256
	// retryDelay is the pause after a failed proposal. A proposal can fail because the node's queue is full, for
	// example. retryDelay is also how long a tenant that has reached a limit is skipped.
	retryDelay = time.Second
	// missedAfter is how late the run of a schedule may start without counting as missed. An election takes less time.
	missedAfter = 30 * time.Second
	// maxMissedCount limits how many missed runs of a schedule are counted after an outage.
	maxMissedCount = 1000
	// warningInterval is the period in which the schedules of one workflow cause at most one warning.
	warningInterval = 10 * time.Minute
)

// Node is the node on which Run works.
type Node interface {
	// View returns the state that the node has applied.
	View() state.View
	// Leading reports whether the node is the leader.
	Leading() bool
	// Propose adds a command to the log and returns its result.
	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// Run fires due schedules while the node is the leader, until ctx ends. wall returns the wall-clock time of the node.
// log receives warnings about schedules whose runs can't start.
func Run(ctx context.Context, n Node, wall func() time.Time, log hclog.Logger) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	t := scheduleRunner{node: n, wall: wall, log: log, skippedUntil: map[state.TenantID]time.Time{}}
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if !n.Leading() {
			t.nextTicksChecked = false
			continue
		}
		t.correctNextTicks(ctx)
		more := true
		for more && ctx.Err() == nil && n.Leading() {
			more = t.fireDueSchedules(ctx)
		}
		if t.proposalFailed {
			sleep(ctx, retryDelay)
		}
	}
}

type scheduleRunner struct {
	node Node
	wall func() time.Time
	log  hclog.Logger
	// warnedAbout contains the workflows that had a warning since warningsBegan, which is at most warningInterval ago.
	warnedAbout   map[state.WorkflowID]bool
	warningsBegan time.Time
	// nextTicksChecked reports whether this leader has checked with its own clock when all schedules are due next.
	// checkedAt and checkedWallTime are the time of the latest check, on the monotonic clock and on the wall clock. If
	// the wall clock has advanced less than the monotonic clock since then, somebody has set it back.
	nextTicksChecked bool
	checkedAt        time.Time
	checkedWallTime  time.Time
	proposalFailed   bool // a proposal in the latest round failed
	// lastTenant is the tenant of the schedule that was fired last. The next batch of schedules starts with the tenant
	// after it.
	lastTenant state.TenantID

	mu sync.Mutex
	// skippedUntil contains the tenants that have reached a limit. Their schedules are skipped until the given time, so
	// that they don't delay other tenants.
	skippedUntil map[state.TenantID]time.Time
}

// correctNextTicks recomputes when crons are due next, if this leader's clock is behind the clock with which these
// times were computed. That was the clock of the previous leader, or this leader's clock before somebody set it back.
// If a cron has already started a run for a time, it doesn't start another one.
func (t *scheduleRunner) correctNextTicks(ctx context.Context) {
	const step = 2 * time.Second
	now, wall := time.Now(), t.wall()
	back := t.checkedWallTime.Add(now.Sub(t.checkedAt)).Sub(wall) > step
	t.checkedAt, t.checkedWallTime = now, wall
	if t.nextTicksChecked && !back {
		return
	}
	var corrections []fsm.Command
	for _, x := range t.node.View().Schedules("") {
		if x.Due <= wall.UnixNano() { // the schedule is due now, or has no next time
			continue
		}
		if e, err := cronexpr.Parse(x.Cron); err == nil { // schedules without a cron expression fire only once
			if next := e.Next(wall).UnixNano(); next < x.Due {
				corrections = append(corrections, newTickCommand(x, 0, next, 0))
			}
		}
	}
	succeeded := true
	for len(corrections) > 0 && ctx.Err() == nil {
		n := min(maxPerRound, len(corrections))
		succeeded = t.propose(ctx, corrections[:n]) && succeeded
		corrections = corrections[n:]
	}
	t.nextTicksChecked = succeeded // if a proposal failed, the next poll checks the ticks again
}

// fireDueSchedules starts the runs of some due schedules, and reports whether more schedules may be due.
func (t *scheduleRunner) fireDueSchedules(ctx context.Context) bool {
	now := t.wall()
	due := t.node.View().DueSchedules(now.UnixNano(), maxPerRound, t.lastTenant, func(of state.TenantID) bool { return time.Now().Before(t.skippedUntil[of]) })
	cmds := make([]fsm.Command, len(due))
	for i, x := range due {
		cmds[i], t.lastTenant = dueScheduleCommand(x, now), x.Tenant
	}
	t.proposalFailed = !t.propose(ctx, cmds)
	t.warnAboutFailures(cmds)
	return len(due) == maxPerRound && !t.proposalFailed
}

// warnAboutFailures logs the schedules that have started no run for the proposed commands, because of a fault.
func (t *scheduleRunner) warnAboutFailures(cmds []fsm.Command) {
	if time.Since(t.warningsBegan) >= warningInterval {
		t.warnedAbout, t.warningsBegan = map[state.WorkflowID]bool{}, time.Now()
	}
	view := t.node.View()
	for _, cmd := range cmds {
		c := cmd.GetFireSchedule()
		x, ok := view.Schedule(state.ScheduleID(c.GetScheduleId()))
		if !ok || !x.HasFailed() || x.Cron != "" && !x.HasRun(c.GetTick()) || t.warnedAbout[x.Workflow] {
			continue
		}
		w, hasWorkflow := view.WorkflowByID(x.Workflow)
		tenant, hasTenant := view.Tenant(x.Tenant)
		if !hasWorkflow || !hasTenant {
			continue
		}
		t.warnedAbout[x.Workflow] = true
		fields := []any{"tenant", tenant.Name, "workflow", w.Name, "schedule", x.ID, "result", x.LastResult}
		if _, no := fsm.CheckScheduledRun(view, w, c); no != nil { // the node has added the verdict to the command
			fields = append(fields, "reason", no.Reason(), no.Field, no.Got) // the full text can quote the input
		}
		t.log.Warn("a schedule was due, but its run could not start; see `limpet schedule list`", fields...)
	}
}

// dueScheduleCommand returns the command for a schedule that is due. The command starts or skips the run, and sets when
// the schedule is due next.
func dueScheduleCommand(x *state.Schedule, now time.Time) fsm.Command {
	if x.Cron == "" {
		return newTickCommand(x, x.Due, 0, 0)
	}
	e, err := cronexpr.Parse(x.Cron)
	if err != nil { // impossible, because invalid expressions are refused; the schedule doesn't fire again
		return newTickCommand(x, 0, 0, 0)
	}
	tick := time.Unix(0, x.Due)
	if x.Due == 0 {
		return newTickCommand(x, 0, tickNanos(e.Next(now)), 0)
	}
	policy, _ := cronexpr.MissedPolicy(x.Metadata)
	if policy == cronexpr.MissedAll || now.Sub(tick) <= missedAfter {
		return newTickCommand(x, x.Due, tickNanos(e.Next(tick)), 0)
	}
	missed := int64(0)
	for at := tick; missed < maxMissedCount && !at.IsZero() && !at.After(now); at = e.Next(at) {
		missed++
	}
	if policy == cronexpr.MissedSkip {
		return newTickCommand(x, 0, tickNanos(e.Next(now)), missed)
	}
	return newTickCommand(x, tickNanos(e.Latest(now)), tickNanos(e.Next(now)), missed-1)
}

// tickNanos returns a time in nanoseconds since 1970, or 0 for the zero time.
func tickNanos(tick time.Time) int64 {
	if tick.IsZero() {
		return 0
	}
	return tick.UnixNano()
}

// newTickCommand creates the command for a schedule that is due. It starts the run for the time tick, unless tick is 0.
// next is when the schedule is due again, or 0 if it doesn't fire again. missed is added to the schedule's number of
// missed runs. All times are in Unix nanoseconds.
func newTickCommand(x *state.Schedule, tick, next, missed int64) fsm.Command {
	c := &limpetv1.FireSchedule{ScheduleId: string(x.ID), Due: x.Due, Tick: tick, Next: next, Missed: missed, OnLost: onLostOf(x.Metadata)}
	switch {
	case tick == 0:
	case x.Cron == "":
		c.Metadata = x.Metadata
	default:
		c.Metadata = cronexpr.Metadata(x.Metadata, x.Cron, x.Name, time.Unix(0, tick))
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: c}}
}

// onLostOf returns the policy for lost workers in the metadata of a schedule. The policy was checked when the schedule
// was created.
func onLostOf(metadata []byte) limpetv1.OnLost {
	var members map[string]json.RawMessage
	var word string
	if json.Unmarshal(metadata, &members) != nil || json.Unmarshal(members[limpetv1.MetadataOnLost], &word) != nil {
		return limpetv1.OnLost_ON_LOST_UNSET
	}
	policy, _ := definition.ParseOnLost(word)
	return limpetv1.OnLost(policy)
}

// propose proposes the commands together, and waits until this node has applied them. It returns false if a proposal
// failed. If a tenant has reached a limit, its schedules stay due, and the tenant is skipped for retryDelay.
func (t *scheduleRunner) propose(ctx context.Context, cmds []fsm.Command) bool {
	var all sync.WaitGroup
	var failed atomic.Bool
	view := t.node.View()
	for _, cmd := range cmds {
		all.Go(func() {
			res, err := t.node.Propose(ctx, cmd)
			if err != nil {
				failed.Store(true)
			}
			x, ok := view.Schedule(state.ScheduleID(cmd.GetFireSchedule().GetScheduleId()))
			if ok && res.Refusal != nil && res.Refusal.Code == fsm.CodeExhausted {
				t.mu.Lock()
				defer t.mu.Unlock()
				t.skippedUntil[x.Tenant] = time.Now().Add(retryDelay)
			}
		})
	}
	all.Wait()
	return !failed.Load()
}

func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
