package dashboard_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// workflowWithTask returns a workflow with one task. If space is not empty, it has the sticky key of a method.
func workflowWithTask(name, task, space string) *compatv1.CreateWorkflowVersionRequest {
	w := &compatv1.CreateWorkflowVersionRequest{Name: name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: task, Action: name + ":" + task}}}
	if space != "" {
		w.Concurrency = &compatv1.Concurrency{
			Name: new("limpet.key." + space), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		}
	}
	return w
}

func TestPageLearnsWhetherItsTenantHasOnlyClasses(t *testing.T) {
	type workflows = []*compatv1.CreateWorkflowVersionRequest
	method, free, plain := workflowWithTask("chat.say", "say", "chat"), workflowWithTask("chat-free", "free", ""), workflowWithTask("bill", "a", "")
	for name, c := range map[string]struct {
		first, later        workflows
		hasStoredKey        bool
		wantFirst, wantLast bool
	}{
		"empty":                    {},
		"only workflows":           {first: workflows{plain}},
		"both":                     {first: workflows{plain, method, free}},
		"a class comes later":      {later: workflows{method, free}, wantLast: true},
		"a workflow comes later":   {first: workflows{method, free}, later: workflows{plain}, wantFirst: true},
		"a second class begins":    {first: workflows{method}, later: workflows{workflowWithTask("cart-free", "free", "")}, wantFirst: true, wantLast: true},
		"a workflow named -free":   {first: workflows{method, workflowWithTask("sugar-free", "a", "")}},
		"a workflow with its keys": {first: workflows{method, workflowWithTask("report", "a", "chat")}},
		"only imported keys":       {hasStoredKey: true, wantFirst: true, wantLast: true},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				b := newTestCluster(t)
				node, session := b.cluster.Nodes[0], b.session(auth.RoleOperate)
				put := func(all workflows) {
					for _, w := range all {
						node.Client(t).PutWorkflow(t, w)
					}
				}
				put(c.first)
				if c.hasStoredKey {
					const keys = `{"keys":[{"space":"chat","key":"1","commit":{"changes":[{"name":"n","operation":"SET","value":"1"}]}}]}`
					b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/call/ImportStoredKeys", keys, session)), http.StatusOK)
				}
				stranger := b.login(node.TokenOf(t, b.cluster.AddTenant(t, "shop"), auth.RoleRead))
				for cookie, want := range map[*http.Cookie]bool{session: c.wantFirst, stranger: false} {
					if got := b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", cookie)), http.StatusOK); got["onlyClasses"] != want {
						t.Errorf("got the session %v, want onlyClasses %t", got, want)
					}
				}
				stream := b.openEventStream(0, session, "")
				for _, want := range []bool{c.wantFirst, c.wantLast} {
					if got := stream.next("node"); !strings.Contains(got, fmt.Sprintf(`"onlyClasses":%t`, want)) {
						t.Errorf("got the status %s, want onlyClasses %t", got, want)
					}
					put(c.later)
				}
			})
		})
	}
}
