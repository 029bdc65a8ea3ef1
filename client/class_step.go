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
//  2. If an earlier attempt has got an error at this point, return it again (class_step_history.go).
//  3. If the step has no outcome, store the errors of other steps, and make sure that the attempt is current. Storing the start of an
//     at-most-once step does that too.
//  4. Run the function with a context that records its chunks and counts its calls (class_step_scope.go). Store the outcome.
//  5. Decode the stored outcome, so that the first attempt returns the same value as later ones.
//
// class_step_inner.go has the steps inside steps, and class_step_yield.go the steps that yield.
// The steps of durable tasks are another mechanism; see durable_steps.go.

// StepOption configures a [Step] or a [YieldingStep]. The only option is [AtMostOnce].
type StepOption func(*stepOptions)

type stepOptions struct{ isAtMostOnce bool }

// AtMostOnce makes [Step] store the start of its function, which then never runs again for this call.
//
// An error of the function is stored too. Later attempts get a copy with the same message, up to 32 KiB. If the copy isn't exact
// (see [Step]), the first attempt logs a warning.
//
// The function leaves no outcome if its worker is lost, if it panics, if it fails after its context has ended, or if its result
// can't be stored. From then on, the step returns a [*StepInterruptedError].
func AtMostOnce() StepOption { return func(o *stepOptions) { o.isAtMostOnce = true } }

