package say_test

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/say"
)

func TestDurationIsShownAsUsersWriteIt(t *testing.T) {
	for want, d := range map[string]time.Duration{
		"0s": 0, "1.5s": 1500 * time.Millisecond, "10s": 10 * time.Second, "10m": 10 * time.Minute, "1m30s": 90 * time.Second,
		"10h": 10 * time.Hour, "1h30m": 90 * time.Minute, "1d": 24 * time.Hour, "1d12h": 36 * time.Hour, "7d": 168 * time.Hour,
	} {
		if got := say.Duration(d); got != want {
			t.Errorf("%s is shown as %s, want %s", d, got, want)
		}
	}
}
