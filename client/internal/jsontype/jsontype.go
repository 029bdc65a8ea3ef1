// Package jsontype describes how encoding/json sees the types of Go.
package jsontype

import (
	"cmp"
	"encoding"
	"fmt"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"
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
