package server

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	replicated "github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// loadSettings reads settings from flags, a file and variables, as `limpet server` does.
func loadSettings(t *testing.T, args []string, file string, env map[string]string) (*Settings, error) {
	t.Helper()
	s := DefaultSettings()
	f := pflag.NewFlagSet("test", pflag.ContinueOnError)
	s.Bind(f)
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
	err := s.Load(f, path, func(name string) (string, bool) { v, ok := env[name]; return v, ok })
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
	DefaultSettings().Bind(flags)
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
			s := &Settings{ClusterKey: c.key, Dev: c.dev}
			_, _, err := s.ClusterKeys()
			if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

const testClusterKey = "MDEyMzQ1Njc4OWFiY2RlZg=="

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
	want.Name, want.DataDir, want.ClusterKey = "n", "d", []byte("0123456789abcdef")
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

func TestUnknownVariablesCauseWarnings(t *testing.T) {
	for variable, want := range map[string]string{
		"LIMPET_LEASE_TTL": "", "LIMPET_TOKEN": "", "LIMPET_TLS_CLIENT_CERT": "", "LIMPET_PORT_7077_TCP": "", "LIMPET_HTTP_SERVICE_HOST": "", "HOME": "",
		"LIMPET_LEASE_TLL": "LIMPET_LEASE_TTL", "limpet_data_dir": "LIMPET_DATA_DIR",
		"LIMPET_CONFIG": "--config", "LIMPET_MAX_WORKERS": "LIMPET_MAX_WORKERS",
	} {
		s := DefaultSettings()
		s.checkVariableNames([]string{variable + "=secret"})
		if got := strings.Join(s.Warnings, "\n"); !strings.Contains(got, want) || (got == "") != (want == "") || strings.Contains(got, "secret") {
			t.Errorf("%s: got the warnings %q, want %q", variable, got, want)
		}
	}
}

func TestSettingsWithoutEffectCauseWarnings(t *testing.T) {
	s, err := loadSettings(t, []string{"--backup-keep", "3", "--memory-runs", "7", "--max-live-runs", "2000000", "--soft-patience", "0s"}, "", nil)
	if err == nil {
		err = s.checkDependentSettings()
	}
	if err != nil {
		t.Fatal(err)
	}
	got := slices.Concat(s.Warnings, s.ignoredInitialValues(new(replicated.Default())))
	if !slices.EqualFunc(got, []string{"--backup-keep ", "--memory-runs "}, strings.HasPrefix) {
		t.Errorf("got the warnings %q, want one for each setting without an effect", got)
	}
}

func TestFirstAddressCanBeIPv6(t *testing.T) {
	network := func(texts ...string) (out []net.Addr) {
		for _, text := range texts {
			ip, n, err := net.ParseCIDR(text)
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, &net.IPNet{IP: ip, Mask: n.Mask})
		}
		return out
	}
	for _, c := range []struct {
		addrs []net.Addr
		want  string
	}{
		{network("127.0.0.1/8", "::1/128", "fe80::1/64"), ""},
		{network("127.0.0.1/8", "::1/128", "fe80::1/64", "fd00::a/64", "fd00::b/64"), "fd00::a"},
		{network("::1/128", "fd00::a/64", "10.0.0.1/8"), "10.0.0.1"},
	} {
		if got := firstAddress(c.addrs); got != c.want {
			t.Errorf("firstAddress(%v) = %q, want %q", c.addrs, got, c.want)
		}
	}
}
