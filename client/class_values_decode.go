package limpet

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
)

// This file decodes the arguments and results of methods. It refuses the JSON that encoding/json would silently read as another
// value: null for a value that can't be nil, a list of the wrong length for an array, a number that a float can't hold, a number
// with leading zeros in a string, two members for one field, and half of a character.

// decodeArgument decodes the argument of a call. Unlike [json.Unmarshal], it also refuses a missing argument and a misspelled
// field. wasAccepted is true for the argument of a timer, which must keep the meaning that it had when the timer was set.
func decodeArgument[In any](call callInput, wasAccepted bool) (in In, err error) {
	t := reflect.TypeFor[In]()
	if len(call.Input) == 0 || string(call.Input) == "null" {
		if !jsontype.CanBeNil(t) && t != reflect.TypeFor[struct{}]() {
			err = fmt.Errorf("the argument is missing: must be a %v", t)
		}
		return in, err
	}
	raw, err := (&receivedValue{root: "input", wasAccepted: wasAccepted}).read(call.Input, call.Hints, t)
	if err != nil {
		return in, err
	}
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&in); err != nil {
		return in, errors.New(strings.TrimPrefix(err.Error(), "json: "))
	}
	return in, nil
}

// decodeResult decodes the result of a call.
func decodeResult[Out any](result callOutput) (out Out, err error) {
	raw := result.Output
	if len(raw) == 0 {
		raw = json.RawMessage("null")
	}
	if raw, err = (&receivedValue{root: "output"}).read(raw, result.Hints, reflect.TypeFor[Out]()); err == nil {
		err = json.Unmarshal(raw, &out)
	}
	return out, err
}

// receivedValue converts the bytes of other languages to Base64, and finds the parts that would change.
type receivedValue struct {
	root        string
	wasAccepted bool
	utf8        map[string]bool // by quoted path
	hasChanged  bool
	err         error
}

// read returns JSON that encoding/json decodes correctly into a value of the type t.
func (r *receivedValue) read(raw json.RawMessage, hints *valueHints, t reflect.Type) (json.RawMessage, error) {
	if receiverOf(t).hasUnmarshalJSON && string(raw) != "null" {
		return raw, nil
	}
	if escape := jsontype.FindHalfCharacter(string(raw)); escape != "" && !r.wasAccepted {
		return nil, fmt.Errorf("%s contains %s, which is half of a character; in JavaScript, send text.toWellFormed()", r.root, escape)
	}
	r.utf8 = map[string]bool{}
	for _, path := range cmp.Or(hints, &valueHints{}).UTF8 {
		r.utf8[fmt.Sprintf("%q", path.parts())] = true
	}
	var decoded any
	in := json.NewDecoder(bytes.NewReader(raw))
	in.UseNumber()
	if err := in.Decode(&decoded); err != nil {
		return nil, err
	}
	if decoded = r.adapt(decoded, receiverOf(t), nil); r.err != nil || !r.hasChanged {
		return raw, r.err
	}
	return json.Marshal(decoded)
}

// parts returns the path as texts. An index that was decoded from JSON is a float64.
func (p valuePath) parts() (texts []string) {
	for _, part := range p {
		if index, ok := part.(float64); ok {
			part = int(index)
		}
		texts = append(texts, fmt.Sprint(part))
	}
	return texts
}

func (r *receivedValue) refuse(path valuePath, format string, args ...any) {
	if r.err == nil && !r.wasAccepted {
		r.err = fmt.Errorf("%s %s", path.name(r.root), fmt.Sprintf(format, args...))
	}
}

func (r *receivedValue) adapt(value any, to *receiver, path valuePath) any {
	t := to.target
	if value == nil && !to.acceptsNull {
		r.refuse(path, "is null: must be a value of the type %v; to accept null, declare the type *%[1]v", t)
	}
	if to.hasUnmarshalJSON {
		return value
	}
	switch v := value.(type) {
	case json.Number:
		r.checkNumber(v.String(), t, path)
	case string:
		if jsontype.IsBytes(t) && r.utf8[fmt.Sprintf("%q", path.parts())] {
			r.hasChanged = true
			return base64.StdEncoding.EncodeToString([]byte(v))
		}
	case []any:
		if t.Kind() == reflect.Array && len(v) != t.Len() {
			r.refuse(path, "has %d items: must have %d; to accept any number, declare the type []%v", len(v), t.Len(), t.Elem())
		}
		item := to.item()
		for i := range v {
			v[i] = r.adapt(v[i], item, append(path, i))
		}
	case map[string]any:
		if text, ok := v[jsontype.BytesMember]; ok && jsontype.IsBytes(t) {
			r.hasChanged = true
			if text == true { // a Buffer of Node.js, with a list of numbers
				return v["data"]
			}
			return text
		}
		if t.Kind() == reflect.Struct {
			r.adaptFields(v, to, path)
		} else {
			r.adaptEntries(v, to, path)
		}
	}
	return value
}

