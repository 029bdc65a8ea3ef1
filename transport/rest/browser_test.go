package rest_test

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/weborigin"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	pageOrigin = "https://app.example"
	ownCall    = "/api/v1/call/Chat/a/Say?wait=0s"
)

// browserCluster has the port for browsers at the second node.
type browserCluster struct {
	*classCluster
	port    http.Handler
	origins weborigin.List
	log     *bytes.Buffer
}

func newBrowserCluster(t *testing.T) *browserCluster {
	t.Helper()
	b := &browserCluster{classCluster: newRoomCluster(t), log: &bytes.Buffer{}}
	b.must(nil, b.origins.Add(pageOrigin))
	cfg := b.config(1, 0)
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: b.log})
	b.port = rest.NewBrowser(cfg, b.origins)
	return b
}

// ticket returns a ticket of ada for say and watching of chat/a. The JSON members in changes replace these values.
func (b *browserCluster) ticket(changes string) string {
	b.t.Helper()
	var out struct{ Ticket string }
	b.read(http.MethodPost, "/api/v1/tickets", ticketBody(changes), &out)
	return out.Ticket
}

func ticketBody(changes string) string {
	members := map[string]any{"class": "Chat", "key": "a", "user": "ada", "methods": []string{"SAY"}, "watch": true}
	_ = json.Unmarshal([]byte("{"+changes+"}"), &members)
	body, _ := json.Marshal(members) //nolint:errchkjson // the members come from JSON
	return string(body)
}

func (b *browserCluster) pageRequest(ticket, method, path, body string, headers ...string) *http.Request {
	r := b.request(method, path, body, headers...)
	r.Header.Set("Origin", cmp.Or(r.Header.Get("Origin"), pageOrigin))
	if r.Header.Del("Authorization"); ticket != "" {
		r.Header.Set("Authorization", "Bearer "+ticket)
	}
	return r
}

// ask sends a request from a page to the port for browsers.
func (b *browserCluster) ask(ticket, method, path, body string, headers ...string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	b.port.ServeHTTP(w, b.pageRequest(ticket, method, path, body, headers...))
	return w
}

func (b *browserCluster) follow(ticket, path string, headers ...string) *keyStream {
	b.t.Helper()
	return openStream(b.t, transporttest.ServeHTTP(b.t, b.port), b.pageRequest(ticket, http.MethodGet, path, "", headers...)).read()
}

// startCall returns the address of a new call.
func (b *browserCluster) startCall(ticket, path string, headers ...string) string {
	b.t.Helper()
	w := b.ask(ticket, http.MethodPost, path, "", headers...)
	if w.Code != http.StatusAccepted {
		b.t.Fatalf("POST %s: got %d %s, want 202", path, w.Code, w.Body)
	}
	return w.Header().Get("Location")
}

func wantHTTPStatus(t *testing.T, what string, w *httptest.ResponseRecorder, want int) {
	t.Helper()
	if w.Code != want {
		t.Errorf("%s: got %d %.300s, want %d", what, w.Code, w.Body, want)
	}
}

func TestTicketCallsItsMethodAsItsUser(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		address := b.startCall(b.ticket(`"user":"Ada \"L\" <é>"`), ownCall)
		task := b.nextTask()
		if got := pinEntry(t, task, limpetv1.MetadataPinUser); got != `Ada "L" <é>` {
			t.Errorf("the method got the user %q", got)
		}
		b.commit(task, &limpetv1.Commit{})
		w := b.ask(b.ticket(`"user":"Ada \"L\" <é>"`), http.MethodGet, address, "")
		wantCall(t, w, http.StatusOK, "COMPLETED", "1")
		if strings.Contains(w.Body.String(), "instance") || w.Header().Get("Access-Control-Allow-Origin") != pageOrigin || w.Header().Get("Connection") != "" {
			t.Errorf("got %s with the headers %v", w.Body, w.Header())
		}

		// Only a ticket can name a user.
		b.post("/api/v1/call/chat/a/say?wait=0s&metadata="+limpetv1.MetadataPinUser+":root", "")
		if got := pinEntry(t, b.nextTask(), limpetv1.MetadataPinUser); got != "" {
			t.Errorf("a call with a token has the user %q", got)
		}
	})
}

