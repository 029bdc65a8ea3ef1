package cause

// Verbatim is the code of a reason that consists of text from a person or a program. The text is the argument.
const Verbatim Code = "VERBATIM"

// RegisteredAgain is the code for [Registered] if the process has registered again.
const RegisteredAgain Code = "REGISTERED/AGAIN"

// Codes for why a lease has become suspect or was lost. The part before the slash is the name of the [Lease] cause.
const (
	SilentNow            Code = "SILENT/NOW"
	SilentFor            Code = "SILENT/FOR"
	NeverAttached        Code = "SILENT/NEVER_ATTACHED"
	SilentEverywhere     Code = "SILENT/EVERYWHERE"
	SilentSinceStream    Code = "SILENT_AFTER_STREAM/FOR"
	NoStreamFor          Code = "NO_STREAM/FOR"
	ProcessSaidGoodbye   Code = "PROCESS_GONE/GOODBYE"
	ProcessAnswersNobody Code = "PROCESS_GONE/UNREACHED"
	ShuttingDown         Code = "UNSUBSCRIBED/BUSY"
	TasksAbandoned       Code = "UNSUBSCRIBED/SILENT"
	MainProcessDied      Code = "UNSUBSCRIBED/KILLED"
)

// Codes for how a worker's stream ended: the worker or the network broke it, or the node closed it.
const (
	StreamBroke   Code = "STREAM_ENDED/BROKE"
	StreamEndedBy Code = "STREAM_ENDED/BY_NODE"
)

// Codes for why the node with a worker's stream is gone.
const (
	NodeDead         Code = "NODE_GONE/DEAD"
	NodeLeft         Code = "NODE_GONE/LEFT"
	NodeNotInCluster Code = "NODE_GONE/NOT_IN_CLUSTER"
	NodeRestarted    Code = "NODE_GONE/RESTARTED"
	ClusterRestored  Code = "NODE_GONE/RESTORED"
	ClusterRecovered Code = "NODE_GONE/RECOVERED"
)

// Lasting reasons why a worker can't run a task: it has not registered the action, lacks a required label, or has too
// few slots in total.
const (
	ActionMissing Code = "ACTION_MISSING"
	LabelMissing  Code = "LABEL_MISSING"
	SlotsTooFew   Code = "SLOTS_TOO_FEW"
)

// Temporary reasons why a worker accepts no task runs.
const (
	LeaseNotLive   Code = "LEASE_NOT_LIVE"
	WorkerStopped  Code = "LEASE_NOT_LIVE/STOPPED"
	WorkerDrained  Code = "WORKER_DRAINED"
	WorkerPaused   Code = "WORKER_PAUSED"
	WorkerDraining Code = "WORKER_DRAINING"
	SlotsTaken     Code = "SLOTS_TAKEN"

	StepStreamClosed Code = "STEP_STREAM_CLOSED"
)

