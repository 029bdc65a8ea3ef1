// Package limpetv1 contains Limpet's own messages and services: the commands in the replicated log, the messages between
// nodes, and the APIs for operators and agents.
package limpetv1

import "time"

// Headers of gRPC calls, for data that the protocol of the published SDKs doesn't contain. Agents and the Go SDK use
// them.
const (
	// HeaderIncarnation contains a random text that identifies one start of a worker's process. Only this process knows
	// it. If the process sends the header when it registers a worker, it must also send it to listen, to send
	// heartbeats and to unsubscribe. Calls about tasks, logs and labels can omit it if they use the token that
	// registered the worker. So an old process can't act for the worker after a newer process has replaced it. Workers
	// that register without the header are identified by their token.
	HeaderIncarnation = "limpet-incarnation"
	// HeaderCallTimes contains the three numbers of [CallTimes] with commas between them, such as "1500,320,0". It is sent
	// with the report that ends an attempt of a call or of a class's free run.
	HeaderCallTimes = "limpet-call-times"
	// HeaderMember contains the name of the worker's process in gossip. It is sent with Register.
	HeaderMember = "limpet-member"
	// HeaderCompanion replaces HeaderMember if another process takes part in gossip for the worker. It is ignored below
	// level 9, because older nodes would take the death of a companion for the death of its worker.
	HeaderCompanion = "limpet-companion"
	// HeaderRequestID contains a UUID that the client chooses for a call. If the result of the call is unknown, the client
	// can repeat it with the same UUID. It is then applied only once.
	HeaderRequestID = "limpet-request-id"
	// HeaderUserAgent contains the user agent of the program that an agent runs. Nodes need it because some SDKs expect
	// answers in a different form.
	HeaderUserAgent = "limpet-user-agent"
	// HeaderFiltersRepeats is sent with Listen or ListenV2 by a worker that ignores repeated assignments. The node then
	// sends the attempts that may not have arrived at once, and doesn't wait for the reports of their starts.
	HeaderFiltersRepeats = "limpet-filters-repeats"
	// HeaderAcceptsState is sent with Listen or ListenV2 by a worker that reads the field stored_state of assignments.
	HeaderAcceptsState = "limpet-accepts-state"
	// HeaderPings is sent with Listen by a worker whose connection sends a ping at least every few seconds. The stream then
	// counts as a heartbeat only while data arrives. Python's gRPC library sends pings even if the interpreter is blocked.
	HeaderPings = "limpet-pings"
	// HeaderCleanup is sent with the registration of a workflow. It contains the name of the workflow that frees the state of
	// its runs, as in `limpet workflow set W cleanup=NAME`. Below level 6, it applies when the level rises.
	HeaderCleanup = "limpet-cleanup-bin"
	// HeaderClasses is sent with Register, and contains [WorkerClasses] as a protobuf message. The worker must first
	// register the free workflow of each of these classes with PutClassWorkflow.
	HeaderClasses = "limpet-classes-bin"
	// HeaderNoRun is sent with the response to an event, once for each workflow with a matching trigger that the event did
	// not start. It contains the ids of the event and the workflow, and the reason.
	HeaderNoRun = "limpet-no-run"
	// HeaderNoRunText contains a description for each value of HeaderNoRun, in the same order: which filter or expression
	// failed, and why. It is only sent if the request contained NoRunAll.
	HeaderNoRunText = "limpet-no-run-text-bin"
	// HeaderEventListener contains an [EventListener] as a protobuf message, once for each task run that was waiting for the key
	// of an event. It is only sent if the request contained NoRunAll.
	HeaderEventListener = "limpet-event-listener-bin"
	// HeaderWarning is sent with a response over gRPC or HTTP, once for each part of the request that had no effect. It
	// contains a sentence for people.
	HeaderWarning = "limpet-warning"
	// NoRunAll is a value of HeaderNoRun in a request that pushes an event. The response then also lists workflows that did
	// not start because of their filters.
	NoRunAll = "all"
)

// Labels of workers that have a meaning for the cluster.
const (
	// LabelIdentity is the identity of a worker. A process that registers with the same identity gets the same worker id.
	LabelIdentity = "limpet.identity"
	// LabelGeneration identifies the state that is stored with the worker. If it differs from the last registration, the
	// state was lost, and the process gets a new worker id.
	LabelGeneration = "limpet.generation"
)

// MemoryGenerationPrefix begins the value of [LabelGeneration] if the worker's state ends with its process. The keys of
// classes don't wait for such a worker when it is lost.
const MemoryGenerationPrefix = "memory-"

// MetadataOnLost is a key in the metadata of a run. Its value decides what happens to the run if it is pinned HARD and its
// worker is lost. It is a value of [OnLost], written like "wait".
const MetadataOnLost = "limpet.on_lost"

