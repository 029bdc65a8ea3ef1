package state

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/output"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/table"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// State contains the tables and their indexes. Tables are replicated, hashed and written to snapshots. Indexes are
// derived from tables: the methods that store objects update them, and they are rebuilt after a restore.
type State struct {
	View

	valueWrites []ValueWrite // see [State.ValueWrites]
}

type tables struct {
	seq          Seq
	stamp        Stamp
	clusterID    string
	era          int64    // see [View.Era]; 0 for the first era
	formerIDs    []string // IDs of the cluster before it was recovered
	lastFence    int64    // the highest fence that a sticky key has had
	savedWall    int64    // the date of the restored state
	restoredWall int64    // the date of that beginning, or 0
	restoredAt   Instant  // the beginning of the era, or 0 if that was below level 11
	settings     settings.Settings
	level        int           // level of the cluster's rules; 0 if it was never raised
	unsharedMark *unsharedMark // marks the objects that no copy of the state shares; nil if there are none

	signingKeys     table.Map[string, *Key]
	tenants         table.Map[TenantID, *Tenant]
	workflows       table.Map[WorkflowID, *Workflow]
	versions        table.CachedMap[VersionID, *Version]
	workers         table.CachedMap[WorkerID, *Worker]
	runRecords      table.CachedMap[string, runRecord] // see runs, tasks and pins in run.go
	runsByDedupeKey table.Map[string, RunID]
	storedResults   resultTable
	events          table.Map[string, *Event]
	cases           table.Map[string, *Case]
	logs            table.Map[string, *LogLine]
	chunks          table.Map[string, *Chunk]
	audits          table.Map[Seq, *Audit]
	revocations     table.Map[string, *Revocation]
	tokens          table.Map[string, *Token]
	schedules       table.Map[ScheduleID, *Schedule]
	idempotencyKeys table.Map[string, *IdempotencyRecord] // idempotency keys
	callerKeyPages  table.Map[string, *callerKeyPage]
	claims          table.CachedMap[limitstate.ClaimID, *limitstate.Claim]
	filters         table.Map[FilterID, *Filter]
	rateLimits      table.Map[string, *RateLimit]
	deliveries      table.Map[string, *Deliveries] // deliveries to webhooks

	durableLogs  table.Map[TaskRunID, *DurableLog]
	durableSteps table.Map[string, *DurableStep]
	evictedTasks int // number of durable tasks that wait without a worker

	topics      table.Map[TopicID, *Topic]
	producers   table.Map[string, *Producer]
	topicsByAge table.Index[topicAgeKey] // published topics, by tenant and by their oldest message
	topicBytes  int                      // total size of topics, uploads and producers

	bindings          table.CachedMap[KeyID, *Binding]
	bindingsOfWorkers table.Index[bindingEntry]        // see lessOnWorker
	bindingCounts     table.Map[string, int]           // by the ID of a worker or a tenant, and by space
	runsOfKeys        table.Groups[KeyID, keyRunEntry] // unfinished runs with a sticky key
	stickyKeys        int                              // number of keys that are bound or have unfinished runs

	keyNeeds     table.Map[KeyID, *KeyNeed]
	reservations table.Index[reservationKey]
	heldRooms    table.Map[string, Room] // the sums of the bindings' amounts, by worker and space

	storedKeys   table.Trie[KeyID, *StoredKey]
	listUploads  table.Map[KeyID, *ListUpload]
	storedTotal  StoredTotal
	backlogs     table.Index[BacklogEntry]
	valueChanges uint64 // see [ValuesID.Changes]

	parkedClasses   table.Map[KeyID, *ParkedClass]
	rowChanges      table.Map[Seq, *RowChange]
	awaitedKeys     table.Map[KeyID, struct{}]
	movedByRestores int64 // nanoseconds by which restores have moved the times of parked keys; see class_parked_rows.go

	disks          table.Map[string, *Disk]
	deletedFolders table.Map[string, *deletedFolder]
	workersByDisk  table.Index[workerNameKey] // with the ID of the disk in place of the worker's name

	keyDeletions         table.Map[string, *KeyDeletion]
	keyDeletionsInOrder  table.Index[deletionOrderKey]
	expiringKeyDeletions table.Index[timedObjectKey]
	keyDeletionCounts    table.Map[TenantID, int]

	workflowsByName      table.Map[string, WorkflowID]
	workflowsBySpelling  table.Map[string, WorkflowID] // workflows that are only found by the exact spelling, because another name differs only in case
	runOrder             table.Map[Seq, RunID]
	tasksInDoubt         table.Index[tenantTaskKey] // calls that are held after a restore
	childRuns            table.Index[childRunKey]   // runs by their parent task run
	finishedRuns         table.Index[timedObjectKey]
	lostWorkers          table.Index[timedObjectKey] // lost workers, ordered by the time at which they are deleted
	expiringRevocations  table.Index[timedObjectKey] // revocations, by the expiry of their tokens
	expiringTokens       table.Index[timedObjectKey] // token records, by expiry
	tokensOfTenants      table.Index[expiryKey]      // token records, by tenant and by expiry; records of revoked tokens come first
	revocationsOfTenants table.Index[expiryKey]      // revocations that expire, by tenant and by expiry
	timers               table.Index[Timer]
	workersByIdentity    table.Map[string, WorkerID]
	workersOfTenants     table.Index[tenantWorkerKey] // workers by tenant
	// workersByFreeWorkflow has the folded name of a workflow in place of the worker's name.
	workersByFreeWorkflow table.Index[workerNameKey]
	classVersions         table.Index[classVersionKey]
	classKeeps            table.Index[classKeepKey]
	workersByName         table.Index[workerNameKey]
	heldTasks             table.Index[heldTaskKey]
	pinnedRuns            table.Index[pinKey]
	waiting               table.Index[cohortQueueKey]
	servedHeads           table.Index[cohortQueueKey]  // the first task run of each cohort that a connected worker may be able to run
	unservedHeads         table.Index[cohortQueueKey]  // the first task run of each other cohort
	unservedCohorts       table.Index[actionCohortKey] // these other cohorts, by action
	parked                table.Index[parkedTaskKey]
	parkedGroups          table.Index[parkedGroupKey] // only for workers with a long queue
	affectedByLoss        table.Index[parkedTaskKey]  // task runs of HARD runs that fail or lose their pin if the pinned worker is lost
	parkedCounts          table.Map[WorkerID, parkedTaskCounts]
	workersToVisit        table.Map[WorkerID, struct{}]
	profiles              table.Map[profileKey, *Profile]
	profilesByAction      table.Index[profileActionKey]
	freeWorkers           table.Index[freeWorkerKey]
	slotBorrowers         table.Index[slotBorrowerKey]
	lenders               table.Index[heldTaskKey] // see lender.go
	keyBorrowerCounts     table.Map[WorkerID, int] // number of entries in slotBorrowers whose runs use a sticky key
	eventConditions       table.Index[eventConditionKey]
	stepEvents            table.Index[stepEventKey] // events that durable tasks wait for
	stepsOfChildren       table.Index[childStepKey] // steps of durable tasks that wait for the end of a run
	namedSteps            table.Index[namedStepKey] // steps of methods
	endedSteps            table.Index[endedStepKey] // waits and child runs of durable tasks, in the order in which they ended
	mailboxWaits          table.Index[waitKey]      // open waits that read a mailbox
	receipts              table.Index[receiptKey]   // events that waits have received
	eventsOfGroups        table.Index[groupMember]  // events with a scope, by tenant, by key and by scope
	eventGroups           table.Index[groupSize]    // sizes of these groups
	eventGroupsBySize     table.Index[groupSize]
	unscopedEvents        table.Index[tenantEventKey] // events without a scope, by tenant
	eventAge              table.Map[Seq, string]
	eventsOfTenants       table.Index[tenantEventKey] // events by tenant
	outputBytesOfRuns     table.Map[RunID, int]       // total size of a run's log lines and streamed output
	runsOfVersions        table.Map[VersionID, int]
	usage                 table.Map[TenantID, Usage]
	idleVersions          table.Index[timedObjectKey] // unused versions, oldest first
	versionsByDefinition  table.Index[definitionKey]
	eventTriggers         table.Index[eventTriggerKey]
	sharedLimits          table.Index[sharedLimitKey]
	dueSchedules          table.Index[dueScheduleKey]      // schedules that will fire
	schedulesOfWorkflows  table.Index[workflowScheduleKey] // schedules by workflow
	firedSchedules        table.Index[firedScheduleKey]
	expiringIdempotency   table.Index[timedObjectKey]           // idempotency keys, by expiry
	expiringCallerKeys    table.Index[timedObjectKey]           // pages of callers' keys, by their first expiry
	claimEntries          table.Index[claimIndexEntry]          // requests of runs for places at limits, by limit, queue or worker
	claimCounts           table.Trie[string, limitstate.Counts] // number of runs and task runs at each key of a limit
	filtersOfWorkflows    table.Index[filterKey]                // filters by workflow
	pausedTasks           table.Index[pausedKey]                // task runs that wait for the end of a pause
	batches               *limitstate.Batches                   // nil if no task run waits for a batch or is in one
	// These are total sizes in bytes. payloadBytes is for the data of all runs, liveBytes for the data of unfinished
	// runs, and outputBytes for log lines and streamed output.
	eventBytes, payloadBytes, liveBytes, outputBytes, definitionBytes, workerBytes, scheduleBytes, idempotencyBytes, filterBytes int

	scopedEventBytes int // the part of eventBytes that belongs to events with a scope

	runCount, taskRunCount, pinCount int // numbers of the objects in runRecords

	callerKeys int // number of keys in callerKeyPages

	plainKeyLimits int // number of versions for which HasPlainKeyLimit is true

	pausedWorkflows int // number of paused workflows

	pendingChanges []string // changes that [State.NextChange] returns
}

