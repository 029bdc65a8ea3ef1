package sim

import (
	"context"
	"errors"
	"strings"
	"testing"
)

func TestPanicOfACallFailsOnlyItsScenario(t *testing.T) {
	w := &world{}
	w.observer = &observer{fail: w.fail}
	err := w.executeCall(t.Context(), nil, func(context.Context, *nodeProcess) error { panic("a damaged state") })
	if !errors.Is(err, errNodeDown) {
		t.Errorf("got the error %v, want %v", err, errNodeDown)
	}
	if len(w.fatalErrors) != 1 || !strings.Contains(w.fatalErrors[0], "a damaged state") {
		t.Errorf("got the failures %q, want only the panic", w.fatalErrors)
	}
}
