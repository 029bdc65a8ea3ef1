package statejson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
)

// The JSON of a state differs from the output of encoding/json in three ways, so that all languages read the same values:
//
//   - A nil slice or map is empty, not null.
//   - Bytes are an object with the member [jsontype.BytesMember]. A state has no hints, so a string would be read as UTF-8.
//   - No field is omitted, because a missing field gets its default.

// Encode returns the top-level fields of a value that is encoded as an object.
func Encode(state reflect.Value) (_ Fields, err error) {
	defer CatchPanic(&err)
	text, p := AppendJSON(nil, state, 0)
	if p != nil {
		return nil, p
	}
	if text[0] != '{' {
		return nil, NewProblem("is %.100s: must be an object with fields", text)
	}
	return MembersOf(string(text)), nil
}

// EncodeMember encodes a top-level field of a state.
func EncodeMember(state reflect.Value, name string) (string, *Problem) {
	text, p := encodeField(nil, Member(state, name), InfoOf(state.Type()).byName[name], 0)
	return string(text), p
}

func encodeField(out []byte, v reflect.Value, f Field, depth int) ([]byte, *Problem) {
	start := len(out)
	out, p := AppendJSON(out, v, depth+1)
	if p == nil && f.isQuoted && string(out[start:]) != "null" {
		out = appendQuoted(out[:start], string(out[start:]))
	}
	return out, p
}

// AppendJSON appends the JSON of v to out.
func AppendJSON(out []byte, v reflect.Value, depth int) ([]byte, *Problem) {
	switch kind := v.Kind(); {
	case depth > maxDepth:
		return nil, NewProblem("contains itself, or is nested too deeply")
	case !v.IsValid():
		return append(out, "null"...), nil
	case kind == reflect.Pointer || kind == reflect.Interface:
		return AppendJSON(out, v.Elem(), depth+1)
	case jsontype.IsNonFinite(v) && !InfoOf(v.Type()).HasOwnJSON:
		return nil, NewProblem("is %v: must be a finite number", v.Float())
	case v.CanFloat() || InfoOf(v.Type()).HasOwnJSON:
		text, p := Marshal(v)
		return append(out, text...), p
	case kind == reflect.Bool:
		return strconv.AppendBool(out, v.Bool()), nil
	case v.CanInt():
		return strconv.AppendInt(out, v.Int(), 10), nil
	case v.CanUint():
		return strconv.AppendUint(out, v.Uint(), 10), nil
	case kind == reflect.String:
		if !utf8.ValidString(v.String()) {
			return nil, NewProblem("is %.100q: must be UTF-8 text, or else a []byte", v.String())
		}
		return appendQuoted(out, v.String()), nil
	case jsontype.IsBytes(v.Type()):
		out = append(out, `{"`+jsontype.BytesMember+`":"`...)
		return append(base64.StdEncoding.AppendEncode(out, v.Bytes()), `"}`...), nil
	case kind == reflect.Slice || kind == reflect.Array:
		return encodeList(out, v, depth)
	case kind == reflect.Map:
		return encodeMap(out, v, depth)
	case kind == reflect.Struct:
		return encodeStruct(out, v, depth)
	}
	return nil, NewProblem("is a %v, which JSON can't represent", v.Type())
}

func encodeList(out []byte, v reflect.Value, depth int) (_ []byte, p *Problem) {
	out = append(out, '[')
	for i := range v.Len() {
		if i > 0 {
			out = append(out, ',')
		}
		if out, p = AppendJSON(out, v.Index(i), depth+1); p != nil {
			return nil, p.In(i)
		}
	}
	return append(out, ']'), nil
}

func encodeMap(out []byte, v reflect.Value, depth int) (_ []byte, p *Problem) {
	byName := make(map[string]reflect.Value, v.Len())
	for key, value := range v.Seq2() {
		byName[jsontype.MemberName(key)] = value
	}
	out = append(out, '{')
	for i, name := range slices.Sorted(maps.Keys(byName)) {
		if !utf8.ValidString(name) {
			return nil, NewProblem("has the key %.100q: must be UTF-8 text", name)
		}
		if out, p = AppendJSON(appendName(out, i, name), byName[name], depth+1); p != nil {
			return nil, p.In(name)
		}
	}
	return append(out, '}'), nil
}

func encodeStruct(out []byte, v reflect.Value, depth int) (_ []byte, p *Problem) {
	info := InfoOf(v.Type())
	if info.unfit != "" {
		return nil, &Problem{text: info.unfit}
	}
	out = append(out, '{')
	for i, f := range info.Fields {
		if out, p = encodeField(appendName(out, i, f.Name), v.FieldByIndex(f.Index), f, depth); p != nil {
			return nil, p.In(f.Name)
		}
	}
	return append(out, '}'), nil
}

// Marshal encodes v with encoding/json. It also uses the methods of a pointer to v.
func Marshal(v reflect.Value) ([]byte, *Problem) {
	if !v.CanAddr() {
		v = ShallowCopy(v)
	}
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v.Addr().Interface()); err != nil {
		return nil, NewProblem("can't be encoded: %v", err)
	}
	if !utf8.Valid(out.Bytes()) {
		return nil, NewProblem("is %.100q: must be UTF-8 text", out.Bytes())
	}
	return bytes.TrimSpace(out.Bytes()), nil
}

// appendName begins the member of an object that has the given position.
func appendName(out []byte, position int, name string) []byte {
	if position > 0 {
		out = append(out, ',')
	}
	return append(appendQuoted(out, name), ':')
}

// appendQuoted appends valid UTF-8 as a JSON string. It escapes only the characters that need it, because all bytes count
// towards the limit of a key.
func appendQuoted(out []byte, text string) []byte {
	out = append(slices.Grow(out, len(text)+len(`""`)), '"')
	start := 0
	for i := range len(text) {
		c := text[i]
		if c >= ' ' && c != '"' && c != '\\' {
			continue
		}
		out, start = append(out, text[start:i]...), i+1
		if short := bytes.IndexByte([]byte("\"\\\n\r\t"), c); short >= 0 {
			out = append(out, '\\', `"\nrt`[short])
		} else {
			out = fmt.Appendf(out, `\u%04x`, c)
		}
	}
	return append(append(out, text[start:]...), '"')
}
