package attack

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

// securedClusterStart contains a cluster whose gRPC ports require client certificates. Its HTTP ports also accept clients without a
// certificate.
var securedClusterStart struct {
	once    sync.Once
	cluster *cluster
	err     error
}

func securedCluster(t *testing.T) *cluster {
	t.Helper()
	securedClusterStart.once.Do(func() {
		securedClusterStart.cluster, securedClusterStart.err = startCluster(filepath.Join(scratchDir, "secured"), "--tls=mtls")
	})
	if securedClusterStart.err != nil {
		t.Fatal(securedClusterStart.err)
	}
	t.Cleanup(func() { securedClusterStart.cluster.mustAcceptWrites(t) })
	return securedClusterStart.cluster
}

// readTLS returns the TLS configuration for clients of a cluster.
func readTLS(dir string) (*tls.Config, error) {
	file := func(name string) string { return filepath.Join(dir, "tls", name) }
	config, err := tlsfiles.Settings{TLS: "true", CA: file("ca.crt"), ServerName: tlsfiles.CommonName, Cert: file("client.crt"), Key: file("client.key")}.Config()
	if err != nil {
		return nil, err
	}
	return config(), nil
}

// isAnswered reports whether a port answers an HTTP/2 preface or an HTTP/1 request.
func (c *cluster) isAnswered(t *testing.T, port int, config *tls.Config) bool {
	t.Helper()
	raw, err := net.Dial("tcp", c.addr(0, port))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = raw.Close() }()
	_ = raw.SetDeadline(time.Now().Add(patience))
	conn := raw
	if config != nil {
		conn = tls.Client(raw, config)
	}
	if port == httpPort {
		_, _ = io.WriteString(conn, "GET /livez HTTP/1.1\r\nHost: limpet\r\n\r\n")
	} else {
		greetHTTP2(conn)
	}
	const alert = 21 // type of a TLS record with the reason for closing the connection
	first := make([]byte, len("HTTP/1.1 200"))
	n, err := io.ReadAtLeast(conn, first, 1)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the node neither answers nor closes the connection")
	}
	if port == httpPort { // the HTTP port answers requests in plain text with status 400
		return bytes.HasPrefix(first[:n], []byte("HTTP/1.1 200"))
	}
	return err == nil && first[0] != alert
}

func TestInvalidCertificatesAreRefused(t *testing.T) {
	t.Parallel()
	c := securedCluster(t)
	file := func(name string) []byte { return []byte(readLine(filepath.Join(c.dir, "tls", name)) + "\n") }
	own, err := tlsfiles.ReadAuthority(tlsfiles.Files{Cert: file("ca.crt"), Key: file("ca.key")})
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	other, _, err := tlsfiles.NewAuthority("limpet authority of "+now.UTC().Format(time.DateOnly), now.Add(-time.Hour), now.Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	shows := func(a *tlsfiles.Authority, from, until time.Duration) *tls.Config {
		f, err := a.Issue("client", nil, now.Add(from), now.Add(until))
		if err != nil {
			t.Fatal(err)
		}
		p, err := tls.X509KeyPair(f.Cert, f.Key)
		if err != nil {
			t.Fatal(err)
		}
		return &tls.Config{Certificates: []tls.Certificate{p}}
	}
	for _, x := range []struct {
		what       string
		config     *tls.Config // nil for plain text
		grpc, http bool
	}{
		{"a good certificate", shows(own, -time.Hour, time.Hour), true, true},
		{"no certificate", &tls.Config{}, false, true},
		{"an expired certificate", shows(own, -2*time.Hour, -time.Hour), false, false},
		{"a certificate that is not valid yet", shows(own, time.Hour, 2*time.Hour), false, false},
		{"a certificate of an authority with the same name", shows(other, -time.Hour, time.Hour), false, false},
		{"a good certificate and TLS 1.2", &tls.Config{Certificates: c.tls.Certificates, MaxVersion: tls.VersionTLS12}, false, false},
		{"TLS 1.0", &tls.Config{MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS10}, false, false},
		{"plain text", nil, false, false},
	} {
		for port, want := range map[int]bool{grpcPort: x.grpc, httpPort: x.http} {
			config := x.config
			if config != nil {
				config = config.Clone()
				config.InsecureSkipVerify = true // like an attacker, don't verify the node
				config.NextProtos = []string{map[int]string{grpcPort: "h2", httpPort: "http/1.1"}[port]}
				if config.GetClientCertificate = nil; len(config.Certificates) > 0 { // send the certificate even if the node doesn't ask for it
					config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &config.Certificates[0], nil }
				}
			}
			if got := c.isAnswered(t, port, config); got != want {
				t.Errorf("with %s, port %d answers: %v, want %v", x.what, port, got, want)
			}
		}
	}
}