// Reasons why a task run waits.
const (
	NotWaiting           Code = "NONE"
	ParentsPending       Code = "PARENTS_PENDING"
	FailurePending       Code = "PARENTS_PENDING/FAILURE"
	ConditionsPending    Code = "CONDITIONS_PENDING"
	StepsPending         Code = "CONDITIONS_PENDING/STEPS"
	StepsPendingOnWorker Code = "CONDITIONS_PENDING/WORKER"
	StepsInterrupted     Code = "STEPS_INTERRUPTED"
	CodeChanged          Code = "CODE_CHANGED"
	StepNotRepeated      Code = "STEP_NOT_REPEATED"
	StepWaitsForRoom     Code = "STEP_WAITS_FOR_ROOM" //nolint:gosec // a code, and no credential
	ChildPending         Code = "CHILD_PENDING"
	SleepPending         Code = "SLEEP_PENDING"
	EventPending         Code = "EVENT_PENDING"
	EventScopePending    Code = "EVENT_PENDING/SCOPE"
	EventsDropped        Code = "EVENT_PENDING/DROPPED"
	EventMatchPending    Code = "EVENT_PENDING/MATCH"
	VerdictPending       Code = "VERDICT_PENDING"
	KeyPending           Code = "VERDICT_PENDING/KEY"
	LimitFull            Code = "CONCURRENCY_LIMIT"
	RateLimited          Code = "RATE_LIMIT"
	RateUnknown          Code = "RATE_LIMIT/UNKNOWN"
	RateTooLow           Code = "RATE_LIMIT/TOO_LOW"
	RatePaused           Code = "RATE_LIMIT/PAUSED"
	BatchPending         Code = "BATCH_PENDING"
	BatchGroupFull       Code = "BATCH_PENDING/GROUP"
	WorkflowPaused       Code = "WORKFLOW_PAUSED"
	PausedUntil          Code = "WORKFLOW_PAUSED/UNTIL"
	RetryBackoff         Code = "RETRY_BACKOFF"
	CrashPause           Code = "RETRY_BACKOFF/LOST_WORKERS"
	StepInDoubt          Code = "HELD_IN_DOUBT"
	MethodInDoubt        Code = "HELD_IN_DOUBT/METHOD"
	DispatchedNotStarted Code = "DISPATCHED_NOT_STARTED"
	WorkerSuspect        Code = "WORKER_SUSPECT"

	PinWorkerForgotten Code = "PIN_WORKER_LOST/FORGOTTEN"
	PinAgentLost       Code = "PIN_WORKER_LOST/AGENT"
	PinPlaceEmpty      Code = "PIN_WORKER_LOST/PLACE"
	PinWorkerStopped   Code = "PIN_WORKER_LOST/STOPPED"
	PinAgentStopped    Code = "PIN_WORKER_LOST/AGENT_STOPPED"
	PinPlaceStopped    Code = "PIN_WORKER_LOST/PLACE_STOPPED"
	PinLeaseDrained    Code = "PIN_WORKER_LOST/DRAINED"
	PinWorkerLost      Code = "PIN_WORKER_LOST"
	PinStateGone       Code = "PIN_STATE_GONE"
	PinWorkerTooSmall  Code = "SLOT_COST_TOO_BIG/PIN"
	PinLabelsUnmet     Code = "PIN_AFFINITY_CONFLICT"
	PinStreamDown      Code = "PIN_STREAM_DOWN"
	PinWorkerDrained   Code = "PIN_WORKER_DRAINING/DRAINED"
	PinWorkerDraining  Code = "PIN_WORKER_DRAINING"
	PinWorkerPaused    Code = "PIN_WORKER_PAUSED"
	PinWorkerFull      Code = "PIN_WORKER_FULL"
	BehindInQueue      Code = "BEHIND_IN_QUEUE"
	NextInLine         Code = "BEHIND_IN_QUEUE/NEXT"

	PinStepStreamClosed Code = "STEP_STREAM_CLOSED/PIN"
	NoStepStream        Code = "STEP_STREAM_CLOSED/ALL"

	NoWorkerRegistered  Code = "NO_WORKER_REGISTERED"
	NoWorkerAlive       Code = "NO_WORKER_ALIVE"
	NoWorkerFree        Code = "NO_WORKER_FREE"
	LabelsUnmet         Code = "AFFINITY_UNMET"
	SlotCostTooBig      Code = "SLOT_COST_TOO_BIG"
	NoWorkerForAllTasks Code = "NO_WORKER_FOR_ALL_TASKS"
	WorkerLacks         Code = "WORKER_LACKS"
	SlotsFull           Code = "SLOTS_FULL"
	NoRoomForRun        Code = "BEHIND_IN_QUEUE/RUN"

	LabelsUnmetByAll     Code = "AFFINITY_UNMET/ALL"
	SlotCostTooBigForAll Code = "SLOT_COST_TOO_BIG/ALL"
)

// Problems of the cluster or of one of its nodes.
const (
	NoQuorum        Code = "NO_QUORUM"
	LeaderSettling  Code = "LEADER_SETTLING"
	NodeUnreachable Code = "NODE_UNREACHABLE"
	NodeWithoutVote Code = "NODE_WITHOUT_VOTE"
	NodeAbstains    Code = "NODE_ABSTAINS"
	DiskFails       Code = "DISK_FAILS"
)

// RepinnedWhenLost is the reason for releasing a pin when the cluster does so because of the run's on_lost setting.
const RepinnedWhenLost Code = "ON_LOST_REPIN"

// RestartedWhenLost is the reason for starting a run again because its worker was lost, if its on_lost setting is
// restart. RestartsUsedUp is the reason why such a run fails when it has started again too often.
const (
	RestartedWhenLost Code = "ON_LOST_RESTART"
	RestartsUsedUp    Code = "PIN_LOST/RESTARTS"
)

// Codes for calls that are refused because of a durable task or one of its steps.
const (
	StepDiffers              Code = "STEP_DIFFERS"
	ChildInputDiffers        Code = "STEP_DIFFERS/INPUT"
	ConditionDiffers         Code = "STEP_DIFFERS/CONDITION"
	MemoKeyDiffers           Code = "STEP_DIFFERS/MEMO"
	StepUnknown              Code = "STEP_UNKNOWN"
	StepsTooMany             Code = "STEPS_TOO_MANY"
	OpenStepsTooMany         Code = "STEPS_TOO_MANY/OPEN"
	StepsTooLarge            Code = "STEPS_TOO_LARGE"
	StepResultTooLarge       Code = "STEPS_TOO_LARGE/RESULT"
	StepConditionsOutOfRange Code = "STEP_CONDITIONS_OUT_OF_RANGE"
	ChildIndexTaken          Code = "STEP_DIFFERS/CHILD_INDEX"
	ChildResultGone          Code = "CHILD_RESULT_GONE"
	EventWasDropped          Code = "EVENT_DROPPED"
	TimeoutInStep            Code = "EXECUTION_TIMEOUT/STEP"
	ParentOther              Code = "PARENT_OTHER"
	MemoKeyTooLong           Code = "MEMO_KEY_TOO_LONG"
	BranchUnknown            Code = "BRANCH_UNKNOWN"
	BranchesTooMany          Code = "BRANCHES_TOO_MANY"
	TaskWithoutSteps         Code = "TASK_WITHOUT_STEPS"
)

// StateStillUsed is the reason for cancelling a cleanup run, because the run whose state it would free has returned to
// the worker.
const StateStillUsed Code = "STATE_STILL_USED"

