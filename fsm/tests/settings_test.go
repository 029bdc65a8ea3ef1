package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// New settings replace all earlier ones. Settings that are left out get their defaults.
func TestSettingsAreReplacedAsAWhole(t *testing.T) {
	b := newTestCluster(t)
	b.apply(settingsCommand(&limpetv1.Settings{SoftPatience: int64(time.Second), CancelChildren: true}))
	if got := b.m.View().Settings(); got.SoftPatience != time.Second || !got.CancelChildren || got.MaxRequeues != 10 {
		t.Fatalf("the settings are %+v, want the new values, and defaults for the others", got)
	}
	b.expectRefusal(settingsCommand(&limpetv1.Settings{SoftPatience: 1, RetentionRuns: -3}), `INVALID retention_runs "-3": MUST_NOT_BE_NEGATIVE/SETTING`)
	b.apply(settingsCommand(&limpetv1.Settings{MaxRequeues: 3}))
	if got := b.m.View().Settings(); got.SoftPatience != 500*time.Millisecond || got.CancelChildren || got.MaxRequeues != 3 {
		t.Errorf("the settings are %+v, want the defaults except for max_requeues", got)
	}
	verifyReplay(t, b)
}
