package limpet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file stores the error of a step as JSON, and rebuilds it in a later attempt.
//
// A copy is exact if its message is the same, and [errors.Is] and [errors.As] find the same errors in it. That is possible for the
// errors of this package and of package context, and for errors that are only a message. Errors of other types are never copied,
// because their fields can contain requests with API keys.

// maxChainLength limits the errors that a stored error can wrap.
const maxChainLength = 100

// maxStepErrorBytes limits each message in a stored error, so that the error fits into a step even if JSON escapes all its bytes.
const maxStepErrorBytes = 32 << 10

// ErrStepInterrupted matches each [*StepInterruptedError] in [errors.Is].
var ErrStepInterrupted = errors.New("limpet: the step was interrupted")

var errStepAfterMethod = errors.New("limpet: the method has returned, so its step is discarded: wait for all steps before the method returns")

// StepInterruptedError means that the function of a step with [AtMostOnce] has begun, but has left no outcome. It may have taken
// effect. If the method returns this error, the call fails with [CodeStepInterrupted], and isn't retried.
type StepInterruptedError struct {
	// Name is the name of the step, without its outer steps, and ID its [StepID].
	Name, ID string
	// title has the name and the outer steps of an inner step. It is "" for a step of the method.
	title string
}

// Error names the step, its outer steps and its ID.
func (e *StepInterruptedError) Error() string {
	title := cmp.Or(e.title, strconv.Quote(e.Name))
	return fmt.Sprintf("the step %s was interrupted, and must not run again; check whether it took effect (step ID %s)", title, e.ID)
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
	// Items is the array of the items that a yielding step had before its error; see withItems.
	Items json.RawMessage `json:"items,omitempty"`
}

// lackOfItems describes the copy of an error whose items exceed a limit.
const lackOfItems = "the items before the error, which are too large"

// withItems adds a JSON array, unless it is "", to the JSON of a [storedError]. encoding/json would escape the items again.
func withItems(value, items string) string {
	if items == "" {
		return value
	}
	return strings.TrimSuffix(value, "}") + `,"items":` + items + "}"
}

// wrappedError contains the known errors that an error wraps.
type wrappedError struct {
	// Text is the whole message, if it differs from the message of the wrapped AppError.
	Text        string                `json:"text,omitempty"`
	State       *StateError           `json:"state,omitempty"`
	Run         *RunError             `json:"run,omitempty"`
	Interrupted *StepInterruptedError `json:"interrupted,omitempty"`
	RetryAfter  *time.Duration        `json:"retry_after_ns,omitempty"`
	// InterruptedTitle is the unexported title of Interrupted.
	InterruptedTitle string `json:"interrupted_title,omitempty"`
	// Is contains keys of sentinelErrors.
	Is []string `json:"is,omitempty"`
	// Chain contains the fingerprints of the error and of all errors that it wraps, if they have one.
	Chain []string `json:"chain,omitempty"`
	// Counters is nil for a step that runs at most once.
	Counters *childCounters `json:"counters,omitempty"`
}

// sentinelErrors returns the errors that [errors.Is] finds in a stored error, by their stored names.
func sentinelErrors() map[string]error {
	return map[string]error{
		"context_canceled": context.Canceled, "deadline_exceeded": context.DeadlineExceeded, "cancelled": ErrCancelled,
		"superseded": ErrSuperseded, "evicted": ErrEvicted, "stopped": ErrStopped, "fenced": ErrFenced, "unsaved_keys": ErrUnsavedKeys,
		"instance_closing": ErrInstanceClosing, "own_key": ErrOwnKey, "step_interrupted": ErrStepInterrupted,
	}
}

