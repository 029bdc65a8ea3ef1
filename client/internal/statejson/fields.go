// Package statejson encodes, decodes, compares and copies the values that stored classes store: their state, the results of
// their steps, and the items of their lists. It refuses a value that another worker would read differently.
package statejson

import (
	"reflect"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Fields contains the top-level fields of a state, as JSON without white space.
type Fields map[string]string

// Apply makes a change as the cluster does.
func (f Fields) Apply(c *limpetv1.FieldChange) {
	switch old := f[c.GetName()]; c.GetOperation() {
	case limpetv1.FieldChange_REMOVE:
		delete(f, c.GetName())
	case limpetv1.FieldChange_APPEND: // EndCall appends only to lists that have items
		f[c.GetName()] = old[:len(old)-1] + "," + c.GetValue()[1:]
	case limpetv1.FieldChange_SET, limpetv1.FieldChange_OPERATION_UNSPECIFIED:
		f[c.GetName()] = c.GetValue()
	case limpetv1.FieldChange_APPEND_ITEMS, limpetv1.FieldChange_REPLACE_ITEMS, limpetv1.FieldChange_CUT_ITEMS: // stored lists aren't fields
	}
}

// Size returns the bytes that count towards the limit of a key.
func (f Fields) Size() (bytes int) {
	for name, text := range f {
		bytes += len(name) + len(text)
	}
	return bytes
}

// MemberNames returns the names of the top-level fields of a state.
func MemberNames(state reflect.Value) (names []string) {
	if state.Kind() == reflect.Map {
		for key := range state.Seq() {
			names = append(names, key.String())
		}
		slices.Sort(names)
		return names
	}
	return InfoOf(state.Type()).names
}

// Member returns a top-level field of a state. The result is invalid if a map lacks the name.
func Member(state reflect.Value, name string) reflect.Value {
	if state.Kind() == reflect.Map {
		return state.MapIndex(reflect.ValueOf(name).Convert(state.Type().Key()))
	}
	return state.FieldByIndex(InfoOf(state.Type()).byName[name].Index)
}

// SetMember sets a top-level field of a state.
func SetMember(state reflect.Value, name string, value reflect.Value) {
	if state.Kind() != reflect.Map {
		Member(state, name).Set(value)
		return
	}
	state.SetMapIndex(reflect.ValueOf(name).Convert(state.Type().Key()), value)
}
