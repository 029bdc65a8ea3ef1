package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/internal/devcluster"
	"github.com/limpet-dev/limpet/internal/secret"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// loadSettings reads settings from flags, a file and variables, as `limpet server` does.
func loadSettings(t *testing.T, args []string, file string, env map[string]string) (*settings, error) {
	t.Helper()
	s := defaultSettings()
	f := pflag.NewFlagSet("test", pflag.ContinueOnError)
	s.bind(f)
	if err := f.Parse(args); err != nil {
		t.Fatal(err)
	}
	path := ""
	if file != "" {
		path = filepath.Join(t.TempDir(), "limpet.yaml")
		if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	err := s.load(f, path, func(name string) (string, bool) { v, ok := env[name]; return v, ok })
	return s, err
}

func TestPriorityOfSettingSources(t *testing.T) {
	file := "name: from-file\nlease-ttl: 21s\nlease_grace: 7s\njoin: [a:1, b:2]\n"
	env := map[string]string{"LIMPET_NAME": "from-env", "LIMPET_LEASE_TTL": "22s"}
	s, err := loadSettings(t, []string{"--name", "from-flag"}, file, env)
	if err != nil {
		t.Fatal(err)
	}
	if s.Name != "from-flag" || s.LeaseTTL != 22*time.Second || s.LeaseGrace != 7*time.Second || s.SoftPatience != 500*time.Millisecond {
		t.Errorf("got name %q, lease-ttl %s, lease-grace %s, soft-patience %s, want from-flag, 22s, 7s and 500ms", s.Name, s.LeaseTTL, s.LeaseGrace, s.SoftPatience)
	}
	if strings.Join(s.Join, " ") != "a:1 b:2" {
		t.Errorf("join is %q, want a:1 and b:2", s.Join)
	}
}

// A list from one source must replace the lists from the others, and a source that is overridden for one setting must
// still apply to the others.
func TestEverySettingPrefersFlagToVariableToFile(t *testing.T) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	defaultSettings().bind(flags)
	// valuesOf returns the values for the flag, the variable and the file.
	valuesOf := func(f *pflag.Flag) []string {
		switch f.Value.Type() {
		case "bool":
			return []string{"true", "false", "true"}
		case "duration":
			return []string{"1s", "2s", "3s"}
		}
		return []string{"11", "12", "13"}
	}
	for shift := range 3 {
		// Neighbouring settings have different numbers of sources.
		args, env, file, want := []string(nil), map[string]string{}, "", map[string]string{}
		flags.VisitAll(func(f *pflag.Flag) {
			values, first := valuesOf(f), (len(want)+shift)%3
			want[f.Name] = values[first]
			file += f.Name + ": " + values[2] + "\n"
			if first <= 1 {
				env[variableName(f.Name)] = values[1]
			}
			if first == 0 {
				args = append(args, "--"+f.Name+"="+values[0])
			}
		})
		s, err := loadSettings(t, args, file, env)
		if err != nil {
			t.Fatal(err)
		}
		for name, value := range want {
			if got := strings.Trim(s.flags.Lookup(name).Value.String(), "[]"); got != value {
				t.Errorf("%s is %q from %s, want %q", name, got, s.valueSources[name], value)
			}
		}
	}
}

func TestAllInvalidSettingsAreReportedTogether(t *testing.T) {
	_, err := loadSettings(t, nil, "colour: y\nmemory-age: x\nshape: z\nmemory-runs: x\n", map[string]string{"LIMPET_LEASE_TTL": "x", "LIMPET_LEASE_GRACE": "x"})
	for _, want := range []string{"colour", "memory-age", "shape", "memory-runs", "LIMPET_LEASE_TTL", "LIMPET_LEASE_GRACE"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error that names %s", err, want)
		}
	}
}

