package limpet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
)

const (
	// stalledAfter is how long a requested release waits for a method whose call has ended.
	stalledAfter = 20 * time.Second
	// freeRunPriority is the priority that the cluster gives to free runs.
	freeRunPriority = 3
)

// Reasons for closing an instance without Save.
const (
	reasonHigherFence = "its key has a higher fence, because it has moved or the cluster was restored"
	reasonStopped     = "the worker has stopped before a free run could save it"
)

// instanceSet executes the attempts of one class in one worker.
//
//	no instance --call: Load--> loaded --free run: Save, Close--> no instance
//
// A call has these steps:
//
//  1. Cancel the key's attempts with a lower fence, and take the key's lock.
//  2. Compare the fences. An attempt with a lower fence than the instance fails. An instance with a lower fence is closed.
//  3. Save earlier changes that this method could lose, or follow the stored version (class_commit.go). Save and close an
//     instance that has lost its server (class_port.go).
//  4. Load an instance if there is none (class_hooks.go). The load may need a new fence (class_fences.go), a
//     resource (class_resource.go), a folder (class_folder.go), and ports (class_port.go).
//  5. Run the method. Then a stored class commits or rolls back, and a method with [WithSave] saves.
//
// A free run takes the lock, drains the ports, saves the instance, and closes it. class_stale.go and class_stop.go handle the
// instances that get no free run.
//
// Invariants:
//
//   - An instance serves only attempts with its own fence. If a loaded instance is closed and its key stays, the next
//     instance gets a higher fence, unless the nodes are too old to renew one.
//   - An instance is closed without Save if the store may be newer: a task has a higher fence, or a sweep finds that the key
//     has left while the worker was lost. It is also closed if it may contain a part of a call with [WithSave]. If a method
//     has run since its last Save, that is logged and counted.
//   - The instance of a stored class has the version that its call names. Otherwise, it is closed and loaded again.
//
// Locks:
//
//   - The cluster sends one task of a key at a time, but the function of a cancelled task can still be running. So each key has
//     a lock, and all hooks and ordinary methods run under it. Shared methods run beside the lock; see [sharedGate].
//   - The holder of a key's lock can wait for sweeping, because a sweep takes only the locks of unused keys.
//   - mu protects the table of entries. Its holder never waits for a key's lock or for sweeping.
type instanceSet struct {
	worker      *Worker
	class       *class
	log         *slog.Logger
	sweeping    chan struct{} // locked during a sweep
	rescueSlots chan struct{}
	renewals    fenceRenewals
	pool        *resourcePool // nil unless the class has a resource
	// unsaved counts the instances that were dropped with changes, and unsavedInStop only the drops during the stop. An agent
	// drains the worker before it passes a signal on, so the time while isDrained is true counts as a part of the stop.
	unsaved, unsavedInStop atomic.Int64
	isStopping, isDrained  atomic.Bool

	mu      sync.Mutex
	entries map[string]*instanceEntry
	// attempts contains the attempts of each key that may need its lock.
	attempts map[string][]*keyAttempt
	stopped  bool
}

// instanceEntry exists while a key has an instance or users.
type instanceEntry struct {
	key  string
	lock chan struct{} // capacity 1
	gate sharedGate
	// users counts the shared calls, and the goroutines that hold the lock or wait for it. The mutex of the set protects users
	// and lastUse.
	users   int
	lastUse time.Time
	// The lock protects instance and fence. While users is 0, the mutex of the set does.
	instance Stateful
	fence    int64
	// latestCall is the content for LastCall, if the latest method has returned without Save. The lock protects it.
	latestCall *lastCall
	// state is set while the instance of a stored class exists. reported is closed when the attempt that has made the latest
	// commit has ended its report. The lock protects both.
	state    *keystate.State
	reported <-chan struct{}
	// folder is set while the instance of a class with a folder exists. It is protected like instance.
	folder *heldFolder
	// resource and heldAmount are set from a granted claim until the instance has ended. They are protected like instance.
	resource   Resource
	heldAmount int64 // in thousandths
	// ports is set while the instance of a class with ports exists. Only the holder of the lock changes it.
	ports atomic.Pointer[openedPorts]
	// hasWarnedSize is true if the instance has logged that its state is almost full. The lock protects it.
	hasWarnedSize bool
	// calls counts the calls of a stored class's instance, without shared calls. The lock protects it.
	calls int
	// mayHaveStaleReference is true if the instance must be loaded again before its next method. The lock protects it.
	mayHaveStaleReference bool
	// isRollbackDue is true if Rollback has failed before a Save, and must run again. The lock protects it.
	isRollbackDue bool
	// times belongs to the attempt that holds the lock. It is nil at other times.
	times *callTimes
	// callFence is the fence of the latest call that has got the lock.
	callFence atomic.Int64
	// hasChanges is true if a method has started since the last Load or Save.
	hasChanges atomic.Bool
	// needsRescue is false during a method; see class_stop.go.
	needsRescue, isBeingRescued atomic.Bool
}

