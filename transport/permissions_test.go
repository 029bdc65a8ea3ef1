package transport_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// testCaller is a client that makes calls with a token, or without one.
type testCaller struct {
	name, token string
	role        auth.Role // "" if the token is invalid
}

// objectOwner determines to which tenant the objects in a call belong. The test makes each call once for each owner.
type objectOwner struct {
	name      string
	replaceID func(own string) string // returns the id to use instead of an id of the caller's tenant
}

// objectOwners returns the owners for the test. A caller without permission must get the same answer for all of them.
func objectOwners() []objectOwner {
	const nobodys = "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"
	return []objectOwner{
		{"the caller's tenant", func(own string) string { return own }},
		{"nobody", func(string) string { return nobodys }},
	}
}

// verdict is the result of the permission check.
type verdict string

const (
	permitted       verdict = "let in"
	unauthenticated verdict = "unauthenticated"
	denied          verdict = "forbidden"
)

// wantVerdict returns the verdict that the policy requires for a caller.
func (c *testCaller) wantVerdict(need auth.Permissions) verdict {
	switch {
	case need == auth.Open || c.role.May(need):
		return permitted
	case c.role == "":
		return unauthenticated
	}
	return denied
}

// newTestCallers returns clients with all kinds of tokens. For each role there is a valid token, a revoked one, an expired
// one, one of another cluster, and one with the signature of another token. There is also a client without a token,
// one with half of a token, and one with a ticket for browsers.
func newTestCallers(t *testing.T, d *tenantEnv) []testCaller {
	t.Helper()
	others := transporttest.New(t, transporttest.Config{}).Nodes[0]
	expired := func(role auth.Role) string {
		token, err := auth.Issue(d.node.View(), nil, auth.Grant{Tenant: d.cluster.Tenant, Role: role, Issued: d.cluster.Wall().Add(-2 * time.Hour), TTL: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	worker := d.node.Token(t, auth.RoleWorker)
	ticket, err := limpetv1.NewMemberClient(d.node.ClientWith(t, d.node.Token(t, auth.RoleAdmin)).Conn).CreateTicket(t.Context(),
		&limpetv1.CreateTicketRequest{Space: "chat", Key: "a", User: "ada", Methods: []string{"say"}, Watch: true})
	if err != nil {
		t.Fatal(err)
	}
	out := []testCaller{{name: "none"}, {name: "malformed", token: worker[:len(worker)/2]}, {name: "ticket", token: ticket.GetTicket()}}
	for _, role := range auth.Roles() {
		gone := d.node.Token(t, role)
		d.revokeToken(t, gone)
		good := d.node.Token(t, role)
		mixed := strings.Split(good, ".")
		mixed[2] = strings.Split(worker, ".")[2]
		out = append(
			out, testCaller{string(role), good, role}, testCaller{name: string(role) + ", revoked", token: gone}, testCaller{name: string(role) + ", expired", token: expired(role)},
			testCaller{name: string(role) + " of another cluster", token: others.Token(t, role)},
			testCaller{name: string(role) + " with the signature of another token", token: strings.Join(mixed, ".")},
		)
	}
	return out
}

// reply is the answer that a caller gets, in a form that can be compared.
type reply struct {
	verdict
	text string
}

// grpcCall makes a gRPC call as c, with ids that belong to o.
func (d *tenantEnv) grpcCall(t *testing.T, m protoreflect.MethodDescriptor, c *testCaller, o *objectOwner) reply {
	t.Helper()
	wire := validWire(t, m, func(f protoreflect.FieldDescriptor) any {
		value := d.validValue(f)
		if text, ok := value.(string); ok && uuid.Validate(text) == nil {
			return o.replaceID(text)
		}
		return value
	})
	ctx := transporttest.Context(t)
	if c.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.token)
	}
	err := callMethod(ctx, d.rawConnWithoutToken, m, wire)
	st := status.Convert(err)
	said := reply{permitted, fmt.Sprint(st.Code(), st.Message(), st.Details())}
	switch st.Code() {
	case codes.Unauthenticated:
		said.verdict = unauthenticated
	case codes.PermissionDenied:
		if transporttest.ErrorInfo(err) == nil && strings.Contains(st.Message(), "--role ") { // otherwise, the caller has permission, but the call was refused because another worker owns the objects
			said.verdict = denied
		}
	case codes.Unavailable, codes.Internal, codes.Unknown, codes.DeadlineExceeded:
		if !transporttest.Unavailable(errCannotLeave).Matches(err) {
			t.Errorf("%s as %s: got unexpected error %v", m.FullName(), c.name, err)
		}
	}
	return said
}

// httpCall makes an HTTP request as c, with ids that belong to o.
func (d *tenantEnv) httpCall(t *testing.T, handler http.Handler, route string, c *testCaller, o *objectOwner) reply {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	for name, id := range map[string]string{
		"worker": d.victimWorkerID, "run": d.finishedRunID, "task": d.finishedRunID, "event": d.eventID, "workflow": d.workflowID,
	} {
		path = strings.ReplaceAll(path, "{"+name+"}", o.replaceID(id))
	}
	path = strings.NewReplacer("{tenant}", string(d.cluster.Tenant), "{$}", "").Replace(path)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if strings.HasPrefix(path, "/debug/") || path == "/ui/watch" {
		cancel() // otherwise a profile would take seconds, and a stream would not end
	}
	r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader("{}"))
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	switch w.Code {
	case http.StatusUnauthorized:
		return reply{unauthenticated, w.Body.String()}
	case http.StatusForbidden:
		if strings.Contains(w.Body.String(), "--role ") {
			return reply{denied, w.Body.String()}
		}
	}
	return reply{permitted, ""}
}

