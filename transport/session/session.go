package session

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// detachTimeout limits how long the hub tries to report to the cluster that a session has ended.
	detachTimeout    = 30 * time.Second
	detachRetryDelay = 200 * time.Millisecond
	// heartbeatInterval is how often an open stream counts as a heartbeat, for SDKs that send no heartbeats.
	heartbeatInterval = 4 * time.Second
	// leaveTimeout limits how long the stream of a worker stays open after the worker has left the cluster.
	leaveTimeout = 10 * time.Second
	// durableReconnectTime is how long SDKs need to open their stream for the steps of durable tasks again. If a node
	// dies, both streams of a worker usually break, and a step that a task takes before is lost. The
	// state records the end of that stream too, but only when the leader has noticed that the node is gone.
	durableReconnectTime = 4 * time.Second
	// evictedTaskDelay is how long a durable task that had to leave its worker is not sent to the same worker again.
	// Hatchet's Go SDK stops the earlier invocation by the id of the task, so it could stop the next invocation
	// instead.
	evictedTaskDelay = time.Second
)

// These are the reasons why a node ends a worker's stream with the code Unavailable. The worker can open a new stream.
var (
	ErrRepairing      = errors.New("this node is repairing its stored state; use another node")
	ErrIsolated       = errors.New("this node cannot reach a majority of the cluster; use another node")
	ErrNotConfirmed   = errors.New("the cluster did not confirm the connection in time")
	ErrReplaced       = errors.New("a newer stream has replaced this stream")
	ErrLeaseLost      = errors.New("its lease was lost")
	ErrNotRestored    = errors.New("the restored backup is older than its registration")
	ErrWorkerLeft     = errors.New("it has left the cluster; open a new stream to return")
	ErrWorkerReturned = errors.New("it accepts tasks again; open a new stream")
)

// Stream is a call that tells a worker which tasks to start and which to cancel.
type Stream struct {
	Worker state.WorkerID
	// Caller identifies the process that makes the call.
	Caller state.Caller
	// Send sends a message to the worker. It may block if the worker reads slowly.
	Send func(*compat.AssignedAction) error
	// Opened is called when the cluster has registered the session. It may be nil.
	Opened func()
	// IsAlive is nil unless the open stream itself counts as the worker's heartbeat. The session calls it regularly, and
	// records a heartbeat if it returns true.
	IsAlive func() bool
	// AliveInterval is the time between two calls of IsAlive. If it is 0, heartbeatInterval applies.
	AliveInterval time.Duration
	// FiltersRepeats is true if the worker ignores an assignment that it has received before.
	FiltersRepeats bool
	// EncodeState returns the state of a key for the assignment of a call. It is nil unless the worker accepts state in assignments.
	EncodeState func(view state.View, call *state.Run, loaded *state.StoredKey) []byte
}

