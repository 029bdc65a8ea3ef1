package peer

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"net"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/node/secret"
)

// With the TLS application protocol, a dialer tells the listener what the connection is for. The names end with the
// version of the protocol.
const (
	raftProtocol   = "limpet-raft/2"
	framesProtocol = "limpet-frames/2"
	valuesProtocol = "limpet-values/2"
	repairProtocol = "limpet-repair/1"
	relayProtocol  = "limpet-relay/1"
	// clusterProtocol is the prefix of an additional protocol that a dialer offers and no listener selects. It tells
	// the listener the dialer's cluster.
	clusterProtocol = "limpet-cluster/"
)

// certificateHost is the host name in the certificate of every node, so that the standard check of host names succeeds.
// The subject contains the name of the node.
const certificateHost = "node.limpet.internal"

type sentinelError string

// Error implements error.
func (s sentinelError) Error() string { return string(s) }

const (
	// ErrWrongKey means that the other node did not prove the cluster key.
	ErrWrongKey = sentinelError("the other node has a different cluster key: all nodes need the same key")
	// ErrWrongNode means that another node than the expected one answered.
	ErrWrongNode = sentinelError("another node answers at this address")
	// errOtherCluster means that Raft of another cluster tried to connect. It could make this node its follower and
	// replace its state.
	errOtherCluster = sentinelError("the node belongs to another cluster, or to this cluster before a recovery: stop the node, and remove its data directory")
	// errOlderRelease means that the other node uses the handshake of the first releases, which begins with R or P and
	// a byte 1.
	errOlderRelease = sentinelError("a node with an older, incompatible version tried to connect: stop all nodes, then start all of them with the new version; their data is kept")
	// errRefused means that the dialer did not accept this node's certificate.
	errRefused = sentinelError("the other node closed the connection: it has a different cluster key, or wanted to reach another node")
)

// identity contains the certificate of this node, and the authorities that it trusts. Each cluster key determines a
// certificate authority, which is the same on all nodes. A node's certificate contains its name and is signed by the
// authority of its first key. The node trusts the authorities of all its keys.
type identity struct {
	certificate tls.Certificate
	authorities *x509.CertPool
	limiter     handshakeLimiter
}

func newIdentity(name string, keys [][]byte) (*identity, error) {
	id := &identity{authorities: x509.NewCertPool(), limiter: make(handshakeLimiter, 1)}
	for i, key := range keys {
		signer, root, err := newAuthority(key)
		if err != nil {
			return nil, err
		}
		id.authorities.AddCert(root)
		if i > 0 {
			continue
		}
		if id.certificate, err = newCertificate(name, signer, root); err != nil {
			return nil, err
		}
	}
	return id, nil
}

// newAuthority returns the certificate authority of a cluster key. The authority of an empty key, which development
// nodes use, is not secret.
func newAuthority(key []byte) (ed25519.PrivateKey, *x509.Certificate, error) {
	seed, err := secret.Derive(key, "peer authority 1")
	if err != nil {
		return nil, nil, err
	}
	signer := ed25519.NewKeyFromSeed(seed)
	template := newCertificateTemplate("limpet")
	template.IsCA, template.KeyUsage = true, x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, signer.Public(), signer)
	if err != nil {
		return nil, nil, fmt.Errorf("create the authority of a cluster key: %w", err)
	}
	root, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, nil, fmt.Errorf("read the authority of a cluster key: %w", err)
	}
	return signer, root, nil
}

// newCertificate creates a certificate for a node, with a new private key.
func newCertificate(name string, authority ed25519.PrivateKey, root *x509.Certificate) (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("create the key of node %q: %w", name, err)
	}
	template := newCertificateTemplate(name)
	template.KeyUsage, template.DNSNames = x509.KeyUsageDigitalSignature, []string{certificateHost}
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}
	der, err := x509.CreateCertificate(rand.Reader, template, root, public, authority)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("create the certificate of node %q: %w", name, err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, nil
}

func newCertificateTemplate(subject string) *x509.Certificate {
	const years = 50
	return &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: subject}, BasicConstraintsValid: true,
		NotBefore: verificationTime().AddDate(-years, 0, 0), NotAfter: verificationTime().AddDate(years, 0, 0),
	}
}

