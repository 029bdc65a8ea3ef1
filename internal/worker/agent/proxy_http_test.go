package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// If the TLS handshake with the first node fails, no node has received any of the request. The agent must then send
// even a POST request to another node.
func TestAPostGoesToAnotherNodeWhenTLSFailsAtTheFirst(t *testing.T) {
	served := 0
	good := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		served++
		_, _ = io.Copy(w, r.Body)
	}))
	defer good.Close()
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	roots := x509.NewCertPool()
	roots.AddCert(good.Certificate())
	config := &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}
	all := []*limpetv1.MemberNode{{Http: plain.Listener.Addr().String(), Alive: true}, {Http: good.Listener.Addr().String(), Alive: true}}
	to := &nodeTransport{nodes: func() []*limpetv1.MemberNode { return all }, next: tlsfiles.Transport(func() *tls.Config { return config })}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://a-node/", strings.NewReader("a run"))
	if err != nil {
		t.Fatal(err)
	}
	res, err := to.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	if got, err := io.ReadAll(res.Body); err != nil || string(got) != "a run" || served != 1 {
		t.Errorf("got %q, %v; the second node served %d requests, want 1", got, err, served)
	}
}

// fakeTransport records the hosts of all requests. It returns the configured error for each host.
type fakeTransport struct {
	errorByHost map[string]error
	hosts       []string
}

// RoundTrip implements [http.RoundTripper].
func (s *fakeTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Path == "/livez" {
		return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
	}
	s.hosts = append(s.hosts, r.URL.Host)
	if body, err := io.ReadAll(r.Body); err != nil || string(body) != "a run" || r.Host != r.URL.Host {
		return nil, errors.New("host " + r.Host + " gets " + string(body))
	}
	if err := s.errorByHost[r.URL.Host]; err != nil {
		return nil, err
	}
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func TestHTTPRequestsFallBackToOtherNodes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		away, broke := &net.OpError{Op: "dial", Err: errors.New("refused")}, &net.OpError{Op: "read", Err: errors.New("reset")}
		all := []*limpetv1.MemberNode{{Http: "dead"}, {Alive: true}, {Http: "a", Alive: true}, {Http: "b", Alive: true}}
		for _, c := range []struct {
			method string
			fails  map[string]error
			want   []string
			err    string
		}{
			{http.MethodGet, nil, []string{"a"}, ""},
			{http.MethodGet, map[string]error{"a": broke}, []string{"a", "b"}, ""},
			{http.MethodGet, map[string]error{"a": broke, "b": away}, []string{"a", "b", "dead"}, ""},
			{http.MethodPost, map[string]error{"a": away}, []string{"a", "b"}, ""},
			{http.MethodPost, map[string]error{"a": broke}, []string{"a"}, "reset"}, // no second try, because the first node may have executed the request
			{http.MethodPut, map[string]error{"a": broke}, []string{"a"}, "reset"},
			{http.MethodPatch, map[string]error{"a": broke}, []string{"a"}, "reset"},
			{http.MethodDelete, map[string]error{"a": away, "b": broke}, []string{"a", "b"}, "reset"},
			{http.MethodGet, map[string]error{"a": broke, "b": broke, "dead": away}, []string{"a", "b", "dead"}, "refused"},
		} {
			next := &fakeTransport{errorByHost: c.fails}
			r, err := http.NewRequestWithContext(t.Context(), c.method, "http://a-node/", strings.NewReader("a run"))
			if err != nil {
				t.Fatal(err)
			}
			res, err := (&nodeTransport{nodes: func() []*limpetv1.MemberNode { return all }, next: next}).RoundTrip(r)
			if err == nil {
				_ = res.Body.Close()
			}
			if !slices.Equal(next.hosts, c.want) || (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
				t.Errorf("%s, with the failures %v: %v after %q, want %q after %q", c.method, c.fails, err, next.hosts, c.err, c.want)
			}
		}
	})
}

func TestCancelledRequestIsNotRepeated(t *testing.T) {
	ctx, leave := context.WithCancel(t.Context())
	leave()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://a-node/", strings.NewReader("a run"))
	if err != nil {
		t.Fatal(err)
	}
	next := &fakeTransport{errorByHost: map[string]error{"a": ctx.Err()}}
	res, err := (&nodeTransport{nodes: func() []*limpetv1.MemberNode {
		return []*limpetv1.MemberNode{{Http: "a", Alive: true}, {Http: "b", Alive: true}}
	}, next: next}).RoundTrip(r)
	if err == nil {
		_ = res.Body.Close()
	}
	if !errors.Is(err, context.Canceled) || !slices.Equal(next.hosts, []string{"a"}) {
		t.Errorf("after requests to %q, got the error %v, want context.Canceled after one request, to a", next.hosts, err)
	}
}

// Some SDKs use HTTP in addition to gRPC. The node identifies the worker by the incarnation.
func TestTheProgramReachesTheNodesOverHTTP(t *testing.T) {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Header.Get(limpetv1.HeaderIncarnation)+" asks for "+r.URL.String())
	}))
	defer web.Close()
	for addr, want := range map[string]string{web.Listener.Addr().String(): "life-1 asks for /api/v1/x%7C%2F..?y=1", "": "HTTP address"} {
		node := nodetest.StartOnPort(t)
		node.SetHTTP(addr)
		set, err := newNodeSet([]string{node.Addr}, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer set.Close()
		m, err := member.Start(t.Context(), member.Config{Nodes: set, Disabled: true})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		r, w := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/api/v1/x|%2F..?y=1", http.NoBody), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer t")
		restServer(m, "t", func() string { return "life-1" }, nil, discardLogger()).Handler.ServeHTTP(w, r)
		if (w.Code == http.StatusOK) != (addr != "") || !strings.Contains(w.Body.String(), want) {
			t.Errorf("with a node at %q: %d, %s", addr, w.Code, w.Body)
		}
	}
}

// frozenTransport never answers requests to the host "frozen". Other hosts answer health checks at once, and other
// requests after a minute.
type frozenTransport struct{ requests chan string }

func (f frozenTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	var answer <-chan time.Time
	switch {
	case r.URL.Path != "/livez":
		f.requests <- r.Host
		if r.URL.Host != "frozen" {
			answer = time.After(time.Minute)
		}
	case r.URL.Host != "frozen":
		answer = time.After(0)
	}
	select {
	case <-answer:
		return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func TestHTTPRequestsLeaveAFrozenNodeAndWaitForASlowOne(t *testing.T) {
	all := []*limpetv1.MemberNode{{Http: "frozen", Alive: true}, {Http: "slow", Alive: true}, {Http: "last", Alive: true}}
	for method, want := range map[string][]string{
		http.MethodGet: {"frozen", "slow"}, http.MethodPost: {"slow"}, http.MethodPatch: {"slow"}, http.MethodPut: {"slow"}, http.MethodDelete: {"slow"},
	} {
		synctest.Test(t, func(t *testing.T) {
			next, began := frozenTransport{make(chan string, len(all))}, time.Now()
			r := httptest.NewRequestWithContext(t.Context(), method, "http://a-node/", http.NoBody)
			res, err := (&nodeTransport{nodes: func() []*limpetv1.MemberNode { return all }, next: next}).RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			_ = res.Body.Close()
			var got []string
			for range len(next.requests) {
				got = append(got, <-next.requests)
			}
			if delay := time.Since(began) - time.Minute; !slices.Equal(got, want) || delay > 2*time.Second {
				t.Errorf("%s went to %q and lost %v, want %q and at most 2s", method, got, delay, want)
			}
		})
	}
}
