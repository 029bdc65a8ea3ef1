package taskerror

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestFirstLine(t *testing.T) {
	for text, want := range map[string]string{
		"":                 "",
		"  one \r\ntwo":    "one",
		"invalid \xff end": "invalid ? end",
		"Traceback (most recent call last):\n  File \"a.py\"\nKeyError: 'id'\n": "KeyError: 'id'",
		strings.Repeat("x", maxLineBytes):                                       strings.Repeat("x", maxLineBytes),
	} {
		if got := FirstLine(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
	if got := FirstLine(strings.Repeat("ä", maxLineBytes)); len(got) > maxLineBytes || !utf8.ValidString(got) || !strings.HasSuffix(got, "ä…") {
		t.Errorf("got %q for a long line", got)
	}
}