// TestTicketAtEveryRoute has a row for each HTTP route. TestPolicyAppliesToEveryCaller_Long also tries a ticket at the gRPC port and the dashboard.
func TestTicketAtEveryRoute(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		valid := b.ticket(`"requests_per_second":1000`)
		run := strings.TrimPrefix(b.startCall(valid, ownCall), "/api/v1/calls/")
		invalid := b.invalidTickets(valid)
		served := map[string]int{
			"POST /api/v1/call/{class}/{key}/{method}": http.StatusAccepted, "GET /api/v1/calls/{run}": http.StatusAccepted,
			"DELETE /api/v1/calls/{run}": http.StatusOK, "GET /api/v1/watch/{class}/{key}": http.StatusOK,
			"GET /api/v1/calls/{class}/{key}":              http.StatusOK,
			"ANY /api/v1/port/{class}/{key}/{port}/{path}": http.StatusForbidden, // the ticket lists no port
		}
		values := strings.NewReplacer("{class}", "chat", "{key}", "a", "{method}", "say", "{run}", run, "{tenant}", string(b.cluster.Tenant), "{$}", "", "{workflow}", "chat.say")
		patterns := rest.AllRoutePatterns()
		for pattern := range auth.Calls() {
			if !slices.Contains(patterns, pattern) { // a gRPC method
				patterns = append(patterns, "POST "+pattern)
			}
		}
		for _, pattern := range patterns {
			method, path, _ := strings.Cut(regexp.MustCompile(`\{\w+\}`).ReplaceAllString(values.Replace(pattern), run), " ")
			want, isServed := served[pattern]
			if isServed && want == http.StatusAccepted {
				path += "?wait=0s"
			}
			for name, ticket := range invalid {
				wantHTTPStatus(t, name+": "+pattern, b.ask(ticket, method, path, ""), map[bool]int{true: http.StatusUnauthorized, false: http.StatusNotFound}[isServed])
			}
			wantHTTPStatus(t, "other origin: "+pattern, b.ask(valid, method, path, "", "Origin: "+pageOrigin+".evil.example"), http.StatusForbidden)
			if strings.Contains(pattern, "/api/v1/watch/") {
				b.follow(valid, path).wantPublished()
			} else {
				wantHTTPStatus(t, "port for browsers: "+pattern, b.ask(valid, method, path, ""), cmp.Or(want, http.StatusNotFound))
			}
			if need := auth.RequiredPermissions(pattern); need != auth.Open && slices.Contains(rest.AllRoutePatterns(), pattern) && !strings.HasPrefix(path, "/ui/") {
				w := httptest.NewRecorder()
				b.handler.ServeHTTP(w, b.pageRequest(valid, method, path, ""))
				wantHTTPStatus(t, "other port: "+pattern, w, http.StatusUnauthorized)
			}
		}
		t.Logf("%d routes and methods, %d invalid tickets", len(patterns), len(invalid))
	})
}

// invalidTickets returns texts that must not work, by their description. It lets some seconds pass in the cluster.
func (b *browserCluster) invalidTickets(valid string) map[string]string {
	token := b.token
	b.token = b.node.Token(b.t, auth.RoleClient)
	revoked := b.ticket("")
	wantHTTPStatus(b.t, "before the revocation", b.ask(revoked, http.MethodGet, watchPath+"?after=x", ""), http.StatusBadRequest)
	b.revoke(b.token)
	b.token = token
	expired := b.ticket(`"ttl":"1s"`)
	b.cluster.Idle(2 * time.Second)

	parts, encode := strings.Split(valid, "."), base64.RawURLEncoding.EncodeToString
	claims, _ := base64.RawURLEncoding.DecodeString(parts[1])
	parent, _ := b.node.Verifier.Verify(token)
	session, _, err := auth.NewSession(b.cluster.View(), nil, parent, b.cluster.Wall())
	b.must(nil, err)
	last := valid[len(valid)-1]
	return map[string]string{
		"missing": "", "expired": expired, "revoked": revoked, "a token": token, "a session": session,
		"altered user":      parts[0] + "." + encode(bytes.Replace(claims, []byte("ada"), []byte("bob"), 1)) + "." + parts[2],
		"without algorithm": encode([]byte(`{"alg":"none"}`)) + "." + parts[1] + ".",
		"unused bits":       valid[:len(valid)-1] + string(last+1),
		"line break":        valid[:len(valid)-4] + "\n" + valid[len(valid)-4:],
	}
}

