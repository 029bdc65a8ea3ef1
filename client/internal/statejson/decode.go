package statejson

import (
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/internal/text/jsontext"
)

// Decoding is stricter than in encoding/json, which would drop stored data without an error: null fits only types that can be
// nil, an array must have its length, and a number must keep its digits.

// Decode returns a new state of the type t. Missing fields get their defaults. An error has the path of the unfit field.
func Decode(t reflect.Type, stored Fields) (_ reflect.Value, err error) {
	defer CatchPanic(&err)
	state := NewValue(t)
	if p := decodeMembers(stored, state); p != nil {
		return state, p
	}
	return state, nil
}

// DecodeMember returns the value of a top-level field in a state of the type t.
func DecodeMember(t reflect.Type, name, text string) (reflect.Value, *Problem) {
	if t.Kind() == reflect.Map {
		v := NewValue(t.Elem())
		return v, DecodeInto(text, v)
	}
	v := Member(NewValue(t), name)
	return v, decodeField(text, v, InfoOf(t).byName[name])
}

func decodeField(text string, v reflect.Value, f Field) *Problem {
	if f.isQuoted && text != "null" {
		var inner string
		if json.Unmarshal([]byte(text), &inner) != nil || !json.Valid([]byte(inner)) {
			return NewProblem("is %.100s: must be a %v in a string", text, v.Type())
		}
		text = strings.TrimSpace(inner)
	}
	return DecodeInto(text, v)
}

// DecodeInto reads valid JSON without white space into v, which has its defaults.
func DecodeInto(text string, v reflect.Value) *Problem {
	t, isNull := v.Type(), text == "null"
	switch kind := v.Kind(); {
	case isNull && (kind == reflect.Pointer || kind == reflect.Interface):
		v.SetZero()
		return nil
	case kind == reflect.Pointer:
		v.Set(NewValue(t.Elem()).Addr())
		return DecodeInto(text, v.Elem())
	case kind == reflect.Interface:
		return decodeAny(text, v)
	case isNull && !jsontype.AcceptsNull(t):
		return doesNotFit(text, v)
	case InfoOf(t).HasOwnJSON:
		return decodeOwnJSON(text, v)
	case jsontype.IsBytes(t):
		return decodeBytes(text, v)
	case kind == reflect.Slice && isNull:
		return decodeList("[]", v)
	case kind == reflect.Map && isNull:
		return decodeMembers(nil, v)
	case (kind == reflect.Slice || kind == reflect.Array) && text[0] == '[':
		return decodeList(text, v)
	case (kind == reflect.Map || kind == reflect.Struct) && text[0] == '{':
		return decodeObject(text, v)
	case kind == reflect.String && text[0] == '"':
		if escape := jsontype.FindHalfCharacter(text); escape != "" {
			return NewProblem("contains %s, which is half of a character", escape)
		}
		v.SetString(unquote(text))
		return nil
	case v.CanInt() || v.CanUint():
		return unmarshal(strings.TrimSuffix(text, ".0"), v) // Python writes a whole float like this
	}
	p := unmarshal(text, v)
	if p == nil && v.CanFloat() && jsontype.IsRounded(text, t) {
		return NewProblem("is %.100s: %s", text, jsontype.ExplainRounding(t))
	}
	return p
}

func decodeOwnJSON(text string, v reflect.Value) *Problem {
	v.Set(NewPrivateValue(v.Type()))
	p := unmarshal(text, v)
	if p == nil && !InfoOf(v.Type()).IsOpaque() {
		copyObjects(v, false, 0) // UnmarshalJSON may have used package variables, but the identity of a pointer can matter
	}
	return p
}

func doesNotFit(text string, v reflect.Value) *Problem {
	return NewProblem("is %.100s: must be a value of the type %v", text, v.Type())
}

func unmarshal(text string, v reflect.Value) *Problem {
	err := json.Unmarshal([]byte(text), v.Addr().Interface())
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && wrong.Field == "" {
		return doesNotFit(text, v)
	} else if err != nil {
		return NewProblem("is %.100s: %v", text, err)
	}
	return nil
}

// decodeAny chooses the same types as encoding/json, and []byte for bytes.
func decodeAny(text string, v reflect.Value) *Problem {
	if v.NumMethod() > 0 {
		return NewProblem("is a %v: an interface with methods can't be read, so use a struct", v.Type())
	}
	t := reflect.TypeFor[float64]()
	switch text[0] {
	case '"':
		t = reflect.TypeFor[string]()
	case 't', 'f':
		t = reflect.TypeFor[bool]()
	case '[':
		t = reflect.TypeFor[[]any]()
	case '{':
		t = reflect.TypeFor[map[string]any]()
		if strings.HasPrefix(text, `{"`+jsontype.BytesMember+`":`) {
			t = reflect.TypeFor[[]byte]()
		}
	}
	value := reflect.New(t).Elem()
	p := DecodeInto(text, value)
	v.Set(value)
	return p
}