// session serves one stream of a worker: it tells the worker which attempts to start and which to cancel.
//
// A session has no queue of messages. Whenever it wakes up, it compares the worker's attempts in the state with
// sentAttempts, and sends the difference:
//
//	in the state   sent   message
//	yes            no     start, unless the worker has already started the attempt
//	yes            yes    none
//	no             yes    cancel, unless the worker has ended the attempt itself
//
// So notifications carry no data and can be merged or repeated, a slow worker never blocks the state machine, and a
// worker can reconnect to any node.
//
// [Hub.Serve] takes these steps:
//
//  1. It checks that the caller is the worker's process. Then openSession ends the worker's older session at this node.
//  2. delayRedelivery records the attempts that an earlier stream may have delivered.
//  3. attachToLease proposes the command AttachSession, which makes this session the holder of the worker's lease. An
//     older session at another node sees this in the state, and ends.
//  4. run calls sendTaskChanges after each notification. It returns when the stream breaks, another session holds the
//     lease, the lease is lost, or the node stops or loses the majority. If the worker has left the cluster,
//     waitForClose gives it leaveTimeout to end the stream itself.
//  5. removeSession proposes DetachSession in the background, unless the worker has a newer session at this node.
//
// These rules always hold:
//
//   - A session starts attempts only if its view of the state shows that it holds a live lease.
//   - It sends each attempt at most once. A restore from a backup clears this record, because attempt numbers repeat.
//   - It sends cancellations before starts, because a new attempt of the same task run may follow.
//   - It fails an attempt that is too large or not valid UTF-8, because the message would break every new stream.
//
// Three timers hold back a start, for the reasons at [DefaultRedeliverAfter], durableReconnectTime and
// evictedTaskDelay. Each wakes the session when it expires. The first call of a stored key also waits for its state; see
// stored_state.go.
//
// A session has no lock. Only the goroutine of the stream changes its fields, and other goroutines only signal through
// wake and superseded. The session holds no lock of the [Hub] while it sends or proposes.
type session struct {
	hub        *Hub
	stream     Stream
	id         state.SessionID
	wake       chan struct{}
	superseded chan struct{} // closed when the worker opens a newer stream at this node

	sentAttempts sentAttempts
	// era is the number of the cluster's era in which this session has sent its attempts. A new era begins when the
	// cluster is restored from a backup. Then attempt numbers repeat.
	era int64
	// batchedTasks contains task runs that belong to batches and must still be sent. The session sends one message for
	// each batch.
	batchedTasks []*state.TaskRun
	// maybeDelivered contains attempts that were assigned before this session began, so an earlier session may have
	// delivered them. It becomes nil after redeliverAfter. Then the session sends those attempts that the worker has
	// not started.
	maybeDelivered map[state.TaskRunID]int32
	// evictedTasks contains the durable tasks that had to leave the worker, and when. The worker can get them again
	// after evictedTaskDelay.
	evictedTasks map[state.TaskRunID]time.Time
	// durableTasksAt is the time from which the worker gets new attempts of durable tasks. It is zero for the first
	// stream of a process.
	durableTasksAt time.Time
	// redeliverAfter is how long the session waits before it sends the attempts in maybeDelivered.
	redeliverAfter time.Duration
	// reading is nil unless a read of stored state is running, or its result is still unused.
	reading *stateRead
}

// Serve sends a worker its tasks until the stream ends. It always returns an error, which is a status error, a refusal
// or the error of ctx.
func (h *Hub) Serve(ctx context.Context, st Stream) error {
	// A caller that is not the worker must not end the worker's stream.
	if w, ok := h.cfg.Backend.View().Worker(st.Worker); ok {
		if no := fsm.CheckStream(w, st.Caller); no != nil {
			return no
		}
	}
	s, endSignal, err := h.openSession(st)
	if err != nil {
		return err
	}
	h.cfg.Backend.RecordHeartbeat(st.Worker)
	s.delayRedelivery(h.cfg.Backend.View(), h.cfg.RedeliverAfter)
	sessionCtx, stop := endSignal.Context(ctx)
	defer stop()
	if err = s.attachToLease(sessionCtx); err == nil {
		if st.Opened != nil {
			st.Opened()
		}
		h.cfg.Logger.Debug("session opened", "worker", st.Worker, "session", s.id)
		err = s.run(sessionCtx)
	}
	err = endSignal.Reason(err)
	h.cfg.Logger.Debug("session ended", "worker", st.Worker, "session", s.id, "reason", err)
	h.removeSession(ctx, s, streamEndCause(ctx))
	return err
}

// delayRedelivery records the attempts that an earlier stream of the worker may have delivered. The session sends
// them again only after wait, so that the worker can first report that it has started them. If the earlier stream has
// ended, the time counts from its end, because the worker could report through another node since then.
func (s *session) delayRedelivery(view state.View, wait time.Duration) {
	if !s.stream.FiltersRepeats {
		s.maybeDelivered = unstartedAttempts(view, s.stream.Worker)
	}
	s.redeliverAfter = wait
	s.era = view.Era()
	w, ok := view.Worker(s.stream.Worker)
	if !ok {
		return
	}
	if w.Lease.Session != "" {
		s.durableTasksAt = time.Now().Add(durableReconnectTime)
	}
	if w.Lease.State == state.LeaseSuspect {
		s.redeliverAfter = max(0, wait-view.Now().Sub(w.Lease.Since))
	}
}

