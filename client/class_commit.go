package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
	"weak"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/client/internal/keystate/objects"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file executes the calls of stored classes. Package keystate explains how an instance follows the stored version. The
// methods of instanceSet in this file need the lock of the key.

// followStoredState brings an instance to the stored version, or closes it. If there is no instance afterwards, it returns the
// state for a new one. It updates key if it reads the state from a node.
func (s *instanceSet) followStoredState(task *taskContext, e *instanceEntry, key *assignedKey) (_ *keystate.State, err error) {
	if s.discardStrayChange(e, "a hook or a goroutine") || e.isRollbackDue {
		s.followRollback(task, e, nil)
	}
	if e.state != nil && e.reported == task.reported { // an interceptor repeats the method
		s.rollBack(task, e)
	}
	if e.state != nil && !e.needsReload() && e.state.Adopt(key.version) {
		return nil, nil //nolint:nilnil // the instance stays
	}
	var fields statejson.Fields
	var lists keystate.Lists
	began := time.Now()
	if sent := sentState(task, key); sent != nil && e.state == nil {
		fields, lists, err = readState(sent, key)
	} else if e.state != nil || key.version != "" {
		fields, lists, err = s.loadState(task, e, key)
	}
	reading := time.Since(began)
	defer func() {
		if e.state == nil { // the read belongs to a new instance
			task.times.add(loadPart, reading)
		}
	}()
	if err != nil {
		return nil, err
	}
	if e.state != nil && !e.state.Adopt(key.version) {
		if e.state.CanReturnTo(key.version) {
			s.rollBack(task, e)
		} else {
			s.drop(e, "its stored state was replaced or deleted")
		}
	}
	if e.state != nil && e.needsReload() {
		if err := s.closeForReload(task, e); err != nil {
			return nil, err
		}
	}
	if e.state != nil {
		return nil, nil //nolint:nilnil // the instance stays
	}
	defer task.times.addSince(loadPart, time.Now())
	state, err := keystate.Load(s.class.stateType, key.version, fields, lists)
	if err != nil {
		return nil, newUnfitStateError(s.class.name, e.key, err)
	}
	return state, nil
}

// needsReload reports whether the instance may refer to an object that its state has lost, so that a method's writes could be lost.
func (e *instanceEntry) needsReload() bool {
	e.mayHaveStaleReference = e.mayHaveStaleReference || mayReferTo(e.instance, e.state.TakeReplaced())
	return e.mayHaveStaleReference
}

// closeForReload saves and closes an instance as a free run does. After a failed Save, it returns the error and keeps the
// instance for the next attempt.
func (s *instanceSet) closeForReload(task *taskContext, e *instanceEntry) error {
	e.gate.shut(sharedGrace)
	s.drainPorts(task, e)
	if task.Err() != nil {
		return context.Cause(task)
	}
	if err := s.save(task, e); err != nil && !givesUpChanges(err) {
		return err
	}
	s.drop(e, "Save has failed") // a saved instance has no changes to report
	return nil
}

// loadState returns the stored state after the instance's latest commit. It first waits for the report of that commit,
// because the version in the assignment can be older than the commit.
func (s *instanceSet) loadState(task *taskContext, e *instanceEntry, key *assignedKey) (statejson.Fields, keystate.Lists, error) {
	if e.reported != nil && e.reported != task.reported {
		select {
		case <-e.reported:
		case <-task.Done():
			return nil, nil, context.Cause(task)
		}
	}
	return s.fetchState(task, key)
}