func (r *receivedValue) checkNumber(text string, t reflect.Type, path valuePath) {
	switch kind := t.Kind(); {
	case kind == reflect.Interface && jsontype.IsRounded(text, reflect.TypeFor[float64]()):
		r.refuse(path, "is %.100s: must be between -2^53 and 2^53 for the type any; send it as a string, or use an int64", text)
	case (kind == reflect.Float32 || kind == reflect.Float64) && jsontype.IsRounded(text, t):
		r.refuse(path, "is %.100s: %s", text, jsontype.ExplainRounding(t))
	}
}

func (r *receivedValue) adaptEntries(entries map[string]any, to *receiver, path valuePath) {
	item := to.item()
	for name, value := range entries {
		if to.target.Kind() == reflect.Map && jsontype.IsChangedKey(name, to.target.Key()) {
			r.refuse(path, "has the key %.100q, which would become another text as a %v; declare the type map[string]%v", name, to.target.Key(), to.target.Elem())
		}
		entries[name] = r.adapt(value, item, append(path, name))
	}
}

func (r *receivedValue) adaptFields(members map[string]any, to *receiver, path valuePath) {
	memberOf := make([]string, len(to.fields))
	for _, name := range slices.Sorted(maps.Keys(members)) {
		i := slices.IndexFunc(to.fields, func(f reflect.StructField) bool { return f.Name == name })
		if i < 0 {
			i = slices.IndexFunc(to.fields, func(f reflect.StructField) bool { return strings.EqualFold(f.Name, name) })
		}
		if i < 0 {
			continue
		}
		if memberOf[i] != "" {
			r.refuse(path, "has the members %q and %q for one field: remove one of them", memberOf[i], name)
		}
		memberOf[i] = name
		field := receiverOf(to.fields[i].Type)
		if text, isText := members[name].(string); isText && jsontype.IsQuoted(to.fields[i]) && !field.hasUnmarshalJSON {
			if !json.Valid([]byte(text)) || text == "null" && !field.acceptsNull {
				r.refuse(append(path, name), "is %.100q: must be a %v in a string; to keep such a text, declare a string without the option string", text, field.target)
			}
			r.checkNumber(text, field.target, append(path, name))
		}
		members[name] = r.adapt(members[name], field, append(path, name))
	}
}

// receiver describes a type into which a value is decoded.
type receiver struct {
	// target is the type without its pointers.
	target                        reflect.Type
	acceptsNull, hasUnmarshalJSON bool
	fields                        []reflect.StructField
}

var receivers sync.Map //nolint:gochecknoglobals // a cache from reflect.Type to *receiver

func receiverOf(t reflect.Type) *receiver {
	if known, ok := receivers.Load(t); ok {
		return known.(*receiver) //nolint:forcetypeassert // the map has no other values
	}
	isEmptyStruct := t.Kind() == reflect.Struct && t.NumField() == 0
	to := &receiver{target: jsontype.WithoutPointers(t), acceptsNull: isEmptyStruct || jsontype.AcceptsNull(t)}
	if to.hasUnmarshalJSON = jsontype.Implements[json.Unmarshaler](to.target); to.target.Kind() == reflect.Struct {
		to.fields = jsontype.Fields(to.target)
	}
	receivers.Store(t, to)
	return to
}

// item describes the items of a list or the values of a map. For another type, it returns a receiver that accepts everything.
func (to *receiver) item() *receiver {
	switch to.target.Kind() {
	case reflect.Interface:
		return to
	case reflect.Slice, reflect.Array, reflect.Map:
		return receiverOf(to.target.Elem())
	}
	return receiverOf(reflect.TypeFor[json.RawMessage]())
}
