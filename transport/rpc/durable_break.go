package rpc

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/session"
)

const (
	// keepAliveInterval is how often a stream sends a frame without meaning. Proxies end a stream without frames, whatever
	// pings its connection has.
	keepAliveInterval = 5 * time.Second

	// A node that stops ends a stream when it has had no step to process for handOverQuiet, or after handOverTimeout. The
	// node gives all calls three seconds.
	handOverQuiet   = 100 * time.Millisecond
	handOverTimeout = 1500 * time.Millisecond

	// silentPatience is the least time that an attempt in doubt gets for its next step, and waitingPatience is the time
	// that it gets while it is known to wait.
	silentPatience  = 20 * time.Second
	waitingPatience = 5 * time.Minute
	// probeDelay is the time after which the worker has received a frame, so that its status frames show the effect.
	probeDelay = 500 * time.Millisecond
	// probePatience is the time in which a worker lists a function again that still waits. Python sends its list every
	// five seconds, and TypeScript every second.
	probePatience = 7 * time.Second

	lostStepReason = "its stream of steps broke, and a step may be lost"
	lostMemoReason = "its stream of steps broke, and the value of a memo may be lost"
)

// streamLife deals with the breaks between the streams of a worker that doesn't repeat its frames. The agent and Limpet's
// Go SDK repeat them. They are the callers with an incarnation, and their streams only get keep-alive frames.
//
// The state records whether the stream is open (fsm/durable_stream.go). Until the next stream opens, TypeScript drops all
// frames, and Python drops the first one. Neither tells the task, and no frame shows what was dropped. So each attempt
// that the worker holds when the next stream opens is in doubt:
//
//	lost frame         effect in the worker               remedy
//	a step             the task waits for the answer      restart the attempt if it takes no step in time (restartAt)
//	a memo's value     a later attempt gets another one   restart the attempt before its next step is stored
//	an eviction        no evictions for 30 seconds        answer it unasked; SDKs ignore an answer to no request
//
// A restart is an eviction after which the task is queued at once, so it uses no retry. The next step of an attempt ends
// the doubt, because these SDKs send a step only when the previous one has its answer. An error frame would end the wait
// for a lost step sooner, but the task could catch the error and continue with a wrong result.
//
// If the worker had asked for the eviction, the unasked answer stops the function without a word. Then the worker no longer
// lists its waits. A result would remove a wait from the list too, and the function could be computing. So on a worker that
// is likely to have asked, the attempt gets no result until it is listed again, and is restarted soon otherwise. On other
// workers, results don't wait for the next list, and the rare stopped function is restarted after silentPatience.
type streamLife struct {
	// recording is held while the stream is recorded in the state, which can wait for the cluster. It protects the next
	// four fields, and is taken before mu.
	recording  longLock
	worker     state.WorkerID
	session    *session.StepSession // nil if the stream is not to be recorded
	isRecorded bool
	era        int64 // the cluster's era in which the stream was recorded

	restarts sync.WaitGroup // counts the goroutines of restart

	mu          sync.Mutex // protects the fields below; no other lock of the stream is taken while it is held
	doubts      map[state.TaskRunID]*doubt
	lastStep    time.Time // when the latest frame other than a status arrived, or the stream began to read steps
	losesFrames bool      // the SDK drops frames between two streams
	hasStatus   bool      // a status frame has arrived
}

// doubt describes an attempt that may have lost a frame.
type doubt struct {
	attempt int32
	since   time.Time
	// quiet is how long the attempt had made no progress when the doubt began, and left is the rest of its execution
	// timeout at this time, or 0 if it had not started.
	quiet, left time.Duration
	probed      time.Time // when the worker got the unasked answer to an eviction, or zero
	waits       bool      // the worker has still listed the attempt as waiting after that answer
	// isEvictionLikely is true if the worker holds a task that was evicted before, which suggests short ttls or full slots.
	isEvictionLikely bool
	// openMemos contains the memos of the attempt whose values have not arrived.
	openMemos  map[stepPosition]bool
	restarting bool
}

