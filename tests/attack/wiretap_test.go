package attack

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// wiretap forwards connections to the ports of nodes, and records the transferred data.
type wiretap struct {
	mu       sync.Mutex
	recorded map[int][]*bytes.Buffer // port -> recorded data, with a buffer for each direction of a connection
}

// recorder returns a writer that records the data of one direction of a connection to a port.
func (w *wiretap) recorder(port int) io.Writer {
	w.mu.Lock()
	defer w.mu.Unlock()
	b := &bytes.Buffer{}
	w.recorded[port] = append(w.recorded[port], b)
	return &recordingWriter{w, b}
}

type recordingWriter struct {
	tap *wiretap
	to  *bytes.Buffer
}

// Write implements [io.Writer].
func (l *recordingWriter) Write(p []byte) (int, error) {
	l.tap.mu.Lock()
	defer l.tap.mu.Unlock()
	return l.to.Write(p)
}

// contains reports whether the recorded data of a port contains secret. The result all is the number of recorded bytes.
func (w *wiretap) contains(port int, secret []byte) (found bool, all int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, b := range w.recorded[port] {
		found = found || bytes.Contains(b.Bytes(), secret)
		all += b.Len()
	}
	return found, all
}

// forward opens a port that forwards TCP and UDP to a port of a node. It returns the address of the new port.
func (w *wiretap) forward(t *testing.T, port int, node string) string {
	t.Helper()
	for {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		packets, err := net.ListenPacket("udp", l.Addr().String())
		if err != nil { // the port number is in use for UDP
			_ = l.Close()
			continue
		}
		t.Cleanup(func() { _ = errors.Join(l.Close(), packets.Close()) })
		go w.forwardStreams(l, port, node)
		go w.forwardPackets(packets, port, node)
		return l.Addr().String()
	}
}

func (w *wiretap) forwardStreams(l net.Listener, port int, node string) {
	for {
		from, err := l.Accept()
		if err != nil {
			return
		}
		to, err := net.Dial("tcp", node)
		if err != nil {
			_ = from.Close()
			continue
		}
		pass := func(from, to net.Conn) {
			_, _ = io.Copy(io.MultiWriter(w.recorder(port), to), from)
			_ = errors.Join(from.Close(), to.Close())
		}
		go pass(from, to)
		go pass(to, from)
	}
}

// forwardPackets forwards UDP packets to a node. It doesn't forward answers, because gossip members send them to the
// advertised address of the other member.
func (w *wiretap) forwardPackets(l net.PacketConn, port int, node string) {
	to, err := net.Dial("udp", node)
	if err != nil {
		return
	}
	defer func() { _ = to.Close() }()
	buf := make([]byte, 1<<16)
	for {
		n, _, err := l.ReadFrom(buf)
		if err != nil {
			return
		}
		_, _ = w.recorder(port).Write(buf[:n])
		_, _ = to.Write(buf[:n])
	}
}

// tappedCluster is a cluster whose nodes and clients only communicate through a wiretap.
type tappedCluster struct {
	wiretap
	dir   string
	addrs [][]string // node -> port -> address of the wiretap
	key   []byte
	tls   *tls.Config // nil for plain text
}

func startTappedCluster(t *testing.T, count int, secure bool) *tappedCluster {
	t.Helper()
	base := testkit.FreePorts(t)
	c := &tappedCluster{dir: t.TempDir(), key: make([]byte, 32), wiretap: wiretap{recorded: map[int][]*bytes.Buffer{}}}
	_, _ = rand.Read(c.key)
	own := func(node, port int) string { return "127.0.0.1:" + strconv.Itoa(base+portsPerNode*node+port) }
	for node := range count {
		addrs := make([]string, httpPort+1)
		for port := range addrs {
			addrs[port] = c.forward(t, port, own(node, port))
		}
		c.addrs = append(c.addrs, addrs)
	}
	if secure {
		c.makeCertificates(t)
	}
	for node := range count {
		at := c.addrs[node]
		args := []string{
			"server", "--name", nodeName(node), "--data-dir", filepath.Join(c.dir, nodeName(node)), "--bootstrap-expect", strconv.Itoa(count),
			"--grpc", own(node, grpcPort), "--peer", own(node, peerPort), "--gossip", own(node, gossipPort), "--http", own(node, httpPort),
			"--advertise-grpc", at[grpcPort], "--advertise-peer", at[peerPort], "--advertise-gossip", at[gossipPort], "--advertise-http", at[httpPort],
		}
		if secure {
			file := filepath.Join(c.dir, "tls", nodeName(node))
			args = append(args, "--tls-cert", file+".crt", "--tls-key", file+".key")
		}
		for other := range count {
			if other != node {
				args = append(args, "--join", c.addrs[other][gossipPort])
			}
		}
		c.start(t, nodeName(node), args)
	}
	return c
}

func (c *tappedCluster) start(t *testing.T, name string, args []string) {
	t.Helper()
	log, err := os.Create(filepath.Join(c.dir, name+".log"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), programPath, args...)
	cmd.Stdout, cmd.Stderr, cmd.Env = log, log, append(os.Environ(), "LIMPET_CLUSTER_KEY="+base64.StdEncoding.EncodeToString(c.key))
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
		if t.Failed() {
			t.Log(readLine(log.Name()))
		}
	})
}

