package state

import (
	"cmp"

	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/table"
)

// tableInfo describes one table or index of the state. The code that creates, copies, writes and hashes a state uses
// these descriptions. To add a table, add its field to tables, its row to tableInfos, and a file for its objects.
type tableInfo struct {
	// make sets the field to an empty table, and clone copies the table to another state.
	make  func(*tables)
	clone func(from, to *tables)
	// kind identifies the objects of the table in snapshots. scan visits them in order, and load decodes one and adds
	// it to the table. For indexes, these three fields are not set.
	kind byte
	scan func(*tables, recordVisitor) error
	load func(*tables, *codec.Codec, []byte) error
}

// recordVisitor is a function that is called for each object of a state. kind is the kind of the object in snapshots.
type recordVisitor func(kind byte, o codec.Object) error

// tableInfos lists the tables in the order of snapshots, followed by the indexes.
var tableInfos = []tableInfo{ //nolint:gochecknoglobals // a table that is never changed
	objectTableInfo(kindKey, func(t *tables) *table.Map[string, *Key] { return &t.signingKeys }, func(k *Key) string { return k.ID }),
	objectTableInfo(kindTenant, func(t *tables) *table.Map[TenantID, *Tenant] { return &t.tenants }, func(x *Tenant) TenantID { return x.ID }),
	objectTableInfo(kindWorkflow, func(t *tables) *table.Map[WorkflowID, *Workflow] { return &t.workflows }, func(w *Workflow) WorkflowID { return w.ID }),
	cachedTableInfo(kindVersion, func(t *tables) *table.CachedMap[VersionID, *Version] { return &t.versions }, func(v *Version) VersionID { return v.ID }),
	cachedTableInfo(kindWorker, func(t *tables) *table.CachedMap[WorkerID, *Worker] { return &t.workers }, func(w *Worker) WorkerID { return w.ID }),
	columnTableInfo(kindRun, (*tables).runs, func(r *Run) RunID {
		if len(r.Tasks) == 1 && string(r.Tasks[0]) == string(r.ID) {
			r.Tasks[0] = TaskRunID(r.ID) // the two IDs are equal, so they can share memory
		}
		return r.ID
	}),
	columnTableInfo(kindTaskRun, (*tables).tasks, func(t *TaskRun) TaskRunID {
		if string(t.Run) == string(t.ID) {
			t.Run = RunID(t.ID)
		}
		return t.ID
	}),
	columnTableInfo(kindPin, (*tables).pins, func(p *Pin) RunID { return p.Run }),
	storedResultTableInfo(),
	childTableInfo(),
	objectTableInfo(kindEvent, func(t *tables) *table.Map[string, *Event] { return &t.events }, func(e *Event) string { return e.ID }),
	objectTableInfo(kindCase, func(t *tables) *table.Map[string, *Case] { return &t.cases }, (*Case).key),
	objectTableInfo(kindLogLine, func(t *tables) *table.Map[string, *LogLine] { return &t.logs }, (*LogLine).Key),
	objectTableInfo(kindChunk, func(t *tables) *table.Map[string, *Chunk] { return &t.chunks }, (*Chunk).Key),
	objectTableInfo(kindAudit, func(t *tables) *table.Map[Seq, *Audit] { return &t.audits }, func(a *Audit) Seq { return a.Seq }),
	objectTableInfo(kindRevocation, func(t *tables) *table.Map[string, *Revocation] { return &t.revocations }, (*Revocation).key),
	objectTableInfo(kindToken, func(t *tables) *table.Map[string, *Token] { return &t.tokens }, (*Token).key),
	objectTableInfo(kindSchedule, func(t *tables) *table.Map[ScheduleID, *Schedule] { return &t.schedules }, func(x *Schedule) ScheduleID { return x.ID }),
	objectTableInfo(kindIdempotency, func(t *tables) *table.Map[string, *IdempotencyRecord] { return &t.idempotencyKeys }, (*IdempotencyRecord).key),
	cachedTableInfo(kindClaim, func(t *tables) *table.CachedMap[limitstate.ClaimID, *limitstate.Claim] { return &t.claims }, (*limitstate.Claim).ID),
	objectTableInfo(kindFilter, func(t *tables) *table.Map[FilterID, *Filter] { return &t.filters }, func(x *Filter) FilterID { return x.ID }),
	objectTableInfo(kindRateLimit, func(t *tables) *table.Map[string, *RateLimit] { return &t.rateLimits }, (*RateLimit).ID),
	objectTableInfo(kindDeliveries, func(t *tables) *table.Map[string, *Deliveries] { return &t.deliveries }, (*Deliveries).tableKey),
	objectTableInfo(kindDurableLog, func(t *tables) *table.Map[TaskRunID, *DurableLog] { return &t.durableLogs }, func(l *DurableLog) TaskRunID { return l.Task }),
	objectTableInfo(kindDurableStep, func(t *tables) *table.Map[string, *DurableStep] { return &t.durableSteps }, (*DurableStep).key),
	cachedTableInfo(kindBinding, func(t *tables) *table.CachedMap[KeyID, *Binding] { return &t.bindings }, func(b *Binding) KeyID { return b.ID }),
	objectTableInfo(kindTopic, func(t *tables) *table.Map[TopicID, *Topic] { return &t.topics }, func(x *Topic) TopicID { return x.ID }),
	objectTableInfo(kindProducer, func(t *tables) *table.Map[string, *Producer] { return &t.producers }, (*Producer).key),
	objectTableInfo(kindCallerKeyPage, func(t *tables) *table.Map[string, *callerKeyPage] { return &t.callerKeyPages }, (*callerKeyPage).key),
	trieTableInfo(kindStoredKey, func(t *tables) *table.Trie[KeyID, *StoredKey] { return &t.storedKeys }, func(k *StoredKey) KeyID { return k.ID }),
	objectTableInfo(kindParkedClass, func(t *tables) *table.Map[KeyID, *ParkedClass] { return &t.parkedClasses }, func(p *ParkedClass) KeyID { return p.ID }),
	objectTableInfo(kindRowChange, func(t *tables) *table.Map[Seq, *RowChange] { return &t.rowChanges }, func(r *RowChange) Seq { return r.Seq }),
	objectTableInfo(kindListUpload, func(t *tables) *table.Map[KeyID, *ListUpload] { return &t.listUploads }, func(u *ListUpload) KeyID { return u.Key }),
	objectTableInfo(kindDisk, func(t *tables) *table.Map[string, *Disk] { return &t.disks }, (*Disk).key),
	objectTableInfo(kindDeletedFolder, func(t *tables) *table.Map[string, *deletedFolder] { return &t.deletedFolders }, func(f *deletedFolder) string { return f.Key }),
	objectTableInfo(kindKeyNeed, func(t *tables) *table.Map[KeyID, *KeyNeed] { return &t.keyNeeds }, func(n *KeyNeed) KeyID { return n.ID }),
	objectTableInfo(kindKeyDeletion, func(t *tables) *table.Map[string, *KeyDeletion] { return &t.keyDeletions }, (*KeyDeletion).key),

	mapTableInfo(func(t *tables) *table.Map[TenantID, int] { return &t.keyDeletionCounts }),
	mapTableInfo(func(t *tables) *table.Map[KeyID, struct{}] { return &t.awaitedKeys }),
	mapTableInfo(func(t *tables) *table.Map[string, WorkflowID] { return &t.workflowsByName }),
	mapTableInfo(func(t *tables) *table.Map[string, WorkflowID] { return &t.workflowsBySpelling }),
	mapTableInfo(func(t *tables) *table.Map[Seq, RunID] { return &t.runOrder }),
	mapTableInfo(func(t *tables) *table.Map[string, WorkerID] { return &t.workersByIdentity }),
	mapTableInfo(func(t *tables) *table.Map[WorkerID, parkedTaskCounts] { return &t.parkedCounts }),
	mapTableInfo(func(t *tables) *table.Map[WorkerID, struct{}] { return &t.workersToVisit }),
	mapTableInfo(func(t *tables) *table.Map[profileKey, *Profile] { return &t.profiles }),
	mapTableInfo(func(t *tables) *table.Map[Seq, string] { return &t.eventAge }),
	mapTableInfo(func(t *tables) *table.Map[RunID, int] { return &t.outputBytesOfRuns }),
	mapTableInfo(func(t *tables) *table.Map[VersionID, int] { return &t.runsOfVersions }),
	mapTableInfo(func(t *tables) *table.Map[TenantID, Usage] { return &t.usage }),
	{make: func(*tables) {}, clone: func(from, to *tables) { to.runRecords = from.runRecords.Clone() }},
	{make: func(*tables) {}, clone: func(from, to *tables) { to.claimCounts = from.claimCounts.Clone() }},

	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.finishedRuns }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.lostWorkers }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.expiringRevocations }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.expiringTokens }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[expiryKey] { return &t.tokensOfTenants }, lessExpiry),
	setTableInfo(func(t *tables) *table.Index[expiryKey] { return &t.revocationsOfTenants }, lessExpiry),
	setTableInfo(func(t *tables) *table.Index[Timer] { return &t.timers }, lessTimer),
	setTableInfo(func(t *tables) *table.Index[BacklogEntry] { return &t.backlogs }, lessInBacklog),
	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.idleVersions }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[heldTaskKey] { return &t.heldTasks }, lessHeldTask),
	setTableInfo(func(t *tables) *table.Index[pinKey] { return &t.pinnedRuns }, lessPin),
	setTableInfo(func(t *tables) *table.Index[cohortQueueKey] { return &t.waiting }, lessInCohort),
	setTableInfo(func(t *tables) *table.Index[cohortQueueKey] { return &t.unservedHeads }, lessCohortHead),
	setTableInfo(func(t *tables) *table.Index[cohortQueueKey] { return &t.servedHeads }, lessCohortHead),
	setTableInfo(func(t *tables) *table.Index[actionCohortKey] { return &t.unservedCohorts }, lessActionCohort),
	setTableInfo(func(t *tables) *table.Index[parkedTaskKey] { return &t.parked }, lessParkedTask),
	setTableInfo(func(t *tables) *table.Index[parkedGroupKey] { return &t.parkedGroups }, lessParkedGroup),
	setTableInfo(func(t *tables) *table.Index[parkedTaskKey] { return &t.affectedByLoss }, lessParkedTask),
	setTableInfo(func(t *tables) *table.Index[profileActionKey] { return &t.profilesByAction }, lessProfileAction),
	setTableInfo(func(t *tables) *table.Index[freeWorkerKey] { return &t.freeWorkers }, lessFreeWorker),
	setTableInfo(func(t *tables) *table.Index[slotBorrowerKey] { return &t.slotBorrowers }, lessSlotBorrower),
	setTableInfo(func(t *tables) *table.Index[heldTaskKey] { return &t.lenders }, lessHeldTask),
	mapTableInfo(func(t *tables) *table.Map[WorkerID, int] { return &t.keyBorrowerCounts }),
	setTableInfo(func(t *tables) *table.Index[eventConditionKey] { return &t.eventConditions }, lessEventCondition),
	setTableInfo(func(t *tables) *table.Index[stepEventKey] { return &t.stepEvents }, lessStepEvent),
	setTableInfo(func(t *tables) *table.Index[childStepKey] { return &t.stepsOfChildren }, lessChildStep),
	setTableInfo(func(t *tables) *table.Index[namedStepKey] { return &t.namedSteps }, lessNamedStep),
	setTableInfo(func(t *tables) *table.Index[endedStepKey] { return &t.endedSteps }, lessEndedStep),
	setTableInfo(func(t *tables) *table.Index[definitionKey] { return &t.versionsByDefinition }, lessDefinition),
	setTableInfo(func(t *tables) *table.Index[eventTriggerKey] { return &t.eventTriggers }, lessEventTrigger),
	setTableInfo(func(t *tables) *table.Index[sharedLimitKey] { return &t.sharedLimits }, lessSharedLimit),
	setTableInfo(func(t *tables) *table.Index[tenantWorkerKey] { return &t.workersOfTenants }, lessTenantWorker),
	setTableInfo(func(t *tables) *table.Index[workerNameKey] { return &t.workersByName }, lessWorkerName),
	setTableInfo(func(t *tables) *table.Index[workerNameKey] { return &t.workersByFreeWorkflow }, lessWorkerName),
	setTableInfo(func(t *tables) *table.Index[workerNameKey] { return &t.workersByDisk }, lessWorkerName),
	setTableInfo(func(t *tables) *table.Index[classVersionKey] { return &t.classVersions }, lessClassVersion),
	setTableInfo(func(t *tables) *table.Index[classKeepKey] { return &t.classKeeps }, lessClassKeep),
	setTableInfo(func(t *tables) *table.Index[deletionOrderKey] { return &t.keyDeletionsInOrder }, lessDeletion),
	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.expiringKeyDeletions }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[dueScheduleKey] { return &t.dueSchedules }, lessDueSchedule),
	setTableInfo(func(t *tables) *table.Index[workflowScheduleKey] { return &t.schedulesOfWorkflows }, lessWorkflowSchedule),
	setTableInfo(func(t *tables) *table.Index[firedScheduleKey] { return &t.firedSchedules }, lessFiredSchedule),
	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.expiringIdempotency }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[timedObjectKey] { return &t.expiringCallerKeys }, lessTimedObject),
	setTableInfo(func(t *tables) *table.Index[claimIndexEntry] { return &t.claimEntries }, lessClaimEntry),
	setTableInfo(func(t *tables) *table.Index[filterKey] { return &t.filtersOfWorkflows }, lessFilter),
	setTableInfo(func(t *tables) *table.Index[tenantEventKey] { return &t.eventsOfTenants }, lessTenantEvent),
	setTableInfo(func(t *tables) *table.Index[tenantEventKey] { return &t.unscopedEvents }, lessTenantEvent),
	setTableInfo(func(t *tables) *table.Index[groupMember] { return &t.eventsOfGroups }, lessGroupMember),
	setTableInfo(func(t *tables) *table.Index[groupSize] { return &t.eventGroups }, lessGroup),
	setTableInfo(func(t *tables) *table.Index[groupSize] { return &t.eventGroupsBySize }, lessGroupSize),
	setTableInfo(func(t *tables) *table.Index[waitKey] { return &t.mailboxWaits }, lessWait),
	setTableInfo(func(t *tables) *table.Index[receiptKey] { return &t.receipts }, lessReceipt),
	setTableInfo(func(t *tables) *table.Index[childRunKey] { return &t.childRuns }, lessChildRun),
	setTableInfo(func(t *tables) *table.Index[tenantTaskKey] { return &t.tasksInDoubt }, lessTenantTask),
	setTableInfo(func(t *tables) *table.Index[pausedKey] { return &t.pausedTasks }, lessPaused),
	setTableInfo(func(t *tables) *table.Index[bindingEntry] { return &t.bindingsOfWorkers }, lessOnWorker),
	{
		make:  func(t *tables) { t.runsOfKeys = table.NewGroups[KeyID](lessKeyRun) },
		clone: func(from, to *tables) { to.runsOfKeys = from.runsOfKeys.Clone() },
	},
	setTableInfo(func(t *tables) *table.Index[topicAgeKey] { return &t.topicsByAge }, lessTopicAge),
	mapTableInfo(func(t *tables) *table.Map[string, int] { return &t.bindingCounts }),
	mapTableInfo(func(t *tables) *table.Map[string, Room] { return &t.heldRooms }),
	setTableInfo(func(t *tables) *table.Index[reservationKey] { return &t.reservations }, lessReservation),
	{make: func(*tables) {}, clone: func(from, to *tables) { to.batches = from.batches.Clone() }},
}

