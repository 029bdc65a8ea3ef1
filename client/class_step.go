package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file has the API for the steps of methods. Step works in this order:
//
//  1. Reserve the name, and load the steps of earlier attempts (class_step_store.go).
//  2. If the step has had an error at this point before, return it again (class_step_history.go).
//  3. If the step has no outcome, check that it may begin (class_step_refusal.go), store the pending errors, and make sure that the
//     attempt is current. Storing the start of an at-most-once step does that too.
//  4. Run the function with a context that records its chunks and counts its calls (class_step_scope.go). Store the outcome.
//  5. Decode the result or the error, so that the first attempt returns the same copy as later ones (class_step_errors.go).
//
// class_step_inner.go has the steps inside steps, class_step_yield.go the steps that yield, and class_step_calls.go the rules for
// calls of other keys. The steps of durable tasks are another mechanism; see durable_steps.go.

// StepOption configures a [Step] or a [YieldingStep]. The options are [AtMostOnce], [Retry] and [Independent].
type StepOption func(*stepOptions)

type stepOptions struct{ isAtMostOnce, isRetry, isIndependent bool }

// AtMostOnce makes [Step] store the start of its function, which then never runs again for this call. An error of the function is
// stored at once and for good, and the name of the step can't be used again after it. AtMostOnce excludes the other options.
//
// The function leaves no outcome if its worker is lost, if it panics, if it fails after its context has ended, or if its result
// can't be stored. Later attempts then get a [*StepInterruptedError], unless the method has gone on after the end of the context.
//
// A new step with this option waits up to 10 seconds until the attempt has asked for all at-most-once steps and calls that earlier
// attempts have begun. After that, the call fails with [CodeStepRefused], because the step may be one of them under a new name.
// A deadline of the step's context doesn't shorten this wait.
func AtMostOnce() StepOption { return func(o *stepOptions) { o.isAtMostOnce = true } }

// Retry allows [Step] to use the name of a step that has failed, because it is the same work. The step keeps its [StepID] and finds
// its inner steps and its calls of other keys. A call whose failure has ended the function is continued. A shared method is called
// anew. Pass the option in each round of a retry loop.
func Retry() StepOption { return func(o *stepOptions) { o.isRetry = true } }

// Independent declares that the method's later steps and calls don't depend on the error of this [Step], as with one of many mails.
// The error is then forgotten when the attempt fails, so a retry of the method runs the function again.
func Independent() StepOption { return func(o *stepOptions) { o.isIndependent = true } }

// Step calls fn, stores its result with the call, and then returns the result. Once Step has returned a result, fn never runs
// again for this call: each later attempt gets an equal value, on any worker. All tries of a timer share their steps. ctx must
// belong to a running method without [WithShared], or to the function of another step.
//
// Steps are found by their name, which has 1 to 256 bytes. So goroutines can run steps with different names in parallel. A name
// that is used again after a result identifies a new step. After an error, it needs [Retry], or the call fails with
// [CodeStepRefused]. In a loop over different things, put their IDs into the names.
//
// With the context of another step's function, the step is an inner step. Its name belongs to that outer step, and each run of the
// outer function finds the inner steps of earlier runs. Up to 8 steps can be inside each other. A function that takes a step with
// the method's context, or whose context is used after it has returned a result, fails the call with [CodeStepRefused].
//
// If fn returns an error, each attempt gets a copy of it; see [StepError]. Once another step or a call has begun after the error,
// all later attempts get it without running fn, and so take the same fallback; see [Independent]. Until then, a later attempt runs
// fn again. fn also runs again if the worker dies before the result is stored; see [StepID] and [AtMostOnce].
//
// A step that fails after the end of ctx counts as cancelled. If the method has gone on after it, a later attempt doesn't run fn,
// but waits for the end of ctx, and then gets the same error. A stored result is returned even if ctx has ended.
//
// If the cluster has taken the attempt back, Step returns the cause of the cancellation, and the result of the method is discarded.
// A result that fn still returns is stored for later attempts, unless one of them has begun at another worker. If the method returns
// while steps run in other goroutines, the attempt waits up to 10 seconds for them.
//
// T follows the rules for the state of [Stored]; use struct{} for no result. A call can have 10,000 steps. Their results can have
// 3 MiB each, and 16 MiB together. Beyond these limits, Step returns a [*StateError]. If fn has run by then, later attempts get
// this error without running it, until `limpet step forget` removes the error.
//
// The context of fn is also a [Context]. Chunks that fn streams, for example with [StreamValue], are streamed again in later
// attempts, up to 2 MiB; see [Chunk.Dropped]. Its calls of other keys belong to the step. Goroutines that fn starts must use its
// context, not the method's context.
//
// Later attempts skip fn, so it must not change [Stored.State], lists or timers, publish events, or destroy the key. Return a value, and
// make the change in the method. Step doesn't notice a change of State: it never reads State, because other goroutines of the
// method may be changing it under a lock of their own. Such a change is stored if this attempt completes, and is lost otherwise.
// The other changes fail with [CodeBadState].
func Step[T any](ctx context.Context, name string, fn func(ctx context.Context) (T, error), opts ...StepOption) (T, error) {
	var out, none T
	use, err := newStepUse(ctx, name, opts)
	if err != nil {
		return none, err
	}
	use.decode = func(text string) error { return statejson.DecodeValue(text, reflect.ValueOf(&out).Elem()) }
	err = use.take(ctx, func(ctx context.Context) (stepResult, error) {
		result, err := fn(ctx)
		if err != nil {
			return stepResult{}, err
		}
		return use.encode(reflect.ValueOf(&result).Elem()), nil
	})
	if err != nil {
		return none, err
	}
	return out, nil
}