// Codes for calls that are refused because of an invalid argument.
const (
	MustBeUUID        Code = "MUST_BE_UUID"
	MustBeTokenID     Code = "MUST_BE_UUID/TOKEN" //nolint:gosec // a code, and no credential
	MustBeWorkerID    Code = "MUST_BE_UUID/WORKER"
	MustNotBeNegative Code = "MUST_NOT_BE_NEGATIVE"
	NegativeDeadline  Code = "MUST_NOT_BE_NEGATIVE/DEADLINE"
	NegativeSetting   Code = "MUST_NOT_BE_NEGATIVE/SETTING"
	MustBePositive    Code = "MUST_BE_POSITIVE"
	MustBeLonger      Code = "MUST_BE_POSITIVE/DURATION"
	EventKeyMissing   Code = "MUST_NOT_BE_EMPTY/EVENT_KEY"
	AwaitedKeyMissing Code = "MUST_NOT_BE_EMPTY/AWAITED_EVENT"
	WorkflowNameEmpty Code = "MUST_NOT_BE_EMPTY/WORKFLOW"
	TaskNameEmpty     Code = "MUST_NOT_BE_EMPTY/TASK"
	ActionNameEmpty   Code = "MUST_NOT_BE_EMPTY/ACTION"
	PinReasonMissing  Code = "MUST_NOT_BE_EMPTY/REASON"
	ActMissing        Code = "MUST_NOT_BE_EMPTY/ACT"
	ModeUnknown       Code = "WORKER_MODE_UNKNOWN"
	OnLostUnknown     Code = "ON_LOST_UNKNOWN"
	PriorityUnknown   Code = "PRIORITY_OUT_OF_RANGE"
	TenantNameEmpty   Code = "MUST_NOT_BE_EMPTY/TENANT"
	NegativeLimit     Code = "MUST_NOT_BE_NEGATIVE/LIMIT"
	BootstrapMissing  Code = "BOOTSTRAP_INCOMPLETE"
	KeyIncomplete     Code = "KEY_INCOMPLETE"
	KeyUnknown        Code = "KEY_UNKNOWN"
	LevelUnknown      Code = "LEVEL_UNKNOWN"
)

// Codes for calls that need a feature which the cluster has only after its upgrade. Nodes refuse these calls before they
// reach the log.
const (
	NodesTooOld    Code = "UPGRADE_UNFINISHED/OLD_NODES"
	LevelRisesSoon Code = "UPGRADE_UNFINISHED/SOON"
)

// Codes for workflow definitions that are refused because they are invalid.
const (
	DefinitionUnreadable Code = "DEFINITION_UNREADABLE"
	StickyUnknown        Code = "STICKY_UNKNOWN"
	TasksMissing         Code = "TASKS_MISSING"
	TaskNameTaken        Code = "NAME_TAKEN/TASK"
	TaskNameAlike        Code = "NAME_TAKEN/TASK_CASE"
	WorkflowNameAlike    Code = "NAME_TAKEN/WORKFLOW_CASE"
	TaskParentUnknown    Code = "PARENT_UNKNOWN"
	ParentsInCircle      Code = "PARENTS_IN_CIRCLE"
	ConditionNoParent    Code = "CONDITION_PARENT_UNKNOWN"
	ConditionKind        Code = "CONDITION_KIND_UNKNOWN"
	ConditionAction      Code = "CONDITION_ACTION_UNKNOWN"
	LimitUnnamed         Code = "MUST_NOT_BE_EMPTY/SHARED_LIMIT"
	LimitOfBoth          Code = "SHARED_LIMIT_TWICE/RUN_AND_TASK"
	LimitTwice           Code = "SHARED_LIMIT_TWICE"
	LimitAtOdds          Code = "SHARED_LIMIT_AT_ODDS"
	LimitLevel           Code = "SHARED_LIMIT_AT_ODDS/RUN_AND_TASK"
)

// Codes for calls that are refused because an object doesn't exist.
const (
	TenantUnknown        Code = "TENANT_UNKNOWN"
	ActTenantUnknown     Code = "TENANT_UNKNOWN/ACT"
	TenantNotHere        Code = "TENANT_UNKNOWN/NAME"
	WorkflowUnknown      Code = "WORKFLOW_UNKNOWN"
	TriggerUnknown       Code = "WORKFLOW_UNKNOWN/TRIGGER"
	RunUnknown           Code = "RUN_UNKNOWN"
	CancelledUnknown     Code = "RUN_UNKNOWN/CANCEL"
	ReplayedUnknown      Code = "RUN_UNKNOWN/REPLAY"
	TaskRunUnknown       Code = "TASK_RUN_UNKNOWN"
	TaskRunNotFound      Code = "TASK_RUN_UNKNOWN/HELD"
	WorkerUnknown        Code = "WORKER_UNKNOWN"
	WorkerNotHere        Code = "WORKER_UNKNOWN/TENANT"
	RunNotHere           Code = "RUN_UNKNOWN/TENANT"
	TaskRunNotHere       Code = "TASK_RUN_UNKNOWN/TENANT"
	DesiredWorkerUnknown Code = "WORKER_UNKNOWN/DESIRED"
	PinMissing           Code = "PIN_MISSING"
)

