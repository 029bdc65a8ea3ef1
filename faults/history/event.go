package history

import "time"

// Kind is the type of an event. The part before the dot is the source of the event: a client, a worker, a node, the
// replicated state, or the lab.
type Kind string

// Events from clients. Op is the operation, and Call the id of the call. The answer to a call is another event with the
// same id. If a call has no answer, or the answer Unknown, it may take effect at any later time or never. A call that
// was Refused has no effect.
const (
	Invoke  Kind = "client.invoke"
	OK      Kind = "client.ok"
	Refused Kind = "client.refused"
	Unknown Kind = "client.unknown"
	// Subscribed records that Client starts to wait for the result of Run. While it waits, it may connect to other
	// nodes.
	Subscribed Kind = "client.subscribed"
	// Delivered records that Client received the result of Run, in Status and Output.
	Delivered Kind = "client.delivered"
	// GaveUp records that Client stopped waiting for the result of Run.
	GaveUp Kind = "client.gave-up"
	// KeyCollision records that the cluster refused to start a run for the call Call of Client, because Run has the
	// same idempotency key. Since is the time of the call.
	KeyCollision Kind = "client.key-collision"
	// StreamEnded records the end of a stream that the SDK of Client still needs. Op is the type of the stream, and
	// Status the gRPC code. Node is empty if the network or the client ended the stream. After it has reconnected, the
	// SDK requests its missing results again.
	StreamEnded Kind = "client.stream-ended"
)

// Events from workers. Workers record most of these events themselves. The lab with real processes also records events
// about a whole process: then Client is the name of the process, and WorkerAttach means that the process has started.
const (
	// Received records that the worker received the assignment of TaskRun and Attempt on its stream from Node.
	Received Kind = "worker.received"
	// TaskBegin, TaskEnd and TaskInterrupted record that the function of a task started, returned, or was interrupted
	// by a cancellation or by the end of the worker's process.
	TaskBegin       Kind = "worker.begin"
	TaskEnd         Kind = "worker.end"
	TaskInterrupted Kind = "worker.cut"
	// Report records that the worker sent a report about TaskRun and Attempt. Op is the type of the report (started,
	// completed, failed). Reported records the answer of the cluster: its Status is Accepted, RefusedAsOld, or empty if
	// the answer doesn't say which.
	Report   Kind = "worker.report"
	Reported Kind = "worker.reported"
	// StepTaken records that the function of a durable task received the result of a step. Call is the position of the
	// step, and Output its result. Op is OpSteps if a node sent the result on a stream. StepRefused records that the
	// cluster refused a step because an earlier attempt took another step there.
	StepTaken   Kind = "worker.step"
	StepRefused Kind = "worker.step-refused"
	// StepAnswered records that the cluster acknowledged a step of Attempt, and gave it the position Call. Status is
	// NotAwaited if the function doesn't wait for the result.
	StepAnswered Kind = "worker.step-answered"
	// BranchesBegan records that the function of TaskRun has parallel branches. Such a function also records AnswerSeen
	// for each answer to a step, with the Output Accepted or StepWasRefused, and ResultSeen for each result that it awaits.
	// Detail is the name of the step in the program, and Call its position.
	BranchesBegan Kind = "worker.branches-began"
	AnswerSeen    Kind = "worker.answer-seen"
	ResultSeen    Kind = "worker.result-seen"
	// ApprovalAwaited records that a branch of Run waits for an event that is only pushed after ApprovalRequested.
	ApprovalAwaited   Kind = "worker.approval-awaited"
	ApprovalRequested Kind = "worker.approval-requested"
	// FrameSent records that an SDK waits for the answer to a frame of Attempt on the stream for steps, and FrameReceived
	// records a possible answer. Op is the kind of the frame, for example FrameWait.
	FrameSent     Kind = "worker.frame-sent"
	FrameReceived Kind = "worker.frame-received"
	// WaitFailed records that the SDK with the name Detail received the failure of the wait Call.
	WaitFailed Kind = "worker.wait-failed"
	// EvictionRequested records that a waiting durable task asked to leave its worker.
	EvictionRequested Kind = "worker.eviction-requested"
	// AttemptStopped records that a node told an SDK on the stream for steps that Attempt is over. StrayMessage records
	// a message on this stream that the attempt didn't wait for. Detail describes the message.
	AttemptStopped Kind = "worker.attempt-stopped"
	StrayMessage   Kind = "worker.stray-message"
	// FenceReceived records that a task of Key has asked for a higher fence than Order, and has received Fence.
	FenceReceived Kind = "worker.fence-received"
	// Heartbeat records that Node acknowledged a heartbeat of the worker.
	Heartbeat Kind = "worker.heartbeat"

	WorkerStart  Kind = "worker.start" // the event contains the worker's Slots or Units
	WorkerStop   Kind = "worker.stop"
	WorkerFreeze Kind = "worker.freeze"
	WorkerThaw   Kind = "worker.thaw"
	// WorkerAttach and WorkerDetach record that the worker's stream of assignments from Node was opened or ended.
	WorkerAttach Kind = "worker.attach"
	WorkerDetach Kind = "worker.detach"
)

