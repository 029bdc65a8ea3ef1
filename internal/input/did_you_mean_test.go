package input_test

import (
	"testing"

	"github.com/limpet-dev/limpet/internal/input"
)

func TestClosestFindsMisspeltNames(t *testing.T) {
	names := []string{"lease-ttl", "lease-grace", "status", "since", "limit", "name"}
	for typed, want := range map[string]string{
		"lease-tll": "lease-ttl", "leaseTTL": "lease-ttl", "lease_grace": "lease-grace", "staus": "status", "sttaus": "status", "limits": "limit",
		"colour": "", "x": "", "": "", "leader": "", "nme": "name", "naem": "name",
	} {
		if got := input.Closest(typed, names); got != want {
			t.Errorf("%q: got %q, want %q", typed, got, want)
		}
	}
}