// fingerprint returns a hash of the type and the content of an error, or "" if a copy can't stand for an error of this type. A
// variable such as [io.EOF] has another address in each process, so the copy must recognize it by its content.
func fingerprint(err error) string {
	if v := reflect.ValueOf(err); v.Kind() == reflect.Pointer && v.IsNil() {
		return ""
	}
	var code string
	switch err := err.(type) { //nolint:errorlint // the caller walks through the chain
	case *AppError:
		code = err.Code
	case *StateError:
		code = err.Code
	case *RunError:
		code = err.Code
	case *StepInterruptedError, permanentError, delayedError:
	default:
		t := reflect.TypeOf(err)
		isPlain := t.Kind() == reflect.Pointer && slices.Contains([]string{"errors", "fmt"}, t.Elem().PkgPath())
		if !isPlain && t != reflect.TypeOf(context.DeadlineExceeded) {
			return ""
		}
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%T %q %s", err, code, err.Error()))
	return hex.EncodeToString(sum[:16])
}

// describeChain returns the fingerprints of an error and of the errors that it wraps, and the parts that a copy would lack.
func describeChain(root error) (chain, lacks []string) {
	for pending, visited := []error{root}, 0; len(pending) > 0; pending, visited = pending[1:], visited+1 {
		if visited == maxChainLength {
			return chain, append(lacks, fmt.Sprintf("the wrapped errors after the first %d", maxChainLength))
		}
		switch err := pending[0].(type) { //nolint:errorlint // this loop walks through the chain
		case nil:
			continue
		case *rebuiltError: // a function can return the copy that another step has returned
			chain = append(chain, err.chain...)
			continue
		case interface{ Unwrap() error }:
			pending = append(pending, err.Unwrap())
		case interface{ Unwrap() []error }:
			pending = append(pending, err.Unwrap()...)
		}
		if hash := fingerprint(pending[0]); hash != "" {
			chain = append(chain, hash)
		} else {
			lacks = append(lacks, fmt.Sprintf("the type %T", pending[0]))
		}
	}
	return chain, lacks
}

// encodeStepError returns the text for people, and the JSON for readStoredError. lacks names the parts that the copy will lack, and
// is "" if the copy is exact. counters can be nil.
func encodeStepError(err error, counters *childCounters) (text, value, lacks string) {
	const maxTextBytes = 4 << 10 // nodes keep no more
	defer func() {
		if recover() != nil { // the methods of a nil pointer can panic, and the step must still return its error
			text, value, _ = encodeStepError(fmt.Errorf("an error of the type %T can't be read", err), counters)
			lacks = "all parts of the error"
		}
	}()
	chain, missing := describeChain(err)
	shorten := func(message string) string {
		short := input.Cut(input.Clean(message), maxStepErrorBytes)
		if short != message {
			missing = append(missing, fmt.Sprintf("a part of its message, which must be UTF-8 text of up to %d bytes", maxStepErrorBytes))
		}
		return short
	}
	text = shorten(err.Error())
	stored := storedError{Message: text, IsFinal: isFinalMethodError(err), Type: fmt.Sprintf("%T", err), Go: wrappedError{Chain: chain, Counters: counters}}
	if app, ok := errors.AsType[*AppError](err); ok {
		if stored.Code, stored.Message = shorten(app.Code), shorten(app.Message); stored.Message != text {
			stored.Go.Text = text
		}
		if app.Code == "" {
			missing = append(missing, "an AppError without a code")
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
	if interrupted, ok := errors.AsType[*StepInterruptedError](err); ok {
		stored.Go.Interrupted, stored.Go.InterruptedTitle = interrupted, interrupted.title
	}
	for name, sentinel := range sentinelErrors() {
		if errors.Is(err, sentinel) {
			stored.Go.Is = append(stored.Go.Is, name)
		}
	}
	slices.Sort(stored.Go.Is)
	encoded, _ := json.Marshal(stored) //nolint:errchkjson,musttag // it has only texts and numbers, and the fields of public errors never change
	slices.Sort(missing)
	return input.Cut(text, maxTextBytes), string(encoded), strings.Join(slices.Compact(missing), " and ")
}

// rebuiltError is the error of a step from an earlier attempt.
type rebuiltError struct {
	message string
	wrapped []error
	chain   []string
}

// Error returns the message of the original error.
func (e *rebuiltError) Error() string { return e.message }

// Unwrap returns the known errors that the original error has wrapped.
func (e *rebuiltError) Unwrap() []error { return e.wrapped }

// Is reports whether the original error has contained an error with the type and the content of target.
func (e *rebuiltError) Is(target error) bool { return slices.Contains(e.chain, fingerprint(target)) }

// readStoredError decodes the error of a step, which a worker in any language may have stored.
func readStoredError(step *limpetv1.MethodStep) storedError {
	stored := storedError{Message: step.GetError()}
	_ = json.Unmarshal([]byte(step.GetValue()), &stored) //nolint:musttag // missing and unfit members keep their defaults
	return stored
}

func (stored storedError) rebuild() error {
	rebuilt := &rebuiltError{message: cmp.Or(stored.Go.Text, stored.Message), chain: stored.Go.Chain}
	add := func(isPresent bool, wrapped error) {
		if isPresent {
			rebuilt.wrapped = append(rebuilt.wrapped, wrapped)
		}
	}
	add(stored.Code != "", &AppError{Code: stored.Code, Message: stored.Message})
	add(stored.Go.State != nil, stored.Go.State)
	add(stored.Go.Run != nil, stored.Go.Run)
	if e := stored.Go.Interrupted; e != nil {
		add(true, &StepInterruptedError{Name: e.Name, ID: e.ID, title: stored.Go.InterruptedTitle})
	}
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
