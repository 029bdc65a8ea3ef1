package limpet

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// The values of [RunError.Code] for a call, unless its method has returned an [AppError].
const (
	// CodeBadArgument means that the argument doesn't fit the method.
	CodeBadArgument = taskerror.BadArgument
	// CodeTimeout means that the last attempt has taken too long.
	CodeTimeout = taskerror.Timeout
	// CodeNotStarted means that no worker has taken the call in time.
	CodeNotStarted = taskerror.NotStarted
	// CodeCancelled means that the call was cancelled.
	CodeCancelled = taskerror.Cancelled
	// CodeWorkerLost means that a call has lost its worker, and must not run again; see [WithAtMostOnce].
	CodeWorkerLost = taskerror.WorkerLost
	// CodeNoMethod means that workers serve the class, but none of them has the method.
	CodeNoMethod = taskerror.NoMethod
	// CodeCircle means that the caller is a method, and that the called key waits for the caller's key.
	CodeCircle = taskerror.Circle
	// CodeBadState means that the stored state doesn't fit its type, that the method has left a state that can't be stored,
	// that a shared method has tried to change the state, or that a shared method or a step has tried to change lists or
	// timers, or to publish an event. It also means that the result of a step or an item of a list can't be stored, or
	// doesn't fit its type.
	CodeBadState = taskerror.BadState
	// CodeStateLimit means that the changes or the steps of the call exceed a limit or a quota.
	CodeStateLimit = taskerror.StateLimit
	// CodeNotRecorded means that the outcome of a call is no longer known; see [ClassOptions.Unrecorded] and
	// [RunError.HasCompleted].
	CodeNotRecorded = taskerror.NotRecorded
	// CodeStepInterrupted means that the method has returned a [StepInterruptedError].
	CodeStepInterrupted = taskerror.StepInterrupted
	// CodeStepRefused means that a step or a call was refused, because it could repeat an effect; see [Step] and [AtMostOnce]. The
	// call fails with this code even if its method ignores the error.
	CodeStepRefused = taskerror.OwnPrefix + "step_refused"
	// CodeCrash stands for all other errors.
	CodeCrash = taskerror.Crash
)

// maxMarkedBytes limits the message and the stack trace of an error, because nodes cut off the end of a long report.
const maxMarkedBytes = 256 << 10

var appCodePattern = regexp.MustCompile(`^[\w.-]{1,64}$`)

// AppError is an expected failure of a method. Callers get its code and its message in a [RunError], and the call isn't
// retried. A method can also return an error that wraps it.
type AppError struct {
	// Code has 1 to 64 letters, digits, underscores, dots and hyphens, and doesn't begin with "limpet.".
	Code    string
	Message string
}

// Error returns the message.
func (e *AppError) Error() string { return e.Message }

// StateError means that the state of a stored class doesn't fit its type or can't be stored, or that a shared method has tried
// to change it, or that a call publishes too much. [Step] returns it if the result can't be stored or no longer fits its type, or
// if a limit for steps is exceeded, or if the step is refused. A [StoredList] returns it for the same problems with its items. It
// ends a call without a retry.
type StateError struct {
	// Code is [CodeBadState], [CodeStateLimit] or [CodeStepRefused].
	Code string
	// Message names the key and the field.
	Message string
}

// Error returns the message.
func (e *StateError) Error() string { return e.Message }

func newUnfitStateError(class, key string, err error) error {
	return &StateError{CodeBadState, fmt.Sprintf("the stored state of %s %q doesn't fit its type: %v. Nothing stored is lost: "+
		"declare the former type again, or convert the old form in a method UnmarshalJSON of the field's type", class, key, err)}
}

// badArgumentError wraps the error of an argument that doesn't fit its method.
type badArgumentError struct{ error }

// isFinalMethodError reports whether the error of a method or hook prevents further attempts.
func isFinalMethodError(err error) bool {
	_, isPermanent := errors.AsType[permanentError](err)
	_, isApp := errors.AsType[*AppError](err)
	_, isBadArgument := errors.AsType[badArgumentError](err)
	_, isBadState := errors.AsType[*StateError](err)
	inner, isInner := errors.AsType[*RunError](err)
	isCircle := isInner && inner.Code == CodeCircle // a retry would get the cancelled call
	return isPermanent || isApp || isBadArgument || isBadState || isCircle || errors.Is(err, ErrStepInterrupted)
}

