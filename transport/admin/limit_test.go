package admin_test

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testkit"
)

// createObjects creates one object of each kind that the admin service lists with a limit: a run, a rate limit, a
// filter and so on. The names of the objects depend on i.
func (b *testCluster) createObjects(t *testing.T, tenant state.TenantID, i int) {
	t.Helper()
	b.cluster.Advance(time.Second)
	id, flow, key, parity, always := string(tenant), fmt.Sprint("flow-", i%2), "'k'", []string{"even", "odd"}[i%2], "true"
	def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: flow, Tasks: []*limpetv1.TaskDefinition{{Name: "w", Action: "w:w"}}})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []*limpetv1.Command{
		{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: id, WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: def}}},
		{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: id, Runs: []*limpetv1.RunSpec{{RunId: uuid.NewString(), Workflow: flow}}}}},
		{Kind: &limpetv1.Command_PutRateLimit{PutRateLimit: &limpetv1.PutRateLimit{TenantId: id, Key: fmt.Sprint(parity, i), Limit: int64(i + 1), Window: int64(time.Minute)}}},
		{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: id, Schedules: []*limpetv1.ScheduleSpec{
			{Id: uuid.NewString(), Workflow: flow, Name: fmt.Sprint("cron-", i), Cron: "@daily"},
			{Id: uuid.NewString(), Workflow: flow, Due: b.cluster.Wall().Add(time.Hour).UnixNano()},
		}}}},
		{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{TenantId: id, FilterId: uuid.NewString(), Workflow: flow, Scope: &parity, Expression: &always, Payload: []byte("{}")}}},
		{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
			TenantId: id, Name: fmt.Sprint("hook-", i), WebhookId: uuid.NewString(), Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC, EventKey: &key,
			Auth: &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "X-Key", Secret: []byte("sealed")},
		}}},
		{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{TenantId: id, Actor: "ops", Action: parity, Target: fmt.Sprint(i)}}},
	} {
		b.propose(t, c)
	}
}

// This test calls each list method of the admin service that accepts a limit, with and without filters. It tries all
// limits from 1 to one more than the number of rows. The lists must not contain rows of the other tenant.
func TestLimitReturnsFirstRows(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		other := b.cluster.AddTenant(t, "other")
		for i := range 6 {
			b.createObjects(t, other, i)
			b.createObjects(t, b.cluster.Tenant, i)
		}
		lists := map[string][]proto.Message{ // the first request for each list selects all rows, and the others select half of them
			"ListSchedules":  {&limpetv1.ListSchedulesRequest{}, &limpetv1.ListSchedulesRequest{Kind: "cron"}, &limpetv1.ListSchedulesRequest{Workflow: "FLOW-1"}},
			"ListFilters":    {&limpetv1.ListFiltersRequest{}, &limpetv1.ListFiltersRequest{Scope: "even"}, &limpetv1.ListFiltersRequest{Workflow: "flow-1"}},
			"ListRateLimits": {&limpetv1.ListRateLimitsRequest{}, &limpetv1.ListRateLimitsRequest{Search: "odd"}},
			"ListWebhooks":   {&limpetv1.ListWebhooksRequest{}},
			"ListAudit":      {&limpetv1.ListAuditRequest{}},
			"ListEvents":     {&limpetv1.ListEventsRequest{Types: []string{"act"}}},
			"ListRuns":       {&limpetv1.ListRunsRequest{}, &limpetv1.ListRunsRequest{Workflow: "flow-1"}},
		}
		elsewhere := []string{"ListWorkers", "ListPins", "ListWaiting", "ListLogs", "ListSteps"} // other tests check the limits of these methods
		service := reflect.ValueOf(b.admin)
		for method := range service.Type().Methods() {
			if !strings.HasPrefix(method.Name, "List") || method.Type.NumIn() != 3 || slices.Contains(elsewhere, method.Name) {
				continue
			}
			request, ok := reflect.TypeAssert[proto.Message](reflect.New(method.Type.In(2).Elem()))
			if !ok || request.ProtoReflect().Descriptor().Fields().ByName("limit") == nil {
				continue
			}
			requests := lists[method.Name]
			if requests == nil {
				t.Errorf("method %s is missing in this test: add it to lists", method.Name)
				continue
			}
			t.Log(method.Name)
			call := service.MethodByName(method.Name)
			whole, _ := callListMethod(b.ctx, t, call, requests[0], 1000)
			if len(whole) < 6 {
				t.Fatalf("got %d rows, want 6 or more", len(whole))
			}
			for i, r := range requests {
				all, _ := callListMethod(b.ctx, t, call, r, 1000)
				if i > 0 && (len(all) != len(whole)/2 || slices.ContainsFunc(all, func(row string) bool { return !slices.Contains(whole, row) })) {
					t.Errorf("%v: got %d rows, want half of %d:\n%s", r, len(all), len(whole), strings.Join(all, "\n"))
				}
				for limit := 1; limit <= len(all)+1; limit++ {
					got, more := callListMethod(b.ctx, t, call, r, limit)
					if want := all[:min(limit, len(all))]; !slices.Equal(got, want) {
						t.Errorf("%v with limit %d: got\n%s\nwant\n%s", r, limit, strings.Join(got, "\n"), strings.Join(want, "\n"))
					}
					if more != nil && *more != (limit < len(all)) {
						t.Errorf("%v with limit %d, for %d rows: got more = %t", r, limit, len(all), *more)
					}
				}
			}
		}
	})
}

// callListMethod calls a list method of the service with the given limit, and returns the rows. The result more is the value
// of the answer's field more, or nil if the answer doesn't have this field.
func callListMethod(ctx context.Context, t *testing.T, call reflect.Value, r proto.Message, limit int) (rows []string, more *bool) {
	t.Helper()
	r = proto.Clone(r)
	r.ProtoReflect().Set(r.ProtoReflect().Descriptor().Fields().ByName("limit"), protoreflect.ValueOfInt32(int32(limit)))
	out := call.Call([]reflect.Value{reflect.ValueOf(ctx), reflect.ValueOf(r)})
	if err, failed := reflect.TypeAssert[error](out[1]); failed {
		t.Fatalf("%v: %v", r, err)
	}
	message, ok := reflect.TypeAssert[proto.Message](out[0])
	if !ok {
		t.Fatalf("%v: got an answer of type %s, want a message", r, out[0].Type())
	}
	answer := message.ProtoReflect()
	fields := answer.Descriptor().Fields()
	list := answer.Get(fields.Get(0)).List()
	for i := range list.Len() {
		rows = append(rows, strings.Join(strings.Fields(protojson.Format(list.Get(i).Message().Interface())), " "))
	}
	if f := fields.ByName("more"); f != nil {
		more = new(answer.Get(f).Bool())
	}
	return rows, more
}
