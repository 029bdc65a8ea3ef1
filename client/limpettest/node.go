package limpettest

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

const (
	// freeRunPriority is the priority by which a worker recognizes a free run.
	freeRunPriority = 3
	// freeRetries is how often the fake tries a failed Save again. A cluster tries without end.
	freeRetries = 3
	// sharedGrace is how long a free run waits for the shared calls of its key.
	sharedGrace = 5 * time.Second
)

// node is the state of the fake cluster. Its other methods must be called inside update, read or await.
type node struct {
	mu      sync.Mutex
	changed chan struct{} // closed and replaced after each update

	workflows  map[string]*compatv1.CreateWorkflowVersionRequest
	runs       map[string]*run
	children   map[childName]*run // the runs that later attempts of their parents find again
	unfinished []*run             // in the order in which they may start
	fences     map[keyName]int64  // of the keys that the worker has
	warmFences map[keyName]int64  // with which the latest ordinary call of a key has completed
	lastFence  int64
	attempts   int            // counts the attempts of all runs
	keyLimits  map[string]int // by space, for the classes that never evict

	classOptions map[string]*limpetv1.ClassOptions // by the name of the workflow
	stored       map[keyName]*storedKey
	eventLogs    map[keyName]*eventLog
	now          time.Time // the clock of timers, of the pauses between attempts, and of Keep

	folderOptions  map[string]*limpetv1.FolderOptions // by space
	deletedFolders map[string]bool                    // the IDs of the folders that the worker must remove
	disk           *workerdisk.Disk                   // of the latest worker; nil unless a class has a folder

	tunnels map[string]*tunnel.Session // by the ID of the worker

	process                 int // number of the worker's latest registration
	isListening, isDraining bool
	isLost                  bool
	outbox                  []*compat.AssignedAction
	unsavedKeys             int64
	losesNextResult         bool
	stepKill                *stepKill // set by KillWorkerAfterStep
	isShutDown              bool
}

type keyName struct{ space, key string }

// run is a run with one task, which has the same id.
type run struct {
	id       string
	workflow string
	task     *compatv1.CreateTaskOpts
	input    json.RawMessage
	metadata map[string]any
	created  time.Time
	key      keyName // zero if the run has no key
	freesKey bool
	isStuck  bool // the fake has ended a free run that a cluster would try again, so the key stays
	isShared bool
	commits  bool      // the run is a call of a stored class
	timer    *keyTimer // nil unless a timer has started the run
	parent   *run      // nil if no task has started the run
	children []*run    // all runs that its attempts have started

	// callID and steps are shared by the tries of a timer, and by a failed call and the run that continues it.
	callID string
	steps  *stepList
	// isContinued is true if the run has failed, and its parent's next trigger continues it.
	isContinued bool
	// attemptNumbers has, for each attempt, its position among the attempts of all runs. It orders the tries of a timer too.
	attemptNumbers []int
	// isRetry is true from a failed attempt until the start of the next one.
	isRetry bool
	// isSpent is true if the run has ended without a result, and a new run in its place could repeat at-most-once work.
	isSpent bool
	// resumes is the end of the pause after a failed attempt, or zero. holdsClock is true if the attempt has started because of a pause.
	resumes    time.Time
	holdsClock bool
	// wasDueInPause is true if the timer of this call has become due while another run was pausing.
	wasDueInPause bool
	timerBegan    time.Time // when a timer has started this call

	attempt, failures int32
	timeout           *time.Timer             // set while the worker executes an attempt
	events            []*compat.WorkflowEvent // starts of attempts, and chunks
	textBytes         int                     // of the latest attempt
	isTextDropped     bool
	fence             int64 // of the latest attempt
	isNewInstance     bool
	grace             *time.Timer // set while a free run waits for shared calls
	hasEnded          bool
	output            *string
	failure           string
	retryAfter        *time.Duration // set if the latest attempt has asked for a delay
}

func newNode() *node {
	return &node{
		changed: make(chan struct{}), workflows: map[string]*compatv1.CreateWorkflowVersionRequest{},
		runs: map[string]*run{}, children: map[childName]*run{}, fences: map[keyName]int64{},
		warmFences: map[keyName]int64{}, classOptions: map[string]*limpetv1.ClassOptions{},
		stored: map[keyName]*storedKey{}, eventLogs: map[keyName]*eventLog{}, now: time.Now().Round(0),
		deletedFolders: map[string]bool{}, tunnels: map[string]*tunnel.Session{},
	}
}