// MetadataRequestID is a key in the metadata of a gRPC trigger. It replaces the header [HeaderRequestID] for SDKs that can't
// send it, and the run doesn't get it.
const MetadataRequestID = "limpet.request_id"

// MetadataWorker is a key in the metadata of a trigger. Its value is the ID, the name or the identity of the worker to which
// the run is pinned. Tasks and child runs don't receive it.
const MetadataWorker = "limpet.worker"

// MetadataResumed is a key in the metadata that a durable task receives if an earlier attempt has already taken steps. Its
// value is "warm" if the worker of that attempt continues the task, so that it may still have the local state of the run.
// Otherwise, it is "cold".
const MetadataResumed = "limpet.resumed"

// StickyKeyPrefix and a space of keys, such as "chat", form the name of the shared concurrency limit whose expression
// gives runs their sticky key. It is also the name of the label with a worker's options for this space.
const StickyKeyPrefix = "limpet.key."

// ProblemKeysStuck is the code of [WorkflowProblem] for keys that can't be saved.
const ProblemKeysStuck = "KEYS_STUCK"

// ProblemCallsHeld is the code of [WorkflowProblem] for calls that wait for an operator after a restore.
const ProblemCallsHeld = "CALLS_HELD"

// HookChildKeyPrefix begins the child key of each call that a hook makes. No later attempt asks for such a call.
const HookChildKeyPrefix = "hook-"

// KeptErrorLabel is the label in [StepInfo] of an error that all later attempts get again.
const KeptErrorLabel = "later attempts get this again"

// MaxNoteBytes limits the note of a key.
const MaxNoteBytes = 64 << 10

// ProblemPlainKeyLimit is a code of [WorkflowProblem].
const ProblemPlainKeyLimit = "PLAIN_KEY_LIMIT"

// The codes of [WorkflowProblem] for work that has been queued for long.
const (
	ProblemCallsWait = "CALLS_WAIT"
	ProblemTasksWait = "TASKS_WAIT"
)

// ReasonKeyOnDisk is the reason in a [WorkflowProblem] for a call whose key the leader has not loaded yet.
const ReasonKeyOnDisk = "KEY_ON_DISK"

// The codes of [WorkflowProblem] for stored classes.
const (
	ProblemTimerFails         = "TIMER_FAILS"
	ProblemTimerWaits         = "TIMER_WAITS"
	ProblemTimersLate         = "TIMERS_LATE"
	ProblemClassWithoutWorker = "CLASS_WITHOUT_WORKER"
	ProblemCallsTimeOut       = "CALLS_TIME_OUT"
)

// Keys in the metadata of a trigger that concern sticky keys. Tasks and child runs don't receive them.
const (
	// MetadataKey gives a run a sticky key, written like "chat/17", unless its workflow has one.
	MetadataKey = "limpet.key"
	// MetadataRelease frees the sticky key at the end of the run if its value is "true".
	MetadataRelease = "limpet.release"
)

// Keys in the metadata that the task of a run with a sticky key receives. All values are strings.
const (
	// MetadataPinKey is the sticky key, without its space.
	MetadataPinKey = "limpet.pin.key"
	// MetadataPinState is "warm" if a task of the key has completed on this worker, which has had the key ever since. It
	// is "away" if another worker has the key. Otherwise, it is "cold".
	MetadataPinState = "limpet.pin.state"
	// MetadataPinFence is a number that grows whenever another process gets the key. It is missing for "away".
	MetadataPinFence = "limpet.pin.fence"
	// MetadataPinVersion is the version of the key's stored state, or empty if it has none. Only the calls and the free runs
	// of stored classes have this entry. In a free run, it shows whether the worker's latest commit has counted.
	MetadataPinVersion = "limpet.pin.version"
	// MetadataPinCursor is the cursor for watchers that belongs to this version. It ends with a dot and a decimal number, to
	// which a library adds the number of events that the call has published. Only the calls of stored classes have this entry.
	MetadataPinCursor = "limpet.pin.cursor"
	// MetadataPinLast is "true" if the key of a stored class leaves its worker after this call, and needs its free run only to
	// drop the instance. If the instance has no hooks, the library drops it at once, and reports that in the commit.
	MetadataPinLast = "limpet.pin.last"
	// MetadataPinUser is the user in the ticket that has started the call. It is missing for other calls.
	MetadataPinUser = "limpet.pin.user"
	// MetadataPinCall is a UUID that is the same in all tries of a timer, each of which is a new run. A call that continues
	// a failed call has that call's ID here. Other calls don't have this entry.
	MetadataPinCall = "limpet.pin.call"
	// MetadataPinSteps is "true" if a call has stored steps, and MetadataPinChildren if it can find earlier calls of other keys.
	// Otherwise, the entries are missing, and the library needn't ask a node.
	MetadataPinSteps    = "limpet.pin.steps"
	MetadataPinChildren = "limpet.pin.children"
	// MetadataPinNote is the note of a stored key, if it has one; see PutNoteRequest.
	MetadataPinNote = "limpet.pin.note"
)

