package state

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/table"
)

// Status is the state of a run or of a task run. fsm/transition.go has the diagram of its changes.
type Status uint8

// The states of runs and task runs. Runs only use Queued (no task has started), Running and the final states.
const (
	// Blocked means that the task run waits for its parents or its conditions.
	Blocked Status = iota
	// Queued means that the task run waits for a worker.
	Queued
	// Backoff means that an attempt has failed and the next one has not been queued yet. A call that is held in doubt has this
	// status too, without a deadline.
	Backoff
	// Assigned means that the task run was assigned to a worker that has not reported STARTED.
	Assigned
	// Running means that the worker has reported STARTED.
	Running
	// Completed, Failed, Cancelled and Skipped are final.
	Completed
	Failed
	Cancelled
	Skipped
	// Evicted means that a durable task waits without a worker. It is queued again when a step of it ends.
	Evicted
)

// String returns the name of the state in capitals.
func (s Status) String() string {
	names := [...]string{"BLOCKED", "QUEUED", "BACKOFF", "ASSIGNED", "RUNNING", "COMPLETED", "FAILED", "CANCELLED", "SKIPPED", "EVICTED"}
	if int(s) < len(names) {
		return names[s]
	}
	return "UNKNOWN"
}

// Final reports whether the run or task run has ended. Only a replay continues it.
func (s Status) Final() bool { return s >= Completed && s <= Skipped }

// Simple maps the status of a task run to a status that runs can have. SDKs and filters only know these.
func (s Status) Simple() Status {
	switch s {
	case Blocked, Backoff, Assigned:
		return Queued
	case Skipped:
		return Completed
	case Evicted:
		return Running
	case Queued, Running, Completed, Failed, Cancelled:
	}
	return s
}

// Held reports whether a worker holds the task run.
func (s Status) Held() bool { return s == Assigned || s == Running }

// Run is one execution of a workflow.
type Run struct {
	ID       RunID
	Tenant   TenantID
	Workflow WorkflowID
	Version  VersionID
	Seq      Seq // position in the list of runs, which is ordered by creation, except for late timers of parked keys
	Status   Status
	// OnLost is the policy for a lost worker that the trigger contained. 0 means that the policy of the workflow
	// applies.
	OnLost   definition.OnLost
	Priority int32
	Open     int32  // number of task runs that are not final
	Input    []byte // JSON
	Metadata []byte // JSON object, or empty

	ParentRun     RunID
	ParentTaskRun TaskRunID
	ChildKey      string      // dedupe key within the parent, or empty
	Labels        []LabelWish // from the trigger; replace the labels of tasks
	// PreferredWorker is the worker that the scheduler tries first for the first assignment of the run. The run
	// doesn't wait for this worker. A run with a sticky key uses this worker only to borrow its parent's slots.
	PreferredWorker WorkerID
	// NamedWorker is the value of the metadata limpet.worker, or empty.
	NamedWorker string

	// EventID and EventKey belong to the event that started the run. They are empty if no event did.
	EventID  string
	EventKey string

	ChildIndex int32 // position among the children of the parent
	// If the run's pin was cleared, UnpinnedFrom is the worker that the run was pinned to, and Unpinned is the value
	// of [Pin.Moves] for the next pin. Otherwise, both are empty.
	Unpinned     int32
	UnpinnedFrom WorkerID

	Tasks []TaskRunID // ordered by the index of the task in the version

	CreatedAt    Instant
	CreatedWall  int64
	StartedWall  int64
	FinishedAt   Instant
	FinishedWall int64

	// Key is the idempotency key that the run was started with, or empty.
	Key string
	// If an event started the run through a filter, Filter is the ID of the filter, and FilterPayload is its payload
	// at that time.
	Filter        FilterID
	FilterPayload []byte

	// Restarts is how often the run has started again because its worker was lost, and RestartWhy is the latest reason.
	Restarts   int32
	RestartWhy *cause.Reason
	// Cleanup is true if the run frees the state that a worker has kept for the run ParentRun.
	Cleanup bool
	// Unrecorded is true if the history keeps no contents of the run; see [Archived.WithoutContents].
	Unrecorded bool
	// HasSpentChild is true if a call below this call has done work that must not be done twice.
	HasSpentChild bool
	// KeptBy is the key whose timer keeps this unfinished call between two tries, or empty; see [TimerCall].
	KeptBy KeyID
	// Continuation is nil unless this call continues a failed call, or a later call continues it.
	Continuation *Continuation
	// Doubt is 0 unless the run may have been done between a backup and its restore. It is how long before the restore that can have
	// happened; see fsm/class_doubt.go.
	Doubt time.Duration
	// HasNewID is true if the run is in doubt, and its call ID was made after the restore. So its steps had other IDs in the original.
	HasNewID bool
	// CleanupRun is the latest run that frees the state of this run, or empty.
	CleanupRun RunID
	// ReleasedFrom is the worker that may have state of the run although the pin was removed. It is empty after the
	// next assignment.
	ReleasedFrom WorkerID
	// Sticky is nil unless the run has a sticky key, or frees one.
	Sticky *RunKey
	// ReplayedWall is when a replay or retry last started the finished run again. If the run has ever returned from the
	// history, EarlierEnd is the end of its latest record there. Both are 0 otherwise, and below level 7. EarlierEnd is
	// no Instant, because the restore of a backup must not move it.
	ReplayedWall int64
	EarlierEnd   int64

	labelCohort string // derived from Labels by cohortOfLabels; empty without labels
}