func TestTicketIsNoTokenOrSession(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		for _, verify := range []func(string) (*auth.Claims, error){b.node.Verifier.Verify, b.node.Verifier.VerifySession} {
			if claims, err := verify(b.ticket("")); err == nil {
				t.Errorf("got the claims %+v", claims)
			}
		}
	})
}

func TestTicketReachesOnlyItsKeyAndMethods(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		ticket := b.ticket(`"requests_per_second":1000`)
		for request, want := range map[string]int{
			"POST /api/v1/call/chat/b/say": 403, "POST /api/v1/call/chat/A/say": 403, "POST /api/v1/call/chat/a%2F/say": 403,
			"POST /api/v1/call/chat/a/peek": 403, "POST /api/v1/call/chats/a/say": 403, "POST /api/v1/call/chat/b/../a/say": 400,
			"GET /api/v1/watch/chat/b": 403, "GET /api/v1/watch/other/a": 403, "HEAD " + watchPath: 404, "PUT " + ownCall: 404,
			"POST " + ownCall + "&metadata=limpet.key:b": 400, "POST " + ownCall + "&idempotency_ttl=1h": 400, "POST " + ownCall + ";x": 400,
			"GET " + watchPath + "?ticket=" + ticket: 400,
		} {
			method, path, _ := strings.Cut(request, " ")
			wantHTTPStatus(t, request, b.ask(ticket, method, path, ""), want)
		}
		wantHTTPStatus(t, "without watch", b.ask(b.ticket(`"watch":false`), http.MethodGet, watchPath, ""), 403)
		wantHTTPStatus(t, "without methods", b.ask(b.ticket(`"methods":[]`), http.MethodPost, ownCall, ""), 403)
		wantHTTPStatus(t, "POST with the ticket in its URL", b.ask("", http.MethodPost, ownCall+"&ticket="+ticket, ""), 401)
		b.worker.WantNothing(t)
	})
}

func TestTicketSeesOnlyItsUsersCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		const sameKey = "Idempotency-Key: 1"
		ticket := b.ticket(`"requests_per_second":1000`)
		own := b.startCall(ticket, ownCall, sameKey)
		if again := b.startCall(b.ticket(""), ownCall, sameKey); again != own {
			t.Errorf("a repeat with a new ticket has started %s, want %s", again, own)
		}
		const unknown = "01900000-0000-7000-8000-000000000000"
		notFound := b.ask(ticket, http.MethodGet, "/api/v1/calls/"+unknown, "").Body.String()
		for name, address := range map[string]string{
			"other user":   b.startCall(b.ticket(`"user":"bob"`), ownCall, sameKey),
			"other key":    b.startCall(b.ticket(`"key":"b"`), "/api/v1/call/chat/b/say?wait=0s", sameKey),
			"other method": b.startCall(b.ticket(`"methods":["peek"]`), "/api/v1/call/chat/a/peek?wait=0s", sameKey),
			"backend":      b.post(ownCall, "", sameKey).Header().Get("Location"),
		} {
			run := strings.TrimPrefix(address, "/api/v1/calls/")
			for _, w := range []*httptest.ResponseRecorder{
				b.ask(ticket, http.MethodGet, address+"?wait=0s", ""), b.ask(ticket, http.MethodDelete, address, ""),
				b.ask(ticket, http.MethodGet, address+"?wait=0s", "", wantEvents), b.ask(ticket, http.MethodPost, ownCall, "", wantEvents, "Last-Event-ID: "+run),
			} {
				if w.Code != http.StatusNotFound || strings.ReplaceAll(w.Body.String(), run, unknown) != notFound {
					t.Errorf("%s: got %d %s, want the same as for an unknown run", name, w.Code, w.Body)
				}
			}
			wantHTTPStatus(t, name+" is unfinished", b.do(http.MethodGet, address+"?wait=0s", ""), http.StatusAccepted)
		}
	})
}

