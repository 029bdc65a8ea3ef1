package limpet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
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

// stepGrace is how long a failed method waits for its running steps with AtMostOnce.
const stepGrace = 10 * time.Second

// methodSteps contains the steps of one execution of a method. The first step creates it.
type methodSteps struct {
	task     *taskContext  // the context of the method
	loading  chan struct{} // locked during the load; it protects isLoaded
	isLoaded bool
	// wasCancelled is true if a step has returned the cancellation of the attempt.
	wasCancelled atomic.Bool

	mu sync.Mutex
	// stored contains the steps of earlier attempts, and the starts of this attempt. A step leaves it when its count advances.
	stored map[stepKey]*limpetv1.MethodStep
	// total counts the stored steps of the call, and the running steps that would add to them.
	total int
	// next contains, by name, the step that the name identifies now.
	next map[string]*methodStep
	// running contains the reserved steps. hasMethodEnded is true once reserve refuses further steps.
	running        map[*methodStep]reservation
	hasMethodEnded bool
	// confirmed is the time at which the latest successful request was sent.
	confirmed time.Time
	// byGoroutine contains the contexts of the running functions.
	byGoroutine map[string]*taskContext
}

// reservation describes an unfinished call of Step.
type reservation struct {
	isAtMostOnce bool
	contextErr   func() error // the method Err of the step's context
	released     chan struct{}
}

type stepKey struct {
	name  string
	count int32
}

// methodStep is a step in one attempt. Its function can run several times, until an outcome is stored.
type methodStep struct {
	stepKey

	id uuid.UUID
	// childCount and calls continue in each run of the function.
	childCount atomic.Int32
	calls      callCounter
	// isNew is true while total counts the step although it isn't stored. The mutex of the steps protects it.
	isNew bool
}

func newMethodSteps(task *taskContext) *methodSteps {
	return &methodSteps{
		task: task, loading: make(chan struct{}, 1), running: map[*methodStep]reservation{},
		stored: map[stepKey]*limpetv1.MethodStep{}, next: map[string]*methodStep{}, byGoroutine: map[string]*taskContext{},
	}
}

// checkAttempt returns an error if the method has returned, or if its attempt is cancelled.
func (s *methodSteps) checkAttempt() error {
	if s.task.scope.hasEnded.Load() {
		return NonRetryable(errStepAfterMethod)
	}
	if s.task.Err() == nil && !s.wasCancelled.Load() {
		return nil
	}
	s.wasCancelled.Store(true)
	s.task.execution.discardsResult.Store(true)
	return cmp.Or(context.Cause(s.task), ErrCancelled) // an interceptor may have detached the method's context from the attempt
}

// reserve returns the step that a name identifies now. The caller must call release.
func (s *methodSteps) reserve(ctx context.Context, name string, options stepOptions) (*methodStep, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasMethodEnded {
		return nil, NonRetryable(errStepAfterMethod)
	}
	step := s.next[name]
	if step == nil {
		step = &methodStep{stepKey: stepKey{name, 1}}
		s.next[name] = step
	}
	if _, isRunning := s.running[step]; isRunning {
		return nil, NonRetryable(fmt.Errorf("limpet: the step %q is already running: give parallel steps different names; "+
			"to retry a step, wait until it has ended, because another name gets another ID", name))
	}
	if step.id == uuid.Nil {
		call, err := uuid.Parse(CallID(s.task))
		if err != nil {
			return nil, NonRetryable(fmt.Errorf("limpet: step %q: the ID of the call is %.100q: must be a UUID", name, CallID(s.task)))
		}
		step.setID(call)
	}
	s.running[step] = reservation{options.isAtMostOnce, ctx.Err, make(chan struct{})}
	return step, nil
}

func (s *methodSteps) refusesSteps() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasMethodEnded
}

func (s *methodSteps) release(step *methodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if step.isNew {
		s.total--
	}
	step.isNew = false
	close(s.running[step].released)
	delete(s.running, step)
}

// endMethod refuses further steps. If the method has failed, it lets the running steps with AtMostOnce store their outcomes,
// because no later attempt could run them again. Otherwise, it logs one warning if a step is running and isn't cancelled.
func (s *methodSteps) endMethod(hasFailed bool) {
	s.mu.Lock()
	s.hasMethodEnded = true
	running := maps.Clone(s.running)
	s.mu.Unlock()
	grace, cancel := context.WithTimeout(s.task, stepGrace)
	defer cancel()
	for step, r := range running {
		switch {
		case grace.Err() != nil:
			return
		case !hasFailed && r.contextErr() == nil:
			s.task.worker.log.Warn("limpet: a method has returned while its step is running, so the step's outcome isn't stored; wait for the step before the method returns",
				"step", step.name, "key", s.task.scope.key, "run", s.task.RunID())
			return
		case hasFailed && r.isAtMostOnce: // even a cancelled step may be storing its outcome
			select {
			case <-r.released:
			case <-grace.Done():
			}
		}
	}
}

