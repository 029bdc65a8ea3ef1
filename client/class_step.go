package limpet

import (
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
//  2. If the step has no outcome, make sure that the attempt is current. Storing the start of an at-most-once step does that too.
//  3. Run the function with a context that records its chunks and counts its calls (class_step_scope.go). Store the outcome.
//  4. Decode the stored outcome, so that the first attempt returns the same value as later ones.
//
// The steps of durable tasks are another mechanism; see durable_steps.go.

// StepOption configures a [Step]. The only option is [AtMostOnce].
type StepOption func(*stepOptions)

type stepOptions struct{ isAtMostOnce bool }

// AtMostOnce makes [Step] store the start of its function, which then never runs again for this call.
//
// An error of the function is stored too. Later attempts get an error with the same message, up to 32 KiB. [errors.As] and
// [errors.Is] find the errors of this package and of package context in it, but no other errors.
//
// The function leaves no outcome if its worker is lost, if it panics, if it fails after its context has ended, or if its result
// can't be stored. From then on, the step returns a [*StepInterruptedError].
//
// If the method fails while such a step runs in another goroutine, the attempt waits up to 10 seconds for the step.
func AtMostOnce() StepOption { return func(o *stepOptions) { o.isAtMostOnce = true } }

// Step calls fn, stores its result with the call, and then returns the result. Once Step has returned a result, fn never runs
// again for this call: each later attempt gets an equal value, on any worker. All tries of a timer share their steps. ctx must
// belong to a running method without [WithShared], and not to a hook or another step.
//
// Steps are found by their name, which has 1 to 256 bytes. So goroutines can run steps with different names in parallel. A name
// that is used again after a stored outcome identifies a new step. In a loop over different things, put their IDs into the names.
//
// An error of fn is returned and not stored, so fn can run again. It also runs again if the worker dies before the result is
// stored; see [StepID] and [AtMostOnce]. If the cluster has taken the attempt back, Step returns the cause of the cancellation,
// and the result of the method is discarded.
//
// T follows the rules for the state of [Stored]; use struct{} for no result. A call can have 10,000 steps with 16 MiB together,
// and a step 1 MiB for its result and 2 MiB for its chunks. Otherwise, Step returns a [*StateError].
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
	text, err := takeStep(ctx, name, options, func(ctx context.Context) (reflect.Value, error) {
		result, err := fn(ctx)
		return reflect.ValueOf(&result).Elem(), err
	})
	if err != nil {
		return none, err
	}
	if err := statejson.DecodeValue(text, reflect.ValueOf(&out).Elem()); err != nil {
		return none, &StateError{CodeBadState, fmt.Sprintf("the stored result of the step %q doesn't fit its type: %v; give the changed step a new name", name, err)}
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

// takeStep returns the stored JSON of a step's result, and calls fn if the step has no outcome.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func takeStep(ctx context.Context, name string, options stepOptions, fn stepFunc) (string, error) {
	steps, err := stepsOf(ctx, name)
	if err != nil {
		return "", err
	}
	if name == "" || input.Text("name", name, limpetv1.MaxStoredNameBytes) != nil {
		return "", NonRetryable(fmt.Errorf("limpet: the name of the step is %.300q: must be a text of 1 to %d bytes without NUL", name, limpetv1.MaxStoredNameBytes))
	}
	if err := steps.checkAttempt(); err != nil {
		return "", err
	}
	if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	step, err := steps.reserve(ctx, name, options)
	if err != nil {
		return "", err
	}
	defer steps.release(step)
	text, err := steps.resolve(ctx, step, options, fn)
	if ended := steps.checkAttempt(); ended != nil {
		return "", ended
	}
	return text, err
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
		if task.scope.steps.Load() == nil {
			task.scope.steps.CompareAndSwap(nil, newMethodSteps(task))
		}
		return task.scope.steps.Load(), nil
	}
	return nil, NonRetryable(fmt.Errorf("limpet: the step %.300q %s", name, problem))
}

// resolve returns the outcome of a reserved step.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) resolve(ctx context.Context, step *methodStep, options stepOptions, fn stepFunc) (string, error) {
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
	if !options.isAtMostOnce {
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

// runAndStore calls the function of a step. It stores a result, and also an error if the step runs at most once.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) runAndStore(ctx context.Context, step *methodStep, options stepOptions, fn stepFunc) (string, error) {
	began := time.Now()
	result, streamed, failure := s.runFunction(ctx, step, fn)
	outcome := &limpetv1.MethodStep{Status: limpetv1.MethodStep_DONE, Streamed: streamed, DurationUs: time.Since(began).Microseconds()}
	if err := s.checkAttempt(); err != nil {
		return "", err
	}
	var err error
	switch {
	case failure == nil:
		if outcome.Value, err = statejson.EncodeValue(result); err != nil {
			return "", &StateError{CodeBadState, fmt.Sprintf("the result of the step %q can't be stored: %v", step.name, err)}
		}
	case !options.isAtMostOnce, ctx.Err() != nil: // a cancelled function doesn't know whether it took effect
		return "", failure
	default:
		outcome.Status = limpetv1.MethodStep_FAILED
		outcome.Error, outcome.Value = encodeStepError(failure)
	}
	earlier, err := s.put(step, outcome)
	switch {
	case err != nil:
		return "", err
	case earlier != nil && (earlier.GetStatus() != outcome.GetStatus() || earlier.GetValue() != outcome.GetValue()):
		return s.useOutcome(step, earlier)
	}
	s.advance(step)
	return outcome.GetValue(), failure
}

// useOutcome returns the result or the error of a stored step.
func (s *methodSteps) useOutcome(step *methodStep, stored *limpetv1.MethodStep) (string, error) {
	if stored.GetStatus() == limpetv1.MethodStep_STARTED {
		return "", &StepInterruptedError{Name: step.name, ID: step.id.String()}
	}
	s.advance(step)
	if stored.GetStatus() == limpetv1.MethodStep_FAILED {
		s.task.worker.log.Warn(fmt.Sprintf("limpet: stored error of the step %q from an earlier attempt; its function didn't run again", step.name),
			"key", s.task.scope.key, "run", s.task.RunID())
		return "", decodeStepError(stored)
	}
	return stored.GetValue(), nil
}
