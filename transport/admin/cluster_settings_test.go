package admin_test

import (
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestChangeSettings(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		shown := func(name string) string {
			t.Helper()
			list, err := b.admin.ListSettings(b.ctx, &limpetv1.ListSettingsRequest{})
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range list.GetSettings() {
				if x.GetName() == name {
					return x.GetValue()
				}
			}
			t.Fatalf("setting %s is missing in %v", name, list)
			return ""
		}
		set := func(values map[string]string) error {
			_, err := b.admin.ChangeSettings(b.ctx, &limpetv1.ChangeSettingsRequest{Settings: values})
			return err
		}
		all := b.cluster.View().Settings()
		for _, c := range []struct {
			name, value, shown, refused string
			change                      func(*settings.Settings)
		}{
			{name: "soft-patience", value: "2s", shown: "2s", change: func(s *settings.Settings) { s.SoftPatience = 2 * time.Second }},
			{name: "schedule-timeout", value: "1h", shown: "1h0m0s", change: func(s *settings.Settings) { s.ScheduleTimeout = time.Hour }},
			{name: "execution-timeout", value: "2h", shown: "2h0m0s", change: func(s *settings.Settings) { s.ExecutionTimeout = 2 * time.Hour }},
			{name: "delivery-timeout", value: "9s", shown: "9s", change: func(s *settings.Settings) { s.DeliveryTimeout = 9 * time.Second }},
			{name: "max-requeues", value: "3", shown: "3", change: func(s *settings.Settings) { s.MaxRequeues = 3 }},
			{name: "cancel-children", value: "true", shown: "true", change: func(s *settings.Settings) { s.CancelChildren = true }},
			{name: "memory-age", value: "5m", shown: "5m0s", change: func(s *settings.Settings) { s.RetentionAge = 5 * time.Minute }},
			{name: "memory-runs", value: "77", shown: "77", change: func(s *settings.Settings) { s.RetentionRuns = 77 }},
			{name: "max-live-runs", value: "88", shown: "88", change: func(s *settings.Settings) { s.MaxLiveRuns = 88 }},
			{name: "max-live-bytes", value: "2GiB", shown: "2147483648", change: func(s *settings.Settings) { s.MaxLiveBytes = 2 << 30 }},
			{name: "max-live-bytes", value: "4294967296", shown: "4294967295", change: func(s *settings.Settings) { s.MaxLiveBytes = 4<<30 - 1 }},
			{name: "max-live-bytes", value: "auto", shown: "4294967296", change: func(s *settings.Settings) { s.MaxLiveBytes = 0 }},
			{name: "soft-patience", shown: "500ms", change: func(s *settings.Settings) { s.SoftPatience = 500 * time.Millisecond }},
			{name: "cancel-children", shown: "false", change: func(s *settings.Settings) { s.CancelChildren = false }},

			{name: "memory-age", value: "5", refused: "1m0s"},
			{name: "memory-age", value: "1s", refused: "1m0s"},
			{name: "max-requeues", value: "0", refused: "2147483647"},
			{name: "max-requeues", value: "2147483648", refused: "2147483647"},
			{name: "cancel-children", value: "yes", refused: "false"},
			{name: "max-live-bytes", value: "100", refused: "1MiB"},
			{name: "max-live-bytes", value: "9223372036854775807TiB", refused: "1MiB"},
			{name: "grpc", value: "127.0.0.1:1", refused: "limpet settings list"},
		} {
			err := set(map[string]string{c.name: c.value})
			if c.refused != "" {
				want := refusal(codes.InvalidArgument, c.name, c.value, c.refused)
				if c.name == "grpc" {
					want.Field, want.Got = "setting", c.name
				}
				transporttest.WantError(t, err, want)
			} else if err != nil {
				t.Errorf("%s=%s: %v", c.name, c.value, err)
			} else if got := shown(c.name); got != c.shown {
				t.Errorf("%s=%s: got value %s, want %s", c.name, c.value, got, c.shown)
			} else {
				c.change(&all)
			}
			if got := b.cluster.View().Settings(); got != all {
				t.Fatalf("after %s=%s: got settings %+v, want %+v", c.name, c.value, got, all)
			}
		}
		if err := set(map[string]string{"memory-runs": "5", "soft-patience": "soon"}); err == nil || shown("memory-runs") != "77" {
			t.Errorf("a call with an invalid value changed other settings, or returned no error: %v", err)
		}
		if err := set(nil); err == nil {
			t.Error("a call without settings was accepted")
		}
		acts, err := b.admin.ListAudit(b.ctx, &limpetv1.ListAuditRequest{Limit: 100})
		if err != nil {
			t.Fatal(err)
		}
		found := false
		for _, a := range acts.GetActs() {
			found = found || a.GetAction() == "settings set" && a.GetTarget() == "max-live-bytes" && a.GetReason() == "max-live-bytes=2GiB"
		}
		if !found {
			t.Errorf("the audit log has no entry for max-live-bytes: %v", acts)
		}
		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		if _, err := b.admin.ChangeSettings(other, &limpetv1.ChangeSettingsRequest{Settings: map[string]string{"memory-runs": "5"}}); err == nil {
			t.Error("another tenant could change the settings of the cluster")
		}
	})
}

func TestSeveralSettingsChangeInOneCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		must(t)(b.admin.ChangeSettings(b.ctx, &limpetv1.ChangeSettingsRequest{Settings: map[string]string{"max-requeues": "3", "memory-runs": "7", "soft-patience": "2s"}}))
		got, err := b.admin.ChangeSettings(b.withRequestID("ChangeSettings", "one"), &limpetv1.ChangeSettingsRequest{Settings: map[string]string{"max-requeues": "4", "soft-patience": ""}})
		if err != nil {
			t.Fatal(err)
		}
		wantMessage(t, "the answer", got, &limpetv1.ChangeSettingsResponse{Changes: []*limpetv1.SettingChange{
			{Name: "max-requeues", From: "3", To: "4"}, {Name: "soft-patience", From: "2s", To: "500ms"},
		}})
		view := b.cluster.View()
		if x := view.Settings(); x.MaxRequeues != 4 || x.RetentionRuns != 7 || x.SoftPatience != 500*time.Millisecond {
			t.Errorf("got the settings %+v, want the values of both calls", x)
		}
		if acts := view.Audits(b.cluster.Tenant, 0); len(acts) != 2 || acts[0].Target != "max-requeues, soft-patience" {
			t.Errorf("got the audit log %+v, want an entry with the settings of each call", acts)
		}
	})
}
