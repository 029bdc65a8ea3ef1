package attack

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// maxMemoryGrowth limits in MiB how much the memory usage of a node may grow while clients without a token use as many
// resources as they can.
const maxMemoryGrowth = 64

// holdConnections opens up to count connections to a port, and keeps them open until the test ends. It calls greet for each
// connection. It returns early if the port accepts no more connections, which is a valid protection.
func holdConnections(t *testing.T, addr string, count int, greet func(net.Conn)) {
	t.Helper()
	const dialers = 100
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var open []net.Conn
	for range dialers {
		wg.Go(func() {
			for range count / dialers {
				conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
				if err != nil {
					return
				}
				_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
				greet(conn)
				mu.Lock()
				open = append(open, conn)
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	t.Logf("%d connections to %s", len(open), addr)
	t.Cleanup(func() {
		for _, conn := range open {
			_ = conn.Close()
		}
	})
}

// greetHTTP2 sends the start of an HTTP/2 connection.
func greetHTTP2(conn net.Conn) {
	_, _ = io.WriteString(conn, http2.ClientPreface)
	_ = http2.NewFramer(conn, nil).WriteSettings()
}

// startIncompleteCalls starts 200 calls on a connection. It never sends the rest of their messages, and reads no answers.
func startIncompleteCalls(conn net.Conn) {
	greetHTTP2(conn)
	var headers bytes.Buffer
	encoder := hpack.NewEncoder(&headers)
	framer := http2.NewFramer(conn, nil)
	for id := uint32(1); id < 400; id += 2 {
		headers.Reset()
		for _, h := range [][2]string{
			{":method", "POST"}, {":scheme", "http"}, {":path", "/Dispatcher/Heartbeat"}, {":authority", "limpet"}, {"content-type", "application/grpc"}, {"te", "trailers"},
		} {
			_ = encoder.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
		}
		err := framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: headers.Bytes(), EndHeaders: true})
		if err == nil {
			err = framer.WriteData(id, false, []byte{0, 0, 0xff, 0xff, 0xff, 1, 2, 3})
		}
		if err != nil {
			return // the node has closed the connection
		}
	}
}

// mustServeNewClient fails the test unless a node answers a client that opens a new connection and has a token.
func mustServeNewClient(t *testing.T, addr, token string) {
	t.Helper()
	start := time.Now()
	testkit.WaitFor(t, addr+" to serve a caller with a token", func() bool {
		conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		ctx, cancel := context.WithTimeout(withToken(t.Context(), token), 5*time.Second)
		defer cancel()
		_, err = compat.NewDispatcherClient(conn).GetVersion(ctx, &compat.GetVersionRequest{}, grpc.WaitForReady(true))
		return err == nil
	})
	t.Logf("a caller with a token was served after %s", time.Since(start).Round(time.Millisecond))
}

// singleNode is a cluster with one node, for tests that may damage it.
type singleNode struct {
	*cluster
	cmd     *exec.Cmd
	token   string
	logFile string // path of the log
}

// startSingleNode starts a cluster with one node. The parameter limits is shell code that runs before the node starts,
// for example to limit its resources.
func startSingleNode(t *testing.T, limits string) *singleNode {
	t.Helper()
	base := testkit.FreePorts(t)
	l := &singleNode{cluster: &cluster{dir: t.TempDir(), basePort: base}}
	l.cmd = exec.CommandContext(context.WithoutCancel(t.Context()), "sh", "-c", limits+` exec "$0" "$@"`, programPath, "server", "--dev", "--name", "node-1", "--data-dir", l.dir,
		"--grpc", l.addr(0, grpcPort), "--peer", l.addr(0, peerPort), "--gossip", l.addr(0, gossipPort), "--http", l.addr(0, httpPort))
	l.cmd.Env = append(os.Environ(), "LIMPET_RAFT_TIMEOUT=50ms") // a single node can elect itself at once
	l.logFile = filepath.Join(t.TempDir(), "log")
	log, err := os.Create(l.logFile)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	l.cmd.Stderr = log
	if err := l.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = l.cmd.Process.Kill() // a stopping node would still work on the requests that it has received
		_ = l.cmd.Wait()
		if text := readLine(l.logFile); t.Failed() {
			t.Logf("the node said: %s", text[max(0, len(text)-5000):])
		}
	})
	testkit.WaitFor(t, "a token of the node", func() bool { l.token = readLine(filepath.Join(l.dir, "admin.token")); return l.token != "" })
	if err := os.WriteFile(filepath.Join(l.dir, "node-1.pid"), []byte(strconv.Itoa(l.cmd.Process.Pid)), 0o600); err != nil {
		t.Fatal(err)
	}
	return l
}

