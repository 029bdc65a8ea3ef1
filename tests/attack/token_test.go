package attack

import (
	"context"
	"encoding/base64"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// badTokens returns invalid tokens by description. Most of them are changed copies of a valid token.
func badTokens(good string) map[string]string {
	part := strings.Split(good, ".")
	encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	claims, _ := base64.RawURLEncoding.DecodeString(part[1])
	asAdmin := strings.Replace(string(claims), `"sdk"`, `"admin"`, 1)
	return map[string]string{
		"none":                  "",
		"garbage":               "garbage",
		"two parts":             part[0] + "." + part[1],
		"no signature":          part[0] + "." + part[1] + ".",
		"signature of zeros":    part[0] + "." + part[1] + "." + encode(strings.Repeat("\x00", 64)),
		"claims of an admin":    part[0] + "." + encode(asAdmin) + "." + part[2],
		"algorithm none":        encode(`{"alg":"none","typ":"JWT"}`) + "." + part[1] + ".",
		"algorithm of a secret": encode(`{"alg":"HS256","typ":"JWT"}`) + "." + part[1] + "." + part[2],
		"key id that is a path": encode(`{"alg":"ES256","typ":"JWT","kid":"../../dev/null"}`) + "." + part[1] + "." + part[2],
		"header changed":        good[:1] + "x" + good[2:],
	}
}

// grpcMethods returns the names of all gRPC methods of a node.
func grpcMethods() []string {
	var out []string
	for _, service := range []grpc.ServiceDesc{
		limpetv1.Admin_ServiceDesc, limpetv1.Member_ServiceDesc,
		compat.Dispatcher_ServiceDesc, compat.EventsService_ServiceDesc, compat.WorkflowService_ServiceDesc,
		compatv1.AdminService_ServiceDesc, compatv1.V1Dispatcher_ServiceDesc,
	} {
		for _, m := range service.Methods {
			out = append(out, "/"+service.ServiceName+"/"+m.MethodName)
		}
		for _, m := range service.Streams {
			out = append(out, "/"+service.ServiceName+"/"+m.StreamName)
		}
	}
	return out
}

func TestEveryMethodRefusesInvalidTokens(t *testing.T) {
	c := sharedCluster(t)
	for name, token := range badTokens(c.token(t)) {
		t.Run(name, func(t *testing.T) {
			// A node closes a connection after 100 refused calls, and there are more methods than that.
			for methods := range slices.Chunk(grpcMethods(), 50) {
				conn := c.conn(t, 1)
				for _, method := range methods {
					if err := invoke(t, conn, method, token); status.Code(err) != codes.Unauthenticated {
						t.Errorf("%s returned %v, want Unauthenticated", method, err)
					}
				}
			}
		})
	}
}

// sdkMethods lists the methods of the Admin service that an SDK token may call. Programs may read, start, cancel and
// replay runs, release their keys, pause workflows, and change schedules, filters, rate limits and webhooks. They may
// list disks and held calls, and read stored lists and the shared settings, which contain their limits. All other methods are for operators.
var sdkMethods = []string{
	"CancelRun", "CreateFilter", "CreateSchedule", "DeleteFilter", "DeleteRateLimit", "DeleteSchedule", "DescribeKey", "Explain", "GetCaller", "GetClusterStatus", "GetOverview", "GetRun", "GetStickyKey", "GetWorker",
	"ListEvents", "ListFilters", "ListLogs", "ListPins", "ListRateLimits", "ListWebhooks", "CreateWebhook", "DeleteWebhook", "ListRuns", "CountRuns", "ListFailures", "GetRunStats", "RetryRuns", "ListSchedules", "ListSettings", "ListSteps", "ListStickyKeys", "ListTopics", "ListWaiting", "ListWorkers", "ListWorkflows", "PauseRateLimit", "PauseWorkflow", "PlanDrain", "PlanRun", "PutRateLimit",
	"GetClass", "ListClasses", "ListDisks", "ListHeldCalls", "ReadList", "ReleaseKey", "ReplayRun", "RestoreRun", "SetSchedule", "TriggerRun", "UnpauseWorkflow", "WaitRun",
}

func TestSDKTokenHasNoOperatorRights(t *testing.T) {
	c := sharedCluster(t)
	conn, token := c.conn(t, 2), c.token(t)
	for _, m := range limpetv1.Admin_ServiceDesc.Methods {
		method := "/" + limpetv1.Admin_ServiceDesc.ServiceName + "/" + m.MethodName
		err := invoke(t, conn, method, token)
		if may := slices.Contains(sdkMethods, m.MethodName); may == (status.Code(err) == codes.PermissionDenied) {
			t.Errorf("%s returned %v; SDK tokens may call it: %t", method, err, may)
		}
	}
}

// invoke calls a gRPC method with an empty request.
func invoke(t *testing.T, conn *grpc.ClientConn, method, token string) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(withToken(t.Context(), token), patience)
	defer cancel()
	return conn.Invoke(ctx, method, &emptypb.Empty{}, &emptypb.Empty{})
}

func TestUnusualPathsAreRefused(t *testing.T) {
	c := sharedCluster(t)
	client := &http.Client{Timeout: patience, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	for _, path := range []string{
		"/../../etc/passwd", "/api/v1/../../../etc/passwd", "//api/v1/tenants", "/api/v1/tenants/%2e%2e/%2e%2e/x", "/debug/pprof/heap", "/debug/pprof/cmdline",
		"/api/v1/tenants/00000000-0000-0000-0000-000000000000/worker",
	} {
		for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete, http.MethodTrace} {
			req, err := http.NewRequestWithContext(t.Context(), method, "http://"+c.addr(0, httpPort)+path, nil)
			if err != nil {
				t.Fatal(err)
			}
			res, err := client.Do(req)
			if err != nil {
				t.Errorf("%s %s: %v", method, path, err)
				continue
			}
			body, _ := io.ReadAll(io.LimitReader(res.Body, 1<<20))
			_ = res.Body.Close()
			if res.StatusCode < 300 || res.StatusCode >= 500 {
				t.Errorf("%s %s returned %s, want status 3xx or 4xx: %.200s", method, path, res.Status, body)
			}
		}
	}
}

// Most tests attack the shared cluster. This test notices if they have made it lose a voter or its leader.
func TestSharedClusterHasThreeVotersAndLeader(t *testing.T) {
	c := sharedCluster(t)
	testkit.WaitFor(t, "three voters and a leader", func() bool {
		st := c.status(t)
		voters := 0
		for _, n := range st.GetNodes() {
			if n.GetVoter() {
				voters++
			}
		}
		return voters == nodeCount && st.GetLeader() != ""
	})
}
