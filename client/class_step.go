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
	"github.com/limpet-dev/limpet/internal/input"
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
// The steps of durable tasks are another mechanism; see durable_steps.go.

// StepOption configures a [Step]. The only option is [AtMostOnce].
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
// belong to a running method without [WithShared], and not to a hook or another step.
//
// Steps are found by their name, which has 1 to 256 bytes. So goroutines can run steps with different names in parallel. A name
// that is used again after a stored outcome identifies a new step. In a loop over different things, put their IDs into the names.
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
// T follows the rules for the state of [Stored]; use struct{} for no result. A call can have 10,000 steps with 16 MiB together,
// and a step 1 MiB for its result and 2 MiB for its chunks. Otherwise, Step returns a [*StateError]. If fn has run by then, later
// attempts get this error without running it, until `limpet step forget` removes the error.
//
// The context of fn is also a [Context]. Chunks that fn streams, for example with [StreamValue], are streamed again in later
// attempts. Its calls of other keys belong to the step. Goroutines that fn starts must use its context, not the method's context.
//
// Later attempts skip fn, so it must not change [Stored.State], lists or timers, publish events, or destroy the key. Return a value, and
// make the change in the method. Step doesn't notice a change of State: it never reads State, because other goroutines of the
// method may be changing it under a lock of their own. Such a change is stored if this attempt completes, and is lost otherwise.
// The other changes fail with [CodeBadState].
func Step[T any](ctx context.Context, name string, fn func(ctx context.Context) (T, error), opts ...StepOption) (T, error) {
	var options stepOptions
	for _, o := range opts {
		o(&options)
	}
	var out, none T
	decode := func(text string) error { return statejson.DecodeValue(text, reflect.ValueOf(&out).Elem()) }
	err := takeStep(ctx, name, options, decode, func(ctx context.Context) (reflect.Value, error) {
		result, err := fn(ctx)
		return reflect.ValueOf(&result).Elem(), err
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

// stepFunc is the function of a step. It returns a variable with the result.
type stepFunc func(context.Context) (reflect.Value, error)

// takeStep passes the stored JSON of a step's result to decode, and first calls fn if the step has no outcome.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func takeStep(ctx context.Context, name string, options stepOptions, decode func(text string) error, fn stepFunc) (err error) {
	steps, err := stepsOf(ctx, name)
	if err != nil {
		return err
	}
	if name == "" || input.Text("name", name, limpetv1.MaxStoredNameBytes) != nil {
		return NonRetryable(fmt.Errorf("limpet: the name of the step is %.300q: must be a text of 1 to %d bytes without NUL", name, limpetv1.MaxStoredNameBytes))
	}
	hasRun := false
	defer func() { // a deferred step that cleans up often has no caller that looks at its error
		if err != nil && !hasRun && (steps.isCancelled() || errors.Is(err, errStepAfterMethod)) {
			steps.warnOnce("refused", name, fmt.Sprintf("the step %q didn't run, because its attempt is over. "+
				"To clean up after a timeout or a cancellation, use a timer or another call", name))
		}
	}()
	if err := cmp.Or(steps.checkAttempt(), context.Cause(ctx)); err != nil {
		return err
	}
	step, err := steps.reserve(ctx, name)
	if err != nil {
		return err
	}
	defer steps.release(step)
	text, err := steps.resolve(ctx, step, options, func(ctx context.Context) (reflect.Value, error) {
		hasRun = true
		return fn(ctx)
	})
	if err := cmp.Or(steps.checkAttempt(), err); err != nil {
		return err
	}
	if err := decode(text); err != nil {
		return &StateError{CodeBadState, fmt.Sprintf("the stored result of the step %q doesn't fit its type: %v; use a type that can read the stored value, "+
			"or remove the step with %s, after which its function runs again", name, err, steps.forgetCommand(step.stepKey))}
	}
	return nil
}

// stepsOf returns the steps of the method to which ctx belongs, or an error if ctx can't have a step.
func stepsOf(ctx context.Context, name string) (*methodSteps, error) {
	var problem string
	switch task := taskOf(ctx); {
	case task == nil || task.scope == nil:
		problem = "is outside of a method: pass the context of a running method, or use Memo in a durable task"
	case task.scope.isHook:
		problem = "is in a hook: move it into a method"
	case task.scope.shared != nil:
		problem = "is in a shared method: use a method without WithShared"
	case task.step != nil:
		problem = fmt.Sprintf("is inside the step %q: call its function directly, or move it into the method", task.step.name)
	default:
		return methodStepsOf(task), nil
	}
	return nil, NonRetryable(fmt.Errorf("limpet: the step %.300q %s", name, problem))
}

// resolve returns the outcome of a reserved step.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) resolve(ctx context.Context, step *methodStep, options stepOptions, fn stepFunc) (string, error) {
	if err := s.load(s.task); err != nil {
		return "", err
	}
	if err := s.takeStoredError(step); err != nil {
		return "", err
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
	if err := s.task.streamAgain(stored.GetStreamed()); err != nil {
		return "", fmt.Errorf("limpet: step %q: %w", step.name, err)
	}
	return s.useOutcome(step, stored)
}

// begin returns an error unless the function of a new step may run. For an at-most-once step, it stores the start, and returns
// the earlier outcome if the cluster has one.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) begin(ctx context.Context, step *methodStep, options stepOptions) (earlier *limpetv1.MethodStep, err error) {
	if err = s.storeKeptErrors(step); err == nil && !options.isAtMostOnce {
		err = s.confirmAttempt()
	}
	// The method or the step's context can have ended while the step was waiting for a node.
	switch {
	case err != nil:
	case s.refusesSteps():
		err = NonRetryable(errStepAfterMethod)
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case options.isAtMostOnce:
		earlier, err = s.put(step, &limpetv1.MethodStep{Status: limpetv1.MethodStep_STARTED})
	}
	return earlier, err
}

// runAndStore calls the function of a step, and stores its result. It stores the error of a step that runs at most once, and keeps the
// error of an ordinary step.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) runAndStore(ctx context.Context, step *methodStep, options stepOptions, fn stepFunc) (string, error) {
	began := time.Now()
	result, streamed, failure := s.runFunction(ctx, step, fn)
	outcome := &limpetv1.MethodStep{Status: limpetv1.MethodStep_DONE, Streamed: streamed, DurationUs: time.Since(began).Microseconds(), Order: s.takeOrder()}
	var earlier *limpetv1.MethodStep
	var err error
	switch {
	case failure == nil:
		earlier, err = s.storeResult(step, outcome, result)
		if unstorable, ok := errors.AsType[*StateError](err); ok && !options.isAtMostOnce {
			err = s.storeUnstorable(step, outcome, unstorable)
		}
	case ctx.Err() != nil: // a cancelled function doesn't know whether it took effect
		if !options.isAtMostOnce {
			s.keepCancellation(step)
		}
		return "", failure
	case options.isAtMostOnce:
		earlier, err = s.storeFailure(step, outcome, failure)
	default:
		s.keepError(step, outcome, failure)
		return "", failure
	}
	switch {
	case err != nil:
		return "", err
	case earlier != nil && (earlier.GetStatus() != outcome.GetStatus() || earlier.GetValue() != outcome.GetValue()):
		return s.useOutcome(step, earlier)
	}
	s.advance(step)
	return outcome.GetValue(), failure
}