// Events from nodes, and from the lab about nodes.
const (
	NodeStart Kind = "node.start"
	// NodeStop records the end of a node's process. Detail says how it ended. Cause is the signal that the lab sent, or
	// empty.
	NodeStop Kind = "node.stop"
	// Leader records that Node was elected for Term.
	Leader Kind = "node.leader"
	// Proposed records that Node has created the log entry with Index and Term.
	Proposed Kind = "node.proposed"
	// WriteInterrupted records that the fault Cause hits the leader Node while it writes the entry with Index and Term. A
	// follower has stored the entry already.
	WriteInterrupted Kind = "node.write-interrupted"
	// Restored records that Node replaced its state with a snapshot.
	Restored Kind = "node.restored"
	// Hash records the hash of Node's state after the log entry Index, or at the sequence number Seq.
	Hash Kind = "node.hash"
)

// Events about the replicated state, in the order of the log. Each change is recorded once, when the first node has
// applied its entry.
const (
	// Pinned records that Run is pinned to Worker. From is the worker of the previous pin, and Cause the reason in the
	// state. Detail is an action that Run still needs and that Worker has not registered, or empty.
	Pinned Kind = "state.pinned"
	// Unpinned records that the pin of Run to Worker was cleared. Cause is OnLost, OpRelease or OpReplay. Detail is an
	// action, a label or a slot type that Run still needs and Worker doesn't have, or empty. If Run has the sticky key
	// Key, Cause is FollowsKey, and Mode is OnLost if its on_lost setting lets it move with finished work.
	Unpinned Kind = "state.unpinned"
	// Restarted records that all tasks of Run start again because its worker was lost and its on_lost setting is restart.
	Restarted Kind = "state.restarted"
	// Lease records a change of a worker's lease: its Epoch, Status (live, suspect or lost) and Mode. Op is OpHandOver if the worker
	// drains, and hands its keys over.
	Lease Kind = "state.lease"
	// Assigned records that TaskRun was assigned to Worker with Attempt and Epoch. Cause is the scheduler's reason.
	// Lender is the parent task run whose slots TaskRun uses, or empty. Detail is a label that TaskRun requires and
	// Worker doesn't have, or empty. Since is the time of the assignment. If a task of a SOFT run was assigned to
	// another worker than the run's, Limit is how long it had to wait for the run's worker before that.
	Assigned Kind = "state.assigned"
	// Running records that Worker started TaskRun as Attempt. Since is the time of the start, and Limit the execution
	// timeout without extensions.
	Running Kind = "state.running"
	// SlotsReleased records that TaskRun returned its slots and continues without them.
	SlotsReleased Kind = "state.slots-released"
	// Ended records the end of the assignment of TaskRun. Status is the new status of the task run, and Cause the
	// reason.
	Ended Kind = "state.ended"
	// RunFinal records that Run ended with Status and Output.
	RunFinal Kind = "state.final"
	// Replayed records that Run had ended, and that a replay made it unfinished again. Run has no result until its next
	// RunFinal.
	Replayed Kind = "state.replayed"
	// EndedAndReplayed records that Run ended and was replayed within one log entry, so that no observed state contains
	// its end. The end has released its idempotency key and its places in concurrency limits.
	EndedAndReplayed Kind = "state.ended-and-replayed"
	// DeadlineExpired records that a deadline of TaskRun, Worker or Run has expired. Cause is the name of the deadline.
	// Since is the start of the wait, and Limit the minimum time from Since until the deadline may expire.
	DeadlineExpired Kind = "state.fired"
	// Overdue records that a deadline or an assignment was due at Since plus Limit, and has not happened yet. Cause
	// describes it.
	Overdue Kind = "state.overdue"
	// ScheduleFired records that the schedule Call started Run. Detail is the tick: the time for which the schedule was
	// due. Run is empty if the schedule skipped this tick. Limit is how much later the tick is than the leader's clock.
	// If it is positive, the run started too early.
	ScheduleFired Kind = "state.schedule-fired"
	// KeyAcquired records that Run started with the idempotency key Call. Status is the status of the run. Until Limit
	// after Since (in cluster time), no other run may use the key. If Cause is STATUS, the end of Run also releases the
	// key.
	KeyAcquired Kind = "state.key-acquired"
	// EventFiltered records that a workflow with filters received the event Call. Limits contains the filters for the
	// scope of this event. The value is 1 if the filter accepts the event, and 0 otherwise.
	EventFiltered Kind = "state.event-filtered"
	// EventTriggered records that the event Call started Run. From is the id of the filter that accepted the event, or
	// empty.
	EventTriggered Kind = "state.event-triggered"
	// RateUnitsSpent records that TaskRun used units of rate limits for an attempt. Units maps the keys of the limits
	// to the used units, and Limits maps them to the units that are allowed in a time window. Since is the start of the
	// current window, and Limit its length.
	RateUnitsSpent Kind = "state.rate-units-spent"
	// RateUnitsReturned records that TaskRun returned the units in Units, because the attempt did not start.
	RateUnitsReturned Kind = "state.rate-units-returned"
	// BatchJoined records that TaskRun was assigned to Worker as a member of the batch Call, which belongs to the group
	// Detail. Limits contains the maximum number of members of a batch, and the maximum number of unfinished batches of
	// a group.
	BatchJoined Kind = "state.batch-joined"
	// StepStored records a new or changed step of the durable task TaskRun. Call is its position, and Attempt the latest
	// attempt that has taken it. Task describes the request, From is the child run, and Output is the result or empty.
	// Detail is the data of an event that has ended a wait although the wait doesn't accept it, or empty. Cause says
	// how a wait in a loop of messages has repeated, skipped or missed an event, or is empty.
	StepStored Kind = "state.step-stored"
	// StepWithdrawn records that the failed step Call of TaskRun was withdrawn, so that Attempt takes it anew. Status is
	// StepWasRefused if the step had never begun.
	StepWithdrawn Kind = "state.step-withdrawn"
	// Held records that Attempt of TaskRun ends with an eviction, and that the task tries again after a pause. Cause is
	// the reason, for example HeldForChangedCode.
	Held Kind = "state.held"
	// StepStreamClosed records that the cluster has noticed the end of the stream on which Worker sends steps.
	StepStreamClosed Kind = "state.step-stream-closed"
	// EvictedAfterStep records that TaskRun is evicted without a hold, and that the step Call of its last attempt has ended.
	EvictedAfterStep Kind = "state.evicted-after-step"
	// CannotWake records that TaskRun has the unfinished Status, and that the state contains nothing that lets it continue.
	// NotExplained records that the explanation Detail leaves out Cause, which lets the task run continue.
	CannotWake   Kind = "state.cannot-wake"
	NotExplained Kind = "state.not-explained"
	// KeyBound records that the sticky key Key is bound to Worker with Fence. Slots is the number of keys that Worker has room
	// for, or 0 if a binding needs no room. Task is the name of its free workflow, or empty. KeyUnbound records the end of this
	// binding. In one log entry, all KeyUnbound events come first.
	KeyBound   Kind = "state.key-bound"
	KeyUnbound Kind = "state.key-unbound"
	// KeyClosing records that the binding of Key has begun to close for Cause, and KeyOpened that it stays after all. In
	// KeyClosing, Unpinned and RunFinal events, Since is the time at which the leader has created the log entry.
	KeyClosing Kind = "state.key-closing"
	KeyOpened  Kind = "state.key-opened"
	// FenceRenewed records that the worker of Key has asked for a new fence, and that the key now has Fence.
	FenceRenewed Kind = "state.fence-renewed"
	// RunCreated records a new Run with the sticky key Key, which the task run TaskRun of the run Parent has started. Either may
	// be empty. Order is the number of the run. Mode is Method for the call of a class, and KeyState is Freeing for a free run.
	// If the class declares a resource, Amount is the key's amount, and Slots the number of attempts that may fail.
	RunCreated Kind = "state.run-created"
	// FreeRunCreated records that Run is a new run that frees the state of Key.
	FreeRunCreated Kind = "state.free-run-created"
	// InFinalState records an object of the final state, at the end of the history: either Run with its Status and Output,
	// or a pushed event with the id Detail.
	InFinalState Kind = "state.kept"
)