// unstartedAttempts returns the attempts that are assigned to a worker and have not started.
func unstartedAttempts(view state.View, w state.WorkerID) map[state.TaskRunID]int32 {
	out := map[state.TaskRunID]int32{}
	for t := range view.Assignments(w) {
		if t.Status == state.Assigned {
			out[t.ID] = t.Attempt
		}
	}
	return out
}

// streamEndCause returns why a stream has ended, as it is stored with the worker's lease.
func streamEndCause(ctx context.Context) cause.Code {
	if ctx.Err() != nil {
		return cause.StreamBroke
	}
	return cause.StreamEndedBy
}

// notify makes the session compare the worker's tasks in the state with those that it has sent. It never blocks.
func (s *session) notify() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// attachToLease makes this session the holder of the worker's lease.
func (s *session) attachToLease(ctx context.Context) error {
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{
		AttachSession: &limpetv1.AttachSession{
			WorkerId: string(s.stream.Worker), Node: string(s.hub.cfg.Backend.Name()), Session: string(s.id),
			Token: s.stream.Caller.Token, Incarnation: s.stream.Caller.Incarnation,
		},
	}}
	res, err := s.hub.cfg.Backend.ProposeWithin(ctx, call.LeaderTimeout, cmd)
	if err != nil {
		return apierror.Unavailable("open the stream of worker %q: %w: %s", s.stream.Worker, ErrNotConfirmed, err.Error())
	}
	if res.Refusal != nil {
		return res.Refusal
	}
	return nil
}

func (s *session) run(ctx context.Context) error {
	var tick <-chan time.Time
	if s.stream.IsAlive != nil {
		ticker := time.NewTicker(cmp.Or(s.stream.AliveInterval, heartbeatInterval))
		defer ticker.Stop()
		tick = ticker.C
	}
	redeliver := time.NewTimer(s.redeliverAfter)
	defer redeliver.Stop()
	if !s.durableTasksAt.IsZero() {
		defer time.AfterFunc(time.Until(s.durableTasksAt), s.notify).Stop()
	}
	s.notify()
	for {
		select {
		case <-redeliver.C:
			s.maybeDelivered = nil
			s.notify()
		case <-ctx.Done():
			return ctx.Err()
		case <-s.superseded:
			return replacedError(s.stream.Worker)
		case <-tick:
			if s.stream.IsAlive() {
				s.hub.cfg.Backend.RecordHeartbeat(s.stream.Worker)
			}
		case <-s.wake:
			if err := s.sendTaskChanges(ctx); err != nil {
				return err
			}
		}
	}
}

// sendTaskChanges sends the worker its new attempts, and tells it to cancel the attempts that it must no longer work
// on.
func (s *session) sendTaskChanges(ctx context.Context) error {
	view := s.hub.cfg.Backend.View()
	w, ok := view.Worker(s.stream.Worker)
	switch {
	case !ok && view.Era() != s.era:
		return apierror.Unavailable("worker %q: %w", s.stream.Worker, ErrNotRestored)
	case !ok:
		return s.waitForClose(ctx)
	case w.Lease.Session != s.id:
		return replacedError(w.ID)
	case w.Mode == state.ModeDraining && (w.Lease.State == state.LeaseLost || w.HasUnsubscribed()):
		return s.waitForClose(ctx)
	}
	switch w.Lease.State {
	case state.LeaseLost:
		// The worker sent no heartbeat for too long. If it is alive, it reconnects and gets a new lease.
		return apierror.Unavailable("worker %q: %w: %s", w.ID, ErrLeaseLost, say.Lease(w.Lease.Because()))
	case state.LeaseSuspect:
		// The cluster considered this node dead, but the stream is still open. The session attaches again with a new
		// id, because a command that ends the lease of the old session may already be on its way.
		s.id = s.hub.nextSessionID()
		if err := s.attachToLease(ctx); err != nil {
			return err
		}
		s.notify()
		return nil
	case state.LeaseLive:
	}
	s.clearAfterRestore(view.Era())
	unsent, ended := s.sentAttempts.update(view, w.ID)
	// Cancel old attempts first, because a new attempt of the same task run may follow.
	if err := s.cancelEndedAttempts(view, w, ended); err != nil {
		return err
	}
	read, waiting := s.readStates(ctx, view, unsent)
	for _, t := range unsent {
		if t.Commits && len(waiting) > 0 && waiting[view.MustRun(t.Run).Sticky.ID] {
			continue
		}
		if err := s.startAttempt(ctx, view, t, s.encodeState(view, t, read)); err != nil {
			return err
		}
	}
	return s.startBatches(ctx, view)
}

