package rest_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// caller makes calls over gRPC and HTTP.
type caller struct {
	name   string
	claims *auth.Claims // nil without a token
	token  string
}

// mayCall reports whether the role of the caller's token allows the call.
func (c *caller) mayCall(call string) bool {
	need := auth.RequiredPermissions(call)
	return need == auth.Open || c.claims != nil && c.claims.Role.May(need)
}

// busyNode is a node whose budget for expensive work is used up, so that expensive calls must wait.
type busyNode struct {
	node    *transporttest.Node
	handler http.Handler
	budget  *cpubudget.Budget
}

// In an earlier build, too many expensive calls at once caused leader elections. So each expensive call must wait for a
// permit before it does anything. Cheap calls must not wait.
func TestExpensiveCallsWaitForBudget(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		budget := cpubudget.New(cpubudget.Config{Processors: 2})
		c := transporttest.New(t, transporttest.Config{Budget: budget, Services: func(n *transporttest.Node, s grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(s, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: n.Wall, Explainer: explain.Explainer{}}))
		}})
		node := c.Nodes[0]
		other := c.AddTenant(t, "other")
		at := &busyNode{node: node, budget: budget, handler: rest.New(rest.Config{Backend: node, Verifier: node.Verifier, Metrics: node.Metrics, Budget: budget, Ports: node.Gateway})}
		as := func(who string, tenant state.TenantID, role auth.Role) *caller {
			token := node.TokenOf(t, tenant, role)
			claims, err := node.Verifier.Verify(token)
			if err != nil {
				t.Fatal(err)
			}
			return &caller{who, claims, token}
		}
		callers := []*caller{{name: "a stranger"}, as("a reader", c.Tenant, auth.RoleRead), as("an admin of another tenant", other, auth.RoleAdmin)}
		waited := 0
		for call := range auth.Calls() {
			for _, who := range callers {
				waited += at.countIfCallWaits(t, call, who)
			}
		}
		if waited < 100 {
			t.Errorf("only %d combinations of call and caller had to wait, want at least 100", waited)
		}
	})
}

// countIfCallWaits makes a call 64 times at once while the budget is used up. It returns 1 if the calls had to wait, and 0
// otherwise.
func (x *busyNode) countIfCallWaits(t *testing.T, call string, who *caller) int {
	t.Helper()
	const many = 64
	do := x.prepareHTTPCall(call, who)
	if strings.HasPrefix(call, "/") {
		do = x.prepareGRPCCall(call, who)
	}
	if do == nil {
		return 0
	}
	busy, end := x.budget.Begin(t.Context(), cpubudget.Caller{Tenant: "busy"})
	if err := cpubudget.Acquire(busy); err != nil {
		t.Fatal(err)
	}
	ctx, leave := context.WithCancel(t.Context())
	var all sync.WaitGroup
	var done atomic.Int64
	for range many {
		all.Go(func() {
			do(ctx)
			done.Add(1)
		})
	}
	synctest.Wait()
	waiting := x.budget.Stats().Waiting
	want := 0
	if auth.CostOf(call) == auth.Expensive && who.mayCall(call) && call != webhookCall {
		want = many
	}
	switch {
	case waiting != want:
		t.Errorf("%s by %s: %d of %d calls are waiting, want %d", call, who.name, waiting, many, want)
	case want == many && done.Load() != 0:
		t.Errorf("%s by %s: %d calls were answered without waiting", call, who.name, done.Load())
	}
	end()
	if want == many { // let the waiting calls finish; they run one after the other
		synctest.Wait()
	}
	leave()
	all.Wait()
	if s := x.budget.Stats(); s.MostRunning != 1 || s.Running != 0 || s.Waiting != 0 {
		t.Errorf("%s by %s: the budget is %+v afterwards, want no remaining call and never more than one running", call, who.name, s)
	}
	return min(waiting, 1)
}

// webhookCall waits for a permit only after the webhook was found and the body was read. This test uses an unknown
// webhook, so its calls do not wait.
const webhookCall = "POST /api/v1/stable/tenants/{tenant}/webhooks/{webhook}"

// prepareGRPCCall returns a function that makes a unary call with an empty request. It returns nil if the method is a stream
// or the caller has no token.
func (x *busyNode) prepareGRPCCall(call string, who *caller) func(context.Context) {
	service, method, _ := strings.Cut(strings.TrimPrefix(call, "/"), "/")
	unary := false
	for _, name := range x.node.Server().Methods(service) {
		unary = unary || name == method
	}
	if !unary || who.claims == nil {
		return nil
	}
	return func(ctx context.Context) {
		_, _ = x.node.Server().Call(ctx, who.claims, call, func(proto.Message) error { return nil })
	}
}

// prepareHTTPCall returns a function that requests a route, with IDs that do not exist. It returns nil for the dashboard and
// the debug pages, which this node does not serve.
func (x *busyNode) prepareHTTPCall(call string, who *caller) func(context.Context) {
	method, path, _ := strings.Cut(call, " ")
	if strings.HasPrefix(path, "/ui/") || strings.HasPrefix(path, "/debug/") {
		return nil
	}
	tenant := uuid.NewString()
	if who.claims != nil {
		tenant = string(who.claims.Tenant)
	}
	path = strings.NewReplacer("{tenant}", tenant, "{$}", "", "{name}", "nobody").Replace(path)
	for strings.Contains(path, "{") {
		before, rest, _ := strings.Cut(path, "{")
		_, after, _ := strings.Cut(rest, "}")
		path = before + uuid.NewString() + after
	}
	return func(ctx context.Context) {
		r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader("{}"))
		if who.token != "" {
			r.Header.Set("Authorization", "Bearer "+who.token)
		}
		x.handler.ServeHTTP(httptest.NewRecorder(), r)
	}
}