// LoadMethod is a method that the libraries add to each class with a port. It has no argument and does nothing, so a node calls it to
// load the instance for a request.
const LoadMethod = "limpet-load"

// The limits of ports.
const (
	MaxPorts = 8
	// DefaultPortGrace is the time that open requests get when their key leaves its worker.
	DefaultPortGrace = 30 * time.Second
	MaxPortGrace     = time.Hour
)

// The amounts of a resource are whole numbers in all messages; see [ResourceOptions].
const (
	// AmountsPerUnit is the amount that stands for 1 in the user's unit.
	AmountsPerUnit = 1000
	// MaxAmount is exact in a float64, which JavaScript needs.
	MaxAmount = 1_000_000_000_000 * AmountsPerUnit
	// MaxResourceNameBytes limits the name of a resource.
	MaxResourceNameBytes = 32
)

// StoredActionSuffix follows the action of a method in a stored class; see [ClassOptions].
const StoredActionSuffix = ":stored"

// A worker with shared methods has SharedSlots slots of the type SharedSlotType, so that long calls can't take them. At
// other workers, shared calls use the default slots. From level 9 on, nodes apply this number to each shared method of each key,
// and give the worker many more slots.
const (
	SharedSlotType = "limpet.shared"
	SharedSlots    = 100
)

// MaxClassVersion limits [WorkerClass.Version].
const MaxClassVersion = 1<<31 - 1

// Limits of a key of a stored class. They are part of the log's meaning.
const (
	// MaxStoredKeyBytes limits the names and values of the fields together with the names and arguments of the timers.
	MaxStoredKeyBytes = 1 << 20
	MaxStoredFields   = 1000
	MaxKeyTimers      = 16
	MaxKeyLists       = 16
	// MaxCallItemBytes limits the JSON of all items that one call adds to stored lists.
	MaxCallItemBytes = 3 << 20
	// MaxStoredNameBytes limits the name of a field, a list or a timer.
	MaxStoredNameBytes = 256
	// MaxStoredDays limits the delay of a timer, and the time for which a key is kept.
	MaxStoredDays = 3650
	// MaxCallEvents and MaxCallEventBytes limit the events that one call publishes.
	MaxCallEvents     = 250
	MaxCallEventBytes = 256 << 10
)

// MaxTurnBytesOfLevel9 replaces [MaxCallItemBytes] and [MaxStepValueBytes] until all nodes know level 10.
const MaxTurnBytesOfLevel9 = 1 << 20

// DefaultPageItems and MaxPageItems apply to one read of a stored list.
const (
	DefaultPageItems = 100
	MaxPageItems     = 1000
)

// IsOfList reports whether the change is about a stored list, and not about a field of the state.
func (x *FieldChange) IsOfList() bool {
	return x.GetOperation() == FieldChange_APPEND_ITEMS || x.GetOperation() == FieldChange_REPLACE_ITEMS || x.IsCut()
}

// IsCut reports whether the change removes the end of a stored list.
func (x *FieldChange) IsCut() bool { return x.GetOperation() == FieldChange_CUT_ITEMS }

// ItemBytes returns the size of the items that changes add to stored lists.
func ItemBytes(changes []*FieldChange) (size int) {
	for _, c := range changes {
		for _, item := range c.GetItems() {
			size += len(item)
		}
	}
	return size
}

// Limits of the steps of one call. They are part of the log's meaning.
const (
	MaxCallSteps = 10_000
	// MaxCallStepBytes limits all steps together. Each step counts about 200 bytes more than its contents.
	MaxCallStepBytes = 16 << 20
	// MaxStepValueBytes and MaxStepStreamedBytes limit the fields of one [MethodStep]. [MaxStoredNameBytes] limits its name.
	MaxStepValueBytes    = 3 << 20
	MaxStepStreamedBytes = 2 << 20
	// MaxStepDepth limits how many steps can be inside each other, including the outermost.
	MaxStepDepth = 8
	// MaxCallStepErrors and MaxCallStepErrorBytes limit the errors of ordinary steps. They don't count for the limits above.
	MaxCallStepErrors     = 1000
	MaxCallStepErrorBytes = 1 << 20
	// MaxUnusedSteps limits the steps in a [ReportUnusedStepsRequest].
	MaxUnusedSteps = 1000
)

// OwnSDKVersion is the SDK version with which workers of Limpet's Go SDK register.
const OwnSDKVersion = "limpet"
