// Package rest serves the HTTP port of a node: health checks, metrics, the HTTP API that the published SDKs use, the
// dashboard and the handbook.
//
// Health checks, metrics, /status.json and the dashboard's files need no token and reveal no secrets. Calls under
// /api/v1 need a token, except for requests to webhooks.
//
// The package also serves the separate port for browsers; see browser.go.
package rest

import (
	"cmp"
	"context"
	"net/http"
	"runtime/debug"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"github.com/limpet-dev/limpet/api"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/docs"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/handbook"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

// Config contains the settings and dependencies of the HTTP handler.
type Config struct {
	Backend  clusterapi.Backend
	Verifier *auth.Verifier
	// Hub notifies waiting callers when their runs change.
	Hub *session.Hub
	// Membership returns the nodes of the cluster. It may be nil.
	Membership func() clusterapi.Membership
	// MaxWaitingCalls limits the callers that wait for runs. 0 means [DefaultMaxWaitingCalls].
	MaxWaitingCalls int
	// MaxWatchers limits the streams that watch keys. 0 means [class.DefaultMaxWatchers].
	MaxWatchers int
	// Ports forwards requests to the ports of instances.
	Ports *port.Gateway
	// ServerURL is the setting server-url. Requests for its host have its scheme, even if a proxy forwards them with another.
	ServerURL string
	// Tickets is empty if the cluster has no port for browsers.
	Tickets class.TicketConfig
	// MaxMessage is the setting max-message in bytes, which the limits of bodies follow. 0 means [grpcserver.DefaultMaxMessage].
	MaxMessage int
	Metrics    *metrics.Metrics
	// MetricsNames selects the names of workflows and slot types that /metrics shows to callers whose token may not
	// read the state of the whole cluster. Empty means [metrics.NamesFounding]: only the names that the first tenant
	// uses.
	MetricsNames metrics.VisibleNames
	// Budget limits the processor time of expensive calls. If it is nil, the handler has its own.
	Budget *cpubudget.Budget
	// Ready reports whether the node can serve requests, and the reason if it can't. If Ready is nil, the node is
	// always ready.
	Ready func() (ok bool, reason string)
	// Checks returns the single checks behind Ready, for the verbose health check. If it is nil, only the result of
	// Ready is shown.
	Checks func() []clusterapi.Check
	// Outside returns the reason why this node is no longer part of the cluster, or "" if it is. Nil means that it
	// always is.
	Outside func() string
	// CaughtUp blocks after the start of a node until its state has caught up with the cluster. If it is nil, calls
	// don't wait for this.
	CaughtUp func(context.Context)
	// Hosts lists the accepted host names. If it is empty, all names are accepted.
	Hosts []string
	// Version is the version of the program, for the verbose health check.
	Version string
	// LastLines returns the end of the node's log, and Settings the node's settings without secrets. Operators use them
	// to find faults. Both may be nil.
	LastLines, Settings func() []byte
	// Explain reports why an object is in its current state. If it is nil, the call is not supported.
	Explain func(context.Context, *limpetv1.ExplainRequest) (*limpetv1.Explanation, error)
	// Dashboard serves the dashboard. It may be nil.
	Dashboard *dashboard.Dashboard
	// Keys encrypts and decrypts the secrets of webhooks.
	Keys *secret.Keys
	// Logger may be nil.
	Logger hclog.Logger
}

type server struct {
	Config
	calls          *call.Cluster
	clusterStatus  *statusCache
	webhookLimits  *webhooks.RateLimiter
	webhookLookups *rate.Limiter // limits how often the leader is asked for unknown webhooks
	// unverifiedBodies limits the memory for request bodies whose origin is not verified yet. Its unit is bytes.
	unverifiedBodies *semaphore.Weighted
	waitingCalls     *fairshare.Pool
	watchers         *class.Watchers
	dueTimers        metrics.DueTimerReader
	isForBrowsers    bool
}

// New returns the handler for the HTTP port of a node.
func New(cfg Config) http.Handler {
	s := newServer(cfg)
	mux := http.NewServeMux()
	patterns := s.registerRoutes(mux.HandleFunc)
	mux.HandleFunc("/", s.notFound)
	calls := s.limitRequests(s.recordRequests(s.Metrics.Routes(patterns...), s.checkHost(s.keepPath(mux))))
	ports := s.checkHost(http.HandlerFunc(s.servePort))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(port.RawPath(r.URL), portPrefix) {
			calls.ServeHTTP(w, r)
			return
		}
		ports.ServeHTTP(w, r) // without a limit for the body, without cleaning the path, and with metrics of its own
		netlimit.FromContext(r.Context()).WaitTurn()
	})
}