// NextSeq increases the number of commands by one, and returns it.
//
//go:noinline
func (s *State) NextSeq() Seq {
	tablesOf(s.View).seq++
	return tablesOf(s.View).seq
}

// ResetSeq sets the number of commands back to an earlier value. The scheduler uses it after trying commands that were
// refused, because these are not part of the log.
//
//go:noinline
func (s *State) ResetSeq(to Seq) { tablesOf(s.View).seq = to }

// SetStamp sets the time of the state to the time of a log entry. Cluster time never goes backwards.
//
//go:noinline
func (s *State) SetStamp(t Stamp) {
	tablesOf(s.View).stamp = Stamp{Instant: max(tablesOf(s.View).stamp.Instant, t.Instant), Wall: t.Wall}
}

// SetClusterID sets the ID of the cluster.
//
//go:noinline
func (s *State) SetClusterID(id string) { tablesOf(s.View).clusterID = id }

// BeginEra sets the number of the era after the cluster has continued from a saved state, such as a backup. See
// [View.Era].
//
//go:noinline
func (s *State) BeginEra(era int64) { tablesOf(s.View).era = era }

// SetFormerIDs sets the IDs that the cluster had before it was recovered. The caller must not change the list
// afterwards.
//
//go:noinline
func (s *State) SetFormerIDs(ids []string) { tablesOf(s.View).formerIDs = ids }

