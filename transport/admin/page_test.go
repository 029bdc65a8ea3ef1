package admin_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

type page struct {
	ids        []string
	more       bool
	nextCursor string
}

func pageOf[T any](rows []T, id func(T) string, more bool, next string) page {
	p := page{more: more, nextCursor: next}
	for _, x := range rows {
		p.ids = append(p.ids, id(x))
	}
	return p
}

// wantPages reads a list in pages of the given size. Together, the pages must contain exactly the rows in whole, in the
// same order.
func wantPages(t *testing.T, whole []string, size int, list func(limit int32, cursor string) (page, error)) {
	t.Helper()
	var got []string
	for cursor, number := "", 0; ; number++ {
		p, err := list(int32(size), cursor)
		if err != nil || len(p.ids) > size || p.more != (p.nextCursor != "") || p.more && len(p.ids) < size || number > len(whole) {
			t.Fatalf("page %d with limit %d: got %d rows, more = %v, next = %q, error %v", number, size, len(p.ids), p.more, p.nextCursor, err)
		}
		got = append(got, p.ids...)
		if cursor = p.nextCursor; !p.more {
			break
		}
	}
	if !slices.Equal(got, whole) {
		t.Errorf("pages with limit %d: got\n%q, want\n%q", size, got, whole)
	}
}

// propose applies a command that must not be refused.
func (b *testCluster) propose(t *testing.T, cmd *limpetv1.Command) {
	t.Helper()
	if res := b.cluster.Propose(t, cmd); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
}

// registerWorkers registers workers without a stream, and returns their sorted ids.
func (b *testCluster) registerWorkers(t *testing.T, tenant state.TenantID, name string, number int) (ids []string) {
	t.Helper()
	for i := range number {
		ids = append(ids, uuid.NewString())
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: string(tenant), WorkerId: ids[i], Name: name, Actions: []string{"w:w"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 10}},
		}}})
	}
	slices.Sort(ids)
	return ids
}

// startPinnedRuns starts one run for each of the workers, and returns the ids of the runs. An empty worker means any
// worker.
func (b *testCluster) startPinnedRuns(t *testing.T, tenant state.TenantID, workflow string, workers ...string) (ids []string) {
	t.Helper()
	cmd := &limpetv1.TriggerRuns{TenantId: string(tenant)}
	for _, w := range workers {
		ids = append(ids, uuid.NewString())
		cmd.Runs = append(cmd.Runs, &limpetv1.RunSpec{RunId: ids[len(ids)-1], Workflow: workflow, DesiredWorker: w})
	}
	b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: cmd}})
	return ids
}

// putStickyWorkflows registers the workflows soft and hard, which have these sticky strategies.
func (b *testCluster) putStickyWorkflows(t *testing.T, tenant state.TenantID) {
	t.Helper()
	for name, strategy := range map[string]limpetv1.Strategy{"soft": limpetv1.Strategy_STRATEGY_SOFT, "hard": limpetv1.Strategy_STRATEGY_HARD} {
		def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: name, Sticky: strategy, Tasks: []*limpetv1.TaskDefinition{{Name: "w", Action: "w:w"}}})
		if err != nil {
			t.Fatal(err)
		}
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: string(tenant), WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: def,
		}}})
	}
}

// A worker can have more pins than fit on a page. In an earlier build, the next page started again with the worker's
// first pin.
func TestPagesOfPins(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		type pinned struct{ worker, run, strategy string }
		var all []pinned
		other := b.cluster.AddTenant(t, "other")
		workers := b.registerWorkers(t, b.cluster.Tenant, "gpu", 4)
		for _, tenant := range []state.TenantID{b.cluster.Tenant, other} {
			b.putStickyWorkflows(t, tenant)
			own := workers
			if tenant == other { // the workers of both tenants have random ids, so the list must skip those of the other tenant in between
				own = b.registerWorkers(t, other, "gpu", 4)
			}
			for i, number := range []int{5, 0, 1, 4} {
				for _, strategy := range []string{"hard", "soft"} {
					for _, run := range b.startPinnedRuns(t, tenant, strategy, slices.Repeat(own[i:i+1], number)...) {
						if tenant != other {
							all = append(all, pinned{own[i], run, strategy})
						}
					}
				}
			}
		}
		slices.SortFunc(all, func(a, b pinned) int { return cmp.Or(cmp.Compare(a.worker, b.worker), cmp.Compare(a.run, b.run)) })
		for _, worker := range append([]string{""}, workers...) {
			for _, strategy := range []string{"", "hard", "SOFT"} {
				var whole []string
				for _, p := range all {
					if (worker == "" || p.worker == worker) && (strategy == "" || strings.EqualFold(strategy, p.strategy)) {
						whole = append(whole, p.run)
					}
				}
				for size := range len(whole) + 1 {
					wantPages(t, whole, size+1, func(limit int32, cursor string) (page, error) {
						got, err := b.admin.ListPins(b.ctx, &limpetv1.ListPinsRequest{Worker: worker, Strategy: strategy, Limit: limit, Cursor: cursor})
						return pageOf(got.GetPins(), (*limpetv1.PinInfo).GetRunId, got.GetMore(), got.GetNext()), err
					})
				}
			}
		}
	})
}

func TestPagesOfRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		workers := b.registerWorkers(t, b.cluster.Tenant, "gpu", 2)
		var memory, history []string
		end := func(ids ...string) {
			b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(b.cluster.Tenant), Ids: ids}}})
		}
		old := b.startPinnedRuns(t, b.cluster.Tenant, "soft", slices.Repeat(workers, 4)...)
		for i, id := range []string{old[5], old[1], old[6], old[2], old[0]} { // the runs don't end in the order of their creation, and some end at the same time
			end(id)
			if i%2 == 1 {
				b.cluster.Advance(time.Second)
			}
		}
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
			Settings: &limpetv1.Settings{RetentionAge: 1, ExecutionTimeout: int64(time.Hour), ScheduleTimeout: int64(time.Hour)},
		}}})
		b.cluster.Advance(time.Minute)
		young := b.startPinnedRuns(t, b.cluster.Tenant, "hard", slices.Repeat(workers, 3)...)
		end(young[1], young[4]) // these two runs have finished, but are still in memory
		for r := range b.cluster.View().Runs(true) {
			memory = append(memory, string(r.ID))
		}
		if err := b.node.PastRuns(func(a *state.Archived) bool { history = append(history, string(a.Run.ID)); return true }); err != nil {
			t.Fatal(err)
		}
		if len(memory) != 9 || len(history) != 5 {
			t.Fatalf("got %d runs in memory and %d in the history, want 9 and 5", len(memory), len(history))
		}
		among := func(some ...string) (out []string) {
			return slices.DeleteFunc(slices.Concat(memory, history), func(id string) bool { return !slices.Contains(some, id) })
		}
		for _, c := range []struct {
			name  string
			r     *limpetv1.ListRunsRequest
			whole []string
		}{
			{"all runs", &limpetv1.ListRunsRequest{}, slices.Concat(memory, history)},
			{"of a workflow", &limpetv1.ListRunsRequest{Workflow: "soft"}, among(old...)},
			{"cancelled", &limpetv1.ListRunsRequest{Status: "cancelled"}, among(append(history, young[1], young[4])...)},
			{"queued", &limpetv1.ListRunsRequest{Status: "queued"}, among(old[3], old[4], old[7], young[0], young[2], young[3], young[5])},
			{"of a worker", &limpetv1.ListRunsRequest{Worker: workers[1], Status: "queued"}, among(old[3], old[7], young[3], young[5])},
			{"recent", &limpetv1.ListRunsRequest{SinceSeconds: 10}, among(young...)},
		} {
			t.Log(c.name)
			for size := range len(c.whole) + 1 {
				wantPages(t, c.whole, size+1, func(limit int32, cursor string) (page, error) {
					r := proto.CloneOf(c.r)
					r.Limit, r.Cursor = limit, cursor
					got, err := b.admin.ListRuns(b.ctx, r)
					return pageOf(got.GetRuns(), (*limpetv1.RunInfo).GetId, got.GetMore(), got.GetNext()), err
				})
			}
		}
	})
}

// The service reads workers in batches of 500. So the test uses page sizes around the ends of the batches.
func TestPagesOfWorkers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		other := b.cluster.AddTenant(t, "other")
		all := b.registerWorkers(t, b.cluster.Tenant, "gpu-1", 1005)
		few := []string{all[0], all[499], all[500], all[999], all[1000], all[1004]}
		b.registerWorkers(t, other, "gpu-1", 5)
		for _, id := range few {
			if _, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{Worker: id, Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED}); err != nil {
				t.Fatal(err)
			}
		}
		for _, c := range []struct {
			state string
			whole []string
			sizes []int
		}{{"", all, []int{499, 500, 501, 1004, 1005, 1006}}, {"paused", few, []int{1, 2, 3, 4, 5, 6, 7}}} {
			for _, size := range c.sizes {
				wantPages(t, c.whole, size, func(limit int32, cursor string) (page, error) {
					got, err := b.admin.ListWorkers(b.ctx, &limpetv1.ListWorkersRequest{State: c.state, Limit: limit, Cursor: cursor})
					return pageOf(got.GetWorkers(), (*limpetv1.WorkerInfo).GetId, got.GetMore(), got.GetNext()), err
				})
			}
		}
	})
}

