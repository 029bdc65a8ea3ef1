package fsm_test

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// limitUse returns the use of a limit of the cluster, or of the tenant with the given name.
func (b *testCluster) limitUse(tenant, name string) fsm.LimitUse {
	b.t.Helper()
	v := b.m.View()
	all := append(fsm.ClusterLimits(v), fsm.TenantLimits(v, v.Wall(), v.Tenants()...)...)
	i := slices.IndexFunc(all, func(u fsm.LimitUse) bool { return u.Name == name && u.Tenant == tenant })
	if i < 0 {
		b.t.Fatalf("there is no limit %s for the tenant %q: %v", name, tenant, all)
	}
	return all[i]
}

// The reported limits must be those at which the rules refuse runs.
func TestLimitIsNearlyUsedUpWhenRunsAreRefused(t *testing.T) {
	runs, bytes := int64(50), int64(50_000)
	for name, c := range map[string]struct {
		settings      *limpetv1.Settings
		own           *limpetv1.TenantLimits
		otherTenant   bool
		tenant, limit string
	}{
		"runs of the cluster":  {settings: &limpetv1.Settings{MaxLiveRuns: 50}, limit: "max-live-runs"},
		"bytes of the cluster": {settings: &limpetv1.Settings{MaxLiveBytes: 50_000}, limit: "max-live-bytes"},
		"runs of the tenant":   {own: &limpetv1.TenantLimits{LiveRuns: &runs}, tenant: "default", limit: "live-runs"},
		"bytes of the tenant":  {own: &limpetv1.TenantLimits{LiveBytes: &bytes}, tenant: "default", limit: "live-bytes"},
		"share of the runs":    {settings: &limpetv1.Settings{MaxLiveRuns: 110}, otherTenant: true, tenant: "default", limit: "live-runs"},
		"share of the bytes":   {settings: &limpetv1.Settings{MaxLiveBytes: 110_000}, otherTenant: true, tenant: "default", limit: "live-bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			start := func(tenant string) *fsm.Refusal {
				return b.apply(b.tenantRunsCommand(tenant, &limpetv1.RunSpec{Input: []byte(`"` + strings.Repeat("x", 998) + `"`)})).Refusal
			}
			b.apply(b.tenantWorkflowCommand(testTenant))
			if c.settings != nil {
				b.apply(settingsCommand(c.settings))
			} else {
				b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: c.own}))
			}
			if c.otherTenant {
				other := b.createTenant("other", nil)
				b.apply(b.tenantWorkflowCommand(other))
				for range 10 {
					if refusal := start(other); refusal != nil {
						t.Fatal(refusal)
					}
				}
			}
			accepted := 0
			for ; start(testTenant) == nil && accepted < 100; accepted++ {
				if got, want := b.limitUse(c.tenant, c.limit).Percent(), 2*(accepted+1); got < want-4 || got > want+4 {
					t.Fatalf("after %d runs, %d%% are in use, want about %d%%", accepted+1, got, want)
				}
			}
			if got := b.limitUse(c.tenant, c.limit); got.Percent() < 96 || accepted > 51 {
				t.Errorf("after %d runs, the next is refused at %+v", accepted, got)
			}
		})
	}
}

func TestUseOfTheLimitOnNewRuns(t *testing.T) {
	b := newTestCluster(t)
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{NewRuns: new(int64(10))}}), b.tenantWorkflowCommand(testTenant))
	for range 15 {
		b.advance(time.Second)
		b.apply(b.tenantRunsCommand(testTenant, runSpecs(9)...))
	}
	if got := b.limitUse("default", "new-runs"); got.Used != 9 || got.Max != 10 {
		t.Errorf("with 9 runs per second, the use is %+v", got)
	}
	b.advance(10 * time.Second)
	if got := b.limitUse("default", "new-runs"); got.Used != 0 {
		t.Errorf("after a pause, the use is %+v", got)
	}
	if own := fsm.OwnLimits(b.m.View(), 0, b.m.View().Tenants()[0]); len(own) != 1 || own[0].Name != "new-runs" {
		t.Errorf("the tenant itself sees %+v, want only new-runs", own)
	}
}

func TestClosestToLimits(t *testing.T) {
	use := func(name, tenant string, used, limit int) fsm.LimitUse {
		return fsm.LimitUse{Name: name, Tenant: tenant, Used: used, Max: limit}
	}
	got := fsm.ClosestToLimits([]fsm.LimitUse{
		use("a", "half", 5, 10), use("a", "huge", math.MaxInt/4*3, math.MaxInt), use("a", "over", 1, 0), use("a", "", 0, 10),
		use("b", "idle", 0, 0), use("b", "low", 2, 10), use("b", "lower", 1, 10),
	}, 2)
	want := []fsm.LimitUse{use("a", "", 0, 10), use("a", "over", 1, 0), use("a", "huge", math.MaxInt/4*3, math.MaxInt), use("b", "low", 2, 10)}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
