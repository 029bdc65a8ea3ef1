package input_test

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/text/input"
)

func TestCompactJSON(t *testing.T) {
	tooDeep := strings.Repeat("[", input.MaxDepth+1) + strings.Repeat("]", input.MaxDepth+1)
	for _, c := range []struct{ text, want, wantError string }{
		{"\u00a0{ \"a b\": [1, \"<\"] }\n", `{"a b":[1,"<"]}`, ""},
		{" ", "{}", ""},
		{"1 2", "", "valid JSON"},
		{"\"\xff\"", "", "valid UTF-8"},
		{tooDeep, "", "nested"},
	} {
		got, err := input.CompactJSON("value", c.text)
		if got != c.want || (err == nil) != (c.wantError == "") || err != nil && !strings.Contains(err.Error(), c.wantError) {
			t.Errorf("%.30q: got %q and error %v, want %q and error %q", c.text, got, err, c.want, c.wantError)
		}
	}
}
