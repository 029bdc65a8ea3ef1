package server

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/cluster/backup/bucket"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/flagvalue"
	replicated "github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/internal/net/weborigin"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// Settings contains all settings of `limpet server`. Each setting has one name. This name is its flag, its key in the
// settings file and, in upper case after LIMPET_, its environment variable.
type Settings struct {
	Name            string
	DataDir         string
	GRPC            string
	Peer            string
	Gossip          string
	HTTP            string
	AdvertiseGRPC   string
	AdvertisePeer   string
	AdvertiseGossip string
	AdvertiseHTTP   string
	BootstrapExpect int
	Join            []string
	ClusterKey      string
	ClusterKeyFile  string
	Broadcast       string
	ServerURL       string
	Dev             bool
	LeaseTTL        time.Duration
	LeaseGrace      time.Duration
	SoftPatience    time.Duration
	DeliveryTimeout time.Duration
	CancelChildren  bool
	MemoryAge       time.Duration
	MemoryRuns      int32
	MaxLiveRuns     int64
	MaxLiveBytes    int64
	MemoryLimit     int64
	HistoryAge      time.Duration
	HistoryBytes    int64
	BackupDir       string
	BackupSecrets   string
	BackupEvery     time.Duration
	BackupKeep      int
	RaftTimeout     time.Duration
	MaxMessage      int
	// MaxConnections and MaxUnauthenticated are 0 for the default.
	MaxConnections     int
	MaxUnauthenticated int
	HTTPHosts          []string
	Browser            string
	BrowserOrigins     []string
	BrowserURL         string
	PortDomain         string
	MetricsNames       string
	TLSCert            string
	TLSKey             string
	TLSClientCA        string
	HTTPWithoutCert    bool
	Insecure           bool
	OIDCIssuer         string
	OIDCClientID       string
	OIDCSecretFile     string
	OIDCScopes         []string
	OIDCGroups         string
	OIDCRoles          []string
	TraceErrorText     bool
	LogLevel           string
	LogFormat          string

	// Warnings lists the problems with which the node starts nevertheless.
	Warnings []string

	// valueSources contains the source of each value that is not the default: a flag, an environment variable, or a line of
	// the settings file.
	valueSources map[string]string
	file         string // path of the settings file, or ""
	flags        *pflag.FlagSet

	origins          weborigin.List       // parsed BrowserOrigins
	portDomain       weborigin.PortDomain // parsed PortDomain
	advertiseBrowser string               // host:port for the default of BrowserURL

	configuredDataDir string // data-dir as configured; DataDir can be a subdirectory of it, see [logstore.Home]
	mistakes          int    // number of the warnings for which `limpet config validate` fails
}

// DefaultSettings returns the settings of a node before any flag, variable or file is read.
func DefaultSettings() *Settings {
	host, err := os.Hostname()
	if err != nil {
		host = "node-1"
	}
	d, node := replicated.Default(), cluster.DefaultConfig()
	return &Settings{
		Name: strings.ToLower(strings.Split(host, ".")[0]), DataDir: "/var/lib/limpet",
		GRPC: "0.0.0.0:7077", Peer: "0.0.0.0:7078", Gossip: "0.0.0.0:7946", HTTP: "0.0.0.0:8888",
		BootstrapExpect: 1, LeaseTTL: node.Lease.TTL, LeaseGrace: node.Lease.Grace,
		SoftPatience: d.SoftPatience, DeliveryTimeout: d.DeliveryTimeout, RaftTimeout: node.Raft.Heartbeat, MaxMessage: grpcserver.DefaultMaxMessage,
		MemoryAge: d.RetentionAge, MemoryRuns: d.RetentionRuns, MaxLiveRuns: replicated.DefaultMaxLiveRuns, HistoryAge: node.History.MaxAge, HistoryBytes: node.History.MaxBytes,
		BackupEvery: 24 * time.Hour, BackupKeep: 7,
		OIDCScopes: []string{"profile", "email"}, OIDCGroups: "groups", LogLevel: "info", LogFormat: "text", MetricsNames: string(metrics.NamesFounding),
	}
}