func TestBrowserSeesOnlyTheErrorsOfTheClass(t *testing.T) {
	for report, want := range map[string]string{
		taskerror.Mark("empty", "say something", "\nTraceback (secret"): "say something",
		taskerror.Mark(taskerror.Crash, "secret password", ""):          taskerror.Crash,
		taskerror.Mark(taskerror.BadArgument, "secret type", ""):        taskerror.BadArgument,
		"secret of an SDK": taskerror.Crash,
	} {
		t.Run(want, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newBrowserCluster(t)
				ticket := b.ticket("")
				address := b.startCall(ticket, ownCall)
				b.worker.Failed(t, b.nextTask(), report)
				b.worker.Failed(t, b.nextTask(), report)
				for _, w := range []*httptest.ResponseRecorder{
					b.ask(ticket, http.MethodGet, address, ""), b.ask(ticket, http.MethodGet, address, "", wantEvents), b.ask(ticket, http.MethodDelete, address, ""),
				} {
					if body := w.Body.String(); strings.Contains(body, "secret") || !strings.Contains(body, want) {
						t.Errorf("got %s, want %q and no secret", body, want)
					}
				}
			})
		})
	}
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		w := b.ask(b.ticket(`"methods":["gone"]`), http.MethodPost, "/api/v1/call/chat/a/gone", "")
		if w.Code != http.StatusNotFound || strings.Contains(w.Body.String(), "peek") {
			t.Errorf("got %d %s, want 404 without the names of other methods", w.Code, w.Body)
		}
		wantError(t, b.ask(b.ticket(""), http.MethodPost, ownCall, "{"), invalid("body"))
	})
}

func TestBrowserWatchesOnlyListedMethodsUntilItsTicketExpires(t *testing.T) {
	testkit.Within(t, 6*time.Second, func(t *testing.T) {
		b := newBrowserCluster(t)
		ticket := b.ticket(`"ttl":"5s"`)
		s := b.follow("", watchPath+"?ticket="+url.QueryEscape(ticket)+"&text=true")
		hidden := b.begin("peek")
		b.stream(hidden, 0, "secret")
		b.commit(hidden, &limpetv1.Commit{Events: []string{"1"}})
		s.want("start", "1")
		address := b.startCall(ticket, ownCall)
		b.stream(b.nextTask(), 0, "hello")
		s.want("call say", "chunk say hello")

		text := b.follow(ticket, address, wantEvents)
		waiting := transporttest.Start(func() (*httptest.ResponseRecorder, error) { return b.ask(ticket, http.MethodGet, address, ""), nil })
		time.Sleep(4900 * time.Millisecond)
		s.want()
		time.Sleep(1100 * time.Millisecond)
		s.want("closed")
		text.want("run", "chunk hello", "closed")
		wantError(t, now(t, waiting), withStatus(http.StatusUnauthorized).naming("expired"))

		b.ask("", http.MethodGet, watchPath+"&ticket="+ticket, "")
		w := b.ask("", http.MethodGet, watchPath+"?ticket="+ticket+"&a=%zz", "")
		if signature := ticket[strings.LastIndex(ticket, "."):]; b.log.Len() == 0 || strings.Contains(b.log.String()+w.Body.String(), signature) {
			t.Errorf("the log or an error has the ticket: %s %s", b.log, w.Body)
		}
	})
}

func TestRevokedTokenEndsTheStreamsOfItsTickets(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		own := b.token
		b.token = b.node.Token(t, auth.RoleClient)
		s := b.follow(b.ticket(""), watchPath)
		b.revoke(b.token)
		b.token = own
		b.publish(`"secret"`)
		s.want("start", "closed")
	})
}