// givesUpChanges reports whether Save or the library has said with [NonRetryable] that no retry can help. Other final errors, such
// as an [AppError] from a helper that methods use too, must not cost an instance its changes.
func givesUpChanges(err error) bool {
	_, isPermanent := errors.AsType[permanentError](err)
	return isPermanent
}

// methodErrorText returns the text that tells callers the code and the message of the error of a method or hook.
func methodErrorText(err error) string {
	code, message, stack := CodeCrash, err.Error(), ""
	if p, ok := errors.AsType[panicError](err); ok {
		if before, _, found := strings.Cut(message, "\n"+p.stack); found {
			message, stack = before, "\n"+p.stack
		}
	}
	if errors.Is(err, ErrStepInterrupted) {
		code = CodeStepInterrupted
	}
	if app, ok := errors.AsType[*AppError](err); ok {
		if appCodePattern.MatchString(app.Code) && !strings.HasPrefix(app.Code, taskerror.OwnPrefix) {
			code, message = app.Code, app.Message
		} else {
			message = fmt.Sprintf(`AppError.Code is %.100q: must have 1 to 64 of the characters a-z, A-Z, 0-9, _, . and -, and not begin with "limpet."; its message is: %s`, app.Code, app.Message)
		}
	}
	if _, ok := errors.AsType[badArgumentError](err); ok {
		code = CodeBadArgument
	}
	if state, ok := errors.AsType[*StateError](err); ok {
		code = CodeBadState
		if state.Code == CodeStateLimit || state.Code == CodeStepRefused {
			code = state.Code
		}
	}
	message = input.Cut(input.Clean(message), maxMarkedBytes)
	if noted, ok := errors.AsType[notedError](err); ok {
		message = noted.appendTo(message)
	}
	return taskerror.Mark(code, message, input.Cut(input.Clean(stack), maxMarkedBytes))
}

// guessFailure returns the code and the message in the error of a call, for the cases in which no node can describe it.
// The errors of stored runs can lack a mark.
func guessFailure(text string) RunError {
	out := RunError{Code: taskerror.Code(text), Message: taskerror.Message(text)}
	switch prefix, _, _ := strings.Cut(text, ":"); {
	case taskerror.IsMarked(text):
	case prefix == "TIMED_OUT":
		out.Code = CodeTimeout
	case prefix == "SCHEDULE_TIMEOUT":
		out.Code = CodeNotStarted
	case prefix == "WORKER_LOST":
		out.Code = CodeWorkerLost
	case prefix == "NO_METHOD":
		out.Code = CodeNoMethod
	}
	return out
}

// describeFailure sets the code of a call's error, and removes the stack trace from its message. isFound is true if an earlier
// attempt of the caller has made the call, which the cluster may have deleted since.
func (c *Client) describeFailure(ctx context.Context, failed *RunError, isFound bool) *RunError {
	guessed := guessFailure(failed.Message)
	out := &RunError{RunID: failed.RunID, Task: failed.Task, Message: guessed.Message, Code: guessed.Code}
	if taskerror.IsMarked(failed.Message) {
		return out
	}
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	if run, err := c.getCall(ctx, failed.RunID); err == nil && run.GetCode() != "" {
		out.Code, out.Message, out.HasCompleted = run.GetCode(), run.GetError(), run.GetStatus() == "COMPLETED"
	} else if isFound && status.Code(err) == codes.NotFound {
		out.Code, out.Message = CodeNotRecorded, "an earlier attempt has made this call, and the cluster no longer has its outcome"
	}
	return out
}

func (c *Client) getCall(ctx context.Context, id string) (run *limpetv1.GetCallResponse, err error) {
	err = c.call(ctx, "read the call", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		run, err = limpetv1.NewMemberClient(conn).GetCall(ctx, &limpetv1.GetCallRequest{RunId: id})
		return err
	})
	return run, explainOldNode(err)
}
