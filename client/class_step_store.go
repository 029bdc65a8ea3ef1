package limpet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file counts the steps of a method, and loads and stores them. Its requests use the context of the method, because the
// outcome of a function must be stored even if the context of its step has ended.

// maxConfirmationAge is how long after a successful request the function of a step can start without another check of the attempt.
const maxConfirmationAge = 500 * time.Millisecond

// stepGrace is how long a method or a function that has returned waits for its running steps. It also limits the request for a late result.
const stepGrace = 10 * time.Second

// methodSteps contains the steps of one execution of a method. The first step creates it, or a call that needs it.
type methodSteps struct {
	task     *taskContext  // the context of the method
	loading  chan struct{} // locked during the load; it protects isLoaded
	isLoaded bool
	// hasEarlierWork is true if the assignment announces steps or calls of earlier attempts.
	hasEarlierWork bool
	// storingErrors is locked while a goroutine stores the pending errors.
	storingErrors chan struct{}
	// wasCancelled is true if a step has returned the cancellation of the attempt.
	wasCancelled atomic.Bool

	mu sync.Mutex
	// stored contains the steps of earlier attempts, and the starts of this attempt. A step leaves it when its count advances.
	stored map[stepKey]*limpetv1.MethodStep
	// storedErrors contains the stored errors that a step can still return, in order. pending contains the errors of this attempt
	// that aren't stored yet. See class_step_history.go.
	storedErrors map[stepKey][]*limpetv1.MethodStep
	pending      map[*methodStep]*pendingErrors
	// lastOrder is the highest number of a result or an error so far, and loadedOrder the highest number of earlier attempts.
	lastOrder, loadedOrder int64
	// These fields have the calls of other keys; see class_step_calls.go. stepsByID is nil unless unaskedCalls needs it.
	earlierCalls map[childName]*earlierCall
	failedCalls  []*failedCall
	stepsByID    map[string]stepKey
	// calledMethods contains the answers of methodOptions, by the name of the workflow. It needs no mutex.
	calledMethods sync.Map
	// unaskedSteps and unaskedCalls contain the at-most-once work of earlier attempts that this attempt may not have asked for.
	// changed is nil unless new work is waiting for them. See class_step_refusal.go.
	unaskedSteps []stepKey
	unaskedCalls []*earlierCall
	changed      chan struct{}
	refusal      *StateError
	// notedSteps and notedCalls contain the stored answers for the note of a failure; see class_step_messages.go.
	notedSteps []notedStep
	notedCalls []*childCall
	// warned contains the names of the steps that have had a warning, by topic.
	warned map[string][]string
	// total counts the stored steps of the call, and the running steps that would add to them.
	total int
	// method counts the steps that aren't inner steps.
	method stepScope
	// used contains the steps that this attempt has asked for. replayed contains the prefixes of the inner steps of all steps
	// that were answered without their function.
	used     map[stepKey]bool
	replayed map[string]bool
	// confirmed is the time at which the latest successful request was sent.
	confirmed time.Time
	// byGoroutine contains the context of the innermost function that runs in each goroutine.
	byGoroutine map[string]*taskContext
}

// methodStep is a step in one attempt. Its function can run several times, until an outcome is stored.
type methodStep struct {
	stepKey

	outer *methodStep // nil for a step of the method
	id    uuid.UUID
	// childCount and calls continue in each run of the function; see [childCounters].
	childCount atomic.Int32
	calls      callCounter

	// The mutex of the steps protects the remaining fields.

	// scope is the method or the run of the outer function that has reserved the step, or nil if the step isn't reserved.
	scope *stepScope
	// isNew is true while total counts the step although it isn't stored.
	isNew bool
	// hasPassingErrors is true if the latest run of the function has stored or repeated an error of an inner step that isn't kept.
	hasPassingErrors bool
	// lastError is the latest error with the status RAISED or CANCELLED that the step has returned. hasLastingError is true if the
	// cluster has an error of the step that outlasts a failed attempt.
	lastError       *limpetv1.MethodStep
	hasLastingError bool
	// inner contains the inner steps of all runs of the function. outcome is set once the count has advanced, for the next run of
	// the outer function.
	inner   map[stepKey]*methodStep
	outcome *limpetv1.MethodStep
}

