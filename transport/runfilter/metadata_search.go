package runfilter

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// maxSearchBytes limits how many bytes of metadata one call can parse. Without a limit, a search in a few runs with
// megabytes of metadata used a processor for many seconds.
const maxSearchBytes = 128 << 20

// Search selects objects by their metadata, and counts the bytes that one call reads for this. The caller must call
// [Search.CheckLimits] before each object, and once after the last object to learn whether the result is complete.
type Search struct {
	Pairs []Pair
	AnyOf bool // select objects with at least one of the pairs, instead of all

	bytesRead int
}

// Matches reports whether the metadata matches the search. Without pairs, all metadata matches.
func (s *Search) Matches(metadata []byte) bool {
	met, read := matchPairs(metadata, s.Pairs, s.AnyOf)
	s.bytesRead += read
	return met
}

// BytesRead returns how many bytes the search has read.
func (s *Search) BytesRead() int { return s.bytesRead }

// AddCost adds a number of bytes to the cost of the search. Call it for data that the same call has read elsewhere,
// such as payloads.
func (s *Search) AddCost(bytes int) { s.bytesRead += bytes }

// IsExhausted reports whether the search has read more bytes than one call may.
func (s *Search) IsExhausted() bool { return s.bytesRead > maxSearchBytes }

// CheckLimits returns an error if the search must stop. This is so if ctx has ended, if the search has read more than
// maxSearchBytes bytes, or if the node is too busy. The results are incomplete then, and must not be returned.
func (s *Search) CheckLimits(ctx context.Context) error {
	if s.IsExhausted() {
		return input.Invalid("metadata", strconv.Itoa(s.bytesRead)+" bytes", "the search would read more than "+strconv.Itoa(maxSearchBytes)+" bytes of metadata",
			"add other conditions to the filter, for example a time range, states or workflows")
	}
	return cpubudget.Yield(ctx)
}

// Pair is a key and value to search for in the metadata of runs.
type Pair struct{ Key, Value string }

// ParsePairs parses texts of the form key:value. If one is invalid, the error contains field and the index of the text.
func ParsePairs(field string, texts []string) ([]Pair, error) {
	var out []Pair
	for i, text := range texts {
		key, value, ok := strings.Cut(text, ":")
		if !ok || key == "" {
			return nil, input.Invalid(fmt.Sprintf("%s[%d]", field, i), text, "must be key:value", "")
		}
		out = append(out, Pair{key, value})
	}
	return out, nil
}

// matchPairs reports whether the metadata contains all pairs, or at least one of them if anyOf is true. If there are no
// pairs, the result is true. bytesRead is the cost of the search, as the number of bytes that were parsed.
func matchPairs(metadata []byte, pairs []Pair, anyOf bool) (met bool, bytesRead int) {
	for _, want := range pairs {
		value, cost := findJSONMember(metadata, want.Key)
		bytesRead += cost
		if met := value != nil && valueEquals(value, want.Value); met == anyOf {
			// The other pairs can't change the result.
			return met, bytesRead
		}
	}
	return !anyOf || len(pairs) == 0, bytesRead
}

// searchSpeedup is a lower estimate of how much faster it is to search bytes for a key than to parse them as JSON.
const searchSpeedup = 32

// findJSONMember returns the value of a key in a JSON object, as it is written there, or nil if the object doesn't
// contain the key. bytesRead is the cost of the search, as the number of bytes that were parsed.
//
// The metadata of a run can have megabytes, and a list reads the metadata of every run. So findJSONMember doesn't
// decode the object, and doesn't even parse most objects that don't contain the key. With encoding/json, a search takes
// about 20 times as long. Even if it decodes only the escaped keys, an object with many such keys takes 13 times as
// long, and a search within maxSearchBytes could use a processor for many seconds. FuzzPairs compares the results with
// those of encoding/json.
func findJSONMember(object []byte, key string) (value []byte, bytesRead int) {
	if bytes.IndexByte(object, '\\') < 0 && !bytes.Contains(object, []byte(key)) {
		// A backslash may be part of an escaped key.
		return nil, len(object)/searchSpeedup + 1
	}
	if !bytes.HasPrefix(bytes.TrimLeft(object, " \t\r\n"), []byte("{")) {
		return nil, 1
	}
	for at := 0; at < len(object); {
		begin := indexAfter(object, at, '"')
		end := stringEnd(object, begin)
		from := indexAfter(object, end, ':')
		at = valueEnd(object, from)
		if from < at && stringEquals(object[begin:end], key) {
			// The last value of a repeated key counts, as in encoding/json.
			value = bytes.TrimSpace(object[from:at])
		}
	}
	return value, len(object)
}