func TestConnectionsWithoutTokenNeedLittleMemory(t *testing.T) {
	c := startSingleNode(t, "GOGC=50") // collect garbage often, so that the memory shows what the node stores
	for _, attack := range []struct {
		name  string
		port  int
		count int
		greet func(net.Conn)
	}{
		// The heap of a new node grows until it holds the connections that the node accepts, and their garbage. On a
		// busy machine, this growth and the next case together would come close to the limit.
		{"a few idle gRPC connections", grpcPort, 1000, greetHTTP2},
		{"idle gRPC connections", grpcPort, 10_000, greetHTTP2},
		{"incomplete calls", grpcPort, 100, startIncompleteCalls},
		{"idle HTTP connections", httpPort, 10_000, func(conn net.Conn) { _, _ = io.WriteString(conn, "GET /livez HTTP/1.1\r\nHost: limpet\r\n\r\n") }},
		{"missing request bodies", httpPort, 1000, func(conn net.Conn) {
			_, _ = io.WriteString(conn, "POST /api/v1/x HTTP/1.1\r\nHost: limpet\r\nContent-Length: 100000\r\n\r\n{")
		}},
	} {
		t.Run(attack.name, func(t *testing.T) {
			before := c.memory(t, 0)
			holdConnections(t, c.addr(0, attack.port), attack.count, attack.greet)
			mustServeNewClient(t, c.addr(0, grpcPort), c.token)
			if grown := c.memory(t, 0) - before; grown > maxMemoryGrowth {
				t.Errorf("the node grew by %d MiB, from %d", grown, before)
			} else {
				t.Logf("the node grew by %d MiB, from %d", grown, before)
			}
		})
	}
}

func TestUnknownMethodsDoNotFillMetrics(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	conn := c.conn(t, 0)
	for i := range 300 {
		_ = conn.Invoke(t.Context(), fmt.Sprintf("/MadeUp/%d%s", i, strings.Repeat("x", 10_000)), &compat.GetVersionRequest{}, &compat.GetVersionResponse{})
	}
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+c.addr(0, httpPort)+"/metrics", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	text, err := io.ReadAll(res.Body)
	if err != nil || bytes.Contains(text, []byte("MadeUp")) || !bytes.Contains(text, []byte(`method="unregistered"`)) {
		t.Errorf("the metrics (%d bytes) contain the names of unknown methods, or don't count them: %v", len(text), err)
	}
}

// The limits of all ports together must leave file descriptors for clients with a token.
func TestNodeWithFewDescriptorsStaysAvailable(t *testing.T) {
	t.Parallel()
	const limit = 300
	c := startSingleNode(t, fmt.Sprintf("ulimit -n %d &&", limit))
	holdConnections(t, c.addr(0, httpPort), 400, func(net.Conn) {})
	holdConnections(t, c.addr(0, grpcPort), 400, greetHTTP2)
	holdConnections(t, c.addr(0, gossipPort), 400, func(net.Conn) {})
	holdConnections(t, c.addr(0, peerPort), 400, func(net.Conn) {})
	if files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", c.pid(t, 0))); err != nil || len(files) > limit*9/10 {
		t.Errorf("the node has %d open files, want up to 270: %v", len(files), err)
	} else {
		t.Logf("the node has %d open files", len(files))
	}
	mustServeNewClient(t, c.addr(0, grpcPort), c.token)
	text, err := os.ReadFile(c.logFile)
	if err != nil || bytes.Contains(text, []byte("too many open files")) {
		t.Errorf("the node ran out of file descriptors: %v, %d lines in its log", err, bytes.Count(text, []byte("\n")))
	}
}

// Connections that always have another request ready must not use all processor time. Otherwise, the leader's
// heartbeats would be late, and the cluster would lose its leader.
func TestRequestsWithoutTokenDoNotUseAllProcessorTime(t *testing.T) {
	floodWithoutToken(t, time.Second)
}

func TestRequestsWithoutTokenDoNotUseAllProcessorTime_Release(t *testing.T) {
	floodWithoutToken(t, 3*time.Second)
}

func floodWithoutToken(t *testing.T, lasts time.Duration) {
	t.Helper()
	const conns, most = 200, 2 * 1000 // most is the maximum number of answers per second
	c := sharedCluster(t)
	for _, request := range []string{"GET /metrics", "GET /livez", "GET /nothing", "OPTIONS *"} {
		t.Run(request, func(t *testing.T) {
			var answers atomic.Int64
			var wg sync.WaitGroup
			many := []byte(strings.Repeat(request+" HTTP/1.1\r\nHost: limpet\r\n\r\n", 1000))
			end := time.Now().Add(lasts)
			for range conns {
				conn, err := net.Dial("tcp", c.addr(0, httpPort))
				if err != nil {
					t.Fatal(err)
				}
				_ = conn.SetDeadline(end)
				go func() { _, _ = conn.Write(many) }() // ends when the connection is closed
				wg.Go(func() {
					defer func() { _ = conn.Close() }()
					for in := bufio.NewReader(conn); ; answers.Add(1) {
						res, err := http.ReadResponse(in, nil)
						if err != nil {
							return
						}
						_, err = io.Copy(io.Discard, res.Body)
						_ = res.Body.Close()
						if err != nil {
							return
						}
					}
				})
			}
			mustServeNewClient(t, c.addr(0, grpcPort), c.token(t))
			wg.Wait()
			if got := answers.Load(); got > most*int64(lasts/time.Second) {
				t.Errorf("got %d answers in %s, want up to 2000 per second", got, lasts)
			} else {
				t.Logf("%d answers in %s", got, lasts)
			}
		})
	}
}
