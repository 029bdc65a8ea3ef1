// Package port forwards HTTP requests and WebSockets to the ports of instances.
//
//	caller --HTTP--> this node [--relay--> another node] --tunnel--> worker --TCP--> server
//
// Only the first node speaks HTTP. Behind it, a connection is a stream of bytes that names one instance by its worker, key and
// fence. The worker checks this name when the stream opens, and this node checks it after each read.
//
// These files follow a request:
//
//	port.go       [Gateway.Forward] finds the class, and counts the request against the limits
//	connect.go    the request gets a connection to the current instance, and waits if there is none
//	load.go       a call loads the instance for all waiting requests
//	exchange.go   the request goes to the server, and the answer to the caller
//	upload.go     a body goes to the server beside the answer
//	headers.go    both lose the headers that the other side must not see
//	address.go    the server sees one address, which is mapped back in its answers
//	websocket.go  after an upgrade, bytes flow both ways
//
// These files serve all requests:
//
//	instance.go   the instances in use: their idle connections, and the end of their requests when a key leaves
//	upkeep.go     the loop that keeps the state fresh, checks the instances, and reports their traffic
//	stall.go      the limits on connections that have stalled, or that end together
//	tunnels.go    the tunnels that workers open to this node
//	relay.go      the way through another node, for a worker without a tunnel to this one
//	errors.go     the errors that callers get
package port

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/singleflight"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/session"
)

// The limits for the open requests and WebSockets at one node. Requests that wait for an instance count too.
const (
	MaxPerUser = 512 // for one key
	MaxPerKey  = 10_000
	MaxPerNode = 20_000
	// memoryPerConnection lowers MaxPerNode for a node with little memory. An idle WebSocket needs about a quarter of it.
	memoryPerConnection = 128 << 10
)

// Config contains the dependencies of a [Gateway].
type Config struct {
	Backend clusterapi.Backend
	Hub     *session.Hub
	Metrics *metrics.Metrics
	Logger  hclog.Logger
	// Budget limits the processor time for the hints in errors. If it is nil, the gateway has its own.
	Budget *cpubudget.Budget
	// Peers reaches the other nodes. If it is nil, the gateway uses only its own tunnels.
	Peers Peers
	// Memory is the node's memory limit in bytes, or 0 if it is unknown.
	Memory uint64
}

// Gateway forwards the requests that arrive at one node. It runs no goroutine before the first request or tunnel.
type Gateway struct {
	cfg     Config
	cluster *call.Cluster
	metrics *metrics.Ports
	maxOpen int

	created time.Time
	// freshUntil is the time until which the state is recent enough for forwarding; see [Gateway.now].
	freshUntil atomic.Int64
	wakeUpkeep chan struct{}
	// recentEnds has an element for each connection that has begun to end within endInterval.
	recentEnds chan struct{}
	// descriptions joins the questions to a worker for the details of errors.
	descriptions singleflight.Group

	// stopping ends when Stop begins, and stopped when it returns.
	stopping, stopped  context.Context //nolint:containedctx // the life of the gateway
	beginStop, endStop context.CancelFunc

	// mu guards the fields below, and the keys, instances and relays in them. Nothing blocks while it is held.
	mu        sync.Mutex
	open      int // requests and WebSockets
	byTenant  map[state.TenantID]int
	keys      map[state.KeyID]*keyUse
	instances map[instanceID]*instance
	tunnels   map[state.WorkerID][]*workerTunnel // the oldest first
	relays    map[string]*relay                  // by node
	upkeep    upkeep
}

// New returns a gateway. The caller must call [Gateway.Stop].
func New(cfg Config) *Gateway {
	if cfg.Budget == nil {
		cfg.Budget = cpubudget.New(cpubudget.Config{})
	}
	g := &Gateway{
		cfg: cfg, cluster: &call.Cluster{Backend: cfg.Backend, Logger: cfg.Logger}, metrics: cfg.Metrics.Ports, maxOpen: MaxPerNode,
		created: time.Now(), wakeUpkeep: make(chan struct{}, 1), recentEnds: make(chan struct{}, endsAtOnce),
		byTenant: map[state.TenantID]int{},
		keys:     map[state.KeyID]*keyUse{}, instances: map[instanceID]*instance{}, tunnels: map[state.WorkerID][]*workerTunnel{}, relays: map[string]*relay{},
	}
	if cfg.Memory > 0 {
		g.maxOpen = int(min(MaxPerNode, cfg.Memory/memoryPerConnection))
	}
	g.upkeep.refreshed = make(chan struct{})
	g.stopping, g.beginStop = context.WithCancel(context.Background())
	g.stopped, g.endStop = context.WithCancel(context.Background())
	return g
}

