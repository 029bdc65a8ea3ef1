package input_test

import (
	"testing"

	"github.com/limpet-dev/limpet/internal/input"
)

func TestBytes(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "1048576": 1 << 20, "512B": 512, "1KiB": 1 << 10, "64 MiB": 64 << 20, "2GiB": 2 << 30, "2gib": 2 << 30, "2Gi": 2 << 30, "1TiB": 1 << 40,
		"1kB": 1000, "5MB": 5e6, "2GB": 2e9, "1.5GiB": 3 << 29, "0.5MB": 500_000,
		"": -1, "x": -1, "1.5": -1, "-1": -1, "2G": -1, "2GiBs": -1, "GiB": -1, "9999999999TiB": -1, "99999999999999999999": -1, "1.2.3MB": -1, "1 000": -1,
	} {
		if got, ok := input.Bytes(text); ok != (want >= 0) || (ok && got != want) {
			t.Errorf("%q: got %d, %t, want %d", text, got, ok, want)
		}
	}
}