// ReassignmentsUsedUp is the reason why a task run fails that has lost more attempts than its task allows. StepsStayedClosed
// is one kind of such a loss.
const (
	ReassignmentsUsedUp Code = "REQUEUES/TASK"
	RanAtMostOnce       Code = "REQUEUES/AT_MOST_ONCE" // the same for a method
	StepsStayedClosed   Code = "STEP_STREAM_CLOSED/LASTING"
)

// Codes for runs that can't start on the worker that their metadata names.
const (
	NamedWorkerUnknown      Code = "WORKER_UNKNOWN/NAMED"
	NamedWorkerAmbiguous    Code = "WORKER_AMBIGUOUS"
	NamedWorkerEnded        Code = "NAMED_WORKER_ENDED"
	NamedWorkerDraining     Code = "NAMED_WORKER_DRAINING"
	NamedWorkerStopping     Code = "NAMED_WORKER_STOPPING"
	NamedWorkerLacksKey     Code = "NAMED_WORKER_LACKS_KEY"
	NamedWorkerContradicted Code = "TWO_DESIRED_WORKERS"
	ReplayLacksWorker       Code = "REPLAY_LACKS_WORKER"
)

// Codes for calls that are refused because of the present state of an object. For example, the run has already ended.
const (
	RunOver              Code = "RUN_OVER"
	RunAtWork            Code = "RUN_AT_WORK"
	WorkflowHasRuns      Code = "WORKFLOW_HAS_RUNS"
	QueueTTLOutOfRange   Code = "QUEUE_TTL_OUT_OF_RANGE"
	WorkflowServed       Code = "WORKFLOW_IS_SERVED"
	WorkflowNotServed    Code = "FEATURE_NOT_SERVED"
	WorkflowNotSticky    Code = "WORKFLOW_NOT_STICKY"
	CleanupNotHard       Code = "CLEANUP_NOT_HARD"
	CleanupUnfit         Code = "CLEANUP_UNFIT"
	DesiredWorkerUnfit   Code = "WORKER_UNFIT/DESIRED"
	TargetWorkerUnfit    Code = "WORKER_UNFIT/MOVE"
	TargetLeaseNotLive   Code = "LEASE_NOT_LIVE/MOVE"
	TargetWorkerInactive Code = "WORKER_NOT_ACTIVE"
	OperatorSetMode      Code = "OPERATOR_SET_MODE"
	TaskRunNotHeld       Code = "TASK_RUN_NOT_HELD"
	TenantNameTaken      Code = "NAME_TAKEN/TENANT"
	TenantHasRuns        Code = "TENANT_HAS_RUNS"
	TenantOperates       Code = "TENANT_OPERATES"
)

// Codes for calls that are refused because the calling process is not allowed to act for the worker or the task run.
// For example, a newer process has replaced it.
const (
	IdentityTaken     Code = "IDENTITY_TAKEN"
	WorkerSuperseded  Code = "WORKER_SUPERSEDED"
	ProcessReplaced   Code = "PROCESS_REPLACED"
	NotTheWorker      Code = "NOT_THE_WORKER"
	NotTheHolder      Code = "NOT_THE_HOLDER"
	AnotherStreamOpen Code = "ANOTHER_STREAM_OPEN"
)

// Codes for commands that became outdated before they were applied, for example because the attempt has ended.
const (
	AttemptOver      Code = "ATTEMPT_OVER"
	AttemptLost      Code = "ATTEMPT_OVER/ERA"
	LeaseChanged     Code = "LEASE_CHANGED"
	TaskRunNotQueued Code = "TASK_RUN_NOT_QUEUED"
	EpochOver        Code = "EPOCH_OVER"
	CaseClosed       Code = "CASE_CLOSED"
	NothingToLend    Code = "NOTHING_TO_LEND"
	WorkerRejects    Code = "WORKER_REJECTS"
	WorkerNotForAll  Code = "WORKER_NOT_FOR_ALL_TASKS"
	PinnedElsewhere  Code = "PINNED_ELSEWHERE"
	PinNotLoose      Code = "PIN_NOT_LOOSE"
	PatienceNotOver  Code = "PATIENCE_NOT_OVER"
	NoPlace          Code = "NO_PLACE_AT_LIMIT"
)

// Codes for calls that are refused because an argument is too large. Repeating the call does not help.
const (
	WorkerTooLarge     Code = "TOO_LARGE/WORKER"
	LabelsTooMany      Code = "TOO_LARGE/LABELS"
	WishesTooMany      Code = "TOO_LARGE/WISHES"
	DefinitionTooLarge Code = "TOO_LARGE/DEFINITION"
	WorkflowTooLarge   Code = "TOO_LARGE/WORKFLOW"
	PatternsTooMany    Code = "TOO_LARGE/PATTERNS"
	EventsOnPatterns   Code = "TOO_LARGE/EVENTS_ON_PATTERNS"
	EventsReachTooMany Code = "TOO_LARGE/EVENTS"
	RunsTooMany        Code = "TOO_LARGE/RUNS"
	TenantNameTooLong  Code = "TOO_LARGE/TENANT"
)