// now returns the age of the gateway. All its times have this form, which fits into an atomic variable and ignores the wall clock.
func (g *Gateway) now() time.Duration { return time.Since(g.created) }

// Request names the destination of an HTTP request whose caller has been authorized.
type Request struct {
	// Key is the key whose instance gets the request. Its class can be spelled as in a call.
	Key  state.KeyID
	Port string
	// Path is the escaped path that the server gets, with its leading slash; see [RawPath]. The query comes from the HTTP request.
	Path string
	// Prefix is the escaped part of the caller's path before Path, without a trailing slash. It is empty for a page.
	Prefix string
	// User is the user of the caller's ticket, or empty for a token.
	User string
	// IsPublic is true for a caller with a ticket. Its errors reveal no details.
	IsPublic bool
	// IsPage is true if the port has the request's host name to itself. Its answers can then act on their origin.
	IsPage bool
	// OwnOrigin is the port's origin as browsers see it, or empty if it has none.
	OwnOrigin string
	// Scheme is the caller's scheme for a port without OwnOrigin. If it is empty, the scheme of the connection counts.
	Scheme string
	// EditAnswer changes the headers of each answer of the server, after the gateway's own changes. It also gets interim
	// answers and trailers. It can be nil.
	EditAnswer func(http.Header)
	// CheckCaller returns an error when the caller's token or ticket has become invalid, which ends the request. It is called
	// about once a second, and must not block. It can be nil.
	CheckCaller func() error
}

// RawPath returns the path of a request's URL exactly as the caller has sent it.
func RawPath(u *url.URL) string {
	if u.RawPath != "" {
		return u.RawPath
	}
	return u.EscapedPath()
}

// Forward sends r to the current instance of a key, and copies the answer to w. Headers that w already has are kept. It returns
// when the answer or the WebSocket has ended, and ends both with the context of r.
//
// Forward sends its own errors, with [ErrorHeader]. If an answer breaks off, it panics with [http.ErrAbortHandler], so that the
// caller doesn't take a part for the whole.
func (g *Gateway) Forward(w http.ResponseWriter, r *http.Request, to Request) {
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Time{}) // bodies can have any size, and answers any duration
	_ = control.SetWriteDeadline(time.Time{})
	err := g.forward(w, r, &to)
	_ = control.SetWriteDeadline(time.Now().Add(lastWriteTimeout))
	if err != nil {
		g.sendError(w, r, &to, err)
	}
}

// lastWriteTimeout limits the time for an error, or for the buffered end of an answer.
const lastWriteTimeout = time.Minute

// maxSendAttempts limits how often a request gets a connection that breaks before its first byte.
const maxSendAttempts = 3

// forward returns an error only if w has no final answer yet.
func (g *Gateway) forward(w http.ResponseWriter, r *http.Request, to *Request) (err error) {
	if to.Key, err = g.findKey(r.Context(), to); err != nil {
		return err
	}
	key, err := g.enter(to)
	if err != nil {
		return err
	}
	defer g.leave(key, to.User)
	for attempt := 1; ; attempt++ {
		x := g.newExchange(w, r, to, key)
		if err := g.connect(x); err != nil { //nolint:contextcheck // x has the context, and a load outlasts it
			x.cut(err)
			return err
		}
		err := x.run()
		if err != nil && !x.hasSent && attempt < maxSendAttempts && r.Context().Err() == nil {
			continue
		}
		if _, isOwn := errors.AsType[*failure](err); err != nil && !isOwn {
			return serverError(err.Error() + g.describeOutput(x))
		}
		return err
	}
}