// Events from the lab.
const (
	FaultBegin Kind = "fault.begin"
	FaultEnd   Kind = "fault.end"
	// FaultsEnded records that the lab has ended all faults.
	FaultsEnded Kind = "lab.healed"
	// KeyRestored records that the lab has started a task of the sticky key Key in the state from a backup.
	KeyRestored Kind = "lab.key-restored"
	// TestEnded records the end of the test: all runs have ended, or the lab has stopped waiting for them. Only events
	// about the final state and about the shutdown of the processes follow.
	TestEnded Kind = "lab.rest"
)

// Operations: values of Event.Op.
const (
	OpTrigger   = "trigger"
	OpCancel    = "cancel"
	OpReplay    = "replay"
	OpEvent     = "event"
	OpRead      = "read"
	OpDrain     = "drain"
	OpResume    = "resume"
	OpRelease   = "release"
	OpMove      = "move"
	OpStarted   = "started"
	OpCompleted = "completed"
	OpFailed    = "failed"

	OpCancelAll        = "cancel-all"   // cancel a run and its children
	OpCancelTasks      = "cancel-tasks" // cancel some task runs of a run
	OpSetWorkflow      = "set-workflow" // change the settings of a workflow
	OpSettings         = "settings"
	OpPutKey           = "put-key"
	OpAudit            = "audit"
	OpRevokeToken      = "revoke-token"
	OpIssueToken       = "issue-token"
	OpPutSchedule      = "put-schedule"
	OpToggleSchedule   = "toggle-schedule" // enable or disable a schedule
	OpDeleteSchedule   = "delete-schedule"
	OpPutRateLimit     = "put-rate-limit"
	OpDeleteRateLimit  = "delete-rate-limit"
	OpPauseRateLimit   = "pause-rate-limit"
	OpResumeRateLimit  = "resume-rate-limit"
	OpPublish          = "publish"
	OpUpload           = "upload"
	OpResetTopic       = "reset-topic"
	OpDeleteTopic      = "delete-topic"
	OpReleaseKey       = "release-key"
	OpReleaseStickyKey = "release-sticky-key"
	OpReportTraffic    = "report-traffic"
	OpDiscardState     = "discard-state" // cancel the free run Run
	OpRenewFence       = "renew-fence"
	OpRestoreTask      = "restore-task"   // queue a durable task that has left its worker
	OpApprove          = "approve"        // push the event that a durable task has asked for
	OpPauseWorkflow    = "pause-workflow" // pause or unpause a workflow
	OpBackup           = "backup"
	OpPutFilter        = "put-filter"
	OpDeleteFilter     = "delete-filter"
	OpPutWebhook       = "put-webhook"
	OpDeleteWebhook    = "delete-webhook"
	OpCallWebhook      = "call-webhook"
	OpDeleteWorkflow   = "delete-workflow"
	OpRegisterWorkflow = "register-workflow"
	OpCreateTenant     = "create-tenant"
	OpDeleteTenant     = "delete-tenant" // delete a tenant with all its data
	OpSecondTenant     = "second-tenant" // any call of the second tenant

	// Streams of an SDK.
	OpListen  = "listen"  // assignments
	OpResults = "results" // results of runs
	OpWatch   = "watch"   // events of one run
	OpSteps   = "steps"   // steps of durable tasks

	// Calls with which a worker process or its agent reports changes of the process.
	OpLeave    = "leave"
	OpHandOver = "hand-over"
	OpLabel    = "label"
	OpExit     = "exit"

	// Calls that a task makes about its own attempt.
	OpCancelled          = "cancelled"
	OpFailedWithoutRetry = "failed-without-retry"
	OpExtend             = "extend" // extend the execution timeout by Limit
	OpReleaseSlots       = "release-slots"
	OpLog                = "log"
	OpStream             = "stream"
)