func newServer(cfg Config) *server {
	if cfg.Budget == nil {
		cfg.Budget = cpubudget.New(cpubudget.Config{})
	}
	if cfg.Ready == nil {
		cfg.Ready = func() (bool, string) { return true, "" }
	}
	if cfg.Checks == nil {
		cfg.Checks = func() []clusterapi.Check { return nil }
	}
	for _, tell := range []*func() []byte{&cfg.LastLines, &cfg.Settings} {
		if *tell == nil {
			*tell = func() []byte { return nil }
		}
	}
	if cfg.Outside == nil {
		cfg.Outside = func() string { return "" }
	}
	if cfg.CaughtUp == nil {
		cfg.CaughtUp = func(context.Context) {}
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	s := &server{Config: cfg, calls: &call.Cluster{Backend: cfg.Backend, Logger: cfg.Logger}, clusterStatus: newStatusCache(cfg.Backend), webhookLimits: webhooks.NewRateLimiter(), webhookLookups: rate.NewLimiter(maxWebhookLookups, maxWebhookLookups)}
	s.dueTimers.Source = cfg.Backend
	s.MaxMessage = cmp.Or(s.MaxMessage, grpcserver.DefaultMaxMessage)
	s.unverifiedBodies = semaphore.NewWeighted(max(maxUnverifiedBytes, 2*s.maxWebhookBodySize()))
	s.MaxWaitingCalls = cmp.Or(s.MaxWaitingCalls, DefaultMaxWaitingCalls)
	s.waitingCalls = fairshare.New(s.MaxWaitingCalls)
	s.watchers = class.NewWatchers(class.WatchConfig{Cluster: s.calls, Hub: cfg.Hub, Metrics: cfg.Metrics, MaxWatchers: cfg.MaxWatchers})
	return s
}

// registerRoutes calls register for each route with its handler, and returns the patterns of all routes.
func (s *server) registerRoutes(register func(pattern string, h func(http.ResponseWriter, *http.Request))) (patterns []string) {
	handle := func(pattern string, h http.HandlerFunc) {
		patterns = append(patterns, pattern)
		register(pattern, s.withBudget(pattern, h))
	}
	for _, path := range []string{"/livez", "/api/live"} {
		handle("GET "+path, s.serveLiveness)
	}
	for _, path := range []string{"/readyz", "/api/ready"} {
		handle("GET "+path, s.serveReadiness)
	}
	handle("GET /metrics", s.Metrics.Page(cmp.Or(s.MetricsNames, metrics.NamesFounding), s.isClusterOperator).ServeHTTP)
	handle("GET /status.json", s.servePublicStatus)
	handle("GET /api/openapi.yaml", func(w http.ResponseWriter, _ *http.Request) { s.writeText(w, http.StatusOK, api.OpenAPI) })
	handle("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "/ui/", http.StatusTemporaryRedirect)
	})
	handle("GET "+handbook.Prefix, handbook.New(docs.Pages).ServeHTTP)
	s.registerProfiles(handle)
	for _, r := range s.Dashboard.Routes() {
		handle(r.Pattern, r.Handler)
	}
	handle("POST "+webhookPath, s.receiveWebhook) // needs no token
	for _, r := range s.routes() {
		handle(r.pattern, s.authenticate(r.handler))
	}
	return patterns
}

