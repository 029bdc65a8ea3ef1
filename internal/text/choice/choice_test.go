package choice_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/text/choice"
)

func TestOr(t *testing.T) {
	for names, want := range map[string]string{"": "", "a": "a", "a b": "a or b", "a b c": "a, b or c"} {
		if got := choice.Or(strings.Fields(names)); got != want {
			t.Errorf("got %q for %q, want %q", got, names, want)
		}
	}
}

func TestEnumNamesHaveNoPrefix(t *testing.T) {
	got := choice.EnumNames(map[int32]string{0: "AUTH_TYPE_UNSET", 1: "AUTH_TYPE_BASIC", 2: "AUTH_TYPE_API_KEY"})
	if want := []string{"BASIC", "API_KEY"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