// StepID returns a UUID that identifies the running [Step] in all attempts of its call. Use it as an idempotency key for other
// services. It returns an error unless ctx belongs to the function of a step.
func StepID(ctx context.Context) (string, error) {
	if task := taskOf(ctx); task != nil && task.step != nil {
		return task.step.id.String(), nil
	}
	return "", NonRetryable(errors.New("limpet: only the function of a step has a step ID: call StepID there, with the function's context"))
}

// adviceForForeignValue completes the advice for a value that can't be stored exactly, after "return", "yield" or "append".
const adviceForForeignValue = "its JSON form instead if it is an object of another library, for example the result of json.Marshal as a json.RawMessage"

// stepFunc is the function of a step.
type stepFunc func(context.Context) (stepResult, error)

// stepResult is the result of a step's function.
type stepResult struct {
	// value is JSON. Beside an error, it is empty, or the array of the items that the function has yielded.
	value string
	// unstorable is set if the result has no exact JSON.
	unstorable *StateError
}

// stepUse is one call of [Step], or one loop over a [YieldingStep].
type stepUse struct {
	stepOptions

	steps *methodSteps
	scope *stepScope
	name  string
	// decode gets the stored JSON of the result, or the items that a yielding step had before a stored error.
	decode func(text string) error
	// yields is true for a [YieldingStep].
	yields bool
}

// newStepUse returns an error if ctx can't have a step with this name.
func newStepUse(ctx context.Context, name string, opts []StepOption) (use stepUse, _ error) {
	task, _ := ctx.Value(taskContextKey{}).(*taskContext)
	var problem string
	switch {
	case task == nil || task.scope == nil:
		problem = "is outside of a method: pass the context of a running method, or use Memo in a durable task"
	case task.scope.isHook:
		problem = "is in a hook: move it into a method"
	case task.scope.shared != nil:
		problem = "is in a shared method: use a method without WithShared"
	}
	if problem != "" {
		return use, NonRetryable(fmt.Errorf("limpet: the step %.300q %s", name, problem))
	}
	if name == "" || input.Text("name", name, limpetv1.MaxStoredNameBytes) != nil {
		return use, NonRetryable(fmt.Errorf("limpet: the name of the step is %.300q: must be a text of 1 to %d bytes without NUL", name, limpetv1.MaxStoredNameBytes))
	}
	for _, o := range opts {
		o(&use.stepOptions)
	}
	if use.isAtMostOnce && (use.isRetry || use.isIndependent) {
		return use, NonRetryable(fmt.Errorf("limpet: the step %q has AtMostOnce, so its function never runs again: remove Retry and Independent, or AtMostOnce", name))
	}
	use.steps, use.name = methodStepsOf(task), name
	if use.scope = &use.steps.method; task.step != nil {
		use.scope = &task.step.innerSteps
	}
	if running := task.inRunningStep(); running != task {
		return use, use.steps.refuse(running.step, CodeStepRefused, fmt.Sprintf("the function of the step %s takes the step %q with the context of its method "+
			"or of an outer step, so a later attempt could skip or repeat it; pass the context that the function has got", running.step.title(), name))
	}
	return use, nil
}

// key identifies the step in messages, in which its count doesn't matter.
func (u stepUse) key() stepKey { return stepKey{u.scope.storedName(u.name), 1} }

func (u stepUse) title() string { return u.key().title() }

// encode encodes the variable that contains the result of a [Step].
func (u stepUse) encode(result reflect.Value) stepResult {
	text, err := statejson.EncodeValue(result)
	if err == nil {
		return stepResult{value: text}
	}
	if result.Kind() == reflect.Interface {
		result = result.Elem()
	}
	advice := "return " + adviceForForeignValue
	if result.Kind() == reflect.Func || result.Kind() == reflect.Chan {
		advice = "use YieldingStep for a stream of items"
	}
	return stepResult{unstorable: &StateError{CodeBadState, fmt.Sprintf("the result of the step %s can't be stored: %v; %s", u.title(), err, advice)}}
}

