package limpettest

import (
	"io"
	"reflect"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
)

// Reloads let tests notice a method that relies on more than the stored JSON. The three libraries have the same rule.

// isReloadDue chooses every second call, unless a hook or a field could refer to the old state.
func isReloadDue(instance any, callNumber int) bool {
	switch instance.(type) {
	case limpet.Loader, limpet.Saver, limpet.RollbackHandler, io.Closer:
		return false
	}
	t := jsontype.WithoutPointers(reflect.TypeOf(instance))
	for t.Kind() == reflect.Struct && t.NumField() == 1 {
		t = jsontype.WithoutPointers(t.Field(0).Type)
	}
	embedsOnlyStored := t.PkgPath() == reflect.TypeFor[limpet.Instance]().PkgPath()
	return embedsOnlyStored && callNumber%2 == 0
}
