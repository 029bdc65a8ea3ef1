package limpet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file stores the error of a step as JSON, and makes the copy that each attempt gets.
//
// The copy has the message of the original, and [errors.Is] finds the same errors in it. [errors.As] finds only the errors of this
// package. The fields of other errors are never stored, because they can contain requests with API keys.

// maxChainLength limits the errors that a stored error can wrap.
const maxChainLength = 100

// maxStepErrorBytes limits each message in a stored error, so that the error fits into a step even if JSON escapes all its bytes.
const maxStepErrorBytes = 32 << 10

// These patterns match credentials in the URLs of a message. Their first group is the text before the credential.
var (
	urlUserPattern   = regexp.MustCompile(`(://)[^/?#\s"]+@`)
	urlSecretPattern = regexp.MustCompile(`(?i)([?&](?:[\w-]*(?:(?:api|access|private|secret)[-_]?key|authorization|credentials?|password|secret|signature|token)|key|sig|auth)=)[^&#\s'")]*[^&#\s'"):]`)
)

// ErrStepInterrupted matches each [*StepInterruptedError] in [errors.Is].
var ErrStepInterrupted = errors.New("limpet: the step was interrupted")

var errStepAfterMethod = errors.New("limpet: the method has returned, so its step is discarded: wait for all steps before the method returns")

// errStepPanicked is the stored error of a function that has panicked.
var errStepPanicked = errors.New("limpet: the function of the step has panicked")

func isPanicOfStep(err error) bool {
	return err == errStepPanicked //nolint:errorlint // a function that returns the copy of a panic hasn't panicked
}

// StepError is the copy of the error of a step's function. Each attempt gets such a copy, also the first one, so that all attempts
// take the same path. The worker logs the original.
//
// [errors.Is] finds each error that the original has wrapped, by its type and its message, and the errors of the packages context,
// os and io/fs. [errors.As] finds only the errors of this package, such as [AppError] and [RunError]. So inspect other errors inside
// the function, and return a value, an AppError, or an error that wraps one of your variables.
type StepError struct {
	// Type is the type of the original, such as "*url.Error". Wrappers from the packages errors and fmt are skipped.
	Type string
	// Message is the message of the original, up to 32 KiB. The URL of a [url.Error] lacks its query, which can contain an API key.
	// In all URLs, "***" replaces the user, the password, and parameters with names such as "token".
	Message string

	wrapped []error
	// chain and lostTypes are the fields of [wrappedError].
	chain, lostTypes []string
	// explainLoss is called with a type that errors.As would have found in the original.
	explainLoss func(name string)
}

// Error returns the message.
func (e *StepError) Error() string { return e.Message }

// Unwrap returns copies of the errors of this package that the original has wrapped.
func (e *StepError) Unwrap() []error { return e.wrapped }

// Is reports whether the original has contained an error with the type and the message of target.
func (e *StepError) Is(target error) bool { return slices.Contains(e.chain, fingerprint(target)) }

// As returns false. It logs a warning if the original has contained the type of target, because the method expects to find it.
func (e *StepError) As(target any) bool {
	if t := reflect.TypeOf(target); t != nil && t.Kind() == reflect.Pointer && slices.Contains(e.lostTypes, t.Elem().String()) {
		e.explainLoss(t.Elem().String())
	}
	return false
}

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
	return fmt.Sprintf("the step %s was interrupted, and must not run again; check its outcome (step ID %s). "+
		"It %s, so use `limpet step forget` only if it has had no effect", title, e.ID, repeatsEffect)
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
	// Chain contains the fingerprints of the error and of all errors that it wraps.
	Chain []string `json:"chain,omitempty"`
	// LostTypes contains the types in the chain that a copy lacks.
	LostTypes []string `json:"lost_types,omitempty"`
	// LacksCode is true for an AppError with an empty code. IsPanic is true if the function has panicked.
	LacksCode bool `json:"lacks_code,omitempty"`
	IsPanic   bool `json:"panic,omitempty"`
	// Counters is nil for a step that runs at most once.
	Counters *childCounters `json:"counters,omitempty"`
}

// sentinelErrors returns the errors that [errors.Is] finds in a stored error, by their stored names.
func sentinelErrors() map[string]error {
	return map[string]error{
		"context_canceled": context.Canceled, "deadline_exceeded": context.DeadlineExceeded, "cancelled": ErrCancelled,
		"superseded": ErrSuperseded, "evicted": ErrEvicted, "stopped": ErrStopped, "fenced": ErrFenced, "unsaved_keys": ErrUnsavedKeys,
		"instance_closing": ErrInstanceClosing, "own_key": ErrOwnKey, "step_interrupted": ErrStepInterrupted,
		// The errors of system calls match these with a method Is, and don't wrap them.
		"not_exist": fs.ErrNotExist, "exist": fs.ErrExist, "permission": fs.ErrPermission, "unsupported": errors.ErrUnsupported,
		"io_deadline_exceeded": os.ErrDeadlineExceeded,
	}
}

