package tlsfiles_test

import (
	"context"
	"crypto/tls"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestConnectionErrorsNameSetting(t *testing.T) {
	b, other := newTestFiles(t), newTestFiles(t)
	files := b.files()
	open := listen(t, b.server(t, files).Config(tlsfiles.RequireCertificate, "h2"))
	files.ClientCA = b.file("ca.crt")
	closed := listen(t, b.server(t, files).Config(tlsfiles.RequireCertificate, "h2"))
	http1 := listen(t, b.server(t, files).Config(tlsfiles.AllowAnyClient, "http/1.1"))
	text := listen(t, nil)
	past := newTestFiles(t)
	past.issue(t, "node", -day, "127.0.0.1")
	ended := listen(t, past.server(t, past.files()).Config(tlsfiles.AllowAnyClient, "h2"))
	ca := tlsfiles.Settings{TLS: "true", CA: b.file("ca.crt")}
	named, shown, strange := ca, ca, ca
	named.ServerName = "elsewhere"
	shown.Cert, shown.Key = b.file("client.crt"), b.file("client.key")
	strange.Cert, strange.Key = other.file("client.crt"), other.file("client.key")
	b.issue(t, "expired", -day)
	expired := ca
	expired.Cert, expired.Key = b.file("expired.crt"), b.file("expired.key")
	oldRoot := chainCertificate{}.issue(t, "old root", true, -day)
	byOldRoot := oldRoot.issue(t, "node", false, 30*day)
	old := &testFiles{dir: t.TempDir()}
	old.write(t, "ca", tlsfiles.Files{Cert: []byte(oldRoot.pem())})
	old.write(t, "node", tlsfiles.Files{Cert: []byte(byOldRoot.pem()), Key: []byte(pemBlock("PRIVATE KEY", byOldRoot.keyPEM(t)))})
	oldAuthority := listen(t, old.server(t, old.files()).Config(tlsfiles.AllowAnyClient, "h2"))
	common := shown
	common.ServerName = tlsfiles.CommonName
	for _, c := range []struct {
		name, addr string
		settings   tlsfiles.Settings
		want       string // empty if the call reaches the server
	}{
		{"both without TLS", text, tlsfiles.Settings{}, ""},
		{"both with TLS", open, ca, ""},
		{"a client certificate", closed, shown, ""},
		{"the name of all nodes", closed, common, ""},
		{"a client without TLS", open, tlsfiles.Settings{}, "the port requires TLS, but this program connects without it: use --tls-ca"},
		{"a server without TLS", text, ca, "the port does not use TLS: remove the TLS settings"},
		{"another authority", open, tlsfiles.Settings{TLS: "true", CA: other.file("ca.crt")}, "set --tls-ca or LIMPET_TLS_CA"},
		{"another name", open, named, "set --tls-server-name or LIMPET_TLS_SERVER_NAME"},
		{"no client certificate", closed, ca, "the node requires a client certificate: set --tls-cert and --tls-key"},
		{"a strange client certificate", closed, strange, "the node does not accept the client certificate"},
		{"a certificate that has ended", ended, tlsfiles.Settings{TLS: "true", CA: past.file("ca.crt")}, "give the node a new certificate from `limpet tls cert`"},
		{"a client certificate that has expired", closed, expired, "the client certificate has expired: create a new one"},
		{"an authority that has expired", oldAuthority, tlsfiles.Settings{TLS: "true", CA: old.file("ca.crt"), ServerName: "localhost"}, "replace the certificate of the authority"},
		{"the port of HTTP", http1, ca, "check that this is the gRPC port of a node"},
	} {
		t.Run(c.name, func(t *testing.T) {
			config, err := c.settings.Config()
			if err != nil {
				t.Fatal(err)
			}
			err = call(t, c.addr, tlsfiles.Credentials(config))
			if reached := status.Code(err) == codes.Unimplemented; reached != (c.want == "") || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestHTTPOverTLS(t *testing.T) {
	b := newTestFiles(t)
	files := b.files()
	files.ClientCA = b.file("ca.crt")
	s := b.server(t, files)
	for _, c := range []struct {
		name    string
		callers tlsfiles.ClientPolicy
		cert    bool
		want    string
	}{
		{"without a certificate where any caller is taken", tlsfiles.AllowAnyClient, false, ""},
		{"without a certificate where one is demanded", tlsfiles.RequireCertificate, false, "certificate required"},
		{"with a certificate", tlsfiles.RequireCertificate, true, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			l, err := tls.Listen("tcp", "127.0.0.1:0", s.Config(c.callers, "http/1.1"))
			if err != nil {
				t.Fatal(err)
			}
			server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "served") })}
			go func() { _ = server.Serve(l) }()
			defer func() { _ = server.Close() }()
			settings := tlsfiles.Settings{TLS: "true", CA: b.file("ca.crt")}
			if c.cert {
				settings.Cert, settings.Key = b.file("client.crt"), b.file("client.key")
			}
			config, err := settings.Config()
			if err != nil {
				t.Fatal(err)
			}
			body, err := get(t, tlsfiles.Transport(config), tlsfiles.Scheme(config)+"://"+l.Addr().String())
			if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) || (err == nil && body != "served") {
				t.Errorf("got %q, %v; want %q", body, err, c.want)
			}
		})
	}
}