// methodStepsOf returns the steps of the method whose context is task, and creates them if necessary.
func methodStepsOf(task *taskContext) *methodSteps {
	if task.scope.steps.Load() == nil {
		task.scope.steps.CompareAndSwap(nil, &methodSteps{
			task: task, hasEarlierWork: hasEarlierWork(task),
			loading: make(chan struct{}, 1), storingErrors: make(chan struct{}, 1), used: map[stepKey]bool{},
			stored: map[stepKey]*limpetv1.MethodStep{}, replayed: map[string]bool{}, byGoroutine: map[string]*taskContext{},
			storedErrors: map[stepKey][]*limpetv1.MethodStep{}, pending: map[*methodStep]*pendingErrors{}, warned: map[string][]string{},
		})
	}
	return task.scope.steps.Load()
}

// isCancelled reports whether the attempt has timed out, was cancelled, or is stale.
func (s *methodSteps) isCancelled() bool { return s.task.Err() != nil || s.wasCancelled.Load() }

// checkAttempt returns an error if the method has returned, or if its attempt is cancelled.
func (s *methodSteps) checkAttempt() error {
	if s.task.scope.hasEnded.Load() {
		return NonRetryable(errStepAfterMethod)
	}
	if !s.isCancelled() {
		return nil
	}
	s.wasCancelled.Store(true)
	s.task.execution.discardsResult.Store(true)
	return cmp.Or(context.Cause(s.task), ErrCancelled) // an interceptor may have detached the method's context from the attempt
}

// reserve returns the step that a name identifies now in a scope. The caller must call release.
func (s *methodSteps) reserve(u stepUse) (*methodStep, error) {
	scope, name := u.scope, u.name
	s.mu.Lock()
	defer s.mu.Unlock()
	if scope.isClosed || scope.isOutlived() {
		return nil, scope.closedError()
	}
	if scope.next == nil {
		scope.next, scope.running = map[string]*methodStep{}, map[*methodStep]chan struct{}{}
		scope.failed, scope.lastErrors = map[string]bool{}, map[*methodStep]int64{}
	}
	step := scope.next[name]
	if step == nil {
		step = scope.stepAt(name, 1)
		scope.next[name] = step
	}
	if step.scope != nil {
		return nil, NonRetryable(fmt.Errorf("limpet: the step %s is already running: give parallel steps different names; "+
			"to retry a step, wait until it has ended, because another name gets another ID", step.title()))
	}
	if err := s.checkName(u); err != nil {
		return nil, err
	}
	if step.id == uuid.Nil {
		call, err := uuid.Parse(CallID(s.task))
		if err != nil {
			return nil, NonRetryable(fmt.Errorf("limpet: step %s: the ID of the call is %.100q: must be a UUID", step.title(), CallID(s.task)))
		}
		step.setID(call)
	}
	step.scope, scope.running[step], s.used[step.stepKey] = scope, make(chan struct{}), true
	s.announceChange()
	return step, nil
}

func (s *methodSteps) release(step *methodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if step.isNew {
		s.total--
	}
	close(step.scope.running[step])
	delete(step.scope.running, step)
	step.isNew, step.scope = false, nil
}

// takeOrder returns the number of a result or an error whose function has just ended.
func (s *methodSteps) takeOrder() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastOrder++
	return s.lastOrder
}

// advance makes the name of a step with a stored outcome identify the next step.
func (s *methodSteps) advance(step *methodStep, outcome *limpetv1.MethodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.stored, step.stepKey)
	delete(s.pending, step)
	name := step.ownName()
	if delete(step.scope.failed, name); outcome.GetStatus() == limpetv1.MethodStep_FAILED {
		step.scope.failed[name] = true
	}
	step.outcome, step.inner, step.scope.next[name] = outcome, nil, step.scope.stepAt(name, step.count+1)
}

// find returns the stored form of a reserved step. For a new step, it returns nil, and counts the step towards the limit.
func (s *methodSteps) find(step *methodStep) (stored *limpetv1.MethodStep, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if stored = cmp.Or(step.outcome, s.stored[step.stepKey]); stored == nil {
		if s.total >= limpetv1.MaxCallSteps {
			return nil, &StateError{CodeStateLimit, fmt.Sprintf("the step %s exceeds the limit of %d steps for a call; continue in another call, for example with a timer",
				step.title(), limpetv1.MaxCallSteps)}
		}
		s.total++
		step.isNew = true
	}
	return stored, nil
}