// SettingNotes explains settings whose flag descriptions have no room for all details. The help of `limpet server` and
// docs/reference/settings.md contain this text.
const SettingNotes = `Settings with "(initial value)" apply when the cluster is formed. To change them later, use "limpet settings set".

  backup-dir               The leader writes the backups. For a bucket, use s3://BUCKET/PREFIX?endpoint=URL&region=REGION.
  backup-credentials-file  Without it, the node uses the credentials of the environment or the machine.
  bootstrap-expect         0 is for a node that only joins an existing cluster.
  broadcast-address        Either NAME:PORT with a DNS name, or ipv4:IP:PORT,IP:PORT with the addresses of several nodes.
  browser                  This port accepts only tickets. It gets half of the open files for callers, and at most 25,000 connections.
  browser-origins          For example https://example.com, https://*.example.com or http://localhost:*. A single * allows all.
  browser-url              Usually the address of a proxy in front of all nodes. The default is this node's own address.
  cluster-key              Other users can see a key on the command line in the process list. Use the file, or LIMPET_CLUSTER_KEY.
  cluster-key-file         The first line is the key. Further lines are keys that the node also accepts, for a change of the key.
                           The node reads the file again on SIGHUP.
  data-dir                 If other users can access the directory and the node can't change that, as in most volumes of containers, the node
                           uses the subdirectory limpet.
  dev                      --peer and --gossip must listen on 127.0.0.1.
  history-bytes            If the limit is reached, the oldest runs are deleted first.
  http-hosts               Protects against DNS rebinding. IP addresses and localhost are always accepted.
  http-without-cert        Health checks, Prometheus and the HTTP clients in the published SDKs have no certificate.
  insecure                 Tokens, inputs and outputs are then sent unencrypted.
  max-connections          Counts the connections to --grpc and --http together.
  max-live-bytes           Counts inputs, outputs and metadata. 0 chooses a limit by the memory of the smallest node.
  max-live-runs            If the limit is reached, new runs are refused.
  max-unauthenticated      If the limit is reached, the oldest are closed. 0 stands for 512, or a quarter of max-connections if that is less.
  memory-limit             The detected limit is the lowest of physical memory, cgroup limits and GOMEMLIMIT.
  memory-runs              If there are more, the oldest move to disk, but never within 15 seconds of their end.
  metrics-names            Applies to workflows, slot types and spaces, for callers who may not read the whole cluster. "founding" shows
                           only the names of the founding tenant.
  name                     The name belongs to the data directory. A node with another name needs an empty data directory.
  oidc-client-id           Register the redirect URL /ui/oidc/callback below --server-url at the provider.
  oidc-groups-claim        Dots select nested fields, for example realm_access.roles.
  oidc-roles               ROLE is read, client, sdk, operate or admin. GROUP * stands for all users of the provider.
  oidc-scopes              Some providers send the groups only if the scope groups is requested.
  port-domain              Each port of a key gets a host name under it, with the scheme and the TCP port of browser-url. Use a domain that
                           serves nothing else, with a wildcard in DNS and in the certificate.
  tls-cert                 The node loads the certificate again when the file changes, and on SIGHUP.
  tls-client-ca            Clients then need a certificate of one of these authorities.
  trace-error-text         The errors can contain inputs of runs.`