// restartAt returns when the attempt is restarted if it takes no step. The node can't tell a lost step from a long
// computation, so an attempt that has already computed for long gets more time. A waiting attempt can only have lost the
// step of a parallel branch, which is rare. In each case, the restart comes well before the execution timeout.
func (d *doubt) restartAt() time.Time {
	patience := max(silentPatience, 2*d.quiet)
	switch {
	case d.waits:
		patience = waitingPatience
	case d.awaitsList():
		patience = d.probed.Sub(d.since) + probePatience
	case !d.probed.IsZero():
		// If the worker had asked for the eviction, it has stopped the function without a word.
		patience = silentPatience
	}
	if d.left > 0 {
		patience = min(patience, d.left/2)
	}
	return d.since.Add(patience)
}

// awaitsList reports whether the attempt's results wait until the worker lists the attempt again.
func (d *doubt) awaitsList() bool { return d.isEvictionLikely && !d.probed.IsZero() && !d.waits }

// sendKeepAlive repeats the answer to the registration, which all SDKs ignore.
func (s *durableStream) sendKeepAlive() {
	s.mu.Lock()
	id := s.worker
	s.mu.Unlock()
	if id != "" {
		s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_RegisterWorker{
			RegisterWorker: &compatv1.DurableTaskResponseRegisterWorker{WorkerId: string(id)},
		}})
	}
}

// recordStart records the stream after its first registration. The stream reads no frames meanwhile, so that the doubts
// are known before the first step arrives.
func (s *durableStream) recordStart(id state.WorkerID) {
	l, caller := &s.life, request.Caller(s.ctx)
	l.recording.lock()
	defer l.recording.unlock()
	if l.worker == "" && id != "" && caller.Incarnation == "" {
		l.worker, l.session = id, s.cfg.Hub.NewStepSession(id, caller)
		s.record()
		// Steps may have arrived meanwhile, so handOver must not take the stream for quiet.
		l.mu.Lock()
		defer l.mu.Unlock()
		l.lastStep = time.Now()
	}
}

// record records the stream if that is necessary: at its start, after the level has risen, after a restore, and if the
// leader has wrongly considered this node dead. The caller must hold life.recording.
func (s *durableStream) record() {
	l, view := &s.life, s.cfg.Backend.View()
	if l.session == nil || !view.Has(feature.StepStreams) || s.cfg.Hub.IsStopped() {
		return
	}
	// If this node doesn't know the worker yet, checkLife tries again.
	w := s.ownWorker(view, l.worker)
	if w == nil {
		return
	}
	if isRecordTrue := l.isRecorded && l.era == view.Era() && !w.Steps.Closed; isRecordTrue {
		return
	}
	held, err := l.session.Attach(s.ctx)
	if _, isRefused := errors.AsType[*fsm.Refusal](err); isRefused {
		l.session = nil
	}
	if err != nil {
		return
	}
	l.isRecorded, l.era = true, view.Era()
	if hasSDK(w, compat.SDKS_PYTHON) || hasSDK(w, compat.SDKS_TYPESCRIPT) {
		l.addDoubts(s.cfg.Backend.View(), held)
	}
}