// lastCall is the content of [Instance.LastCall], in all languages.
type lastCall struct {
	RunID string `json:"run_id"`
	callOutput
}

func newInstanceSet(w *Worker, c *class) *instanceSet {
	return &instanceSet{
		worker: w, class: c, log: w.client.cfg.warningLogger().With("worker", w.name, "class", c.name),
		sweeping: make(chan struct{}, 1), entries: map[string]*instanceEntry{}, attempts: map[string][]*keyAttempt{},
		rescueSlots: make(chan struct{}, rescuesAtOnce), renewals: fenceRenewals{byKey: map[string]fenceRenewal{}},
	}
}

// assignedKey is the key of a call, as the cluster knew it when it assigned the attempt.
type assignedKey struct {
	StickyKey
	// version is the version of the stored state. hasVersion is false unless the cluster stores the class.
	version    string
	hasVersion bool
	// cursor is the position in the key's events that belongs to the version.
	cursor string
	// isLastCall is true if the key leaves the worker after this call; see [limpetv1.MetadataPinLast].
	isLastCall bool
}

func (s *instanceSet) assignedKeyOf(ctx Context) (key assignedKey, _ error) {
	metadata := ctx.Metadata()
	key.StickyKey, _ = decodeStickyKey(metadata)
	if raw := metadata[limpetv1.MetadataPinVersion]; raw != nil {
		key.hasVersion = json.Unmarshal(raw, &key.version) == nil
		_ = json.Unmarshal(metadata[limpetv1.MetadataPinCursor], &key.cursor) // Cursor reports a missing entry
		key.isLastCall = metadata[limpetv1.MetadataPinLast] != nil
	}
	switch {
	case key.Fence == 0:
		return key, NonRetryable(errors.New("the task has no fence: a class needs a Limpet cluster, and the key strategy HARD"))
	case s.class.stateType != nil && !key.hasVersion:
		return key, NonRetryable(errors.New("the class is stored, but the task has no version of its state"))
	}
	return key, nil
}

// call executes one attempt of a call, and returns the result. It loads an instance if necessary.
func (s *instanceSet) call(ctx Context, m *methodSettings, method func(Context, Stateful) (callOutput, error)) (out callOutput, _ error) {
	key, err := s.assignedKeyOf(ctx)
	if err != nil {
		return out, err
	}
	defer s.beginAttempt(parentOf(ctx), key.Key, key.Fence)()
	err = s.withLock(ctx, key.Key, func(task *taskContext, e *instanceEntry) (err error) {
		if err := s.prepareInstance(task, e, &key, m); err != nil {
			return err
		}
		defer e.endRestartPauses()
		switch {
		case e.state != nil:
			out, err = s.callAndCommit(task, e, key.cursor, method)
			if err == nil && key.isLastCall && !hasHooks(e.instance) {
				s.close(e) // if the commit doesn't count and the key stays, the next instance gets a higher fence
				out.commit.HasDroppedInstance = true
			}
		case m.save:
			out, err = s.callAndSave(task, e, method)
		default:
			out, err = s.callWithoutSave(task, e, method)
		}
		return err
	})
	return out, err
}