// Bind defines the flags of all settings.
func (s *Settings) Bind(f *pflag.FlagSet) {
	f.StringVar(&s.Name, "name", s.Name, "unique name of this node; must never change")
	f.StringVar(&s.DataDir, "data-dir", s.DataDir, "directory for the log, snapshots, history and token")
	f.StringVar(&s.GRPC, "grpc", s.GRPC, "listen address for workers, clients and the command line")
	f.StringVar(&s.Peer, "peer", s.Peer, "listen address for other nodes (Raft and forwarded calls)")
	f.StringVar(&s.Gossip, "gossip", s.Gossip, "listen address for gossip (TCP and UDP)")
	f.StringVar(&s.HTTP, "http", s.HTTP, "listen address for the REST API, dashboard and metrics")
	f.StringVar(&s.Browser, "browser", "", "listen address for browsers with tickets; empty disables it")
	f.StringSliceVar(&s.BrowserOrigins, "browser-origins", nil, "origins of the pages that can use --browser")
	f.StringVar(&s.BrowserURL, "browser-url", "", "base URL of --browser that is stored in tickets")
	f.StringVar(&s.PortDomain, "port-domain", "", "domain under which --browser serves the ports of keys as pages")
	f.StringVar(&s.AdvertiseGRPC, "advertise-grpc", "", "host:port at which other machines reach --grpc, if it differs")
	f.StringVar(&s.AdvertisePeer, "advertise-peer", "", "host:port at which other nodes reach --peer, if it differs")
	f.StringVar(&s.AdvertiseGossip, "advertise-gossip", "", "host:port at which other nodes reach --gossip, if it differs")
	f.StringVar(&s.AdvertiseHTTP, "advertise-http", "", "host:port at which other machines reach --http, if it differs")
	f.IntVar(&s.BootstrapExpect, "bootstrap-expect", s.BootstrapExpect, "number of nodes that form a new cluster: 1, 3 or 5")
	f.StringSliceVar(&s.Join, "join", nil, "gossip addresses of nodes to join; the node retries forever")
	f.StringVar(&s.ClusterKey, "cluster-key", "", "shared secret of all nodes, in base64; prefer --cluster-key-file")
	f.StringVar(&s.ClusterKeyFile, "cluster-key-file", "", "file with the shared secret of all nodes, see limpet keygen")
	f.StringVar(&s.Broadcast, "broadcast-address", "", "gRPC address of the cluster that is stored in tokens, for SDKs")
	f.StringVar(&s.ServerURL, "server-url", "", "base URL of the HTTP API that is stored in tokens, for SDKs")
	f.BoolVar(&s.Dev, "dev", false, "allow a node without a cluster key, for development")
	f.DurationVar(&s.LeaseTTL, "lease-ttl", s.LeaseTTL, "time without heartbeat until a worker loses its lease")
	f.DurationVar(&s.LeaseGrace, "lease-grace", s.LeaseGrace, "time without heartbeat until a disconnected worker loses its lease")
	f.DurationVar(&s.SoftPatience, "soft-patience", s.SoftPatience, "maximum wait of a SOFT task for a slot on its worker (initial value)")
	f.DurationVar(&s.DeliveryTimeout, "delivery-timeout", s.DeliveryTimeout, "time for a worker to confirm the start of a task (initial value)")
	f.BoolVar(&s.CancelChildren, "cancel-children", false, "cancel the runs that a cancelled task started (initial value)")
	f.DurationVar(&s.MemoryAge, "memory-age", s.MemoryAge, "age at which finished runs move from memory to disk (initial value)")
	f.Int32Var(&s.MemoryRuns, "memory-runs", s.MemoryRuns, "maximum number of finished runs in memory (initial value)")
	f.Int64Var(&s.MaxLiveRuns, "max-live-runs", s.MaxLiveRuns, "maximum number of unfinished runs (initial value)")
	f.Int64Var(&s.MaxLiveBytes, "max-live-bytes", s.MaxLiveBytes, "maximum size of run data in memory, in bytes (initial value)")
	f.Int64Var(&s.MemoryLimit, "memory-limit", 0, "memory that this node can use, in bytes; 0 detects the limit")
	f.DurationVar(&s.HistoryAge, "history-age", s.HistoryAge, "time for which finished runs are kept on disk")
	f.Int64Var(&s.HistoryBytes, "history-bytes", s.HistoryBytes, "maximum disk space for finished runs, in bytes")
	f.StringVar(&s.BackupDir, "backup-dir", "", "directory or S3 bucket for automatic backups, which contain stored state unencrypted; empty disables them")
	f.StringVar(&s.BackupSecrets, "backup-credentials-file", "", "credentials for the S3 bucket, in the format of ~/.aws/credentials")
	f.DurationVar(&s.BackupEvery, "backup-every", s.BackupEvery, "time between two automatic backups")
	f.IntVar(&s.BackupKeep, "backup-keep", s.BackupKeep, "number of automatic backups to keep")
	f.DurationVar(&s.RaftTimeout, "raft-timeout", s.RaftTimeout, "Raft heartbeat and election timeout; 300ms suits a LAN")
	f.IntVar(&s.MaxMessage, "max-message", s.MaxMessage, "maximum size of a message in bytes")
	f.IntVar(&s.MaxConnections, "max-connections", 0, "maximum number of connections; 0 uses the limit of open files")
	f.IntVar(&s.MaxUnauthenticated, "max-unauthenticated", 0, "maximum number of connections without a valid token")
	f.StringSliceVar(&s.HTTPHosts, "http-hosts", nil, "host names that --http accepts; empty accepts all")
	f.StringVar(&s.MetricsNames, "metrics-names", s.MetricsNames, "workflow names in /metrics without full access: none, founding or all")
	f.StringVar(&s.TLSCert, "tls-cert", "", "PEM file with the certificate for --grpc, --http and --browser")
	f.StringVar(&s.TLSKey, "tls-key", "", "PEM file with the key of --tls-cert")
	f.StringVar(&s.TLSClientCA, "tls-client-ca", "", "PEM file with the CA certificates for client certificates")
	f.BoolVar(&s.HTTPWithoutCert, "http-without-cert", false, "allow HTTP clients without a certificate")
	f.BoolVar(&s.Insecure, "insecure", false, "accept connections from other machines without TLS")
	f.StringVar(&s.OIDCIssuer, "oidc-issuer", "", "URL of the OpenID Connect provider for dashboard logins")
	f.StringVar(&s.OIDCClientID, "oidc-client-id", "", "client ID of this cluster at the OpenID Connect provider")
	f.StringVar(&s.OIDCSecretFile, "oidc-client-secret-file", "", "file with the client secret; not needed for a public client")
	f.StringSliceVar(&s.OIDCScopes, "oidc-scopes", s.OIDCScopes, "OpenID Connect scopes to request in addition to openid")
	f.StringVar(&s.OIDCGroups, "oidc-groups-claim", s.OIDCGroups, "claim that contains the groups of a user")
	f.StringSliceVar(&s.OIDCRoles, "oidc-roles", nil, "GROUP=ROLE pairs that grant access to the dashboard")
	f.BoolVar(&s.TraceErrorText, "trace-error-text", false, "include the errors of failed tasks in OpenTelemetry traces")
	f.StringVar(&s.LogLevel, "log-level", s.LogLevel, "minimum level of log messages: "+choice.Or(logLevels()))
	f.StringVar(&s.LogFormat, "log-format", s.LogFormat, "format of log messages: text or json")
	flagvalue.AcceptUnits(f)
}

