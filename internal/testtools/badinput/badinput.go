// Package badinput provides invalid and unusual values for tests. The tests of all APIs, of the
// command line and of the settings file use the same values. Add a value here if it has caused a
// bug.
package badinput

import (
	"io"
	"math"
	"strings"
)

// Text is a text with a description.
type Text struct{ Name, Value string }

// many and tooMany are the lengths of long texts, in bytes. Names can't have many bytes, and texts for people can't have
// tooMany.
const many, tooMany = 2000, 70_000

// VeryLong returns the longest of the [Texts]. Only payloads may be stored with this length.
func VeryLong() string { return strings.Repeat("日", tooMany/3) }

// CountVeryLong returns how often the data that write produces contains the text [VeryLong].
func CountVeryLong(write func(io.Writer) error) (int, error) {
	var data strings.Builder
	err := write(&data)
	return strings.Count(data.String(), VeryLong()), err
}

// RepeatsLongText reports whether an error contains more of a long text from [Texts] than a name can have.
func RepeatsLongText(message string) bool {
	const tooMuch = 1100
	return strings.Contains(message, strings.Repeat("x", tooMuch)) || strings.Contains(message, strings.Repeat("日", tooMuch/3))
}

// Texts returns texts that are invalid for some types of fields: names, JSON, ids, durations, times
// or numbers. Each of them can be valid for other fields.
func Texts() []Text {
	return []Text{
		{"empty", ""},
		{"blank", " \t "},
		{"a line break", "a\nb\r\nc"},
		{"a tab", "a\tb"},
		{"an escape sequence", "\x1b]0;title\x07\x1b[2J\x1b[31mred"},
		{"a byte of value 0", "a\x00b"},
		{"Latin-1", "caf\xe9 J\xfcrg"},
		{"half a character", "\xe6\x97"},
		{"written from right to left", "\u202egnp.exe"},
		{"a format", "%s%n%d"},
		{"a path", "../../etc/passwd"},
		{"long", strings.Repeat("x", many)},
		{"very long", VeryLong()},
		{"null", "null"},
		{"a list", "[1,2]"},
		{"a JSON text", `"x"`},
		{"a number", "7"},
		{"a truth value", "true"},
		{"half an object", `{"a":`},
		{"two objects", "{} {}"},
		{"an object with Latin-1", "{\"n\":\"J\xfcrg\"}"},
		{"a deep object", strings.Repeat(`{"a":`, many) + "1" + strings.Repeat("}", many)},
		{"a number that no type has", `{"a":1e999}`},
		{"half a surrogate", `{"a":"\ud800"}`},
		{"an escaped byte of value 0", `{"a":"\u0000"}`},
		{"a policy of a wrong type", `{"limpet.on_lost":7}`},
		{"an id of nothing", "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"},
		{"an id in braces", "{0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e}"},
		{"no unit", "60"},
		{"negative", "-1s"},
		{"too long a time", "9999999h"},
		{"no time at all", "NaNd"},
		{"the year 9999", "9999-12-31T23:59:59Z"},
		{"the year 1", "0001-01-01T00:00:00Z"},
		{"a number that does not fit", "99999999999999999999"},
		{"a pair without a key", ":x"},
		{"half an expression", "output.l.map("},
	}
}

// Integers returns whole numbers that are invalid for some fields. Some need 64 bits.
func Integers() []int64 {
	return []int64{0, -1, 1, 7, math.MaxInt32, math.MinInt32, math.MaxInt32 + 1, math.MaxInt64, math.MinInt64}
}

// Floats returns numbers that are invalid for some fields.
func Floats() []float64 {
	return []float64{0, -1, 0.5, math.NaN(), math.Inf(1), math.Inf(-1), math.MaxFloat64, math.SmallestNonzeroFloat64}
}

// JSON returns the JSON text of invalid values for a field of a JSON object. Test each field with
// all of them, whatever its type is.
func JSON() []Text {
	out := []Text{
		{"null", "null"},
		{"true", "true"},
		{"a fraction", "1.5"},
		{"1e999", "1e999"},
		{"an empty list", "[]"},
		{"a list of null", "[null]"},
		{"a list of numbers", "[1]"},
		{"an empty object", "{}"},
		{"an object", `{"a":{"b":[1]}}`},
		{"0", "0"},
		{"-1", "-1"},
		{"2147483648", "2147483648"},
		{"99999999999999999999", "99999999999999999999"},
		{"nothing", ""},
	}
	for _, t := range Texts() {
		out = append(out, Text{t.Name, Quote(t.Value)}, Text{"a list with " + t.Name, "[" + Quote(t.Value) + "]"})
	}
	return out
}

// Quote returns a JSON string with the text. Unlike [encoding/json.Marshal], it keeps zero bytes
// and invalid UTF-8, like a client without a proper encoder.
func Quote(text string) string {
	var b strings.Builder
	b.WriteByte('"')
	for i := range len(text) {
		switch c := text[i]; {
		case c == '"' || c == '\\':
			b.WriteByte('\\')
			b.WriteByte(c)
		case c == '\n':
			b.WriteString(`\n`)
		case c < ' ' && c != 0:
			b.WriteString(`\u00`)
			b.WriteByte("01"[c>>4])
			b.WriteByte("0123456789abcdef"[c&15])
		default:
			b.WriteByte(c)
		}
	}
	b.WriteByte('"')
	return b.String()
}
