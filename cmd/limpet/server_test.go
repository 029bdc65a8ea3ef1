package main

import (
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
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
		for flag, want := range map[string]string{"tls-ca": "--tls-client-ca", "context": "client", "addr": "client", "token": "client"} {
			code, _, errs := runCLI(t, append(command, "--"+flag, "secret")...)
			if code != exitUsage || !strings.Contains(errs, "--"+flag) || strings.Contains(errs, "secret") || !strings.Contains(errs, want) {
				t.Errorf("%v --%s: exit %d with %q, want %q", command, flag, code, errs, want)
			}
		}
	}
}

const testClusterKey = "MDEyMzQ1Njc4OWFiY2RlZg=="

func TestServerAcceptsKeyFromKeygen(t *testing.T) {
	code, out, errs := runCLI(t, "keygen")
	if code != exitOK {
		t.Fatal(errs)
	}
	if _, _, err := (&server.Settings{ClusterKey: strings.TrimSpace(out)}).ClusterKeys(); err != nil {
		t.Error(err)
	}
}

func TestPortForBrowsersNeedsNoClientCertificate(t *testing.T) {
	t.Parallel()
	d := prepareTestCluster(t, &devcluster.Cluster{Nodes: 1, TLS: devcluster.WithMTLS, Browsers: true})
	formed, err := d.Start(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	secure, err := d.TLSConfig()
	if err != nil {
		t.Fatal(err)
	}
	backend, err := limpet.New(limpet.WithToken(formed.Token), limpet.WithTLS(secure()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = backend.Close() }()
	ticket, err := backend.CreateTicket(t.Context(), "chat", "a", limpet.TicketOptions{User: "ada", Watch: true})
	if err != nil {
		t.Fatal(err)
	}
	browser := &http.Client{Timeout: testkit.Patience, Transport: &http.Transport{TLSClientConfig: &tls.Config{
		RootCAs: secure().RootCAs,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			t.Error("the port has asked for a client certificate")
			return &tls.Certificate{}, nil
		},
	}}}
	for path, want := range map[string]string{"/api/v1/watch/chat/b": "only for the class", "/metrics": "no such route"} {
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, d.BrowserURL()+path+"?ticket="+ticket, http.NoBody)
		res, err := browser.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(res.Body)
		if _ = res.Body.Close(); !strings.Contains(string(text), want) {
			t.Errorf("%s: got %s %s, want %q", path, res.Status, text, want)
		}
	}
}

// A node starts with these files, and logs a warning.
func TestValidateFailsForMistakesInTheFile(t *testing.T) {
	for text, want := range map[string]int{
		"log-level: INFO\nlog-format: JSON\n": exitOK,
		"lease-ttl: 20s\n---\n":               exitOK,
		"lease-ttl:\n":                        exitUsage,
		"lease-ttl: ~\n":                      exitUsage,
	} {
		text = "name: node-7\n" + text
		s, err := loadSettings(t, nil, text, nil)
		if err != nil || (len(s.Warnings) > 0) != (want != exitOK) {
			t.Errorf("%q: a node gets the error %v and the warnings %q", text, err, s.Warnings)
		}
		file := filepath.Join(t.TempDir(), "limpet.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		code, out, errs := runCLI(t, "config", "validate", "--insecure", "--cluster-key", testClusterKey, "--config", file)
		if code != want || !strings.Contains(out, `name: "node-7" # from `+file+":1\n") || strings.Contains(out, testClusterKey) || strings.Contains(out, "raft-timeout") {
			t.Errorf("%q: got the exit code %d, want %d and the values that were set:\n%s%s", text, code, want, out, errs)
		}
	}
}

func TestFlagsAndSettingsHaveUnits(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"history-age", "7d", "168h0m0s"},
		{"history-age", "2w", "336h0m0s"},
		{"history-age", "1d12h", "36h0m0s"},
		{"history-age", "90m", "1h30m0s"},
		{"history-bytes", "2GiB", "2147483648"},
		{"history-bytes", "2 GB", "2000000000"},
		{"history-bytes", "1024", "1024"},
		{"max-message", "8MiB", "8388608"},
		{"memory-limit", "512MiB", "536870912"},
		{"max-live-bytes", "1.5GiB", "1610612736"},
		{"history-age", "7", ""},
		{"history-age", "7 days", ""},
		{"history-bytes", "2G", ""},
		{"memory-runs", "5KiB", ""},
	} {
		f := pflag.NewFlagSet("", pflag.ContinueOnError)
		server.DefaultSettings().Bind(f)
		err := f.Set(c.name, c.text)
		if (err == nil) != (c.want != "") || (err == nil && f.Lookup(c.name).Value.String() != c.want) {
			t.Errorf("%s %q: %v, %s, want %q", c.name, c.text, err, f.Lookup(c.name).Value, c.want)
		}
	}
	for _, args := range [][]string{{"run", "list", "--since=7d"}, {"token", "create", "--ttl=30d"}, {"worker", "drain", "--deadline=1d"}} {
		cmd, rest, err := newRoot(stdio{}).Find(args)
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.ParseFlags(rest); err != nil {
			t.Errorf("%q: %v", args, err)
		}
	}
}

// loadSettings reads settings from flags, a file and variables, as `limpet server` does.
func loadSettings(t *testing.T, args []string, file string, env map[string]string) (*server.Settings, error) {
	t.Helper()
	s := server.DefaultSettings()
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

// Each flag of `limpet server` is a setting, and has an environment variable whose name follows from the flag.
func TestEachSettingHasAVariable(t *testing.T) {
	env := map[string]string{}
	for _, line := range readRecord(t, "commands.txt") {
		flag, ok := strings.CutPrefix(line, "limpet server --")
		name, rest, _ := strings.Cut(flag, " ")
		if !ok || strings.HasPrefix(name, "lab-") || name == "help" || name == "config" {
			continue
		}
		value, err := strconv.Unquote(rest[strings.LastIndex(rest, ` "`)+1:])
		if err != nil {
			t.Fatal(line, err)
		}
		env["LIMPET_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))] = strings.Trim(value, "[]")
	}
	s, err := loadSettings(t, nil, "", env)
	if err != nil || len(env) == 0 {
		t.Fatal(env, err)
	}
	read := string(s.Format(false))
	for name := range env {
		if !strings.Contains(read, "# from environment variable "+name+"\n") {
			t.Errorf("the variable %s is ignored", name)
		}
	}
}
