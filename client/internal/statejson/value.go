package statejson

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
)

// This file applies the rules of a state to the steps of a method, and to the items of stored lists.

// EncodeValue returns the JSON of the variable v. It returns an error unless other workers would read an equal value from it.
func EncodeValue(v reflect.Value) (_ string, err error) {
	defer nameRootValue(&err)
	defer CatchPanic(&err)
	if v.Type() == reflect.TypeFor[struct{}]() {
		return "null", nil // as in the other languages, for a function without a result
	}
	return encodeExactly(v)
}

func encodeExactly(v reflect.Value) (string, error) {
	encoded, p := AppendJSON(nil, v, 0)
	if p != nil {
		return "", p
	}
	text, read := string(encoded), NewValue(v.Type())
	if p := DecodeInto(text, read); p != nil {
		return "", p
	}
	return text, CheckExact(v, read)
}

// DecodeValue reads JSON into the variable v. An error has the path of the part that doesn't fit.
func DecodeValue(text string, v reflect.Value) (err error) {
	defer nameRootValue(&err)
	defer CatchPanic(&err)
	if text == "null" && v.Type() == reflect.TypeFor[struct{}]() {
		return nil
	}
	var compact bytes.Buffer
	if err := json.Compact(&compact, []byte(text)); err != nil {
		return NewProblem("is %.100q: must be JSON", text)
	}
	v.Set(NewValue(v.Type()))
	if p := DecodeInto(compact.String(), v); p != nil {
		return p
	}
	return nil
}

func nameRootValue(err *error) {
	if p, ok := errors.AsType[*Problem](*err); ok {
		p.root = "value"
	}
}

// EncodeItem is like [EncodeValue] for an item of a list. The path in an error begins with list and position.
func EncodeItem(v reflect.Value, list string, position int) (_ string, err error) {
	defer nameItem(&err, list, position)
	defer CatchPanic(&err)
	return encodeExactly(v)
}

// DecodeItem reads valid JSON without white space into the zero variable v. The path in an error begins with list and position.
func DecodeItem(text string, v reflect.Value, list string, position int) (err error) {
	defer nameItem(&err, list, position)
	defer CatchPanic(&err)
	setDefaults(v)
	if p := DecodeInto(text, v); p != nil {
		return p
	}
	return nil
}

func nameItem(err *error, list string, position int) {
	if p, ok := errors.AsType[*Problem](*err); ok {
		p.In(position).root = list
	}
}
