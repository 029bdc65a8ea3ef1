package dashboard_test

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestStreamSendsChanges(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newTestCluster(t)
		e := b.openEventStream(1, b.session(auth.RoleRead), url.QueryEscape(`[{"id":"a","call":"ListWorkers"},{"id":"b","call":"ListTokens"},{"id":"c","call":"ListRuns","request":{"status":"x"}}]`))
		if got := e.next("node"); !strings.Contains(got, `"node":"n2","leader":"n1"`) || !strings.Contains(got, `"quorum":true,"voters":2,"alive":2`) {
			t.Errorf("got node status %s", got)
		}
		for _, want := range []string{`{"id":"a","body":{"workers":[]`, `{"id":"b","error":{"code":"PermissionDenied"`, `{"id":"c","error":{"code":"InvalidArgument"`} {
			if got := e.next("data"); !strings.HasPrefix(got, want) {
				t.Errorf("got event %s, want %s", got, want)
			}
		}
		b.cluster.Nodes[0].Client(t).Register(t, &compat.WorkerRegisterRequest{WorkerName: "one", Actions: []string{"w:a"}})
		if got := e.next("data"); !strings.Contains(got, `"name":"one"`) {
			t.Errorf("got event %s after a worker has registered, want one with its name", got)
		}
	})
}

func TestRevokedTokenEndsStream(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newTestCluster(t)
		token := b.cluster.Nodes[0].Token(t, auth.RoleRead)
		claims, err := b.cluster.Nodes[0].Verifier.Verify(token)
		if err != nil {
			t.Fatal(err)
		}
		e := b.openEventStream(0, b.login(token), "")
		e.next("node")
		admin := limpetv1.NewAdminClient(b.cluster.Nodes[0].Dial(t, b.cluster.Nodes[0].Token(t, auth.RoleAdmin)))
		if _, err := admin.RevokeToken(transporttest.Context(t), &limpetv1.RevokeTokenRequest{Token: token}); err != nil {
			t.Fatal(err)
		}
		var told struct{ Code, Message string }
		if err := json.Unmarshal([]byte(e.next("end")), &told); err != nil || told.Code != "Unauthenticated" || !strings.Contains(told.Message, claims.TokenID) {
			t.Errorf("got last event %v, error %v", told, err)
		}
		if got := e.next("node"); got != "" {
			t.Errorf("got another event after the last one: %s", got)
		}
	})
}

func TestStreamRefusesOtherCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		s := b.session(auth.RoleAdmin)
		for _, q := range []string{
			`[{"id":"a","call":"CancelRun","request":{"id":"x"}}]`, `[{"id":"a","call":"ListRuns"},{"id":"a","call":"ListRuns"}]`, `[null]`, `{`, `[{"call":"ListRuns"}]`,
			"[" + strings.Repeat(`{"id":"a","call":"ListRuns"},`, 16) + `{"id":"b","call":"ListRuns"}]`,
		} {
			got := b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/watch?q="+url.QueryEscape(q), "", s)), http.StatusBadRequest)
			if got["field"] != "q" {
				t.Errorf("query %s: got error %v, want one for field q", q, got)
			}
		}
	})
}
