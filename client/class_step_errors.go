package limpet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/input"
)

// maxStepErrorBytes limits each message in a stored error, so that the error fits into a step even if JSON escapes all its bytes.
const maxStepErrorBytes = 32 << 10

// ErrStepInterrupted matches each [*StepInterruptedError] in [errors.Is].
var ErrStepInterrupted = errors.New("limpet: the step was interrupted")

var errStepAfterMethod = errors.New("limpet: the method has returned, so its step is discarded: wait for all steps before the method returns")

// StepInterruptedError means that the function of a step with [AtMostOnce] has begun, but has left no outcome. It may have taken
// effect. If the method returns this error, the call fails with [CodeStepInterrupted], and isn't retried.
type StepInterruptedError struct {
	// Name is the name of the step, and ID its [StepID].
	Name, ID string
}

// Error names the step and its ID.
func (e *StepInterruptedError) Error() string {
	return fmt.Sprintf("the step %q was interrupted, and must not run again; check whether it took effect (step ID %s)", e.Name, e.ID)
}

// Is reports whether target is [ErrStepInterrupted].
func (*StepInterruptedError) Is(target error) bool { return target == ErrStepInterrupted }

// storedError is the value of a failed step. All languages write its first four members.
type storedError struct {
	Message string `json:"message"`
	// Code is the code of an AppError.
	Code    string       `json:"code,omitempty"`
	IsFinal bool         `json:"final"`
	Type    string       `json:"type"`
	Go      wrappedError `json:"go,omitzero"`
}

// wrappedError contains the known errors that an error wraps.
type wrappedError struct {
	// Text is the whole message, if it differs from the message of the wrapped AppError.
	Text        string                `json:"text,omitempty"`
	State       *StateError           `json:"state,omitempty"`
	Run         *RunError             `json:"run,omitempty"`
	Interrupted *StepInterruptedError `json:"interrupted,omitempty"`
	RetryAfter  *time.Duration        `json:"retry_after_ns,omitempty"`
	// Is contains keys of sentinelErrors.
	Is []string `json:"is,omitempty"`
}

// sentinelErrors returns the errors that [errors.Is] finds in a stored error, by their stored names.
func sentinelErrors() map[string]error {
	return map[string]error{
		"context_canceled": context.Canceled, "deadline_exceeded": context.DeadlineExceeded, "cancelled": ErrCancelled,
		"superseded": ErrSuperseded, "evicted": ErrEvicted, "stopped": ErrStopped, "fenced": ErrFenced, "unsaved_keys": ErrUnsavedKeys,
		"instance_closing": ErrInstanceClosing, "own_key": ErrOwnKey, "step_interrupted": ErrStepInterrupted,
	}
}

// encodeStepError returns the text for people, and the JSON from which decodeStepError rebuilds the error.
func encodeStepError(err error) (text, value string) {
	const maxTextBytes = 4 << 10 // nodes keep no more
	shorten := func(message string) string { return input.Cut(input.Clean(message), maxStepErrorBytes) }
	text = shorten(err.Error())
	stored := storedError{Message: text, IsFinal: isFinalMethodError(err), Type: fmt.Sprintf("%T", err)}
	if app, ok := errors.AsType[*AppError](err); ok {
		if stored.Code, stored.Message = shorten(app.Code), shorten(app.Message); stored.Message != text {
			stored.Go.Text = text
		}
	}
	if state, ok := errors.AsType[*StateError](err); ok {
		stored.Go.State = &StateError{state.Code, shorten(state.Message)}
	}
	if run, ok := errors.AsType[*RunError](err); ok {
		stored.Go.Run = new(*run)
		stored.Go.Run.Message = shorten(run.Message)
	}
	if delayed, ok := errors.AsType[delayedError](err); ok {
		stored.Go.RetryAfter = &delayed.after
	}
	stored.Go.Interrupted, _ = errors.AsType[*StepInterruptedError](err)
	for name, sentinel := range sentinelErrors() {
		if errors.Is(err, sentinel) {
			stored.Go.Is = append(stored.Go.Is, name)
		}
	}
	slices.Sort(stored.Go.Is)
	encoded, _ := json.Marshal(stored) //nolint:errchkjson,musttag // it has only texts and numbers, and the fields of public errors never change
	return input.Cut(text, maxTextBytes), string(encoded)
}

// rebuiltError is the error of a step from an earlier attempt.
type rebuiltError struct {
	message string
	wrapped []error
}

// Error returns the message of the original error.
func (e *rebuiltError) Error() string { return e.message }

// Unwrap returns the known errors that the original error has wrapped.
func (e *rebuiltError) Unwrap() []error { return e.wrapped }

// decodeStepError rebuilds the error of a failed step, which a worker in any language may have stored.
func decodeStepError(step *limpetv1.MethodStep) error {
	stored := storedError{Message: step.GetError()}
	_ = json.Unmarshal([]byte(step.GetValue()), &stored) //nolint:musttag // missing and unfit members keep their defaults
	rebuilt := &rebuiltError{message: cmp.Or(stored.Go.Text, stored.Message)}
	add := func(isPresent bool, wrapped error) {
		if isPresent {
			rebuilt.wrapped = append(rebuilt.wrapped, wrapped)
		}
	}
	add(stored.Code != "", &AppError{Code: stored.Code, Message: stored.Message})
	add(stored.Go.State != nil, stored.Go.State)
	add(stored.Go.Run != nil, stored.Go.Run)
	add(stored.Go.Interrupted != nil, stored.Go.Interrupted)
	for _, name := range stored.Go.Is {
		sentinel, isKnown := sentinelErrors()[name]
		add(isKnown, sentinel)
	}
	var err error = rebuilt
	if stored.Go.RetryAfter != nil {
		err = RetryAfter(err, *stored.Go.RetryAfter)
	}
	if stored.IsFinal {
		err = NonRetryable(err)
	}
	return err
}