func TestPreflightNeedsAnAllowedOriginButNoTicket(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		for _, origin := range []string{"null", "http://app.example", pageOrigin + ":8443"} {
			if w := b.ask("", http.MethodOptions, ownCall, "", "Origin: "+origin); w.Code != http.StatusForbidden || w.Header().Get("Access-Control-Allow-Origin") != "" {
				t.Errorf("%s: got %d %v", origin, w.Code, w.Header())
			}
		}
		kept := 0
		for range 1010 {
			w := b.ask("", http.MethodOptions, ownCall, "")
			if h := w.Header(); w.Code != http.StatusNoContent || !strings.Contains(h.Get("Access-Control-Allow-Headers"), "Authorization") || h.Get("Access-Control-Allow-Credentials") != "" {
				t.Fatalf("got %d %v", w.Code, h)
			}
			if w.Header().Get("Connection") == "" {
				kept++
			}
		}
		if kept != 1000 {
			t.Errorf("%d requests of a flood have kept their connection, want 1000", kept)
		}
	})
}

func TestLimitsOfAUserHoldAcrossTicketsAndSpareOthers(t *testing.T) {
	tooMany := withStatus(http.StatusTooManyRequests)
	t.Run("rate", func(t *testing.T) {
		testkit.Within(t, 500*time.Millisecond, func(t *testing.T) {
			b := newBrowserCluster(t)
			const slow = `"requests_per_second":2`
			for range 6 {
				b.startCall(b.ticket(slow), ownCall)
			}
			w := b.ask(b.ticket(slow), http.MethodPost, ownCall, "")
			if wantError(t, w, tooMany.naming("2 requests")); w.Header().Get("Retry-After") != "1" || w.Header().Get("Connection") != "close" {
				t.Errorf("got the headers %v", w.Header())
			}
			for i := range 1100 { // so many other users don't make the node forget this one
				wantHTTPStatus(t, "other user", b.ask(b.ticket(fmt.Sprintf(`"user":"%d"`, i)), http.MethodGet, "/api/v1/calls/x", ""), http.StatusBadRequest)
			}
			wantError(t, b.ask(b.ticket(slow), http.MethodPost, ownCall, ""), tooMany)
			time.Sleep(500 * time.Millisecond)
			b.startCall(b.ticket(slow), ownCall)
		})
	})
	t.Run("size", func(t *testing.T) {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newBrowserCluster(t)
			ticket := b.ticket(`"max_argument_bytes":4`)
			wantHTTPStatus(t, "4 bytes", b.ask(ticket, http.MethodPost, ownCall, "1234"), http.StatusAccepted)
			for _, length := range []int64{5, -1} {
				w, r := httptest.NewRecorder(), b.pageRequest(ticket, http.MethodPost, ownCall, "12345")
				r.ContentLength = length
				b.port.ServeHTTP(w, r)
				wantError(t, w, withStatus(http.StatusRequestEntityTooLarge).naming("of 4 bytes"))
			}
			for header, length := range map[string]int{"Accept": 1025, "Idempotency-Key": 1025, "Last-Event-ID": 129} {
				half := header + ": " + strings.Repeat("a", length/2)
				wantError(t, b.ask(ticket, http.MethodPost, ownCall, "", half, half), invalid(header).naming(fmt.Sprint(length)))
			}
			wantError(t, b.ask(ticket, http.MethodPost, ownCall+strings.Repeat("&wait=0s", 130), ""), invalid("query"))
		})
	})
	t.Run("unfinished calls", func(t *testing.T) {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newBrowserCluster(t)
			ticket := b.ticket(`"methods":["say","peek"]`)
			for i := range 20 {
				b.startCall(ticket, ownCall, fmt.Sprint("Idempotency-Key: ", i))
			}
			wantError(t, b.ask(ticket, http.MethodPost, ownCall, ""), tooMany.naming("20 unfinished"))
			wantError(t, b.ask(ticket, http.MethodPost, ownCall, "", "Idempotency-Key: 20"), tooMany)
			b.startCall(ticket, ownCall, "Idempotency-Key: 19") // a repeat
			other := b.port
			b.cluster.Nodes[1].Lag()
			b.port = rest.NewBrowser(b.config(0, 0), b.origins)
			b.commit(b.nextTask(), &limpetv1.Commit{})
			address := b.startCall(ticket, ownCall, "Idempotency-Key: 20")
			if b.port = other; b.startCall(ticket, ownCall, "Idempotency-Key: 20") != address {
				t.Error("a repeat at a node that lags has started another run")
			}
			b.startCall(ticket, "/api/v1/call/chat/a/peek?wait=0s")
			b.startCall(b.ticket(`"user":"bob"`), ownCall)
			b.commit(b.nextTask(), &limpetv1.Commit{})
			b.startCall(ticket, ownCall)
		})
	})
	for name, limit := range map[string]int{"watchers": 16, "requests": 32} {
		t.Run("open "+name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newBrowserCluster(t)
				const fast = `"requests_per_second":100`
				path := map[string]string{"watchers": watchPath, "requests": b.startCall(b.ticket(fast), ownCall)}[name]
				var last *keyStream
				for range limit {
					last = b.follow(b.ticket(fast), path, wantEvents)
				}
				wantError(t, b.ask(b.ticket(fast), http.MethodGet, path, ""), tooMany.naming(fmt.Sprint(limit, " open ", name)))
				b.follow(b.ticket(`"user":"bob"`), watchPath)
				_ = last.body.Close()
				synctest.Wait()
				b.follow(b.ticket(fast), path, wantEvents)
			})
		})
	}
}