// OnLost is the Cause of an Unpinned event if the on_lost setting of the run cleared the pin.
const OnLost = "on-lost"

// FollowsKey is the Cause of an Unpinned event if the sticky key of the run leaves its worker.
const FollowsKey = "follows-key"

// Values of Event.KeyState.
const (
	Cold    = "cold"
	Warm    = "warm"
	Away    = "away"
	Freeing = "freeing" // the task belongs to a free run
)

// Method is the Mode of a RunCreated event if the run is the call of a class.
const Method = "method"

// IgnoresCancellation is the Detail of a WorkerStart event if the worker's SDK can't cancel running tasks.
const IgnoresCancellation = "ignores cancellation"

// NoOutput replaces the output of a task without an output in the results that SDKs receive. Such results contain no
// status.
const NoOutput = "!"

// Values of Status in a Reported event.
const (
	Accepted     = "accepted"
	RefusedAsOld = "fenced"
)

// Values of Event.Strategy.
const (
	Soft = "SOFT"
	Hard = "HARD"
)

// Final values of Event.Status, for runs and task runs.
const (
	Completed = "COMPLETED"
	Failed    = "FAILED"
	Cancelled = "CANCELLED"
	Skipped   = "SKIPPED"
)

// Evicted is the Status of an Ended event if a durable task now waits without a worker.
const Evicted = "EVICTED"

