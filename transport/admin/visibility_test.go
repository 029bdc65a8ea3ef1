package admin_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/timeline"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestCallersSeeOnlyTheirEvents(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		other := b.cluster.AddTenant(t, "other") // creating a tenant adds an entry to the audit log
		line := timeline.New(b.cluster.Wall)
		for i, of := range []state.TenantID{"", b.cluster.Tenant, other} {
			line.RecordEntry(state.Stamp{Wall: b.cluster.Wall().UnixNano()}, nil, []fsm.News{{Kind: fsm.LeaseLost, Seq: state.Seq(1000 + i), Tenant: of, Worker: state.WorkerID([]string{"cluster", "own", "other"}[i])}})
		}
		s := admin.New(admin.Config{Backend: b.node, Hub: b.node.Hub, Now: b.cluster.Wall, Timeline: line})
		for _, c := range []struct {
			name   string
			tenant state.TenantID
			role   auth.Role
			r      *limpetv1.ListEventsRequest
			want   []string
		}{
			{"the operator", b.cluster.Tenant, auth.RoleAdmin, &limpetv1.ListEventsRequest{}, []string{"own", "cluster", "act"}},
			{"the operator, with a type", b.cluster.Tenant, auth.RoleAdmin, &limpetv1.ListEventsRequest{Types: []string{"lease"}}, []string{"own", "cluster"}},
			{"the operator, after an event", b.cluster.Tenant, auth.RoleAdmin, &limpetv1.ListEventsRequest{After: 1000}, []string{"own"}},
			{"the operator, after the audit entry", b.cluster.Tenant, auth.RoleAdmin, &limpetv1.ListEventsRequest{After: uint64(b.cluster.View().Audits(b.cluster.Tenant, 1)[0].Seq)}, []string{"own", "cluster"}},
			{"the operator, with a limit", b.cluster.Tenant, auth.RoleAdmin, &limpetv1.ListEventsRequest{Limit: 1}, []string{"own"}},
			{"a reader", b.cluster.Tenant, auth.RoleRead, &limpetv1.ListEventsRequest{}, []string{"own", "cluster"}},
			{"an admin of another tenant", other, auth.RoleAdmin, &limpetv1.ListEventsRequest{}, []string{"other"}},
		} {
			got, err := s.ListEvents(auth.WithClaims(t.Context(), &auth.Claims{Tenant: c.tenant, Role: c.role}), c.r)
			if err != nil {
				t.Fatal(err)
			}
			var seen []string
			for _, e := range got.GetEvents() {
				if e.GetType() == "act" {
					seen = append(seen, "act")
				} else {
					seen = append(seen, e.GetSubject())
				}
			}
			if !slices.Equal(seen, c.want) {
				t.Errorf("%s: got events %q, want %q", c.name, seen, c.want)
			}
		}
	})
}

// slowExplainer is an explainer that takes a second for each list, so that the lists are cached.
type slowExplainer struct{ explain.Explainer }

func (slowExplainer) Waiting(_ state.View, tenant state.TenantID, code string, limit int) *limpetv1.ListWaitingResponse {
	time.Sleep(time.Second)
	return &limpetv1.ListWaitingResponse{Groups: []*limpetv1.WaitingGroup{{Code: fmt.Sprint(tenant, " ", code, " ", limit)}}}
}

// The service caches lists of waiting task runs for all callers. A cached list must only be used for the same request
// of the same tenant.
func TestWaitingListsAreCachedByRequestAndTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		synctest.Wait() // wait until the node's server has started
		s := admin.New(admin.Config{Backend: c.Nodes[0], Hub: c.Nodes[0].Hub, Now: c.Wall, Explainer: slowExplainer{}})
		for _, r := range []*limpetv1.ListWaitingRequest{{Limit: 5}, {Limit: 6}, {Limit: 5, Code: "slots_full"}} {
			for _, tenant := range []state.TenantID{"t", "u"} {
				ctx := auth.WithClaims(context.Background(), &auth.Claims{Tenant: tenant, Role: auth.RoleRead})
				for range 2 {
					got, err := s.ListWaiting(ctx, r)
					if want := fmt.Sprint(tenant, " ", map[bool]string{true: "SLOTS_FULL"}[r.GetCode() != ""], " ", r.GetLimit()); err != nil || got.GetGroups()[0].GetCode() != want {
						t.Errorf("request %q: got %v, error %v", want, got, err)
					}
				}
			}
		}
	})
}

// The history contains the runs of all tenants. A caller must find only the runs of its own tenant.
func TestHistoryIsVisibleOnlyToItsTenant(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		run := b.startPinnedRuns(t, b.cluster.Tenant, "soft", "")[0]
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(b.cluster.Tenant), Ids: []string{run}}}})
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{RetentionAge: 1}}}})
		b.cluster.Advance(time.Minute)
		if _, ok := b.cluster.View().Run(state.RunID(run)); ok {
			t.Fatal("the finished run is still in the state")
		}
		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		for _, c := range []struct {
			ctx   context.Context //nolint:containedctx // contains the claims of the caller
			knows bool
		}{{b.ctx, true}, {other, false}} {
			_, got := b.admin.GetRun(c.ctx, &limpetv1.GetRunRequest{Id: run})
			_, log := b.admin.ListLogs(c.ctx, &limpetv1.ListLogsRequest{Run: run})
			_, why := b.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: run})
			_, task := b.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: run, Kind: "task"})
			_, whole := b.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: run, Kind: "run"})
			for i, err := range []error{got, log, why, task, whole} {
				if (err == nil) != c.knows {
					t.Errorf("call %d, run belongs to the caller's tenant: %v: got error %v", i, c.knows, err)
				}
			}
			if list, err := b.admin.ListRuns(c.ctx, &limpetv1.ListRunsRequest{}); err != nil || (len(list.GetRuns()) == 1) != c.knows {
				t.Errorf("ListRuns, run belongs to the caller's tenant: %v: got %v, error %v", c.knows, list, err)
			}
		}
	})
}
