package tlsfiles_test

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

// certificateFields contains the fields of a certificate that clients and nodes check.
type certificateFields struct {
	Name, Authority string
	// Signs is true if the certificate may sign certificates of clients and nodes, but not of other authorities.
	Signs       bool
	Use         x509.KeyUsage
	For         []x509.ExtKeyUsage
	Hosts       []string
	From, Until time.Time
}

func readPEM(t *testing.T, f tlsfiles.Files) (certificateFields, *x509.Certificate) {
	t.Helper()
	block, _ := pem.Decode(f.Cert)
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return certificateFields{
		Name: c.Subject.CommonName, Authority: c.Issuer.CommonName, Signs: c.IsCA && c.MaxPathLen == 0 && c.MaxPathLenZero, Use: c.KeyUsage, For: c.ExtKeyUsage,
		Hosts: tlsfiles.Hosts(c), From: c.NotBefore, Until: c.NotAfter,
	}, c
}

func TestIssuedCertificates(t *testing.T) {
	from := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	end, client, server := from.Add(100*day), x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth
	a, own, err := tlsfiles.NewAuthority("test", from, end)
	if err != nil {
		t.Fatal(err)
	}
	authority, first := readPEM(t, own)
	if diff := cmp.Diff(certificateFields{Name: "test", Authority: "test", Signs: true, Use: x509.KeyUsageCertSign, From: from, Until: end}, authority); diff != "" {
		t.Error(diff)
	}
	again, err := tlsfiles.ReadAuthority(own)
	if err != nil {
		t.Fatal(err)
	}
	serials := map[string]bool{first.SerialNumber.String(): true}
	for i, c := range []struct {
		addresses []string
		until     time.Time
		want      certificateFields
	}{
		{nil, end.Add(-day), certificateFields{Name: "gpu-1", For: []x509.ExtKeyUsage{client}, Until: end.Add(-day)}},
		{nil, end.Add(day), certificateFields{Name: "gpu-2", For: []x509.ExtKeyUsage{client}, Until: end}}, // limited by the authority's certificate
		{[]string{"10.0.0.1", "node-1", "n.example.org", "::1"}, end, certificateFields{
			Name: "node-1", For: []x509.ExtKeyUsage{client, server}, Hosts: []string{"limpet", "node-1", "n.example.org", "10.0.0.1", "::1"}, Until: end,
		}},
		{[]string{"10.0.0.2"}, end, certificateFields{Name: "limpet", For: []x509.ExtKeyUsage{client, server}, Hosts: []string{"limpet", "10.0.0.2"}, Until: end}},
	} {
		f, err := []*tlsfiles.Authority{a, again}[i%2].Issue(c.want.Name, c.addresses, from.Add(time.Hour), c.until)
		if err != nil {
			t.Fatal(err)
		}
		c.want.Authority, c.want.Use, c.want.From = "test", x509.KeyUsageDigitalSignature, from.Add(time.Hour)
		got, x := readPEM(t, f)
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Error(diff)
		}
		if err := x.CheckSignatureFrom(first); err != nil || serials[x.SerialNumber.String()] {
			t.Errorf("%s: serial number %v is not unique, or the signature is invalid: %v", c.want.Name, x.SerialNumber, err)
		}
		serials[x.SerialNumber.String()] = true
	}
}

func TestReadAuthorityErrors(t *testing.T) {
	b := newTestFiles(t)
	_, own, err := tlsfiles.NewAuthority("own", time.Now(), time.Now().Add(day))
	if err != nil {
		t.Fatal(err)
	}
	client, err := b.authority.Issue("client", nil, time.Now(), time.Now().Add(day))
	if err != nil {
		t.Fatal(err)
	}
	_, secret, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	other, err := x509.MarshalPKCS8PrivateKey(secret)
	if err != nil {
		t.Fatal(err)
	}
	block := func(kind string, data []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: data}) }
	for name, c := range map[string]struct {
		files tlsfiles.Files
		want  string
	}{
		"no certificate":        {tlsfiles.Files{Key: own.Key}, "certificate of the authority must be in PEM"},
		"a key in its place":    {tlsfiles.Files{Cert: own.Key, Key: own.Key}, "certificate of the authority must be in PEM"},
		"a damaged certificate": {tlsfiles.Files{Cert: block("CERTIFICATE", []byte("x")), Key: own.Key}, "read the certificate of the authority"},
		"no key":                {tlsfiles.Files{Cert: own.Cert}, "key of the authority must be in PEM"},
		"a certificate for it":  {tlsfiles.Files{Cert: own.Cert, Key: own.Cert}, "key of the authority must be in PEM"},
		"a damaged key":         {tlsfiles.Files{Cert: own.Cert, Key: block("PRIVATE KEY", []byte("x"))}, "read the key of the authority"},
		"a key of another kind": {tlsfiles.Files{Cert: own.Cert, Key: block("PRIVATE KEY", other)}, "the key does not belong to the certificate"},
		"another's key":         {tlsfiles.Files{Cert: own.Cert, Key: client.Key}, "the key does not belong to the certificate"},
		"a client":              {client, "the certificate is not for an authority"},
	} {
		if a, err := tlsfiles.ReadAuthority(c.files); a != nil || err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}
