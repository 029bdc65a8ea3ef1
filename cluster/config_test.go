package cluster

import (
	"errors"
	"testing"
	"time"
)

func TestConfigValidate(t *testing.T) {
	good := func() Config {
		c := DefaultConfig()
		c.Name, c.DataDir, c.BootstrapExpect, c.ClusterKey = "node-1", "/var/lib/limpet", 3, testKey
		c.Join = []string{"10.0.0.2:7946"}
		return c
	}
	for _, c := range []struct {
		name       string
		change     func(*Config)
		field, got string // the invalid setting and its value; "" if the configuration is valid
	}{
		{"valid configuration", func(*Config) {}, "", ""},
		{"single node without seeds", func(c *Config) { c.BootstrapExpect, c.Join = 1, nil }, "", ""},
		{"development node without directory and key", func(c *Config) { c.Dev, c.DataDir, c.ClusterKey, c.Join = true, "", nil, nil }, "", ""},
		{"no name", func(c *Config) { c.Name = "" }, "Name", ""},
		{"name with a slash", func(c *Config) { c.Name = "a/b" }, "Name", "a/b"},
		{"no directory", func(c *Config) { c.DataDir = "" }, "DataDir", ""},
		{"address without a port", func(c *Config) { c.PeerListen = "10.0.0.1" }, "PeerListen", "10.0.0.1"},
		{"invalid advertised address", func(c *Config) { c.GossipAdvertise = "x" }, "GossipAdvertise", "x"},
		{"no address for other nodes", func(c *Config) { c.PeerListen = "0.0.0.0:7078" }, "PeerAdvertise", ""},
		{"listen on all addresses, advertise one", func(c *Config) { c.PeerListen, c.PeerAdvertise = ":7078", "a.example:7078" }, "", ""},
		{"seed without a port", func(c *Config) { c.Join = []string{"b"} }, "Join", "b"},
		{"no seeds", func(c *Config) { c.Join = nil }, "Join", ""},
		{"too many nodes", func(c *Config) { c.BootstrapExpect = 10 }, "BootstrapExpect", "10"},
		{"no key", func(c *Config) { c.ClusterKey = nil }, "ClusterKey", "0 bytes"},
		{"short key", func(c *Config) { c.ClusterKey, c.Dev = testKey[:5], true }, "ClusterKey", "5 bytes"},
		{"no lease time", func(c *Config) { c.Lease.TTL = 0 }, "Lease.TTL", "0s"},
		{"grace time longer than the lease", func(c *Config) { c.Lease.Grace = time.Minute }, "Lease.Grace", "1m0s"},
		{"lease shorter than three reports", func(c *Config) { c.VouchInterval = 10 * time.Second }, "Lease.TTL", "15s"},
		{"no waiting commands", func(c *Config) { c.MaxWaiting = 0 }, "MaxWaiting", "0"},
		{"no heartbeat", func(c *Config) { c.Raft.Heartbeat = 0 }, "Raft.Heartbeat", "0s"},
		{"election timeout shorter than a heartbeat", func(c *Config) { c.Raft.Election = 100 * time.Millisecond }, "Raft.Election", "100ms"},
		{"leader lease longer than a heartbeat", func(c *Config) { c.Raft.Lease = time.Second }, "Raft.Lease", "1s"},
		{"long commit timeout", func(c *Config) { c.Raft.CommitTimeout = time.Second }, "Raft.CommitTimeout", "1s"},
		{"few trailing logs", func(c *Config) { c.Raft.TrailingLogs = 8 }, "Raft.TrailingLogs", "8"},
		{"snapshots after every entry", func(c *Config) { c.Raft.SnapshotThreshold = 1 }, "Raft.SnapshotThreshold", "1"},
		{"snapshots after every byte", func(c *Config) { c.Raft.SnapshotBytes = 1 }, "Raft.SnapshotBytes", "1"},
		{"no snapshots kept", func(c *Config) { c.Raft.SnapshotRetain = 0 }, "Raft.SnapshotRetain", "0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := good()
			c.change(&cfg)
			err := cfg.Validate()
			if (c.field == "" && err != nil) || (c.field != "" && !isSettingError(err, c.field, c.got)) {
				t.Errorf("got %v, want an error for %q with the value %q", err, c.field, c.got)
			}
		})
	}
}

func isSettingError(err error, field, got string) bool {
	wrong, ok := errors.AsType[*SettingError](err)
	return ok && wrong.Field == field && wrong.Got == got
}