// fetchState asks a node for the stored state of a task's key. It stores the version and the cursor of this state in
// key. It doesn't need the lock of the key.
func (s *instanceSet) fetchState(task *taskContext, key *assignedKey) (statejson.Fields, keystate.Lists, error) {
	w := s.worker
	var res *limpetv1.LoadStateResponse
	err := w.client.call(task, fmt.Sprintf("load the state of %s %q", s.class.name, key.Key), func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = limpetv1.NewMemberClient(conn).LoadState(w.withIncarnation(ctx), &limpetv1.LoadStateRequest{WorkerId: w.ID(), TaskRunId: task.TaskRunID()})
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	return readState(res, key)
}

// sentState returns the state that came with the assignment of a task, or nil. It can be older than the latest commit of an
// existing instance, so it is only for a new one.
func sentState(task *taskContext, key *assignedKey) *limpetv1.LoadStateResponse {
	encoded := task.action.GetStoredState()
	if len(encoded) == 0 {
		return nil
	}
	sent := &limpetv1.LoadStateResponse{}
	if proto.Unmarshal(encoded, sent) != nil || sent.GetVersion() != key.version {
		return nil
	}
	return sent
}

// readState returns the fields and the lists of a state, and stores its version and its cursor in key.
func readState(res *limpetv1.LoadStateResponse, key *assignedKey) (statejson.Fields, keystate.Lists, error) {
	key.version, key.cursor = res.GetVersion(), res.GetCursor()
	fields, err := fieldsOf(res.GetFields())
	return fields, keystate.NewLists(res.GetLists()), err
}

// attachState connects a new instance with its state, if the class is stored.
func (s *instanceSet) attachState(e *instanceEntry) error {
	instance, state := e.instance, e.state
	stored, isStored := instance.(storedInstance)
	switch {
	case !isStored:
		return nil
	case state == nil:
		return NonRetryable(fmt.Errorf("a %T embeds Stored, but newInstance is declared with an interface: must return the type itself", instance))
	}
	e.hasWarnedSize, e.calls, e.mayHaveStaleReference = false, 0, false
	s.bindLists(e)
	return stored.attach(state, objects.Owner{ID: keyID{weak.Make(s.class.client), s.class.name, e.key}, MayKeepReferences: mayKeepReferences(instance)})
}

// keyID identifies a key in the process. The client counts, because two clients can belong to different tenants or clusters.
type keyID struct {
	client     weak.Pointer[Client]
	class, key string
}

// warnIfAlmostFull logs a state that is near a limit of its key, once for each instance.
func (s *instanceSet) warnIfAlmostFull(e *instanceEntry) {
	const warningShare = 0.8
	fields := e.state.Fields()
	isAlmostFull := float64(fields.Size()) >= warningShare*limpetv1.MaxStoredKeyBytes || len(fields) >= warningShare*limpetv1.MaxStoredFields
	if !isAlmostFull || e.hasWarnedSize {
		return
	}
	e.hasWarnedSize = true
	largest := slices.MaxFunc(slices.Sorted(maps.Keys(fields)), func(a, b string) int { return cmp.Compare(len(fields[a]), len(fields[b])) })
	s.log.Warn("limpet: the state of a key is almost full; move a growing list into a StoredList, or remove data", "key", e.key,
		"bytes", fields.Size(), "max_bytes", limpetv1.MaxStoredKeyBytes, "fields", len(fields), "max_fields", limpetv1.MaxStoredFields, "largest_field", largest)
}

// checkStateAfterLoad returns an error if Load has changed the state, or has assigned an object that it can't have.
func (s *instanceSet) checkStateAfterLoad(e *instanceEntry) error {
	if _, isLoader := e.instance.(Loader); isLoader {
		if path := e.state.FindChange(); path != "" {
			_, _ = e.state.DiscardStrayChange() // the instance is closed anyway
			return &StateError{CodeBadState, fmt.Sprintf("Load has changed %s of %s: only methods can change the state", path, s.title(e))}
		}
		if err := e.state.ClaimAfterLoad(); err != nil {
			return &StateError{CodeBadState, fmt.Sprintf("after Load of %s, %v", s.title(e), err)}
		}
	}
	return s.undoListAssignments(e)
}

// callAndCommit calls a method of a stored class, and returns its result together with its commit.
func (s *instanceSet) callAndCommit(task *taskContext, e *instanceEntry, cursor string, method func(Context, Stateful) (callOutput, error)) (callOutput, error) {
	e.calls++
	if isDue := s.worker.isReloadDue; isDue != nil && isDue(e.instance, e.calls) {
		decoded, err := e.state.Copy()
		if err != nil {
			return callOutput{}, newUnfitStateError(s.class.name, e.key, err)
		}
		e.state.Value().Set(decoded)
	}
	call := &storedCall{class: s.class, state: e.state, cursor: cursor, lists: e.state.BeginListChanges()}
	out, err := s.runMethod(task, e, call, method)
	call.end()
	if err = cmp.Or(err, context.Cause(task), s.undoListAssignments(e)); err == nil {
		began := time.Now()
		e.state.KeepDefaultsForItems(&call.lists)
		out.commit, err = e.state.EndCall()
		task.times.addSince(savePart, began)
		if err != nil {
			failure := &StateError{CodeBadState, fmt.Sprintf("the state of %s can't be stored: %v", s.title(e), err)}
			if _, isTooLarge := errors.AsType[keystate.TooLargeError](err); isTooLarge {
				failure.Code = CodeStateLimit
			}
			err = failure
		}
	}
	if err != nil {
		s.rollBack(task, e)
		return callOutput{}, err
	}
	e.state.CommitLists(out.commit, &call.lists)
	s.warnIfAlmostFull(e)
	out.commit.Timers, out.commit.CancelledTimers, out.commit.KeepMs = call.timers, call.cancelledTimers, s.class.options.Keep.Milliseconds()
	out.commit.Events, e.reported = call.events, task.reported
	return out, nil
}

// rollBack returns to the committed state, and lets the instance follow. If that fails, it closes the instance.
func (s *instanceSet) rollBack(task *taskContext, e *instanceEntry) {
	s.followRollback(task, e, e.state.RollBack())
}

// followRollback calls the hook Rollback, unless the rollback of the state has failed with err. After any error, it closes the
// instance.
func (s *instanceSet) followRollback(task *taskContext, e *instanceEntry, err error) {
	e.isRollbackDue = false
	if handler, ok := e.instance.(RollbackHandler); ok && err == nil {
		// The call may have failed because its context has ended.
		ctx, cancel := context.WithCancel(context.WithoutCancel(task))
		defer cancel()
		defer context.AfterFunc(s.worker.reportContext, cancel)()
		err = s.runHook(task.withContext(ctx), e, "Rollback", handler.Rollback)
	}
	if err != nil {
		s.drop(e, "the rollback has failed")
	}
	s.discardStrayChange(e, "Rollback")
}

// discardStrayChange logs and undoes a change of the state that no method has made. If that fails, it closes the instance. It
// reports whether the instance must follow as after a rollback.
func (s *instanceSet) discardStrayChange(e *instanceEntry, culprit string) (isRollback bool) {
	if e.state == nil {
		return false
	}
	began := time.Now()
	isRollback, isUsable := s.logStrayChange(e.key, e.state, culprit)
	e.times.addSince(savePart, began)
	if !isUsable {
		e.state = nil
		s.drop(e, "its state can't be restored")
	}
	return isRollback && isUsable
}

// logStrayChange undoes a change of the state that no method has made.
func (s *instanceSet) logStrayChange(key string, state *keystate.State, culprit string) (isRollback, isUsable bool) {
	change, err := state.DiscardStrayChange()
	if change.Path != "" {
		s.log.Error("limpet: "+culprit+" has changed the state; this is discarded, because only methods can change it", "key", key, "field", change.Path)
	}
	if err != nil {
		s.log.Error("limpet: failed to restore the state, so the instance is closed", "key", key, "error", err)
	}
	return change.IsRollback, err == nil
}

// commit reports the completion of a call of a stored class, and repeats the report until a node accepts or rejects it.
func (w *Worker) commit(a *compat.AssignedAction, output string, commit *limpetv1.Commit, times *callTimes) {
	request := &limpetv1.CommitCallRequest{
		TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId(), Output: input.Clean(output), Commit: commit,
	}
	var tooLarge error
	err := w.client.call(w.reportContext, "commit the call", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := limpetv1.NewMemberClient(conn).CommitCall(times.withHeader(ctx), request)
		if status.Code(err) == codes.ResourceExhausted { // nodes don't refuse reports because of load, so gRPC has refused the size
			tooLarge = NonRetryable(fmt.Errorf("the result and the changes are too large together: %s", status.Convert(err).Message()))
			return nil
		}
		return err
	})
	if err = cmp.Or(err, tooLarge); err != nil && w.reportContext.Err() == nil { // without a report, the attempt would last until its timeout
		w.report(a, compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, methodErrorText(fmt.Errorf("the cluster has refused the commit: %w", err)), err, times)
	}
}