// prepareInstance makes sure that the entry has an instance for an attempt, and admits shared calls and requests to this instance.
// It updates key if it reads the state from a node.
func (s *instanceSet) prepareInstance(task *taskContext, e *instanceEntry, key *assignedKey, m *methodSettings) (err error) {
	fence := s.renewals.find(key.Key, key.Fence).current
	if e.instance != nil && e.fence > fence {
		return s.outdatedError(e, e.fence, *key)
	}
	e.callFence.Store(fence)
	if e.fence != fence {
		s.drop(e, reasonHigherFence)
	}
	if e.hasLostServer() {
		err = s.closeAfterLostServer(task, e, m)
	} else if e.instance != nil {
		err = s.saveEarlierChanges(task, e, m.save)
	}
	if err != nil {
		return err
	}
	var state *keystate.State
	if s.class.stateType != nil {
		if state, err = s.followStoredState(task, e, key); err != nil {
			return err
		}
	}
	if e.instance == nil {
		if err := s.load(task, e, fence, state); err != nil {
			return err
		}
	}
	e.admitRequests()
	e.gate.open(loadedInstance{e.instance, e.fence, e.state, e.folder})
	return context.Cause(task) // if Load has outlasted the attempt, the next attempt can use the instance
}

func (s *instanceSet) outdatedError(e *instanceEntry, fence int64, key assignedKey) error {
	return fmt.Errorf("%s has the fence %d, so this attempt with the fence %d is outdated", s.title(e), fence, key.Fence)
}

// saveEarlierChanges saves an instance before a method with [WithSave], whose failure must not lose the changes of earlier
// calls. After a failed Save, it saves and closes the instance before any method, because the late write of that Save would
// erase all changes with this fence.
func (s *instanceSet) saveEarlierChanges(task *taskContext, e *instanceEntry, withSave bool) error {
	needsRenewal := s.renewals.find(e.key, e.fence).isNeeded
	couldLoseChanges := withSave || needsRenewal
	if e.hasChanges.Load() && couldLoseChanges {
		switch err := s.save(task, e); {
		case err != nil && withSave:
			return err
		case err != nil:
			return nil //nolint:nilerr // save has logged it, and this method may repair what can't be saved
		}
	}
	if needsRenewal {
		s.close(e)
	}
	return nil
}

// callWithoutSave calls a method without [WithSave], unless a rescue has saved the result of this run.
func (s *instanceSet) callWithoutSave(task *taskContext, e *instanceEntry, method func(Context, Stateful) (callOutput, error)) (callOutput, error) {
	if !s.canRescue() {
		return s.runMethod(task, e, nil, method)
	}
	var last lastCall
	text := e.instance.instance().LastCall
	mayBeRescued := strings.Contains(text, task.RunID())
	if mayBeRescued && json.Unmarshal([]byte(text), &last) == nil && last.RunID == task.RunID() {
		return last.callOutput, nil
	}
	out, err := s.runMethod(task, e, nil, method)
	if err == nil {
		e.latestCall = &lastCall{RunID: task.RunID(), callOutput: out}
	}
	return out, err
}

// callAndSave calls a method with [WithSave], unless the instance has the result of this run.
func (s *instanceSet) callAndSave(task *taskContext, e *instanceEntry, method func(Context, Stateful) (callOutput, error)) (none callOutput, _ error) {
	matchesStore := false
	defer func() { // also after a panic
		if !matchesStore {
			// The caller learns of the failure, and earlier changes are saved. So the stop fails only after an interruption.
			s.reportUnsaved(e, s.log.Warn, "a call that saves has failed; earlier calls are saved", task.Err() != nil)
			s.close(e)
		}
	}()
	base := e.instance.instance()
	var last lastCall
	if json.Unmarshal([]byte(cmp.Or(base.LastCall, "{}")), &last) != nil {
		return none, NonRetryable(fmt.Errorf("LastCall of %s is %.100q: Load must set it to the text that Save has stored", s.title(e), base.LastCall))
	}
	if last.RunID == task.RunID() {
		matchesStore = true
		return last.callOutput, nil
	}
	out, err := s.runMethod(task, e, nil, method)
	if err = cmp.Or(err, context.Cause(task)); err != nil {
		return none, err
	}
	text, err := json.Marshal(lastCall{RunID: task.RunID(), callOutput: out})
	if err != nil {
		return none, err
	}
	base.LastCall = string(text)
	if err := s.save(task, e); err != nil {
		return none, err
	}
	matchesStore = true
	return out, nil
}