// limitRequests limits the size of request bodies, and sets the headers that all answers have in common. Requests
// without a valid token have to wait if there are many of them, so that they can't keep the processors busy.
func (s *server) limitRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limit := s.maxWebhookBodySize() // most calls have a lower limit of their own
		if strings.HasSuffix(r.URL.Path, payloadsPath) {
			limit = maxUploadBodySize
		}
		r.Body = http.MaxBytesReader(w, r.Body, limit)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		conn := netlimit.FromContext(r.Context())
		if !strings.HasPrefix(r.URL.Path, apiPrefix) { // most of these routes need no token, so their requests may have to wait
			conn.WaitTurn()
			began := time.Now()
			next.ServeHTTP(w, r)
			conn.RecordWork(time.Since(began))
			return
		}
		next.ServeHTTP(w, r) // a call with a valid token does not wait
		conn.WaitTurn()
	})
}

// statusRecorder records the status of a response.
type statusRecorder struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements [http.ResponseWriter].
func (a *statusRecorder) WriteHeader(status int) {
	a.status = status
	a.ResponseWriter.WriteHeader(status)
}

// Unwrap lets [http.ResponseController] find the original writer.
func (a *statusRecorder) Unwrap() http.ResponseWriter { return a.ResponseWriter }

// recordRequests measures the duration of requests. If a handler panics, it logs the panic and answers with status 500.
func (s *server) recordRequests(routes *metrics.Routes, next http.Handler) http.Handler {
	return http.HandlerFunc(func(to http.ResponseWriter, r *http.Request) {
		w, began := &statusRecorder{to, http.StatusOK}, time.Now()
		defer func() { routes.Answered(r.Pattern, w.status, time.Since(began)) }()
		defer func() {
			p := recover()
			if p == nil {
				return
			}
			if p == http.ErrAbortHandler { //nolint:errorlint // net/http requires a panic with exactly this value
				panic(p)
			}
			s.Logger.Error("panic in HTTP request", "method", r.Method, "path", s.pathForLog(r), "panic", p, "stack", string(debug.Stack()))
			s.sendError(w, r, &httpError{http.StatusInternalServerError, "internal error; see the log of this node"})
		}()
		next.ServeHTTP(w, r)
	})
}

// handler serves an API request of an authenticated caller. The result is encoded as JSON. A nil result means status
// 204.
type handler func(r *http.Request, tenant state.TenantID) (any, error)

// verifyToken verifies the token of a request, and that its role may use the route. This happens before the body is read. If
// the node has too many connections, it closes those without a valid token first.
func (s *server) verifyToken(r *http.Request) (*auth.Claims, error) {
	claims, err := s.Verifier.VerifyRequest(r)
	if err != nil {
		return nil, err
	}
	s.Verifier.AssignConn(netlimit.FromContext(r.Context()), claims)
	return claims, claims.Require(auth.RequiredPermissions(r.Pattern))
}

// isClusterOperator reports whether the token of a request may read the state of the whole cluster.
func (s *server) isClusterOperator(r *http.Request) bool {
	if r.Header.Get("Authorization") == "" {
		return false
	}
	c, err := s.verifyToken(r)
	return err == nil && c.Role.May(auth.RequiredPermissions("GET /api/v1/cluster")) && call.CheckOperator(s.Backend.View(), c.Tenant) == nil
}

// emptyAnswer is an empty JSON object, which is sent with status 200. Some handlers return it after a deletion, because
// the Go SDK treats every other status as an error, even 204.
type emptyAnswer struct{}