// StepWasRefused is the Status of a StepWithdrawn event if the cluster had refused the step.
const StepWasRefused = "refused"

// NotAwaited is the Status of a StepAnswered event if the function doesn't wait for the result of the step.
const NotAwaited = "not-awaited"

// Values of Op in the events FrameSent and FrameReceived. A request and its acknowledgement have the same value.
const (
	FrameWait     = "wait"
	FrameChildren = "children"
	FrameMemo     = "memo"
	FrameEviction = "eviction"
	FrameError    = "error"
	FrameStop     = "stop"
	FrameLost     = "lost" // no frame: the stream has ended, or the function that took the step was cancelled
)

// Values of Cause in a Held event.
const (
	HeldForChangedCode = "changed-code" // the attempt took another step than the stored ones
	HeldForMissingStep = "missing-step" // the attempt has not repeated a stored step
	HeldForRoom        = "room"         // there was no room for a step
	HeldForStop        = "stop"         // the worker was draining or stopping, or its stream of steps stayed closed
)

// Values of Status and Mode in a Lease event.
const (
	LeaseLive    = "live"
	LeaseSuspect = "suspect"
	LeaseLost    = "lost"
	ModeActive   = "active"
	ModePaused   = "paused"
	ModeDraining = "draining"
)

// Values of Cause in a Lease event for the end of a drain.
const (
	Drained       = "DRAINED"
	DrainDeadline = "DRAIN_DEADLINE"
)

