package objects

import (
	"fmt"
	"reflect"
	"sync"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// Keys get copies of their defaults, so SetDefaults can assign a package variable. But a method that assigns the same variable
// could change the defaults of all later keys.

// defaultsID is the owner of the objects that SetDefaults assigns.
type defaultsID struct{}

type defaultField struct {
	structType reflect.Type
	name       string
}

// cleanDefaults maps a defaultField to its JSON from the latest time at which no key had had its objects.
var cleanDefaults sync.Map //nolint:gochecknoglobals // like the package variables that it describes

// ClaimDefaults records the objects that the SetDefaults methods in a state of the type t assign. It returns an error if a key
// has had one of these objects, and the default has changed since, because the default can then contain that key's data.
func ClaimDefaults(t reflect.Type) (err error) {
	for _, structType := range statejson.TypesWithDefaults(t) {
		defaults := statejson.NewValue(structType)
		for _, f := range statejson.InfoOf(structType).DeepFields {
			value, id := defaults.FieldByIndex(f.Index), defaultField{structType, f.Name}
			if value.IsZero() {
				continue
			}
			set := NewSet(Owner{ID: defaultsID{}}, value)
			_ = set.ClaimAssigned() // two places with one object become two copies
			text, _ := statejson.AppendJSON(nil, value, 0)
			if set.checkedConflicts = 0; !set.HasSharedObject() {
				cleanDefaults.Store(id, string(text))
			} else if clean, _ := cleanDefaults.Load(id); clean != string(text) {
				err = fmt.Errorf("the default of %v.%s has changed, and a key has had its object, so it can contain that key's data; "+
					"let methods assign a copy, such as maps.Clone(value) or slices.Clone(value), and restart the worker", structType, f.Name)
			}
		}
	}
	return err
}
