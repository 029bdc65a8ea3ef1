package admin_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// BenchmarkKeysByLastUse measures the first page of 200,000 resident keys. Later names have later times, which is the worst case.
func BenchmarkKeysByLastUse(b *testing.B) {
	c := transporttest.New(b, transporttest.Config{})
	ctx := auth.WithClaims(b.Context(), &auth.Claims{Tenant: c.Tenant, Role: auth.RoleAdmin})
	s := admin.New(admin.Config{Backend: c.Nodes[0], Hub: c.Nodes[0].Hub, Now: c.Wall})
	for part := range 200 {
		if _, err := s.ImportStoredKeys(ctx, manyKeys(fmt.Sprintf("%03d-", part), 1000)); err != nil {
			b.Fatal(err)
		}
		c.Advance(time.Second)
	}
	for b.Loop() {
		if page, err := s.ListStickyKeys(ctx, &limpetv1.ListStickyKeysRequest{ByLastUse: true, Limit: 25}); len(page.GetKeys()) != 25 {
			b.Fatal(page, err)
		}
	}
}

// BenchmarkLists measures the lists that open dashboards request every second. The cluster has 10,000 workers and
// 100,000 unfinished runs, 50,000 of them with a pin.
func BenchmarkLists(b *testing.B) {
	c := transporttest.New(b, transporttest.Config{Decide: func(state.View, state.Instant) []fsm.Command { return nil }})
	n := c.Nodes[0]
	workers := fillCluster(b, c)
	ctx := auth.WithClaims(b.Context(), &auth.Claims{Tenant: c.Tenant, Role: auth.RoleAdmin})
	s := admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: c.Wall})
	for name, call := range map[string]func() (proto.Message, error){
		"overview": func() (proto.Message, error) {
			return admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: c.Wall, Explainer: explain.Explainer{}, Nodes: func(context.Context) []clusterapi.NodeStatus { return nil }}).GetOverview(ctx, &limpetv1.GetOverviewRequest{})
		},
		"runs": func() (proto.Message, error) { return s.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: 100}) },
		"runs/none": func() (proto.Message, error) {
			return s.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: 100, Status: "failed"})
		},
		"runs/waiting": func() (proto.Message, error) {
			return s.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: 100, Status: "waiting"})
		},
		"runs/worker": func() (proto.Message, error) {
			return s.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: 100, Worker: workers[0]})
		},
		"runs/meta": func() (proto.Message, error) {
			return s.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: 100, Metadata: "a=b"})
		},
		"workers": func() (proto.Message, error) { return s.ListWorkers(ctx, &limpetv1.ListWorkersRequest{Limit: 100}) },
		"workers/name": func() (proto.Message, error) {
			return s.ListWorkers(ctx, &limpetv1.ListWorkersRequest{Limit: 100, Name: "nobody"})
		},
		"pins": func() (proto.Message, error) { return s.ListPins(ctx, &limpetv1.ListPinsRequest{Limit: 1000}) },
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				m, err := call()
				if err != nil {
					b.Fatal(err)
				}
				b.ReportMetric(float64(proto.Size(m)), "B/answer")
			}
		})
	}
}

// fillCluster creates the workers and runs of the benchmark, and returns the ids of the workers.
func fillCluster(b *testing.B, c *transporttest.Cluster) (workers []string) {
	b.Helper()
	const all, runs, batch = 10_000, 100_000, 1000
	propose := func(cmd *limpetv1.Command) {
		if res := c.Propose(b, cmd); res.Refusal != nil {
			b.Fatal(res.Refusal)
		}
	}
	def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Sticky: limpetv1.Strategy_STRATEGY_HARD, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
	if err != nil {
		b.Fatal(err)
	}
	propose(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: string(c.Tenant), WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: def}}})
	for i := range all {
		workers = append(workers, uuid.NewString())
		propose(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: string(c.Tenant), WorkerId: workers[i], Name: fmt.Sprint("gpu-", i), Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 10}}}}})
	}
	for i := 0; i < runs; i += batch {
		list := make([]*limpetv1.RunSpec, batch)
		for k := range list {
			list[k] = &limpetv1.RunSpec{RunId: uuid.Must(uuid.NewV7()).String(), Workflow: "w", Metadata: []byte(`{"user":"ada","region":"eu"}`)}
			if k%2 == 0 {
				list[k].DesiredWorker = workers[(i+k)%all]
			}
		}
		propose(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: string(c.Tenant), Runs: list}}})
	}
	return workers
}

// BenchmarkCreateCron measures the creation of a cron with a name. The time must not depend on the number of other
// crons.
func BenchmarkCreateCron(b *testing.B) {
	for _, others := range []int{1000, 10_000, 100_000} {
		b.Run(fmt.Sprintf("crons=%d", others), func(b *testing.B) {
			c := transporttest.New(b, transporttest.Config{})
			n := c.Nodes[0]
			n.Client(b).PutWorkflow(b, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "w:a"}}})
			for range others / 100 {
				put := &limpetv1.PutSchedules{TenantId: string(c.Tenant)}
				for range 100 {
					put.Schedules = append(put.Schedules, &limpetv1.ScheduleSpec{Id: uuid.NewString(), Workflow: "w", Name: uuid.NewString(), Cron: "@daily"})
				}
				c.Propose(b, &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: put}})
			}
			ctx := auth.WithClaims(b.Context(), &auth.Claims{Tenant: c.Tenant, Role: auth.RoleAdmin})
			s := admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: c.Wall})
			for b.Loop() {
				if _, err := s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", Name: uuid.NewString(), Cron: "@daily"}); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
