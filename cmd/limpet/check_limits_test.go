package main

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestCheckReportsLimitsBeforeTheyAreReached(t *testing.T) {
	for _, c := range []struct {
		use   *limpetv1.LimitUse
		grade grade
		names string
	}{
		{&limpetv1.LimitUse{Name: "max-live-runs", Used: 79, Max: 100}, gradeOK, ""},
		{&limpetv1.LimitUse{Name: "max-live-runs", Used: 80, Max: 100}, gradeWarning, "80 of 100"},
		{&limpetv1.LimitUse{Name: "max-live-bytes", Used: 354 << 20, Max: 355 << 20}, gradeCritical, "354.0 MiB of 355.0 MiB"},
		{&limpetv1.LimitUse{Name: "live-runs", Tenant: "team a", Used: 11, Max: 10}, gradeWarning, "limpet tenant set 'team a' --live-runs"},
		{&limpetv1.LimitUse{Name: "schedules", Used: 8, Max: 10}, gradeWarning, "delete schedules"},
		{&limpetv1.LimitUse{Name: "webhook-bytes", Used: 8, Max: 10}, gradeWarning, "delete webhooks"},
		{&limpetv1.LimitUse{Name: "live-runs", Tenant: "idle"}, gradeOK, ""},
		{&limpetv1.LimitUse{Name: "memory-bytes", Node: "node-2", Used: 95, Max: 100}, gradeCritical, "node-2"},
	} {
		var got finding
		if found := checkLimits([]*limpetv1.LimitUse{c.use}, thresholds{LimitWarning: 80, LimitCritical: 95}); len(found) > 0 {
			got = found[0]
		}
		if got.Grade != c.grade || !strings.Contains(got.Text, c.names) {
			t.Errorf("%v: got %v, want %v with %q", c.use, got, c.grade, c.names)
		}
	}
}

func TestDefaultThresholdsFollowTheFlags(t *testing.T) {
	for flag, c := range map[string]struct{ given, want thresholds }{
		"limit-warning":  {thresholds{LimitWarning: 96, LimitCritical: 95}, thresholds{LimitWarning: 96, LimitCritical: 96}},
		"limit-critical": {thresholds{LimitWarning: 80, LimitCritical: 70}, thresholds{LimitWarning: 70, LimitCritical: 70}},
	} {
		got := c.given
		if got.adjustDefaults(func(name string) bool { return name == flag }); got != c.want {
			t.Errorf("with --%s: got %+v, want %+v", flag, got, c.want)
		}
	}
}

func TestCheckWarnsAboutKeysFromTheThreshold(t *testing.T) {
	keys := []*limpetv1.KeyLimitUse{
		{Space: "cart", Key: "ann", Limit: "fields", Used: 990, Max: 1000},
		{Space: "cart", Tenant: "shop", Limit: "fields", Used: 800, Max: 1000},
		{Space: "cart", Key: "bob", Limit: "fields", Used: 799, Max: 1000},
	}
	for threshold, want := range map[int]int{79: 3, 80: 2, 99: 1, 100: 0} {
		named := 0
		for _, f := range checkKeyLimits(keys, thresholds{LimitWarning: threshold, LimitCritical: threshold}) {
			if f.Grade == gradeWarning {
				named += strings.Count(f.Text, "cart")
			}
		}
		if named != want {
			t.Errorf("from %d%%: got warnings about %d keys, want %d", threshold, named, want)
		}
	}
}