// Codes for calls that are refused because of a limit of the cluster. The call may succeed later.
const (
	NoRoomForWorkers     Code = "NO_ROOM/WORKERS"
	NoRoomForDefinitions Code = "NO_ROOM/DEFINITIONS"
	NoRoomForConditions  Code = "NO_ROOM/CONDITIONS"
	NoRoomForEvents      Code = "NO_ROOM/EVENTS"
	NoRoomForPayloads    Code = "NO_ROOM/PAYLOADS"
	NoRoomForRuns        Code = "NO_ROOM/RUNS"
	NoRoomForOutput      Code = "NO_ROOM/OUTPUT"
	NoRoomForRevocations Code = "NO_ROOM/REVOCATIONS"
	NoRoomForTokens      Code = "NO_ROOM/TOKENS"
	NoRoomForEndless     Code = "NO_ROOM/ENDLESS_REVOCATIONS"
	NoRoomForTenants     Code = "NO_ROOM/TENANTS"
)

// Codes for calls that are refused because of a limit of the tenant, or because the cluster is nearly full and the
// tenant has used its share.
const (
	TenantLiveRuns     Code = "TENANT_LIMIT/LIVE_RUNS"
	TenantLiveBytes    Code = "TENANT_LIMIT/LIVE_BYTES"
	TenantNewRuns      Code = "TENANT_LIMIT/NEW_RUNS"
	TenantShareOfRuns  Code = "TENANT_SHARE/RUNS"
	TenantShareOfBytes Code = "TENANT_SHARE/BYTES"
	// Each tenant has only a fair share of these resources. There is no fixed limit for one tenant.
	TenantShareOfTasks       Code = "TENANT_SHARE/TASK_RUNS"
	TenantShareOfWorkers     Code = "TENANT_SHARE/WORKERS"
	TenantShareOfDefinitions Code = "TENANT_SHARE/DEFINITIONS"
)

// Codes for problems with idempotency keys, and with other expressions that a node evaluates before a run starts.
const (
	VerdictOld          Code = "VERDICT_OLD"
	IdempotencyKeyTaken Code = "IDEMPOTENCY_KEY_TAKEN"
	KeyOfAnother        Code = "IDEMPOTENCY_KEY_TAKEN/RELEASE"
	KeyTwice            Code = "IDEMPOTENCY_KEY_TAKEN/SAME_STEP"
	KeyFree             Code = "IDEMPOTENCY_KEY_FREE"
	KeyBroken           Code = "IDEMPOTENCY_KEY_FAILED"
	EventWithoutRun     Code = "EVENT_WITHOUT_RUN"
	KeyEmpty            Code = "MUST_NOT_BE_EMPTY/IDEMPOTENCY_KEY"
	KeyTooLong          Code = "TOO_LARGE/IDEMPOTENCY_KEY"
	NoRoomForKey        Code = "NO_ROOM/IDEMPOTENCY_KEYS"
	TTLMissing          Code = "MUST_BE_POSITIVE/IDEMPOTENCY_TTL"
	MethodIsNone        Code = "IDEMPOTENCY_METHOD_UNKNOWN"
)

// Reasons why a task run with a sticky key waits.
const (
	KeyClosing      Code = "KEY_CLOSING"
	KeyStuck        Code = "KEY_STUCK"
	KeyWorkerAway   Code = "KEY_WORKER_AWAY"
	KeyLineFull     Code = "BEHIND_IN_QUEUE/KEY"
	WorkersAtMax    Code = "NO_ROOM_FOR_KEY"
	WorkerAtMax     Code = "NO_ROOM_FOR_KEY/WORKER"
	WorkersKeepKeys Code = "NO_ROOM_FOR_KEY/NO_EVICTION"
	WorkersOutdated Code = "NEWER_VERSION_AWAITED"
	WorkerOutdated  Code = "NEWER_VERSION_AWAITED/WORKER"
	WorkerAvoided   Code = "WORKER_AVOIDED"
)

// Reasons for cancelling the free run of a sticky key.
const (
	KeyStillUsed  Code = "STATE_STILL_USED/KEY"
	KeyWorkerLost Code = "KEY_WORKER_LOST"
)