// addDoubts is called at the start of a stream whose SDK drops frames. held contains the attempts that its worker holds.
func (l *streamLife) addDoubts(view state.View, held map[state.TaskRunID]int32) {
	wasEvicted := func(id state.TaskRunID) bool {
		log, ok := view.DurableLog(id)
		return ok && log.Evictions > 0
	}
	isEvictionLikely := slices.ContainsFunc(slices.Collect(maps.Keys(held)), wasEvicted)
	doubts := map[state.TaskRunID]*doubt{}
	for id, attempt := range held {
		if t, ok := view.TaskRun(id); ok {
			doubts[id] = newDoubt(view, t, attempt)
			doubts[id].isEvictionLikely = isEvictionLikely
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.Copy(doubts, l.doubts)
	l.doubts, l.losesFrames = doubts, true
}

func newDoubt(view state.View, t *state.TaskRun, attempt int32) *doubt {
	d := &doubt{attempt: attempt, since: time.Now(), openMemos: map[stepPosition]bool{}}
	if t.Status != state.Running {
		return d
	}
	progress := t.StartedWall
	for step := range view.DurableSteps(t.ID) {
		progress = max(progress, step.Wall, step.EndWall)
		if step.Kind == state.StepMemo && step.State == state.StepOpen && step.Attempt == attempt {
			d.openMemos[stepPosition{step.Branch, step.Node}] = true
		}
	}
	d.quiet, d.left = time.Duration(view.Wall()-progress), t.ExecuteBy.Sub(view.Now())
	return d
}

// recordEnd waits for the goroutines of this file, and records that the stream has ended.
func (s *durableStream) recordEnd() {
	s.life.restarts.Wait()
	s.life.recording.lock()
	defer s.life.recording.unlock()
	if s.life.session != nil {
		s.life.session.Close(s.ctx)
	}
}

// handOver prepares the end of the stream, because this node stops. The worker first loses the right to new durable tasks.
// Then the node answers the steps that it has, because the end would fail them. It sends no results for waits that end
// meanwhile, so that these tasks take their next step on the next stream.
func (s *durableStream) handOver() {
	l := &s.life
	ctx, cancel := context.WithTimeout(s.ctx, handOverTimeout)
	defer cancel()
	select {
	case l.recording <- struct{}{}:
	case <-ctx.Done():
		return
	}
	steps := l.session
	if steps != nil {
		steps.Detach(ctx)
	}
	l.recording.unlock()
	for steps != nil {
		l.mu.Lock()
		isQuiet := time.Since(l.lastStep) >= handOverQuiet
		l.mu.Unlock()
		if isQuiet && len(s.slots) == 0 {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(handOverQuiet):
		}
	}
}

// admit updates the doubts with a frame that has arrived. It returns false if the frame must be dropped, because its
// attempt is being restarted.
func (s *durableStream) admit(r *compatv1.DurableTaskRequest) bool {
	var fields invocationFields
	switch m := r.GetMessage().(type) {
	case *compatv1.DurableTaskRequest_WorkerStatus:
		for _, ack := range s.noteStatus(m.WorkerStatus) {
			s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EvictionAck{EvictionAck: ack}})
		}
		return true
	case *compatv1.DurableTaskRequest_Memo:
		fields = m.Memo
	case *compatv1.DurableTaskRequest_TriggerRuns:
		fields = m.TriggerRuns
	case *compatv1.DurableTaskRequest_WaitFor:
		fields = m.WaitFor
	case *compatv1.DurableTaskRequest_CompleteMemo:
		fields = m.CompleteMemo.GetRef()
	case *compatv1.DurableTaskRequest_EvictInvocation:
		fields = m.EvictInvocation
	default:
		return true
	}
	l, task := &s.life, state.TaskRunID(fields.GetDurableTaskExternalId())
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastStep = time.Now()
	d := l.doubts[task]
	if d == nil || d.attempt != fields.GetInvocationCount()-1 {
		return true
	}
	switch memo := r.GetCompleteMemo().GetRef(); {
	case memo != nil:
		delete(d.openMemos, stepPosition{memo.GetBranchId(), memo.GetNodeId()})
		return true
	case r.GetEvictInvocation() != nil:
		// After a normal eviction, the task could wait for an answer to the request that its lost step would have made.
		s.restart(task, d, request.CleanReason(r.GetEvictInvocation().GetReason()))
	case d.restarting:
	case len(d.openMemos) > 0:
		s.restart(task, d, lostMemoReason)
	default:
		delete(l.doubts, task)
		return true
	}
	return false
}