// fingerprint returns a hash of the type and the content of an error, or "" if it can't be read. A variable such as [io.EOF] has
// another address in each process, so the copy must recognize it by its content.
func fingerprint(err error) string {
	defer func() { _ = recover() }() // the target of errors.Is can be a nil pointer or a zero value, whose method Error panics
	var code string
	switch err := err.(type) { //nolint:errorlint // the caller walks through the chain
	case *AppError:
		code = err.Code
	case *StateError:
		code = err.Code
	case *RunError:
		code = err.Code
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%T %q %s", err, code, err.Error()))
	return hex.EncodeToString(sum[:16])
}

// isLostType reports whether a copy lacks something that a method could read from an error of this type.
func isLostType(err error) bool {
	t := reflect.TypeOf(err)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return !slices.Contains([]string{"errors", "fmt", "context", reflect.TypeFor[StepError]().PkgPath()}, t.PkgPath())
}

// errorChain describes an error and the errors that it wraps.
type errorChain struct {
	fingerprints, lostTypes []string
	// queries contains the queries of URLs, with their question marks.
	queries []string
}

func describeChain(root error) (c errorChain) {
	for pending, visited := []error{root}, 0; len(pending) > 0 && visited < maxChainLength; pending, visited = pending[1:], visited+1 {
		switch err := pending[0].(type) { //nolint:errorlint // this loop walks through the chain
		case nil:
			continue
		case *StepError: // a function can return the copy that another step has returned
			c.fingerprints, c.lostTypes = append(c.fingerprints, err.chain...), append(c.lostTypes, err.lostTypes...)
			continue
		case *url.Error:
			if _, query, _ := strings.Cut(err.URL, "?"); query != "" {
				c.queries = append(c.queries, "?"+strings.TrimSuffix(strconv.Quote(query)[1:], `"`))
			}
			pending = append(pending, err.Err)
		case interface{ Unwrap() error }:
			pending = append(pending, err.Unwrap())
		case interface{ Unwrap() []error }:
			pending = append(pending, err.Unwrap()...)
		}
		if hash := fingerprint(pending[0]); hash != "" {
			c.fingerprints = append(c.fingerprints, hash)
		}
		if name := fmt.Sprintf("%T", pending[0]); isLostType(pending[0]) && !slices.Contains(c.lostTypes, name) {
			c.lostTypes = append(c.lostTypes, name)
		}
	}
	return c
}

// encodeStepError returns the text for people, and the JSON for readStoredError. counters can be nil.
func encodeStepError(err error, counters *childCounters) (text, value string) {
	const maxTextBytes = 4 << 10 // nodes keep no more
	defer func() {
		if recover() != nil { // the methods of a nil pointer can panic, and the step must still return its error
			text, value = encodeStepError(fmt.Errorf("an error of the type %T can't be read", err), counters)
		}
	}()
	chain := describeChain(err)
	shorten := func(message string) string {
		for _, query := range chain.queries {
			message = strings.ReplaceAll(message, query, "")
		}
		message = urlSecretPattern.ReplaceAllString(urlUserPattern.ReplaceAllString(message, "$1***@"), "$1***")
		return input.Cut(input.Clean(message), maxStepErrorBytes)
	}
	text = shorten(err.Error())
	stored := storedError{Message: text, IsFinal: isFinalMethodError(err), Type: fmt.Sprintf("%T", err), Go: wrappedError{
		Chain: chain.fingerprints, LostTypes: chain.lostTypes, Counters: counters, IsPanic: isPanicOfStep(err),
	}}
	if inner, ok := errors.AsType[*StepError](err); len(chain.lostTypes) > 0 {
		stored.Type = chain.lostTypes[0]
	} else if ok {
		stored.Type = inner.Type
	}
	if app, ok := errors.AsType[*AppError](err); ok {
		if stored.Code, stored.Message = shorten(app.Code), shorten(app.Message); stored.Message != text {
			stored.Go.Text = text
		}
		stored.Go.LacksCode = app.Code == ""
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
	return input.Cut(text, maxTextBytes), string(encoded)
}

// logOriginalError writes the error of a function into the worker's log, because the method gets only its copy.
func (s *methodSteps) logOriginalError(step *methodStep, failure error) {
	if s.isFirstWarning("original", step.name) {
		s.task.worker.client.cfg.warningLogger().Warn("limpet: the step "+step.title()+" has failed",
			"key", s.task.scope.key, "run", s.task.RunID(), "type", fmt.Sprintf("%T", failure), "error", fmt.Sprintf("%+v", failure))
	}
}

// readStoredError decodes the error of a step, which a worker in any language may have stored.
func readStoredError(step *limpetv1.MethodStep) storedError {
	stored := storedError{Message: step.GetError()}
	_ = json.Unmarshal([]byte(step.GetValue()), &stored) //nolint:musttag // missing and unfit members keep their defaults
	return stored
}

// copyError returns the error that the method gets for a stored error.
func (s *methodSteps) copyError(step *methodStep, stored storedError) error {
	rebuilt := &StepError{Type: stored.Type, Message: cmp.Or(stored.Go.Text, stored.Message), chain: stored.Go.Chain, lostTypes: stored.Go.LostTypes}
	rebuilt.explainLoss = func(name string) {
		s.warnOnce("lost type", step.name, fmt.Sprintf("errors.As finds no %s in the error of the step %s, because each attempt gets only a copy of it. "+
			"Inspect the error inside the function, and return a value or an AppError", name, step.title()))
	}
	add := func(isPresent bool, wrapped error) {
		if isPresent {
			rebuilt.wrapped = append(rebuilt.wrapped, wrapped)
		}
	}
	add(stored.Code != "" || stored.Go.LacksCode, &AppError{Code: stored.Code, Message: stored.Message})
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
