package input_test

import (
	"testing"

	"github.com/limpet-dev/limpet/internal/input"
)

func TestNormalizeAddress(t *testing.T) {
	for address, want := range map[string]string{
		"fd00::a:7077":          "[fd00::a]:7077",
		"::1:7077":              "[::1]:7077",
		":::7077":               "[::]:7077",
		"1:2:3:4:5:6:7:8:7077":  "[1:2:3:4:5:6:7:8]:7077",
		"fe80::1%eth0:7077":     "[fe80::1%eth0]:7077",
		"[fd00::a]:7077":        "[fd00::a]:7077",
		"[10.0.0.1]:7077":       "10.0.0.1:7077",
		"10.0.0.1:7077":         "10.0.0.1:7077",
		"node-1.example.org:80": "node-1.example.org:80",
		":7077":                 ":7077",
		"[::1:7077":             "[::1:7077",
		"fd00::a":               "fd00::a", // the port is missing
		"node-1":                "node-1",
		"":                      "",
	} {
		if got := input.NormalizeAddress(address); got != want {
			t.Errorf("%q: got %q, want %q", address, got, want)
		}
	}
}