// runPayloadBytes returns the total size of the run's fields of variable length, in bytes.
func (r *Run) runPayloadBytes() int {
	n := len(r.Input) + len(r.Metadata) + len(r.ChildKey) + len(r.EventKey) + len(r.Key) + len(r.FilterPayload) + len(r.NamedWorker)
	if r.Sticky != nil {
		n += len(r.Sticky.ID)
	}
	for i := range r.Labels {
		n += len(r.Labels[i].Label.Key) + len(r.Labels[i].Label.Text)
	}
	return n
}

// Fields implements codec.Object.
func (r *Run) Fields(c *codec.Codec) {
	codec.Str(c, 1, &r.ID)
	codec.Name(c, 2, &r.Tenant)
	codec.Name(c, 3, &r.Workflow)
	codec.Name(c, 4, &r.Version)
	codec.Num(c, 5, &r.Seq)
	codec.Num(c, 6, &r.Status)
	codec.Num(c, 7, &r.Priority)
	codec.Raw(c, 8, &r.Input)
	codec.Raw(c, 9, &r.Metadata)
	codec.Str(c, 10, &r.ParentRun)
	codec.Str(c, 11, &r.ParentTaskRun)
	codec.Str(c, 12, &r.ChildKey)
	codec.Num(c, 13, &r.ChildIndex)
	codec.Subs(c, 14, &r.Labels)
	codec.Name(c, 15, &r.PreferredWorker)
	codec.Strs(c, 16, &r.Tasks)
	codec.Num(c, 17, &r.Open)
	codec.Num(c, 18, &r.CreatedAt)
	codec.Num(c, 19, &r.CreatedWall)
	codec.Num(c, 20, &r.StartedWall)
	codec.Num(c, 21, &r.FinishedAt)
	codec.Num(c, 22, &r.FinishedWall)
	codec.Str(c, 23, &r.EventID)
	codec.Name(c, 24, &r.EventKey)
	codec.Num(c, 25, &r.OnLost)
	codec.Num(c, 26, &r.Unpinned)
	codec.Name(c, 27, &r.UnpinnedFrom)
	codec.Str(c, 50, &r.Key)
	codec.Str(c, 60, &r.Filter)
	codec.Raw(c, 61, &r.FilterPayload)
	codec.Num(c, 62, &r.Restarts)
	codec.Opt(c, 63, &r.RestartWhy)
	codec.Flag(c, 70, &r.Cleanup)
	codec.Str(c, 71, &r.CleanupRun)
	codec.Name(c, 72, &r.ReleasedFrom)
	codec.Opt(c, 80, &r.Sticky)
	codec.Name(c, 81, &r.NamedWorker)
	codec.Num(c, 82, &r.ReplayedWall)
	codec.Num(c, 83, &r.EarlierEnd)
	codec.Flag(c, 84, &r.Unrecorded)
	codec.Flag(c, 85, &r.HasSpentChild)
	codec.Str(c, 86, &r.KeptBy)
	codec.Opt(c, 87, &r.Continuation)
	codec.Num(c, 88, &r.Doubt)
	codec.Flag(c, 89, &r.HasNewID)
}

// RequirementsKey returns two texts that are equal for runs with the same requirements. A worker that can run all
// unfinished tasks of one such run can also run those of the others.
func (r *Run) RequirementsKey() (of, labels string) {
	if int(r.Open) < len(r.Tasks) {
		return string(r.ID), r.labelCohort
	}
	return string(r.Version), r.labelCohort
}

// NextRunSeq returns the position of a new run in the list of runs. Runs of the same command get different positions.
func (v View) NextRunSeq() Seq {
	last, _, _ := tablesOf(v).runOrder.Max()
	return max(tablesOf(v).seq, last+1)
}

// CountFinished returns the number of finished runs in memory.
//
//go:noinline
func (v View) CountFinished() int { return tablesOf(v).finishedRuns.Len() }

// OldestFinished returns the run in memory that ended first.
func (v View) OldestFinished() (*Run, bool) {
	_, r, ok := first(tablesOf(v).finishedRuns, func(k timedObjectKey) (*Run, bool) { return v.Run(RunID(k.id)) })
	return r, ok
}

