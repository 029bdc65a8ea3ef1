package naming_test

import (
	"testing"

	"github.com/limpet-dev/limpet/internal/text/naming"
)

// The expected names are results of toLowerCase in Node.js 22 and lower in Python 3.13.
func TestFold(t *testing.T) {
	for name, want := range map[string]string{
		"Invoice":   "invoice",
		"\u0130ade": "i\u0307ade",
		"ΟΔΟΣ":      "οδο\u03c2",
		"ΟΔΟΣ:ΒΗΜΑ": "οδο\u03c3:βημα",
		"ΣΑΣ ΟΔΟΣ":  "\u03c3α\u03c2 οδο\u03c2",
		"ΑΣ_ΑΣ":     "α\u03c2_α\u03c2",
		"Α'Σ":       "α'\u03c2",
		"1Σ":        "1\u03c3",
		"STRASSE ẞ": "strasse ß",
		"":          "",
	} {
		got := naming.Fold(name)
		if got != want {
			t.Errorf("Fold(%+q): got %+q, want %+q", name, got, want)
		}
		if again := naming.Fold(got); again != got {
			t.Errorf("Fold(%+q): got %+q, want the same name", got, again)
		}
	}
	if got, want := naming.Action("ΟΔΟΣ", "ΒΗΜΑ"), "οδο\u03c2:βημα"; got != want {
		t.Errorf("got action %+q, want %+q", got, want)
	}
}