// load reads the steps and the calls of earlier attempts, unless it has read them before.
func (s *methodSteps) load() error {
	s.loading <- struct{}{}
	defer func() { <-s.loading }()
	if s.isLoaded {
		return nil
	}
	var steps []*limpetv1.MethodStep
	for after, hasMore := int64(0), s.task.scope.shared == nil; hasMore; hasMore = after != 0 { // a shared method has only calls
		page, err := s.loadPage(after, false)
		if err != nil {
			return err
		}
		steps, after = append(steps, page.GetSteps()...), page.GetNext()
	}
	calls, err := s.loadCalls()
	if err != nil {
		return err
	}
	slices.SortStableFunc(steps, func(a, b *limpetv1.MethodStep) int { return cmp.Compare(a.GetOrder(), b.GetOrder()) })
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, step := range steps {
		key := stepKey{step.GetName(), step.GetCount()}
		if isErrorRecord(step) {
			s.storedErrors[key] = append(s.storedErrors[key], step)
		} else if s.stored[key] = step; isAtMostOnceRecord(step) {
			s.unaskedSteps = append(s.unaskedSteps, key)
		}
		s.lastOrder = step.GetOrder()
	}
	s.addEarlierCalls(calls, steps)
	s.total, s.loadedOrder, s.isLoaded = len(s.stored), s.lastOrder, true
	return nil
}

// isErrorRecord reports whether a stored step is an error that isn't the outcome of its step.
func isErrorRecord(step *limpetv1.MethodStep) bool {
	status := step.GetStatus()
	return status == limpetv1.MethodStep_RAISED || status == limpetv1.MethodStep_CANCELLED || status == limpetv1.MethodStep_UNSTORABLE
}

// confirmAttempt asks a node whether the attempt is current, unless a recent request has shown that.
func (s *methodSteps) confirmAttempt() (err error) {
	s.mu.Lock()
	age := time.Since(s.confirmed)
	s.mu.Unlock()
	if age > maxConfirmationAge {
		_, err = s.loadPage(0, true)
	}
	return err
}

func (s *methodSteps) loadPage(after int64, onlyCheck bool) (page *limpetv1.LoadStepsResponse, _ error) {
	a := s.task.action
	request := &limpetv1.LoadStepsRequest{
		TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId(), After: after, OnlyCheck: onlyCheck, WithErrors: true,
	}
	err := s.send(s.task, "load the steps of the call", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, err error) {
		page, err = node.LoadSteps(ctx, request)
		return page.GetIsStale(), err
	})
	if err == nil && page.GetRefusal() != "" {
		err = s.refuse(nil, CodeStepRefused, page.GetRefusal())
	}
	return page, explainOldNode(err)
}

// put stores the start or the outcome of a step. If the step had an outcome already, put returns that outcome.
func (s *methodSteps) put(step *methodStep, record *limpetv1.MethodStep) (earlier *limpetv1.MethodStep, err error) {
	if earlier, err = s.sendStep(step.stepKey, record); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stored[step.stepKey], step.isNew = cmp.Or(earlier, record), false
	return earlier, nil
}

// putOutcome is like put, and adds as many of the function's chunks as fit, because a step must not fail for its text.
func (s *methodSteps) putOutcome(run *runningStep, outcome *limpetv1.MethodStep) (earlier *limpetv1.MethodStep, err error) {
	if err := s.storeErrorsWithCalls(run); err != nil {
		return nil, err
	}
	if err := s.storeFailedCalls(run.scope.owner, func(f *failedCall) limpetv1.MethodStep_Status { return f.statusBeforeOutcome(run) }); err != nil {
		return nil, err
	}
	const reserveBytes = 256 // for the header of the field, and the fields of a late result
	room := limpetv1.MaxStepStreamedBytes
	if limit := s.task.worker.member.Cluster().GetMaxMessage(); limit > 0 {
		outcome.Streamed = ""
		request, _ := s.putRequest(run.stepKey, outcome) // put returns the error
		room = min(room, int(limit)-proto.Size(request)-reserveBytes)
	}
	outcome.Streamed = run.streamed(room)
	s.task.execution.text.flush(s.task) // readers have the text of a step before the step is stored
	return s.put(run.methodStep, outcome)
}