// setTableInfo returns the tableInfo of an index that is an ordered set.
func setTableInfo[T any](at func(*tables) *table.Index[T], less func(a, b T) bool) tableInfo {
	return tableInfo{
		make:  func(t *tables) { *at(t) = table.NewIndex(less) },
		clone: func(from, to *tables) { *at(to) = at(from).Clone() },
	}
}

// mapTableInfo returns the tableInfo of an index that is a map.
func mapTableInfo[K cmp.Ordered, V any](at func(*tables) *table.Map[K, V]) tableInfo {
	return tableInfo{
		make:  func(t *tables) { *at(t) = table.New[K, V]() },
		clone: func(from, to *tables) { *at(to) = at(from).Clone() },
	}
}

// objectTableInfo returns the tableInfo of a replicated table. kind identifies its objects in snapshots, at returns the
// field, and key returns the key of an object.
func objectTableInfo[K cmp.Ordered, T any, P codec.Pointer[T]](kind byte, at func(*tables) *table.Map[K, *T], key func(P) K) tableInfo {
	r := mapTableInfo(at)
	r.kind = kind
	r.scan = func(t *tables, visit recordVisitor) error { return scanTable[K, T, P](at(t).Scan, kind, visit) }
	r.load = func(t *tables, c *codec.Codec, body []byte) error { return decodeInto(c, at(t).Load, body, key) }
	return r
}

