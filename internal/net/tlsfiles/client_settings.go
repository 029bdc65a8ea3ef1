package tlsfiles

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// Settings configure how a program connects to nodes. The flags are tls, tls-ca, tls-server-name, tls-cert and tls-key.
// [Settings.WithEnvironment] reads the environment variables.
type Settings struct {
	// TLS is "true" or "false". If it is empty, TLS is off, but [Settings.WithEnvironment] turns it on if any of the
	// other settings is set.
	TLS string
	// CA is a file with the authorities that sign the nodes' certificates. If it is empty, the authorities of the
	// system apply.
	CA string
	// ServerName is a name that the certificates of all nodes contain. If it is empty, the certificate must contain the
	// host in the address.
	ServerName string
	// Cert and Key are the files of a client certificate. They are needed if the nodes require one.
	Cert, Key string
}

// WithEnvironment returns the settings with empty fields set from the environment: first from the variables that start
// with LIMPET_, then from those of the published SDKs. It ignores white space around values, because a shell that reads
// a file with CRLF line ends adds a carriage return to each value.
func (s Settings) WithEnvironment(getenv func(name string) string) (Settings, error) {
	variable := func(name string) string { return strings.TrimSpace(getenv(name)) }
	if text := variable("LIMPET_TLS"); text != "" {
		if _, err := strconv.ParseBool(text); err != nil {
			return s, fmt.Errorf("LIMPET_TLS is %q: must be true or false", text)
		}
	}
	for _, x := range []struct {
		name  string
		value *string
	}{
		{"LIMPET_TLS", &s.TLS},
		{"LIMPET_TLS_CA", &s.CA},
		{"LIMPET_TLS_SERVER_NAME", &s.ServerName},
		{"LIMPET_TLS_CLIENT_CERT", &s.Cert}, // LIMPET_TLS_CERT is the certificate of a node, which clients can't use
		{"LIMPET_TLS_CLIENT_KEY", &s.Key},
	} {
		if *x.value == "" {
			*x.value = variable(x.name)
		}
	}
	if impliesTLS := s.CA != "" || s.ServerName != "" || s.Cert != "" || s.Key != ""; s.TLS == "" && impliesTLS {
		s.TLS = "true"
	}
	return s.withSDKVariables(variable)
}

// withSDKVariables sets empty fields from the variables of the published SDKs.
func (s Settings) withSDKVariables(variable func(name string) string) (Settings, error) {
	strategy, prefix := variable("HATCHET_CLIENT_TLS_STRATEGY"), "HATCHET_CLIENT_TLS_"
	ca, name, cert, key := variable(prefix+"ROOT_CA_FILE"), variable(prefix+"SERVER_NAME"), variable(prefix+"CERT_FILE"), variable(prefix+"KEY_FILE")
	switch strategy {
	case "", "none", "tls", "mtls":
	default:
		return s, fmt.Errorf("HATCHET_CLIENT_TLS_STRATEGY is %q: must be none, tls or mtls", strategy)
	}
	switch { // the SDKs use TLS by default, but Limpet uses it only if one of their TLS settings is set
	case s.TLS != "":
	case strategy == "none":
		s.TLS = "false"
	case strategy != "" || ca != "" || name != "" || cert != "" || key != "":
		s.TLS = "true"
	}
	if s.CA == "" {
		s.CA = ca
	}
	if s.ServerName == "" {
		s.ServerName = name
	}
	if s.Cert == "" && s.Key == "" && strategy != "tls" {
		s.Cert, s.Key = cert, key
	}
	return s, nil
}

// CleartextWarning returns a warning if tokens would be sent over a network without encryption and the user has not
// asked for that. It returns "" if there is no problem. Call it on the result of [Settings.WithEnvironment].
func (s Settings) CleartextWarning(addrs []string) string {
	if s.TLS != "" {
		return ""
	}
	for _, addr := range addrs {
		if !OnLoopback(addr) {
			return fmt.Sprintf("the token and all payloads would be sent to %s without encryption: set LIMPET_TLS_CA to the certificate of the nodes' authority, or LIMPET_TLS=false if you trust the network", addr)
		}
	}
	return ""
}

