package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// logLevels returns the allowed values of --log-level.
func logLevels() []string { return []string{"trace", "debug", "info", "warn", "error"} }

// invalidSetting returns an error about a setting with an invalid value. The error names the source of the value, such
// as a flag or a line of the settings file. The parameter want describes the allowed values.
func (s *Settings) invalidSetting(name string, got any, want string) error {
	origin := s.valueSources[name]
	if origin == "" {
		origin = "--" + name
	}
	if text, ok := got.(string); ok {
		got = fmt.Sprintf("%q", text)
	}
	return fmt.Errorf("%s is %v: %s", origin, got, want)
}

// check sets defaults that depend on other settings, and returns an error for the first invalid setting.
func (s *Settings) check() error {
	if s.DataDir != "" {
		s.configuredDataDir, s.DataDir = s.DataDir, logstore.Home(s.DataDir)
	}
	for _, check := range []func() error{s.checkAddresses, s.checkLimits, s.checkOtherSettings, s.checkTLS, s.checkBrowser, s.checkBackups, s.checkDependentSettings} {
		if err := check(); err != nil {
			return err
		}
	}
	if s.Broadcast == "" {
		s.Broadcast = s.AdvertiseGRPC
	}
	if s.ServerURL == "" {
		s.ServerURL = s.httpScheme() + s.AdvertiseHTTP
	}
	return nil
}

func (s *Settings) httpScheme() string {
	if s.TLSCert != "" {
		return "https://"
	}
	return "http://"
}

func (s *Settings) checkAddresses() error {
	const wantPort = "must be host:port with a port from 1 to 65535, or 0 for any free port"
	type place struct{ name, host string }
	for i, addr := range s.Join {
		s.Join[i] = input.NormalizeAddress(addr)
	}
	taken := map[int][]place{} // listen addresses by port number
	for _, a := range []struct {
		name               string
		listens, advertise *string
	}{
		{"grpc", &s.GRPC, &s.AdvertiseGRPC},
		{"peer", &s.Peer, &s.AdvertisePeer},
		{"gossip", &s.Gossip, &s.AdvertiseGossip},
		{"http", &s.HTTP, &s.AdvertiseHTTP},
		{"browser", &s.Browser, &s.advertiseBrowser},
	} {
		if a.name == "browser" && s.Browser == "" {
			continue
		}
		*a.listens, *a.advertise = input.NormalizeAddress(*a.listens), input.NormalizeAddress(*a.advertise)
		listen := *a.listens
		host, port, err := net.SplitHostPort(listen)
		if err != nil {
			return s.invalidSetting(a.name, listen, "must be host:port")
		}
		number, err := net.DefaultResolver.LookupPort(context.Background(), "tcp", port)
		if err != nil || port == "" {
			return s.invalidSetting(a.name, listen, wantPort)
		}
		for _, other := range taken[number] {
			if number > 0 && (listensOn(host, other.host) || listensOn(other.host, host)) {
				return s.invalidSetting(a.name, listen, "uses the same port as --"+other.name+"; choose another port")
			}
		}
		taken[number] = append(taken[number], place{a.name, host})
		if *a.advertise != "" {
			if _, _, err := net.SplitHostPort(*a.advertise); err != nil && a.name != "http" { // --advertise-http needs no port, because it becomes part of a URL
				return s.invalidSetting("advertise-"+a.name, *a.advertise, "must be host:port")
			}
			continue
		}
		if configcheck.IsUnspecified(host) {
			addrs, _ := net.InterfaceAddrs()
			if host = firstAddress(addrs); a.name == "browser" {
				host = cmp.Or(host, "localhost")
			} else if host == "" {
				return s.invalidSetting("advertise-"+a.name, "", fmt.Sprintf("must be set, because --%s listens on all addresses and this machine has only loopback addresses", a.name))
			}
		}
		*a.advertise = net.JoinHostPort(host, port)
	}
	return nil
}

// listensOn reports whether listenHost includes host, so that listeners on both can't use the same port. This is so if
// both are equal, or if listenHost stands for many addresses: 0.0.0.0 for all IPv4 addresses, :: for all IPv6
// addresses, and "" for all of them.
func listensOn(listenHost, host string) bool {
	ip := net.ParseIP(host)
	v6 := ip != nil && ip.To4() == nil
	switch listenHost {
	case host:
		return true
	case "::":
		return v6
	case "0.0.0.0":
		return !v6
	}
	return configcheck.IsUnspecified(listenHost)
}

func (s *Settings) checkLimits() error {
	const (
		leastLive    = 1 << 20
		leastHistory = 16 << 20
		leastMessage = 64 << 10
		leastMemory  = 256 << 20
	)
	switch {
	case s.MemoryAge < time.Minute:
		return s.invalidSetting("memory-age", s.MemoryAge, "must be 1m or more")
	case s.MemoryRuns < 1:
		return s.invalidSetting("memory-runs", s.MemoryRuns, "must be 1 or more")
	case s.MaxLiveRuns < 1:
		return s.invalidSetting("max-live-runs", s.MaxLiveRuns, "must be 1 or more")
	case s.MaxLiveBytes != 0 && s.MaxLiveBytes < leastLive:
		return s.invalidSetting("max-live-bytes", s.MaxLiveBytes, "must be 1048576 or more, or 0 to choose it by the memory of the smallest node")
	case s.MemoryLimit != 0 && s.MemoryLimit < leastMemory:
		return s.invalidSetting("memory-limit", s.MemoryLimit, "must be 268435456 or more, or 0 to detect the limit")
	case s.HistoryAge < time.Minute:
		return s.invalidSetting("history-age", s.HistoryAge, "must be 1m or more")
	case s.HistoryBytes < leastHistory:
		return s.invalidSetting("history-bytes", s.HistoryBytes, "must be 16777216 or more")
	case s.MaxMessage < leastMessage:
		return s.invalidSetting("max-message", s.MaxMessage, "must be 65536 or more")
	case s.MaxConnections < 0:
		return s.invalidSetting("max-connections", s.MaxConnections, "must be 1 or more, or 0 to use the limit of open files")
	case s.MaxUnauthenticated < 0:
		return s.invalidSetting("max-unauthenticated", s.MaxUnauthenticated, "must be 1 or more, or 0 for the default")
	}
	return nil
}

