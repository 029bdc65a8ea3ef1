package taskerror_test

import (
	"testing"

	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// Some SDKs send the error of a task as JSON with the whole stack trace. The table must show only the message. Commands
// print the stack trace separately.
func TestAFailedTaskShowsItsMessageAndBelowItTheStack(t *testing.T) {
	for _, c := range []struct{ text, message, stack string }{
		{`{"message":"no such card","stack":"Error: no such card\n    at x"}`, "no such card", "Error: no such card\n    at x"},
		{`{"error":"no such card"}`, "no such card", ""},
		{`"no such card"`, "no such card", ""},
		{"ValueError: no such card\nTraceback (most recent call last):\n  x", "ValueError: no such card", "ValueError: no such card\nTraceback (most recent call last):\n  x"},
		{"no such card\ngoroutine 1 [running]:\nx\x1b[2J", "no such card", "no such card\ngoroutine 1 [running]:\nx\\x1b[2J"},
		{"no such card", "no such card", ""},
		{
			"ValueError: no\\\ncard\nTraceback (most recent call last):\n  x\nValueError: no\ncard\n\n\n" + `{"__hatchet_error_metadata__": {"task_run_external_id": "1"}}`,
			"ValueError: no\ncard", "ValueError: no\ncard\nTraceback (most recent call last):\n  x\nValueError: no\ncard",
		},
		{"Failed: run 1\\\nValueError: no\\\\\ncard\n\n" + `{"__hatchet_error_metadata__": {"task_run_external_id": null}}`, "Failed: run 1\nValueError: no\ncard", ""},
		{"ends with \\\nx", "ends with \\\nx", ""},
		{"two\nlines", "two\nlines", ""},
		{`{"code":7}`, `{"code":7}`, ""},
		{`{"message":["a"]}`, `{"message":["a"]}`, ""},
		{"", "", ""},
	} {
		if got := taskerror.Message(c.text); got != c.message {
			t.Errorf("%q shows %q, want %q", c.text, got, c.message)
		}
		if got := taskerror.WithStackTrace(c.text); got != c.stack {
			t.Errorf("the stack trace of %q is %q, want %q", c.text, got, c.stack)
		}
	}
}