// OnLoopback reports whether an address of the form host:port is a loopback address.
func OnLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && (host == "localhost" || net.ParseIP(host).IsLoopback())
}

// Config returns a function for [Credentials] and [Transport], or nil if TLS is off. The function loads the files again
// for each connection. If they are invalid, it uses the last valid ones. The error names the invalid setting.
func (s Settings) Config() (func() *tls.Config, error) {
	if on, err := strconv.ParseBool(s.TLS); s.TLS != "" && err != nil {
		return nil, fmt.Errorf("setting tls is %q: must be true or false", s.TLS)
	} else if !on {
		return nil, nil
	}
	if s.Key == "" && containsKey(s.Cert) {
		s.Key = s.Cert
	}
	if (s.Cert == "") != (s.Key == "") {
		return nil, fmt.Errorf("setting tls-cert is %q and tls-key is %q: set both, or none", s.Cert, s.Key)
	}
	first, err := s.loadConfig()
	if err != nil {
		return nil, err
	}
	var last atomic.Pointer[tls.Config]
	last.Store(first)
	return func() *tls.Config {
		if now, err := s.loadConfig(); err == nil {
			last.Store(now)
		}
		return last.Load()
	}, nil
}

func (s Settings) loadConfig() (*tls.Config, error) {
	c := &tls.Config{MinVersion: tls.VersionTLS13, ServerName: s.ServerName}
	if s.CA != "" {
		raw, err := readPEM("tls-ca", s.CA)
		if err != nil {
			return nil, err
		}
		if c.RootCAs, err = parsePool("tls-ca", s.CA, raw); err != nil {
			return nil, err
		}
	}
	if s.Cert == "" {
		return c, nil
	}
	cert, err := readPEM("tls-cert", s.Cert)
	if err != nil {
		return nil, err
	}
	key, err := readPEM("tls-key", s.Key)
	if err != nil {
		return nil, err
	}
	p, err := loadKeyPair(s.Cert, cert, s.Key, key, x509.ExtKeyUsageClientAuth)
	if err != nil {
		return nil, err
	}
	c.Certificates = []tls.Certificate{p}
	return c, nil
}

// containsKey reports whether the file of a certificate also contains a key.
func containsKey(file string) bool {
	content, err := readPEM("tls-cert", file)
	return err == nil && strings.Contains(string(content), "PRIVATE KEY-----")
}

// Scheme returns the URL scheme for the nodes' HTTP ports: "https", or "http" if config is nil.
func Scheme(config func() *tls.Config) string {
	if config == nil {
		return "http"
	}
	return "https"
}

// Transport returns a transport for HTTP requests to nodes. It calls config for each new connection. If config is nil,
// requests use no TLS.
func Transport(config func() *tls.Config) http.RoundTripper {
	if config == nil {
		return http.DefaultTransport
	}
	const patience, idle = 10 * time.Second, 90 * time.Second
	dialer := &net.Dialer{Timeout: patience}
	return &http.Transport{
		IdleConnTimeout: idle, TLSHandshakeTimeout: patience,
		DialTLSContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			raw, err := dialer.DialContext(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			ctx, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			conn, err := handshake(ctx, config(), addr, "http/1.1", raw)
			if err != nil {
				return nil, err
			}
			return conn, nil
		},
	}
}

// FetchCertificates returns the certificates that the port at addr sends to clients, valid or not. It sends no data on
// the connection.
func FetchCertificates(ctx context.Context, addr string) (shown []*x509.Certificate, err error) {
	const patience = 10 * time.Second
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	dialer := &tls.Dialer{Config: &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // nothing is sent
		NextProtos:         []string{"h2", "http/1.1"},
		VerifyConnection: func(s tls.ConnectionState) error {
			shown = s.PeerCertificates
			return nil
		},
	}}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err == nil {
		_ = conn.Close()
	}
	if len(shown) > 0 { // the port may close the connection after the handshake
		return shown, nil
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		err = errors.New("the port does not use TLS")
	}
	return nil, err
}

// Hosts returns the host names and IP addresses in a certificate.
func Hosts(x *x509.Certificate) []string {
	out := slices.Clone(x.DNSNames)
	for _, ip := range x.IPAddresses {
		out = append(out, ip.String())
	}
	return out
}
