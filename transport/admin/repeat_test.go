package admin_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// change is a call that changes an object, and the value that a field of the object must have afterwards.
type change struct{ method, query, want string }

// Each case makes its changes three times, with a snapshot before the last time. So it finds state that the first
// change leaves behind, and state that a snapshot loses.
func TestChangesCanBeUndoneAndRepeated(t *testing.T) {
	const worker, limit = "worker=gpu-1&mode=WORKER_MODE_", "key=api-0&"
	until := fmt.Sprint(time.Date(2030, 2, 1, 0, 0, 0, 0, time.UTC).UnixMilli())
	for name, c := range map[string]struct {
		list    // its options select the object
		field   string
		changes []change
	}{
		"mode of a worker": {list{method: "ListWorkers", options: "name=gpu-1", member: "workers"}, "mode", []change{
			{"SetMode", worker + "PAUSED", "paused"},
			{"SetMode", worker + "PAUSED", "paused"},
			{"SetMode", worker + "ACTIVE", "active"},
			{"SetMode", worker + "DRAINING", "draining"},
			{"SetMode", worker + "ACTIVE", "active"},
		}},
		"pause of a workflow": {list{method: "ListWorkflows", options: "name=mail", member: "workflows"}, "pause.crons", []change{
			{"PauseWorkflow", "workflow=mail&crons=drop", "drop"},
			{"PauseWorkflow", "workflow=mail", "queue"},
			{"UnpauseWorkflow", "workflow=mail", ""},
			{"UnpauseWorkflow", "workflow=mail", ""},
		}},
		"time limit of a pause": {list{method: "ListWorkflows", options: "name=mail", member: "workflows"}, "pause.queue_ttl", []change{
			{"PauseWorkflow", "workflow=mail&queue_ttl=5m", "5m0s"}, {"PauseWorkflow", "workflow=mail&queue_ttl=1h", "1h0m0s"}, {"PauseWorkflow", "workflow=mail", ""},
		}},
		"pause of a rate limit": {list{method: "ListRateLimits", options: "search=api-0", member: "rate_limits"}, "paused_until_ms", []change{
			{"PauseRateLimit", limit + "until_ms=" + until, until}, {"PauseRateLimit", limit + "until_ms=0", ""},
		}},
		"rate limit": {list{method: "ListRateLimits", options: "search=api-0", member: "rate_limits"}, "limit", []change{
			{"PutRateLimit", limit + "limit=3&window=hour", "3"}, {"PutRateLimit", limit + "limit=4&window=hour", "4"}, {"DeleteRateLimit", limit, ""},
		}},
		"cron": {list{method: "ListSchedules", options: "workflow=bill", member: "schedules"}, "enabled", []change{
			{"CreateSchedule", `workflow=bill&name=daily&cron=@daily&input={"id":"daily"}`, "true"},
			{"SetSchedule", "schedule=daily&enabled=false", ""},
			{"SetSchedule", "schedule=daily&enabled=true", "true"},
			{"DeleteSchedule", "schedule=daily", ""},
		}},
		"webhook": {list{method: "ListWebhooks", member: "webhooks"}, "name", []change{
			{"CreateWebhook", "name=a&source=generic&event_key='k'&auth_type=api_key&header=x-key&secret=0123456789abcdef", "a"}, {"DeleteWebhook", "name=a", "hook-0"},
		}},
		"token": {list{method: "ListTokens", member: "tokens"}, "state", []change{
			{"CreateToken", "name=ci", "holds"}, {"RevokeToken", "token=ci", "revoked"},
		}},
		"pin": {list{method: "ListRuns", options: "id_prefix={run}", member: "runs"}, "pinned_name", []change{
			{"MoveRunPin", "run_id={run}&worker=gpu-1&reason=test", "gpu-1"}, {"MoveRunPin", "run_id={run}&worker=gpu-0&reason=test", "gpu-0"},
		}},
		"status of a run": {list{method: "ListRuns", options: "id_prefix={run}", member: "runs"}, "status", []change{
			{"CancelRun", "id={run}", "CANCELLED"}, {"ReplayRun", "id={run}", "QUEUED"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				s := newSampleCluster(t)
				s.call("PauseWorkflow", "workflow=hard") // so that no worker gets the run
				withRun := strings.NewReplacer("{run}", s.call("TriggerRun", "workflow=hard&desired_worker=gpu-0").Text("id")).Replace
				for round := range 3 {
					if round == 2 {
						s.cluster.ReloadSnapshot(t)
					}
					for _, x := range c.changes {
						s.cluster.Advance(time.Second)
						s.call(x.method, withRun(x.query))
						rows := append(c.rowsIn(s.call(c.method, withRun(c.options))), row{})
						if got := rows[0].Text(c.field); got != x.want {
							t.Fatalf("round %d, after %s %s: %s is %q, want %q", round, x.method, x.query, c.field, got, x.want)
						}
					}
				}
			})
		})
	}
}

// withRequestID returns the operator's context for a call with a request ID. A repeated call needs a new context.
func (b *testCluster) withRequestID(method, id string) context.Context {
	claims, _ := auth.FromContext(b.ctx)
	return request.WithID(b.ctx, method, claims, id)
}

func TestFiltersAreDeletedOneByOne(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, l := newSampleCluster(t), &list{member: "filters"}
		for ids := transporttest.Column(l.rowsIn(s.call("ListFilters")), "id"); len(ids) > 0; {
			id := ids[len(ids)/2]
			deleted := s.call("DeleteFilter", "filter="+strings.ToUpper(id[:30]))
			ids = slices.DeleteFunc(ids, func(other string) bool { return other == id })
			if left := transporttest.Column(l.rowsIn(s.call("ListFilters")), "id"); deleted.Text("filter.id") != id || !slices.Equal(left, ids) {
				t.Fatalf("the deletion of %s returns %v and leaves %q, want %q", id, deleted, left, ids)
			}
			_, err := s.admin.DeleteFilter(s.ctx, &limpetv1.DeleteFilterRequest{Filter: id})
			transporttest.WantError(t, err, refusal(codes.NotFound, "filter", id))
		}
	})
}