// trieTableInfo is like objectTableInfo for a table that is a trie.
func trieTableInfo[K ~string, T any, P codec.Pointer[T]](kind byte, at func(*tables) *table.Trie[K, *T], key func(P) K) tableInfo {
	return tableInfo{
		make:  func(*tables) {},
		clone: func(from, to *tables) { *at(to) = at(from).Clone() },
		kind:  kind,
		scan:  func(t *tables, visit recordVisitor) error { return scanTable[K, T, P](at(t).Scan, kind, visit) },
		load:  func(t *tables, c *codec.Codec, body []byte) error { return decodeInto(c, at(t).Set, body, key) },
	}
}

// cachedTableInfo returns the tableInfo of a replicated table with a cache.
func cachedTableInfo[K ~string, T any, P codec.Pointer[T]](kind byte, at func(*tables) *table.CachedMap[K, *T], key func(P) K) tableInfo {
	r := trieTableInfo(kind, func(t *tables) *table.Trie[K, *T] { return &at(t).Trie }, key)
	r.clone = func(from, to *tables) { *at(to) = at(from).Clone() }
	return r
}

// columnTableInfo returns the tableInfo of one kind of objects in the records of runs. The records have their own row.
func columnTableInfo[K ~string, T any, P codec.Pointer[T]](kind byte, at func(*tables) runColumn[K, T], key func(P) K) tableInfo {
	return tableInfo{
		make:  func(*tables) {},
		clone: func(_, _ *tables) {},
		kind:  kind,
		scan:  func(t *tables, visit recordVisitor) error { return scanTable[K, T, P](at(t).Scan, kind, visit) },
		load:  func(t *tables, c *codec.Codec, body []byte) error { return decodeInto(c, at(t).Set, body, key) },
	}
}