// sendStep sends a record of a step to a node. It returns a [*StateError] if the record exceeds a limit.
func (s *methodSteps) sendStep(step stepKey, record *limpetv1.MethodStep) (earlier *limpetv1.MethodStep, _ error) {
	request, err := s.putRequest(step, record)
	if err != nil {
		return nil, err
	}
	var refusal error
	err = s.send(s.task, "store a step", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, _ error) {
		res, err := node.PutStep(ctx, request)
		if earlier = res.GetEarlier(); status.Code(err) == codes.InvalidArgument { // the library has checked everything but the total size
			refusal = &StateError{CodeStateLimit, fmt.Sprintf("the step %s can't be stored: %s", step.title(), status.Convert(err).Message())}
		}
		return res.GetIsStale(), err
	})
	return earlier, cmp.Or(refusal, err)
}

func (s *methodSteps) putRequest(step stepKey, record *limpetv1.MethodStep) (*limpetv1.PutStepRequest, error) {
	record.Name, record.Count = step.name, step.count
	a := s.task.action
	request := &limpetv1.PutStepRequest{TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId(), Step: record}
	return request, checkStepSize(request, s.task.worker.member.Cluster().GetMaxMessage())
}

// putLate offers the result of a function that has outlasted its attempt, so that a later attempt needn't run the function again.
// It gives up when the method releases its key, because the key's next attempt at this worker may then have loaded its steps.
func (s *methodSteps) putLate(step *methodStep, result *limpetv1.MethodStep) {
	request, err := s.putRequest(step.stepKey, result)
	if err != nil {
		return
	}
	w := s.task.worker
	request.Late = &limpetv1.LateStep{WorkerId: w.ID(), CallId: pinnedCallID(s.task)}
	ctx, cancel := context.WithTimeout(w.reportContext, stepGrace)
	defer cancel()
	for b := new(backoff); ; {
		err = w.client.call(ctx, "store a late result", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
			if !s.task.scope.hasEnded.Load() {
				_, err = limpetv1.NewMemberClient(conn).PutStep(w.withIncarnation(ctx), request)
			}
			return err
		})
		if status.Code(err) != codes.ResourceExhausted || !b.wait(ctx) {
			break
		}
	}
	if err != nil {
		w.log.Warn("limpet: failed to store the result of a step whose attempt is over", "step", step.ownName(), "key", s.task.scope.key, "run", s.task.RunID(), "error", err)
	}
}

// checkStepSize returns an error if a step exceeds a limit. maxMessage is 0 if the cluster's limit is unknown.
func checkStepSize(request *limpetv1.PutStepRequest, maxMessage int64) error {
	step, total := request.GetStep(), int64(proto.Size(request))
	var problem string
	switch {
	case len(step.GetValue()) > limpetv1.MaxStepValueBytes:
		problem = fmt.Sprintf("%d bytes in its result, but the limit is %d", len(step.GetValue()), limpetv1.MaxStepValueBytes)
	case maxMessage > 0 && total > maxMessage:
		problem = fmt.Sprintf("%d bytes in total, but the cluster's max-message is %d", total, maxMessage)
	default:
		return nil
	}
	return &StateError{CodeStateLimit, fmt.Sprintf("the step %s has %s; store large data elsewhere, and return a reference", stepKey{name: step.GetName()}.title(), problem)}
}

// send repeats a request until a node accepts or rejects it, or ctx ends, which must end with the attempt. It cancels an attempt
// that is stale.
//
//nolint:contextcheck // checkAttempt checks the context of the method
func (s *methodSteps) send(ctx context.Context, action string, request func(context.Context, limpetv1.MemberClient) (isStale bool, _ error)) error {
	w := s.task.worker
	for b := new(backoff); ; b.wait(ctx) {
		if err := cmp.Or(s.checkAttempt(), ctx.Err()); err != nil {
			return err
		}
		var sent time.Time
		var isStale bool
		err := w.client.call(ctx, action, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
			if err := s.checkAttempt(); err != nil {
				return err
			}
			sent = time.Now()
			isStale, err = request(ctx, limpetv1.NewMemberClient(conn))
			return err
		})
		switch {
		case status.Code(err) == codes.ResourceExhausted:
			continue
		case err != nil:
			return fmt.Errorf("limpet: %w", err)
		case isStale:
			w.takeBack(s.task.execution, ErrCancelled)
			s.wasCancelled.Store(true)
			return s.checkAttempt()
		}
		s.mu.Lock()
		if sent.After(s.confirmed) {
			s.confirmed = sent
		}
		s.mu.Unlock()
		return nil
	}
}
