package dashboard_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// result contains the code and the text of the error with which a call ended. Both are empty if the call succeeded.
type result struct{ code, text string }

// requestWithText returns a request with the given text in all string fields, except in those that can't name an
// object.
func requestWithText(t *testing.T, m protoreflect.MethodDescriptor, text string) proto.Message {
	t.Helper()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
	if err != nil {
		t.Fatal(err)
	}
	msg := kind.New()
	for i := range m.Input().Fields().Len() {
		if f := m.Input().Fields().Get(i); f.Kind() == protoreflect.StringKind && !f.IsList() {
			msg.Set(f, protoreflect.ValueOfString(cmp.Or(map[protoreflect.Name]string{"expression": "true", "payload": "{}"}[f.Name()], text)))
		}
	}
	return msg.Interface()
}

func (b *testCluster) callByGRPC(conn *grpc.ClientConn, m protoreflect.MethodDescriptor, request proto.Message) result {
	kind, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	if err != nil {
		b.t.Fatal(err)
	}
	err = conn.Invoke(transporttest.Context(b.t), "/limpet.v1.Admin/"+string(m.Name()), request, kind.New().Interface())
	if st := status.Convert(err); st.Code() != codes.OK {
		return result{st.Code().String(), st.Message()}
	}
	return result{}
}

func (b *testCluster) callByPage(session *http.Cookie, m protoreflect.MethodDescriptor, request proto.Message) result {
	text, err := protojson.Marshal(request)
	if err != nil {
		b.t.Fatal(err)
	}
	w := b.do(0, b.request(http.MethodPost, "/ui/call/"+string(m.Name()), string(text), session))
	if w.Code == http.StatusOK {
		return result{}
	}
	var got struct{ Code, Message string }
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
		b.t.Fatalf("%s: got an invalid response: %d %s", m.Name(), w.Code, w.Body)
	}
	return result{got.Code, got.Message}
}

// The page must have the same permissions as gRPC. For each role and method, both must return the same result. The
// result must not reveal whether another tenant has an object.
func TestPageHasSamePermissionsAsGRPC(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		foreign := b.cluster.AddTenant(t, "other")
		theirs := b.cluster.Nodes[0].ClientWith(t, b.cluster.Nodes[0].TokenOf(t, foreign, auth.RoleSDK))
		theirs.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		run := string(theirs.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"}))
		nobodys := uuid.Must(uuid.NewV7()).String()
		methods := limpetv1.File_limpet_v1_admin_proto.Services().Get(0).Methods()
		cells := 0
		for _, role := range auth.Roles() {
			if role == auth.RoleWorker {
				continue // workers can't log in
			}
			token := b.cluster.Nodes[0].Token(t, role)
			session, conn := b.login(token), b.cluster.Nodes[0].Dial(t, token)
			for i := range methods.Len() {
				m := methods.Get(i)
				if m.IsStreamingClient() || m.IsStreamingServer() || m.Name() == "WaitRun" {
					continue
				}
				heard := map[string]string{}
				for _, id := range []string{run, nobodys} {
					request := requestWithText(t, m, id)
					grpc, page := b.callByGRPC(conn, m, request), b.callByPage(session, m, request)
					if grpc == (result{}) && page.code != "PermissionDenied" && page.code != "Unauthenticated" {
						page = grpc // the gRPC call has changed the object, so the same call of the page may fail
					}
					if grpc != page {
						t.Errorf("%s as %s with id %s: got %v over gRPC, and %v through the page", m.Name(), role, id, grpc, page)
					}
					heard[strings.ReplaceAll(fmt.Sprint(page), id, "ID")] = id
					cells++
				}
				if len(heard) != 1 {
					t.Errorf("%s as %s: the result reveals an object of another tenant: %v", m.Name(), role, heard)
				}
			}
		}
		if cells < 200 {
			t.Errorf("got %d calls, want at least 200", cells)
		}
		b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/login", `{"token":"`+b.cluster.Nodes[0].Token(t, auth.RoleWorker)+`"}`, nil)), http.StatusForbidden)
	})
}

func TestInvalidRequests(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		s := b.session(auth.RoleAdmin)
		for body, want := range map[string]string{`{"limt":1}`: "limt", `{"limit":"x"}`: "limit", `{`: "ListRunsRequest", `[]`: "ListRunsRequest"} {
			got := b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/call/ListRuns", body, s)), http.StatusBadRequest)
			if text, _ := got["message"].(string); got["field"] != "request" || !strings.Contains(text, want) {
				t.Errorf("request %s: got error %v", body, got)
			}
		}
		b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/call/SaveSnapshot", "{}", s)), http.StatusUnprocessableEntity)
		if w := b.do(0, b.request(http.MethodPost, "/ui/call/ListRuns", strings.Repeat(" ", 2<<20), s)); w.Code != http.StatusRequestEntityTooLarge {
			t.Errorf("request of 2 MiB: got %d %s, want 413", w.Code, w.Body)
		}
		got := b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/call/ListRuns", "", s)), http.StatusOK)
		if got["more"] != false || got["next"] != "" {
			t.Errorf("got %v for an empty list, want a value for each field", got)
		}
	})
}