// clearAfterRestore makes the session forget which attempts it has sent if the cluster was restored from a backup since
// then, because attempt numbers repeat after that.
func (s *session) clearAfterRestore(currentEra int64) {
	if s.era != currentEra {
		s.era = currentEra
		s.maybeDelivered = nil
		s.sentAttempts = nil
	}
}

// startAttempt sends an attempt that this stream has not sent yet, unless the attempt must wait. Members of a batch are
// not sent at once, but added to batchedTasks. If the attempt is running, it was delivered on an earlier stream, so
// startAttempt only records it. storedState can be nil.
func (s *session) startAttempt(ctx context.Context, view state.View, t *state.TaskRun, storedState []byte) error {
	if at, ok := s.evictedTasks[t.ID]; ok {
		if time.Since(at) < evictedTaskDelay {
			// The timer that cancelEndedAttempts has started calls notify.
			return nil
		}
		delete(s.evictedTasks, t.ID)
	}
	if t.Status == state.Assigned && time.Now().Before(s.durableTasksAt) && view.Task(t).Durable {
		return nil
	}
	if attempt, ok := s.maybeDelivered[t.ID]; ok && attempt == t.Attempt && t.Status == state.Assigned {
		return nil
	}
	switch {
	case t.Status != state.Assigned:
		// The worker has started the attempt.
	case t.Batch != nil:
		s.batchedTasks = append(s.batchedTasks, t)
	default:
		if err := s.dispatch(ctx, view, t, storedState); err != nil {
			return err
		}
	}
	s.sentAttempts.add(t)
	return nil
}

func (s *session) dispatch(ctx context.Context, view state.View, t *state.TaskRun, storedState []byte) error {
	if n := minStartMessageSize(view, t); n > s.hub.cfg.MaxMessage {
		return s.failTooLarge(ctx, t, n)
	}
	action := newStartMessage(view, t, s.hub.attempts.Proof(view.Era(), t.ID, t.Attempt))
	if action == nil {
		// Nothing to send, because the run has been deleted.
		return nil
	}
	size := proto.Size(action)
	if size > s.hub.cfg.MaxMessage {
		return s.failTooLarge(ctx, t, size)
	}
	const maxFieldOverhead = 8 // the tag and the length
	if size+len(storedState)+maxFieldOverhead <= s.hub.cfg.MaxMessage {
		action.StoredState = storedState
	}
	if what := findInvalidUTF8(action); what != "" {
		return s.failUndeliverable(ctx, t, invalidUTF8Text(what))
	}
	// Update the metric first, so that it already includes every task that a worker has received.
	s.hub.cfg.Metrics.AssignmentSent(t.Reason)
	if err := s.stream.Send(action); err != nil {
		return err
	}
	s.hub.cfg.Metrics.DispatchTime.Observe(max(0, s.hub.cfg.Wall().Sub(time.Unix(0, t.AssignedWall))))
	return nil
}

func invalidUTF8Text(what string) string {
	return "the task cannot be delivered: its " + what + " is not valid UTF-8; start a new run with valid UTF-8"
}

func (s *session) failTooLarge(ctx context.Context, t *state.TaskRun, size int) error {
	s.hub.cfg.Metrics.Oversized.Inc()
	return s.failUndeliverable(ctx, t, tooLargeText(size, s.hub.cfg.MaxMessage))
}