// Event is one event of a history. All kinds of events use this type. Fields that a kind doesn't use are empty, and are
// not written to files.
type Event struct {
	// At is the time since the start of the history. It doesn't depend on the nodes' wall clocks.
	At   time.Duration `json:"at"`
	Kind Kind          `json:"kind"`

	Node   string `json:"node,omitempty"`
	Client string `json:"client,omitempty"`
	Op     string `json:"op,omitempty"`
	Call   string `json:"call,omitempty"`

	Worker      string `json:"worker,omitempty"`
	Incarnation string `json:"incarnation,omitempty"`
	// Tenant is the tenant of the run or the task run, or of the worker in a Lease event.
	Tenant  string `json:"tenant,omitempty"`
	Run     string `json:"run,omitempty"`
	TaskRun string `json:"task_run,omitempty"`
	Task    string `json:"task,omitempty"`
	Attempt int32  `json:"attempt,omitempty"`
	Epoch   int64  `json:"epoch,omitempty"`
	Lender  string `json:"lender,omitempty"`
	Slots   int    `json:"slots,omitempty"`
	// Units maps slot types to numbers of slots: the slots that a new worker has, or the slots that an assignment uses.
	// If Units is nil, the worker has Slots slots of the default type, and an assignment uses one slot. In events about
	// rate limits, Units maps the keys of the limits to numbers of units.
	Units map[string]int `json:"units,omitempty"`
	// Limits maps the name of each concurrency limit for an assignment to its maximum. Limits whose names begin with
	// "task" count task runs, and other limits count runs. Some other kinds of events use this field for other limits.
	Limits map[string]int `json:"limits,omitempty"`
	// Parent is the run whose task triggers the new run.
	Parent string `json:"parent,omitempty"`

	// Key is a sticky key with its space, such as "chat/17". In Assigned and TaskBegin events, KeyState and Fence are the
	// values that the task is told.
	Key      string `json:"key,omitempty"`
	KeyState string `json:"key_state,omitempty"`
	Fence    int64  `json:"fence,omitempty"`

	// Step is the number of a step of a durable task, from 1. In a replay, it is the first step to take again, or 0 if
	// all steps keep their results. Order is n for the nth wait or child run of the task that has ended.
	Step  int64 `json:"step,omitempty"`
	Order int64 `json:"order,omitempty"`

	Term  uint64 `json:"term,omitempty"`
	Index uint64 `json:"index,omitempty"`
	Seq   uint64 `json:"seq,omitempty"`
	Hash  string `json:"hash,omitempty"`

	Strategy string `json:"strategy,omitempty"`
	From     string `json:"from,omitempty"`
	Cause    string `json:"cause,omitempty"`
	Status   string `json:"status,omitempty"`
	Mode     string `json:"mode,omitempty"`
	Output   string `json:"output,omitempty"`
	Detail   string `json:"detail,omitempty"`

	// Since and Limit describe a deadline: the start of the wait, and the minimum time from then until the deadline may
	// expire.
	Since time.Duration `json:"since,omitempty"`
	Limit time.Duration `json:"limit,omitempty"`
	// Due is when the deadline must expire, if that is later than Limit after Since.
	Due time.Duration `json:"due,omitempty"`

	// Data is the content of a stored key, or a change of it. Wall is a time of the leader's clock, from the start of the history.
	Data *KeyData      `json:"data,omitempty"`
	Wall time.Duration `json:"wall,omitempty"`

	Class  *ClassOptions `json:"class,omitempty"`
	Folder *Folder       `json:"folder,omitempty"`

	// Amount is a part of a resource, in thousandths. Candidates contains the IDs of workers.
	Amount     int64    `json:"amount,omitempty"`
	Room       *Room    `json:"room,omitempty"`
	Candidates []string `json:"candidates,omitempty"`
}

// History is a list of events in the order in which they were recorded.
type History []Event

// Final reports whether status is a final status of a run or task run.
func Final(status string) bool {
	switch status {
	case Completed, Failed, Cancelled, Skipped:
		return true
	}
	return false
}