// SetSettings replaces the replicated settings.
//
//go:noinline
func (s *State) SetSettings(to settings.Settings) { tablesOf(s.View).settings = to }

// EnableCache turns on the caches of the tables that each run uses. Even reading a state with caches changes them, so
// only a single goroutine may use it.
//
//go:noinline
func (s *State) EnableCache() {
	tablesOf(s.View).runRecords.EnableCache(true)
	tablesOf(s.View).versions.EnableCache(true)
	tablesOf(s.View).workers.EnableCache(true)
	tablesOf(s.View).claims.EnableCache(true)
	tablesOf(s.View).bindings.EnableCache(true)
}

// A level is a version of the state machine's rules. Package [feature] lists what differs between the levels.
const (
	// FirstLevel is the level of a cluster whose level was never raised.
	FirstLevel = 2
	// NewestLevel is the newest level that this build knows.
	NewestLevel = 11
)

// Level returns the level of the rules by which commands are applied.
//
//go:noinline
func (v View) Level() int {
	return max(tablesOf(v).level, FirstLevel)
}

// Has reports whether the cluster has reached the level of a feature. Every rule that differs between levels calls it.
//
//go:noinline
func (v View) Has(f feature.Feature) bool { return v.Level() >= f.Level() }

// SetLevel switches the state to the rules of a level.
//
//go:noinline
func (s *State) SetLevel(to int) { tablesOf(s.View).level = to }

// Unserved returns the names of the features that a version needs and that the cluster does not support at its level.
// No run of the version starts while there are any, because the run would ignore part of its definition.
func (v View) Unserved(version *Version) []string {
	if len(version.GatedFeatures) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(version.GatedFeatures), func(name string) bool {
		return v.Has(definition.GatedFeature(name))
	})
}

type (
	// Label is a label of a worker. Its value is either a text or a number.
	Label = label.Label
	// LabelWish is a label that a task requires or prefers on its worker.
	LabelWish = label.Wish
	// Instant is a point in cluster time, in nanoseconds.
	Instant = clock.Instant
	// Seq is the number of a command. It orders objects by their creation.
	Seq = clock.Seq
	// Stamp contains the times that the leader writes into a log entry.
	Stamp = clock.Stamp
)

type (
	// TenantID identifies a tenant. Package ids describes all types of IDs.
	TenantID = ids.Tenant
	// WorkflowID identifies a workflow.
	WorkflowID = ids.Workflow
	// VersionID identifies a version of a workflow.
	VersionID = ids.Version
	// WorkerID identifies a worker.
	WorkerID = ids.Worker
	// RunID identifies a run.
	RunID = ids.Run
	// TaskRunID identifies a task run.
	TaskRunID = ids.TaskRun
	// NodeID identifies a coordinator node.
	NodeID = ids.Node
	// SessionID identifies a stream of a worker.
	SessionID = ids.Session
)

type (
	// Schedule starts runs of a workflow at certain times.
	Schedule = trigger.Schedule
	// ScheduleID identifies a schedule.
	ScheduleID = trigger.ScheduleID
	// Event is an event from outside of the cluster. It can start runs, and meet the conditions of tasks.
	Event = trigger.Event
	// EventStart is the result of an event for one workflow.
	EventStart = trigger.Start
	// Filter selects the events that start runs of a workflow.
	Filter = trigger.Filter
	// FilterID identifies a filter.
	FilterID = trigger.FilterID
	// RateLimit limits the number of units that tasks may use in a window of time.
	RateLimit = limitstate.RateLimit
	// LogLine is a log line of a task.
	LogLine = output.Line
	// Chunk is a piece of the output that a task streams.
	Chunk = output.Chunk
)