// update makes a change, assigns the runs that can start, and wakes the callers of await.
func (n *node) update(change func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change()
	for isSettled := false; !isSettled; isSettled = !n.passPause() {
		n.startDueTimers(false)
		n.resumeRuns()
		n.deleteExpiredKeys()
		n.assign()
	}
	close(n.changed)
	n.changed = make(chan struct{})
}

func (n *node) read(condition func() bool) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return condition()
}

// await waits until condition returns true, or ctx ends.
func (n *node) await(ctx context.Context, condition func() bool) error {
	for {
		n.mu.Lock()
		holds, changed := condition(), n.changed
		n.mu.Unlock()
		if holds {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// keySpaceOf returns the space of a workflow's sticky key, or an empty string.
func keySpaceOf(w *compatv1.CreateWorkflowVersionRequest) string {
	if limits := w.GetConcurrencyArr(); len(limits) > 0 {
		return strings.TrimPrefix(limits[0].GetName(), limpetv1.StickyKeyPrefix)
	}
	return ""
}

func (n *node) newRun(workflow string, input json.RawMessage) *run {
	r := &run{id: uuid.NewString(), task: n.workflows[workflow].GetTasks()[0], input: input, metadata: map[string]any{}, created: n.now}
	r.workflow, r.callID, r.steps = workflow, r.id, new(stepList)
	r.commits, r.isShared = n.classOptions[workflow].GetStored(), n.classOptions[workflow].GetShared()
	n.runs[r.id] = r
	return r
}

// release queues the free run of a key before its waiting calls, and returns it. It returns nil if the key isn't bound.
func (n *node) release(key keyName, reason string) *run {
	if n.fences[key] == 0 {
		return nil
	}
	if i := slices.IndexFunc(n.unfinished, func(r *run) bool { return r.freesKey && r.key == key }); i >= 0 {
		return n.unfinished[i]
	}
	input := map[string]string{"space": key.space, "key": key.key, "fence": strconv.FormatInt(n.fences[key], 10), "reason": reason}
	r := n.newRun(key.space+"-free", encode(input))
	r.key, r.freesKey = key, true
	n.unfinished = slices.Insert(n.unfinished, 0, r)
	return r
}

// keyUse describes the unfinished runs of a key.
type keyUse struct {
	isClosing            bool // the key has a free run
	runsCall, runsShared bool
	// keepsTurn is true if an ordinary call pauses between two attempts. The call of a timer lets other calls run meanwhile.
	keepsTurn bool
}

func (u keyUse) withRunning(r *run) keyUse {
	u.runsShared = u.runsShared || r.isShared
	u.runsCall = u.runsCall || !r.isShared && !r.freesKey
	return u
}

// assign starts the first run of each key that has no running task, the shared calls, and all runs without a key.
func (n *node) assign() {
	uses := map[keyName]keyUse{}
	for _, r := range n.unfinished {
		use := uses[r.key]
		if use.isClosing = use.isClosing || r.freesKey; r.timeout != nil {
			use = use.withRunning(r)
		}
		use.keepsTurn = use.keepsTurn || r.isPaused() && r.timer == nil && !r.isShared
		uses[r.key] = use
	}
	for _, r := range n.unfinished {
		if !n.isListening || r.timeout != nil || r.isPaused() {
			continue
		}
		if use := uses[r.key]; n.canStart(r, use) {
			uses[r.key] = use.withRunning(r)
			n.start(r)
		} else if r.freesKey && !use.runsCall && r.grace == nil {
			r.grace = time.AfterFunc(sharedGrace, func() { n.update(func() { n.takeBackSharedCalls(r) }) })
		}
	}
}

func (n *node) canStart(r *run, use keyUse) bool {
	isAwaited := r.parent != nil && r.parent.timeout != nil && r.parent.key != r.key // the drain may depend on it
	switch {
	case r.freesKey:
		return !use.runsCall && !use.runsShared
	case r.isShared && use.runsCall:
		return true
	case n.isDraining && !isAwaited, use.isClosing, n.lacksRoom(r.key):
		return false
	}
	return r.key == keyName{} || r.isShared || !use.runsCall && !use.keepsTurn
}

// lacksRoom reports whether a key must wait until another key of its class has left the worker.
func (n *node) lacksRoom(key keyName) bool {
	room := n.keyLimits[key.space]
	if room == 0 || n.fences[key] != 0 {
		return false
	}
	for other := range n.fences {
		if other.space == key.space {
			room--
		}
	}
	return room <= 0
}

// takeBackSharedCalls ends the attempts for which a free run has waited.
func (n *node) takeBackSharedCalls(free *run) {
	for _, r := range slices.Clone(n.unfinished) {
		if r.isShared && r.key == free.key && !free.hasEnded {
			n.interrupt(r)
			n.reassign(r)
		}
	}
}

// reassign queues a running call again, or fails it if it must not run twice.
func (n *node) reassign(r *run) {
	if limit := r.task.MaxReassignmentsAllowed; r.timeout != nil && limit != nil && *limit == 0 {
		n.fail(r, taskerror.Mark(taskerror.WorkerLost, "the call has lost its worker, and must not run again", ""), true)
	}
	r.endAttempt()
}

// setFence stores the current fence of a key in its running call.
func (n *node) setFence(r *run) {
	r.fence, r.isNewInstance = n.fences[r.key], n.warmFences[r.key] != n.fences[r.key]
}

func (n *node) raiseFence(key keyName) {
	n.lastFence = max(n.lastFence+1, time.Now().UnixMicro()) // like a cluster's fences, so that a store can outlive a test
	n.fences[key] = n.lastFence
}

// renewFence raises the fence of a key, also for its running calls, because they will meet the new instance.
func (n *node) renewFence(key keyName) {
	n.raiseFence(key)
	for _, r := range n.unfinished {
		if r.key == key && r.timeout != nil {
			n.setFence(r)
		}
	}
}

func (n *node) start(r *run) {
	hasChildren := n.reviewChildren(r)
	n.attempts++
	r.textBytes, r.isTextDropped = 0, false
	r.retryAfter, r.isRetry, r.holdsClock, r.attemptNumbers = nil, false, n.startsInPause(r), append(r.attemptNumbers, n.attempts)
	metadata := maps.Clone(r.metadata)
	if !r.steps.isEmpty() {
		metadata[limpetv1.MetadataPinSteps] = "true"
	}
	if hasChildren {
		metadata[limpetv1.MetadataPinChildren] = "true"
	}
	if r.isMethod() {
		if n.fences[r.key] == 0 {
			n.raiseFence(r.key)
		}
		state := "warm"
		if n.setFence(r); r.isNewInstance {
			state = "cold"
		}
		metadata[limpetv1.MetadataPinKey], metadata[limpetv1.MetadataPinState] = r.key.key, state
		metadata[limpetv1.MetadataPinFence] = strconv.FormatInt(n.fences[r.key], 10)
	}
	if r.commits {
		metadata[limpetv1.MetadataPinVersion], metadata[limpetv1.MetadataPinCursor] = n.storedKey(r.key).version, n.eventLog(r.key).cursor()
	} else if r.freesKey {
		metadata[limpetv1.MetadataPinVersion] = n.storedKey(r.key).version
	}
	a := r.action(compat.ActionType_START_STEP_RUN)
	a.ActionPayload, a.AdditionalMetadata = string(encode(map[string]any{"input": r.input})), new(string(encode(metadata)))
	if r.freesKey {
		a.Priority = freeRunPriority
	}
	if r.parent != nil {
		a.ChildWorkflowIndex = new(int32(slices.Index(r.parent.children, r)))
	}
	n.outbox = append(n.outbox, a)
	n.addRunEvent(r, &compat.WorkflowEvent{EventType: compat.ResourceEventType_RESOURCE_EVENT_TYPE_STARTED, RetryCount: new(r.attempt)})

	limit, err := time.ParseDuration(r.task.GetTimeout())
	if err != nil {
		limit = time.Minute // the default of a cluster
	}
	attempt := r.attempt
	r.timeout = time.AfterFunc(limit, func() {
		n.update(func() {
			if r.isExecuting(attempt) {
				n.interrupt(r)
				n.fail(r, fmt.Sprintf("TIMED_OUT: the task has timed out after %v", limit), r.runsAtMostOnce())
			}
		})
	})
}

func (r *run) action(kind compat.ActionType) *compat.AssignedAction {
	return &compat.AssignedAction{
		ActionType: kind, WorkflowRunId: r.id, TaskRunExternalId: r.id, ActionId: r.task.GetAction(), TaskName: r.task.GetReadableId(), RetryCount: r.attempt,
	}
}

func (r *run) isExecuting(attempt int32) bool { return r.timeout != nil && r.attempt == attempt }

// endAttempt takes a run from the worker, if it is there.
func (r *run) endAttempt() {
	if r.timeout != nil {
		r.timeout.Stop()
		r.timeout = nil
		r.attempt++
	}
}

// interrupt cancels the context of a run's attempt, if there is one.
func (n *node) interrupt(r *run) {
	if r.timeout != nil {
		n.outbox = append(n.outbox, r.action(compat.ActionType_CANCEL_STEP_RUN))
	}
}

func (n *node) fail(r *run, message string, isFinal bool) {
	r.endAttempt()
	r.steps.forgetPassingErrors()
	r.failures++
	mayRetry := !isFinal && r.failures <= r.task.GetRetries()
	r.isStuck = mayRetry && r.freesKey && r.failures > freeRetries
	if mayRetry && !r.isStuck {
		r.isRetry = true
		n.pause(r)
		return
	}
	// An ordinary error is the method's own statement that it has failed. After other failures, the outcome is unknown.
	r.failure, r.isSpent = message, isFinal && r.runsAtMostOnce()
	n.end(r)
}

func (n *node) end(r *run) {
	isInterrupted := r.timeout != nil && r.runsAtMostOnce()
	r.endAttempt()
	r.hasEnded, r.isSpent = true, r.output == nil && (r.isSpent || isInterrupted || r.hasAtMostOnceWork())
	n.announceEnd(r)
	n.unfinished = slices.DeleteFunc(n.unfinished, func(other *run) bool { return other == r })
	if r.timer != nil && r.output == nil {
		r.steps.forgetPassingErrors()
		r.timer.pause(n.now, r)
		if err := n.keepChildren(r); err != nil {
			r.timer.Due, r.timer.Error = time.Time{}, err.Error()
		}
	}
	if r.output != nil && r.fence != 0 && !r.isShared {
		n.warmFences[r.key] = r.fence
	}
	if r.grace != nil {
		r.grace.Stop()
	}
	if r.freesKey && (!r.isStuck || n.isDraining) { // a drain doesn't wait for its deadline
		delete(n.fences, r.key)
		if n.isDraining && r.failure != "" {
			n.unsavedKeys++
		}
	}
}

// complete ends a run whose worker has reported a result. commit is nil unless the class is stored.
func (n *node) complete(r *run, output string, commit *limpetv1.Commit) {
	switch {
	case len(output) > maxMessage:
		n.fail(r, fmt.Sprintf("the output of %d bytes is too large (max-message is %d)", len(output), maxMessage), true)
	case n.losesNextResult && !r.freesKey:
		n.losesNextResult = false
		n.loseWorker()
	case r.commits:
		n.commit(r, output, commit)
		// A timer whose pauses have outlasted its interval would otherwise move the clock for ever.
		n.startDueTimers(r.stemsFromPause() || r.timer != nil && r.timerBegan.Before(n.now))
	default:
		r.output = &output
		n.end(r)
	}
}

// loseWorker ends the worker's stream, drops its keys, and queues its calls again.
func (n *node) loseWorker() {
	n.isLost, n.isListening, n.outbox = true, false, nil
	for _, r := range slices.Clone(n.unfinished) {
		if n.reassign(r); r.freesKey {
			r.failure = "the worker was lost"
			n.end(r)
		}
	}
	clear(n.fences)
}

func (n *node) shutDown() {
	n.isShutDown = true
	n.loseWorker()
}

func encode(v any) []byte {
	text, _ := json.Marshal(v) //nolint:errchkjson // the callers pass strings and decoded JSON
	return text
}
