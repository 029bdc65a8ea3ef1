package tlsfiles_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

// chainCertificate is a certificate of a chain with its key.
type chainCertificate struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// issue creates a certificate that the issuer has signed; an empty issuer stands for a self-signed one.
func (issuer chainCertificate) issue(t *testing.T, name string, isCA bool, life time.Duration) chainCertificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-2 * day), NotAfter: time.Now().Add(life),
		BasicConstraintsValid: true, IsCA: isCA, DNSNames: []string{"localhost"},
	}
	if isCA {
		template.KeyUsage = x509.KeyUsageCertSign
	}
	if issuer.cert == nil {
		issuer = chainCertificate{template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.cert, key.Public(), issuer.key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return chainCertificate{cert, key}
}

func pemBlock(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

func (l chainCertificate) pem() string { return pemBlock("CERTIFICATE", l.cert.Raw) }

func (l chainCertificate) keyPEM(t *testing.T) []byte {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(l.key)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// A file with the right certificates must work in any order and in all usual formats. For other files, the error must
// say what is wrong.
func TestCommonMistakesInCertificateFiles(t *testing.T) {
	root := chainCertificate{}.issue(t, "root", true, 1000*day)
	middle := root.issue(t, "intermediate", true, 50*day)
	node := middle.issue(t, "node", false, 40*day)
	other := root.issue(t, "another node", false, 10*day)
	ended := middle.issue(t, "node", false, -day)
	endedRoot := chainCertificate{}.issue(t, "old root", true, -day)
	byOld := endedRoot.issue(t, "node", false, 30*day)
	key := pemBlock("PRIVATE KEY", node.keyPEM(t))
	ec, err := x509.MarshalECPrivateKey(node.key)
	if err != nil {
		t.Fatal(err)
	}
	indented := "  " + strings.ReplaceAll(node.pem()+middle.pem(), "\n", "\n  ")
	const encrypted = "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n-----END EC PRIVATE KEY-----\n"
	for _, c := range []struct {
		name, cert, key string
		wrong           string        // a part of the error, or ""
		ends            time.Duration // time until the certificate expires, if there is no error
	}{
		{"the usual order", node.pem() + middle.pem(), key, "", 40 * day},
		{"the intermediate certificate first", middle.pem() + node.pem(), key, "", 40 * day},
		{"the whole chain, backwards", root.pem() + middle.pem() + node.pem(), key, "", 40 * day},
		{"the whole chain and a foreign certificate", other.pem() + root.pem() + middle.pem() + node.pem(), key, "", 40 * day},
		{"an authority that has expired", byOld.pem() + endedRoot.pem(), pemBlock("PRIVATE KEY", byOld.keyPEM(t)), "", 30 * day},
		{"a certificate that has expired", ended.pem() + middle.pem(), pemBlock("PRIVATE KEY", ended.keyPEM(t)), "", -day},
		{"key and certificates in one file", key + middle.pem() + node.pem(), key + middle.pem() + node.pem(), "", 40 * day},
		{"DER files", string(node.cert.Raw), string(node.keyPEM(t)), "", 40 * day},
		{"a DER key of OpenSSL", string(node.cert.Raw), string(ec), "", 40 * day},
		{"text before each certificate", "subject=J\xfcrg\n" + node.pem() + "issuer=root\n" + middle.pem(), key, "", 40 * day},
		{"indented as in YAML", indented, key, "", 40 * day},
		{"joined on Windows", "\ufeff" + strings.ReplaceAll(node.pem()+"\ufeff"+middle.pem(), "\n", "\r\n"), key, "", 40 * day},

		{"the files are exchanged", key, node.pem(), `tls-cert is "CERT": must be a PEM file with a certificate, but contains a private key; check that`, 0},
		{"two certificates", node.pem(), node.pem(), `tls-key is "KEY": must be a PEM file with a private key, but contains a certificate; check that`, 0},
		{"the key of another certificate", other.pem() + middle.pem(), key, `tls-key is "KEY": must be the key of the certificate in CERT`, 0},
		{"a key with a password", node.pem(), pemBlock("ENCRYPTED PRIVATE KEY", []byte("x")), "the key is encrypted with a password; remove the password with `openssl pkey", 0},
		{"an old key with a password", node.pem(), encrypted, "the key is encrypted with a password", 0},
		{"an SSH key", node.pem(), pemBlock("OPENSSH PRIVATE KEY", []byte("x")), "this is an SSH key", 0},
		{"a certificate request", pemBlock("CERTIFICATE REQUEST", []byte("x")), key, "contains a block of the type CERTIFICATE REQUEST", 0},
		{"a PKCS #12 file", "0\x82\x01\x00\x02\x01\x03", key, "to convert a PKCS #12 file (.pfx or .p12), use `openssl pkcs12", 0},
		{"an empty file", " \r\n", key, "must be a PEM file with a certificate, but the file is empty", 0},
		{"an empty key", node.pem(), "", "must be a PEM file with a private key, but the file is empty", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := &testFiles{dir: t.TempDir()}
			files := b.files()
			overwrite(t, files.Cert, c.cert)
			overwrite(t, files.Key, c.key)
			s, err := tlsfiles.NewServer(files, hclog.NewNullLogger(), time.Now)
			if c.wrong != "" {
				if want := strings.NewReplacer("CERT\"", files.Cert+"\"", "KEY\"", files.Key+"\"", "in CERT", "in "+files.Cert).Replace(c.wrong); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("got %v, want %q", err, want)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if left := time.Until(s.Expires()).Round(time.Hour); left != c.ends {
				t.Errorf("certificate expires in %v, want %v", left, c.ends)
			}
			if c.ends < 0 || strings.Contains(c.name, "DER") || strings.Contains(c.name, "authority") {
				return // clients don't accept it, or need the intermediate certificate
			}
			overwrite(t, b.file("ca.crt"), root.pem())
			config, err := tlsfiles.Settings{TLS: "true", CA: b.file("ca.crt"), ServerName: "localhost"}.Config()
			if err != nil {
				t.Fatal(err)
			}
			if err := handshake(t, s.Config(tlsfiles.AllowAnyClient, "x"), config()); err != nil {
				t.Errorf("a client does not accept the chain: %v", err)
			}
		})
	}
}

// handshake connects a client with a server.
func handshake(t *testing.T, server, client *tls.Config) error {
	t.Helper()
	l, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_ = conn.(*tls.Conn).HandshakeContext(t.Context()) //nolint:forcetypeassert // TLS listeners accept connections of this type
			_ = conn.Close()
		}
	}()
	conn, err := tls.Dial("tcp", l.Addr().String(), client)
	if err == nil {
		_ = conn.Close()
	}
	return err
}