func (c *tappedCluster) makeCertificates(t *testing.T) {
	t.Helper()
	args := []string{"tls", "init", "--dir", filepath.Join(c.dir, "tls")}
	for node := range c.addrs {
		args = append(args, nodeName(node)+"=127.0.0.1")
	}
	if out, err := exec.CommandContext(t.Context(), programPath, args...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.tls = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "limpet", MinVersion: tls.VersionTLS13}
	if !c.tls.RootCAs.AppendCertsFromPEM([]byte(readLine(filepath.Join(c.dir, "tls", "ca.crt")))) {
		t.Fatal("`limpet tls init` created no certificate authority")
	}
}

// sendEventAndGetGossipKeys sends a payload to the cluster, reads it over HTTP, and requests the gossip keys. It returns its token and these
// keys, so that the test can search for them in the recorded data.
func (c *tappedCluster) sendEventAndGetGossipKeys(t *testing.T, payload string) (token string, keys [][]byte) {
	t.Helper()
	testkit.WaitFor(t, "a token", func() bool {
		token = readLine(filepath.Join(c.dir, nodeName(0), "admin.token"))
		return token != ""
	})
	creds, scheme := insecure.NewCredentials(), "http"
	if c.tls != nil {
		creds, scheme = credentials.NewTLS(c.tls), "https"
	}
	conn, err := grpc.NewClient(c.addrs[0][grpcPort], grpc.WithTransportCredentials(creds))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	var event *compat.Event
	testkit.WaitFor(t, "the cluster to take a payload", func() bool {
		ctx, cancel := context.WithTimeout(withToken(t.Context(), token), 5*time.Second)
		defer cancel()
		event, err = compat.NewEventsServiceClient(conn).Push(ctx, &compat.PushEventRequest{Key: "k", Payload: fmt.Sprintf("{%q:1}", payload), EventTimestamp: timestamppb.Now()})
		return err == nil
	})
	res, err := limpetv1.NewMemberClient(conn).GetNodes(withToken(t.Context(), token), &limpetv1.GetNodesRequest{})
	if err != nil || len(res.GetGossipKeys()) == 0 {
		t.Fatalf("no keys of gossip: %v", err)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet,
		scheme+"://"+c.addrs[0][httpPort]+"/api/v1/stable/tenants/"+event.GetTenantId()+"/events/"+event.GetEventId(), http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+token)
	answer, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true}}).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = answer.Body.Close() }()
	var got struct{ Payload map[string]int }
	if err := json.NewDecoder(answer.Body).Decode(&got); err != nil || got.Payload[payload] != 1 {
		t.Fatalf("the payload over HTTP is %+v, %v", got, err)
	}
	return token, res.GetGossipKeys()
}

func TestNetworkTrafficIsEncrypted(t *testing.T) {
	t.Parallel()
	const payload = "a-payload-that-nobody-else-may-read"
	c := startTappedCluster(t, nodeCount, true)
	token, keys := c.sendEventAndGetGossipKeys(t, payload)
	testkit.WaitFor(t, "enough data on each port", func() bool { // otherwise, the wiretap is in the wrong place
		for port := range httpPort + 1 {
			if _, all := c.contains(port, nil); all < 1000 {
				return false
			}
		}
		return true
	})
	testkit.WaitFor(t, "all nodes to have the payload", func() bool {
		for node := range nodeCount {
			if readLine(filepath.Join(c.dir, nodeName(node), "admin.token")) == "" {
				return false
			}
		}
		return true
	})
	for port, name := range []string{"gRPC", "the peer port", "gossip", "HTTP"} {
		for what, secret := range secretsOnTheWire(payload, token, append(keys, c.key)) {
			if found, _ := c.contains(port, secret); found {
				t.Errorf("%s is readable in the data of %s", what, name)
			}
		}
	}
}

// Without TLS, the wiretap must find the secrets. Otherwise, TestNetworkTrafficIsEncrypted proves nothing.
func TestWiretapFindsUnencryptedSecrets(t *testing.T) {
	t.Parallel()
	const payload = "a-payload-that-everybody-may-read"
	c := startTappedCluster(t, 1, false)
	token, keys := c.sendEventAndGetGossipKeys(t, payload)
	for what, secret := range secretsOnTheWire(payload, token, keys) {
		overGRPC, _ := c.contains(grpcPort, secret)
		overHTTP, _ := c.contains(httpPort, secret)
		if !overGRPC && !overHTTP {
			t.Errorf("the recorded data doesn't contain %s", what)
		}
	}
}

// secretsOnTheWire returns the bytes of the secrets in the recorded data by description. In HTTP/2 headers, the token
// has another encoding.
func secretsOnTheWire(payload, token string, keys [][]byte) map[string][]byte {
	header := hpack.AppendHuffmanString(nil, "Bearer "+token)
	out := map[string][]byte{
		"the payload": []byte(payload), "the token": []byte(token),
		"the token as a header of HTTP/2": header[:len(header)-1], // the last byte contains padding
	}
	for i, key := range keys {
		out["key "+strconv.Itoa(i+1)] = key
	}
	return out
}