// take passes the stored JSON of a step's result to decode, and first calls fn if the step has no outcome.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (u stepUse) take(ctx context.Context, fn stepFunc) (err error) {
	s, hasRun := u.steps, false
	defer func() { // a deferred step that cleans up often has no caller that looks at its error
		if err == nil {
			return
		}
		switch err = denyAfterCancellation(ctx, err); {
		case hasRun:
		case s.isCancelled() || errors.Is(err, errStepAfterMethod):
			s.warnOnce("refused", u.key().name, fmt.Sprintf("the step %s didn't run, because its attempt is over. "+
				"To clean up after a timeout or a cancellation, use a timer or another call", u.title()))
		case errors.Is(err, errStepAfterOuterStep):
			s.warnOnce("refused", u.key().name, fmt.Sprintf("the step %s didn't run, because the function of its outer step has returned", u.title()))
		}
	}()
	if err := s.checkAttempt(); err != nil {
		return err
	}
	if err := s.checkContext(ctx, u.scope.owner, u.name); err != nil {
		return err
	}
	step, err := s.reserve(u)
	if err != nil {
		return err
	}
	defer s.release(step)
	text, failure := u.resolve(ctx, step, func(ctx context.Context) (stepResult, error) {
		hasRun = true
		return fn(ctx)
	})
	if err := s.checkAttempt(); err != nil || failure != nil && (text == "" || !u.yields) {
		return cmp.Or(err, failure)
	}
	return cmp.Or(u.deliver(step, text), failure)
}

// deliver calls decode, and explains its error.
func (u stepUse) deliver(step *methodStep, text string) error {
	if err := u.decode(text); err != nil {
		return &StateError{CodeBadState, fmt.Sprintf("the stored result of the step %s doesn't fit its type: %v; use a type that can read the stored value, "+
			"or remove the step with %s, after which its function runs again", step.title(), err, u.steps.forgetCommand(step.stepKey))}
	}
	return nil
}

// resolve returns the outcome of a reserved step. Beside the error of an at-most-once step, it returns the items of that error.
//
// The store comes before the check of ctx, because a deadline can end sooner in a later attempt than in the first one.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (u stepUse) resolve(ctx context.Context, step *methodStep, fn stepFunc) (string, error) {
	s := u.steps
	if err := s.load(); err != nil {
		return "", err
	}
	if err := cmp.Or(s.checkRefusal(u.scope.owner), s.checkNesting(step)); err != nil {
		return "", err
	}
	if record := s.takeStoredError(step); record != nil {
		return "", u.repeatError(ctx, step, record)
	}
	stored, err := s.find(step)
	if err == nil && stored == nil {
		stored, err = u.begin(ctx, step)
	}
	if err == nil {
		err = s.checkAttempt()
	}
	switch {
	case err != nil:
		return "", err
	case stored == nil:
		return u.runAndStore(ctx, step, fn)
	}
	caller := s.task.withContext(s.task.Context)
	caller.step = step.scope.owner
	if err := caller.streamAgain(stored.GetStreamed()); err != nil {
		return "", fmt.Errorf("limpet: step %s: %w", step.title(), err)
	}
	return s.useOutcome(step, stored)
}

// begin returns an error unless the function of a new step may run. For an at-most-once step, it stores the start, and returns
// the earlier outcome if the cluster has one.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (u stepUse) begin(ctx context.Context, step *methodStep) (earlier *limpetv1.MethodStep, err error) {
	s, owner := u.steps, u.scope.owner
	if u.isAtMostOnce {
		err = s.awaitEarlierWork(ctx, owner, "step "+step.String())
	}
	if err = cmp.Or(err, s.checkOpen(u.scope)); err == nil && ctx.Err() == nil {
		err = s.storePending(owner, func(failed *methodStep) bool { return !step.retries(failed) || failed == step && step.hasPassingErrors })
	}
	if err == nil && !u.isAtMostOnce {
		err = s.confirmAttempt()
	}
	// The method, an outer function or the step's context can have ended while the step was waiting for a node.
	switch err = cmp.Or(err, s.checkRefusal(owner), s.checkOpen(u.scope)); {
	case err != nil:
		return nil, err
	case ctx.Err() != nil:
		return nil, u.failLater(step, &limpetv1.MethodStep{Status: limpetv1.MethodStep_CANCELLED, Order: s.takeOrder()}, context.Cause(ctx), "")
	case u.isAtMostOnce:
		return s.put(step, &limpetv1.MethodStep{Status: limpetv1.MethodStep_STARTED})
	}
	return nil, nil //nolint:nilnil // an ordinary step has no earlier outcome
}

