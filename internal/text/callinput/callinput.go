// Package callinput compares the inputs of calls, also if the history has only a digest of one of them.
package callinput

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
)

// canonical returns the JSON object input without white space, with uniform escapes and with sorted members. For a method, it
// leaves out the hints, which HTTP callers don't send.
func canonical(input []byte, isMethod bool) []byte {
	var value map[string]any
	in := json.NewDecoder(bytes.NewReader(input))
	in.UseNumber()
	_ = in.Decode(&value) // nodes accept only objects as inputs
	if isMethod {
		delete(value, "hints")
	}
	text, _ := json.Marshal(value) //nolint:errchkjson // decoded JSON can be encoded
	return text
}

// Equal reports whether two inputs differ only in white space, escapes, the order of members, and the hints of a method.
func Equal(a, b []byte, isMethod bool) bool {
	return bytes.Equal(a, b) || bytes.Equal(canonical(a, isMethod), canonical(b, isMethod))
}

// Digest returns a JSON object that stands for the input of a method's run in the history. It depends on the ID of the run,
// so it doesn't show which runs had equal inputs. Histories contain the result, so it must never change.
func Digest(run string, input []byte) []byte {
	return fmt.Appendf(nil, `{"sha256":"%x"}`, sha256.Sum256(append([]byte(run), canonical(input, true)...)))
}