// Codes for calls that are refused because of a sticky key.
const (
	StickyKeyBroken       Code = "STICKY_KEY_FAILED"
	StickyKeyEmpty        Code = "MUST_NOT_BE_EMPTY/STICKY_KEY"
	StickyKeyTooLong      Code = "TOO_LARGE/STICKY_KEY"
	StickyKeyNotText      Code = "STICKY_KEY_NOT_TEXT"
	StickyKeyUnbound      Code = "STICKY_KEY_UNKNOWN"
	StickyKeyInUse        Code = "STICKY_KEY_IN_USE"
	TaskWithoutFence      Code = "TASK_WITHOUT_FENCE"
	FenceUnknown          Code = "FENCE_UNKNOWN"
	StickyKeyInCode       Code = "STICKY_KEY_IS_DECLARED"
	StickyKeyOfBatch      Code = "STICKY_KEY_OF_BATCH"
	StickyKeyDecides      Code = "STICKY_KEY_DECIDES"
	KeySpaceInvalid       Code = "KEY_SPACE_INVALID"
	KeyOptionUnknown      Code = "KEY_OPTION_UNKNOWN"
	KeyMaxOutOfRange      Code = "KEY_OPTION_OUT_OF_RANGE/MAX"
	KeyTimeOutOfRange     Code = "KEY_OPTION_OUT_OF_RANGE/TIME"
	FreeWorkflowNotRun    Code = "FREE_WORKFLOW_UNFIT/WORKER"
	FreeWorkflowUnfit     Code = "FREE_WORKFLOW_UNFIT"
	DrainKeysUnknown      Code = "DRAIN_KEYS_UNKNOWN"
	FreeRunNotCancelled   Code = "FREE_RUN_NOT_CANCELLED"
	FreeWorkflowStarted   Code = "FREE_WORKFLOW_NOT_STARTED"
	FreeWorkflowNeeded    Code = "FREE_WORKFLOW_NEEDED"
	FreeRunNotRepeated    Code = "FREE_RUN_NOT_REPEATED"
	NoRoomForStickyKeys   Code = "NO_ROOM/STICKY_KEYS"
	TenantStickyKeysLimit Code = "TENANT_LIMIT/STICKY_KEYS"
)

// Codes for stored classes and their timers.
const (
	StoredKeyTooLarge    Code = "TOO_LARGE/STORED_KEY"
	StoredFieldsTooMany  Code = "TOO_LARGE/STORED_FIELDS"
	KeyTimersTooMany     Code = "TOO_LARGE/KEY_TIMERS"
	KeyListsTooMany      Code = "TOO_LARGE/KEY_LISTS"
	ListUploadGone       Code = "COMMIT_UNFIT/UPLOAD"
	NoRoomForState       Code = "NO_ROOM/STORED_STATE"
	NoDiskForState       Code = "NO_ROOM/DISK"
	NoMemoryForState     Code = "NO_ROOM/STORED_MEMORY"
	NoRoomForKeyEvents   Code = "NO_ROOM/KEY_EVENTS"
	NoRoomForImport      Code = "NO_ROOM/IMPORT"
	TenantStoredBytes    Code = "TENANT_LIMIT/STORED_BYTES"
	CommitMissing        Code = "COMMIT_UNFIT/MISSING"
	CommitUnexpected     Code = "COMMIT_UNFIT/UNEXPECTED"
	AppendWithoutList    Code = "COMMIT_UNFIT/APPEND"
	StoredKeyExists      Code = "STORED_KEY_EXISTS"
	StoredKeyTwice       Code = "STORED_KEY_EXISTS/TWICE"
	StoredKeyChanged     Code = "STORED_KEY_EXISTS/CHANGED"
	StoredKeyNotExported Code = "STORED_KEY_EXISTS/NOT_EXPORTED"
	StoredKeyDeleted     Code = "STORED_KEY_DELETED"
	MethodNotStored      Code = "METHOD_NOT_STORED"
	StoredWorkflowUnfit  Code = "STORED_WORKFLOW_UNFIT"
	SharedWorkflowUnfit  Code = "SHARED_WORKFLOW_UNFIT"
	ResultNotRecorded    Code = "RESULT_NOT_RECORDED"
	TimerHalted          Code = "TIMER_HALTED"
	SharedCallsFull      Code = "CONCURRENCY_LIMIT/SHARED"
	TimeoutOfCall        Code = "EXECUTION_TIMEOUT/CALL"
	EffectUnknown        Code = "EFFECT_UNKNOWN"
	KeyMayBeBlocked      Code = "KEY_MAY_BE_BLOCKED"
	OwnCallUnfinished    Code = "OWN_CALL_UNFINISHED"
	TimerRemoved         Code = "TIMER_REMOVED"
	KeyWasDeleted        Code = "KEY_DELETED"
	TicketEnded          Code = "TICKET_ENDED"
	CommitNotRepeated    Code = "CALL_NOT_REPEATED/COMMITTED"
	TimerNotRepeated     Code = "CALL_NOT_REPEATED/TIMER"
	RunNotRecorded       Code = "CALL_NOT_REPEATED/UNRECORDED"
)

// Codes for problems with event filters.
const (
	FilterScopeMissing Code = "MUST_NOT_BE_EMPTY/FILTER_SCOPE"
	FilterTextMissing  Code = "MUST_NOT_BE_EMPTY/FILTER_EXPRESSION"
	FilterTooLarge     Code = "TOO_LARGE/FILTER"
	FiltersTooMany     Code = "TOO_LARGE/FILTERS"
	FilterUnknown      Code = "FILTER_UNKNOWN"
	FilterDeclared     Code = "FILTER_IS_DECLARED"
	NoRoomForFilters   Code = "NO_ROOM/FILTERS"
)

// Codes for problems with webhooks.
const (
	WebhookNameMissing Code = "MUST_NOT_BE_EMPTY/WEBHOOK_NAME"
	WebhookKeyMissing  Code = "MUST_NOT_BE_EMPTY/WEBHOOK_EVENT_KEY"
	WebhookTooLarge    Code = "TOO_LARGE/WEBHOOK"
	WebhookUnknown     Code = "WEBHOOK_UNKNOWN"
	WebhookTaken       Code = "NAME_TAKEN/WEBHOOK"
	NoRoomForWebhooks  Code = "NO_ROOM/WEBHOOKS"
)

