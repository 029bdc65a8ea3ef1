// Package input validates and normalizes values from clients and operators: texts, names, JSON,
// numbers, durations, times, sizes and ids. The gRPC and REST APIs, the command line, the settings
// file and the Go client all use it, so they accept the same values. The rules are in
// docs/cluster/limits-and-input.md.
//
// The functions return an [*Error] for an invalid value. Their parameter field is the name of the
// value in that error.
package input

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Error is the error for an invalid value.
type Error struct {
	// Field is the name of the value as the sender knows it, such as "input", "--limit" or
	// "labels[gpu]".
	Field string
	// Value is the invalid value. Long values are cut, and invalid UTF-8 is replaced.
	Value string
	// Want describes which values are valid.
	Want string
	// Hint tells the sender what to do. It can be empty.
	Hint string
	// Cause is the error that Want describes, so that errors.Is finds it. It can be nil.
	Cause error
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

// Error returns one sentence with the field, the value, the valid values and the hint.
func (e *Error) Error() string {
	s := fmt.Sprintf("%s %q: %s", e.Field, e.Value, e.Want)
	if e.Hint != "" {
		s += "; " + e.Hint
	}
	return s
}

// maxShownValue limits how many bytes of the value an error contains.
const maxShownValue = 200

// Invalid returns an [*Error]. It cuts and cleans the value.
func Invalid(field, value, want, hint string) error {
	return &Error{Field: field, Value: Shorten(value), Want: want, Hint: hint}
}

// Shorten returns a value in the form in which errors show it: cut, and as valid UTF-8.
func Shorten(value string) string {
	if len(value) > maxShownValue {
		value = Cut(value, maxShownValue) + "..."
	}
	return Clean(value)
}

// ShortenError removes the middle of an error text of more than 4 KiB. Such a text repeats a huge value. Clients can't
// receive it in the trailers of a gRPC call, and the end of the text usually has the reason.
func ShortenError(text string) string {
	const limit, kept = 4096, 1000
	if len(text) <= limit {
		return text
	}
	return Cut(text, kept) + " ... " + strings.ToValidUTF8(text[len(text)-kept:], "")
}

// InvalidBecause returns an [*Error] whose Want is the text of err. errors.Is finds err in it.
func InvalidBecause(field, value string, err error, hint string) error {
	invalid := Invalid(field, value, err.Error(), hint)
	if e, ok := errors.AsType[*Error](invalid); ok {
		e.Cause = err
	}
	return invalid
}

// Cut returns the beginning of a text, up to the given number of bytes. It does not cut inside of a
// character.
func Cut(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	for limit > 0 && !utf8.RuneStart(text[limit]) {
		limit--
	}
	return text[:limit]
}

// Clean replaces invalid UTF-8 and zero bytes with question marks. Use it for log lines, error messages and streamed
// output. These texts must always be accepted, because their senders could not react to an error.
func Clean(text string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(text, "?"), "\x00", "?")
}

// Closest returns the name that is most similar to a misspelt one, for "did you mean" hints. A third
// of the letters can be wrong. Case, hyphens, underscores, dots and spaces are ignored. Closest
// returns "" if no name is similar enough.
func Closest(typed string, names []string) string {
	const lettersPerMistake = 3
	typed = withoutSeparators(typed)
	best, nearest := max(1, len(typed)/lettersPerMistake), ""
	for _, name := range names {
		d := editDistance(typed, withoutSeparators(name))
		if isFirstMatch := d == best && nearest == ""; d < best || isFirstMatch {
			best, nearest = d, name
		}
	}
	return nearest
}

// withoutSeparators returns the name in lower case, without separators.
func withoutSeparators(name string) string {
	return strings.Map(func(r rune) rune {
		if r == '-' || r == '_' || r == ' ' || r == '.' {
			return -1
		}
		return r
	}, strings.ToLower(name))
}

// editDistance returns the number of mistakes between a and b. A mistake is an added, removed or replaced byte, or a swap of
// two neighbouring bytes.
func editDistance(a, b string) int {
	older, previous, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		older, previous, row = previous, row, older
		row[0] = i + 1
		for j := range len(b) {
			changed := previous[j]
			if a[i] != b[j] {
				changed++
			}
			row[j+1] = min(changed, row[j]+1, previous[j+1]+1)
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], older[j-1]+1)
			}
		}
	}
	return row[len(b)]
}
