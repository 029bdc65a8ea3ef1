package dashboard_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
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
			differentCalls(17),
		} {
			got := b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/watch?q="+url.QueryEscape(q), "", s)), http.StatusBadRequest)
			if got["field"] != "q" {
				t.Errorf("query %s: got error %v, want one for field q", q, got)
			}
		}
	})
}

// watch opens a page with the calls in q, and returns a function that returns the data of its new events "data".
func (b *testCluster) watch(session *http.Cookie, q string) (newData func() []string) {
	b.t.Helper()
	page, seen := b.openPageWith(b.t.Context(), session, q, make(chan *streamRecorder, 1)), 0
	return func() (data []string) {
		synctest.Wait()
		_, text := page.read()
		for event := range strings.SplitSeq(text[seen:], "\n\n") {
			if body, ok := strings.CutPrefix(event, "event: data\ndata: "); ok {
				data = append(data, body)
			}
		}
		seen = len(text)
		return data
	}
}

// wantData checks that there is one event for each text, which contains this text.
func wantData(t *testing.T, when string, got []string, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, strings.Contains) {
		t.Fatalf("%s: got the events %q, want %q", when, got, want)
	}
}

// The object is created, changed, changed back and deleted, several times. Each open page must show each step after a
// second, even if it has shown the same answer before. A page of another tenant must get nothing.
func TestEveryChangeReachesEveryPageInASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		node := b.cluster.Nodes[0]
		const q = `[{"id":"a","call":"ListWebhooks"},{"id":"b","call":"ListRateLimits"}]`
		pages := []func() []string{b.watch(b.session(auth.RoleAdmin), q), b.watch(b.session(auth.RoleAdmin), q)}
		foreign := b.watch(b.login(node.TokenOf(t, b.cluster.AddTenant(t, "other"), auth.RoleAdmin)), q)
		for _, page := range append(pages, foreign) {
			wantData(t, "at the start", page(), `"webhooks":[]`, `"rateLimits":[]`)
		}

		session := b.session(auth.RoleAdmin)
		for round := range 3 {
			for _, c := range []struct{ method, request, want string }{
				{"PutRateLimit", `{"key":"api","limit":1,"window":"hour"}`, `"limit":"1"`},
				{"PutRateLimit", `{"key":"api","limit":2,"window":"hour"}`, `"limit":"2"`},
				{"DeleteRateLimit", `{"key":"api"}`, `"rateLimits":[]`},
			} {
				b.wantJSON(b.do(1, b.request(http.MethodPost, "/ui/call/"+c.method, c.request, session)), http.StatusOK)
				if round == 1 {
					b.cluster.ReloadSnapshot(t)
				}
				time.Sleep(time.Second)
				for _, page := range pages {
					wantData(t, fmt.Sprint("round ", round, " of ", c.request), page(), c.want)
				}
				wantData(t, "another tenant", foreign())
			}
		}
		time.Sleep(time.Minute)
		wantData(t, "without a change", pages[0]())
	})
}

func TestStreamRecoversFromErrorsOfACall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		session := b.session(auth.RoleAdmin)
		page := b.watch(session, `[{"id":"a","call":"ListTokens","request":{"tenant":"acme"}}]`)
		wantData(t, "at the start", page(), `"code":"NotFound"`)
		for range 2 {
			for _, c := range []struct{ method, request, want string }{
				{"CreateTenant", `{"name":"acme"}`, `"tokens":[]`},
				{"DeleteTenant", `{"tenant":"acme"}`, `"code":"NotFound"`},
			} {
				b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/call/"+c.method, c.request, session)), http.StatusOK)
				time.Sleep(time.Second)
				wantData(t, "after "+c.method, page(), c.want)
			}
		}
	})
}

// Without a leader, the search for an unknown run takes long. The calls after it must wait for only half a second, and
// its own answer must be part of the next update.
func TestSlowCallsDontDelayTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		session := b.session(auth.RoleAdmin)
		b.cluster.SetLeader(false)
		page := b.watch(session, `[{"id":"a","call":"GetRun","request":{"id":"x"}},{"id":"b","call":"ListRuns"},`+
			`{"id":"c","call":"GetRun","request":{"id":"y"}},{"id":"d","call":"ListPins"}]`)
		time.Sleep(500 * time.Millisecond)
		wantData(t, "without a leader", page(), `"id":"b"`, `"id":"d"`)

		b.cluster.SetLeader(true)
		time.Sleep(time.Second)
		wantData(t, "with a leader", page(), `"id":"a","error":{"code":"NotFound"`, `"id":"c","error":{"code":"NotFound"`)
	})
}

// differentCalls returns a list of calls for a stream. Their IDs are the numbers from 0.
func differentCalls(number int) string {
	calls := make([]string, number)
	for i := range calls {
		calls[i] = fmt.Sprintf(`{"id":"%d","call":%q}`, i, []string{"GetCaller", "ListRuns", "Explain", "PlanRun"}[i%4])
	}
	return "[" + strings.Join(calls, ",") + "]"
}

func TestStreamAnswersSixteenCallsAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		e := b.openEventStream(0, b.session(auth.RoleAdmin), url.QueryEscape(differentCalls(16)))
		for i := range 16 {
			if got := e.next("data"); !strings.HasPrefix(got, fmt.Sprintf(`{"id":"%d",`, i)) {
				t.Fatalf("got the event %s, want the answer to call %d", got, i)
			}
		}
	})
}