// failUndeliverable fails an attempt that can't be sent to its worker. Otherwise, each new stream of the worker would
// try to send it, and break.
func (s *session) failUndeliverable(ctx context.Context, t *state.TaskRun, why string) error {
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{
		ReportFailed: &limpetv1.ReportFailed{
			TenantId: string(t.Tenant), TaskRunId: string(t.ID), Attempt: t.Attempt,
			Error: why, NoRetry: true, Era: s.era,
		},
	}}
	if _, err := s.hub.cfg.Backend.ProposeWithin(ctx, call.LeaderTimeout, cmd); err != nil {
		return apierror.Unavailable("fail task run %q, which cannot be delivered: %v", t.ID, err)
	}
	return nil
}

// cancelEndedAttempts tells the worker to cancel the attempts that it must no longer work on.
func (s *session) cancelEndedAttempts(view state.View, w *state.Worker, ended []sentAttempt) error {
	maps.DeleteFunc(s.evictedTasks, func(_ state.TaskRunID, evictedAt time.Time) bool {
		return time.Since(evictedAt) >= evictedTaskDelay
	})
	cancelledBatchIDs := map[string]bool{}
	for _, sent := range ended {
		id := sent.task
		if l, ok := view.DurableLog(id); ok && l.Evictions > 0 {
			s.evictedTasks[id] = time.Now()
			time.AfterFunc(evictedTaskDelay, s.notify)
		}
		t, ok := view.TaskRun(id)
		// A Ruby worker is not told, because its SDK would start the task instead of cancelling it.
		if !ok || !sent.endedByOther(t) || strings.EqualFold(w.SDK, compat.SDKS_RUBY.String()) {
			continue
		}
		action := newCancelMessage(view, t, sent.attempt)
		// A worker can only cancel a whole batch, so it is told only when all members of the batch have ended.
		if action == nil || cancelledBatchIDs[sent.batch] || view.BatchIsRunning(sent.batch) {
			continue
		}
		if sent.batch != "" {
			cancelledBatchIDs[sent.batch] = true
			setBatchID(action, sent.batch)
		}
		if err := s.stream.Send(action); err != nil {
			return err
		}
		s.hub.cfg.Metrics.Cancels.Inc()
	}
	return nil
}

// cancelAfterLeave cancels the ended attempts of a worker that has left, because it may still be working on them.
func (s *session) cancelAfterLeave() error {
	view := s.hub.cfg.Backend.View()
	w, ok := view.Worker(s.stream.Worker)
	if !ok {
		return nil
	}
	_, ended := s.sentAttempts.update(view, w.ID)
	return s.cancelEndedAttempts(view, w, ended)
}

// waitForClose waits until a worker that has left ends its stream. If the node ended the stream first, the worker might
// reconnect and join the cluster again.
func (s *session) waitForClose(ctx context.Context) error {
	timer := time.NewTimer(leaveTimeout)
	defer timer.Stop()
	for {
		if err := s.cancelAfterLeave(); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-s.superseded:
			return replacedError(s.stream.Worker)
		case <-s.wake:
			if w, ok := s.hub.cfg.Backend.View().Worker(s.stream.Worker); ok && w.Mode != state.ModeDraining {
				return apierror.Unavailable("worker %q: %w", s.stream.Worker, ErrWorkerReturned)
			}
		case <-timer.C:
			return apierror.Unavailable("worker %q: %w", s.stream.Worker, ErrWorkerLeft)
		}
	}
}

// reportStreamEnd reports to the cluster that a session has ended. ctx must not be the context of the session's stream,
// which has already ended.
func (h *Hub) reportStreamEnd(ctx context.Context, detach *limpetv1.DetachSession) {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	go func() {
		select {
		case <-h.stop:
			cancel()
		case <-ctx.Done():
		}
	}()
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: detach}}
	cmd = fsm.ForLevel(h.cfg.Backend.View(), cmd)
	for {
		_, err := h.cfg.Backend.ProposeWithin(ctx, detachTimeout, cmd)
		if err == nil {
			return
		}
		timer := time.NewTimer(detachRetryDelay)
		select {
		case <-ctx.Done():
			timer.Stop()
			h.cfg.Logger.Warn("failed to report ended session, its lease will expire",
				"worker", detach.GetWorkerId(), "session", detach.GetSession(), "error", err)
			return
		case <-timer.C:
		}
	}
}

func replacedError(w state.WorkerID) error {
	return apierror.Unavailable("worker %q: %w", w, ErrReplaced)
}
