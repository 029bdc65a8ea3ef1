package objects_test

import (
	"reflect"
	"strings"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/client/internal/keystate/objects"
)

func TestMappedMemoryIsRefused(t *testing.T) {
	mapped, err := syscall.Mmap(-1, 0, 4096, syscall.PROT_READ, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Munmap(mapped) }()
	state := struct{ Data []byte }{mapped}
	err = objects.NewSet(objects.Owner{ID: "ann"}, reflect.ValueOf(&state).Elem()).ClaimAssigned()
	if err == nil || !strings.HasPrefix(err.Error(), "state.Data ") || !strings.Contains(err.Error(), "slices.Clone(value)") {
		t.Errorf("got the error %v", err)
	}
}
