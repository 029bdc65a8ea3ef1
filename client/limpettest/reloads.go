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
	return callNumber%2 == 0 && hasOnlyStoredData(jsontype.WithoutPointers(reflect.TypeOf(instance)))
}

// hasOnlyStoredData reports whether t consists of [limpet.Stored] and stored lists.
func hasOnlyStoredData(t reflect.Type) bool {
	if t.Kind() != reflect.Struct || t == reflect.TypeFor[limpet.Port]() { // a reload would end the port's process
		return false
	}
	if t.PkgPath() == reflect.TypeFor[limpet.Instance]().PkgPath() {
		return true
	}
	for f := range t.Fields() {
		if !hasOnlyStoredData(f.Type) {
			return false
		}
	}
	return true
}
