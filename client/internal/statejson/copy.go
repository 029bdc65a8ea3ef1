package statejson

import (
	"fmt"
	"reflect"
)

// CopyObject makes the variable v refer to a shallow copy of its object.
func CopyObject(v reflect.Value) {
	switch t := v.Type(); v.Kind() {
	case reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(t, 0, v.Len()), v))
	case reflect.Pointer:
		v.Set(ShallowCopy(v.Elem()).Addr())
	case reflect.Map:
		copied := reflect.MakeMapWithSize(t, v.Len())
		for key, value := range v.Seq2() {
			copied.SetMapIndex(key, value)
		}
		v.Set(copied)
	}
}

// copyObjects replaces the objects in the variable v and in its exported fields with copies.
func copyObjects(v reflect.Value, followsPointers bool, depth int) {
	if depth > maxDepth {
		panic(fmt.Sprintf("a %v contains itself", v.Type()))
	}
	copyOf := func(value reflect.Value) reflect.Value {
		variable := ShallowCopy(value)
		copyObjects(variable, followsPointers, depth+1)
		return variable
	}
	switch info, kind := InfoOf(v.Type()), v.Kind(); {
	case info.IsFlat:
	case kind == reflect.Struct:
		for _, f := range info.DeepFields {
			copyObjects(v.FieldByIndex(f.Index), followsPointers, depth+1)
		}
	case v.IsZero():
	case kind == reflect.Interface:
		v.Set(copyOf(v.Elem()))
	case kind == reflect.Pointer && followsPointers && !InfoOf(v.Type().Elem()).hasHiddenData:
		v.Set(copyOf(v.Elem()).Addr())
	case kind == reflect.Map:
		CopyObject(v)
		for key, value := range v.Seq2() {
			v.SetMapIndex(key, copyOf(value))
		}
	case kind == reflect.Slice || kind == reflect.Array:
		if CopyObject(v); InfoOf(v.Type().Elem()).IsFlat {
			return
		}
		for i := range v.Len() {
			copyObjects(v.Index(i), followsPointers, depth+1)
		}
	}
}

// ShallowCopy returns a new variable with the value of v.
func ShallowCopy(v reflect.Value) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	return out
}

// DeepCopy returns the state that other workers would read from the JSON of a state.
func DeepCopy(state reflect.Value) (reflect.Value, error) {
	fields, err := Encode(state)
	if err != nil {
		return reflect.Value{}, err
	}
	return Decode(state.Type(), fields)
}