// free executes one attempt of a free run. After a failed Save, it keeps the instance for the next attempt.
func (s *instanceSet) free(ctx context.Context, key FreedKey) error {
	// Stored data can have queued runs of the free workflow that a client has triggered. These lack this priority or input.
	isFreeRun := parentOf(ctx).action.GetPriority() == freeRunPriority && key.Space == s.class.name && key.Reason != ""
	if !isFreeRun {
		return NonRetryable(fmt.Errorf("only the cluster can start %s-free: use `limpet key release` instead", s.class.name))
	}
	key.Fence = s.renewals.find(key.Key, key.Fence).current
	s.interruptSharedAttempts(key)
	defer s.beginAttempt(parentOf(ctx), key.Key, key.Fence)()
	if key.Reason == "drained" {
		s.isDrained.Store(true)
	}
	if key.Reason == "released" || key.Reason == "moved" {
		if err := s.dropIfStalled(ctx, key); err != nil {
			return err
		}
	}
	return s.withLock(ctx, key.Key, func(task *taskContext, e *instanceEntry) (err error) {
		if e.instance != nil && e.fence > key.Fence { // a late free run must not drop newer state
			return nil
		}
		e.gate.shut(0)
		if e.fence == key.Fence {
			s.drainPorts(ctx, e)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		reason := reasonHigherFence
		if e.instance != nil && e.fence == key.Fence {
			reason, err = "Save has failed", s.save(task, e) // a saved instance has no changes to report
		}
		if e.folder != nil && e.fence < key.Fence && key.Reason == "released" {
			e.hasChanges.Store(false) // a deletion has raised the fence, so nothing is left to save
		}
		if err != nil && !givesUpChanges(err) {
			if isFinalMethodError(err) {
				return errors.New(err.Error()) // after a final error, the cluster would let the key go
			}
			return err
		}
		s.drop(e, reason)
		s.renewals.forget(key.Key, key.Fence)
		return err
	})
}

// dropIfStalled drops the instance of a key if an ordinary method is still running after stalledAfter. It
// doesn't call Save, because the method may be changing the state. Close runs if the method ever returns.
func (s *instanceSet) dropIfStalled(ctx context.Context, key FreedKey) error {
	wait, cancel := context.WithTimeout(ctx, stalledAfter)
	defer cancel()
	err := s.withLock(wait, key.Key, func(*taskContext, *instanceEntry) error { return nil })
	if err == nil || ctx.Err() != nil {
		return context.Cause(ctx)
	}
	s.mu.Lock()
	e := s.entries[key.Key]
	if e == nil || e.users == 0 || e.callFence.Load() > key.Fence { // a late free run must not drop newer state
		s.mu.Unlock()
		return nil
	}
	delete(s.entries, key.Key)
	s.reportUnsaved(e, s.log.Error, "its method doesn't return", true)
	s.mu.Unlock()
	e.closePorts()
	return NonRetryable(fmt.Errorf("%s is dropped without being saved: its method doesn't return", s.title(e)))
}

// withLock calls do while it holds the lock of a key, unless ctx ends first. ctx must belong to a task.
func (s *instanceSet) withLock(ctx context.Context, key string, do func(*taskContext, *instanceEntry) error) error {
	e := s.enter(key)
	defer s.leave(e)
	select {
	case e.lock <- struct{}{}:
		defer e.unlock()
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	task, _ := ctx.Value(taskContextKey{}).(*taskContext)
	e.times = task.times
	return do(task.withContext(ctx), e)
}

// unlock releases the lock of the key, which a waiting shared call may need for a load.
func (e *instanceEntry) unlock() {
	e.times = nil
	<-e.lock
	e.gate.wakeWaiters()
}

// enter begins a use of the entry of a key. The caller must call leave.
func (s *instanceSet) enter(key string) *instanceEntry {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[key]
	if e == nil {
		e = &instanceEntry{key: key, lock: make(chan struct{}, 1)}
		s.entries[key] = e
	}
	e.users++
	return e
}

// leave ends one use of an entry. If the worker has stopped, the last user closes the instance.
func (s *instanceSet) leave(e *instanceEntry) {
	s.mu.Lock()
	e.users--
	e.lastUse = time.Now()
	isListed := s.entries[e.key] == e
	// Only the last user may read e.instance, because another user may hold the key's lock and change it.
	isRemoved := e.users == 0 && (e.instance == nil || s.stopped || !isListed)
	if isRemoved && isListed {
		delete(s.entries, e.key)
	}
	s.mu.Unlock()
	if isRemoved {
		s.drop(e, reasonStopped)
	}
}

func (s *instanceSet) title(e *instanceEntry) string {
	return fmt.Sprintf("%s %q", s.class.name, e.key)
}
