package say_test

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/input"
)

func TestDurationIsShownAsUsersWriteIt(t *testing.T) {
	for _, text := range []string{"0s", "1.5s", "10s", "10m", "1m30s", "10h", "1h30m", "1d", "1d12h", "7d"} {
		if d, err := input.Duration("ttl", text); err != nil || say.Duration(d) != text {
			t.Errorf("%s is shown as %s, error %v", text, say.Duration(d), err)
		}
	}
}