// advance makes the name of a step with a stored outcome identify the next step.
func (s *methodSteps) advance(step *methodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.stored, step.stepKey)
	s.next[step.name] = &methodStep{stepKey: stepKey{step.name, step.count + 1}}
}

// find returns the stored form of a reserved step. For a new step, it returns nil, and counts the step towards the limit.
func (s *methodSteps) find(step *methodStep) (stored *limpetv1.MethodStep, _ error) {
	if err := s.load(); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if stored = s.stored[step.stepKey]; stored == nil {
		if s.total >= limpetv1.MaxCallSteps {
			return nil, &StateError{CodeStateLimit, fmt.Sprintf("the step %q exceeds the limit of %d steps for a call; continue in another call, for example with a timer",
				step.name, limpetv1.MaxCallSteps)}
		}
		s.total++
		step.isNew = true
	}
	return stored, nil
}

// load reads the steps of earlier attempts, unless an earlier step has read them.
func (s *methodSteps) load() error {
	s.loading <- struct{}{}
	defer func() { <-s.loading }()
	for after := int64(0); !s.isLoaded; {
		page, err := s.loadPage(after, false)
		if err != nil {
			return err
		}
		s.mu.Lock()
		for _, step := range page.GetSteps() {
			s.stored[stepKey{step.GetName(), step.GetCount()}] = step
		}
		s.total = len(s.stored)
		s.mu.Unlock()
		after = page.GetNext()
		s.isLoaded = after == 0
	}
	return nil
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
	request := &limpetv1.LoadStepsRequest{TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId(), After: after, OnlyCheck: onlyCheck}
	err := s.send("load the steps of the call", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, err error) {
		page, err = node.LoadSteps(ctx, request)
		return page.GetIsStale(), err
	})
	return page, explainOldCluster(err)
}

// put stores the start or the outcome of a step. If the step had an outcome already, put returns that outcome.
func (s *methodSteps) put(step *methodStep, record *limpetv1.MethodStep) (earlier *limpetv1.MethodStep, _ error) {
	record.Name, record.Count = step.name, step.count
	a := s.task.action
	request := &limpetv1.PutStepRequest{TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId(), Step: record}
	if err := checkStepSize(request, s.task.worker.member.Cluster().GetMaxMessage()); err != nil {
		return nil, err
	}
	err := s.send("store a step", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, _ error) {
		res, err := node.PutStep(ctx, request)
		if earlier = res.GetEarlier(); status.Code(err) == codes.InvalidArgument { // the library has checked everything but the total size
			err = &StateError{CodeStateLimit, fmt.Sprintf("the step %q can't be stored: %s", step.name, status.Convert(err).Message())}
		}
		return res.GetIsStale(), err
	})
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stored[step.stepKey], step.isNew = cmp.Or(earlier, record), false
	return earlier, nil
}

// checkStepSize returns an error if a step exceeds a limit. maxMessage is 0 if the cluster's limit is unknown.
func checkStepSize(request *limpetv1.PutStepRequest, maxMessage int64) error {
	step, total := request.GetStep(), int64(proto.Size(request))
	var problem string
	switch {
	case len(step.GetValue()) > limpetv1.MaxStepValueBytes:
		problem = fmt.Sprintf("%d bytes in its result, but the limit is %d", len(step.GetValue()), limpetv1.MaxStepValueBytes)
	case len(step.GetStreamed()) > limpetv1.MaxStepStreamedBytes: // the recording has stopped at the limit, so the size is unknown
		problem = fmt.Sprintf("more than %d bytes in its chunks", limpetv1.MaxStepStreamedBytes)
	case maxMessage > 0 && total > maxMessage:
		problem = fmt.Sprintf("%d bytes in total, but the cluster's max-message is %d", total, maxMessage)
	default:
		return nil
	}
	return &StateError{CodeStateLimit, fmt.Sprintf("the step %q has %s; store large data elsewhere, and return a reference", step.GetName(), problem)}
}

// send repeats a request until a node accepts or rejects it, or the attempt ends. It cancels an attempt that is stale.
func (s *methodSteps) send(action string, request func(context.Context, limpetv1.MemberClient) (isStale bool, _ error)) error {
	w := s.task.worker
	for b := new(backoff); ; b.wait(s.task) {
		if err := s.checkAttempt(); err != nil {
			return err
		}
		var sent time.Time
		var isStale bool
		err := w.client.call(s.task, action, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
			if err := s.checkAttempt(); err != nil { //nolint:contextcheck // it checks the context of the method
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
