package tlsfiles

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"
)

// FileError reports a file that can't be used, and the setting that names it.
type FileError struct {
	Setting, File string
	Want          string // what the file must contain, and what to do
}

// Error names the setting and the file, and describes what the file must contain.
func (e *FileError) Error() string {
	return fmt.Sprintf("setting %s is %q: %s", e.Setting, e.File, e.Want)
}

// readPEM returns the content of a file in PEM format.
func readPEM(setting, file string) ([]byte, error) {
	raw, err := os.ReadFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, &FileError{setting, file, "no such file; `limpet tls init` creates certificates"}
	case errors.Is(err, fs.ErrPermission):
		return nil, &FileError{setting, file, "this user has no permission to read the file"}
	case err != nil:
		return nil, &FileError{setting, file, err.Error()}
	}
	return toPEM(raw), nil
}

// ReadCertificates returns the certificates in a file. An error is a [*FileError] with the name of the setting.
func ReadCertificates(setting, file string) ([]*x509.Certificate, error) {
	raw, err := readPEM(setting, file)
	if err != nil {
		return nil, err
	}
	return parseCertificates(setting, file, raw)
}

// ReadPool returns the authorities in a file. An error is a [*FileError] with the name of the setting.
func ReadPool(setting, file string) (*x509.CertPool, error) {
	raw, err := readPEM(setting, file)
	if err != nil {
		return nil, err
	}
	return parsePool(setting, file, raw)
}

// parsePool returns the authorities in the content of a file.
func parsePool(setting, file string, raw []byte) (*x509.CertPool, error) {
	list, err := parseCertificates(setting, file, raw)
	if err != nil {
		return nil, err
	}
	p := x509.NewCertPool()
	for _, c := range list {
		p.AddCert(c)
	}
	return p, nil
}

// loadKeyPair finds the certificate that belongs to the key, which need not be the first in its file. The certificate
// must be valid for the given side of a connection: the server or the client.
func loadKeyPair(certFile string, cert []byte, keyFile string, key []byte, side x509.ExtKeyUsage) (tls.Certificate, error) {
	list, err := parseCertificates("tls-cert", certFile, cert)
	if err != nil {
		return tls.Certificate{}, err
	}
	if want := checkKey(key); want != "" {
		return tls.Certificate{}, &FileError{"tls-key", keyFile, want}
	}
	var p tls.Certificate
	var first error
	for _, leaf := range list {
		if p, err = tls.X509KeyPair(encodePEM("CERTIFICATE", leaf.Raw), key); err != nil {
			first = errors.Join(first, err)
			continue
		}
		if uses := leaf.ExtKeyUsage; len(uses) > 0 && !slices.Contains(uses, side) && !slices.Contains(uses, x509.ExtKeyUsageAny) {
			want := "must be a server certificate, but this is a client certificate"
			if side == x509.ExtKeyUsageClientAuth {
				want = "must be a client certificate, but this one is only for servers"
			}
			return tls.Certificate{}, &FileError{"tls-cert", certFile, want}
		}
		p.Certificate = nil
		for _, c := range certificateChain(leaf, list) {
			p.Certificate = append(p.Certificate, c.Raw)
		}
		return p, nil
	}
	return tls.Certificate{}, &FileError{"tls-key", keyFile, fmt.Sprintf("must be the key of the certificate in %s, in PEM format: %v", certFile, first)}
}

// certificateChain returns the certificates in the order in which TLS sends them: leaf, its issuer, the issuer of that
// certificate, and so on. The certificates that are not part of this chain follow.
func certificateChain(leaf *x509.Certificate, list []*x509.Certificate) []*x509.Certificate {
	rest := slices.DeleteFunc(slices.Clone(list), leaf.Equal)
	out := []*x509.Certificate{leaf}
	for last := leaf; ; last = out[len(out)-1] {
		i := slices.IndexFunc(rest, func(c *x509.Certificate) bool { return hasIssued(c, last) })
		if i < 0 {
			return append(out, rest...)
		}
		out = append(out, rest[i])
		rest = slices.Delete(rest, i, i+1)
	}
}

func hasIssued(issuer, c *x509.Certificate) bool { return c.CheckSignatureFrom(issuer) == nil }

// validityPeriod returns the time in which a certificate and those between it and its authority are valid. The
// certificate of the authority itself doesn't count, because clients have their own copy.
func validityPeriod(p tls.Certificate) (from, until time.Time) {
	var last *x509.Certificate
	for _, raw := range p.Certificate {
		c, err := x509.ParseCertificate(raw)
		if err != nil {
			break
		}
		if endsChain := last != nil && (!hasIssued(c, last) || hasIssued(c, c)); endsChain {
			break
		}
		if c.NotBefore.After(from) {
			from = c.NotBefore
		}
		if until.IsZero() || c.NotAfter.Before(until) {
			until = c.NotAfter
		}
		last = c
	}
	return from, until
}