// decodeBytes accepts the forms of all languages. Python writes a plain string if the bytes are UTF-8.
func decodeBytes(text string, v reflect.Value) *Problem {
	data := []byte{}
	switch text[0] {
	case 'n':
	case '"':
		var plain string
		if p := DecodeInto(text, reflect.ValueOf(&plain).Elem()); p != nil {
			return p
		}
		data = []byte(plain)
	case '{':
		members := MembersOf(text)
		encoded := members[jsontype.BytesMember]
		if encoded == "true" { // a Buffer of Node.js, with a list of numbers
			encoded = members["data"]
		}
		if json.Unmarshal([]byte(encoded), &data) != nil {
			return doesNotFit(text, v)
		}
	default:
		return doesNotFit(text, v)
	}
	v.SetBytes(data)
	return nil
}

func decodeList(text string, v reflect.Value) *Problem {
	items := jsontext.Split(text)
	if v.Kind() == reflect.Slice {
		v.Set(reflect.MakeSlice(v.Type(), len(items), len(items)))
	} else if v.SetZero(); len(items) != v.Len() {
		return NewProblem("has %d items: must have %d", len(items), v.Len())
	}
	for i, item := range items {
		setDefaults(v.Index(i))
		if p := DecodeInto(item, v.Index(i)); p != nil {
			return p.In(i)
		}
	}
	return nil
}

// decodeObject is like decodeMembers. It needs no map for a struct that has all its fields in their order, as most structs do.
func decodeObject(text string, v reflect.Value) *Problem {
	info, parts := InfoOf(v.Type()), jsontext.Split(text)
	isInOrder := v.Kind() == reflect.Struct && info.unfit == "" && len(parts) == 2*len(info.Fields)
	for i := 0; isInOrder && i < len(info.Fields); i++ {
		isInOrder = unquote(parts[2*i]) == info.Fields[i].Name
	}
	if !isInOrder {
		return decodeMembers(pairUp(parts), v)
	}
	for i, f := range info.Fields {
		if p := decodeField(parts[2*i+1], v.FieldByIndex(f.Index), f); p != nil {
			return p.In(f.Name)
		}
	}
	return nil
}

// decodeMembers fills a map or a struct.
func decodeMembers(members Fields, v reflect.Value) *Problem {
	if v.Kind() == reflect.Map {
		return decodeMap(members, v)
	}
	info := InfoOf(v.Type())
	if info.unfit != "" {
		return &Problem{text: info.unfit}
	}
	if slices.ContainsFunc(info.names, func(name string) bool { return members[name] == "" }) {
		members = WithCurrentNames(v.Type(), members)
	}
	for _, f := range info.Fields {
		text, value := members[f.Name], v.FieldByIndex(f.Index)
		if text == "" { // the default is copied, because SetDefaults may have used a slice or a map of the program
			encoded, p := encodeField(nil, value, f, 0)
			if p != nil {
				return p.In(f.Name)
			}
			text = string(encoded)
		}
		if p := decodeField(text, value, f); p != nil {
			return p.In(f.Name)
		}
	}
	return nil
}

func decodeMap(members Fields, v reflect.Value) *Problem {
	t := v.Type()
	v.Set(reflect.MakeMapWithSize(t, len(members)))
	for name, text := range members {
		key, ok := decodeKey(name, t.Key())
		if !ok {
			return NewProblem("has the key %.100q, which can't be read as a %v", name, t.Key())
		}
		value := NewValue(t.Elem())
		if p := DecodeInto(text, value); p != nil {
			return p.In(name)
		}
		v.SetMapIndex(key, value)
	}
	return nil
}

func decodeKey(name string, t reflect.Type) (key reflect.Value, ok bool) {
	if t.Kind() == reflect.String && !InfoOf(t).HasOwnJSON {
		return reflect.ValueOf(name).Convert(t), true
	}
	set := reflect.New(reflect.MapOf(t, reflect.TypeFor[bool]()))
	if jsontype.IsChangedKey(name, t) || json.Unmarshal(append(appendName([]byte("{"), 0, name), "true}"...), set.Interface()) != nil {
		return key, false
	}
	return set.Elem().MapKeys()[0], true
}

// WithCurrentNames returns the members of a stored struct, with the names of their fields. Like encoding/json, it accepts a
// name in another case, but only for a field that is missing, and only if the value fits. It doesn't change stored.
func WithCurrentNames(t reflect.Type, stored Fields) Fields {
	info := InfoOf(t)
	if info.HasOwnJSON {
		return stored
	}
	for _, f := range info.Fields {
		if stored[f.Name] != "" {
			continue
		}
		var old string
		for name := range stored {
			if strings.EqualFold(name, f.Name) && !slices.Contains(info.names, name) {
				old = max(old, name)
			}
		}
		if old != "" && decodeField(stored[old], NewValue(PartType(t, f.Name)), f) == nil {
			stored = maps.Clone(stored)
			stored[f.Name] = stored[old]
			delete(stored, old)
		}
	}
	return stored
}
