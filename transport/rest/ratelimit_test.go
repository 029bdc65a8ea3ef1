package rest_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestListRateLimitsInOrder(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client, ctx := b.node.Client(t), transporttest.Context(t)
		for _, x := range []*compat.PutRateLimitRequest{
			{Key: "api:c", Limit: 30, Duration: compat.RateLimitDuration_HOUR}, {Key: "api:a", Limit: 20, Duration: compat.RateLimitDuration_DAY}, {Key: "db", Limit: 10, Duration: compat.RateLimitDuration_SECOND},
		} {
			if _, err := client.Workflows.PutRateLimit(ctx, x); err != nil {
				t.Fatal(err)
			}
		}
		until := b.cluster.Wall().Add(time.Hour)
		if _, err := client.Workflows.PauseRateLimit(ctx, &compat.PauseRateLimitRequest{Key: "db", PausedUntil: timestamppb.New(until)}); err != nil {
			t.Fatal(err)
		}
		flow := oneTaskWorkflow()
		flow.Tasks[0].RateLimits = []*compatv1.CreateTaskRateLimit{{Key: "api:c", Units: new(int32(25))}}
		client.PutWorkflow(t, flow)
		stream := client.Listen(t, client.Register(t, workerRequest("one", "w:w")))
		client.Trigger(t, runRequest())
		stream.Next(t)
		began := b.cluster.Wall()
		type row struct {
			TenantID, Key, Window   string
			LimitValue, Value       int
			LastRefill, PausedUntil time.Time
		}
		path := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/rate-limits"
		var got struct {
			Rows       []row
			Pagination struct {
				Pages int `json:"num_pages"`
			}
		}
		list := func(query string) string {
			t.Helper()
			got.Rows = nil
			b.get(path+"?"+query, &got)
			var keys []string
			for _, r := range got.Rows {
				keys = append(keys, r.Key)
			}
			return strings.Join(keys, " ")
		}
		for query, want := range map[string]string{
			"": "api:a api:c db", "orderByDirection=desc": "db api:c api:a", "orderByField=value": "api:c db api:a", "orderByField=limitValue&orderByDirection=DESC": "api:c api:a db",
			"search=api": "api:a api:c", "limit=2": "api:a api:c", "limit=2&offset=2": "db", "offset=3": "",
		} {
			if keys := list(query); keys != want {
				t.Errorf("%q lists %q, want %q", query, keys, want)
			}
		}
		list("limit=2")
		if pages := got.Pagination.Pages; pages != 2 {
			t.Errorf("got %d pages, want 2", pages)
		}
		list("")
		tenant := string(b.cluster.Tenant)
		for i, want := range []row{
			{tenant, "api:a", "1 DAY", 20, 20, began, time.Time{}}, {tenant, "api:c", "1 HOUR", 30, 5, began, time.Time{}}, {tenant, "db", "1 SECOND", 10, 10, began, until},
		} {
			if got.Rows[i] != want {
				t.Errorf("the limit is %+v, want %+v", got.Rows[i], want)
			}
		}
		wantError(t, b.do(http.MethodGet, path+"?orderByField=window", ""), invalidValue("orderByField", "window"))
		if w := b.do(http.MethodDelete, path+"?key=db", ""); w.Code != http.StatusNoContent || list("") != "api:a api:c" {
			t.Errorf("the deletion gets %d %s, and the list is %v afterwards; want status 204, and the keys a and c", w.Code, w.Body, got.Rows)
		}
	})
}