// Codes for problems with rate limits.
const (
	RateKeyEmpty     Code = "MUST_NOT_BE_EMPTY/RATE_LIMIT"
	PartBroken       Code = "LIMIT_KEY_BROKEN/PART"
	RateOutOfRange   Code = "RATE_LIMIT_OUT_OF_RANGE"
	RateLimitMissing Code = "RATE_LIMIT_UNKNOWN"
	PauseOutOfRange  Code = "RATE_LIMIT_PAUSE_OUT_OF_RANGE"
	NoRoomForRates   Code = "NO_ROOM/RATE_LIMITS"
)

// Codes for runs that can't be replayed or retried.
const (
	RunNotEnded             Code = "RUN_NOT_ENDED"
	RunStartedAgain         Code = "RUN_STARTED_AGAIN"
	RunNotFailed            Code = "RUN_NOT_FAILED"
	StateOnLostWorker       Code = "STATE_GONE/WORKER"
	StateCleanedUp          Code = "STATE_GONE/CLEANUP"
	StateOfFreedKey         Code = "STATE_GONE/KEY"
	RunWorkflowGone         Code = "WORKFLOW_GONE"
	RunVersionGone          Code = "VERSION_GONE"
	RunTasksUnknown         Code = "TASKS_UNKNOWN"
	LatestPlacesOtherwise   Code = "LATEST_UNFIT/PLACEMENT"
	LatestRepeatsTask       Code = "LATEST_UNFIT/ORDER"
	LatestMayRenameTask     Code = "LATEST_UNFIT/RENAMED"
	ChildReplaced           Code = "CHILD_REPLACED"
	CallIsOvertaken         Code = "CALL_OUTDATED/LATER_CALL"
	CallOfDeletedKey        Code = "CALL_OUTDATED/DELETED"
	LatestLacksFailedTask   Code = "LATEST_UNFIT/TASKS"
	ChildNotStored          Code = "CHILD_NOT_STORED"
	ChildNotRetried         Code = "CHILD_NOT_RETRIED"
	ReplayWithoutState      Code = "REPLAY_WITHOUT_STATE"
	RecordTooLarge          Code = "TOO_LARGE/RECORD"
	RecordUnfit             Code = "RECORD_UNFIT"
	RecordOld               Code = "RECORD_OLD"
	NoRoomForReturnedOutput Code = "NO_ROOM/RETURNED_OUTPUT"
)

// Codes for problems with topics.
const (
	TopicNameEmpty      Code = "MUST_NOT_BE_EMPTY/TOPIC"
	TopicUnknown        Code = "TOPIC_UNKNOWN"
	TopicAgeTooLong     Code = "TOPIC_AGE_TOO_LONG"
	MessagesMissing     Code = "MUST_NOT_BE_EMPTY/MESSAGES"
	MessageMalformed    Code = "MESSAGE_MALFORMED"
	TopicInputTooLarge  Code = "TOPIC_INPUT_TOO_LARGE"
	ProducerOutOfOrder  Code = "PRODUCER_OUT_OF_ORDER"
	UploadUnknown       Code = "UPLOAD_UNKNOWN"
	CursorMalformed     Code = "CURSOR_INVALID/MALFORMED"
	CursorOfOtherTopic  Code = "CURSOR_INVALID/OTHER_TOPIC"
	CursorTooOld        Code = "CURSOR_EXPIRED/TOO_OLD"
	CursorMessageGone   Code = "CURSOR_EXPIRED/MESSAGE_GONE"
	NoRoomForTopics     Code = "NO_ROOM/TOPICS"
	TenantTopicBytes    Code = "TENANT_LIMIT/TOPIC_BYTES"
	TenantShareOfTopics Code = "TENANT_SHARE/TOPICS"
)

// Codes for problems with schedules.
const (
	ScheduleTimeMissing  Code = "MUST_NOT_BE_EMPTY/TIME"
	SchedulesTooMany     Code = "TOO_LARGE/SCHEDULES"
	CronsTooMany         Code = "TOO_LARGE/CRONS"
	CronTaken            Code = "NAME_TAKEN/CRON"
	NotACron             Code = "NOT_A_CRON"
	CronHasNoTime        Code = "CRON_HAS_NO_TIME"
	ScheduleFired        Code = "SCHEDULE_HAS_FIRED"
	ScheduleUnknown      Code = "SCHEDULE_UNKNOWN"
	ScheduleMovedOn      Code = "SCHEDULE_MOVED_ON"
	CronDeclared         Code = "CRON_IS_DECLARED"
	NoRoomForSchedules   Code = "NO_ROOM/SCHEDULES"
	WorkflowHasSchedules Code = "WORKFLOW_HAS_SCHEDULES"
)