// runAndStore calls the function of a step, and stores its result. It stores the error of a step that runs at most once. Other errors
// become pending.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (u stepUse) runAndStore(ctx context.Context, step *methodStep, fn stepFunc) (string, error) {
	s, began, run := u.steps, time.Now(), newRunningStep(step)
	newRecord := func(status limpetv1.MethodStep_Status) *limpetv1.MethodStep {
		return &limpetv1.MethodStep{Status: status, DurationUs: time.Since(began).Microseconds(), Order: s.takeOrder()}
	}
	hasReturned := false
	defer func() { // the method can recover from a panic, and go on to a fallback
		if !hasReturned && u.isAtMostOnce {
			s.markFailed(step, true)
		} else if !hasReturned {
			_ = u.failLater(step, newRecord(limpetv1.MethodStep_RAISED), errStepPanicked, "")
		}
	}()
	result, failure := s.runFunction(ctx, run, fn)
	hasReturned = true
	if err := s.checkComplete(run, failure); err != nil {
		return "", err
	}
	if failure != nil && !u.yields {
		result.value = "" // the function has returned a value, but a yielding step inside it has failed
	}
	var outcome, earlier *limpetv1.MethodStep
	var err error
	switch {
	case failure == nil:
		outcome = newRecord(limpetv1.MethodStep_DONE)
		earlier, err = s.storeResult(run, outcome, result)
		if unstorable, ok := errors.AsType[*StateError](err); ok && !u.isAtMostOnce && s.checkRefusal(nil) == nil {
			err = s.storeUnstorable(step, outcome, unstorable)
		}
	case ctx.Err() != nil: // a cancelled function doesn't know whether it took effect
		return "", u.failLater(step, newRecord(limpetv1.MethodStep_CANCELLED), failure, result.value)
	case u.isAtMostOnce:
		outcome = newRecord(limpetv1.MethodStep_FAILED)
		earlier, err = s.storeFailure(run, outcome, failure, result.value)
	default:
		return "", u.failLater(step, newRecord(limpetv1.MethodStep_RAISED), failure, result.value)
	}
	switch {
	case err != nil:
		s.markFailed(step, u.isAtMostOnce)
		return "", err
	case earlier != nil && (earlier.GetStatus() != outcome.GetStatus() || earlier.GetValue() != outcome.GetValue()):
		return s.useOutcome(step, earlier)
	}
	if s.advance(step, outcome); failure != nil {
		return result.value, s.copyError(step, readStoredError(outcome))
	}
	return result.value, nil
}

// storeResult adds the result of a function to its outcome, and stores it. It returns a [*StateError] if the result can't be stored.
func (s *methodSteps) storeResult(run *runningStep, outcome *limpetv1.MethodStep, result stepResult) (earlier *limpetv1.MethodStep, err error) {
	if result.unstorable != nil {
		return nil, result.unstorable
	}
	outcome.Value = result.value
	if earlier, err = s.putOutcome(run, outcome); err != nil && s.isCancelled() && !s.dependsOnPendingFailure(run) {
		s.putLate(run.methodStep, outcome)
	}
	return earlier, err
}

// storeFailure makes an error the outcome of a step that runs at most once. items is the JSON array of a yielding step, or "".
func (s *methodSteps) storeFailure(run *runningStep, outcome *limpetv1.MethodStep, failure error, items string) (earlier *limpetv1.MethodStep, err error) {
	s.logOriginalError(run.methodStep, failure)
	text, value := encodeStepError(failure, nil)
	outcome.Error, outcome.Value = text, withItems(value, items)
	earlier, err = s.putOutcome(run, outcome)
	if tooLarge, ok := errors.AsType[*StateError](err); ok {
		err = s.refuseUnstoredError(run.scope.owner, "the error of the step "+run.title(), tooLarge.Message)
	}
	return earlier, err
}

// useOutcome returns the result of a stored step, or its error with the items before it.
func (s *methodSteps) useOutcome(step *methodStep, stored *limpetv1.MethodStep) (string, error) {
	s.markReplayed(step)
	if stored.GetStatus() == limpetv1.MethodStep_STARTED {
		s.markFailed(step, true)
		interrupted := &StepInterruptedError{Name: step.ownName(), ID: step.id.String()}
		if step.outer != nil {
			interrupted.title = step.title()
		}
		return "", interrupted
	}
	s.advance(step, stored)
	if stored.GetStatus() == limpetv1.MethodStep_FAILED {
		s.noteStoredError(step, stored)
		failure := readStoredError(stored)
		return string(failure.Items), s.copyError(step, failure)
	}
	return stored.GetValue(), nil
}
