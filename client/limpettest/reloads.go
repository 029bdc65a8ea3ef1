package limpettest

import (
	"reflect"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
)

// Reloads let tests notice a method that relies on more than the stored JSON. The three libraries have the same rule.

// isReloadDue chooses every second call of an instance without fields of its own. The worker skips the instances with hooks.
func isReloadDue(instance any, callNumber int) bool {
	t := jsontype.WithoutPointers(reflect.TypeOf(instance))
	for t.Kind() == reflect.Struct && t.NumField() == 1 {
		t = jsontype.WithoutPointers(t.Field(0).Type)
	}
	embedsOnlyStored := t.PkgPath() == reflect.TypeFor[limpet.Instance]().PkgPath()
	return embedsOnlyStored && callNumber%2 == 0
}