// Codes for the steps of methods.
const (
	StepOutsideOfCall     Code = "STEP_OUTSIDE_OF_CALL"
	StepWasInterrupted    Code = "STEP_WAS_INTERRUPTED" //nolint:gosec // a code, and no credential
	CallStepsTooMany      Code = "STEPS_TOO_MANY/CALL"
	CallStepsTooLarge     Code = "STEPS_TOO_LARGE/CALL"
	CallStepErrorsTooMany Code = "STEPS_TOO_MANY/ERRORS"
	StepCallAfterTry      Code = "STEP_CALL_AFTER_TRY"
	MethodTimerOnly       Code = "METHOD_IS_TIMER_ONLY"
	ForgottenStepUnknown  Code = "STEP_UNKNOWN/NAME"
	ForgottenStepInUse    Code = "STEP_IN_USE"
	ForgottenStepHasCall  Code = "STEP_IN_USE/CALL"
	ForgottenStepOfTry    Code = "STEP_OF_TIMER"
	TimerUnknown          Code = "TIMER_UNKNOWN"
	ForgottenCallUnknown  Code = "STEP_UNKNOWN/CALL"
	CallAfterEnd          Code = "STEP_CALL_AFTER_TRY/METHOD"
	CallRecordNeeded      Code = "CALL_RECORD_NEEDED"
	CallFailureKept       Code = "CALL_FAILURE_KEPT"
	CallWasContinued      Code = "CALL_WAS_CONTINUED"
	TimerCallsTooMany     Code = "TIMER_HALTED/CALLS"
	StepFolderGone        Code = "STEP_FOLDER_GONE"
	CallBegunAtMostOnce   Code = "CALL_BEGUN_AT_MOST_ONCE"
	NoteWithoutState      Code = "NOTE_WITHOUT_STATE"
	HeldMethodInterrupted Code = "HELD_METHOD_INTERRUPTED"
)

// Codes for the line of calls of a key. CallsInLine has one of the codes for the call at the front as its cause.
const (
	CallsInLine         Code = "CALLS_IN_LINE"
	FrontRuns           Code = "FRONT_CALL/RUNS"
	FrontLoads          Code = "FRONT_CALL/LOADS"
	FrontInBackoff      Code = "FRONT_CALL/BACKOFF"
	FrontInDoubt        Code = "FRONT_CALL/HELD"
	FrontInCrashPause   Code = "FRONT_CALL/LOST_WORKERS"
	FrontWaitsForSlot   Code = "FRONT_CALL/SLOT"
	FrontWaitsForWorker Code = "FRONT_CALL/WORKER"
	FrontWaitsToStart   Code = "FRONT_CALL/QUEUED"
)

// Codes for why a call of a class has not started within its start_timeout.
const (
	CallNotStarted Code = "SCHEDULE_TIMEOUT/CALL"
	CallMissedTurn Code = "SCHEDULE_TIMEOUT/TURN"
)

// Codes for parked keys.
const (
	KeyOnDisk        Code = "BEHIND_IN_QUEUE/KEY_ON_DISK"
	HeadsOld         Code = "VERDICT_OLD/HEADS"
	NoMemoryForHeads Code = "NO_ROOM/HEADS"
)

// Codes for keys that wait for the disk of their folder.
const (
	HardDiskGone      Code = "WAITING_FOR_DISK"
	HardDiskBusy      Code = "WAITING_FOR_DISK/BUSY"
	SoftDiskGone      Code = "WAITING_FOR_DISK/SOFT"
	SoftDiskBusy      Code = "WAITING_FOR_DISK/SOFT_BUSY"
	DiskWorkerRejects Code = "WAITING_FOR_DISK/WORKER"
	WorkerLacksDisk   Code = "WAITING_FOR_DISK/OTHER_DISK"
	FolderLocked      Code = "FOLDER_LOCKED"
)

// Codes for calls that wait for the amount of their key, and for refused claims and reservations.
const (
	NoWorkerHasResource  Code = "NO_WORKER_WITH_RESOURCE"
	WorkerLacksResource  Code = "NO_WORKER_WITH_RESOURCE/WORKER"
	KeyTooLarge          Code = "KEY_TOO_LARGE"
	WorkerTooSmallForKey Code = "KEY_TOO_LARGE/WORKER"
	RoomHeldByCaller     Code = "NO_ROOM_FOR_KEY/CALLER"
	ResourceFull         Code = "NO_ROOM_FOR_KEY/RESOURCE"
	RoomReserved         Code = "NO_ROOM_FOR_KEY/RESERVED"
	WorkerLacksAmount    Code = "NO_ROOM_FOR_KEY/AMOUNT"
	ClassWithoutResource Code = "RESOURCE_UNDECLARED"
	AmountOutOfRange     Code = "AMOUNT_OUT_OF_RANGE"
	AmountNotFree        Code = "AMOUNT_NOT_FREE"
	ReservationUseless   Code = "RESERVATION_USELESS"
)

// Codes for refused changes of folders and disks.
const (
	ClassWithoutFolder     Code = "FOLDER_UNDECLARED"
	FolderOperationUnknown Code = "FOLDER_OPERATION_UNKNOWN"
	FolderNotCurrent       Code = "FOLDER_NOT_CURRENT"
	FolderIsHard           Code = "FOLDER_IS_HARD"
	FolderNotOnDisk        Code = "FOLDER_NOT_ON_DISK"
	DiskUnknown            Code = "DISK_UNKNOWN"
	DiskInUse              Code = "DISK_IN_USE"
)
