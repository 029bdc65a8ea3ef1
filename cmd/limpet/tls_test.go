package main

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// hideClusters makes sure that commands find no cluster in the environment or the current directory.
func hideClusters(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	for _, name := range []string{"TLS", "TLS_CA", "TLS_SERVER_NAME", "TLS_CLIENT_CERT", "TLS_CLIENT_KEY", "TOKEN", "ADDR"} {
		t.Setenv("LIMPET_"+name, "")
	}
	for _, name := range []string{"TLS_STRATEGY", "TLS_ROOT_CA_FILE", "TLS_SERVER_NAME", "TLS_CERT_FILE", "TLS_KEY_FILE", "TOKEN", "HOST_PORT"} {
		t.Setenv("HATCHET_CLIENT_"+name, "")
	}
}

func runSuccessfully(t *testing.T, args ...string) (out string) {
	t.Helper()
	code, out, errs := runCLI(t, args...)
	if code != exitOK {
		t.Fatalf("limpet %s: exit %d, %s", strings.Join(args, " "), code, errs)
	}
	return out
}

func TestCertificatesAreMadeForNodesAndClients(t *testing.T) {
	hideClusters(t)
	runSuccessfully(t, "tls", "init", "node-1=127.0.0.1,node-1.example.org", "node-2=127.0.0.1")
	runSuccessfully(t, "tls", "cert", "gpu-1")
	files, err := os.ReadDir("tls")
	if err != nil || len(files) != 10 {
		t.Fatalf("%v, %v: want the files of the authority, two nodes and two clients", files, err)
	}
	for _, f := range files {
		if info, err := f.Info(); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v; want mode 0600", f.Name(), info.Mode(), err)
		}
	}
	s := &server.Settings{TLSCert: "tls/node-1.crt", TLSKey: "tls/node-1.key", TLSClientCA: "tls/ca.crt"}
	certificate, err := s.LoadCertificate(hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node := netlimit.NewHTTP(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "served") }), hclog.NewNullLogger())
	go func() {
		_ = node.Serve(tls.NewListener(inner, certificate.Config(tlsfiles.RequireCertificate, "http/1.1")))
	}()
	defer func() { _ = node.Close() }()
	for _, name := range []string{"", tlsfiles.CommonName, "node-1", "node-1.example.org"} {
		c := &client{tls: tlsfiles.Settings{CA: "tls/ca.crt", ServerName: name, Cert: "tls/gpu-1.crt", Key: "tls/gpu-1.key"}}
		config, err := c.tlsConfig()
		if err != nil {
			t.Fatal(err)
		}
		res, err := (&http.Client{Transport: tlsfiles.Transport(config)}).Get("https://" + inner.Addr().String())
		if err != nil {
			t.Fatalf("server name %q: %v", name, err)
		}
		_ = res.Body.Close()
	}
	for place, want := range map[string]string{
		"tls/node-1.crt":      "node-1  node  limpet node-1 node-1.example.org 127.0.0.1",
		"tls/gpu-1.crt":       "gpu-1  client  -",
		inner.Addr().String(): "node-1  node",
		"tls/ca.crt":          " CA ",
	} {
		verdict := "the certificate is signed by an authority in tls/ca.crt"
		if place == inner.Addr().String() {
			verdict = "accept the certificate for the host name 127.0.0.1"
		}
		out := runSuccessfully(t, "tls", "show", place, "--tls-ca", "tls/ca.crt")
		if flat := strings.Join(strings.Fields(out), " "); !strings.Contains(flat, strings.Join(strings.Fields(want), " ")) || !strings.Contains(out, verdict) {
			t.Errorf("tls show %s:\n%s\nwant %q", place, out, want)
		}
	}
	var shown []struct{ Names []string }
	if err := json.Unmarshal([]byte(runSuccessfully(t, "tls", "show", "tls/node-2.crt", "-o", "json")), &shown); err != nil || len(shown) != 1 || len(shown[0].Names) != 3 {
		t.Errorf("as JSON: %+v, %v; want one certificate with three names", shown, err)
	}
}

