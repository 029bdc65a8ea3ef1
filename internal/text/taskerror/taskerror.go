// Package taskerror separates the message, the code and the stack trace in the errors that SDKs report for tasks.
package taskerror

import (
	"cmp"
	"encoding/json"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/internal/text/input"
)

// stackStart matches the start of the stack trace that the SDKs for Python, Go and TypeScript append to an error.
var stackStart = regexp.MustCompile(`\n(Traceback \(|goroutine \d+ \[|\s+at )`)

// Message returns the error message of a task without the stack trace.
func Message(text string) string {
	if m, ok := cutMark(text); ok {
		return m.message
	}
	said := errorMessage(text)
	if at := stackStart.FindStringIndex(said); at != nil && at[0] > 0 {
		said = said[:at[0]]
	}
	return said
}

// WithStackTrace returns the error of a task with its stack trace, which takes several lines. It returns "" if there is no
// stack trace.
func WithStackTrace(text string) string {
	if m, ok := cutMark(text); ok {
		if m.stack == "" {
			return ""
		}
		return input.Lines(strings.TrimSpace(m.message + m.stack))
	}
	said := errorMessage(text)
	var e struct{ Stack string }
	if json.Unmarshal([]byte(text), &e) == nil && e.Stack != "" {
		if said = e.Stack; !strings.Contains(said, errorMessage(text)) { // in JavaScript the stack begins with the message
			said = errorMessage(text) + "\n" + said
		}
	}
	if !stackStart.MatchString("\n" + said) {
		return ""
	}
	return input.Lines(strings.TrimSpace(said))
}

// The Python SDK appends the ID of the task run to an error, and marks line breaks within the message with a backslash.
// If a task fails because of a child run, its message contains the error of the child, with more backslashes.
var (
	pythonMetadata  = regexp.MustCompile(`\s*\{"__hatchet_error_metadata__": ?\{[^{}]*\}\}`)
	pythonLineBreak = regexp.MustCompile(`\\+\n`)
)

// errorMessage returns the text of an error for people, without the marks that only SDKs need. Some SDKs send errors as
// JSON.
func errorMessage(text string) string {
	if pythonMetadata.MatchString(text) {
		return pythonLineBreak.ReplaceAllString(pythonMetadata.ReplaceAllString(text, ""), "\n")
	}
	var said string
	var e struct{ Message, Error string }
	if json.Unmarshal([]byte(text), &said) != nil && json.Unmarshal([]byte(text), &e) == nil {
		said = cmp.Or(e.Message, e.Error)
	}
	return cmp.Or(said, text)
}

// maxLineBytes limits the result of [FirstLine].
const maxLineBytes = 200

// FirstLine returns the first line of an error's message. If the error is only a traceback of Python, the message is its
// last line.
func FirstLine(text string) string {
	message := strings.TrimSpace(Message(text))
	if strings.HasPrefix(message, "Traceback (") {
		message = message[strings.LastIndexByte(message, '\n')+1:]
	}
	line, rest, _ := strings.Cut(message, "\n")
	if line = strings.TrimSpace(line); strings.HasSuffix(line, ":") { // the line has only the type of the error
		next, _, _ := strings.Cut(strings.TrimSpace(rest), "\n")
		line += " " + next
	}
	if len(line) > maxLineBytes {
		const ellipsis = "…"
		end := maxLineBytes - len(ellipsis)
		for end > 0 && !utf8.RuneStart(line[end]) {
			end--
		}
		line = line[:end] + ellipsis
	}
	return strings.ToValidUTF8(strings.TrimSpace(line), "?")
}
