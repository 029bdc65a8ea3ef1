package attack

import (
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"errors"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// forgeNodeCertificate creates a node certificate from a cluster key, in the same way as nodes do. The key may be wrong.
func forgeNodeCertificate(t *testing.T, key []byte, name string) tls.Certificate {
	t.Helper()
	seed, err := hkdf.Key(sha256.New, key, nil, "limpet peer authority 1", ed25519.SeedSize)
	if err != nil {
		t.Fatal(err)
	}
	authority := ed25519.NewKeyFromSeed(seed)
	template := func(name string) *x509.Certificate {
		return &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, BasicConstraintsValid: true,
			NotBefore: time.Unix(0, 0), NotAfter: time.Unix(0, 0).AddDate(100, 0, 0),
		}
	}
	root := template("limpet")
	root.IsCA, root.KeyUsage = true, x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, root, root, authority.Public(), authority)
	if err != nil {
		t.Fatal(err)
	}
	if root, err = x509.ParseCertificate(der); err != nil {
		t.Fatal(err)
	}
	public, secret, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if der, err = x509.CreateCertificate(rand.Reader, template(name), root, public, authority); err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: secret}
}

// canConnect reports whether a node accepts a connection to its peer port with the given certificates.
func (c *cluster) canConnect(t *testing.T, node int, protocol string, certificates ...tls.Certificate) bool {
	t.Helper()
	raw, err := net.Dial("tcp", c.addr(node, peerPort))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = raw.Close() }()
	_ = raw.SetDeadline(time.Now().Add(patience))
	conn := tls.Client(raw, &tls.Config{
		InsecureSkipVerify: true,
		NextProtos:         []string{protocol}, Certificates: certificates,
	})
	_, err = io.ReadFull(conn, make([]byte, 1))
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("node %d neither answers nor closes the connection", node)
	}
	return err == nil
}

// clusterKey returns the cluster key, which only nodes have.
func (c *cluster) clusterKey(t *testing.T) []byte {
	t.Helper()
	text := readLine(filepath.Join(c.dir, "cluster.key"))
	key, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(key) == 0 {
		t.Fatalf("the cluster key is %q: %v", text, err)
	}
	return key
}

// Every token can read a gossip key. The peer port must not accept certificates that were created with this key.
func TestTokenDoesNotOpenPeerPort(t *testing.T) {
	c := sharedCluster(t)
	token := c.token(t)
	ctx, cancel := context.WithTimeout(withToken(t.Context(), token), patience)
	defer cancel()
	known, err := limpetv1.NewMemberClient(c.conn(t, 0)).GetNodes(ctx, &limpetv1.GetNodesRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, protocol := range []string{"limpet-raft/2", "limpet-frames/2"} {
		if !c.canConnect(t, 0, protocol, forgeNodeCertificate(t, c.clusterKey(t), "node-2")) {
			t.Fatalf("%s: a certificate with the right cluster key was refused, so this test creates wrong certificates", protocol)
		}
		for _, key := range append(known.GetGossipKeys(), nil, make([]byte, 32), []byte(token)) {
			if c.canConnect(t, 0, protocol, forgeNodeCertificate(t, key, "node-2")) {
				t.Errorf("%s: the peer port accepts a wrong key of %d bytes", protocol, len(key))
			}
		}
		if c.canConnect(t, 0, protocol) {
			t.Errorf("%s: the peer port accepts connections without a certificate", protocol)
		}
	}
	if c.canConnect(t, 0, "h2", forgeNodeCertificate(t, c.clusterKey(t), "node-2")) {
		t.Error("the peer port accepts the protocol h2")
	}
}

func TestPeerPortIgnoresInvalidData(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	for _, text := range []string{
		"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "R\x0100000000000000000000000000000000", "P\x0100000000000000000000000000000000",
		"\x16\x03\x01\xff\xff", "\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00",
	} {
		conn, err := net.Dial("tcp", c.addr(1, peerPort))
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(patience))
		_, _ = io.WriteString(conn, text)
		const alert = 7 // size of a TLS alert
		if got, err := io.ReadAll(conn); len(got) > alert || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("after %q, got %q and %v; want a closed connection", text, got, err)
		}
		_ = conn.Close()
	}
}

// Connections without a complete handshake must not prevent a node from connecting, and must be closed after some time.
func TestIncompletePeerHandshakesAreClosed(t *testing.T) {
	t.Parallel()
	const strangers = 1000
	c := sharedCluster(t)
	conns := make([]net.Conn, strangers)
	for i := range conns {
		conn, err := net.Dial("tcp", c.addr(2, peerPort))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		_, _ = conn.Write([]byte{0x16}) // start of a TLS record
		conns[i] = conn
	}
	if !c.canConnect(t, 2, "limpet-frames/2", forgeNodeCertificate(t, c.clusterKey(t), "node-1")) {
		t.Error("a node can't connect during the incomplete handshakes")
	}
	end := time.Now().Add(patience)
	for i, conn := range conns {
		_ = conn.SetDeadline(end)
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("connection %d is still open", i)
		}
	}
}
