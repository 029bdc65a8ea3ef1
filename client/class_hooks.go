package limpet

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
)

// This file runs the user's code of an instance: its hooks and its methods. Except for shared methods, the caller must hold the
// lock of the key.

// classScope is one execution of a method or hook. Goroutines that it starts can outlive it, and keep its context.
type classScope struct {
	class, key string
	isHook     bool
	hasEnded   atomic.Bool
	hasFailed  atomic.Bool                 // set before hasEnded, if the method has failed or its attempt is cancelled
	call       *storedCall                 // nil except in the ordinary methods of stored classes
	shared     *sharedCall                 // nil except in shared methods
	hookLists  *hookLists                  // nil except in the hooks of classes with lists
	steps      atomic.Pointer[methodSteps] // nil until a step or a call needs it
}

// load creates an instance. state is nil unless the class is stored.
func (s *instanceSet) load(task *taskContext, e *instanceEntry, fence int64, state *keystate.State) error {
	s.mu.Lock()
	isFull := s.class.options.MaxKeys > 0 && len(s.entries) > s.class.options.MaxKeys
	s.mu.Unlock()
	if isFull {
		s.sweep(task, 0)
	}
	began := time.Now()
	fence, err := s.fenceForLoad(task, e.key, fence)
	if err == nil {
		err = s.claimResource(task, e, fence)
	}
	if err == nil {
		err = s.openFolder(task, e, fence)
	}
	if err == nil {
		err = s.openPorts(e, fence)
	}
	if err != nil {
		s.removeInstance(e) // releases the folder and the resource
		task.times.addSince(loadPart, began)
		return err
	}
	s.isDrained.Store(false) // if the drain goes on, the free run of this key says so
	err = s.runHook(task, e, "Load", func(ctx Context) error {
		instance := s.class.newInstance()
		instance.instance().Key, instance.instance().Fence = e.key, fence
		e.instance, e.fence, e.state = instance, fence, state
		s.bindResource(e)
		s.bindFolder(e)
		s.bindPorts(e)
		if err := s.attachState(e); err != nil {
			return err
		}
		s.showListsToHook(taskOf(ctx), e, "Load")
		if loader, ok := instance.(Loader); ok {
			return loader.Load(ctx)
		}
		return nil
	})
	if err == nil && state != nil {
		err = s.checkStateAfterLoad(e)
	}
	if err == nil {
		err = s.markFolderLoaded(task, e)
	}
	task.times.addSince(loadPart, began)
	e.needsRescue.Store(err == nil)
	task.execution.hasLoaded.Store(err == nil)
	if err != nil {
		s.removeInstance(e)
	}
	return err
}

// runMethod calls a method in a scope of its own. call is nil unless the class is stored.
func (s *instanceSet) runMethod(task *taskContext, e *instanceEntry, call *storedCall, method func(Context, Stateful) (callOutput, error)) (out callOutput, err error) {
	scope := s.openScope(task, e)
	scope.scope.call = call
	e.latestCall = nil
	e.hasChanges.Store(true)
	e.needsRescue.Store(false)
	began := time.Now()
	out, err = runInScope(scope, e.instance, method)
	task.times.addSince(methodPart, began)
	// A method that the stop has interrupted has done half of its work, and starts again on another worker.
	wasInterrupted := s.isStopping.Load() && task.Err() != nil
	e.needsRescue.Store(!wasInterrupted)
	return out, err
}

// runInScope calls an ordinary or a shared method, and then ends its scope.
func runInScope(task *taskContext, instance Stateful, method func(Context, Stateful) (callOutput, error)) (out callOutput, err error) {
	defer task.scope.hasEnded.Store(true)
	task.execution.hasResource.Store(true)
	err = recovered(func() (err error) {
		out, err = method(task, instance)
		return err
	})
	steps := task.scope.steps.Load()
	if steps == nil && err == nil && announces(task, limpetv1.MetadataPinSteps) {
		steps = methodStepsOf(task)
	}
	if steps != nil {
		err = steps.endMethod(err)
	}
	if err == nil {
		err = task.endText()
	}
	task.scope.hasFailed.Store(err != nil || task.Err() != nil)
	return out, err
}

func (s *instanceSet) openScope(task *taskContext, e *instanceEntry) *taskContext {
	scope := task.withContext(task.Context)
	scope.scope = &classScope{class: s.class.name, key: e.key}
	scope.scope.hasEnded.Store(task.TaskRunID() == "") // without a task, a hook can't stream, and its calls have no parent
	return scope
}

func (s *instanceSet) save(task *taskContext, e *instanceEntry) error {
	if saver, ok := e.instance.(Saver); ok {
		if err := s.runHook(task, e, "Save", func(ctx Context) error { return s.saveOwnState(ctx, task.times, e, saver) }); err != nil {
			s.renewals.require(e.key, e.fence)
			return err
		}
	}
	e.hasChanges.Store(false)
	return nil
}