// storeResult adds the result of a function to its outcome, and stores it. It returns a [*StateError] if the result can't be stored.
func (s *methodSteps) storeResult(step *methodStep, outcome *limpetv1.MethodStep, result reflect.Value) (earlier *limpetv1.MethodStep, err error) {
	if outcome.Value, err = statejson.EncodeValue(result); err != nil {
		return nil, &StateError{CodeBadState, fmt.Sprintf("the result of the step %q can't be stored: %v", step.name, err)}
	}
	if earlier, err = s.put(step, outcome); err != nil && s.isCancelled() {
		s.putLate(step, outcome)
	}
	return earlier, err
}

// storeFailure makes an error the outcome of a step that runs at most once.
func (s *methodSteps) storeFailure(step *methodStep, outcome *limpetv1.MethodStep, failure error) (earlier *limpetv1.MethodStep, err error) {
	var lacks string
	outcome.Status = limpetv1.MethodStep_FAILED
	outcome.Error, outcome.Value, lacks = encodeStepError(failure, nil)
	if lacks != "" {
		s.warnOnce("inexact", step.name, fmt.Sprintf("later attempts get a copy of the error of the step %q, and this copy lacks %s. "+
			"Catch the error inside the function, and return a value that describes it", step.name, lacks))
	}
	return s.put(step, outcome)
}

// useOutcome returns the result or the error of a stored step.
func (s *methodSteps) useOutcome(step *methodStep, stored *limpetv1.MethodStep) (string, error) {
	if stored.GetStatus() == limpetv1.MethodStep_STARTED {
		return "", &StepInterruptedError{Name: step.name, ID: step.id.String()}
	}
	s.advance(step)
	if stored.GetStatus() == limpetv1.MethodStep_FAILED {
		s.logStoredError(step)
		return "", readStoredError(stored).rebuild()
	}
	return stored.GetValue(), nil
}
