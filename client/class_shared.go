package limpet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

const (
	// sharedGrace is the time that running shared methods get before their instance is closed.
	sharedGrace = 5 * time.Second
	// abandonAfter is the time that a shared method gets after its context has ended. Then its attempt ends without it.
	abandonAfter = 2 * time.Second
)

// sharedGate admits the calls of shared methods to the instance of a key. They run without the key's lock, so they use only
// the values that the holder of the lock has passed to open.
//
//	shut --a call has loaded or checked the instance--> open --a close or a free run begins--> shut
//
// A shared call that finds no instance with its fence waits for the gate, and never for the lock, because a long method could
// get the lock first. If the lock is free, the call takes it just for the load.
//
// The holder of the lock shuts the gate before a close, and waits for the admitted calls. They are interrupted after
// sharedGrace, and new calls stay outside, so shared calls can't delay the close for long. A free run interrupts them at
// once, together with the waiting calls, because the cluster has taken all of them back.
type sharedGate struct {
	mu       sync.Mutex
	loaded   loadedInstance // zero while the gate is shut
	admitted map[*sharedCall]struct{}
	// changed is closed when the gate opens or the lock is released. It is nil if no call has waited since then.
	changed chan struct{}
}

// loadedInstance contains the fields of an [instanceEntry] that shared calls need.
type loadedInstance struct {
	instance Stateful
	fence    int64
	state    *keystate.State
	folder   *heldFolder
}

// sharedCall is one execution of a shared method.
type sharedCall struct {
	loadedInstance // set at the admission

	interrupt context.CancelCauseFunc
	returned  chan struct{}
	// readCommitted always returns the same version, and needs mu. It is nil unless the class is stored.
	readCommitted func() (committedState, error)

	mu     sync.Mutex
	copied *keystate.State // nil until the method reads the state
	cursor string          // belongs to copied
}

// callShared executes one attempt of a shared call, and returns the result.
func (s *instanceSet) callShared(ctx Context, m *methodSettings, method func(Context, Stateful) (callOutput, error)) (none callOutput, _ error) {
	key, err := s.assignedKeyOf(ctx)
	if err != nil {
		return none, err
	}
	interruptible, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	task, call := parentOf(ctx).withContext(interruptible), &sharedCall{interrupt: interrupt, returned: make(chan struct{})}
	e := s.enter(key.Key)
	defer s.leave(e)
	if err := s.awaitAdmission(task, e, key, m, call); err != nil {
		return none, err
	}
	defer e.gate.dismiss(call)
	if call.state != nil {
		call.readCommitted = s.committedStateReader(task, key, call.state)
	}
	scope := s.openScope(task, e)
	scope.scope.shared = call
	began := time.Now()
	out, err := s.runOrAbandon(scope, call.instance, method)
	task.times.addSince(methodPart, began)
	if cause := context.Cause(task); errors.Is(cause, ErrInstanceClosing) {
		return none, cause
	}
	if err != nil {
		return none, err
	}
	if path := call.findChange(); path != "" {
		return none, &StateError{CodeBadState, fmt.Sprintf("a shared method has changed %s of %s: only other methods can change the state", path, s.title(e))}
	}
	if key.hasVersion {
		out.commit = &limpetv1.Commit{IsShared: true}
	}
	return out, nil
}

// runOrAbandon calls a shared method, and waits for its return, but at most for abandonAfter beyond the end of its context.
func (s *instanceSet) runOrAbandon(task *taskContext, instance Stateful, method func(Context, Stateful) (callOutput, error)) (none callOutput, _ error) {
	out, err, returned := none, errors.New("the method has called runtime.Goexit"), make(chan struct{})
	folder := task.scope.shared.folder
	folder.retain()
	go func() {
		defer close(returned)
		defer folder.release()
		out, err = runInScope(task, instance, method)
	}()
	select {
	case <-returned:
		return out, err
	case <-task.Done():
	}
	select {
	case <-returned:
		return out, err
	case <-time.After(abandonAfter):
	}
	task.scope.hasEnded.Store(true)
	s.log.Error("limpet: a shared method is abandoned, because it is still running after its interruption; let it return when its context ends",
		"key", task.scope.key, "action", task.action.GetActionId(), "waited", abandonAfter)
	return none, context.Cause(task)
}

// awaitAdmission waits until the gate has admitted a call. It loads an instance if no other call can. Beside a running method, the
// call joins an instance that has lost its server, because it may be the call that stops this method. It also joins if it was
// assigned before the latest commit, because the new instance could load the state without that commit.
func (s *instanceSet) awaitAdmission(task *taskContext, e *instanceEntry, key assignedKey, m *methodSettings, call *sharedCall) error {
	defer s.beginAttempt(task, key.Key, key.Fence)()
	prepareIfUnlocked := func(needsLatestVersion bool) (wasUnlocked bool, err error) {
		select {
		case e.lock <- struct{}{}: // a released lock passes directly to a waiting call, so no call waits for it now
			defer e.unlock()
		default:
			return false, nil
		}
		if task.Err() != nil { // a free run may have interrupted this call, and ended, since the last check
			return true, context.Cause(task)
		}
		if needsLatestVersion && e.state != nil && !e.state.Adopt(key.version) {
			return true, nil
		}
		e.times = task.times
		return true, s.prepareInstance(task, e, &key, m)
	}
	if e.hasLostServer() {
		if _, err := prepareIfUnlocked(true); err != nil {
			return err
		}
	}
	for task.Err() == nil {
		changed, err := s.tryAdmission(e, key, call)
		if changed == nil {
			return err
		}
		wasUnlocked, err := prepareIfUnlocked(false)
		if err != nil {
			return err
		}
		if !wasUnlocked {
			select {
			case <-changed:
			case <-task.Done():
			}
		}
	}
	return context.Cause(task)
}