// These lists have a limit, but no further pages. They must return the first rows, and report whether there are more.
func TestListsWithoutCursor(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "x", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "x", Action: "x:x"}}})
		const number = 4
		var schedules, filters, limits, hooks, acts []string
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		for i := range number {
			for _, workflow := range []string{"w", "x"} {
				name := fmt.Sprint(workflow, i)
				schedule, err := b.admin.CreateSchedule(b.ctx, &limpetv1.CreateScheduleRequest{Workflow: workflow, Name: name, Cron: "0 0 * * *"})
				must(err)
				filter, err := b.admin.CreateFilter(b.ctx, &limpetv1.CreateFilterRequest{Workflow: workflow, Scope: name, Expression: "true"})
				must(err)
				_, err = b.admin.PutRateLimit(b.ctx, &limpetv1.PutRateLimitRequest{Key: name, Limit: 5, Window: "hour"})
				must(err)
				_, err = b.admin.CreateWebhook(b.ctx, &limpetv1.CreateWebhookRequest{Name: name, Source: "GENERIC", EventKey: "'a'", AuthType: "API_KEY", Header: "x-key", Secret: "0123456789abcdef0123456789abcdef"})
				must(err)
				limits, hooks = append(limits, name), append(hooks, name)
				if workflow == "w" {
					schedules, filters = append([]string{schedule.GetSchedule().GetId()}, schedules...), append([]string{filter.GetFilter().GetId()}, filters...)
				}
			}
		}
		slices.Sort(limits)
		slices.Sort(hooks)
		for _, a := range b.cluster.View().Audits(b.cluster.Tenant, 0) {
			acts = append(acts, fmt.Sprint(a.Seq))
		}
		for name, c := range map[string]struct {
			whole []string
			list  func(limit int32) (page, error)
		}{
			"schedules": {schedules, func(limit int32) (page, error) {
				got, err := b.admin.ListSchedules(b.ctx, &limpetv1.ListSchedulesRequest{Workflow: "W", Kind: "cron", Limit: limit})
				return pageOf(got.GetSchedules(), (*limpetv1.ScheduleInfo).GetId, got.GetMore(), ""), err
			}},
			"filters": {filters, func(limit int32) (page, error) {
				got, err := b.admin.ListFilters(b.ctx, &limpetv1.ListFiltersRequest{Workflow: "W", Limit: limit})
				return pageOf(got.GetFilters(), (*limpetv1.FilterInfo).GetId, got.GetMore(), ""), err
			}},
			"rate limits": {limits[:number], func(limit int32) (page, error) {
				got, err := b.admin.ListRateLimits(b.ctx, &limpetv1.ListRateLimitsRequest{Search: "w", Limit: limit})
				return pageOf(got.GetRateLimits(), (*limpetv1.RateLimitInfo).GetKey, got.GetMore(), ""), err
			}},
			"webhooks": {hooks, func(limit int32) (page, error) {
				got, err := b.admin.ListWebhooks(b.ctx, &limpetv1.ListWebhooksRequest{Limit: limit})
				return pageOf(got.GetWebhooks(), (*limpetv1.WebhookInfo).GetName, got.GetMore(), ""), err
			}},
			"acts": {acts, func(limit int32) (page, error) {
				got, err := b.admin.ListAudit(b.ctx, &limpetv1.ListAuditRequest{Limit: limit})
				return pageOf(got.GetActs(), func(a *limpetv1.AuditInfo) string { return fmt.Sprint(a.GetSeq()) }, int(limit) < len(acts), ""), err
			}},
			"events": {acts, func(limit int32) (page, error) {
				got, err := b.admin.ListEvents(b.ctx, &limpetv1.ListEventsRequest{Types: []string{"act"}, Limit: limit})
				return pageOf(got.GetEvents(), func(e *limpetv1.ClusterEvent) string { return fmt.Sprint(e.GetSeq()) }, int(limit) < len(acts), ""), err
			}},
		} {
			for size := 1; size <= len(c.whole)+1; size++ {
				got, err := c.list(int32(size))
				if err != nil || !slices.Equal(got.ids, c.whole[:min(size, len(c.whole))]) || got.more != (size < len(c.whole)) {
					t.Errorf("%d %s of %q: got %q, more = %v, error %v", size, name, c.whole, got.ids, got.more, err)
				}
			}
		}
		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		if got, err := b.admin.ListRateLimits(other, &limpetv1.ListRateLimitsRequest{}); err != nil || len(got.GetRateLimits()) != 0 {
			t.Errorf("another tenant: got %v, error %v; want no rate limits", got, err)
		}
	})
}

// One call checks a limited number of runs. If none of them matches the filter, the page is empty, and the next call
// must continue after them.
func TestListRunsContinuesAfterEmptyPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		oldest := b.startRuns(t, "w", 1, `{"user":"7"}`)
		b.startRuns(t, "w", 18_500, "")
		r := &limpetv1.ListRunsRequest{Metadata: "user=7"}
		var got []string
		for range 2 {
			page, err := b.admin.ListRuns(b.ctx, r)
			if err != nil || page.GetMore() != (len(page.GetRuns()) == 0) {
				t.Fatalf("cursor %q: got %v, error %v", r.GetCursor(), page, err)
			}
			for _, run := range page.GetRuns() {
				got = append(got, run.GetId())
			}
			r.Cursor = page.GetNext()
		}
		if !slices.Equal(got, oldest) {
			t.Errorf("got runs %q from two calls, want %q", got, oldest)
		}
	})
}
