package clusterapi

import (
	"errors"
	"strings"
	"testing"
	"time"
)

func TestMarkedErrorMatchesSentinel(t *testing.T) {
	cause := errors.New("the disk is full")
	if err := Mark(cause, ErrClosed); err.Error() != cause.Error() || !errors.Is(err, cause) || !errors.Is(err, ErrClosed) || errors.Is(err, ErrNoNode) {
		t.Errorf("got error %v, want the text of the cause, matched with the cause and ErrClosed only", err)
	}
	full := &SaturatedError{After: 3 * time.Second}
	if !errors.Is(full, ErrOverloaded) || !strings.HasSuffix(full.Error(), "try again in 3s") {
		t.Errorf("got error %v, want ErrOverloaded with the time to wait", full)
	}
}