// The header Strict-Transport-Security makes a browser refuse plain HTTP on all ports of the host for a year. Services
// on other ports may need plain HTTP.
func TestStrictTransportSecurityOnlyOnStandardPort(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for host, want := range map[string]bool{
			"limpet.example.org": true, "limpet.example.org:443": true, "limpet.example.org:8888": false, "localhost": false, "localhost:443": false, "[::1]:8888": false,
		} {
			for _, secure := range []bool{true, false} {
				r := b.request(http.MethodGet, "/ui/", "", nil)
				if r.Host = host; secure {
					r.TLS = &tls.ConnectionState{}
				}
				if got := b.do(0, r).Header().Get("Strict-Transport-Security") != ""; got != (want && secure) {
					t.Errorf("host %s, TLS %t: header is set: %t", host, secure, got)
				}
			}
		}
	})
}

func TestServeFiles(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		r := b.request(http.MethodGet, "/ui/", "", nil)
		w := b.do(0, r)
		if w.Code != http.StatusOK || w.Body.String() != "<!doctype html>" || !strings.HasPrefix(w.Header().Get("Content-Type"), "text/html") ||
			!strings.Contains(w.Header().Get("Content-Security-Policy"), "script-src 'self'") || w.Header().Get("Strict-Transport-Security") != "" {
			t.Errorf("got page %d %s %v", w.Code, w.Body, w.Header())
		}
		r = b.request(http.MethodGet, "/ui/app.js", "", nil)
		r.Header.Set("Accept-Encoding", "br, gzip")
		if w = b.do(0, r); w.Header().Get("Content-Encoding") != "gzip" || w.Body.Len() > 100 {
			t.Errorf("got %d bytes, want a compressed file: %v", w.Body.Len(), w.Header())
		}
		r.Header.Set("If-None-Match", w.Header().Get("ETag"))
		if w = b.do(0, r); w.Code != http.StatusNotModified || w.Body.Len() > 0 {
			t.Errorf("file that the browser already has: got status %d, want 304", w.Code)
		}
		if w = b.do(0, b.request(http.MethodGet, "/ui/secret", "", nil)); w.Code != http.StatusNotFound {
			t.Errorf("unknown file: got status %d, want 404", w.Code)
		}
	})
}

// fakeLab implements [dashboard.Lab]. It records the last action.
type fakeLab struct{ lastAction string }

func (l *fakeLab) Look() (dashboard.LabState, error) {
	return dashboard.LabState{Nodes: []dashboard.LabProcess{{Name: "node-1", State: "running"}}}, nil
}

func (l *fakeLab) Act(_ context.Context, act, name string) error {
	l.lastAction = act + " " + name
	return nil
}

func TestLabIsOnlyForAdmins(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		l := &fakeLab{}
		b := newTestClusterWith(t, func(c *dashboard.Config) { c.Lab, c.Files = l, fstest.MapFS{} })
		admin := b.session(auth.RoleAdmin)
		post := func(body string, s *http.Cookie) *http.Request { return b.request(http.MethodPost, "/ui/lab", body, s) }
		got := b.wantJSON(b.do(0, post(`{"act":"kill","node":"node-1"}`, admin)), http.StatusOK)
		if l.lastAction != "kill node-1" || fmt.Sprint(got["nodes"]) != "[map[name:node-1 state:running]]" {
			t.Errorf("got action %q and response %v", l.lastAction, got)
		}
		b.wantJSON(b.do(0, post(`{"act":"eat","node":"node-1"}`, admin)), http.StatusBadRequest)
		b.wantJSON(b.do(0, post(`{"act":"kill"}`, admin)), http.StatusBadRequest)
		l.lastAction = ""
		b.wantJSON(b.do(0, post(`{"act":"kill","node":"node-1"}`, b.session(auth.RoleOperate))), http.StatusForbidden)
		stranger := b.login(b.cluster.Nodes[0].TokenOf(t, b.cluster.AddTenant(t, "evil"), auth.RoleAdmin)) // if an admin of another tenant could use this page, it could stop nodes that other tenants need
		b.wantJSON(b.do(0, post(`{"act":"kill","node":"node-1"}`, stranger)), http.StatusForbidden)
		b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/lab", "", stranger)), http.StatusForbidden)
		other := newTestCluster(t)
		other.wantJSON(other.do(0, other.request(http.MethodPost, "/ui/lab", `{"act":"kill","node":"node-1"}`, other.session(auth.RoleAdmin))), http.StatusNotFound)
		if l.lastAction != "" {
			t.Errorf("got action %q, want none", l.lastAction)
		}
	})
}

// The page repeats a call at another node if it gets no answer.
func TestRequestIDOfThePageStartsOneRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.cluster.Nodes[0].Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		session := b.session(auth.RoleAdmin)
		for i, c := range []struct {
			id   string
			runs int
		}{{"one", 1}, {"one", 1}, {"two", 2}, {"", 3}, {"", 4}} {
			r := b.request(http.MethodPost, "/ui/call/TriggerRun", `{"workflow":"w"}`, session)
			r.Header.Set(limpetv1.HeaderRequestID, c.id)
			if b.wantJSON(b.do(i%2, r), http.StatusOK); b.cluster.View().Counts().Runs != c.runs {
				t.Errorf("call %d with the ID %q: got %d runs, want %d", i, c.id, b.cluster.View().Counts().Runs, c.runs)
			}
		}
	})
}