// Step calls fn, stores its result with the call, and then returns the result. Once Step has returned a result, fn never runs
// again for this call: each later attempt gets an equal value, on any worker. All tries of a timer share their steps. ctx must
// belong to a running method without [WithShared], or to the function of another step.
//
// Steps are found by their name, which has 1 to 256 bytes. So goroutines can run steps with different names in parallel. A name
// that is used again after a stored outcome identifies a new step. In a loop over different things, put their IDs into the names.
//
// With the context of another step's function, the step is an inner step. Its name belongs to that outer step, and each run of the
// outer function finds the inner steps of earlier runs. Up to 8 steps can be inside each other. With the method's context, the step
// belongs to the method, even inside a function.
//
// An error of fn is returned, and the next use of the name runs fn again. fn also runs again if the worker dies before the result is
// stored; see [StepID] and [AtMostOnce].
//
// If the method goes on to a step with another name or to a call, the error is stored first. After a lost worker, the next attempt
// gets a copy of it, and so takes the same fallback. After a failed attempt, fn runs again. Step logs a warning instead if the
// error has come after the end of ctx, or if its copy wouldn't be exact. A copy is exact if the chain has only errors from
// [errors.New], [errors.Join], [fmt.Errorf], this package and package context. Check it with [errors.Is] or [errors.As], not with
// ==.
//
// If the cluster has taken the attempt back, Step returns the cause of the cancellation, and the result of the method is discarded.
// A result that fn still returns is stored for later attempts, unless one of them has begun at another worker. If the method fails or
// is cancelled while steps run in other goroutines, the attempt waits up to 10 seconds for them.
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
	decode := func(text string) error { return statejson.DecodeValue(text, reflect.ValueOf(&out).Elem()) }
	err = use.take(ctx, decode, func(ctx context.Context) (stepResult, error) {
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
	// yields is true for a [YieldingStep].
	yields bool
}

// newStepUse returns an error if ctx can't have a step with this name.
func newStepUse(ctx context.Context, name string, opts []StepOption) (use stepUse, _ error) {
	// Unlike taskOf, this ignores the goroutine: a step must have the same name wherever a queue or a pool runs it.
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
	use.steps, use.name = methodStepsOf(task), name
	if use.scope = &use.steps.method; task.step != nil {
		use.scope = &task.step.innerSteps
	}
	for _, o := range opts {
		o(&use.stepOptions)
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

// take passes the stored JSON of a step's result to decode, and first calls fn if the step has no outcome. If a stored error has
// items, decode gets those.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (u stepUse) take(ctx context.Context, decode func(text string) error, fn stepFunc) (err error) {
	s, hasRun := u.steps, false
	defer func() { // a deferred step that cleans up often has no caller that looks at its error
		switch {
		case err == nil:
		case !hasRun && (s.isCancelled() || errors.Is(err, errStepAfterMethod)):
			s.warnOnce("refused", u.key().name, fmt.Sprintf("the step %s didn't run, because its attempt is over. "+
				"To clean up after a timeout or a cancellation, use a timer or another call", u.title()))
		case !hasRun && errors.Is(err, errStepAfterOuterStep):
			s.warnOfOutlivedStep(u.key())
		}
	}()
	if err := cmp.Or(s.checkAttempt(), context.Cause(ctx)); err != nil {
		return err
	}
	step, err := s.reserve(ctx, u.scope, u.name)
	if err != nil {
		return err
	}
	defer s.release(step)
	text, failure := s.resolve(ctx, step, u.stepOptions, func(ctx context.Context) (stepResult, error) {
		hasRun = true
		return fn(ctx)
	})
	if err := cmp.Or(s.checkAttempt(), s.checkOuterSteps(u.scope)); err != nil || failure != nil && (text == "" || !u.yields) {
		return cmp.Or(err, failure)
	}
	if err := decode(text); err != nil {
		return &StateError{CodeBadState, fmt.Sprintf("the stored result of the step %s doesn't fit its type: %v; use a type that can read the stored value, "+
			"or remove the step with %s, after which its function runs again", step.title(), err, s.forgetCommand(step.stepKey))}
	}
	return failure
}

// resolve returns the outcome of a reserved step. Beside a stored error, it returns the items of that error.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) resolve(ctx context.Context, step *methodStep, options stepOptions, fn stepFunc) (string, error) {
	if err := s.load(s.task); err != nil {
		return "", err
	}
	if err := s.checkNesting(step); err != nil {
		return "", err
	}
	if items, err := s.takeStoredError(step); err != nil {
		return items, err
	}
	stored, err := s.find(step)
	if err == nil && stored == nil {
		stored, err = s.begin(ctx, step, options)
	}
	if err == nil {
		err = s.checkAttempt()
	}
	switch {
	case err != nil:
		return "", err
	case stored == nil:
		return s.runAndStore(ctx, step, options, fn)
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
func (s *methodSteps) begin(ctx context.Context, step *methodStep, options stepOptions) (earlier *limpetv1.MethodStep, err error) {
	err = s.storeKeptErrors(func(failed *methodStep) bool { return !step.retries(failed) || failed == step && step.hasInnerErrors })
	if err == nil && !options.isAtMostOnce {
		err = s.confirmAttempt()
	}
	// The method, an outer function or the step's context can have ended while the step was waiting for a node.
	if err = cmp.Or(err, s.checkOpen(step.scope), context.Cause(ctx)); err != nil || !options.isAtMostOnce {
		return nil, err
	}
	return s.put(step, &limpetv1.MethodStep{Status: limpetv1.MethodStep_STARTED})
}

// runAndStore calls the function of a step, and stores its result. It stores the error of a step that runs at most once, and keeps the
// error of an ordinary step.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) runAndStore(ctx context.Context, step *methodStep, options stepOptions, fn stepFunc) (string, error) {
	began, run := time.Now(), newRunningStep(step)
	result, failure := s.runFunction(ctx, run, fn)
	if err := s.checkOuterSteps(step.scope); err != nil {
		return "", err
	}
	outcome := &limpetv1.MethodStep{Status: limpetv1.MethodStep_DONE, DurationUs: time.Since(began).Microseconds(), Order: s.takeOrder()}
	var earlier *limpetv1.MethodStep
	var err error
	switch {
	case failure == nil:
		earlier, err = s.storeResult(run, outcome, result)
		if unstorable, ok := errors.AsType[*StateError](err); ok && !options.isAtMostOnce {
			err = s.storeUnstorable(step, outcome, unstorable)
		}
	case ctx.Err() != nil: // a cancelled function doesn't know whether it took effect
		if !options.isAtMostOnce {
			s.keepCancellation(step)
		}
		return "", failure
	case options.isAtMostOnce:
		earlier, err = s.storeFailure(run, outcome, failure, result.value)
	default:
		s.keepError(step, outcome, failure, result.value)
		return "", failure
	}
	switch {
	case err != nil:
		return "", err
	case earlier != nil && (earlier.GetStatus() != outcome.GetStatus() || earlier.GetValue() != outcome.GetValue()):
		return s.useOutcome(step, earlier)
	}
	s.advance(step, outcome)
	return result.value, failure
}

// storeResult adds the result of a function to its outcome, and stores it. It returns a [*StateError] if the result can't be stored.
func (s *methodSteps) storeResult(run *runningStep, outcome *limpetv1.MethodStep, result stepResult) (earlier *limpetv1.MethodStep, err error) {
	if result.unstorable != nil {
		return nil, result.unstorable
	}
	outcome.Value = result.value
	if earlier, err = s.putOutcome(run, outcome); err != nil && s.isCancelled() {
		s.putLate(run.methodStep, outcome)
	}
	return earlier, err
}

// storeFailure makes an error the outcome of a step that runs at most once. items is the JSON array of a yielding step, or "".
func (s *methodSteps) storeFailure(run *runningStep, outcome *limpetv1.MethodStep, failure error, items string) (earlier *limpetv1.MethodStep, err error) {
	text, value, lacks := encodeStepError(failure, nil)
	outcome.Status, outcome.Error, outcome.Value = limpetv1.MethodStep_FAILED, text, withItems(value, items)
	earlier, err = s.putOutcome(run, outcome)
	if _, isTooLarge := errors.AsType[*StateError](err); isTooLarge && items != "" {
		outcome.Value, lacks = value, cmp.Or(lacks, lackOfItems)
		earlier, err = s.putOutcome(run, outcome)
	}
	if lacks != "" {
		s.warnOnce("inexact", run.name, fmt.Sprintf("later attempts get a copy of the error of the step %s, and this copy lacks %s. "+
			"Catch the error inside the function, and return a value that describes it", run.title(), lacks))
	}
	return earlier, err
}

// useOutcome returns the result of a stored step, or its error with the items before it.
func (s *methodSteps) useOutcome(step *methodStep, stored *limpetv1.MethodStep) (string, error) {
	s.markReplayed(step)
	if stored.GetStatus() == limpetv1.MethodStep_STARTED {
		interrupted := &StepInterruptedError{Name: step.ownName(), ID: step.id.String()}
		if step.outer != nil {
			interrupted.title = step.title()
		}
		return "", interrupted
	}
	s.advance(step, stored)
	if stored.GetStatus() == limpetv1.MethodStep_FAILED {
		s.logStoredError(step)
		failure := readStoredError(stored)
		return string(failure.Items), failure.rebuild()
	}
	return stored.GetValue(), nil
}
