package history

import "time"

// Events about the keys of a stored class. The state of each key is a list, to which calls append their ID.
const (
	// MethodBegan records that Attempt of TaskRun has begun its method with the list and the cursor in Data. Call is the ID of
	// the call. If Mode is Timer, it is also the ID of the timer that has made the call. Detail says how the worker has found
	// the state.
	MethodBegan Kind = "worker.method-began"
	// MethodReturned records that a method has returned. Data contains its change, and Detail what happens to its report.
	MethodReturned Kind = "worker.method-returned"
	// MethodFailed records that a method has failed after it had changed the state.
	MethodFailed Kind = "worker.method-failed"
	// StateRead records that a client has read the list and the timers of Key. The read began at Since, and ended at Due. In a
	// read after TestEnded, Wall is set.
	StateRead Kind = "client.state-read"
	// EventsRead is like StateRead for the list, the cursor and the stored events.
	EventsRead Kind = "client.events-read"
	// EventsWatched records that a client has watched Key from Since until Due. Data has its first cursor, and the events that it has
	// got. Status is WatchReset if the watch has ended with a reset.
	EventsWatched Kind = "client.events-watched"

	// CallCompleted records that the report of Attempt has completed Run. KeyReplaced records that the import or deletion Call
	// has succeeded; its Invoke event has the change in Data. KeyExpired records that Key was deleted without a request;
	// its Cause is LoadedForExpiry if the key was parked.
	// TimerStarted records that Run is a new run of the timer with the ID Call. In these four events, Since is the time at
	// which the leader has created the log entry, and Wall the time that its clock showed.
	CallCompleted Kind = "state.call-completed"
	KeyReplaced   Kind = "state.key-replaced"
	KeyExpired    Kind = "state.key-expired"
	TimerStarted  Kind = "state.timer-started"

	// ValuesHandled records what Node has done with the values on its disk. It only shows which cases a scenario has reached.
	ValuesHandled Kind = "node.values-handled"
	// ParkingHandled records what a log entry has done with parked keys. It has the same purpose.
	ParkingHandled Kind = "state.parking-handled"
)

// Values of Cause in a ParkingHandled event.
const (
	ParkedByLeader      = "idle key is parked"
	LoadedForCall       = "parked key is loaded for a call"
	LoadedForTimer      = "parked key is loaded for a timer"
	LoadedForExpiry     = "parked key expires"
	ExpiredBeforeCall   = "parked key expires before a waiting call"
	ReplacedWhileParked = "parked key is replaced"
	DeletedWhileParked  = "parked key is deleted"
	DeletedWithTenant   = "parked key is deleted with its tenant"
	NewKeyAwaited       = "new key is awaited"
	StaleReadRefused    = "stale read is refused"
)

// Values of Cause in a ValuesHandled event.
const (
	ValuesMoved    = "moved to the disk" // by the raise of the level
	ValuesReceived = "received"          // before a snapshot
	ValuesReopened = "reopened"          // a start has used a checkpoint
	ValuesDamaged  = "damaged"           // the node has found damage
	ValuesErased   = "erased"            // the node has completed a round of erasure

	ItemsReadBy   = "of a list read by " // followed by the reader
	ItemsStale    = "of a list refused for a stale attempt"
	ItemsImported = "of a list imported from an upload"

	// The events with these kinds of cuts also have a Key.
	CutInRow         = "of a list cut within a row"
	CutBetweenRows   = "of a list cut between two rows"
	CutAcrossRows    = "of several rows cut"
	CutOfMany        = "of many items cut"
	CutWithAppend    = "of a list cut with an append"
	CutWithoutAppend = "of a list cut without an append"

	CutItemsReadBy   = "of a cut list read by " // followed by the reader
	CutItemsImported = "of a cut list exported and imported"
)

// Operations on stored keys.
const (
	OpImportKey   = "import-key"
	OpUploadItems = "upload-items"
	OpDeleteKey   = "delete-key"
	OpExportKey   = "export-key"
	OpReadState   = "read-state"
	OpParkKeys    = "park-keys"
	OpLoadKeys    = "load-keys"
	OpLimitState  = "limit-state" // set or remove the tenant's limit for stored keys
)

// WatchReset is the Status of an EventsWatched event whose cursor has become invalid.
const WatchReset = "RESET"

// Timer is the Mode of a MethodBegan event if a timer has made the call.
const Timer = "timer"

// KeyData is the content of a stored key, or a change of it.
type KeyData struct {
	// Destroys is true if the change first removes the list, all timers and all events.
	Destroys bool `json:"destroys,omitempty"`
	// List and Timers are the whole content, or the items that the change appends and the timers that it sets.
	List   []string   `json:"list,omitempty"`
	Timers []KeyTimer `json:"timers,omitempty"`
	// Events contains the stored events, or the events that the change publishes.
	Events []string `json:"events,omitempty"`
	// Cursor is the position in the key's events that belongs to List. It is empty in a change.
	Cursor string `json:"cursor,omitempty"`
	// Cancels contains the names of the timers that the change removes.
	Cancels []string `json:"cancels,omitempty"`
	// Keep is the time from the change until the key may expire, or 0 if it never does.
	Keep time.Duration `json:"keep,omitempty"`
}

// KeyTimer is one setting of a timer. No other setting has the same ID.
type KeyTimer struct {
	Name string `json:"name"`
	ID   string `json:"id"`
	// Delay is the time from the commit until the timer is due. If Date isn't 0, the timer is due when the leader's clock
	// shows this time instead. Date counts from the start of the history.
	Delay time.Duration `json:"delay,omitempty"`
	Date  time.Duration `json:"date,omitempty"`
}