// indexAfter returns the index after the next occurrence of char in b, starting at the index at. It is meant for bytes
// that are near, because it checks one byte at a time.
func indexAfter(b []byte, at int, char byte) int {
	for ; at < len(b); at++ {
		if b[at] == char {
			return at + 1
		}
	}
	return at
}

// stringEnd returns the index of the closing quote of a JSON string. at is the index after the opening quote.
func stringEnd(b []byte, at int) int {
	for ; at < len(b) && b[at] != '"'; at++ {
		if b[at] == '\\' {
			at++
		}
	}
	return min(at, len(b))
}

// valueEnd returns the index after a value in a JSON object, which is the index of a comma or of the object's closing
// brace.
func valueEnd(b []byte, at int) int {
	for depth := 0; at < len(b); at++ {
		switch b[at] {
		case '"':
			at = stringEnd(b, at+1)
		case '{', '[':
			depth++
		case '}', ']':
			if depth--; depth < 0 {
				return at
			}
		case ',':
			if depth == 0 {
				return at
			}
		}
	}
	return len(b)
}

// valueEquals reports whether a JSON value equals want. A string is compared without its quotes and escapes, and any
// other value as it is written. null equals the empty string.
func valueEquals(value []byte, want string) bool {
	switch {
	case len(value) > 1 && value[0] == '"':
		return stringEquals(value[1:len(value)-1], want)
	case string(value) == "null":
		return want == ""
	}
	return string(value) == want
}

// stringEquals reports whether the contents of a JSON string equal want after decoding. It doesn't allocate memory,
// because an object may have a million keys.
func stringEquals(written []byte, want string) bool {
	for len(written) > 0 {
		if written[0] != '\\' {
			if want == "" || written[0] != want[0] {
				return false
			}
			written, want = written[1:], want[1:]
			continue
		}
		char, size := decodeEscape(written)
		var is [utf8.UTFMax]byte
		n := utf8.EncodeRune(is[:], char)
		if !strings.HasPrefix(want, string(is[:n])) {
			return false
		}
		written, want = written[size:], want[n:]
	}
	return want == ""
}

// decodeEscape decodes the escape sequence at the start of written. size is the length of the sequence in bytes. As in
// encoding/json, half of a surrogate pair becomes the replacement character.
func decodeEscape(written []byte) (char rune, size int) {
	const short, long, letters, means = 2, 6, `"\/bfnrt`, "\"\\/\b\f\n\r\t"
	if len(written) < short {
		return unicode.ReplacementChar, len(written)
	}
	if i := strings.IndexByte(letters, written[1]); i >= 0 {
		return rune(means[i]), short
	}
	char, size = decodeUnicodeEscape(written), min(long, len(written))
	if !utf16.IsSurrogate(char) {
		return char, size
	}
	if both := utf16.DecodeRune(char, decodeUnicodeEscape(written[size:])); both != unicode.ReplacementChar {
		return both, long + long
	}
	return unicode.ReplacementChar, size
}

// decodeUnicodeEscape decodes a Unicode escape, such as \u00e9. If written doesn't begin with one, it returns the
// replacement character.
func decodeUnicodeEscape(written []byte) rune {
	const begin, end, base, bits = 2, 6, 16, 16
	if len(written) < end || written[0] != '\\' || written[1] != 'u' {
		return unicode.ReplacementChar
	}
	n, err := strconv.ParseUint(string(written[begin:end]), base, bits)
	if err != nil {
		return unicode.ReplacementChar
	}
	return rune(n)
}

// PairsOf returns the pairs in the metadata whose keys the caller wants: those for which asked returns true.
func PairsOf(metadata []byte, asked func(key string) bool) (out []Pair) {
	var have map[string]json.RawMessage
	if json.Unmarshal(metadata, &have) != nil {
		return nil
	}
	for key, raw := range have {
		if asked(key) {
			out = append(out, Pair{key, valueText(raw)})
		}
	}
	return out
}

// valueText returns a JSON value as text, in the form in which callers write a value to search for: a string without
// its quotes and escapes, an empty string for null, and any other value as it is written.
func valueText(raw json.RawMessage) string {
	var text string
	if json.Unmarshal(raw, &text) != nil {
		return string(raw)
	}
	return text
}