// storedResultTableInfo returns the tableInfo of the stored results of requests.
func storedResultTableInfo() tableInfo {
	r := trieTableInfo(kindRequest, func(t *tables) *table.Trie[string, *StoredResult] { return &t.storedResults.recent },
		func(r *StoredResult) string { return r.ID })
	r.make = func(t *tables) { t.storedResults = newResultTable() }
	r.clone = func(from, to *tables) { to.storedResults = from.storedResults.clone() }
	r.scan = func(t *tables, visit recordVisitor) error { return scanTable(t.storedResults.scan, kindRequest, visit) }
	return r
}

// childTableInfo returns the tableInfo of the table that maps dedupe keys to spawned runs. Its entries are no objects,
// so snapshots use the type ChildKey for them.
func childTableInfo() tableInfo {
	r := mapTableInfo(func(t *tables) *table.Map[string, RunID] { return &t.runsByDedupeKey })
	r.kind = kindChild
	r.scan = func(t *tables, visit recordVisitor) error {
		var err error
		t.runsByDedupeKey.Scan(func(k string, r RunID) bool {
			err = visit(kindChild, &ChildKey{k, r})
			return err == nil
		})
		return err
	}
	r.load = func(t *tables, c *codec.Codec, body []byte) error {
		var x ChildKey
		if err := c.Decode(body, &x); err != nil {
			return err
		}
		t.runsByDedupeKey.Load(x.Key, x.Run)
		return nil
	}
	return r
}