func TestFullPortEvictsTheUserWithTheMostWatchers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		b.port = rest.NewBrowser(b.config(1, 5), b.origins)
		watch := func(user string, key int) *keyStream {
			return b.follow(b.ticket(fmt.Sprintf(`"user":%q,"key":"a%d"`, user, key)), fmt.Sprint(watchPath, key))
		}
		modest, greedy := watch("ada", 0), watch("bob", 1)
		for key := 2; key < 5; key++ {
			watch("bob", key)
		}
		watch("cleo", 5).want("start")
		modest.want("start")
		greedy.want("start", "closed")
	})
}

func TestCreateTicketChecksItsRequestAndEndsWithItsToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		var long []string
		for i := range 33 {
			long = append(long, fmt.Sprintf(`"%d%s"`, i, strings.Repeat("m", 100)))
		}
		for changes, field := range map[string]string{
			`"class":""`: "class", `"key":""`: "key", `"key":".."`: "key", `"user":""`: "user", `"user":"a\u0000"`: "user",
			`"methods":[],"watch":false`: "methods", `"methods":[""]`: "methods", `"methods":["*"]`: "methods", `"methods":["b.c"]`: "methods",
			`"methods":[` + strings.Join(long, ",") + `]`: "methods", `"methods":[` + strings.Join(long[1:], ",") + `]`: "ticket",
			`"ttl":"0s"`: "ttl", `"ttl":"999ms"`: "ttl", `"ttl":"61m"`: "ttl", `"ttl":600`: "ttl", `"method":"say"`: "body",
			`"ports":["a-b"]`: "ports", `"ports":[""]`: "ports", `"ports":["1","2","3","4","5","6","7","8","9"]`: "ports",
			`"requests_per_second":1001`: "requests_per_second", `"max_argument_bytes":-1`: "max_argument_bytes",
		} {
			wantError(t, b.do(http.MethodPost, "/api/v1/tickets", ticketBody(changes)), invalid(field))
		}

		b.token = b.node.Token(t, auth.RoleClient)
		parent, _ := auth.UnverifiedClaims(b.token)
		b.cluster.Idle(55 * time.Minute)
		member := limpetv1.NewMemberClient(b.node.ClientWith(t, b.token).Conn)
		res, err := member.CreateTicket(t.Context(), &limpetv1.CreateTicketRequest{Space: "chat", Key: "a", User: "ada", Watch: true})
		if res.GetExpiresUnixMs() != parent.Expires.UnixMilli() || res.GetUrl() != b.cluster.Tickets().URL {
			t.Errorf("got %v and %v, want a ticket that ends at %v", res, status.Convert(err), parent.Expires)
		}

		wantError(t, newTestCluster(t).do(http.MethodPost, "/api/v1/tickets", ticketBody("")), conflict("setting").naming("browser-origins"))
	})
}
