package lint

import (
	"bytes"
	"os"
	"slices"
	"testing"
)

// A package that uses a declaration compiles the methods of all generic types that the declaration
// contains. The 40 tables of the state would add 17 s of processor time to the compilation of each
// package that imports them. So fsm/state hides their type.
func TestTablesAreCompiledOnce(t *testing.T) {
	const state, table = module + "/fsm/state", module + "/fsm/table"
	tree := []byte("tidwall/btree.(*BTreeG[")
	containsTree := func(p pkg) bool {
		compiled, err := os.ReadFile(p.Export)
		if err != nil {
			t.Fatalf("%s: %v", p.rel(), err)
		}
		return bytes.Contains(compiled, tree)
	}
	sources(t) // makes the result of the test depend on the sources, because go test does not include the compiled packages in its cache key
	importers := 0
	for _, p := range goList(t, "-export", "./...") {
		switch {
		case p.ImportPath == state:
			if !containsTree(p) {
				t.Error("fsm/state does not contain the tables, so this test checks nothing")
			}
		case slices.Contains(p.Imports, state) && p.ImportPath != table:
			importers++
			if containsTree(p) {
				t.Errorf("%s compiles the tables of fsm/state again: a short function of fsm/state needs //go:noinline, like View", p.rel())
			}
		}
	}
	if importers < 20 {
		t.Errorf("got %d packages that import fsm/state, want at least 20", importers)
	}
}
