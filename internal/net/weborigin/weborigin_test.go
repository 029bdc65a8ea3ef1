package weborigin_test

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/net/weborigin"
)

func TestListAllowsExactlyItsOrigins(t *testing.T) {
	for _, c := range []struct{ entry, allowed, refused string }{
		{"https://a.example", "https://a.example", "http://a.example https://a.example:1 https://a-example https://x.a.example https://a.example.org https://xa.example null"},
		{" HTTPS://A.example:443/", "https://a.example", "https://a.example:8443"},
		{"https://*.a.example", "https://x.a.example https://y.x.a.example", "https://a.example https://xa.example https://x.org/.a.example https://.a.example"},
		{"http://localhost:*", "http://localhost http://localhost:5173", "http://localhost.org http://localhost:1.org http://localhost:"},
		{"http://[::1]:80", "http://[::1]", "http://:"},
		{"capacitor://localhost", "capacitor://localhost", "http://localhost"},
		{"*", "null https://a.example", "é"},
	} {
		var l weborigin.List
		if err := l.Add(c.entry); err != nil {
			t.Fatalf("%q: %v", c.entry, err)
		}
		for origins, want := range map[string]bool{c.allowed: true, c.refused: false} {
			for origin := range strings.FieldsSeq(origins) {
				if l.Allows(origin) != want {
					t.Errorf("%q allows %q: got %t", c.entry, origin, !want)
				}
			}
		}
	}
}

func TestListRefusesOtherForms(t *testing.T) {
	for _, entry := range []string{"", "null", "a.example", "https://a.example/app", "https://*", "https://a*.example", "https://a.*.example", "https://u@a.example", "https://bücher.example"} {
		if new(weborigin.List).Add(entry) == nil {
			t.Errorf("%q was accepted", entry)
		}
	}
}
