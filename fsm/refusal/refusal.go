// Package refusal defines the error that the state machine returns when it rejects a command.
package refusal

import (
	"fmt"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
)

// Code is the type of a refusal. The gRPC and REST servers map each code to a status.
type Code uint8

// These are the types of refusals.
const (
	// None is the zero Code. The command was not rejected.
	None Code = iota
	// Invalid means that an argument is invalid. Repeating the call does not help.
	Invalid
	// NotFound means that an object does not exist.
	NotFound
	// Conflict means that an object already exists or is in the wrong state.
	Conflict
	// Stale means that the command is outdated, because the state has changed since it was created. For example, it
	// reports about an attempt that is over. Such refusals are normal, and only metrics count them.
	Stale
	// Unsupported means that the request uses a feature that the cluster does not support.
	Unsupported
	// Exhausted means that a limit is reached. The caller can try again later.
	Exhausted
	// Busy means that another process uses the object at the moment, or that the object has changed during the call.
	// The caller can try again soon.
	Busy
	// Fenced means that a newer process has taken over the worker of the calling process, which must therefore stop.
	Fenced
	// Denied means that the caller may not change the object. For example, another worker holds the task run, or the
	// filter is part of a workflow's definition.
	Denied
	// Expired means that a cursor points to data that is no longer stored. Repeating the call does not help.
	Expired
)

// String returns the code's name.
func (c Code) String() string {
	names := [...]string{"NONE", "INVALID", "NOT_FOUND", "CONFLICT", "STALE", "UNSUPPORTED", "EXHAUSTED", "BUSY", "FENCED", "DENIED", "EXPIRED"}
	if int(c) < len(names) {
		return names[c]
	}
	return fmt.Sprintf("CODE_%d", uint8(c))
}

// Refusal describes why the state machine rejected a command. It implements error.
//
//nolint:errname // it is mainly a result of commands, and rarely used as an error
type Refusal struct {
	// Code is the type of the refusal.
	Code Code
	// Field is the name of the invalid argument, as in the caller's request.
	Field string
	// Got is the rejected value. It is shortened to MaxGot bytes.
	Got string
	// Why is the reason. Programs can compare its code.
	Why cause.Reason
	// Want and Hint replace the texts of Why. The gRPC and REST servers set them when they refuse a call themselves.
	// Want describes the allowed values, and Hint suggests the next step.
	Want, Hint string
}

// Sentence returns two texts for the user: want describes the allowed values or the problem, and hint suggests the next
// step. The hint may be empty.
func (r *Refusal) Sentence() (want, hint string) {
	if r.Want != "" {
		return r.Want, r.Hint
	}
	want, hint = say.Refusal(r.Why)
	return Clip(want, MaxText), hint
}

// Stored is like Sentence, but returns the text that clusters below level 5 store in their state. That text must never
// change, because all nodes must store the same one.
func (r *Refusal) Stored() (want, hint string) {
	if r.Want != "" {
		return r.Want, r.Hint
	}
	want, hint = say.StoredRefusal(r.Why)
	return Clip(want, MaxText), hint
}

// Reason returns the name of the reason, or the name of the code if there is no reason. Programs can compare it.
func (r *Refusal) Reason() string {
	if r.Why.Code != "" {
		return r.Why.Code.Name()
	}
	return r.Code.String()
}

// Error returns one sentence with the field, its value, the allowed values and the hint.
func (r *Refusal) Error() string {
	want, hint := r.Sentence()
	s := fmt.Sprintf("%s %q: %s", r.Field, r.Got, want)
	if hint != "" {
		s += "; " + hint
	}
	return s
}

// MaxText limits the texts for people that are stored or returned, in bytes.
const MaxText = 1024

// MaxGot limits the length of the value in a refusal, in bytes.
const MaxGot = 200

// New returns a refusal. It shortens got to MaxGot bytes.
func New(code Code, field, got string, why cause.Reason) *Refusal {
	return &Refusal{Code: code, Field: field, Got: Clip(got, MaxGot), Why: why}
}

// Clip returns text if it has at most limit bytes. Otherwise, it returns the first limit bytes and "...". It does not
// cut through a character.
func Clip(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	for limit > 0 && !utf8.RuneStart(text[limit]) {
		limit--
	}
	return text[:limit] + "..."
}
