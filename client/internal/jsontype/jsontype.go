// Package jsontype describes how encoding/json sees the types of Go.
package jsontype

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// BytesMember is the member that marks a JSON object as bytes, in all languages.
const BytesMember = "$limpet.bytes"

// surrogateEscapes matches a backslash, a whole pair of surrogates, or a lone one, which is its group.
var surrogateEscapes = regexp.MustCompile(`(?i)\\\\|\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)`)

// FindHalfCharacter returns the first escape of a lone surrogate in a JSON text, or "". encoding/json would replace it.
func FindHalfCharacter(text string) string {
	if !strings.Contains(text, `\ud`) && !strings.Contains(text, `\uD`) {
		return ""
	}
	for _, escape := range surrogateEscapes.FindAllStringSubmatch(text, -1) {
		if escape[1] != "" {
			return escape[1]
		}
	}
	return ""
}

// MemberName returns the name that encoding/json gives to the key of a map.
func MemberName(key reflect.Value) string {
	if key.Kind() == reflect.String {
		return key.String()
	}
	if marshaler, ok := reflect.TypeAssert[encoding.TextMarshaler](key); ok && (key.Kind() != reflect.Pointer || !key.IsNil()) {
		text, _ := marshaler.MarshalText() // json.Marshal reports the error
		return string(text)
	}
	return fmt.Sprintf("%d", key.Interface())
}

// Implements reports whether t or a pointer to t implements the interface I.
func Implements[I any](t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[I]()) || reflect.PointerTo(t).Implements(reflect.TypeFor[I]())
}

// IsBytes reports whether t is a slice of bytes.
func IsBytes(t reflect.Type) bool {
	return t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8
}

// Fields returns the fields of a struct that encoding/json uses, with their names in JSON.
func Fields(t reflect.Type) (fields []reflect.StructField) {
	var opaque []int // the latest embedded struct whose fields aren't promoted in JSON
	for _, f := range reflect.VisibleFields(t) {
		if len(opaque) > 0 && len(f.Index) > len(opaque) && slices.Equal(f.Index[:len(opaque)], opaque) {
			continue
		}
		tag := f.Tag.Get("json")
		name, _, _ := strings.Cut(tag, ",")
		if f.Anonymous && name == "" && WithoutPointers(f.Type).Kind() == reflect.Struct {
			continue
		}
		if opaque = f.Index; f.IsExported() && tag != "-" {
			f.Name = cmp.Or(name, f.Name)
			fields = append(fields, f)
		}
	}
	return fields
}

// WithoutPointers returns the type at the end of a chain of pointers.
func WithoutPointers(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}

// IsNonFinite reports whether v is NaN or an infinity, which JSON doesn't have.
func IsNonFinite(v reflect.Value) bool {
	if !v.CanFloat() {
		return false
	}
	return math.IsNaN(v.Float()) || math.IsInf(v.Float(), 0)
}

// CanBeNil reports whether nil is a value of the type t.
func CanBeNil(t reflect.Type) bool {
	kind := t.Kind()
	return kind == reflect.Pointer || kind == reflect.Interface || kind == reflect.Slice || kind == reflect.Map
}

// AcceptsNull reports whether null has a meaning for the type t. A type's own UnmarshalJSON decides that, except in the types of
// the standard library that ignore null. A type can also read the null that it writes for its zero value.
func AcceptsNull(t reflect.Type) bool {
	ignoresNull := t == reflect.TypeFor[time.Time]() || t == reflect.TypeFor[big.Int]()
	return CanBeNil(t) || !ignoresNull && Implements[json.Unmarshaler](t) || writesNullForZero(t)
}

func writesNullForZero(t reflect.Type) (writesNull bool) {
	defer func() { _ = recover() }() // MarshalJSON needn't work for a zero value
	marshaler, ok := reflect.TypeAssert[json.Marshaler](reflect.New(t))
	if !ok {
		return false
	}
	text, err := json.Marshal(marshaler)
	return err == nil && string(text) == "null"
}

// IsQuoted reports whether the option "string" makes encoding/json write a field inside of a string.
func IsQuoted(f reflect.StructField) bool {
	kind := WithoutPointers(f.Type).Kind()
	return (kind <= reflect.Float64 || kind == reflect.String) && slices.Contains(strings.Split(f.Tag.Get("json"), ",")[1:], "string")
}

// IsRounded reports whether a JSON number would become another number in the float type t. A fraction stands for the nearest
// float64, as in all languages.
func IsRounded(text string, t reflect.Type) bool {
	const float64Bits = 64
	value, err := strconv.ParseFloat(text, t.Bits())
	if err != nil { // encoding/json reports a number that is too large
		return false
	}
	if !strings.ContainsAny(text, ".eE") {
		return strconv.FormatFloat(value, 'f', -1, t.Bits()) != text && strconv.FormatFloat(value, 'f', 0, float64Bits) != text
	}
	if value == 0 {
		digits, _, _ := strings.Cut(strings.ToLower(text), "e")
		return strings.ContainsAny(digits, "123456789")
	}
	if t.Bits() == float64Bits {
		return false
	}
	meant, _ := strconv.ParseFloat(text, float64Bits)
	written, _ := strconv.ParseFloat(strconv.FormatFloat(value, 'g', -1, t.Bits()), float64Bits)
	return value != meant && written != meant
}

// ExplainRounding returns the end of an error about a number for which IsRounded returns true.
func ExplainRounding(t reflect.Type) string {
	if t.Kind() == reflect.Float32 {
		return fmt.Sprintf("a %v would lose digits of it, so use a float64", t)
	}
	return fmt.Sprintf("a %v would lose digits of it, so use an int64 or a string", t)
}

// IsChangedKey reports whether encoding/json would read a name such as "00501" as a whole number that it writes differently.
func IsChangedKey(name string, t reflect.Type) bool {
	if t.Kind() < reflect.Int || t.Kind() > reflect.Uintptr {
		return false
	}
	digits := strings.TrimPrefix(name, "-")
	hasPrefix := strings.HasPrefix(name, "+") || strings.HasPrefix(digits, "0") && name != "0"
	return hasPrefix && !Implements[encoding.TextUnmarshaler](t)
}