func get(t *testing.T, via http.RoundTripper, url string) (string, error) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := (&http.Client{Transport: via}).Do(req)
	if err != nil {
		return "", err
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	return string(body), err
}

// Programs that run for longer than their certificate is valid must load the new certificate.
func TestClientReloadsFiles(t *testing.T) {
	b := newTestFiles(t)
	config, err := tlsfiles.Settings{TLS: "true", CA: b.file("ca.crt"), Cert: b.file("client.crt"), Key: b.file("client.key")}.Config()
	if err != nil {
		t.Fatal(err)
	}
	serial := func() string { return config().Certificates[0].Leaf.SerialNumber.String() }
	for range 3 {
		old := serial()
		b.issue(t, "client", 100*day)
		renewed := serial()
		if renewed == old {
			t.Error("the client still uses the old certificate")
		}
		overwrite(t, b.file("client.key"), "nonsense")
		if serial() != renewed {
			t.Error("an invalid file replaced the certificate")
		}
	}
}

func TestOrderOfSettings(t *testing.T) {
	sdk := map[string]string{
		"HATCHET_CLIENT_TLS_STRATEGY": "mtls", "HATCHET_CLIENT_TLS_ROOT_CA_FILE": "sdk-ca", "HATCHET_CLIENT_TLS_SERVER_NAME": "sdk-name",
		"HATCHET_CLIENT_TLS_CERT_FILE": "sdk-cert", "HATCHET_CLIENT_TLS_KEY_FILE": "sdk-key",
	}
	with := func(more ...string) map[string]string {
		out := maps.Clone(sdk)
		for i := 0; i+1 < len(more); i += 2 {
			out[more[i]] = more[i+1]
		}
		return out
	}
	for _, c := range []struct {
		name  string
		flags tlsfiles.Settings
		env   map[string]string
		want  tlsfiles.Settings
		err   string
	}{
		{"nothing", tlsfiles.Settings{}, nil, tlsfiles.Settings{}, ""},
		{"of the SDKs", tlsfiles.Settings{}, sdk, tlsfiles.Settings{TLS: "true", CA: "sdk-ca", ServerName: "sdk-name", Cert: "sdk-cert", Key: "sdk-key"}, ""},
		{"none, as `limpet dev` says", tlsfiles.Settings{}, map[string]string{"HATCHET_CLIENT_TLS_STRATEGY": "none"}, tlsfiles.Settings{TLS: "false"}, ""},
		{
			"ours before theirs",
			tlsfiles.Settings{ServerName: "flag"},
			with("LIMPET_TLS_CA", "own-ca", "LIMPET_TLS_SERVER_NAME", "own-name", "HATCHET_CLIENT_TLS_STRATEGY", "tls"),
			tlsfiles.Settings{TLS: "true", CA: "own-ca", ServerName: "flag"},
			"",
		},
		{"a file is enough", tlsfiles.Settings{CA: "flag"}, map[string]string{"HATCHET_CLIENT_TLS_STRATEGY": "none"}, tlsfiles.Settings{TLS: "true", CA: "flag"}, ""},
		{"no strategy", tlsfiles.Settings{}, map[string]string{"HATCHET_CLIENT_TLS_ROOT_CA_FILE": "sdk-ca"}, tlsfiles.Settings{TLS: "true", CA: "sdk-ca"}, ""},
		{"no strategy, and a name", tlsfiles.Settings{}, map[string]string{"HATCHET_CLIENT_TLS_SERVER_NAME": "limpet"}, tlsfiles.Settings{TLS: "true", ServerName: "limpet"}, ""},
		{"a node's own certificate", tlsfiles.Settings{}, map[string]string{"LIMPET_TLS_CERT": "node.crt", "LIMPET_TLS_KEY": "node.key"}, tlsfiles.Settings{}, ""},
		{"no such strategy", tlsfiles.Settings{}, map[string]string{"HATCHET_CLIENT_TLS_STRATEGY": "ssl"}, tlsfiles.Settings{}, `HATCHET_CLIENT_TLS_STRATEGY is "ssl": must be none, tls or mtls`},
		{"neither true nor false", tlsfiles.Settings{}, map[string]string{"LIMPET_TLS": "on"}, tlsfiles.Settings{}, `LIMPET_TLS is "on": must be true or false`},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := c.flags.WithEnvironment(func(name string) string { return c.env[name] })
			if c.err != "" {
				if err == nil || err.Error() != c.err {
					t.Errorf("got %v, want %q", err, c.err)
				}
				return
			}
			if err != nil || got != c.want {
				t.Errorf("got %+v, %v; want %+v", got, err, c.want)
			}
		})
	}
}