// Handshakes are expensive for a node. Clients that start many handshakes without completing them must not block
// others, and their connections must be closed after some time.
func TestIncompleteHandshakesDoNotBlockOthers(t *testing.T) {
	t.Parallel()
	c := securedCluster(t)
	hello := "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" // the first 11 of 512 bytes of a TLS handshake message
	for name, port := range map[string]int{"gRPC": grpcPort, "HTTP": httpPort} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// No other test needs the third node, which may close connections that have shown no token yet.
			holdConnections(t, c.addr(2, port), 1000, func(conn net.Conn) { _, _ = io.WriteString(conn, hello) })
			holdConnections(t, c.addr(2, port), 500, func(net.Conn) {})
			c.mustAcceptWrites(t)
			conn, err := net.Dial("tcp", c.addr(1, port))
			if err != nil {
				t.Fatal(err)
			}
			_, _ = io.WriteString(conn, hello)
			_ = conn.SetReadDeadline(time.Now().Add(patience))
			if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("port %d waited more than %s for the rest of a handshake", port, patience)
			}
			_ = conn.Close()
		})
	}
}

// http2Client is an HTTP/2 connection over which tests can send invalid frames.
type http2Client struct {
	*http2.Framer
	headers *hpack.Encoder
	block   bytes.Buffer
	sent    int
	conn    net.Conn
	ended   chan struct{} // closed when the node has closed the connection
}

// Write implements io.Writer.
func (a *http2Client) Write(b []byte) (int, error) {
	n, err := a.conn.Write(b)
	a.sent += n
	return n, err
}

func (c *cluster) newHTTP2Client(t *testing.T) *http2Client {
	t.Helper()
	config := c.tls.Clone()
	config.NextProtos = []string{"h2"}
	conn, err := tls.Dial("tcp", c.addr(0, grpcPort), config)
	if err != nil {
		t.Fatal(err)
	}
	a := &http2Client{conn: conn, ended: make(chan struct{})}
	a.Framer, a.headers = http2.NewFramer(a, nil), hpack.NewEncoder(&a.block)
	a.AllowIllegalWrites = true
	_ = conn.SetDeadline(time.Now().Add(patience))
	greetHTTP2(conn)
	go func() {
		defer close(a.ended)
		_, _ = io.Copy(io.Discard, conn)
	}()
	t.Cleanup(func() {
		_ = conn.NetConn().Close() // conn.Close would wait until the node has read everything
		<-a.ended
	})
	return a
}

// encodeHeaders returns the encoded headers of a call.
func (a *http2Client) encodeHeaders(token string) []byte {
	a.block.Reset()
	for _, h := range [][2]string{
		{":method", "POST"},
		{":scheme", "https"},
		{":path", "/Dispatcher/GetVersion"},
		{":authority", "limpet"},
		{"content-type", "application/grpc"},
		{"te", "trailers"},
		{"authorization", "Bearer " + token},
	} {
		_ = a.headers.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
	}
	return a.block.Bytes()
}

func TestFrameFloodsDoNotBlockOthers(t *testing.T) { //nolint:tparallel // each case measures the memory of the same node
	t.Parallel()
	floodWithFrames(t, time.Second)
}

func TestFrameFloodsDoNotBlockOthers_Release(t *testing.T) { //nolint:tparallel // each case measures the memory of the same node
	t.Parallel()
	floodWithFrames(t, 2*time.Second)
}

func floodWithFrames(t *testing.T, lasts time.Duration) {
	t.Helper()
	const most = 32 << 20 // maximum number of bytes that a node may read before it closes the connection
	c := securedCluster(t)
	token := c.token(t)
	piece := make([]byte, 16<<10)
	for what, flood := range map[string]struct {
		send func(a *http2Client, i uint32) error
		ends bool // whether the node must close the connection
	}{
		"endless headers": {func(a *http2Client, i uint32) error {
			if i == 0 {
				return a.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: a.encodeHeaders(token)})
			}
			return a.WriteContinuation(1, false, bytes.Repeat([]byte{0x00, 0x01, 'x', 0x01, 'y'}, 3000))
		}, true},
		"a frame of 16 MiB": {func(a *http2Client, _ uint32) error {
			return a.WriteRawFrame(http2.FrameData, 0, 1, make([]byte, 1<<24-1))
		}, true},
		"pings": {func(a *http2Client, _ uint32) error { return a.WritePing(false, [8]byte{1}) }, true},
		"settings": {func(a *http2Client, i uint32) error {
			return a.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: i})
		}, false},
		"data without a call": {func(a *http2Client, _ uint32) error { return a.WriteData(7, false, piece) }, false},
	} {
		t.Run(what, func(t *testing.T) {
			// The node's heap grows up to a limit before garbage is collected. So send all frames twice, and only count
			// the growth during the second time.
			var before int
			for range 2 {
				before = c.memory(t, 0)
				a := c.newHTTP2Client(t)
				var err error
				for i, end := uint32(0), time.Now().Add(lasts); err == nil && a.sent < most && time.Now().Before(end); i++ {
					err = flood.send(a, i)
				}
				c.mustAcceptWrites(t)
				if flood.ends && err == nil {
					select {
					case <-a.ended:
					case <-time.After(patience):
						t.Errorf("the node read %d bytes and did not close the connection", a.sent)
					}
				}
				t.Logf("%d bytes sent, %v; the node grew by %d MiB", a.sent, err, c.memory(t, 0)-before)
			}
			if grown := c.memory(t, 0) - before; grown > maxMemoryGrowth {
				t.Errorf("the node grew by %d MiB", grown)
			}
		})
	}
}

