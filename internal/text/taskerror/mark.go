package taskerror

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// The codes of errors that a method hasn't chosen itself. A method's own code never begins with OwnPrefix.
const (
	OwnPrefix   = "limpet."
	BadArgument = OwnPrefix + "bad_argument"
	Timeout     = OwnPrefix + "timeout"
	NotStarted  = OwnPrefix + "not_started"
	Cancelled   = OwnPrefix + "cancelled"
	// WorkerLost means that a call has lost its worker, and must not run again.
	WorkerLost = OwnPrefix + "worker_lost"
	// NoMethod means that workers serve the class, but none of them has the method.
	NoMethod = OwnPrefix + "no_method"
	// BadState means that the state doesn't fit its type or can't be stored exactly, and StateLimit that it is too large.
	BadState   = OwnPrefix + "bad_state"
	StateLimit = OwnPrefix + "state_limit"
	// StepInterrupted means that a step which runs at most once has begun, but that its outcome is unknown.
	StepInterrupted = OwnPrefix + "step_interrupted"
	// NotRecorded stands for the result or the error of a run that has reached the history without them.
	NotRecorded = OwnPrefix + "not_recorded"
	// Circle is the code of a wait that the caller's library has ended. No run has it.
	Circle = OwnPrefix + "circle"
	// Crash is the code of all other errors.
	Crash = OwnPrefix + "crash"
)

// The libraries for classes report an error as its message, its stack trace, and a last line with the code and the lengths
// of both:
//
//	ValueError: no such item
//	Traceback (most recent call last): ...
//	    at limpet: code=limpet.crash bytes=24+39
//
// The first length is necessary because a message can quote a stack trace, and the second because another error can quote
// the whole text. Stored runs contain this form, so it must stay readable.
const markStart = "\n    at limpet: "

var markFields = regexp.MustCompile(`^code=([\w.-]{1,64}) bytes=(\d{1,9})\+(\d{1,9})$`)

type marked struct{ code, message, stack string }

func cutMark(text string) (marked, bool) {
	at := strings.LastIndex(text, markStart)
	if at < 0 {
		return marked{}, false
	}
	fields := markFields.FindStringSubmatch(text[at+len(markStart):])
	if fields == nil {
		return marked{}, false
	}
	length, _ := strconv.Atoi(fields[2]) // the pattern allows only small numbers
	if stack, _ := strconv.Atoi(fields[3]); length+stack != at {
		return marked{}, false
	}
	return marked{code: fields[1], message: text[:length], stack: text[length:at]}, true
}

// Code returns the code from the mark of an error. For an error without a mark, it returns Crash.
func Code(text string) string {
	if m, ok := cutMark(text); ok {
		return m.code
	}
	return Crash
}

// IsAppCode reports whether a code comes from the AppError of a method.
func IsAppCode(code string) bool { return code != "" && !strings.HasPrefix(code, OwnPrefix) }

// IsMarked reports whether a library for classes has reported the error, so that its code and message are exact.
func IsMarked(text string) bool {
	_, ok := cutMark(text)
	return ok
}

// Mark returns the text that reports an error. The stack trace is empty, or begins with a line break.
func Mark(code, message, stack string) string {
	return fmt.Sprintf("%s%s%scode=%s bytes=%d+%d", message, stack, markStart, code, len(message), len(stack))
}