func TestCertificateValidity(t *testing.T) {
	hideClusters(t)
	synctest.Test(t, func(t *testing.T) {
		runSuccessfully(t, "tls", "init", "node-1=127.0.0.1")
		runSuccessfully(t, "tls", "cert", "gpu-1", "--days", "30")
		for name, days := range map[string]int{"ca": 3650, "node-1": 730, "client": 730, "gpu-1": 30} {
			file := "tls/" + name + ".crt"
			list, err := certificatesAt(t.Context(), file)
			if err != nil {
				t.Fatal(err)
			}
			if from, until := time.Until(list[0].NotBefore), time.Until(list[0].NotAfter); from != -time.Hour || until != time.Duration(days)*24*time.Hour {
				t.Errorf("%s is valid from %v until %v", name, from, until)
			}
			if out := runSuccessfully(t, "tls", "show", file); !strings.Contains(out, fmt.Sprintf(" %d days ", days)) {
				t.Errorf("%s is shown as %s", name, out)
			}
		}
	})
}

// `tls show` must report that clients reject a certificate that is for a client or for another host.
func TestTLSShowPredictsClientVerification(t *testing.T) {
	hideClusters(t)
	runSuccessfully(t, "tls", "init", "node-1=node-1.example.org", "node-2=127.0.0.1")
	t.Setenv("LIMPET_TLS_CA", "tls/ca.crt")
	for _, c := range []struct {
		name, serverName, want string
		code                   int
	}{
		{"node-1", "", "do not accept the certificate", exitFailure},
		{"node-1", tlsfiles.CommonName, "accept the certificate for the host name limpet", exitOK},
		{"node-2", "", "accept the certificate for the host name 127.0.0.1", exitOK},
		{"client", "", "do not accept the certificate", exitFailure},
	} {
		t.Run(c.name+" "+c.serverName, func(t *testing.T) {
			t.Setenv("LIMPET_TLS_SERVER_NAME", c.serverName)
			pair, err := tls.LoadX509KeyPair("tls/"+c.name+".crt", "tls/"+c.name+".key")
			if err != nil {
				t.Fatal(err)
			}
			l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS13})
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = l.Close() }()
			go func() {
				if conn, err := l.Accept(); err == nil {
					_, _ = io.Copy(io.Discard, conn)
					_ = conn.Close()
				}
			}()
			code, out, errs := runCLI(t, "tls", "show", l.Addr().String())
			if code != c.code || !strings.Contains(out+errs, c.want) {
				t.Errorf("exit %d with\n%s%s\nwant %d and %q", code, out, errs, c.code, c.want)
			}
		})
	}
}

func TestTLSKeysAreReplacedOnlyWithForce(t *testing.T) {
	hideClusters(t)
	runSuccessfully(t, "tls", "init", "node-1=127.0.0.1")
	read := func(name string) string { return readLine(filepath.Join("tls", name)) }
	authority, node := read("ca.key"), read("node-1.key")
	for _, args := range [][]string{{"init", "node-1=127.0.0.1"}, {"cert", "node-1=127.0.0.1"}, {"cert", "client"}} {
		if code, _, errs := runCLI(t, append([]string{"tls"}, args...)...); code != exitConflict || !strings.Contains(errs, "--force") {
			t.Errorf("%q: exit %d, %s; want exit code 5 and an error that the file exists", args, code, errs)
		}
	}
	runSuccessfully(t, "tls", "cert", "node-1=127.0.0.1", "--force")
	if read("ca.key") != authority || read("node-1.key") == node {
		t.Error("--force must replace the node's key, and nothing else")
	}
}

func TestTLSInitWritesNothingIfALaterNodeFails(t *testing.T) {
	t.Parallel()
	for second, want := range map[string]int{"taken=127.0.0.1": exitConflict, "node-2=127.0.0.1,127.0.0.2:1": exitUsage, "node-1=127.0.0.2": exitUsage} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "taken.key"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		code, _, errs := runCLI(t, "tls", "init", "--dir", dir, "node-1=127.0.0.1", second)
		if files, err := os.ReadDir(dir); code != want || err != nil || len(files) != 1 {
			t.Errorf("%s: exit %d with %s and the files %v, %v; want exit %d and no new files", second, code, errs, files, err, want)
		}
	}
}