// SetRun stores a run. The caller must not change it afterwards.
func (s *State) SetRun(r *Run) {
	old, had := tablesOf(s.View).runs().Set(r.ID, r)
	if had && old.diskCohort() != r.diskCohort() { // its task runs change their cohort
		tablesOf(s.View).runs().Set(r.ID, old)
		s.eachQueuedTask(old, s.leaveQueue)
		tablesOf(s.View).runs().Set(r.ID, r)
		s.eachQueuedTask(r, s.enterQueue)
	}
	if !had {
		r.labelCohort = cohortOfLabels(r.Labels)
		tablesOf(s.View).runOrder.Set(r.Seq, r.ID)
		tablesOf(s.View).indexChildRun(r, true)
		s.changeRunCount(r.Version, 1)
		tablesOf(s.View).payloadBytes += r.runPayloadBytes()
		s.countNewRun(r)
	}
	if r.Sticky != nil {
		s.reindexKeyRun(old, r)
	}
	if over := r.Status.Final(); over != (had && old.Status.Final()) {
		if over {
			tablesOf(s.View).finishedRuns.Set(timedObjectKey{r.FinishedAt, string(r.ID)})
			s.addLiveUsage(r.Tenant, -1, -s.payloadBytesWithTasks(r))
		} else { // the run is replayed
			tablesOf(s.View).finishedRuns.Delete(timedObjectKey{old.FinishedAt, string(r.ID)})
			s.addLiveUsage(r.Tenant, 1, s.payloadBytesWithTasks(r))
		}
		if p, ok := tablesOf(s.View).pins().Get(r.ID); ok {
			s.indexPin(p, !over)
		}
	}
}

// DeleteRun deletes a finished run with everything that belongs to it, and returns it for the history.
func (s *State) DeleteRun(r *Run) *Archived {
	id := r.ID
	tablesOf(s.View).finishedRuns.Delete(timedObjectKey{r.FinishedAt, string(id)})
	a := s.Archive(r)
	lines, _ := tablesOf(s.View).outputBytesOfRuns.Get(id)
	tablesOf(s.View).outputBytes -= lines
	size := r.runPayloadBytes()
	for _, t := range a.Tasks {
		size += t.taskPayloadBytes()
	}
	s.addUsage(r.Tenant, Usage{Runs: -1, Tasks: -len(r.Tasks)})
	for _, t := range r.Tasks {
		size += s.deleteDurableLog(t)
		tablesOf(s.View).tasks().Delete(t)
		s.DeleteChildKeys(t, nil)
		if len(a.Logs)+len(a.Chunks) > 0 {
			s.deleteOutput(t)
		}
	}
	tablesOf(s.View).payloadBytes -= size
	// The dedupe key is usually deleted when the parent ends. Delete it here if the parent no longer exists. Also
	// delete the key of a failed run, because the next attempt of the parent would get that run again. A durable task must
	// get the same run again, because its later steps may depend on it.
	p, ok := s.TaskRun(r.ParentTaskRun)
	_, durable := s.DurableLog(r.ParentTaskRun)
	hasParent := ok && p.Tenant == r.Tenant
	mayStartAgain := r.Status == Failed && !durable && !slices.ContainsFunc(a.Tasks, (*TaskRun).MustNotStartAgain)
	isKept := hasParent && s.KeepsCalls(p)
	// The next try of a timer must learn from the mark that it needs a new call.
	isCancelledInTry := isKept && r.Status == Cancelled && !a.Tasks[0].IsSpent && s.MustRun(p.Run).IsTimerCall()
	hasBegun := isKept && s.Has(feature.ContinuedCalls) && a.HasStepsOrCalls()
	if failed, ok := s.FailedChild(r.ChildKey); ok && failed.Run == id && hasBegun {
		s.MarkChildKey(r.ChildKey, id, hasBegun)
	}
	if r.ChildKey != "" && (!hasParent || mayStartAgain || isCancelledInTry) {
		if child, _ := tablesOf(s.View).runsByDedupeKey.Get(r.ChildKey); child == id {
			isMarked := hasParent && s.Has(feature.RunRetries)
			if isMarked {
				s.MarkChildKey(r.ChildKey, id, hasBegun)
			}
			// A retried parent may not have asked for the child yet that was retried with it. A call gets the failure again
			// after a lost worker.
			if !isKept && (!isMarked || !s.IsFirstAttemptAfterReplay(p)) {
				s.deleteChildKey(r.ChildKey)
			}
		}
	}
	tablesOf(s.View).outputBytesOfRuns.Delete(id)
	tablesOf(s.View).pins().Delete(id)
	tablesOf(s.View).runOrder.Delete(r.Seq)
	tablesOf(s.View).indexChildRun(r, false)
	tablesOf(s.View).runs().Delete(id)
	s.changeRunCount(r.Version, -1)
	return a
}

