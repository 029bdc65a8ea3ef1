package refusal_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
)

// The state machine stores the codes in its record of earlier answers, so the numbers must not change.
func TestCodeNumbersAndNames(t *testing.T) {
	codes := []refusal.Code{
		refusal.None, refusal.Invalid, refusal.NotFound, refusal.Conflict, refusal.Stale,
		refusal.Unsupported, refusal.Exhausted, refusal.Busy, refusal.Fenced, refusal.Denied, refusal.Expired,
	}
	for i, want := range strings.Fields("NONE INVALID NOT_FOUND CONFLICT STALE UNSUPPORTED EXHAUSTED BUSY FENCED DENIED EXPIRED CODE_11") {
		if i < len(codes) && codes[i] != refusal.Code(i) {
			t.Errorf("number of %s is %d, want %d", want, codes[i], i)
		}
		if got := refusal.Code(i).String(); got != want {
			t.Errorf("name of code %d is %s, want %s", i, got, want)
		}
	}
}

func TestErrorText(t *testing.T) {
	no := &refusal.Refusal{Code: refusal.Invalid, Field: "retries", Got: "-1", Want: "must not be negative"}
	if got, want := no.Error(), `retries "-1": must not be negative`; got != want {
		t.Errorf("without a hint: got %s, want %s", got, want)
	}
	no.Hint = "leave it out"
	if got, want := no.Error(), `retries "-1": must not be negative; leave it out`; got != want {
		t.Errorf("with a hint: got %s, want %s", got, want)
	}
	if found := (*refusal.Refusal)(nil); !errors.As(fmt.Errorf("call: %w", no), &found) || found != no {
		t.Errorf("wrapped in another error: got %v, want the refusal", found)
	}
}

// Long arguments are shortened in the sentence. Programs use the name of the reason.
func TestErrorTextFromReason(t *testing.T) {
	long := strings.Repeat("x", 2000)
	for _, c := range []struct {
		no           *refusal.Refusal
		want, reason string
	}{
		{refusal.New(refusal.Busy, "key", "k", cause.Because(cause.WebhookTaken)), `key "k": is the name of another webhook; choose another name, or delete the other webhook`, "NAME_TAKEN"},
		{refusal.New(refusal.Invalid, "key", long, cause.Because(cause.Verbatim, long, "go")), `key "` + long[:200] + `...": ` + long[:1024] + "...; go", "VERBATIM"},
		{&refusal.Refusal{Code: refusal.Stale, Want: "must do", Why: cause.Because("", "x")}, ` "": must do`, "STALE"},
		{&refusal.Refusal{Want: "must do", Why: cause.Because(cause.NodeDead)}, ` "": must do`, "NODE_GONE"},
	} {
		if got := c.no.Error(); got != c.want || c.no.Reason() != c.reason {
			t.Errorf("got reason %s, want %s; got sentence\n%s\nwant\n%s", c.no.Reason(), c.reason, got, c.want)
		}
	}
	if no := refusal.New(refusal.Busy, "", "", cause.Reason{}); no.Code != refusal.Busy {
		t.Errorf("got code %s, want BUSY", no.Code)
	}
}

func TestClip(t *testing.T) {
	for _, c := range []struct {
		text  string
		limit int
		want  string
	}{
		{"abcd", 5, "abcd"},
		{"abcd", 4, "abcd"},
		{"abcd", 3, "abc..."},
		{"abcd", 0, "..."},
		{"", 0, ""},
		{"aéé", 4, "aé..."}, // 5 bytes; the fourth is the first half of the last character
		{"aéé", 3, "aé..."},
		{"aéé", 2, "a..."},
		{"日本", 2, "..."},
		{"\x80\x80\x80", 2, "..."}, // not valid UTF-8
	} {
		if got := refusal.Clip(c.text, c.limit); got != c.want {
			t.Errorf("Clip(%q, %d) = %q, want %q", c.text, c.limit, got, c.want)
		}
	}
	text := strings.Repeat("aé日🐚", 10)
	for limit := range len(text) {
		if got := refusal.Clip(text, limit); !utf8.ValidString(got) || len(got) > limit+len("...") {
			t.Errorf("clipped to %d bytes: %q", limit, got)
		}
	}
}
