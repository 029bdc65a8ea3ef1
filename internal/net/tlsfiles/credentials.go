package tlsfiles

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

const protocolHTTP2 = "h2"

// Credentials returns the credentials for gRPC connections to nodes. It calls config for each new connection. If config
// is nil, connections use no TLS. If the settings don't fit the port, the error says which one to change.
func Credentials(config func() *tls.Config) credentials.TransportCredentials {
	if config == nil {
		return plainCredentials{insecure.NewCredentials()}
	}
	// The embedded credentials implement the other methods.
	return tlsCredentials{credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS13, ServerName: config().ServerName}), config}
}

type tlsCredentials struct {
	credentials.TransportCredentials
	config func() *tls.Config
}

// ClientHandshake implements [credentials.TransportCredentials].
func (s tlsCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, err := handshake(ctx, s.config(), authority, protocolHTTP2, raw)
	if err != nil {
		return nil, nil, err
	}
	info := credentials.TLSInfo{State: conn.ConnectionState(), CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}}
	return &explainingConn{Conn: conn, explain: func(_ []byte, err error) error { return explainTLSError(err) }}, info, nil
}

// Clone implements [credentials.TransportCredentials].
func (s tlsCredentials) Clone() credentials.TransportCredentials {
	return tlsCredentials{s.TransportCredentials.Clone(), s.config}
}

// handshake makes a TLS connection to the node at addr over raw. It closes raw after an error.
func handshake(ctx context.Context, config *tls.Config, addr, protocol string, raw net.Conn) (*tls.Conn, error) {
	c := config.Clone()
	c.NextProtos = []string{protocol}
	if c.ServerName == "" {
		var err error
		if c.ServerName, _, err = net.SplitHostPort(addr); err != nil {
			c.ServerName = addr
		}
	}
	conn := tls.Client(raw, c)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, &HandshakeError{explainTLSError(err)}
	}
	return conn, nil
}

// HandshakeError means that the TLS handshake failed. No data of the caller was sent.
type HandshakeError struct{ err error }

// Error returns the reason, and which setting to change.
func (e *HandshakeError) Error() string { return e.err.Error() }

// Unwrap returns the underlying error.
func (e *HandshakeError) Unwrap() error { return e.err }

type plainCredentials struct {
	credentials.TransportCredentials
}

// ClientHandshake implements [credentials.TransportCredentials].
func (p plainCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := p.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	return &explainingConn{Conn: conn, explain: func(said []byte, _ error) error {
		if len(said) > 0 && said[0] == alertRecord {
			return errors.New("the port requires TLS, but this program connects without it: use --tls-ca FILE, or set LIMPET_TLS_CA (published SDKs: HATCHET_CLIENT_TLS_STRATEGY=tls)")
		}
		return nil
	}}, info, nil
}

// Clone implements [credentials.TransportCredentials].
func (p plainCredentials) Clone() credentials.TransportCredentials {
	return plainCredentials{p.TransportCredentials.Clone()}
}

// explainingConn is a connection that examines the first data or error from the other side. If the other side has closed
// the connection because of wrong settings, Read and Write return an error that names the setting.
type explainingConn struct {
	net.Conn
	explain func(said []byte, err error) error // returns nil if there is nothing to explain

	readDone    atomic.Bool
	mu          sync.Mutex // held while the first data is read
	closeReason error
}

