package objects

import (
	"reflect"
	"runtime"
	"testing"
)

func countClaims() int {
	registry.Lock()
	defer registry.Unlock()
	return registry.claims.Len()
}

func TestClaimsEndWithTheirObjects(t *testing.T) {
	const count = 1000
	lists := make([][]string, count)
	for i := range lists {
		lists[i] = make([]string, 1+i%7)
	}
	if err := NewSet(Owner{ID: "ann"}, reflect.ValueOf(new(lists)).Elem()).ClaimAssigned(); err != nil || countClaims() < count {
		t.Fatalf("got %d claims, and the error %v", countClaims(), err)
	}
	runtime.KeepAlive(lists)
	for countClaims() > 0 { // cleanups run in another goroutine, so a leak ends with the test's timeout
		runtime.GC()
	}
}

func TestClaimOfALoadedObjectOutlastsItsSet(t *testing.T) {
	lists := [][]string{{"kept"}, {"dropped"}}
	kept := lists[0]
	if err := NewSet(Owner{ID: "ann"}, reflect.ValueOf(new(lists)).Elem()).ClaimDecoded(); err != nil {
		t.Fatal(err)
	}
	for countClaims() > 1 {
		runtime.GC()
	}
	if NewSet(Owner{ID: "bob"}, reflect.ValueOf(new(kept)).Elem()).ClaimAssigned() == nil {
		t.Error("a second key has got the loaded list")
	}
	for countClaims() > 0 {
		runtime.GC()
	}
}