func TestInvalidClientFiles(t *testing.T) {
	b := newTestFiles(t)
	for _, c := range []struct {
		settings tlsfiles.Settings
		want     string
	}{
		{tlsfiles.Settings{TLS: "true", CA: b.file("no")}, `/no": no such file`},
		{tlsfiles.Settings{TLS: "true", CA: b.file("ca.key")}, "setting tls-ca is "},
		{tlsfiles.Settings{TLS: "true", Cert: b.file("client.crt")}, `tls-key is "": set both, or none`},
		{tlsfiles.Settings{TLS: "true", Cert: b.file("client.crt"), Key: b.file("ca.key")}, "must be the key of the certificate in"},
	} {
		if _, err := c.settings.Config(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %v, want %q", c.settings, err, c.want)
		}
	}
}

// A call to a dead node must not take longer than the caller's context allows.
func TestHandshakeRespectsContext(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestFiles(t)
		config, err := tlsfiles.Settings{TLS: "true", CA: b.file("ca.crt")}.Config()
		if err != nil {
			t.Fatal(err)
		}
		theirs, ours := net.Pipe()
		defer func() { _ = theirs.Close() }()
		go func() { _, _ = io.Copy(io.Discard, theirs) }()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, _, err := tlsfiles.Credentials(config).ClientHandshake(ctx, "node:7077", ours); err == nil {
			t.Error("handshake succeeded without a server")
		}
	})
}

func TestWarningAboutCleartext(t *testing.T) {
	for _, c := range []struct {
		tls   string
		addrs []string
		warns string
	}{
		{"", []string{"127.0.0.1:1", "localhost:1", "[::1]:1"}, ""},
		{"", []string{"127.0.0.1:1", "10.0.0.1:1"}, "sent to 10.0.0.1:1 without encryption"},
		{"", []string{"0.0.0.0:1"}, "sent to 0.0.0.0:1 without encryption"}, // all addresses of the machine
		{"", []string{":1"}, "sent to :1 without encryption"},
		{"", []string{"127.0.0.1"}, "sent to 127.0.0.1 without encryption"}, // not a valid host:port
		{"false", []string{"10.0.0.1:1"}, ""},
		{"true", []string{"10.0.0.1:1"}, ""},
	} {
		if got := (tlsfiles.Settings{TLS: c.tls}).CleartextWarning(c.addrs); (got == "") != (c.warns == "") || !strings.Contains(got, c.warns) {
			t.Errorf("TLS %q, addresses %q: got warning %q", c.tls, c.addrs, got)
		}
	}
}