// verificationTime returns the time at which all certificates are verified. They don't expire, so that nodes with wrong
// clocks can connect. To exclude a node, operators change the cluster key.
func verificationTime() time.Time { return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC) }

// clusterTag returns the protocol name that identifies a cluster, or "" if id is empty. It contains a hash, because the
// id may be too long, and is sent unencrypted.
func clusterTag(id string) string {
	if id == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(id))
	return clusterProtocol + hex.EncodeToString(sum[:16])
}

// commonTLSConfig returns the TLS settings for both ends.
func (id *identity) commonTLSConfig(purposes ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Time: verificationTime,
		Certificates: []tls.Certificate{id.certificate}, NextProtos: purposes,
		SessionTicketsDisabled: true, // each connection must prove the key
		// By default, TLS begins with small records, which need more system calls.
		DynamicRecordSizingDisabled: true,
	}
}

// listenerConfig returns the TLS settings for an accepted connection. During the handshake, it stores the tag of the
// dialer's cluster in cluster, if the dialer sends one.
func (id *identity) listenerConfig(cluster *string) *tls.Config {
	c := id.commonTLSConfig(raftProtocol, framesProtocol, valuesProtocol, repairProtocol, relayProtocol)
	// Don't use the standard check of client certificates. A client can send many possible issuers, and the check would
	// try up to 100 of them, which needs much processor time.
	c.ClientAuth, c.VerifyPeerCertificate = tls.RequireAnyClientCert, id.verifyCertificate //nolint:gosec // resumed sessions would skip this check, but SessionTicketsDisabled prevents them
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		for _, p := range hello.SupportedProtos {
			if strings.HasPrefix(p, clusterProtocol) {
				*cluster = p
			}
		}
		return nil, nil
	}
	return c
}

// verifyCertificate returns an error unless the dialer sent exactly one certificate, signed by an authority of this
// cluster.
func (id *identity) verifyCertificate(certificates [][]byte, _ [][]*x509.Certificate) error {
	if len(certificates) != 1 {
		return x509.UnknownAuthorityError{}
	}
	c, err := x509.ParseCertificate(certificates[0])
	if err != nil {
		return fmt.Errorf("read the certificate of a peer: %w", err)
	}
	_, err = c.Verify(x509.VerifyOptions{Roots: id.authorities, CurrentTime: verificationTime(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return err
}

// acceptsCertificate reports whether the certificate of an open connection is still valid. It returns true if
// certificate is nil. This is the case for connections that this node has opened, and during a handshake.
func (id *identity) acceptsCertificate(certificate *[]byte) bool {
	return certificate == nil || id.verifyCertificate([][]byte{*certificate}, nil) == nil
}

// dialerConfig returns the TLS settings for a connection to the named node. purpose is one of the protocols above.
// cluster is the clusterTag of this node's cluster, or "" if the node has no cluster yet.
func (id *identity) dialerConfig(name, purpose, cluster string) *tls.Config {
	c := id.commonTLSConfig(purpose)
	if cluster != "" {
		c.NextProtos = append(c.NextProtos, cluster)
	}
	c.ServerName, c.RootCAs = certificateHost, id.authorities
	c.VerifyConnection = func(s tls.ConnectionState) error {
		if got := verifiedName(s); got != name {
			return fmt.Errorf("%w: expected node %q, but found node %q", ErrWrongNode, name, got)
		}
		return nil
	}
	return c
}

// verifiedName returns the verified name of the node at the other end.
func verifiedName(s tls.ConnectionState) string { return s.PeerCertificates[0].Subject.CommonName }

// explainError returns an error that tells an operator why a handshake failed. remoteAlert is the error to return if
// the other node refused this node's certificate.
func explainError(err, remoteAlert error) error {
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
		return ErrWrongKey
	}
	if head, ok := errors.AsType[tls.RecordHeaderError](err); ok && (head.RecordHeader[0] == 'R' || head.RecordHeader[0] == 'P') && head.RecordHeader[1] == 1 {
		return errOlderRelease
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" { // the other node has sent a TLS alert
		return fmt.Errorf("%w (%w)", remoteAlert, err)
	}
	return fmt.Errorf("peer handshake: %w", err)
}