// Load reads settings from environment variables and the settings file. Flags have priority over variables, and
// variables over the file.
func (s *Settings) Load(f *pflag.FlagSet, file string, env func(string) (string, bool)) error {
	var errs []error
	set := func(name, value, origin string) {
		if err := f.Set(name, value); err != nil {
			if e, ok := errors.AsType[*pflag.InvalidValueError](err); ok && flagvalue.Expected(e) != "" {
				err = errors.New(flagvalue.Expected(e))
			}
			errs = append(errs, fmt.Errorf("%s: setting %s is %q: %w", origin, name, value, err))
		}
		s.valueSources[name] = origin + ": setting " + name
	}
	s.valueSources, s.file, s.flags = map[string]string{}, file, f
	known := knownSettings()
	f.VisitAll(func(fl *pflag.Flag) {
		if fl.Changed {
			s.valueSources[fl.Name] = "--" + fl.Name
		}
		if !known[fl.Name] || fl.Changed {
			return
		}
		name := variableName(fl.Name)
		if v, ok := env(name); ok {
			set(fl.Name, strings.TrimSpace(v), "environment variable "+name) // shells keep the CR of a file with CRLF line ends
		}
	})
	if file != "" {
		if err := loadSettingsFile(f, known, file, set, s.addMistake); err != nil {
			errs = append(errs, err)
		}
	}
	s.LogLevel, s.LogFormat, s.MetricsNames = strings.ToLower(s.LogLevel), strings.ToLower(s.LogFormat), strings.ToLower(s.MetricsNames)
	return errors.Join(errs...)
}