// tryAdmission admits a call, or refuses it with an error. If the call must wait instead, it returns a channel that is closed
// when the next try can succeed.
func (s *instanceSet) tryAdmission(e *instanceEntry, key assignedKey, call *sharedCall) (changed <-chan struct{}, _ error) {
	g := &e.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	switch fence := s.renewals.find(key.Key, key.Fence).current; {
	case g.loaded.fence > fence:
		return nil, s.outdatedError(e, g.loaded.fence, key)
	case g.loaded.fence < fence:
		if g.changed == nil {
			g.changed = make(chan struct{})
		}
		return g.changed, nil
	}
	if g.admitted == nil {
		g.admitted = map[*sharedCall]struct{}{}
	}
	call.loadedInstance, g.admitted[call] = g.loaded, struct{}{}
	return nil, nil //nolint:nilnil // the call is admitted
}

// dismiss removes an admitted call whose method has returned or is abandoned.
func (g *sharedGate) dismiss(call *sharedCall) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.admitted, call)
	close(call.returned)
}

// open admits shared calls to an instance. It needs the lock of the key.
func (g *sharedGate) open(loaded loadedInstance) {
	g.mu.Lock()
	g.loaded = loaded
	g.mu.Unlock()
	g.wakeWaiters()
}

func (g *sharedGate) wakeWaiters() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}

// shut admits no further calls, and interrupts the admitted ones after grace. It waits until they are dismissed, and
// needs the lock of the key.
func (g *sharedGate) shut(grace time.Duration) {
	g.mu.Lock()
	g.loaded = loadedInstance{}
	calls := slices.Collect(maps.Keys(g.admitted))
	g.mu.Unlock()
	for _, call := range calls {
		defer time.AfterFunc(grace, func() { call.interrupt(ErrInstanceClosing) }).Stop()
	}
	for _, call := range calls {
		<-call.returned
	}
}

// interruptSharedAttempts interrupts the shared attempts that the cluster has taken back before a free run, in case their
// cancellations were lost. It searches the worker's attempts, because an attempt may not have reached the gate yet.
func (s *instanceSet) interruptSharedAttempts(freed FreedKey) {
	w := s.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	for attempt := range w.unfinished {
		if m := w.methods[w.workflowByAction[naming.Fold(attempt.action)]]; m != nil && m.isShared && slices.Contains(s.class.methods, m) {
			if key, _ := decodeStickyKey(decodeMetadata(attempt.metadata)); key.Key == freed.Key && key.Fence <= freed.Fence {
				attempt.cancel(ErrInstanceClosing)
			}
		}
	}
}

// committedState is the version of a key's data that a shared call sees.
type committedState struct {
	key    assignedKey // has the cursor of this version
	class  *class
	fields statejson.Fields
	lists  keystate.Lists
}

// committedStateReader returns a function that returns the version of the state that an assignment names. If the instance
// doesn't have this version now, the function reads the state from a node, once.
func (s *instanceSet) committedStateReader(task *taskContext, key assignedKey, state *keystate.State) func() (committedState, error) {
	fields, lists, isKnown := state.ContentOf(key.version)
	return func() (_ committedState, err error) {
		if !isKnown {
			fields, lists, err = s.fetchState(task, &key)
			isKnown = err == nil
		}
		return committedState{key, s.class, fields, lists}, err
	}
}

// readState returns the call's copy of the committed state, and makes it at the first use.
func (c *sharedCall) readState() (reflect.Value, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.copied == nil {
		committed, err := c.readCommitted()
		if err != nil {
			return reflect.Value{}, err
		}
		class, key := committed.class, committed.key
		copied, err := keystate.Load(class.stateType, "", committed.fields, nil)
		if err != nil {
			return reflect.Value{}, newUnfitStateError(class.name, key.Key, err)
		}
		if name := copied.FindVaryingDefault(); name != "" && key.version != "" {
			return reflect.Value{}, &StateError{CodeBadState, fmt.Sprintf("state.%s of %s %q has a default that differs after each load, and a shared method "+
				"can't store it; call an ordinary method of the key once, or give the field a constant default in SetDefaults", name, class.name, key.Key)}
		}
		c.copied, c.cursor = copied, key.cursor
	}
	return c.copied.Value(), nil
}

// readLists returns the lists that belong to the call's copy of the committed state.
func (c *sharedCall) readLists() (keystate.Lists, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	committed, err := c.readCommitted()
	return committed.lists, err
}

// readCursor returns the cursor of the call's copy of the committed state. state identifies the instance that asks.
func (c *sharedCall) readCursor(state *keystate.State) (string, error) {
	if state == nil || state != c.state {
		return "", errOtherInstance
	}
	if _, err := c.readState(); err != nil {
		return "", err
	}
	return advanceCursor(c.cursor, 0) // the cursor no longer changes, so it needs no lock
}

// findChange returns the path of a field that the method has changed in its copy of the state, or "".
func (c *sharedCall) findChange() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.copied == nil {
		return ""
	}
	return c.copied.FindChange()
}
