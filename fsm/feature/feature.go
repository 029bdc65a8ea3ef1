// Package feature lists everything that differs between the levels of the cluster's rules.
//
// A level is a version of the state machine's rules. The state contains the level of the cluster, so all nodes apply
// the same rules, even if their builds differ. The leader raises the level when all nodes know the next one. Code asks
// for a feature and never for a number:
//
//	if s.Has(feature.Cleanup) { ... }
//
// Clusters are at level 2, 5, 6, 7, 8, 9, 10 or 11. No release knew level 3 or 4.
package feature

import (
	"math"
	"strconv"
)

// Feature is a rule, command or field that exists from a certain level on. Every level has the zero Feature.
type Feature struct {
	level int
	name  string
}

// Level returns the first level that has the feature.
func (f Feature) Level() int { return f.level }

// String returns the name of the feature for users. The state never stores this name, so it can be reworded.
func (f Feature) String() string { return f.name }

// BackupOf returns the feature that a cluster needs to read a backup of the given level.
func BackupOf(level int) Feature { return Feature{level, "a backup of level " + strconv.Itoa(level)} }

// OfLevel returns the feature that stands for all rules of a level.
func OfLevel(level int) Feature { return Feature{level, "the rules of level " + strconv.Itoa(level)} }

// This table is the history of the rules. Add new rows to the newest level. If a release has this level, raise
// state.NewestLevel first. Never change the level of a released row: old logs would lead to other states.
//
//nolint:gochecknoglobals // a table that is never changed; Go has no constants of a struct type
var (
	// Level 2 is the level of every cluster whose level was never raised, so its rules need no rows. A HARD run is
	// pinned only to a worker that can run all of it, names that differ only in case are refused, and a workflow that
	// returns to an earlier definition gets the version of this definition again. Release 0.0.1 supports no later
	// level.

	// Level 5. Release 0.0.2 supports no later level.

	// Levels is the command that raises the level.
	Levels = Feature{5, "levels of the rules"}
	// ReasonCodes makes the state store reasons as codes with arguments, and no sentences.
	ReasonCodes = Feature{5, "reasons as codes"}
	// FullWaitReasons explains better why a task waits: a SOFT run that can use any worker also gets the reasons of the
	// other workers, free slots are told from full ones, and a schedule timeout names several reasons.
	FullWaitReasons = Feature{5, "full reasons for waiting tasks"}
	// WorkerHistory makes a worker keep a record of its latest changes.
	WorkerHistory = Feature{5, "the history of workers"}
	// Tenants allows several tenants, with limits. Commands for an unknown tenant are refused, and reasons count only
	// the tenant's own workers.
	Tenants = Feature{5, "tenants"}
	// TenantShares divides the room for stored audit records and events among the tenants.
	TenantShares = Feature{5, "shares of tenants"}
	// TokenRecords makes the state keep a record of each new token, so that tokens can be listed.
	TokenRecords = Feature{5, "the list of tokens"}
	// TokenRevocation lets operators revoke tokens.
	TokenRevocation = Feature{5, "revoking tokens"}
	// TokenRoles allows tokens with other roles than sdk and admin.
	TokenRoles = Feature{5, "token roles other than sdk and admin"}
	// KeyRetirement lets operators retire signing keys.
	KeyRetirement = Feature{5, "retiring signing keys"}
	// Schedules start runs at given times. The crons that a workflow declares become schedules.
	Schedules = Feature{5, "schedules"}
	// EventFilters decide which events start a workflow.
	EventFilters = Feature{5, "event filters"}
	// Webhooks turn HTTP requests into events.
	Webhooks = Feature{5, "webhooks"}
	// AwaitedEventsWhenFull accepts an event that tasks wait for, even if there is no room for the runs that it starts.
	AwaitedEventsWhenFull = Feature{5, "awaited events in a full cluster"}
	// IdempotencyKeys prevent a second run with the same key.
	IdempotencyKeys = Feature{5, "idempotency keys"}
	// ConcurrencyLimits limit how many runs or tasks with the same key are active.
	ConcurrencyLimits = Feature{5, "concurrency limits"}
	// SharedConcurrencyLimits are concurrency limits that several workflows of a tenant share.
	SharedConcurrencyLimits = Feature{5, "tenant-wide concurrency limits"}
	// RateLimits limit how many tasks start in a window of time.
	RateLimits = Feature{5, "rate limits"}
	// BatchTasks handle the inputs of several runs in one call.
	BatchTasks = Feature{5, "batch tasks"}
	// Restore replaces the state of a running cluster with a backup. The cluster then begins a new era.
	Restore = Feature{5, "restoring a backup"}

	// Level 6. Release 0.0.3 supports no later level. The leader raises the level only when all nodes have the same
	// state, so differences that release 0.0.2 left between the nodes of an upgraded cluster end here.

	// SnapshotFormat2 makes nodes write snapshots in format 2, which older releases can't read.
	SnapshotFormat2 = Feature{6, "snapshots of format 2"}
	// DurableTasks store their steps, so that they can wait without a worker, and continue after a failure.
	DurableTasks = Feature{6, "durable tasks"}
	// Cleanup lets a workflow name a cleanup workflow, whose runs free the state that ended runs leave on workers.
	Cleanup = Feature{6, "cleanup workflows"}
	// RestartOnLost is the on_lost policy "restart": a run starts again if its worker is lost.
	RestartOnLost = Feature{6, `the on_lost policy "restart"`}
	// WorkflowPause lets operators pause workflows.
	WorkflowPause = Feature{6, "pausing workflows"}
	// DeleteWithRuns allows the deletion of a workflow that has runs.
	DeleteWithRuns = Feature{6, "deleting a workflow that has runs"}
	// CaseSensitiveNames allows workflows whose names differ only in case.
	CaseSensitiveNames = Feature{6, "workflow names that differ only in case"}
	// RetryAfter lets the report of a failure choose the delay before the retry.
	RetryAfter = Feature{6, "retry delays that workers choose"}
	// DeliveryRecords makes the state remember the deliveries to webhooks for days, and ignore their repetitions.
	DeliveryRecords = Feature{6, "records of deliveries to webhooks"}
	// WokenRuns makes an event list the runs that were waiting for it.
	WokenRuns = Feature{6, "lists of the runs that events wake"}
	// SteadySleepTimers makes a sleep condition keep its timer while other conditions are checked.
	SteadySleepTimers = Feature{6, "steady timers of sleep conditions"}
	// ShortTimeoutReasons shortens the reason for the schedule timeout of a pinned SOFT run if there are many workers.
	ShortTimeoutReasons = Feature{6, "short reasons for schedule timeouts"}
	// ExpressionFaults stores more about a broken expression: the part of a limit that has failed, and the error that
	// left an event without an idempotency key.
	ExpressionFaults = Feature{6, "details of broken expressions"}
	// ExactNumbers writes large whole numbers in keys without an exponent, such as 1000000 instead of 1e+06.
	ExactNumbers = Feature{6, "exact numbers in keys"}
	// KeyRelease lets operators release an idempotency key before it expires.
	KeyRelease = Feature{6, "releasing idempotency keys"}
	// KeyTakeover lets a run that repeats a run from the history take over the idempotency key of that run.
	KeyTakeover = Feature{6, "repeating runs that hold an idempotency key"}
	// RateLimitResume lets operators end the pause of a rate limit.
	RateLimitResume = Feature{6, "resuming rate limits"}
	// RateQueueSkipping skips the other queues of a stored rate limit if it has no room for a single unit.
	RateQueueSkipping = Feature{6, "skipping the queues of a used rate limit"}
	// ExhaustedSchedules marks a schedule whose cron expression matches no later time.
	ExhaustedSchedules = Feature{6, "exhausted schedules"}
	// LastingCronPause keeps a declared schedule paused when a new version of the workflow changes its cron expression.
	LastingCronPause = Feature{6, "pauses that outlast a change of the cron expression"}

	// Level 7. Release 0.1.0 supports no later level.

	// ChildKeyCollisions refuses the child run of a durable task if another run holds its idempotency key.
	ChildKeyCollisions = Feature{7, "collisions of idempotency keys in steps"}
	// ContinuedStreams makes later attempts of a durable task continue its streamed output, instead of repeating it.
	ContinuedStreams = Feature{7, "streamed output that continues in later attempts"}
	// ScheduleOnLost makes the runs of a schedule get the policy for lost workers from its metadata.
	ScheduleOnLost = Feature{7, "on_lost policies of schedules"}
	// EventPriority makes events store their priority, so that a replay keeps it.
	EventPriority = Feature{7, "stored priorities of events"}
	// AppliedTimeouts makes the reason for a timeout name the time that really applied, with all extensions.
	AppliedTimeouts = Feature{7, "exact times in reasons for timeouts"}
	// StoppedWorkerReasons makes stored reasons distinguish workers that have stopped or drained from lost ones.
	StoppedWorkerReasons = Feature{7, "reasons that name stopped workers"}
	// ParallelSteps lets the parallel branches of a durable task take their steps in another order in each attempt. Steps
	// record which results came before them, and the scope of a wait is part of its identity.
	ParallelSteps = Feature{7, "parallel steps in any order"}
	// StoredRefusals stores a step that was refused, so that later attempts get the same error.
	StoredRefusals = Feature{7, "stored refusals of steps"}
	// RetakenSteps makes a replay take the failed steps again that have ended a durable task.
	RetakenSteps = Feature{7, "replays of failed steps"}
	// RoomForChildren starts as many child runs of a step as have room, and has no separate limit for open steps.
	RoomForChildren = Feature{7, "child runs that wait for room"}
	// DurableHolds gives an evicted task another attempt after a pause if the end of a step may never wake it.
	DurableHolds = Feature{7, "holds of durable tasks"}
	// EvictedParents applies the on_lost policy of an evicted task when its child run has lost their common worker.
	EvictedParents = Feature{7, "on_lost policies of evicted parents"}
	// LossesSinceProgress counts the lost workers of a durable task only since its latest progress.
	LossesSinceProgress = Feature{7, "lost workers since the latest step"}
	// StepStreams makes the state record whether a worker's stream for the steps of durable tasks is open.
	StepStreams = Feature{7, "records of the streams of steps"}
	// PauseUnlessDraining lets a request for a pause leave a drain as it is.
	PauseUnlessDraining = Feature{7, "pauses that keep a drain"}
	// Mailboxes makes waits with a lookback window receive each event once per task, the oldest first.
	Mailboxes = Feature{7, "each event once for waits that look back"}
	// ScopedEventRoom gives events with a scope their own limit in bytes, and records which of them were dropped.
	ScopedEventRoom = Feature{7, "separate room for events with a scope"}
	// StickyKeys send all runs with the same key to the worker that has its state.
	StickyKeys = Feature{7, "sticky keys"}
	// WorkerVersions gives a run for a chosen worker the newest version of its workflow that this worker can run.
	WorkerVersions = Feature{7, "earlier versions for chosen workers"}
	// NamedWorkers pins a run to the worker that its metadata names.
	NamedWorkers = Feature{7, "the metadata limpet.worker"}
	// ReassignmentLimits lets a task limit how often it runs again because it has lost its worker.
	ReassignmentLimits = Feature{7, "max_reassignments_allowed"}
	// LoanChains returns a lent slot to its task run even if the child has lent it on, and ends before its own child.
	LoanChains = Feature{7, "slots that return through several loans"}
	// Topics store messages that belong to no run, for readers with cursors.
	Topics = Feature{7, "topics"}
	// CallerKeys lets the caller of a run choose an idempotency key.
	CallerKeys = Feature{7, "the header Idempotency-Key"}
	// RunRetries continues runs at their failed tasks, and lets runs return from the history for a replay or retry.
	RunRetries = Feature{7, "retries of runs, and replays of runs in the history"}
	// FewerQueueChecks checks all queues of a rate limit or a batch group only after a change that can affect them. This
	// can change the order in which one command admits task runs.
	FewerQueueChecks = Feature{7, "fewer checks of the queues of rate limits and batches"}
	// TickGaps keeps the ticks that have started runs when a cron is paused or misses ticks. Otherwise, a cron whose clock
	// was ahead before starts no runs until the real time has caught up.
	TickGaps = Feature{7, "ticks of a cron after a pause and a clock that was set back"}

	// Level 8. Release 0.2.0 supports no later level.

	// ReturningAncestors lets a new child use the extra place at a limit of an ancestor that is between two attempts.
	ReturningAncestors = Feature{8, "extra places below ancestors that wait for another attempt"}
	// ValueHints lets the output of a method describe its values, because all nodes hide that member from HTTP callers.
	ValueHints = Feature{8, "hints in the results of methods"}
	// QuotedCallerKeys stores the header Idempotency-Key without its quotes, because all nodes look for that form.
	QuotedCallerKeys = Feature{8, "quoted values of the header Idempotency-Key"}
	// CompactCallerKeys stores only a hash of the idempotency keys that callers choose, with a higher limit of their own.
	CompactCallerKeys = Feature{8, "compact idempotency keys of callers"}
	// FenceRenewal lets a worker ask for a higher fence for a key that it keeps.
	FenceRenewal = Feature{8, "new fences after a failed save"}
	// GuardedFreeRuns keeps cancellations, pauses and deletions of workflows from reaching free runs by accident, and refuses
	// other runs of free workflows.
	GuardedFreeRuns = Feature{8, "guarded free runs"}
	// OwnCallsInOrder puts a call at the end of its key's line if a method of the same key has started it.
	OwnCallsInOrder = Feature{8, "the order of calls that a key starts for itself"}
	// ChildrenInDrain lets a draining worker accept the children of its own tasks, if no other worker can run them.
	ChildrenInDrain = Feature{8, "child runs on draining workers"}
	// StoredClasses commit the state and the timers of a key together with the result of each call.
	StoredClasses = Feature{8, "stored classes"}
	// UnrecordedRuns leave only their status and a hash of their input in the history.
	UnrecordedRuns = Feature{8, "classes whose calls are not recorded"}
	// SharedMethods run beside the other calls of their key, and don't keep the key from leaving its worker.
	SharedMethods = Feature{8, "shared methods"}
	// WorkerClasses lets a worker declare the version of a class, and that its keys aren't evicted or stay in a drain.
	WorkerClasses = Feature{8, "the class options version, evict and on_stop"}
	// NewInstances records whether a call is the first on its instance, and gives a renewed fence to all calls at the worker.
	NewInstances = Feature{8, "calls that meet a new instance"}
	// CallsAtMostOnce keeps the next attempt of a parent from starting a call again that must not run twice.
	CallsAtMostOnce = Feature{8, "child calls that run at most once"}
	// RemovedMethods fails a call soon if no worker of its class has the method.
	RemovedMethods = Feature{8, "early failures of removed methods"}
	// StreamedValues marks the chunks that are JSON values.
	StreamedValues = Feature{8, "streamed JSON values"}
	// KeyEvents stores the events of a commit in a topic of its key, for watchers.
	KeyEvents = Feature{8, "watching a key"}
	// Tickets records the user of a call that comes from a browser.
	Tickets = Feature{8, "tickets for browsers"}
	// CallTimes stores how long the worker of a call has needed for load, the method and save.
	CallTimes = Feature{8, "times of calls"}
	// CallTimeoutReasons explains in the words of classes why a call has not started within its start_timeout.
	CallTimeoutReasons = Feature{8, "reasons for the start timeouts of calls"}
	// ImpliedClaims stores no claim for a run that is alone at the limit of its sticky key.
	ImpliedClaims = Feature{8, "implied claims"}

	// Level 9. Release 0.3.0 supports no later level.

	// SoftRunsInRestarts keeps a started SOFT run from taking its key away, unsaved, from a worker that restarts with its keys.
	SoftRunsInRestarts = Feature{9, "keys that stay during a restart despite SOFT runs"}
	// RestoredSuspects restarts the time without a stream after a restore or a recovery. Otherwise, a worker that was
	// already disconnected in the saved state would lose its lease earlier than the other workers.
	RestoredSuspects = Feature{9, "the full time to return after a restore"}
	// ClassesLeaveLostWorkers lets a call take its key from a lost worker with an identity, if the key's state is stored or
	// has ended with the worker's process.
	ClassesLeaveLostWorkers = Feature{9, "keys of classes that don't wait for a lost worker"}
	// FirstCallCursors binds the cursor in the result of a key's first call to the stream that this call begins.
	FirstCallCursors = Feature{9, "cursors of first calls that end with their key"}
	// Companions take part in gossip for the workers of the libraries.
	Companions = Feature{9, "companions of workers"}
	// ContinuedLeaseClocks lets a new leader continue to count the silence of workers, because all nodes keep a copy of the
	// leader's clocks, and remember the heartbeats that they have reported.
	ContinuedLeaseClocks = Feature{9, "clocks of leases that continue after an election"}
	// RestoredIdentities lets a process register again whose identity has an older process in a restored backup.
	RestoredIdentities = Feature{9, "processes that are newer than a backup"}
	// SlowDeliveries adds the time that large assignments need on a slow link to the delivery timeout.
	SlowDeliveries = Feature{9, "more time for the delivery of large assignments"}
	// SpentCalls keeps a parent or a timer from starting a call again that runs at most once, and has an unknown outcome.
	SpentCalls = Feature{9, "calls that run at most once despite timeouts and timers"}
	// TimerCallIDs gives all tries of a timer one ID.
	TimerCallIDs = Feature{9, "IDs of the calls of timers"}
	// TimerFailures fails the call of a timer whose method no worker has, and lets a method choose the pause after a failure.
	TimerFailures = Feature{9, "timers that fail without their method, or choose their pause"}
	// YieldedTurns lets other calls of a key pass between two attempts of a timer's call, or of a paused method.
	YieldedTurns = Feature{9, "calls that give up their turn between attempts"}
	// SharedCallLimits limits the running calls of a shared method for each key.
	SharedCallLimits = Feature{9, "limits of shared calls for each key"}
	// UnrecordedWaitingCalls applies record=False also to calls that were triggered before their worker registered it.
	UnrecordedWaitingCalls = Feature{9, "waiting calls that become unrecorded"}
	// UnrecordedWorkers applies a worker's record=False even if older code has registered the class later.
	UnrecordedWorkers = Feature{9, "workers whose calls are not recorded"}
	// InterruptedCalls remembers a call that has ended before its method returned, and names it when later calls time out.
	InterruptedCalls = Feature{9, "calls that may still hold their key"}
	// MethodSteps stores the outcomes of functions with their call, so that later attempts don't run them again.
	MethodSteps = Feature{9, "steps of methods"}
	// ValuesOnDisk moves the values of stored keys from the state to the nodes' disks, and adds the settings for them.
	ValuesOnDisk = Feature{9, "stored state on disk"}
	// ParkedKeys lets stored keys that nobody uses leave the nodes' memory.
	ParkedKeys = Feature{9, "idle keys that need no memory"}
	// TimerBacklogs makes the timers of resident keys wait for their turn while many others are running.
	TimerBacklogs = Feature{9, "backlogs of timers"}
	// StoredLists are lists beside the state of a key. They grow on the disks, and are read in pages.
	StoredLists = Feature{9, "stored lists"}

	// Level 10. Release 0.4.0 supports no later level.

	// StepHistory stores the errors of ordinary steps, the order of all outcomes, late results, and which steps were unused.
	StepHistory = Feature{10, "errors, order and late results of steps"}
	// ForgottenSteps lets operators remove a stored step.
	ForgottenSteps = Feature{10, "forgetting a step"}
	// KeptCalls lets a call find its calls of other keys again after a lost worker, in a replay, and in the next try of a timer.
	KeptCalls = Feature{10, "calls that later attempts and tries find again"}
	// SpentDescendants keeps a failed call from starting anew if any call below it must not run twice.
	SpentDescendants = Feature{10, "at-most-once work at any depth"}
	// TimerOnlyMethods can be called only by the timers of their key.
	TimerOnlyMethods = Feature{10, "the method option timer_only"}
	// CrashPauses delays the next attempt of a call that has lost several workers.
	CrashPauses = Feature{10, "pauses of calls that have lost several workers"}
	// DisplacedKeys makes a busy key of a class leave its worker if another key has waited long for room.
	DisplacedKeys = Feature{10, "busy keys that make room"}
	// AwaitedCalls names the unfinished call of a method that times out, and doesn't suspect an earlier method of blocking it.
	AwaitedCalls = Feature{10, "timeouts of methods that wait for another call"}
	// OrderAfterLoss keeps the deferred runs of a key behind the older runs that have stayed with its lost worker.
	OrderAfterLoss = Feature{10, "the order of calls after a lost worker"}
	// Folders records which disk has the files of a key, and sends the key there.
	Folders = Feature{10, "folders"}
	// Ports counts the traffic at the ports of an instance as use of its key, and lets a leaving key wait for open requests.
	Ports = Feature{10, "ports"}
	// Resources places and evicts keys by the amount of a resource that they need.
	Resources = Feature{10, "resources"}
	// FailedLoads moves a key whose load has failed, so that its next attempt prefers another worker.
	FailedLoads = Feature{10, "moves after failed loads"}
	// InnerSteps are steps that the function of another step takes.
	InnerSteps = Feature{10, "steps inside steps"}
	// ListCuts remove the end of a stored list.
	ListCuts = Feature{10, "truncate and pop of stored lists"}
	// LargeTurns raises the limits for the items of a call and for the value of a step, because all nodes can read larger items.
	LargeTurns = Feature{10, "more than 1 MiB in the items of a call or the value of a step"}
	// LongAnswers stores the chunks of a call in batches, and drops its text at a limit instead of refusing it.
	LongAnswers = Feature{10, "dropping streamed text"}
	// LoadsInTriggers lets a call bring the head of its parked key.
	LoadsInTriggers = Feature{10, "calls that load their parked key"}
	// LastCalls lets a key leave without a free run if its worker has dropped the instance in the last call.
	LastCalls = Feature{10, "keys that leave without a free run"}

	// Level 11. No release has it, so new rows belong here.

	// CurrentKeep lets a key expire only when its class's current keep has passed too, since its latest use and since a restore.
	CurrentKeep = Feature{11, "the current keep of a class"}
	// KeyDeletions records the deletion of a key, which ends its older tickets, and removes its folders from all disks.
	KeyDeletions = Feature{11, "deletions that end tickets and remove all folders"}
	// DefaultCancelled lets operators return the setting cancelled of a workflow to its default.
	DefaultCancelled = Feature{11, "the setting cancelled=default"}
	// UnchangedImports lets an import replace a key only if it hasn't changed since its export.
	UnchangedImports = Feature{11, "imports that replace only unchanged keys"}
	// ReplaysNeedState refuses a replay that keeps completed tasks of a HARD run whose state is gone.
	ReplaysNeedState = Feature{11, "replays that check the state of their run"}
	// RunsInRequestIDs makes the request ID of a trigger depend on its runs, because all nodes compute it that way.
	RunsInRequestIDs = Feature{11, "request IDs that depend on their runs"}
	// EventsKeepRuns refuses an event that would have no effect because its run can't start, and starts the runs of an
	// awaited event above a limit.
	EventsKeepRuns = Feature{11, "events that are refused instead of losing their runs"}
	// UnfiredSchedules tries a one-time schedule again if its run can't start.
	UnfiredSchedules = Feature{11, "one-time schedules that wait until their run can start"}
	// WaitsFailAfterDrops fails a wait instead of letting it skip an event that was dropped.
	WaitsFailAfterDrops = Feature{11, "waits that fail after dropped events"}
	// StuckKeys keeps a class's free run going until it succeeds. If a free run keeps failing, other keys leave in place of its key.
	StuckKeys = Feature{11, "keys that stay until they are saved"}
	// KeptErrors keeps the errors of steps, cancelled steps and failed calls after a failed attempt, if the library asks for it.
	KeptErrors = Feature{11, "errors of steps and calls that stay for good"}
	// ContinuedCalls lets a retry continue a failed call with its steps, and all tries of a timer find all its calls.
	ContinuedCalls = Feature{11, "failed calls that continue with their steps"}
	// StepFolders records the key's folder with each step.
	StepFolders = Feature{11, "steps that belong to a folder"}
	// CallsInDoubt holds at-most-once work after a restore, if it may have been done since the backup.
	CallsInDoubt = Feature{11, "calls that are held after a restore"}
	// GuardedCalls keeps a ticket from cancelling a call that has begun a step that runs at most once.
	GuardedCalls = Feature{11, "calls that a ticket can't cancel"}
	// KeyNotes stores a note with a key before the commit of its call.
	KeyNotes = Feature{11, "notes of keys"}
	// DiskSpace records the free space of workers' disks, and lets a worker with a full disk decline a key. It also records which
	// workers find no folders with short paths.
	DiskSpace = Feature{11, "reports of free space"}
	// ReplacedFolders keeps a key that has only a folder while this folder is replaced, so that its cursors stay valid.
	ReplacedFolders = Feature{11, "keys that outlast their folder"}
	// FullMethodPatience keeps other deadlines of a call from shortening its wait for a worker with its method.
	FullMethodPatience = Feature{11, "the full wait for a removed method"}
	// CallsInGrace lets a leaving key start calls while it waits for the open requests at its ports.
	CallsInGrace = Feature{11, "calls of a key that waits for open requests"}
	// AvoidedWorkers makes new keys prefer other workers after a worker has failed the loads of several keys.
	AvoidedWorkers = Feature{11, "avoiding workers whose loads fail"}
	// SlowLoads keeps the room of a key whose load has outlasted its call, so that a repeated call finds the instance.
	SlowLoads = Feature{11, "keys that stay while they load"}
	// SlowCloses lets keys make room elsewhere instead of waiting for a free run that hangs.
	SlowCloses = Feature{11, "keys that don't wait for a slow close"}
	// VersionsOfDisks lets a key with a folder compare the versions of its own disk's workers.
	VersionsOfDisks = Feature{11, "versions that count for each disk"}

	// Unsupported stands for options of workflows that no level of this build has.
	Unsupported = Feature{math.MaxInt, "unsupported options"}
)
