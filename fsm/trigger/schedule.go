package trigger

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// ScheduleID is the ID of a schedule.
type ScheduleID string

// Schedule starts runs of a workflow, either once or repeatedly. Its times are wall clock times in Unix nanoseconds.
// The leader decides when a schedule is due and computes the next time.
type Schedule struct {
	ID       ScheduleID
	Tenant   ids.Tenant
	Workflow ids.Workflow
	Seq      clock.Seq // creation order, which is also the order in lists
	Name     string
	// Cron is a cron expression. It is empty for a schedule that fires once.
	Cron string
	// Declared is true if the schedule is part of the workflow's definition. Such schedules are removed together with
	// the definition.
	Declared bool
	Disabled bool
	// Exhausted is true if the schedule was disabled because its cron expression matches no later time, and not because
	// somebody paused it. Clusters below level 6 don't set it.
	Exhausted bool
	// Due is the next time at which the schedule fires, or 0 if it has not been computed yet.
	Due int64
	// First and Last are the first and the last tick (a time at which the schedule was due) of the latest sequence that
	// was processed without a gap. If the leader's clock is set back, these ticks become due again, but start no
	// further runs.
	First, Last int64
	// HasGap is true if a pause or missed ticks have ended this sequence, so that the next tick after Last begins a new one.
	// Below level 7, such a gap changes First instead.
	HasGap bool
	// Missed counts how often the schedule was due but started no run, because the cluster could not process it in
	// time. For a one-time schedule, it counts the tries at which the run could not start.
	Missed int64
	// Input is a JSON object or empty. Declared schedules use the input in the workflow's latest version.
	Input    []byte
	Metadata []byte
	Priority int32
	// ParentRun and ParentTaskRun identify the task run that created the schedule. Both are empty if a client created
	// it.
	ParentRun     ids.Run
	ParentTaskRun ids.TaskRun
	CreatedWall   int64
	// LastResult is the result of the latest time at which the schedule was due. Run is the run that it started, or the
	// run that already had its idempotency key.
	LastResult cause.Start
	Run        ids.Run
	// Fired is 0 until a one-time schedule has fired. Then it is the number of the command that fired it, which orders
	// the fired schedules.
	Fired clock.Seq
}

// Fields implements codec.Object.
func (x *Schedule) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.ID)
	codec.Name(c, 2, &x.Tenant)
	codec.Name(c, 3, &x.Workflow)
	codec.Num(c, 4, &x.Seq)
	codec.Str(c, 5, &x.Name)
	codec.Str(c, 6, &x.Cron)
	codec.Flag(c, 7, &x.Declared)
	codec.Flag(c, 8, &x.Disabled)
	codec.Num(c, 9, &x.Due)
	codec.Num(c, 10, &x.Last)
	codec.Num(c, 11, &x.Missed)
	codec.Raw(c, 12, &x.Input)
	codec.Raw(c, 13, &x.Metadata)
	codec.Num(c, 14, &x.Priority)
	codec.Str(c, 15, &x.ParentRun)
	codec.Str(c, 16, &x.ParentTaskRun)
	codec.Num(c, 17, &x.CreatedWall)
	codec.Num(c, 18, &x.LastResult)
	codec.Str(c, 19, &x.Run)
	codec.Num(c, 20, &x.Fired)
	codec.Num(c, 21, &x.First)
	codec.Flag(c, 22, &x.Exhausted)
	codec.Flag(c, 23, &x.HasGap)
}

// Cost returns the approximate size of the schedule in bytes.
func (x *Schedule) Cost() int {
	const each = 512
	return each + len(x.Name) + len(x.Cron) + len(x.Input) + len(x.Metadata)
}

// Paused reports whether a user has paused the schedule.
func (x *Schedule) Paused() bool { return x.Disabled && !x.Exhausted }

// WillFire reports whether the schedule will fire again.
func (x *Schedule) WillFire() bool { return !x.Disabled && x.Fired == 0 }

// HasFailed reports whether the schedule started no run at its latest time, because of a fault in the schedule, its
// workflow or its worker.
func (x *Schedule) HasFailed() bool {
	return x.LastResult == cause.Unserved || x.LastResult == cause.NoKey || x.LastResult == cause.NoStickyKey || x.LastResult == cause.NoWorker
}

// HasRun reports whether the schedule was already processed for the time tick, because tick is between First and Last.
func (x *Schedule) HasRun(tick int64) bool { return x.Last != 0 && tick >= x.First && tick <= x.Last }

// RunOf returns the ID of the run that the schedule starts for a tick, which is a time at which it is due. The ID
// depends only on the schedule and the tick, so that all nodes compute the same one.
func (x *Schedule) RunOf(tick int64) ids.Run {
	const second = 1_000_000_000
	return ids.Run(ids.ForTask(ids.Run(x.ID), int(tick/second), 2))
}

// DeclaredSchedule returns the ID of the schedule for a cron expression that a workflow declares.
func DeclaredSchedule(w ids.Workflow, cron string) ScheduleID {
	return ScheduleID(ids.ForTask(ids.Run(w), int(ids.Hash(cron)), 2))
}