// withWarnings adds the warnings to an error, because one of them may explain the cause. It marks the error as [ErrSettings].
func (s *Settings) withWarnings(err error) error {
	for _, text := range s.Warnings {
		err = fmt.Errorf("%w\nwarning: %s", err, text)
	}
	return clusterapi.Mark(err, ErrSettings)
}

// knownSettings returns the names of all settings.
func knownSettings() map[string]bool {
	probe := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	(&Settings{}).Bind(probe)
	known := map[string]bool{}
	probe.VisitAll(func(fl *pflag.Flag) { known[fl.Name] = true })
	return known
}

// Format returns the settings in the format of a settings file, but hides the cluster key. A comment shows the
// source of each value that is not the default. Settings without a source are left out, unless withDefaults is true.
func (s *Settings) Format(withDefaults bool) []byte {
	var out strings.Builder
	known := knownSettings()
	s.flags.VisitAll(func(fl *pflag.Flag) {
		isShown := withDefaults || s.valueSources[fl.Name] != ""
		if !known[fl.Name] || !isShown {
			return
		}
		value := fl.Value.String()
		if fl.Name == "cluster-key" && value != "" {
			value = "(secret)"
		}
		if fl.Name == "backup-dir" && strings.HasPrefix(value, bucket.Scheme) {
			value = bucket.Redact(value)
		}
		fmt.Fprintf(&out, "%s: %s", fl.Name, strconv.Quote(value))
		if from := s.valueSources[fl.Name]; from != "" {
			fmt.Fprintf(&out, " # from %s", strings.TrimSuffix(from, ": setting "+fl.Name))
		}
		out.WriteByte('\n')
	})
	return []byte(out.String())
}

// Read loads the settings of a command from its flags, the environment and the settings file.
func (s *Settings) Read(cmd *cobra.Command, file string) error {
	if err := rejectClientFlags(cmd); err != nil {
		return err
	}
	s.checkVariableNames(os.Environ())
	if err := s.Load(cmd.Flags(), file, os.LookupEnv); err != nil {
		return s.withWarnings(err)
	}
	return nil
}

// Validate makes all checks that a node makes before it starts. Unlike a node, it returns an error for mistakes too.
func (s *Settings) Validate() error {
	if err := s.checkStrictly(); err != nil {
		return s.withWarnings(err)
	}
	return nil
}

func (s *Settings) checkStrictly() error {
	if err := s.check(); err != nil {
		return err
	}
	if _, err := s.clusterConfig(); err != nil {
		return err
	}
	if _, err := s.OIDCConfig(); err != nil {
		return err
	}
	if _, err := s.LoadCertificate(hclog.NewNullLogger()); err != nil {
		return err
	}
	if s.mistakes > 0 {
		return fmt.Errorf("the settings have %d mistake(s); a node would start with them, but log a warning", s.mistakes)
	}
	return nil
}
