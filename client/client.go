package limpet

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/limpet-dev/limpet/client/internal/callstream"
	"github.com/limpet-dev/limpet/internal/dev/devenv"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const maxMessageBytes = 64 << 20

// Client is a connection to a cluster. It is safe for use by multiple goroutines. Call
// [Client.Close] when it is no longer needed.
type Client struct {
	warnings loggedWarnings

	cfg     config
	nodes   *nodes.Set
	results *resultReceiver
	streams callstream.Streams
	// hasSoughtLeader is true for leaderSearchPause after the start of a search for the leader.
	hasSoughtLeader atomic.Bool
}

type config struct {
	token               string
	endpoints           []string
	tls                 *tls.Config
	tlsConfig           func() *tls.Config // returns the settings for a new connection; nil for plain text
	log                 *slog.Logger
	hasNoLogger         bool
	extraDialOptions    []grpc.DialOption
	streamsCalls        *bool // nil for the default
	prefersLeader       bool
	ignoresTLSVariables bool
	interceptors        []Interceptor
	propagator          Propagator
	devDisk             string // the disk of the `limpet dev` that the client has found, or empty
}

// Option configures a [Client].
type Option func(*config)

// WithToken sets the API token. The default is the value of LIMPET_TOKEN, then
// HATCHET_CLIENT_TOKEN. Without a token and an address, the client uses a `limpet dev` that runs in the current folder.
func WithToken(token string) Option { return func(c *config) { c.token = token } }

// WithEndpoints adds addresses of nodes, as host:port. One address is enough: workers learn the
// others from that node. Clients without a worker, and programs that call an agent, only use the given
// addresses. With several, a client leaves a frozen node after about two seconds. The default is the
// value of LIMPET_ADDR, then HATCHET_CLIENT_HOST_PORT, then the address in the token.
func WithEndpoints(addrs ...string) Option {
	return func(c *config) { c.endpoints = append(c.endpoints, addrs...) }
}

// WithTLS makes the client connect with TLS.
//
// By default, the variables LIMPET_TLS, LIMPET_TLS_CA, LIMPET_TLS_SERVER_NAME,
// LIMPET_TLS_CLIENT_CERT and LIMPET_TLS_CLIENT_KEY decide, then the variables of the published
// SDKs, such as HATCHET_CLIENT_TLS_STRATEGY. The client reads the files that they name again for
// each new connection. Without these variables, connections are not encrypted, and the client logs
// a warning if a node is on another machine.
func WithTLS(cfg *tls.Config) Option { return func(c *config) { c.tls = cfg } }

// WithoutTLS makes the client connect without TLS, even if the variables or an earlier [WithTLS] ask for it.
func WithoutTLS() Option { return func(c *config) { c.tls, c.ignoresTLSVariables = nil, true } }

// WithLogger sets the logger of the SDK. By default, the SDK logs only a few warnings, to
// [slog.Default]: that the token is sent without encryption, that nodes don't answer, and that a part
// of a request has no effect.
func WithLogger(log *slog.Logger) Option { return func(c *config) { c.log = log } }

// WithDialOptions adds gRPC options to each connection, for example stats handlers or interceptors
// for tracing. It changes the default of [WithCallStream].
func WithDialOptions(opts ...grpc.DialOption) Option {
	return func(c *config) { c.extraDialOptions = append(c.extraDialOptions, opts...) }
}

// WithCallStream sets whether small triggers and reports share one gRPC stream, which is faster than separate calls.
// The default is true, except with [WithDialOptions], because stats handlers and credentials for single calls don't
// apply to the calls in a stream. Unary gRPC interceptors still see each call.
func WithCallStream(enabled bool) Option { return func(c *config) { c.streamsCalls = &enabled } }

// New returns a client. It does not connect yet. It returns an error if the token or the address is
// missing, or if a setting is invalid.
func New(opts ...Option) (*Client, error) {
	c := &Client{}
	for _, o := range opts {
		o(&c.cfg)
	}
	if err := c.cfg.setDefaultsAndCheck(); err != nil {
		return nil, err
	}
	if c.cfg.log == nil {
		c.cfg.log, c.cfg.hasNoLogger = slog.New(slog.DiscardHandler), true
	}
	if c.cfg.prefersLeader {
		c.streams.OnFollower = c.seekLeader
	}
	var err error
	if c.nodes, err = nodes.New(c.cfg.endpoints, tlsfiles.Credentials(c.cfg.tlsConfig), c.cfg.dialOptions(&c.streams)...); err != nil {
		return nil, fmt.Errorf("limpet: %w", err)
	}
	c.nodes.OnLost = func(addr string) {
		c.cfg.warningLogger().Info("limpet: replacing the connection, because it has ended or its node doesn't answer", "node", addr)
	}
	c.results = newResultReceiver(c)
	return c, nil
}

