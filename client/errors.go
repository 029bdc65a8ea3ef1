package limpet

import (
	"errors"
	"fmt"
	"time"
)

// These errors are the causes of the cancelled context of a task. Use [context.Cause] to get them.
var (
	// ErrCancelled means that the run or the task run was cancelled, or that its execution timeout
	// is over.
	ErrCancelled = errors.New("limpet: the task run was cancelled")
	// ErrSuperseded means that the cluster has given up this attempt and has started a newer one.
	ErrSuperseded = errors.New("limpet: a newer attempt of the task run has started")
	// ErrEvicted means that a durable task has waited for long, or that its worker is stopping. The cluster starts a new
	// attempt when the wait has ended; see [NewDurableTask].
	ErrEvicted = errors.New("limpet: the durable task was evicted until its wait ends")
	// ErrStopped means that the worker is stopping and its drain timeout is over, or that the cluster
	// no longer accepts the worker, for example because its token was revoked.
	ErrStopped = errors.New("limpet: the worker has stopped")
	// ErrFenced means that a newer process with the same identity has replaced this worker.
	// [Worker.Run] returns it too.
	ErrFenced = errors.New("limpet: a newer process with the same identity has replaced this worker")
)

// Errors of classes.
var (
	// ErrUnsavedKeys means that a worker has stopped without saving all its sticky keys, because Save has failed or the
	// drain timeout was over. [Worker.Run] returns it together with their number.
	ErrUnsavedKeys = errors.New("limpet: keys were not saved")
	// ErrInstanceClosing is the cause with which the context of a shared method ends if its instance must be closed. The
	// attempt then fails with this error; see [WithShared].
	ErrInstanceClosing = errors.New("limpet: the shared call was interrupted, because its instance must be closed")
	// ErrOwnKey means that a method or hook waits for a call of its own key. An ordinary call would wait for its caller,
	// and a shared call would do so whenever the instance must be loaded or closed.
	ErrOwnKey = errors.New("a method or hook can't wait for its own key: call the Go method of the instance directly, or use Start without waiting for the result")
)

// RunError is the error of a run that has failed or was cancelled. If a task's own condition has cancelled it, there is no
// RunError, but the [Result] lacks its output. The setting cancelled of a workflow changes this.
type RunError struct {
	// RunID is the id of the run.
	RunID string
	// Task is the name of the first task that failed. It is empty if the error concerns the whole run, for example
	// because the cluster has no results of the run.
	Task string
	// Message is the error message that the worker or the cluster reported. For a call of a method, it has no stack trace.
	Message string
	// Code is empty unless the run is a call of a method. Then it is the code of the method's [AppError], or a constant such
	// as [CodeTimeout].
	Code string
	// HasCompleted is true if the call has taken effect, but its result is no longer known. Code is then [CodeNotRecorded].
	HasCompleted bool
}

// Error returns a message with the run, the task and the reported error.
func (e *RunError) Error() string {
	if e.HasCompleted {
		return fmt.Sprintf("run %s has completed: %s", e.RunID, e.Message)
	}
	if e.Task == "" {
		return fmt.Sprintf("run %s did not complete: %s", e.RunID, e.Message)
	}
	return fmt.Sprintf("run %s: task %q: %s", e.RunID, e.Task, e.Message)
}

// permanentError wraps an error that must not be retried.
type permanentError struct{ error }

// Unwrap returns the wrapped error.
func (p permanentError) Unwrap() error { return p.error }

// NonRetryable wraps the error of a task so that the task run fails at once, even if it has retries
// left. It returns nil if err is nil.
func NonRetryable(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

// delayedError wraps an error whose next attempt must wait.
type delayedError struct {
	error
	after time.Duration
}

// Unwrap returns the wrapped error.
func (d delayedError) Unwrap() error { return d.error }

// RetryAfter wraps the error of a task or method so that the next attempt starts after the given time, whatever the backoff
// is. The attempt uses one of the retries. RetryAfter returns nil if err is nil.
func RetryAfter(err error, after time.Duration) error {
	if err == nil {
		return nil
	}
	return delayedError{err, after}
}