// scanTable calls visit for each object of a table, in key order. scan is the method Scan of the table.
func scanTable[K, T any, P codec.Pointer[T]](scan func(func(K, *T) bool), kind byte, visit recordVisitor) error {
	var err error
	scan(func(_ K, o *T) bool {
		err = visit(kind, P(o))
		return err == nil
	})
	return err
}

// decodeInto decodes one object and adds it to its table with the method add. Snapshots store objects in key order.
func decodeInto[K, T any, P codec.Pointer[T]](c *codec.Codec, add func(K, *T) (*T, bool), body []byte, key func(P) K) error {
	o := P(new(T))
	if err := c.Decode(body, o); err != nil {
		return err
	}
	add(key(o), o)
	return nil
}

// New returns the state before the first log entry.
func New() *State {
	t := &tables{settings: settings.Default()}
	for i := range tableInfos {
		tableInfos[i].make(t)
	}
	return &State{View: viewOf(t)}
}

// Clone returns a copy of the state. The time that it takes depends only on the number of tables. The two states share
// their objects, which must not change from then on, and copy nodes of their trees before they write to them.
func (v View) Clone() *State {
	if tablesOf(v).unsharedMark != nil { // views that other goroutines may be reading have no mark, so this changes nothing there
		tablesOf(v).unsharedMark = nil
	}
	n := &struct { // a single allocation for the tables and the state saves time, because every log entry makes copies
		tables tables
		state  State
	}{tables: *tablesOf(v)}
	for i := range tableInfos {
		tableInfos[i].clone(tablesOf(v), &n.tables)
	}
	// The two states must not append to the same array.
	n.tables.pendingChanges = append([]string(nil), n.tables.pendingChanges...)
	n.state.View = viewOf(&n.tables)
	return &n.state
}
