package attack

import (
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// workflowWith60Conditions returns a workflow whose task waits for an event. The task has 60 conditions for this event, with the same
// expression.
func workflowWith60Conditions(name, expression string) *compatv1.CreateWorkflowVersionRequest {
	conditions := &compatv1.TaskConditions{}
	for range 60 {
		conditions.UserEventConditions = append(conditions.UserEventConditions, &compatv1.UserEventMatchCondition{
			UserEventKey: name, Base: &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE, Expression: expression},
		})
	}
	return &compatv1.CreateWorkflowVersionRequest{Name: name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: name + ":a", Conditions: conditions}}}
}

// The cost of these expressions doubles with each step. If the state machine evaluated one of them, it would block
// every leader.
func TestExpensiveExpressionsAreRefusedAtRegistration(t *testing.T) {
	c := sharedCluster(t)
	admin, ctx := compatv1.NewAdminServiceClient(c.conn(t, 1)), withToken(t.Context(), c.token(t))
	for _, text := range []string{
		"[[1]]" + strings.Repeat(".map(x,x+x)", 60) + ".exists(x, x == x)",
		"[[1]]" + strings.Repeat(".map(x,x+x)", 15) + ".exists(x, x == x)",
		"[[1]]" + strings.Repeat(".map(x,{'a':x,'b':x})", 15) + ".exists(x, x == x)",
		"dyn([[1]]" + strings.Repeat(".map(x,[x,x])", 16) + ")",
	} {
		if _, err := admin.PutWorkflow(ctx, workflowWith60Conditions("bomb", text)); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%.60s: %v, want InvalidArgument", text, err)
		}
	}
}

// The cost of an expression may depend on the event. So conditions are evaluated outside of the log, and a new leader
// must continue the evaluation.
func TestSlowConditionsDoNotBlockLeader(t *testing.T) {
	c := ownCluster(t)
	conn, ctx := c.conn(t, 0), withToken(t.Context(), c.token(t))
	admin := compatv1.NewAdminServiceClient(conn)
	wait := grpc.WaitForReady(true)
	slow := workflowWith60Conditions("slow", "input.l.all(x, input.l.all(y, input.l.all(z, x + y + z >= 0.0)))")
	// Use only 6 conditions, because each of them needs a second of processor time on the old leader and another one on
	// the new leader. On a busy machine, that takes many seconds.
	slow.Tasks[0].Conditions.UserEventConditions = slow.GetTasks()[0].GetConditions().GetUserEventConditions()[:6]
	if _, err := admin.PutWorkflow(ctx, slow, wait); err != nil {
		t.Fatal(err)
	}
	if _, err := admin.TriggerWorkflowRun(ctx, &compatv1.TriggerWorkflowRunRequest{WorkflowName: "slow"}); err != nil {
		t.Fatal(err)
	}
	leader := c.status(t).GetLeader()
	list := `{"l":[` + strings.Repeat("1,", 300) + `1]}`
	if _, err := compat.NewEventsServiceClient(conn).Push(ctx, &compat.PushEventRequest{Key: "slow", Payload: list}); err != nil {
		t.Fatal(err)
	}
	hasOpenConditions := func() bool {
		text := readMetricsPage(t, c, 0)
		return strings.Contains(text, "\nlimpet_open_conditions ") && !strings.Contains(text, "\nlimpet_open_conditions 0\n")
	}
	testkit.WaitFor(t, "the evaluation of the conditions to start", hasOpenConditions)
	for i := range 20 {
		if _, err := admin.TriggerWorkflowRun(contextWithToken(t, c.adminToken), &compatv1.TriggerWorkflowRunRequest{WorkflowName: "slow"}); err != nil {
			t.Fatalf("a trigger during the evaluation failed: %v", err)
		}
		if i < 3 && !hasOpenConditions() {
			t.Error("a trigger was answered only after the evaluation")
		}
	}
	if now := c.status(t).GetLeader(); now != leader {
		t.Errorf("the leader changed from %s to %s", leader, now)
	}
	for node := range nodeCount {
		if nodeName(node) == leader {
			if err := syscall.Kill(c.pid(t, node), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
	}
	testkit.WaitFor(t, "the next leader to evaluate all conditions", func() bool {
		now := c.status(t).GetLeader()
		for node := range nodeCount {
			if nodeName(node) == now && now != leader {
				return strings.Contains(readMetricsPage(t, c, node), "\nlimpet_open_conditions 0\n")
			}
		}
		return false
	})
}

// readMetricsPage returns the metrics page of a node, or "" if the node doesn't answer.
func readMetricsPage(t *testing.T, c *cluster, node int) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+c.addr(node, httpPort)+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := (&http.Client{Timeout: patience}).Do(req)
	if err != nil {
		return ""
	}
	defer func() { _ = res.Body.Close() }()
	text, _ := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	return string(text)
}