func TestInvalidSettingsAreReported(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	for _, c := range []struct{ name, file, env, want string }{
		{"unknown key", "name: x\ncolour: y\n", "", `limpet.yaml:2: unknown setting "colour"`},
		{"nearly a key", "lease-tll: 3s\n", "", "lease-ttl"},
		{"bad value in the file", "lease-ttl: soon\n", "", `limpet.yaml:1: setting lease-ttl is "soon"`},
		{"no number in the file", "bootstrap-expect: three\n", "", `limpet.yaml:1: setting bootstrap-expect is "three"`},
		{"bad value in the environment", "", "soon", `environment variable LIMPET_LEASE_TTL: setting lease-ttl is "soon"`},
		{"not a mapping", "- a\n", "", "limpet.yaml:1:"},
	} {
		t.Run(c.name, func(t *testing.T) {
			env := map[string]string{}
			if c.env != "" {
				env["LIMPET_LEASE_TTL"] = c.env
			}
			_, err := loadSettings(t, nil, c.file, env)
			checkWording(c.name, fmt.Sprint(err))
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestClusterKeyIsRequiredWithoutDev(t *testing.T) {
	for _, c := range []struct {
		name, key, want string
		dev             bool
	}{
		{"none", "", "setting cluster-key is empty", false},
		{"none in dev", "", "", true},
		{"not base64", "???", "must be 16, 24 or 32 bytes in base64", false},
		{"too short", "YWJj", "must be 16, 24 or 32 bytes in base64", false},
		{"good", "MDEyMzQ1Njc4OWFiY2RlZg==", "", false},
		{"one to prove and one to accept", "# new\nMDEyMzQ1Njc4OWFiY2RlZg==\nZmVkY2JhOTg3NjU0MzIxMA==\n", "", false},
		{"the second too short", "MDEyMzQ1Njc4OWFiY2RlZg==\nYWJj", "must be 16, 24 or 32 bytes in base64", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &settings{ClusterKey: c.key, Dev: c.dev}
			_, _, err := s.clusterKeys()
			if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

const testClusterKey = "MDEyMzQ1Njc4OWFiY2RlZg=="

// runCLI runs a command line, and returns its exit code and output.
func runCLI(t *testing.T, args ...string) (code int, out, errs string) {
	t.Helper()
	var o, e bytes.Buffer
	code = run(context.Background(), args, stdio{strings.NewReader(""), &o, &e})
	return code, o.String(), e.String()
}

func TestExitCodesAndErrors(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	t.Chdir(t.TempDir()) // without a development cluster in the current directory
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	for _, c := range []struct {
		name string
		args []string
		code int
		want string
	}{
		{"nearly a flag", []string{"run", "list", "--staus", "failed"}, exitUsage, "--status"},
		{"neither a time nor a duration", []string{"schedule", "create", "x", "--at", "tomorrow"}, exitUsage, `--at "tomorrow"`},
		{"unknown flag", []string{"run", "list", "--nope"}, exitUsage, "--nope"},
		{"no token", []string{"run", "list", "--addr", "127.0.0.1:1"}, exitUsage, "--token"},
		{"bad address", []string{"run", "list", "--addr", "here", "--token", "x"}, exitUsage, `--addr is "here"`},
		{"a URL", []string{"run", "list", "--addr", "http://127.0.0.1:7077", "--token", "x"}, exitUsage, `--addr is "http://127.0.0.1:7077"`},
		{"a URL without a port", []string{"run", "list", "--addr", "http://here", "--token", "x"}, exitUsage, `--addr is "http://here"`},
		{"no length of a list of acts", []string{"audit", "--limit", "0"}, exitUsage, `--limit "0"`},
		{"no port", []string{"run", "list", "--addr", "here:", "--token", "x"}, exitUsage, `--addr is "here:"`},
		{"nobody there", []string{"run", "list", "--addr", "127.0.0.1:1", "--token", "x"}, exitUnavailable, "127.0.0.1:1"},
		{"no length of a list", []string{"run", "list", "--limit", "-1"}, exitUsage, `--limit "-1"`},
		{"no length of a list of pins", []string{"pin", "list", "--limit", "0"}, exitUsage, `--limit "0"`},
		{"a token of the past", []string{"token", "create", "--ttl", "-5h"}, exitUsage, "--ttl is -5h0m0s"},
		{"a token of no time", []string{"token", "create", "--ttl", "0s"}, exitUsage, "--ttl is 0s"},
		{"no such policy", []string{"run", "trigger", "w", "--on-lost", "foo"}, exitUsage, `--on-lost is "foo"`},
		{"no program for the lab", []string{"lab", "run", "--random", "--bin", "./nosuch"}, exitUsage, "nosuch"},
		{"no program for the agent", []string{"agent", "--token", "x", "--data-dir", "kept", "--", "./nosuch"}, 127, `CMD is "./nosuch"`},
		{"bad output", []string{"run", "list", "--token", "x", "-o", "xml"}, exitUsage, `--output is "xml"`},
		{"bad nodes", []string{"dev", "--nodes", "4"}, exitUsage, "--nodes is 4"},
		{"no cluster to start a node of", []string{"dev", "start-node", "1", "--data-dir", "nothing"}, exitNotFound, "--data-dir"},
		{"no argument", []string{"run", "get"}, exitUsage, "RUN"},
		{"a second argument missing", []string{"workflow", "set", "w"}, exitUsage, "on_lost=VALUE|cancelled=VALUE|cleanup=WORKFLOW"},
		{"no number", []string{"dev", "--base-port", "x"}, exitUsage, `--base-port is "x"`},
		{"a number too large", []string{"run", "list", "--limit", "3000000000"}, exitUsage, `--limit is "3000000000"`},
		{"a number far too small", []string{"dev", "--base-port", "-99999999999999999999"}, exitUsage, "--base-port"},
		{"one too many of one", []string{"pin", "move", "r", "x", "--to", "w"}, exitUsage, `"x"`},
		{"too many for a command with others below", []string{"audit", "x"}, exitUsage, `"x"`},
		{"no such port", []string{"dev", "--base-port", "99999"}, exitUsage, "--base-port is 99999"},
		{"no length of time", []string{"worker", "drain", "w", "--deadline", "5"}, exitUsage, `--deadline is "5"`},
		{"a list as of other groups", []string{"audit", "list", "--token", "x", "-o", "xml"}, exitUsage, `--output is "xml"`},
		{"an argument too many", []string{"run", "list", "x"}, exitUsage, `"x"`},
		{"unknown command", []string{"frob"}, exitUsage, `"frob"`},
		{"unknown command of a group", []string{"run", "frob"}, exitUsage, `"frob"`},
		{"nearly a command", []string{"worker", "lst"}, exitUsage, "list"},
		{"unknown command below a command", []string{"dev", "frob"}, exitUsage, "start-node"},
		{"unknown command of the bench", []string{"bench", "frob"}, exitUsage, "backlog"},
		{"an odd number of nodes only", []string{"server", "--bootstrap-expect", "2"}, exitUsage, "--bootstrap-expect is 2"},
		{"a port that is none", []string{"config", "validate", "--grpc", "127.0.0.1:99999"}, exitUsage, `--grpc is "127.0.0.1:99999"`},
		{"a port that is left out", []string{"config", "validate", "--http", "127.0.0.1:"}, exitUsage, `--http is "127.0.0.1:"`},
		{"a port for two things", []string{"config", "validate", "--grpc", "127.0.0.1:7078"}, exitUsage, `--peer is "0.0.0.0:7078"`},
		{"a port beside another address", []string{"config", "validate", "--grpc", "127.0.0.1:7000", "--peer", "[::1]:7000", "--gossip", "127.0.0.1:7000"}, exitUsage, `--gossip is "127.0.0.1:7000"`},
		{"a port of all addresses", []string{"config", "validate", "--grpc", ":7000", "--http", "[::1]:7000"}, exitUsage, `--http is "[::1]:7000"`},
		{"a port in each family", []string{"config", "validate", "--insecure", "--dev", "--peer", "127.0.0.1:1", "--gossip", "127.0.0.1:2", "--grpc", "0.0.0.0:7000", "--http", "[::1]:7000"}, 0, ""},
		{"an advertised address without a port", []string{"config", "validate", "--advertise-peer", "here"}, exitUsage, `--advertise-peer is "here"`},
		{"a patience that is none", []string{"config", "validate", "--soft-patience", "-5s"}, exitUsage, `--soft-patience is -5s`},
		{"no time to deliver", []string{"config", "validate", "--delivery-timeout", "-1ns"}, exitUsage, `--delivery-timeout is -1ns`},
		{"nobody to join", []string{"server", "--insecure", "--bootstrap-expect", "3", "--cluster-key", testClusterKey}, exitUsage, `--join is ""`},
		{"more grace than life", []string{"server", "--insecure", "--cluster-key", testClusterKey, "--lease-grace", "60s"}, exitUsage, `--lease-grace is "1m0s"`},
		{"log level", []string{"server", "--log-level", "loud"}, exitUsage, `--log-level is "loud"`},
		{"a bad name validated", []string{"config", "validate", "--insecure", "--cluster-key", testClusterKey, "--name", "A/B"}, exitUsage, `--name is "A/B"`},
		{"error as JSON", []string{"run", "list", "-o", "json", "--addr", "here", "--token", "x"}, exitUsage, `"code": 2`},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, errs := runCLI(t, c.args...)
			if code != exitOK {
				checkWording(c.name, errs)
			}
			if code != c.code || !strings.Contains(errs, c.want) {
				t.Errorf("exit %d with %q, want %d with %q", code, errs, c.code, c.want)
			}
		})
	}
}

// The token and the address must come from the same source. Otherwise, they could belong to two clusters.
func TestTokenAndAddressHaveSameSource(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir(devcluster.DefaultDir, 0o700); err != nil {
		t.Fatal(err)
	}
	for file, text := range map[string]string{"addr": "127.0.0.1:2", "token": "dev"} {
		if err := os.WriteFile(filepath.Join(devcluster.DefaultDir, file), []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	for _, c := range []struct{ prefix, addr, token string }{
		{"", "127.0.0.1:2", "dev"}, {"HATCHET_CLIENT_", "127.0.0.1:3", "sdk"}, {"LIMPET_", "127.0.0.1:4", "own"},
	} {
		switch c.prefix {
		case "HATCHET_CLIENT_":
			t.Setenv("HATCHET_CLIENT_HOST_PORT", c.addr)
			t.Setenv("HATCHET_CLIENT_TOKEN", c.token)
		case "LIMPET_":
			t.Setenv("LIMPET_ADDR", c.addr)
			t.Setenv("LIMPET_TOKEN", c.token)
		}
		addrs, err := (&client{}).nodeAddrs()
		if err != nil || strings.Join(addrs, " ") != c.addr {
			t.Errorf("%q: address %q, %v", c.prefix, addrs, err)
		}
		if token, from := (&client{}).findToken(); token != c.token {
			t.Errorf("%q: token %q from %s", c.prefix, token, from)
		}
	}
}

// Any user who can write to the current directory can create a file with an address there. A token that comes from
// somewhere else must not be sent to this address.
func TestLocalFileDoesNotRedirectToken(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir(devcluster.DefaultDir, 0o700); err != nil {
		t.Fatal(err)
	}
	for file, text := range map[string]string{filepath.Join(devcluster.DefaultDir, "addr"): "127.0.0.1:2", "admin.token": "secret"} {
		if err := os.WriteFile(file, []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"LIMPET_TOKEN", "LIMPET_ADDR", "HATCHET_CLIENT_TOKEN", "HATCHET_CLIENT_HOST_PORT"} {
		t.Setenv(name, "")
	}
	for _, c := range []struct {
		variable string
		client   client
	}{{"", client{token: "secret"}}, {"", client{tokenFile: "admin.token"}}, {"HATCHET_CLIENT_TOKEN", client{}}, {"LIMPET_TOKEN", client{}}} {
		if c.variable != "" {
			t.Setenv(c.variable, "secret")
		}
		if addrs, err := c.client.nodeAddrs(); err != nil || strings.Join(addrs, " ") != "127.0.0.1:7077" {
			t.Errorf("%+v, variable %q: the token would go to %q, %v; want the local node", c.client, c.variable, addrs, err)
		}
	}
}

// A server can be started in a shell with the variables that a development cluster exports for SDKs. It must not read
// them as its own settings.
func TestDevelopmentVariablesAreNotSettings(t *testing.T) {
	d := &devcluster.Cluster{Base: devcluster.BasePort, Nodes: 3}
	env := map[string]string{}
	for _, line := range d.Env("token") {
		name, value, _ := strings.Cut(line, "=")
		env[name] = value
	}
	s, err := loadSettings(t, nil, "", env)
	if err != nil || len(s.valueSources) > 0 {
		t.Errorf("settings from the exported variables: %v, %v; want none", s.valueSources, err)
	}
}

func TestAddressFormats(t *testing.T) {
	for in, want := range map[string]string{
		"127.0.0.1:1": "127.0.0.1:1", "a:1,b:2": "a:1 b:2", "ipv4:127.0.0.1:1,127.0.0.1:2": "127.0.0.1:1 127.0.0.1:2",
	} {
		got, err := (&client{addr: in}).nodeAddrs()
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("--addr %q: got %q, %v; want %q", in, got, err, want)
		}
	}
}

func TestServerAcceptsKeyFromKeygen(t *testing.T) {
	code, out, errs := runCLI(t, "keygen")
	if code != exitOK {
		t.Fatal(errs)
	}
	if _, _, err := (&settings{ClusterKey: strings.TrimSpace(out)}).clusterKeys(); err != nil {
		t.Error(err)
	}
}

func TestInvalidSettingNamesItsSource(t *testing.T) {
	for _, c := range []struct {
		name, file string
		env        map[string]string
		args       []string
		want       string
	}{
		{"a flag", "", nil, []string{"--log-level", "loud"}, `--log-level is "loud"`},
		{"a variable", "", map[string]string{"LIMPET_LOG_LEVEL": "loud"}, nil, `environment variable LIMPET_LOG_LEVEL: setting log-level is "loud"`},
		{"the file", "name: x\nlog-level: loud\n", nil, nil, `limpet.yaml:2: setting log-level is "loud"`},
	} {
		s, err := loadSettings(t, c.args, c.file, c.env)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.check(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}

func TestVersionFlagMatchesCommand(t *testing.T) {
	code, flag, errs := runCLI(t, "--version")
	_, command, _ := runCLI(t, "version")
	if code != exitOK || flag != command || !strings.HasPrefix(flag, "limpet "+release) {
		t.Errorf("exit %d, %q and %q, %s; want exit 0 and the same version twice", code, flag, command, errs)
	}
}

func TestErrorsNameFlagsInsteadOfFields(t *testing.T) {
	root := newRoot(stdio{strings.NewReader(""), &bytes.Buffer{}, &bytes.Buffer{}})
	for _, c := range []struct{ command, text, want string }{
		{"run list", `status "bogus": must be one of queued`, `--status "bogus": must be one of queued`},
		{"token create", `grpc_address "x": must be`, `--address "x": must be`},
		{"run get", `id "x": no such run`, `RUN "x": no such run`},
		{"run trigger", `desired_worker_id "x": no such worker`, `--worker "x": no such worker`},
		{"run trigger", `worker "x": no such worker`, `--worker "x": no such worker`},
		{"run trigger", `metadata.limpet.on_lost "x": must be`, `--on-lost "x": must be`},
		{"run trigger", `priority "9": must be`, `--priority "9": must be`},
		{"pin move", `worker_id "x": it is paused`, `--to "x": it is paused`},
		{"worker pause", `worker "x": no such worker`, `WORKER "x": no such worker`},
		{"cluster remove", `name "x": no node`, `NODE "x": no node`},
		{"workflow set", `workflow "x": no such`, `WORKFLOW "x": no such`},
		{"run get", `no field here`, `no field here`},
	} {
		cmd, _, err := root.Find(strings.Fields(c.command))
		if err != nil {
			t.Fatal(err)
		}
		field, _, named := strings.Cut(c.text, " \"")
		if !named {
			field = ""
		}
		if got := replaceFieldName(cmd, c.text, field); got != c.want {
			t.Errorf("%s: %q, want %q", c.command, got, c.want)
		}
	}
}

func TestInvalidLimitsAreReported(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	for _, c := range []struct{ flag, value string }{
		{"--memory-age", "59s"},
		{"--memory-runs", "0"},
		{"--max-live-runs", "0"},
		{"--max-live-bytes", "100"},
		{"--memory-limit", "1048576"},
		{"--history-age", "1s"},
		{"--history-bytes", "1048576"},
	} {
		s, err := loadSettings(t, []string{"--grpc", "127.0.0.1:1", "--peer", "127.0.0.1:2", "--gossip", "127.0.0.1:3", "--http", "127.0.0.1:4", c.flag, c.value}, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		err = s.check()
		checkWording(c.flag, fmt.Sprint(err))
		if err == nil || !strings.HasPrefix(err.Error(), c.flag+" is "+c.value) {
			t.Errorf("%s %s: %v, want an error that names both", c.flag, c.value, err)
		}
	}
}

// If a setting were lost, or stored in the wrong field, users would notice only when they need it.
func TestSettingsReachNodeAndNewCluster(t *testing.T) {
	s, err := loadSettings(t, strings.Fields("--name n --data-dir d --peer 127.0.0.1:1 --gossip 127.0.0.1:2 --grpc 127.0.0.1:3 --http 127.0.0.1:4 "+
		"--advertise-peer p:1 --advertise-gossip g:2 --advertise-grpc r:3 --advertise-http h:4 --bootstrap-expect 5 --join a:1,b:1 --cluster-key "+testClusterKey+
		" --lease-ttl 21s --lease-grace 7s --history-age 22h --history-bytes 123456789 --raft-timeout 400ms"+
		" --soft-patience 3s --delivery-timeout 31s --cancel-children --memory-age 9m --memory-runs 77 --max-live-runs 88 --max-live-bytes 9999999"), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.check(); err != nil {
		t.Fatal(err)
	}
	got, err := s.clusterConfig()
	if err != nil {
		t.Fatal(err)
	}
	want := cluster.DefaultConfig()
	want.Name, want.DataDir, want.ClusterKey, want.Version = "n", "d", []byte("0123456789abcdef"), version()
	want.PeerListen, want.GossipListen, want.PeerAdvertise, want.GossipAdvertise, want.GRPCAddr, want.HTTPAddr = "127.0.0.1:1", "127.0.0.1:2", "p:1", "g:2", "r:3", "h:4"
	want.BootstrapExpect, want.Join = 5, []string{"a:1", "b:1"}
	want.Lease, want.History = cluster.LeaseConfig{TTL: 21 * time.Second, Grace: 7 * time.Second}, cluster.HistoryConfig{MaxAge: 22 * time.Hour, MaxBytes: 123456789}
	want.Raft.Heartbeat, want.Raft.Election, want.Raft.Lease = 400*time.Millisecond, 400*time.Millisecond, 200*time.Millisecond
	if g, w := fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want); g != w {
		t.Errorf("the node has the configuration\n%s, want\n%s", g, w)
	}
	if s.Broadcast != "r:3" || s.ServerURL != "http://h:4" {
		t.Errorf("tokens contain the addresses %s and %s, want r:3 and http://h:4", s.Broadcast, s.ServerURL)
	}
	founded := (&program{settings: s, keys: secret.NewKeys(got.ClusterKey, nil)}).bootstrapCommand().GetBootstrap().GetSettings()
	if first := (&limpetv1.Settings{
		SoftPatience: int64(3 * time.Second), DeliveryTimeout: int64(31 * time.Second), CancelChildren: true,
		RetentionAge: int64(9 * time.Minute), RetentionRuns: 77, MaxLiveRuns: 88, MaxLiveBytes: 9999999,
	}); !proto.Equal(founded, first) {
		t.Errorf("the initial settings of the cluster are %v, want %v", founded, first)
	}
}
