package keystate

import (
	"fmt"
	"reflect"
	"strings"
)

// copyObject makes the variable v refer to a shallow copy of its object.
func copyObject(v reflect.Value) {
	switch t := v.Type(); v.Kind() {
	case reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(t, 0, v.Len()), v))
	case reflect.Pointer:
		v.Set(shallowCopy(v.Elem()).Addr())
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
		variable := shallowCopy(value)
		copyObjects(variable, followsPointers, depth+1)
		return variable
	}
	switch info, kind := infoOf(v.Type()), v.Kind(); {
	case info.isFlat:
	case kind == reflect.Struct:
		for _, f := range info.deepFields {
			copyObjects(v.FieldByIndex(f.index), followsPointers, depth+1)
		}
	case v.IsZero():
	case kind == reflect.Interface:
		v.Set(copyOf(v.Elem()))
	case kind == reflect.Pointer && followsPointers && !infoOf(v.Type().Elem()).hasHiddenData:
		v.Set(copyOf(v.Elem()).Addr())
	case kind == reflect.Map:
		copyObject(v)
		for key, value := range v.Seq2() {
			v.SetMapIndex(key, copyOf(value))
		}
	case kind == reflect.Slice || kind == reflect.Array:
		if copyObject(v); infoOf(v.Type().Elem()).isFlat {
			return
		}
		for i := range v.Len() {
			copyObjects(v.Index(i), followsPointers, depth+1)
		}
	}
}

// cloneStrings gives the variable v, which decode has filled, its own strings. It copies the objects that contain them.
func cloneStrings(v reflect.Value) {
	cloneOf := func(value reflect.Value) reflect.Value {
		variable := shallowCopy(value)
		cloneStrings(variable)
		return variable
	}
	switch kind := v.Kind(); {
	case kind == reflect.String:
		v.SetString(strings.Clone(v.String()))
	case isScalar(kind), v.IsZero():
	case infoOf(v.Type()).hasOwnJSON, kind == reflect.Slice && hasBytes(v, v): // these share no memory with their JSON
	case kind == reflect.Struct:
		for _, f := range infoOf(v.Type()).fields {
			cloneStrings(v.FieldByIndex(f.index))
		}
	case kind == reflect.Interface:
		v.Set(cloneOf(v.Elem()))
	case kind == reflect.Pointer && !infoOf(v.Type().Elem()).hasOwnJSON:
		v.Set(cloneOf(v.Elem()).Addr())
	case kind == reflect.Map:
		cloned := reflect.MakeMapWithSize(v.Type(), v.Len())
		for key, value := range v.Seq2() {
			cloned.SetMapIndex(cloneOf(key), cloneOf(value))
		}
		v.Set(cloned)
	case kind == reflect.Slice || kind == reflect.Array:
		copyObject(v)
		for i := range v.Len() {
			cloneStrings(v.Index(i))
		}
	}
}