// Read implements [net.Conn].
func (f *explainingConn) Read(b []byte) (int, error) {
	if f.readDone.Load() {
		return f.Conn.Read(b)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.Conn.Read(b)
	if !f.readDone.Swap(true) {
		f.closeReason = f.explain(b[:n], err)
	}
	if f.closeReason != nil {
		return 0, f.closeReason
	}
	return n, err
}

// Write implements [net.Conn]. If the other side has closed the connection, Write first reads the reason, which may
// have arrived already.
func (f *explainingConn) Write(b []byte) (int, error) {
	n, err := f.Conn.Write(b)
	if err == nil {
		return n, nil
	}
	const patience = time.Second
	_ = f.SetReadDeadline(time.Now().Add(patience))
	if !f.readDone.Load() {
		_, _ = f.Read(make([]byte, 1))
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closeReason != nil {
		err = f.closeReason
	}
	return n, err
}

// alertRecord is the first byte of a TLS alert, which says why the other side closes the connection.
const alertRecord = 21

// ServerCredentials returns the credentials for a gRPC port. If a client connects without TLS, the port logs a warning
// and answers with a TLS alert, which clients can explain.
func ServerCredentials(config *tls.Config, log hclog.Logger) credentials.TransportCredentials {
	return portCredentials{credentials.NewTLS(config), config, log}
}

type portCredentials struct {
	credentials.TransportCredentials
	config *tls.Config
	log    hclog.Logger
}

// ServerHandshake implements [credentials.TransportCredentials]. The gRPC server limits the duration of the handshake.
func (p portCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn := tls.Server(raw, p.config)
	if err := conn.HandshakeContext(context.Background()); err != nil {
		if header, ok := errors.AsType[tls.RecordHeaderError](err); ok && header.Conn != nil {
			const fatal, unexpectedMessage = 2, 10
			_, _ = raw.Write([]byte{alertRecord, 3, 1, 0, 2, fatal, unexpectedMessage})
			p.log.Warn("refused connection without TLS; SDKs need HATCHET_CLIENT_TLS_STRATEGY=tls", "from", raw.RemoteAddr())
		}
		_ = raw.Close()
		return nil, nil, fmt.Errorf("secure a connection: %w", err)
	}
	return conn, credentials.TLSInfo{
		State: conn.ConnectionState(), CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
	}, nil
}

// Clone implements [credentials.TransportCredentials].
func (p portCredentials) Clone() credentials.TransportCredentials {
	return portCredentials{p.TransportCredentials.Clone(), p.config, p.log}
}

// explainTLSError adds to a TLS error which setting to change. It returns other errors unchanged.
func explainTLSError(err error) error {
	if err == nil {
		return nil
	}
	next := ""
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		next = "the port does not use TLS: remove the TLS settings, or set --tls=false or LIMPET_TLS=false (published SDKs: HATCHET_CLIENT_TLS_STRATEGY=none)"
	} else if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		next = "set --tls-ca or LIMPET_TLS_CA to the certificate of the nodes' authority; `limpet tls init` writes it to ca.crt"
	} else if _, ok := errors.AsType[x509.HostnameError](err); ok {
		next = "set --tls-server-name or LIMPET_TLS_SERVER_NAME to a name in the certificate; certificates from `limpet tls init` have the name " + CommonName
	} else if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		next = "check the clock of this machine; if it is correct, give the node a new certificate from `limpet tls cert`"
		if invalid.Cert != nil && invalid.Cert.IsCA {
			next = "check the clock of this machine; if it is correct, replace the certificate of the authority and all that it has signed; `limpet tls init --force` creates new ones"
		}
	} else if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		next = alertAdvice(op.Err)
	}
	if next == "" {
		return err
	}
	return fmt.Errorf("%w; %s", err, next)
}

// alertAdvice returns which setting to change after a TLS alert from a node, or "". Package crypto/tls identifies
// alerts only by their text.
func alertAdvice(alert error) string {
	switch alert.Error() {
	case "tls: certificate required":
		return "the node requires a client certificate: set --tls-cert and --tls-key, or LIMPET_TLS_CLIENT_CERT and LIMPET_TLS_CLIENT_KEY"
	case "tls: expired certificate":
		return "the client certificate has expired: create a new one with `limpet tls cert`, and set --tls-cert and --tls-key"
	case "tls: bad certificate", "tls: unknown certificate authority", "tls: unknown certificate":
		return "the node does not accept the client certificate: --tls-cert must be signed by an authority in the node's tls-client-ca"
	case "tls: no application protocol":
		return "check that this is the gRPC port of a node: it is 7077 by default (--grpc), and is not the HTTP port"
	}
	return ""
}