// noteStatus records which attempts in doubt are waiting. It returns the answers to the evictions that the worker may have
// asked for between the streams. Only a waiting attempt is evicted. It can also be over, if the answer to an earlier
// request was lost.
func (s *durableStream) noteStatus(status *compatv1.DurableTaskWorkerStatusRequest) (acks []*compatv1.DurableTaskEvictionAckResponse) {
	l, view := &s.life, s.cfg.Backend.View()
	l.mu.Lock()
	defer l.mu.Unlock()
	isFirst := l.losesFrames && !l.hasStatus
	l.hasStatus = true
	if !isFirst && len(l.doubts) == 0 {
		return nil
	}
	answered := map[state.TaskRunID]bool{}
	for _, e := range status.GetWaitingEntries() {
		task, count := state.TaskRunID(e.GetDurableTaskExternalId()), e.GetInvocationCount()
		switch d := l.doubts[task]; {
		case d == nil || d.attempt != count-1:
			if !isFirst || answered[task] || !s.isAttemptOver(view, task, count-1) {
				continue
			}
		case !isWaitOrChild(view, e):
			continue
		case d.probed.IsZero():
			d.probed = time.Now()
		default:
			d.waits = d.waits || time.Since(d.probed) >= probeDelay
			continue
		}
		answered[task] = true
		acks = append(acks, &compatv1.DurableTaskEvictionAckResponse{DurableTaskExternalId: string(task), InvocationCount: count})
	}
	return acks
}

// isWaitOrChild reports whether a listed step makes its task wait. SDKs also list memos.
func isWaitOrChild(view state.View, e *compatv1.DurableTaskAwaitedCompletedEntry) bool {
	step, ok := view.DurableStep(state.TaskRunID(e.GetDurableTaskExternalId()), e.GetBranchId(), e.GetNodeId())
	return ok && step.Kind != state.StepMemo
}

// delaysResults reports whether an attempt gets no results now, because its function may have been stopped.
func (l *streamLife) delaysResults(i *invocation) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	d := l.doubts[i.task]
	return d != nil && d.attempt == i.attempt && d.awaitsList()
}

// isAttemptOver reports whether this node knows that an attempt has ended.
func (s *durableStream) isAttemptOver(view state.View, task state.TaskRunID, attempt int32) bool {
	t, ok := view.TaskRun(task)
	if !ok || t.Tenant != s.tenant {
		return false
	}
	isReplaced, hasEnded := t.Attempt > attempt, t.Attempt == attempt && t.Status.Final()
	return isReplaced || hasEnded
}

// checkLife keeps the record of the stream true, and restarts the attempts in doubt whose time is over.
func (s *durableStream) checkLife() {
	l, view := &s.life, s.cfg.Backend.View()
	select {
	case l.recording <- struct{}{}:
		// The cluster may be unreachable, and the caller must still send keep-alive frames. recordEnd waits for the
		// goroutine.
		go func() {
			defer l.recording.unlock()
			s.record()
		}()
	default:
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for task, d := range l.doubts {
		t, ok := view.TaskRun(task)
		switch {
		case d.restarting:
		case !ok || s.isAttemptOver(view, task, d.attempt):
			delete(l.doubts, task)
		case d.left == 0 && t.Status == state.Running:
			d.left = time.Since(d.since) + t.ExecuteBy.Sub(view.Now())
		case !time.Now().Before(d.restartAt()):
			s.restart(task, d, lostStepReason)
		}
	}
}

// isRestarting reports whether restart is working on an attempt.
func (s *durableStream) isRestarting(i *invocation) bool {
	s.life.mu.Lock()
	defer s.life.mu.Unlock()
	d := s.life.doubts[i.task]
	return d != nil && d.restarting && d.attempt == i.attempt
}

// restart evicts an attempt in doubt in the background, so that the task is queued at once, and stops its function. It
// tries until the stream ends. The caller must hold life.mu.
func (s *durableStream) restart(task state.TaskRunID, d *doubt, reason string) {
	if d.restarting {
		return
	}
	d.restarting = true
	s.life.restarts.Go(func() {
		evict := &limpetv1.EvictTask{
			TenantId: string(s.tenant), TaskRunId: string(task), Attempt: d.attempt, Unsure: true, Reason: reason,
		}
		i := &invocation{task: task, attempt: d.attempt}
		if s.proposeUntilAnswered(i, &limpetv1.Command{Kind: &limpetv1.Command_EvictTask{EvictTask: evict}}) {
			s.sendEvictionAck(i)
			s.sendStop(i, reason)
		}
		s.life.mu.Lock()
		defer s.life.mu.Unlock()
		delete(s.life.doubts, task)
	})
}