// authenticate verifies the token of a request, and that a tenant in the path is the token's tenant. Then it calls h.
func (s *server) authenticate(h handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if why := s.Outside(); why != "" {
			s.sendError(w, r, apierror.Unavailable("%s", why))
			return
		}
		claims, err := s.verifyToken(r)
		if err == nil {
			err = checkTenantInPath(r, claims.Tenant)
		}
		var out any
		if err == nil {
			if grpcserver.NeedsCaughtUpState(r.Pattern, auth.RequiredPermissions(r.Pattern)) {
				s.CaughtUp(r.Context())
			}
			ctx := request.WithID(r.Context(), r.Method+" "+r.URL.Path, claims, r.Header.Get(limpetv1.HeaderRequestID))
			cpubudget.SetCaller(ctx, grpcserver.BudgetCaller(claims))
			if auth.CostOf(r.Pattern) == auth.Expensive {
				err = cpubudget.Acquire(ctx)
			}
			if err == nil {
				out, err = s.callHandler(auth.WithClaims(ctx, claims), w, r, h, claims.Tenant)
			}
		}
		s.sendAnswer(w, r, out, err)
	}
}

// sendAnswer sends the results of a [handler].
func (s *server) sendAnswer(w http.ResponseWriter, r *http.Request, out any, err error) {
	if err != nil {
		s.sendError(w, r, err)
		return
	}
	if s.Logger.IsDebug() { // the arguments need allocations
		s.Logger.Debug("request", "method", r.Method, "path", s.pathForLog(r))
	}
	switch answer := out.(type) {
	case nil:
		w.WriteHeader(http.StatusNoContent)
	case *waitingCall:
		answer.serve(w, r)
	case *keyWatcher:
		answer.serve(w, r)
	case textAnswer:
		s.writeText(w, http.StatusOK, string(answer))
	case binaryAnswer:
		writeBinary(w, answer)
	default:
		s.writeJSON(w, http.StatusOK, addWarnings(out, w.Header()))
	}
}

// callHandler calls h with the context ctx, and adds a warning to the headers of w for each part of the request that
// has no effect.
func (s *server) callHandler(ctx context.Context, w http.ResponseWriter, r *http.Request, h handler, tenant state.TenantID) (any, error) {
	ctx = request.WithHTTPWarnings(ctx, w.Header())
	if r.URL.RawQuery == "" {
		return h(r.WithContext(ctx), tenant)
	}
	q := parseQuery(r)
	r = r.WithContext(context.WithValue(ctx, queryKey{}, q))
	out, err := h(r, tenant)
	if err == nil {
		s.warnOfIgnoredParameters(r, q)
		s.warnOfUnknownWorkflows(r, q, tenant)
	}
	return out, err
}

// textAnswer is an answer in plain text instead of JSON.
type textAnswer string

// binaryAnswer is an answer that consists of these parts, instead of JSON.
type binaryAnswer [][]byte

// connectRefusal is an error in the form of the protocol Connect, whose clients show no text of other answers.
const connectRefusal = `{"code":"unimplemented","message":"Limpet doesn't support the protocol Connect of HatchetCore: use HatchetClient, or call over HTTP"}`

func (s *server) notFound(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Connect-Protocol-Version") != "" {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusNotFound)
		_, _ = w.Write([]byte(connectRefusal))
		return
	}
	text := "no such route: " + r.Method + " " + input.Shorten(r.URL.Path)
	switch {
	case strings.HasPrefix(r.URL.Path, "/api/v1/call"):
		text += "; " + callRoutesHint
	case strings.HasPrefix(r.URL.Path+"/", statePath):
		text += "; " + stateRoutesHint
	case strings.HasPrefix(r.URL.Path, "/api/v1/watch"):
		text += "; " + watchRouteHint
	case strings.Contains(r.URL.Path, "/outbound-webhooks"):
		text += "; Limpet doesn't support outbound webhooks: send the request from a task"
	}
	s.sendError(w, r, &httpError{http.StatusNotFound, text})
}
