package main

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/tlsfiles"
)

// If a node without a cluster key listened for other nodes on all addresses, any program that reached it could join the
// cluster and read all data.
func TestNodePortsNeedClusterKey(t *testing.T) {
	t.Setenv("LIMPET_CLUSTER_KEY", "")
	base := []string{"config", "validate", "--dev", "--grpc", "127.0.0.1:7077", "--http", "127.0.0.1:8888"}
	for _, c := range []struct {
		name string
		args []string
		want string // "" if the settings are valid
	}{
		{"both by default", nil, `--peer is "0.0.0.0:7078"`},
		{"gossip by default", []string{"--peer", "127.0.0.1:7078"}, `--gossip is "0.0.0.0:7946"`},
		{"another address", []string{"--peer", "127.0.0.1:7078", "--gossip", "10.0.0.1:7946"}, `--gossip is "10.0.0.1:7946"`},
		{"this machine alone", []string{"--peer", "127.0.0.1:7078", "--gossip", "[::1]:7946"}, ""},
		{"with a key", []string{"--cluster-key", testClusterKey}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, errs := runCLI(t, append(base, c.args...)...)
			if (code == exitOK) != (c.want == "") || !strings.Contains(errs, c.want) {
				t.Errorf("exit %d with %q, want %q", code, errs, c.want)
			}
		})
	}
}

// If a node accepted --tls-ca and ignored it, operators would believe that clients need certificates.
func TestANodeRefusesTheSettingsOfClients(t *testing.T) {
	hideClusters(t)
	for _, command := range [][]string{{"server"}, {"config", "validate"}} {
		for flag, want := range map[string]string{"tls-ca": "--tls-client-ca", "context": "client"} {
			code, _, errs := runCLI(t, append(command, "--"+flag, "x")...)
			if code != exitUsage || !strings.Contains(errs, "--"+flag+` is "x"`) || !strings.Contains(errs, want) {
				t.Errorf("%v --%s: exit %d with %q, want %q", command, flag, code, errs, want)
			}
		}
	}
}

// Release 0.0.1 ignored the client flags --addr, --token and --timeout. Nodes whose systemd unit sets them must still
// start.
func TestNodeIgnoresOldClientFlags(t *testing.T) {
	hideClusters(t)
	code, _, errs := runCLI(t, "config", "validate", "--insecure", "--cluster-key", testClusterKey, "--addr", "x", "--token", "secret", "--timeout", "3s")
	for _, flag := range []string{"--addr", "--token", "--timeout"} {
		if code != exitOK || !strings.Contains(errs, flag+" is ignored") || strings.Contains(errs, "secret") {
			t.Errorf("exit %d with %q, want that %s is ignored", code, errs, flag)
		}
	}
}

// A command must print a warning before it sends a token to another machine without encryption.
func TestWarningForUnencryptedToken(t *testing.T) {
	hideClusters(t)
	for _, c := range []struct {
		name, addr, tls string
		want            int
	}{
		{"another machine", "192.0.2.1:7077", "", 1},
		{"one of several", "127.0.0.1:7077,192.0.2.1:7077", "", 1},
		{"this machine", "127.0.0.1:7077,localhost:7078", "", 0},
		{"another machine, and it is wanted", "192.0.2.1:7077", "false", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			var said strings.Builder
			x := &client{io: stdio{err: &said}, addr: c.addr, tls: tlsfiles.Settings{TLS: c.tls}}
			for range 2 {
				if _, err := x.tlsConfig(); err != nil {
					t.Fatal(err)
				}
			}
			if got := strings.Count(said.String(), "without encryption"); got != c.want {
				t.Errorf("warned %d times, want %d: %q", got, c.want, said.String())
			}
		})
	}
}
