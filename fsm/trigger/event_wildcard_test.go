package trigger_test

import (
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestMatch(t *testing.T) {
	for _, c := range []struct {
		trigger, key string
		want         bool
	}{
		{"order:made", "order:made", true},
		{"order:made", "order:made:late", false},
		{"subscription:*", "subscription:renewed", true},
		{"subscription:*", "subscription:", true},
		{"subscription:*", "Subscription:renewed", false},
		{"*:renewed", "subscription:renewed", true},
		{"*", "", true},
		{"a*a", "a", false},
		{"a_c", "abc", false},
		{"a%", "abc", false},
	} {
		if got := trigger.MatchesKey(c.trigger, c.key); got != c.want {
			t.Errorf("MatchesKey(%q, %q) = %v", c.trigger, c.key, got)
		}
	}
}

func TestMatchAgreesWithRegexp(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		pattern := rapid.StringMatching(`[ab*]{0,8}`).Draw(t, "trigger")
		key := rapid.StringMatching(`[ab*]{0,10}`).Draw(t, "key")
		parts := strings.Split(pattern, "*")
		for i := range parts {
			parts[i] = regexp.QuoteMeta(parts[i])
		}
		want := regexp.MustCompile("^" + strings.Join(parts, ".*") + "$").MatchString(key)
		if got := trigger.MatchesKey(pattern, key); got != want {
			t.Fatalf("MatchesKey(%q, %q) = %v, want %v", pattern, key, got, want)
		}
		if trigger.IsKeyPattern(pattern) != strings.Contains(pattern, "*") {
			t.Fatal("IsKeyPattern returned the wrong answer")
		}
	})
}