// Close closes the connections to the nodes. Calls that still wait for the result of a run return
// an error. Stop the workers of the client first.
func (c *Client) Close() error {
	c.results.close()
	c.nodes.Close()
	return nil
}

func (c *config) setDefaultsAndCheck() error {
	getenv := c.chooseEnvironment()
	c.devDisk = getenv("LIMPET_DISK")
	c.token = strings.TrimSpace(firstNonEmpty(c.token, getenv("LIMPET_TOKEN"), getenv("HATCHET_CLIENT_TOKEN")))
	if c.token == "" {
		return errors.New("limpet: the token is missing: use WithToken, or set LIMPET_TOKEN; to create a token, use `limpet token create`")
	}
	claims, err := readClaims(c.token)
	if err != nil {
		return err
	}
	if len(c.endpoints) == 0 {
		c.endpoints = nodes.SplitAddrs(firstNonEmpty(getenv("LIMPET_ADDR"), getenv("HATCHET_CLIENT_HOST_PORT"), claims.Address))
	}
	if len(c.endpoints) == 0 {
		return errors.New("limpet: the address of a node is missing: use WithEndpoints, or set LIMPET_ADDR")
	}
	if c.prefersLeader && !c.usesCallStream() {
		return errors.New("limpet: WithPreferLeader needs the stream for calls: add WithCallStream(true)")
	}
	return c.configureTLS(getenv)
}

// chooseEnvironment normally returns os.Getenv. If no option or variable names a cluster, it reads the variables of a
// `limpet dev` in the current folder instead.
func (c *config) chooseEnvironment() (getenv func(string) string) {
	isSet := func(name string) bool { return os.Getenv(name) != "" }
	if c.token != "" || len(c.endpoints) > 0 || slices.ContainsFunc([]string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"}, isSet) {
		return os.Getenv
	}
	dev := devenv.Read(filepath.Join(devenv.DefaultDir, "env"))
	namesOtherCluster := isSet("LIMPET_URL") && os.Getenv("LIMPET_URL") != dev["LIMPET_URL"]
	if len(dev) == 0 || namesOtherCluster {
		return os.Getenv
	}
	return func(name string) string { return dev[name] }
}

func (c *config) usesCallStream() bool {
	if c.streamsCalls != nil {
		return *c.streamsCalls
	}
	return len(c.extraDialOptions) == 0
}

// configureTLS sets how connections are encrypted: by the settings of the program, or else by the
// environment variables.
func (c *config) configureTLS(getenv func(string) string) error {
	if c.tls != nil {
		c.tlsConfig = func() *tls.Config { return c.tls }
		return nil
	}
	if c.ignoresTLSVariables {
		return nil
	}
	settings, err := tlsfiles.Settings{}.WithEnvironment(getenv)
	if err == nil {
		c.tlsConfig, err = settings.Config()
	}
	if err != nil {
		return fmt.Errorf("limpet: %w", err)
	}
	if text := settings.CleartextWarning(c.endpoints); text != "" {
		c.warningLogger().Warn("limpet: " + text)
	}
	return nil
}

// warningLogger returns the logger for warnings that users must see even if the program has not set
// a logger.
func (c *config) warningLogger() *slog.Logger {
	if c.log == nil || c.hasNoLogger {
		return slog.Default()
	}
	return c.log
}

func (c *config) dialOptions(streams *callstream.Streams) []grpc.DialOption {
	const interval, timeout = 10 * time.Second, 5 * time.Second
	// With a fixed window, gRPC doesn't answer each message with a ping to measure the connection. The size is the
	// largest that gRPC would choose.
	const window = 16 << 20
	opts := append([]grpc.DialOption{
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
		grpc.WithPerRPCCredentials(bearerToken(c.token)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: interval, Timeout: timeout, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes)),
	}, c.extraDialOptions...)
	if c.usesCallStream() {
		opts = append(opts, grpc.WithChainUnaryInterceptor(streams.Intercept))
	}
	return opts
}

// bearerToken adds the API token to each call.
type bearerToken string

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (b bearerToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "bearer " + string(b)}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials. It returns false because
// clusters in a private network can run without TLS.
func (bearerToken) RequireTransportSecurity() bool { return false }

// claims contains the claims of a token that the client uses.
type claims struct {
	Address string `json:"grpc_broadcast_address"`
}

// readClaims decodes the claims of a token. It does not verify the signature: the nodes do that.
func readClaims(token string) (claims, error) {
	var c claims
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return c, errors.New("limpet: malformed token: it must have 3 parts with dots between them")
	}
	raw, err := base64.RawURLEncoding.DecodeString(parts[1])
	if err != nil {
		return c, fmt.Errorf("limpet: malformed token: %w", err)
	}
	if err := json.Unmarshal(raw, &c); err != nil {
		return c, fmt.Errorf("limpet: malformed token: %w", err)
	}
	return c, nil
}

func firstNonEmpty(texts ...string) string {
	for _, t := range texts {
		if t != "" {
			return t
		}
	}
	return ""
}