func (d *tenantEnv) revokeToken(t *testing.T, token string) {
	t.Helper()
	if _, err := d.admin.RevokeToken(transporttest.Context(t), &limpetv1.RevokeTokenRequest{Token: token}); err != nil {
		t.Fatal(err)
	}
}

// The gRPC API and the HTTP API must both enforce the policy. A caller without permission must not learn whether the
// objects in its call exist.
func TestPolicyAppliesToEveryCaller_Long(t *testing.T) {
	testkit.SkipSlow(t)
	var withRealClock []func() // the profilers of the runtime crash in virtual time
	defer func() {
		for _, check := range withRealClock {
			check()
		}
	}()
	outer := t
	testkit.Within(t, 50*time.Millisecond, func(t *testing.T) { // the only waits are searches for unknown runs, 10 ms each
		d := newClusterEnv(t)
		all := newTestCallers(t, d)
		cells, let := 0, 0
		try := func(t *testing.T, call string, say func(*testCaller, *objectOwner) reply) {
			t.Helper()
			need := auth.RequiredPermissions(call)
			for i := range all {
				c := &all[i]
				want, texts := c.wantVerdict(need), map[string]string{}
				for _, o := range objectOwners() {
					got := say(c, &o)
					cells++
					if got.verdict != want {
						t.Errorf("%s, which needs %s, as %s, with ids of %s: got %s, want %s: %s", call, need, c.name, o.name, got.verdict, want, got.text)
					}
					texts[got.text] = o.name
				}
				if want == permitted {
					let++
				} else if len(texts) > 1 {
					t.Errorf("%s as %s: the answer depends on the owner of the ids: %q", call, c.name, slices.Sorted(maps.Keys(texts)))
				}
			}
		}
		for _, m := range allMethods() {
			transporttest.Case(t, string(m.FullName()), func() {
				d.restoreVictimWorker()
				try(t, methodName(m), func(c *testCaller, o *objectOwner) reply { return d.grpcCall(t, m, c, o) })
			})
		}
		page := dashboard.New(dashboard.Config{Node: d.node, Calls: d.node.Server(), Verifier: d.node.Verifier, Now: d.cluster.Wall})
		defer page.Stop()
		operators := admin.New(admin.Config{Backend: d.node, Hub: d.node.Hub, Now: time.Now, Explainer: explain.Explainer{}})
		door := rest.New(rest.Config{Backend: d.node, Verifier: d.node.Verifier, Metrics: d.node.Metrics, Dashboard: page, Explain: operators.Explain, Ports: d.node.Gateway})
		for call := range auth.Calls() {
			if strings.HasPrefix(call, "/") {
				continue
			}
			if strings.Contains(call, " /debug/") {
				withRealClock = append(withRealClock, func() {
					try(outer, call, func(c *testCaller, o *objectOwner) reply { return d.httpCall(outer, door, call, c, o) })
				})
				continue
			}
			transporttest.Case(t, call, func() {
				try(t, call, func(c *testCaller, o *objectOwner) reply { return d.httpCall(t, door, call, c, o) })
			})
		}
		t.Logf("%d calls by %d callers; %d pairs of a caller and a method are permitted", cells, len(all), let)
		if cells < 5000 || let == 0 {
			t.Errorf("got %d calls and %d permitted pairs, want at least 5000 calls and 1 pair", cells, let)
		}
	})
}