// If a proxy and a node interpret a request differently, an attacker could hide a second request in it. So a node must
// refuse ambiguous requests.
func TestAmbiguousRequestsAreRefused(t *testing.T) {
	t.Parallel()
	c := securedCluster(t)
	const inner = "GET /status.json HTTP/1.1\r\nHost: limpet\r\n\r\n"
	length := fmt.Sprintf("Content-Length: %d", len(inner))
	config := &tls.Config{RootCAs: c.tls.RootCAs, ServerName: c.tls.ServerName}
	for what, lines := range map[string]string{
		"two lengths":              length + "\r\nContent-Length: 0",
		"two lengths in one line":  length + ", 0",
		"a length with a sign":     fmt.Sprintf("Content-Length: +%d", len(inner)),
		"an unknown coding":        length + "\r\nTransfer-Encoding: xchunked",
		"two codings":              length + "\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: identity",
		"a blank before the colon": "Transfer-Encoding : chunked\r\n" + length,
		"a continued line":         "Transfer-Encoding:\r\n chunked, identity\r\n" + length,
		"a name with a line break": "X\rTransfer-Encoding: chunked\r\n" + length,
		"two hosts":                "Host: other\r\n" + length,
		"headers of 2 MiB":         "X: " + strings.Repeat("x", 2<<20) + "\r\n" + length,
		"a wrong chunk size":       "Transfer-Encoding: chunked\r\n\r\nffffffffffffffffff\r\n" + inner + "\r\nX: x",
	} {
		conn, err := tls.Dial("tcp", c.addr(0, httpPort), config)
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(patience))
		go func() {
			_, _ = io.WriteString(conn, "POST /api/v1/none HTTP/1.1\r\nHost: limpet\r\n"+lines+"\r\n\r\n"+inner)
		}()
		in := bufio.NewReader(conn)
		for answers := 0; ; answers++ {
			res, err := http.ReadResponse(in, nil)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: the node neither answers nor closes the connection", what)
			}
			if err != nil {
				break
			}
			_, _ = io.Copy(io.Discard, res.Body)
			_ = res.Body.Close()
			if answers > 0 || res.StatusCode < http.StatusBadRequest {
				t.Errorf("%s: answer %d is %s", what, answers, res.Status)
			}
		}
		_ = conn.Close()
	}
}

// A token must only be valid for its own tenant.
func TestTokenIsOnlyValidForItsTenant(t *testing.T) {
	t.Parallel()
	c := securedCluster(t)
	ctx := withToken(t.Context(), c.adminToken)
	admin := limpetv1.NewAdminClient(c.conn(t, 0))
	other := "t" + uuid.NewString() // the cluster is shared with repetitions of this test
	if _, err := admin.CreateTenant(ctx, &limpetv1.CreateTenantRequest{Name: other}); err != nil {
		t.Fatal(err)
	}
	theirs, err := admin.CreateToken(ctx, &limpetv1.CreateTokenRequest{Role: "sdk", Tenant: other})
	if err != nil {
		t.Fatal(err)
	}
	worker, err := compat.NewDispatcherClient(c.conn(t, 0)).Register(withToken(t.Context(), c.token(t)), &compat.WorkerRegisterRequest{WorkerName: "victim", Actions: []string{"a:b"}})
	if err != nil {
		t.Fatal(err)
	}
	heartbeat := func(token, id string) error {
		_, err := compat.NewDispatcherClient(c.conn(t, 1)).Heartbeat(withToken(t.Context(), token), &compat.HeartbeatRequest{WorkerId: id})
		return err
	}
	mine, none := heartbeat(theirs.GetToken(), worker.GetWorkerId()), heartbeat(theirs.GetToken(), "00000000-0000-4000-8000-000000000000")
	if status.Code(mine) != codes.NotFound && status.Code(mine) != codes.PermissionDenied || status.Code(mine) != status.Code(none) {
		t.Errorf("got %v for a worker of another tenant and %v for an unknown worker, want the same error", mine, none)
	}
}
