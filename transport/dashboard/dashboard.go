// Package dashboard serves the web interface at /ui/. It serves the files, manages login sessions, calls the admin
// service for the page, and sends changes to open pages.
package dashboard

import (
	"context"
	"io/fs"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

// Calls calls gRPC methods on behalf of logged-in users. [grpcserver.Server] implements it.
type Calls interface {
	Call(ctx context.Context, c *auth.Claims, method string, read func(proto.Message) error) (proto.Message, error)
	Methods(service string) []string
	TokenContext(ctx context.Context, c *auth.Claims) (within context.Context, end func())
}

// Node contains what the dashboard shows about the node that serves it.
type Node interface {
	Name() state.NodeID
	View() state.View
	Standing() clusterapi.Standing
}

// Config configures a [Dashboard].
type Config struct {
	Node     Node
	Calls    Calls
	Verifier *auth.Verifier
	// Keys decrypt the key that signs sessions.
	Keys *secret.Keys
	Now  func() time.Time
	// Files contains the files of the page. It is nil if this build has no dashboard.
	Files fs.FS
	// URL is the address at which browsers reach the nodes. It differs from the Host header of a request if a proxy
	// replaces that header.
	URL     string
	Version string
	// MaxBodySize limits the body of a call, in bytes. 0 means 1 MiB.
	MaxBodySize int64
	// OldestWait returns how long the oldest queued task run has waited for a worker. nil means that this is unknown.
	OldestWait func() time.Duration
	// Lab controls the processes of a cluster that `limpet dev` has started. It is nil on all other nodes.
	Lab Lab
	// OIDC configures the login through an identity provider. It is nil if there is no provider.
	OIDC *OIDC
	// Cluster stores a token record in the cluster for each login through the identity provider.
	Cluster *call.Cluster
	Logger  hclog.Logger
}

// Dashboard handles the requests of the page.
type Dashboard struct {
	cfg                  Config
	files                map[string]*pageFile
	crossOrigin          *http.CrossOriginProtection
	failedTokenLogins    failedLogins
	failedProviderLogins failedLogins // logins through the identity provider
	links                loginLinks
	streams              *fairshare.Pool
	provider             providerCache
	stopped              context.Context //nolint:containedctx // cancelled by Stop
	stop                 context.CancelFunc
}

// New returns the dashboard of a node. The caller must call Stop before it closes the port.
func New(cfg Config) *Dashboard {
	if cfg.OldestWait == nil {
		cfg.OldestWait = func() time.Duration { return 0 }
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	d := &Dashboard{cfg: cfg, files: loadFiles(cfg.Files), crossOrigin: http.NewCrossOriginProtection(), streams: fairshare.New(maxStreams)}
	if u, err := url.Parse(cfg.URL); err == nil && u.Host != "" {
		if err := d.crossOrigin.AddTrustedOrigin(strings.ToLower(u.Scheme + "://" + u.Host)); err != nil {
			cfg.Logger.Warn("the URL of the dashboard has no origin that browsers know", "url", cfg.URL, "error", err)
		}
	}
	d.stopped, d.stop = context.WithCancel(context.Background())
	return d
}

// Stop ends all open streams, so that the port can close.
func (d *Dashboard) Stop() { d.stop() }

// Route is a path that the dashboard serves, with its handler.
type Route struct {
	Pattern string // pattern for [http.ServeMux]
	Handler http.HandlerFunc
}

// Routes returns all routes. If the Dashboard is nil, their handlers answer that this node has no dashboard.
func (d *Dashboard) Routes() []Route {
	out := []Route{
		{"GET /ui/", d.serveFile},
		{"GET /ui/session", d.serveSession},
		{"GET /ui/login", d.loginByLink},
		{"POST /ui/login", d.login},
		{"POST /ui/logout", d.logout},
		{"GET /ui/oidc/login", d.redirectToProvider},
		{"GET /ui/oidc/callback", d.loginByProvider},
		{"POST /ui/link", d.createLink},
		{"POST /ui/call/{method}", d.serveCall},
		{"GET /ui/watch", d.serveStream},
		{"GET /ui/lab", d.serveLab},
		{"POST /ui/lab", d.serveLab},
	}
	if d == nil {
		for i := range out {
			out[i].Handler = func(w http.ResponseWriter, _ *http.Request) {
				http.Error(w, "This node has no dashboard.", http.StatusNotFound)
			}
		}
	}
	return out
}