func TestIncompleteTLSSettingsAreReported(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	hideClusters(t)
	runSuccessfully(t, "tls", "init", "node-1=127.0.0.1")
	server := func(more ...string) []string {
		return append([]string{"config", "validate", "--cluster-key", testClusterKey}, more...)
	}
	for _, c := range []struct {
		name string
		args []string
		want string
	}{
		{"others reach the node in the clear", server(), `--grpc is "0.0.0.0:7077"`},
		{"others reach HTTP in the clear", server("--grpc", "127.0.0.1:7077"), `--http is "0.0.0.0:8888"`},
		{"no key", server("--tls-cert", "tls/node-1.crt"), `--tls-cert is "tls/node-1.crt"`},
		{"no certificate", server("--tls-key", "tls/node-1.key"), "--tls-key"},
		{"a client's certificate", server("--tls-cert", "tls/client.crt", "--tls-key", "tls/client.key"), `--tls-cert is "tls/client.crt"`},
		{"no such file", server("--tls-cert", "nothing", "--tls-key", "tls/node-1.key"), `--tls-cert is "nothing"`},
		{"both", server("--tls-cert", "tls/node-1.crt", "--tls-key", "tls/node-1.key", "--insecure"), `--insecure is true`},
		{"clients' certificates without TLS", server("--tls-client-ca", "tls/ca.crt"), "--tls-client-ca"},
		{"no certificate for anybody", server("--insecure", "--http-without-cert"), "--http-without-cert"},
		{"no such kind", []string{"dev", "--tls=ssl"}, `--tls is "ssl"`},
		{"neither true nor false", []string{"run", "list", "--token", "x", "--tls=perhaps"}, `setting tls is "perhaps"`},
		{"no authority", []string{"tls", "cert", "x", "--dir", "elsewhere"}, `--dir is "elsewhere"`},
		{"a port", []string{"tls", "init", "node-1=127.0.0.1:7077", "--dir", "new"}, "127.0.0.1:7077"},
		{"no address", []string{"tls", "init", "node-1=", "--dir", "new"}, "node-1="},
		{"the authority's name", []string{"tls", "init", "ca=127.0.0.1", "--dir", "new"}, "ca=127.0.0.1"},
		{"a way out of the directory", []string{"tls", "cert", "../x"}, "../x"},
		{"no days", []string{"tls", "cert", "x", "--days", "0"}, "--days is 0"},
		{"nothing to show", []string{"tls", "show", "nothing"}, "nothing"},
		{"no certificate to show", []string{"tls", "show", "tls/ca.key"}, "tls/ca.key"},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, errs := runCLI(t, c.args...)
			checkWording(c.name, errs)
			if code == exitOK || !strings.Contains(errs, c.want) {
				t.Errorf("exit %d with %q, want %q", code, errs, c.want)
			}
		})
	}
	runSuccessfully(t, server("--tls-cert", "tls/node-1.crt", "--tls-key", "tls/node-1.key")...)
	runSuccessfully(t, server("--grpc", "127.0.0.1:7077", "--http", "localhost:8888")...)
}

// Commands in the directory of a development cluster use its TLS settings without further flags, but only if they also
// use its token. With another token, they are for another cluster.
func TestDevelopmentTLSSettingsNeedItsToken(t *testing.T) {
	hideClusters(t)
	dir := filepath.Join(t.TempDir(), "it's here")
	d := &devcluster.Cluster{Dir: dir, Base: devcluster.BasePort, Nodes: 1, TLS: devcluster.WithMTLS}
	if _, err := d.Prepare(false); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(devcluster.DefaultDir, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"token": "dev", "env": strings.Join(d.Env("dev"), "\n")} {
		if err := os.WriteFile(filepath.Join(devcluster.DefaultDir, name), []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	config, err := (&client{}).tlsConfig()
	if err != nil || config == nil || config().ServerName != tlsfiles.CommonName || len(config().Certificates) != 1 {
		t.Errorf("with the token of the directory: %v, want TLS with the client certificate of the cluster", err)
	}
	if config, err := (&client{token: "another"}).tlsConfig(); err != nil || config != nil {
		t.Errorf("with another token: TLS %t, %v; want no TLS", config != nil, err)
	}
	pair, err := tls.LoadX509KeyPair(d.Path("tls", "node-1.crt"), d.Path("tls", "node-1.key"))
	if err != nil || pair.Leaf.VerifyHostname("127.0.0.1") != nil {
		t.Errorf("the node's certificate: %v, want a certificate for 127.0.0.1", err)
	}
}
