package call_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"google.golang.org/protobuf/testing/protocmp"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestTenantFindsOnlyItsOwnObjects(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		client := c.Nodes[0].Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		d, ctx := &call.Cluster{Backend: c.Nodes[0]}, transporttest.Context(t)
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		schedules, err := d.PutSchedules(ctx, c.Tenant, "", &limpetv1.ScheduleSpec{Workflow: "w", Cron: "* * * * *"}, &limpetv1.ScheduleSpec{Workflow: "w", Due: 1 << 62})
		must(err)
		if len(schedules) != 2 || schedules[0].Cron == "" || schedules[1].Due != 1<<62 {
			t.Errorf("got schedules %+v", schedules)
		}
		filter, err := d.PutFilter(ctx, c.Tenant, &limpetv1.PutFilter{Workflow: "w", Scope: new("s"), Expression: new("true")})
		must(err)
		event := uuid.NewString()
		c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: string(c.Tenant), Events: []*limpetv1.Event{{Id: event, Key: "k", Payload: []byte("{}")}}}}})
		must(d.PutRateLimit(ctx, c.Tenant, "", "k", 5, time.Hour))
		late := c.Wall().Add(time.Hour).UnixNano()
		for _, until := range []int64{late, late - int64(time.Minute)} {
			if got, err := d.PauseRateLimit(ctx, c.Tenant, "", "k", until); err != nil || got != late {
				t.Errorf("a pause until %d ends at %d, %v", until, got, err)
			}
		}
		other := c.AddTenant(t, "other")
		for name, find := range map[string]func(state.TenantID) (string, error){
			"schedule": func(t state.TenantID) (string, error) {
				x, err := d.Schedule(ctx, t, string(schedules[0].ID))
				if err != nil {
					return "", err
				}
				return string(x.ID), nil
			},
			"filter": func(t state.TenantID) (string, error) {
				x, err := d.Filter(ctx, t, string(filter.ID))
				if err != nil {
					return "", err
				}
				return string(x.ID), nil
			},
			"event": func(t state.TenantID) (string, error) {
				_, x, err := d.Event(ctx, t, "id", event)
				if err != nil {
					return "", err
				}
				return x.ID, nil
			},
		} {
			if id, err := find(c.Tenant); err != nil || id == "" {
				t.Errorf("%s: the owner got %q, %v", name, id, err)
			}
			if _, err := find(other); !isNotFound(err) {
				t.Errorf("%s: another tenant got %v, want not found", name, err)
			}
		}
	})
}

func isNotFound(err error) bool {
	no, ok := apierror.RefusalOf(err)
	return ok && no.Code == fsm.CodeNotFound && no.Field == "id"
}

func TestTenantInfoReportsUsage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		client, made := c.Nodes[0].Client(t), c.Wall().UnixMilli()
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		for i := range 3 {
			id := uuid.NewString()
			c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: string(c.Tenant), WorkerId: id, Name: "w", Actions: []string{"w:w"}}}})
			if i == 0 {
				c.LoseLease(t, state.WorkerID(id), "gone")
			}
		}
		client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", AdditionalMetadata: new(`{"limpet.key":"chat/1"}`)})
		d := &call.Cluster{Backend: c.Nodes[0]}
		ctx := auth.WithClaims(transporttest.Context(t), &auth.Claims{Tenant: c.Tenant})
		limits := &limpetv1.TenantLimits{StoredBytes: new(int64(7)), LiveRuns: new(int64(1)), LiveBytes: new(int64(2)), NewRuns: new(int64(3)), StickyKeys: new(int64(4)), TopicBytes: new(int64(5)), TopicSeconds: new(int64(6))}
		second, err := d.CreateTenant(ctx, "", "second", limits)
		if err != nil {
			t.Fatal(err)
		}
		got, err := d.Tenants(ctx)
		if err != nil || len(got) != 2 {
			t.Fatal(got, err)
		}
		none := &limpetv1.TenantLimits{StoredBytes: new(int64(0)), LiveRuns: new(int64(0)), LiveBytes: new(int64(0)), NewRuns: new(int64(0)), StickyKeys: new(int64(0)), TopicBytes: new(int64(0)), TopicSeconds: new(int64(0))}
		want := []*limpetv1.TenantInfo{
			{Id: string(c.Tenant), Name: "default", CreatedMs: made, Limits: none, LiveRuns: 1, LiveBytes: got[0].GetLiveBytes(), StickyKeys: 1, Workflows: 1, Workers: 2, Operates: true},
			{Id: second.GetId(), Name: "second", CreatedMs: made, Limits: limits},
		}
		if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" || got[0].GetLiveBytes() == 0 {
			t.Error(diff)
		}
		for _, id := range []string{second.GetId(), uuid.NewString()} {
			if _, err := d.Tenants(auth.WithClaims(context.Background(), &auth.Claims{Tenant: state.TenantID(id)})); err == nil {
				t.Error("a tenant that doesn't operate the cluster got the list of tenants")
			}
		}
	})
}

func TestTriggerReportsKeyCollisions(t *testing.T) {
	n := &laggingNode{applied: fsm.NewMachine(), result: fsm.Result{IDs: []string{"a", "held", "c"}, Taken: []int{1}}}
	d := &call.Cluster{Backend: n}
	specs := []*limpetv1.RunSpec{{RunId: "a", Workflow: "u"}, {RunId: "b", Workflow: "v"}, {RunId: "c", Workflow: "w"}}
	_, err := d.TriggerAll(context.Background(), tenant, specs)
	e, ok := errors.AsType[*apierror.CollisionError](err)
	if !ok || e.Workflow != "v" || !e.IsBulkCall || !slices.Equal(e.Started, []string{"a", "c"}) || !slices.Equal(e.Collisions, []apierror.Collision{{RefusedRunID: "b", HolderRunID: "held"}}) {
		t.Errorf("got %+v, %v", e, err)
	}
	n.result = fsm.Result{IDs: []string{"a"}}
	if ids, err := d.TriggerAll(context.Background(), tenant, specs); err == nil {
		t.Errorf("got %q although the cluster started 1 of 3 runs", ids)
	}
	if id, err := d.Trigger(context.Background(), tenant, specs[0]); err != nil || id != "a" {
		t.Errorf("got run %q, %v", id, err)
	}
}