// saveOwnState calls Save, but first undoes what another key or a goroutine has written into the state. An error of Rollback counts
// as an error of Save, because the instance has unsaved changes.
func (s *instanceSet) saveOwnState(ctx Context, times *callTimes, e *instanceEntry, saver Saver) error {
	e.isRollbackDue = s.discardStrayChange(e, "a hook or a goroutine") || e.isRollbackDue
	if handler, ok := e.instance.(RollbackHandler); ok && e.isRollbackDue {
		if err := handler.Rollback(ctx); err != nil {
			return fmt.Errorf("in Rollback: %w", err)
		}
		s.discardStrayChange(e, "Rollback")
	}
	e.isRollbackDue = false
	if e.instance == nil {
		return NonRetryable(errors.New("the state can't be restored"))
	}
	defer times.addSince(savePart, time.Now())
	return saver.Save(ctx)
}

// runHook calls Load, Save, Rollback or the function of [Class.SetAmount], and logs its error.
func (s *instanceSet) runHook(task *taskContext, e *instanceEntry, name string, hook func(Context) error) error {
	// The cluster recognizes a child run by its number, and only some attempts call a hook. With shared numbers, the method
	// would get the children of Load in the next attempt.
	const firstNumber, numbers = 1 << 20, 1 << 30
	scope := s.openScope(task, e)
	defer scope.scope.hasEnded.Store(true)
	scope.scope.isHook = true
	s.showListsToHook(scope, e, name)
	scope.childCount = new(atomic.Int32)
	scope.childCount.Store(firstNumber + rand.Int32N(numbers)) //nolint:gosec // needs no secure random number
	scope.classCalls = &callCounter{prefix: uuid.NewString()}
	err := recovered(func() error { return hook(scope) })
	if err != nil {
		s.log.Error("limpet: "+name+" failed", "key", e.key, "error", err)
		return fmt.Errorf("%s of %s failed: %w", name, s.title(e), err)
	}
	return nil
}

// drop closes an instance that may have changes.
func (s *instanceSet) drop(e *instanceEntry, reason string) {
	s.reportUnsaved(e, s.log.Error, reason, true)
	s.close(e)
}

// reportUnsaved logs and counts an instance once, if it has changes. It doesn't need the lock of the key.
func (s *instanceSet) reportUnsaved(e *instanceEntry, log func(string, ...any), reason string, failsStop bool) {
	if !e.hasChanges.Swap(false) || !s.class.hasSave {
		return
	}
	s.unsaved.Add(1)
	isPartOfStop := s.isStopping.Load() || s.isDrained.Load()
	if failsStop && isPartOfStop {
		s.unsavedInStop.Add(1)
	}
	log("limpet: an instance is dropped without being saved", "key", e.key, "reason", reason)
}

// close closes the loaded instance of an entry, if there is one, after its shared methods have returned or are abandoned.
func (s *instanceSet) close(e *instanceEntry) {
	if e.instance != nil {
		e.gate.shut(sharedGrace)
		s.renewals.require(e.key, e.fence)
		s.removeInstance(e)
	}
}

// removeInstance removes the instance of an entry, calls its Close method, closes its ports, and then releases its folder and its resource.
func (s *instanceSet) removeInstance(e *instanceEntry) {
	defer s.releaseResource(e)
	defer e.folder.release()
	defer e.ports.Store(nil)
	defer e.closePorts()
	e.cutRequests()
	closer, ok := e.instance.(io.Closer)
	if e.state != nil {
		defer s.logStrayChange(e.key, e.state, "a hook or a goroutine")
	}
	e.instance, e.latestCall, e.state, e.folder = nil, nil, nil, nil
	e.needsRescue.Store(false)
	if !ok {
		return
	}
	defer e.times.addSince(savePart, time.Now())
	if err := recovered(closer.Close); err != nil {
		s.log.Error("limpet: Close failed", "key", e.key, "error", err)
	}
}

// panicError is a panic of a method or hook.
type panicError struct {
	value any
	stack string
}

// Error returns the value of the panic, and the stack trace.
func (p panicError) Error() string { return fmt.Sprintf("panic: %v\n%s", p.value, p.stack) }

// recovered returns the error of fn, or an error with the stack if fn panics.
func recovered(fn func() error) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case panicError: // from the goroutine of a yielding step
			err = p
		default:
			err = panicError{p, userStack(string(debug.Stack()))}
		}
	}()
	return fn()
}

// userStack reduces the stack trace of a panic to the user's code, and the other packages that this code has called. If no
// frame would remain, it keeps all frames. The first line always stays, because nodes recognize a stack trace by it.
func userStack(stack string) string {
	library := reflect.TypeFor[Worker]().PkgPath()
	lines := strings.Split(stack, "\n")
	var frames []string
	for i := 1; i+1 < len(lines) && !strings.HasPrefix(lines[i], library+".recovered("); i++ {
		function, place := lines[i], lines[i+1]
		if strings.HasPrefix(place, "\t") && !hasAnyPrefix(function, library+".", library+"/internal/", "panic(", "runtime.", "runtime/debug.") {
			frames = append(frames, function, place)
		}
	}
	if len(frames) == 0 {
		return stack
	}
	return lines[0] + "\n" + strings.Join(frames, "\n")
}

func hasAnyPrefix(text string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}