func (s *Settings) checkOtherSettings() error {
	const leastTimeout = 50 * time.Millisecond
	switch {
	case s.LogFormat != "text" && s.LogFormat != "json":
		return s.invalidSetting("log-format", s.LogFormat, "must be text or json")
	case !slices.Contains(logLevels(), s.LogLevel):
		return s.invalidSetting("log-level", s.LogLevel, "must be one of "+strings.Join(logLevels(), ", "))
	case !slices.Contains([]string{string(metrics.NamesNone), string(metrics.NamesFounding), string(metrics.NamesAll)}, s.MetricsNames):
		return s.invalidSetting("metrics-names", s.MetricsNames, "must be none, founding or all")
	case s.BootstrapExpect != 0 && s.BootstrapExpect != 1 && s.BootstrapExpect != 3 && s.BootstrapExpect != 5:
		return s.invalidSetting("bootstrap-expect", s.BootstrapExpect,
			"must be 1, 3 or 5, or 0 for a node that only joins a cluster; an even number of nodes tolerates no more failures than one node less")
	case s.BackupEvery < time.Minute:
		return s.invalidSetting("backup-every", s.BackupEvery, "must be 1m or more")
	case s.BackupKeep < 1:
		return s.invalidSetting("backup-keep", s.BackupKeep, "must be 1 or more")
	case s.RaftTimeout < leastTimeout:
		return s.invalidSetting("raft-timeout", s.RaftTimeout, "must be 50ms or more")
	case s.SoftPatience < 0:
		return s.invalidSetting("soft-patience", s.SoftPatience, "must be 1ms or more, or 0 for the default")
	case s.DeliveryTimeout < 0:
		return s.invalidSetting("delivery-timeout", s.DeliveryTimeout, "must be 1ms or more, or 0 for the default")
	}
	return nil
}

// settingNamesByField returns the names of the settings. The keys are the names of the fields in [cluster.Config].
func settingNamesByField() map[string]string {
	return map[string]string{
		"Name": "name", "DataDir": "data-dir", "Join": "join", "BootstrapExpect": "bootstrap-expect", "ClusterKey": "cluster-key",
		"PeerListen": "peer", "PeerAdvertise": "advertise-peer", "GossipListen": "gossip", "GossipAdvertise": "advertise-gossip",
		"Lease.TTL": "lease-ttl", "Lease.Grace": "lease-grace",
	}
}

// clusterConfig returns the part of the cluster configuration that depends on settings. Errors use the names of the
// settings, not of the fields in [cluster.Config].
func (s *Settings) clusterConfig() (cluster.Config, error) {
	cfg := cluster.DefaultConfig()
	key, others, err := s.ClusterKeys()
	if err != nil {
		return cfg, err
	}
	if err := s.requireClusterKey(len(key) == 0); err != nil {
		return cfg, err
	}
	cfg.Name, cfg.DataDir, cfg.ClusterKey, cfg.Dev = s.Name, s.DataDir, key, s.Dev
	cfg.OldKeys = others
	cfg.PeerListen, cfg.PeerAdvertise = s.Peer, s.AdvertisePeer
	cfg.GossipListen, cfg.GossipAdvertise = s.Gossip, s.AdvertiseGossip
	cfg.GRPCAddr, cfg.HTTPAddr = s.AdvertiseGRPC, s.AdvertiseHTTP
	cfg.BootstrapExpect, cfg.Join = s.BootstrapExpect, s.Join
	cfg.Lease = cluster.LeaseConfig{TTL: s.LeaseTTL, Grace: s.LeaseGrace}
	cfg.History = cluster.HistoryConfig{MaxAge: s.HistoryAge, MaxBytes: s.HistoryBytes}
	cfg.Raft.Heartbeat, cfg.Raft.Election, cfg.Raft.Lease = s.RaftTimeout, s.RaftTimeout, s.RaftTimeout/2
	err = cfg.Validate()
	wrong, ok := errors.AsType[*cluster.SettingError](err)
	if !ok {
		return cfg, err
	}
	names := settingNamesByField()
	name, ok := names[wrong.Field]
	if !ok {
		return cfg, err
	}
	want := wrong.Want
	for field, setting := range names {
		if field != "Name" && field != "Join" { // these two field names are also ordinary words, so keep them in the message
			want = strings.ReplaceAll(want, field, "--"+setting)
		}
	}
	return cfg, s.invalidSetting(name, wrong.Got, want)
}

// hclogLevel returns --log-level as a level of hclog.
func (s *Settings) hclogLevel() hclog.Level { return hclog.LevelFromString(s.LogLevel) }

// firstAddress returns an address at which other machines reach this one: the first IPv4 address, or the first IPv6
// address if there is none. It returns "" if this machine has only loopback and link-local addresses.
func firstAddress(addrs []net.Addr) string {
	v6 := ""
	for _, a := range addrs {
		n, ok := a.(*net.IPNet)
		if !ok || !n.IP.IsGlobalUnicast() {
			continue
		}
		if n.IP.To4() != nil {
			return n.IP.String()
		}
		if v6 == "" {
			v6 = n.IP.String()
		}
	}
	return v6
}
