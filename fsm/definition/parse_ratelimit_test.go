package definition_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// The numbers are part of the SDKs' protocol, and users write the names.
func TestRateLimitWindows(t *testing.T) {
	const day = 24 * time.Hour
	lengths := []time.Duration{time.Second, time.Minute, time.Hour, day, 7 * day, 30 * day, 365 * day}
	for i, name := range strings.Fields("SECOND MINUTE HOUR DAY WEEK MONTH YEAR") {
		want := lengths[i]
		if got := definition.Window(int32(i)); got != want || definition.WindowNamed(name) != want || definition.WindowNamed(strings.ToLower(name)) != want || definition.WindowName(want) != name {
			t.Errorf("%s: got %s by number, %s by name, and name %s; want %s", name, got, definition.WindowNamed(name), definition.WindowName(want), want)
		}
	}
	if definition.Window(-1) != 0 || definition.Window(7) != 0 || definition.WindowNamed("") != 0 || definition.WindowName(90*time.Second) != "1m30s" {
		t.Error("got a window for an unknown number or name")
	}
}

func TestRateLimitExpressions(t *testing.T) {
	const none = definition.Undeclared
	for _, c := range []struct {
		said       *limpetv1.RateLimit
		want       definition.Rate
		expression string
	}{
		{&limpetv1.RateLimit{Key: "k"}, definition.Rate{Name: "k", Units: 1, Limit: none, Window: time.Second}, ""},
		{&limpetv1.RateLimit{Key: "k", Units: 3, Window: 1}, definition.Rate{Name: "k", Units: 3, Limit: none, Window: time.Minute}, ""},
		{&limpetv1.RateLimit{Key: "k", Window: 7}, definition.Rate{Name: "k", Units: 1, Limit: none, Window: time.Minute}, ""},
		{&limpetv1.RateLimit{Key: "k", Units: 9, UnitsExpression: " 4 ", LimitExpression: "4"}, definition.Rate{Name: "k", Units: 4, Limit: 4, Window: time.Second}, ""},
		{&limpetv1.RateLimit{Key: "k", UnitsExpression: "0", LimitExpression: "0"}, definition.Rate{Name: "k", Window: time.Second}, ""},
		{&limpetv1.RateLimit{Key: "k", Units: 5, LimitExpression: "4"}, definition.Rate{Name: "k", Units: 5, Limit: 4, Window: time.Second}, `'5 '+'4 '+"k"`},
		{&limpetv1.RateLimit{Key: `"k"`, Units: -1}, definition.Rate{Name: `"k"`, Units: -1, Limit: none, Window: time.Second}, `'-1 '+'-1 '+"\"k\""`},
		{&limpetv1.RateLimit{Key: "k", KeyExpression: "input.k"}, definition.Rate{Name: "input.k", Units: 1, Limit: none, Window: time.Second}, "'1 '+'-1 '+(input.k\n)"},
		{&limpetv1.RateLimit{Key: "k", UnitsExpression: "input.u"}, definition.Rate{Name: "k", Limit: none, Window: time.Second}, "string(int(input.u\n))+' '+'-1 '+\"k\""},
		{&limpetv1.RateLimit{Key: "k", UnitsExpression: "0", LimitExpression: "input.l"}, definition.Rate{Name: "k", Window: time.Second}, "'0 '+string(int(input.l\n))+' '+\"k\""},
		{&limpetv1.RateLimit{Key: "k", Units: 2, LimitExpression: "input.l"}, definition.Rate{Name: "k", Units: 2, Window: time.Second}, "'2 '+string(int(input.l\n))+' '+\"k\""},
	} {
		limits := readDefinition(t, newWorkflowDefinition(newTaskDefinition("a", func(t *limpetv1.TaskDefinition) { t.RateLimits = []*limpetv1.RateLimit{c.said} }))).Tasks[0].Limits
		want := []definition.Limit{{Strategy: definition.RateLimitUnits, Rate: &c.want, Expression: c.expression}}
		if diff := cmp.Diff(want, limits, cmpopts.IgnoreUnexported(definition.Limit{})); diff != "" {
			t.Errorf("limits of %v differ (-want +got):\n%s", c.said, diff)
		}
	}
}

// A key may contain spaces. Without computed numbers, the units and the limit from the registration apply.
func TestRateLimitResults(t *testing.T) {
	fixed := definition.Rate{Name: "n", Units: 1, Limit: 2, Window: 3}
	for value, want := range map[string]struct {
		key          string
		units, limit int64
	}{"k": {"k", 1, 2}, "4 k": {"4 k", 1, 2}, "4 5 k l": {"k l", 4, 5}, "4 -1 ": {"", 4, -1}} {
		key, got := fixed.ParseResult(value)
		if key != want.key || got != (definition.Rate{Name: "n", Units: want.units, Limit: want.limit, Window: 3}) {
			t.Errorf("%q: got key %q and %+v, want %+v", value, key, got, want)
		}
	}
}
