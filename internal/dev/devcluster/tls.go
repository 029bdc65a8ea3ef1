package devcluster

import (
	"crypto/tls"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/text/shell"
)

// Values of [Cluster.TLS]. The published SDKs use the same names.
const (
	WithTLS  = "tls"
	WithMTLS = "mtls" // clients also need certificates
)

func (d *Cluster) tlsFile(name string) string { return d.Path("tls", name) }

// makeCertificates creates the certificates of the nodes and of a client, unless they exist.
func (d *Cluster) makeCertificates() error {
	if d.TLS == "" {
		return nil
	}
	if _, err := os.Stat(d.tlsFile("client.key")); err == nil { // this file is written last
		return nil
	}
	if err := os.MkdirAll(d.tlsFile(""), 0o700); err != nil {
		return fmt.Errorf("create the directory for certificates: %w", err)
	}
	// The fault lab sets the clocks of nodes wrong, so the certificates are also valid in the past.
	const day, past, future = 24 * time.Hour, 365, 3650
	from, until := time.Now().Add(-past*day), time.Now().Add(future*day)
	authority, files, err := tlsfiles.NewAuthority("limpet authority of a development cluster", from, until)
	if err != nil {
		return err
	}
	if err := d.writeCertificate("ca", files); err != nil {
		return err
	}
	for n := range d.Nodes + 1 {
		name, addresses := "client", []string(nil)
		if n < d.Nodes {
			name, addresses = d.Name(n), []string{"127.0.0.1", "localhost", "*." + d.portDomain()}
			if len(d.Hosts) > 0 {
				addresses = append(addresses, d.Hosts[n])
			}
		}
		files, err := authority.Issue(name, addresses, from, until)
		if err != nil {
			return err
		}
		if err := d.writeCertificate(name, files); err != nil {
			return err
		}
	}
	return nil
}

func (d *Cluster) writeCertificate(name string, f tlsfiles.Files) error {
	for _, x := range []struct {
		ending string
		text   []byte
	}{{".crt", f.Cert}, {".key", f.Key}} {
		if err := files.WriteAtomically(d.tlsFile(name+x.ending), x.text); err != nil {
			return fmt.Errorf("write a certificate: %w", err)
		}
	}
	return nil
}

// tlsArgs returns the TLS flags of a node.
func (d *Cluster) tlsArgs(n int) []string {
	if d.TLS == "" {
		return nil
	}
	args := []string{"--tls-cert", d.tlsFile(d.Name(n) + ".crt"), "--tls-key", d.tlsFile(d.Name(n) + ".key")}
	if d.TLS == WithMTLS {
		args = append(args, "--tls-client-ca", d.tlsFile("ca.crt"), "--http-without-cert")
	}
	return args
}

// tlsEnv returns the TLS settings of an SDK as NAME=value.
func (d *Cluster) tlsEnv() []string {
	if d.TLS == "" {
		return []string{"HATCHET_CLIENT_TLS_STRATEGY=none"}
	}
	lines := []string{
		"HATCHET_CLIENT_TLS_STRATEGY=" + d.TLS,
		"HATCHET_CLIENT_TLS_ROOT_CA_FILE=" + shell.Quote(d.tlsFile("ca.crt")),
		"HATCHET_CLIENT_TLS_SERVER_NAME=" + tlsfiles.CommonName,
	}
	if d.TLS == WithMTLS {
		lines = append(lines, "HATCHET_CLIENT_TLS_CERT_FILE="+shell.Quote(d.tlsFile("client.crt")), "HATCHET_CLIENT_TLS_KEY_FILE="+shell.Quote(d.tlsFile("client.key")))
	}
	// The HTTP client of the TypeScript SDK has no other setting for an authority.
	return append(lines, "NODE_EXTRA_CA_CERTS="+shell.Quote(d.tlsFile("ca.crt")))
}

// TLSConfig returns the TLS configuration for clients in this process, or nil without TLS.
func (d *Cluster) TLSConfig() (func() *tls.Config, error) {
	if d.TLS == "" {
		return nil, nil
	}
	return tlsfiles.Settings{
		TLS: "true", CA: d.tlsFile("ca.crt"), ServerName: tlsfiles.CommonName, Cert: d.tlsFile("client.crt"), Key: d.tlsFile("client.key"),
	}.Config()
}

func (d *Cluster) scheme() string {
	if d.TLS == "" {
		return "http"
	}
	return "https"
}

func (d *Cluster) checkTLS() error {
	if d.TLS != "" && d.TLS != WithTLS && d.TLS != WithMTLS {
		return newErrorf(BadInput, "--tls is %q: must be tls or mtls", d.TLS)
	}
	if strings.ContainsAny(d.Dir, "\r\n") {
		return newErrorf(BadInput, "--data-dir must not contain a line break")
	}
	return nil
}

// Env returns the environment variables of an SDK as NAME=value.
func (d *Cluster) Env(token string) []string {
	return slices.Concat([]string{"HATCHET_CLIENT_TOKEN=" + token}, d.tlsEnv(), []string{"HATCHET_CLIENT_HOST_PORT=" + d.SDKAddress()})
}

// WriteEnv writes the token, the addresses and the variables of SDKs to files, where commands and shells find them.
func (d *Cluster) WriteEnv(token string) error {
	disk := "LIMPET_DISK=" + shell.Quote(d.DiskPath())
	for _, f := range [][2]string{ // programs that wait for the file env also need the other files
		{"token", token},
		{"addr", strings.TrimPrefix(d.HostPort(), "ipv4:")},
		{"env", strings.Join(append(d.Env(token), "LIMPET_URL="+d.URL(), disk), "\n")}, // the URL is for calls with curl
	} {
		if err := files.WriteAtomically(d.Path(f[0]), []byte(f[1]+"\n")); err != nil {
			return fmt.Errorf("write %s: %w", f[0], err)
		}
	}
	return nil
}
