package agent

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/worker/member"
)

// restServer returns the local HTTP server, which forwards requests to the nodes. Some SDKs use HTTP in addition to
// gRPC. Each request gets the current incarnation of the program, with which nodes identify its workers.
func restServer(m *member.Member, token string, incarnation func() string, config func() *tls.Config, log *slog.Logger) *http.Server {
	return &http.Server{
		ReadHeaderTimeout: 10 * time.Second,
		ConnContext:       netlimit.WithConn,
		Handler: requireToken(token, &httputil.ReverseProxy{
			Rewrite: func(r *httputil.ProxyRequest) {
				r.Out.URL.Scheme, r.Out.URL.Host = tlsfiles.Scheme(config), "a-node" // nodeTransport replaces the host
				r.Out.URL.RawPath = input.EscapedPath(r.In.URL)
				r.Out.Header.Set(limpetv1.HeaderIncarnation, incarnation())
			},
			Transport: &nodeTransport{nodes: m.Nodes, next: tlsfiles.Transport(config)},
			ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
				log.Debug("failed to forward HTTP request", "error", err)
				w.WriteHeader(http.StatusServiceUnavailable)
				_, _ = fmt.Fprintf(w, "{\"errors\":[{\"description\":%q}]}\n", err.Error())
			},
		}),
	}
}

const (
	// aliveCheckInterval is the time between two checks of a node while a request waits for its answer.
	aliveCheckInterval = 500 * time.Millisecond
	// aliveCheckTimeout limits the wait for the answer to such a check.
	aliveCheckTimeout = time.Second
)

// errFrozen ends a request to a node that doesn't answer at all.
var errFrozen = errors.New("the node does not answer")

// nodeTransport sends each request to the first node that it can reach. It tries the nodes that are alive first.
type nodeTransport struct {
	nodes func() []*limpetv1.MemberNode
	next  http.RoundTripper
}

// RoundTrip implements [http.RoundTripper].
func (a *nodeTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	var body []byte
	if r.Body != nil {
		var err error
		if body, err = io.ReadAll(http.MaxBytesReader(nil, r.Body, maxMessage)); err != nil {
			return nil, fmt.Errorf("read the request: %w", err)
		}
	}
	var hosts []string
	for _, living := range []bool{true, false} {
		for _, n := range a.nodes() {
			if n.GetHttp() != "" && n.GetAlive() == living {
				hosts = append(hosts, n.GetHttp())
			}
		}
	}
	for i, host := range hosts {
		try := r.Clone(r.Context())
		try.URL.Host, try.Host = host, host
		try.Body = io.NopCloser(bytes.NewReader(body))
		if i == len(hosts)-1 {
			return a.next.RoundTrip(try)
		}
		// A request that changes something is not repeated once a node may have received it, so it must not go to a
		// frozen node.
		if !isSafe(r) && a.isFrozen(try) {
			continue
		}
		res, err := a.sendUnlessFrozen(try)
		if err == nil || r.Context().Err() != nil || !isSafe(r) && !failedBeforeSending(err) {
			return res, err
		}
	}
	return nil, errors.New("the HTTP address of the nodes is not known yet; try again")
}

// isSafe reports whether a request only reads. PUT and DELETE can't be repeated either: the second node could answer
// 404 after a successful DELETE, and the first node could apply its copy after later requests.
func isSafe(r *http.Request) bool {
	return r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
}

// sendUnlessFrozen sends a request, and waits for the answer as long as the node shows that it is alive. It always
// waits for the answer to a request that is not safe, because no other node may get that request.
func (a *nodeTransport) sendUnlessFrozen(r *http.Request) (*http.Response, error) {
	if !isSafe(r) {
		return a.next.RoundTrip(r)
	}
	ctx, giveUp := context.WithCancelCause(r.Context()) // it ends with the program's request, after the body was read
	waiting, answered := context.WithCancel(ctx)
	defer answered()
	go func() {
		for {
			select {
			case <-waiting.Done():
				return
			case <-time.After(aliveCheckInterval):
			}
			if a.isFrozen(r.WithContext(waiting)) && waiting.Err() == nil {
				giveUp(errFrozen)
			}
		}
	}()
	return a.next.RoundTrip(r.WithContext(ctx))
}

// isFrozen reports whether the node to which r is addressed gives no answer to a health check in time.
func (a *nodeTransport) isFrozen(r *http.Request) bool {
	ctx, cancel := context.WithTimeout(r.Context(), aliveCheckTimeout)
	defer cancel()
	check, err := http.NewRequestWithContext(ctx, http.MethodGet, r.URL.Scheme+"://"+r.URL.Host+"/livez", http.NoBody) //nolint:gosec // RoundTrip has set the host to a node of the cluster
	if err != nil {
		return false
	}
	res, err := a.next.RoundTrip(check)
	if err != nil {
		return errors.Is(ctx.Err(), context.DeadlineExceeded)
	}
	_, _ = io.Copy(io.Discard, res.Body) // so that the connection can be used again
	_ = res.Body.Close()
	return false
}

// failedBeforeSending reports whether a request failed before a node could receive any of it.
func failedBeforeSending(err error) bool {
	if _, ok := errors.AsType[*tlsfiles.HandshakeError](err); ok {
		return true
	}
	dial, ok := errors.AsType[*net.OpError](err)
	return ok && dial.Op == "dial"
}
