package tlsfiles

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"time"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// CommonName is a DNS name in the certificate of every node that an [Authority] signs. Clients can therefore check the
// same name for all nodes.
const CommonName = "limpet"

// Authority is a certificate authority. It signs the certificates of a cluster's nodes and clients.
type Authority struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

// Files contains a certificate and its private key in PEM format.
type Files struct{ Cert, Key []byte }

// NewAuthority creates an authority with a self-signed certificate. It also returns the authority's files, for
// [ReadAuthority].
func NewAuthority(name string, from, until time.Time) (*Authority, Files, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, Files{}, fmt.Errorf("create a key: %w", err)
	}
	t, err := newTemplate(name, from, until)
	if err != nil {
		return nil, Files{}, err
	}
	t.IsCA, t.MaxPathLenZero, t.KeyUsage = true, true, x509.KeyUsageCertSign
	a := &Authority{certificate: t, key: key}
	f, err := a.sign(t, key)
	if err != nil {
		return nil, Files{}, err
	}
	a, err = ReadAuthority(f)
	return a, f, err
}

// ReadAuthority loads an authority from its files.
func ReadAuthority(f Files) (*Authority, error) {
	cert, _ := pem.Decode(toPEM(f.Cert))
	if cert == nil || cert.Type != "CERTIFICATE" {
		return nil, errors.New("the certificate of the authority must be in PEM format")
	}
	c, err := x509.ParseCertificate(cert.Bytes)
	if err != nil {
		return nil, fmt.Errorf("read the certificate of the authority: %w", err)
	}
	block, _ := pem.Decode(toPEM(f.Key))
	if block == nil || block.Type != "PRIVATE KEY" {
		return nil, errors.New("the key of the authority must be in PEM format, like the key from `limpet tls init`")
	}
	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("read the key of the authority: %w", err)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || !key.PublicKey.Equal(c.PublicKey) || !c.IsCA {
		return nil, errors.New("the key does not belong to the certificate of the authority, or the certificate is not for an authority")
	}
	return &Authority{certificate: c, key: key}, nil
}

// Issue creates a certificate. If there are addresses, which are host names or IP addresses, the certificate is for a
// node and is valid for both sides of a connection. Otherwise it is for a client only. It never expires later than the
// authority's own certificate.
func (a *Authority) Issue(name string, addresses []string, from, until time.Time) (Files, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Files{}, fmt.Errorf("create a key: %w", err)
	}
	if end := a.certificate.NotAfter; until.After(end) {
		until = end
	}
	t, err := newTemplate(name, from, until)
	if err != nil {
		return Files{}, err
	}
	t.KeyUsage, t.ExtKeyUsage = x509.KeyUsageDigitalSignature, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if len(addresses) > 0 {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		t.DNSNames = []string{CommonName}
		if name != CommonName {
			t.DNSNames = append(t.DNSNames, name)
		}
	}
	for _, addr := range addresses {
		if ip := net.ParseIP(addr); ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		} else if addr != name {
			t.DNSNames = append(t.DNSNames, addr)
		}
	}
	return a.sign(t, key)
}

func (a *Authority) sign(t *x509.Certificate, key *ecdsa.PrivateKey) (Files, error) {
	der, err := x509.CreateCertificate(rand.Reader, t, a.certificate, key.Public(), a.key)
	if err != nil {
		return Files{}, fmt.Errorf("sign the certificate of %q: %w", t.Subject.CommonName, err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Files{}, fmt.Errorf("encode the key of %q: %w", t.Subject.CommonName, err)
	}
	return Files{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}),
	}, nil
}

func newTemplate(name string, from, until time.Time) (*x509.Certificate, error) {
	const bits = 127
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), bits))
	if err != nil {
		return nil, fmt.Errorf("create a serial number: %w", err)
	}
	return &x509.Certificate{
		SerialNumber: serial.Add(serial, big.NewInt(1)), Subject: pkix.Name{CommonName: name}, BasicConstraintsValid: true, NotBefore: from, NotAfter: until,
	}, nil
}

// Write stores the key in path.key and the certificate in path.crt. Only their owner can read them.
func (f Files) Write(path string) error {
	for _, x := range []struct {
		ending string
		text   []byte
	}{{".key", f.Key}, {".crt", f.Cert}} {
		if err := files.WriteAtomically(path+x.ending, x.text); err != nil {
			return fmt.Errorf("write a certificate: %w", err)
		}
	}
	return nil
}