// IsFirstAttemptAfterReplay reports whether a task run is unfinished, and has neither failed nor lost a worker since its
// finished run was started again. It is always false below level 7.
func (v View) IsFirstAttemptAfterReplay(t *TaskRun) bool {
	return !t.Status.Final() && t.Failures+t.Requeues == 0 && v.MustRun(t.Run).ReplayedWall != 0
}

// ReturnRun is the reverse of DeleteRun. The run gets a new position in the list of runs, so it waits behind the runs that
// are queued already. The caller must have checked that there is room for its output, and must replay it in the same command,
// or give it a new FinishedAt.
func (s *State) ReturnRun(a *Archived) {
	r := *a.Run
	r.Seq = s.NextRunSeq()
	s.SetRun(&r)
	for _, t := range a.Tasks {
		s.SetTaskRun(t)
	}
	if a.Pin != nil {
		s.SetPin(r.ID, a.Pin)
	}
	for _, l := range a.Logs {
		s.AddLine(l)
	}
	for _, c := range a.Chunks {
		s.AddChunk(c)
	}
	for _, l := range a.DurableLogs {
		empty := *l
		empty.Steps, empty.Open, empty.Bytes = 0, 0, 0
		s.SetDurableLog(&empty)
	}
	for _, x := range a.Steps {
		l, _ := s.StepLog(x.Task)
		s.SetDurableStep(new(*l), x)
	}
	for _, child := range a.Children {
		s.RestoreChildKey(child.Key, child.Run)
	}
	if failed, ok := s.FailedChild(r.ChildKey); ok && failed.Run == r.ID {
		s.deleteChildKey(failed.Key)
		s.RestoreChildKey(r.ChildKey, r.ID)
	}
}

// LabelCohort returns a text that identifies the worker labels from the trigger. It is a part of the cohort of each task run,
// and is empty if the trigger contained no labels.
func (r *Run) LabelCohort() string { return r.labelCohort }

// runRecord contains the run, the task run and the pin that have the same ID. Any two of them can be nil.
//
// A pin has the ID of its run, and so has the task run of a run with a single task. With a table for each, a call of a class
// would search, change and copy three large trees instead of one.
type runRecord struct {
	run  *Run
	task *TaskRun
	pin  *Pin
}

// runColumn presents one field of all records as a table of its own. It is valid for the state that has returned it.
type runColumn[K ~string, T any] struct {
	records *table.CachedMap[string, runRecord]
	size    *int
	read    func(runRecord) *T
	with    func(runRecord, *T) runRecord // returns a record with another value in the field
}

func (t *tables) runs() runColumn[RunID, Run] {
	return runColumn[RunID, Run]{
		&t.runRecords, &t.runCount,
		func(x runRecord) *Run { return x.run },
		func(x runRecord, r *Run) runRecord { return runRecord{r, x.task, x.pin} },
	}
}

func (t *tables) tasks() runColumn[TaskRunID, TaskRun] {
	return runColumn[TaskRunID, TaskRun]{
		&t.runRecords, &t.taskRunCount,
		func(x runRecord) *TaskRun { return x.task },
		func(x runRecord, task *TaskRun) runRecord { return runRecord{x.run, task, x.pin} },
	}
}

func (t *tables) pins() runColumn[RunID, Pin] {
	return runColumn[RunID, Pin]{
		&t.runRecords, &t.pinCount,
		func(x runRecord) *Pin { return x.pin },
		func(x runRecord, p *Pin) runRecord { return runRecord{x.run, x.task, p} },
	}
}

// The methods of a column work like the methods of [table.Trie] with the same names.

func (c runColumn[K, T]) Len() int { return *c.size }

func (c runColumn[K, T]) Get(id K) (*T, bool) {
	record, _ := c.records.Get(string(id))
	object := c.read(record)
	return object, object != nil
}

func (c runColumn[K, T]) Set(id K, object *T) (*T, bool) {
	record, _ := c.records.Get(string(id))
	c.records.Set(string(id), c.with(record, object))
	old := c.read(record)
	if old == nil {
		*c.size++
	}
	return old, old != nil
}

func (c runColumn[K, T]) Delete(id K) {
	record, _ := c.records.Get(string(id))
	if c.read(record) == nil {
		return
	}
	*c.size--
	if record = c.with(record, nil); record == (runRecord{}) {
		c.records.Delete(string(id))
	} else {
		c.records.Set(string(id), record)
	}
}

func (c runColumn[K, T]) Scan(visit func(K, *T) bool) { c.Ascend("", visit) }

func (c runColumn[K, T]) Ascend(pivot K, visit func(K, *T) bool) {
	c.records.Ascend(string(pivot), func(id string, record runRecord) bool {
		object := c.read(record)
		return object == nil || visit(K(id), object)
	})
}
