package apierror

import (
	"errors"
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// ErrUnknownOutcome means that a command was sent, but its result has not arrived.
var ErrUnknownOutcome = errors.New("the cluster did not confirm the change in time, so it may or may not take effect")

// ErrShuttingDown is the reason with which streams end when their node stops.
var ErrShuttingDown = errors.New("this node is shutting down")

// NothingChanged is the promise in each refusal of an overloaded cluster.
const NothingChanged = "refused, and nothing was changed"

// retryError is an error with the time to wait before the next try.
type retryError struct {
	error
	delay time.Duration
}

// Unwrap returns the error without the time.
func (e *retryError) Unwrap() error { return e.error }

// WithRetryAfter adds the time to wait before the next try to an error. [RetryAfter] returns it.
func WithRetryAfter(err error, after time.Duration) error { return &retryError{err, after} }

// RetryAfter returns how long the client should wait before the next try, or 0 if the error doesn't contain a time.
func RetryAfter(err error) time.Duration {
	if later, ok := errors.AsType[*retryError](err); ok {
		return later.delay
	}
	if busy, ok := errors.AsType[*cpubudget.BusyError](err); ok {
		return busy.After
	}
	return 0
}

// ProposalError converts an error of [clusterapi.Backend.ProposeWithin] to an error for the client. After an overload, the new error
// says that nothing was changed, and when to try again. After any other error, it says that the change may still take
// effect. what describes the change, for example "start workflow billing".
func ProposalError(what string, err error) error {
	if short, ok := errors.AsType[*clusterapi.MemoryError](err); ok {
		return WithRetryAfter(&fsm.Refusal{
			Code: fsm.CodeExhausted, Field: "call", Got: what, Want: NothingChanged + ": " + short.Reason(),
			Hint: "try again when runs have finished, or cancel some runs; store large data elsewhere, or give the node more memory; `limpet settings` shows and changes max-live-bytes",
		}, short.After)
	}
	if full, ok := errors.AsType[*clusterapi.SaturatedError](err); ok {
		return WithRetryAfter(&fsm.Refusal{
			Code: fsm.CodeExhausted, Field: "call", Got: what,
			Want: NothingChanged + ": clients start more runs than the cluster can finish",
			Hint: fmt.Sprintf("try again in %v, and double the wait after each failure; other nodes would refuse the call too", full.After),
		}, full.After)
	}
	if _, ok := errors.AsType[*cpubudget.BusyError](err); ok {
		return err // the command had no effect, because this node was too busy to send it
	}
	if errors.Is(err, clusterapi.ErrOverloaded) {
		return &fsm.Refusal{
			Code: fsm.CodeExhausted, Field: "call", Got: what, Want: NothingChanged + ": " + err.Error(),
			Hint: "try again in a second, and double the wait after each failure, or use another node",
		}
	}
	return Unavailable("%s: %w: %s", what, ErrUnknownOutcome, err.Error())
}

// Exhausted returns a refusal of a call that exceeds a limit.
func Exhausted(field, got, want, hint string) error {
	return &fsm.Refusal{Code: fsm.CodeExhausted, Field: field, Got: input.Shorten(got), Want: want, Hint: hint}
}

// NotFound returns a refusal of a call that names an unknown object.
func NotFound(field, got, want, hint string) error {
	return &fsm.Refusal{Code: fsm.CodeNotFound, Field: field, Got: input.Shorten(got), Want: want, Hint: hint}
}
