package history

// Events about shared calls, and about the options that workers declare for their class.
const (
	// SharedMethodBegan is like MethodBegan, for a shared call. Its MethodReturned event has an empty change.
	SharedMethodBegan Kind = "worker.shared-method-began"
	// ClassDeclared records that a new process of Worker has registered with the options in Class.
	ClassDeclared Kind = "state.class-declared"
)

// Further values of Mode in a RunCreated event, besides Method.
const (
	SharedMethod = "shared method"
	OnceMethod   = "at-most-once method"
	// RemovedMethod means that no worker has the method.
	RemovedMethod = "removed method"
)

// DroppedInstance is the Mode of a KeyUnbound event if a call has completed in the same log entry, and its worker had dropped the instance.
const DroppedInstance = "dropped instance"

// AwaitsRequests is the Mode of a KeyClosing event while the key runs calls for the open requests at its ports. Another KeyClosing
// event follows when these requests end.
const AwaitsRequests = "awaits requests"

// OutdatedProcess is the Mode of a KeyUnbound event if the process that had the key has ended, and the worker's new process
// has an older version of the class than another worker, or lacks the disk of the key's folder.
const OutdatedProcess = "outdated process"

// Values of Mode in a KeyUnbound event if the worker has drained for a restart that keeps its keys.
const (
	// MayLeaveRestart is for a key that was released, whose idle time is over, or whose cluster has an earlier level.
	MayLeaveRestart = "may leave the restart"
	// MustAwaitRestart is for all other keys.
	MustAwaitRestart = "must await the restart"
)

// KeyEvicted is the Cause of the events KeyClosing and KeyUnbound if another key needs the room.
const KeyEvicted = "evicted"

// KeyLeft is the Cause of an Ended event if a shared call was still running when its key had to leave the worker.
const KeyLeft = "KEY_LEFT"

// ClassOptions contains the options that a class has in the code of one worker process.
type ClassOptions struct {
	Version        int32 `json:"version,omitempty"`
	NeverEvicts    bool  `json:"never_evicts,omitempty"`
	KeepsUntilIdle bool  `json:"keeps_until_idle,omitempty"`
}
