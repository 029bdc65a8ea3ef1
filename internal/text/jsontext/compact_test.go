package jsontext_test

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/text/jsontext"
)

const depthOfStandardLibrary = 10_000

func compareWithStandardLibrary(t *testing.T, text string) {
	t.Helper()
	var want bytes.Buffer
	err := json.Compact(&want, []byte(text))
	if got, ok := jsontext.Compact(text, depthOfStandardLibrary); ok != (err == nil) || got != want.String() {
		t.Fatalf("%q: got %q and %t, want %q and the error %v", text, got, ok, &want, err)
	}
}

var samples = []string{
	``, `0`, `-0.5E+10`, `"short"`, ` [ ] `, `{ }`, `[true,false,null,12,1e5]`,
	"{\"a\" :\t[1, {\"b\": \"x y\"}],\r\n\"c\":{}}\n", `"longer than two words, with ü, \"\\\/\b\f\n\r\t and \u00e9\uD83D"`,
}

// Each byte of each sample is deleted, replaced with every byte, and preceded by every byte. The sample is also cut there.
func TestCompactAgreesWithTheStandardLibrary(t *testing.T) {
	for _, text := range samples {
		for i := range len(text) + 1 {
			before, after := text[:i], text[min(i+1, len(text)):]
			compareWithStandardLibrary(t, before)
			compareWithStandardLibrary(t, before+after)
			for b := range 256 {
				other := string([]byte{byte(b)})
				compareWithStandardLibrary(t, before+other+after)
				compareWithStandardLibrary(t, before+other+text[i:])
			}
		}
	}
}

func TestCompactLimitsTheDepth(t *testing.T) {
	for text, want := range map[string]bool{`[[1],{"a":"[["}]`: true, `[[[]]]`: false, `[{"a":{}}]`: false} {
		if _, ok := jsontext.Compact(text, 2); ok != want {
			t.Errorf("%s: got %t, want %t", text, ok, want)
		}
	}
	for _, depth := range []int{depthOfStandardLibrary, depthOfStandardLibrary + 1} {
		compareWithStandardLibrary(t, strings.Repeat("[", depth)+strings.Repeat("]", depth))
	}
}

func FuzzCompact(f *testing.F) {
	for _, text := range samples {
		f.Add(text)
	}
	f.Fuzz(compareWithStandardLibrary)
}