// findKey returns the key of a request, with the class spelled as its workers do. It returns an error unless the class has ports.
func (g *Gateway) findKey(ctx context.Context, to *Request) (state.KeyID, error) {
	if found, ok := fsm.FindInstance(g.cfg.Backend.View(), to.Key); ok && found.HasPorts {
		return to.Key, nil
	}
	if err := g.cluster.Require(feature.Ports); err != nil {
		return "", err
	}
	tenant, name := to.Key.Tenant(), to.Key.Space()
	view, load, err := class.FindMethod(ctx, g.cluster, tenant, name, limpetv1.LoadMethod)
	switch {
	case err != nil:
		return "", err
	case load != nil:
		return state.NewKeyID(tenant, view.MustVersion(load.Latest).KeySpace, to.Key.Key()), nil
	case !to.IsPublic: // a ticket gets no hint, so the search for one would be wasted
		ctx, end := g.cfg.Budget.Begin(ctx, cpubudget.Caller{Tenant: string(tenant)})
		defer end()
		err = class.UnknownMethodError(ctx, view, tenant, name, limpetv1.LoadMethod)
		if no, ok := apierror.RefusalOf(err); !ok || no.Field != "method" {
			return "", err
		}
	}
	return "", apierror.NotFound("class", name, "the class has no ports", "declare a Port in the class, and start a worker with it")
}

// keyUse counts the open requests for one key at this node, and lets them wait together.
type keyUse struct {
	id     state.KeyID
	open   int
	byUser map[string]int
	loads  loadState
	// changed is closed when waiting requests should try again. It is nil while no request listens.
	changed chan struct{}
	// nextTry lets one waiting request try again at each tick, however many wait. It is nil until a request waits.
	nextTry *time.Ticker
	// expectedUntil is the time by which the latest caller that has waited in vain should have returned.
	expectedUntil time.Duration
}

// enter counts a request against the limits. Unless it returns an error, the caller must call leave.
func (g *Gateway) enter(to *Request) (*keyUse, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	key, tenant := g.keys[to.Key], to.Key.Tenant()
	switch {
	case g.stopping.Err() != nil:
		return nil, errStopping
	case g.open >= g.maxOpen:
		return nil, nodeFullError(g.maxOpen)
	case g.byTenant[tenant] >= g.maxOpen-g.open && g.cfg.Backend.View().CountTenants() > 1: // each tenant leaves room for the others
		return nil, tooManyError("the tenant", g.byTenant[tenant])
	case key == nil:
		key = &keyUse{id: to.Key}
		g.keys[to.Key] = key
		g.startUpkeep()
	case key.open >= MaxPerKey:
		return nil, tooManyError("the key", MaxPerKey)
	case key.byUser[to.User] >= MaxPerUser:
		return nil, tooManyError("the ticket's user", MaxPerUser)
	}
	if to.User != "" {
		if key.byUser == nil {
			key.byUser = map[string]int{}
		}
		key.byUser[to.User]++
	}
	key.open++
	g.open++
	g.byTenant[tenant]++
	g.metrics.Connections.Inc()
	return key, nil
}

// leave ends the count of a request. The upkeep removes an unused key later, so that the next request can reuse it.
func (g *Gateway) leave(key *keyUse, user string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if user != "" {
		if key.byUser[user]--; key.byUser[user] == 0 {
			delete(key.byUser, user)
		}
	}
	key.open--
	g.open--
	if g.byTenant[key.id.Tenant()]--; g.byTenant[key.id.Tenant()] == 0 {
		delete(g.byTenant, key.id.Tenant())
	}
	g.metrics.Connections.Dec()
}

// Describe returns the ports of a key's instance, or nil if the key has no instance with ports. It loads nothing, and
// doesn't count as traffic. With withOutput, each port has the latest output of its processes.
func (g *Gateway) Describe(ctx context.Context, key state.KeyID, withOutput bool) ([]*limpetv1.PortStatus, error) {
	const patience = 2 * time.Second
	found, ok := fsm.FindInstance(g.cfg.Backend.View(), key)
	if !ok || !found.HasPorts {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	request := instanceID{key, found.Worker, found.Fence}.request("")
	request.WithOutput = withOutput
	_, answer, _ := g.openStream(ctx, request, "")
	if answer.GetOutcome() == limpetv1.PortAnswer_NO_TUNNEL {
		return nil, apierror.Unavailable("%s", lacksTunnel(found.Worker))
	}
	return answer.GetPorts(), nil
}
