package attack

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	nodeCount    = 3
	portsPerNode = 10
	patience     = testkit.Patience
	pollEvery    = 20 * time.Millisecond
)

// steadyLeader is a setting with which a leader keeps its leadership even if a busy machine delays it. Tests can then
// treat a new leader as a result of their requests.
const steadyLeader = "LIMPET_RAFT_TIMEOUT=1500ms"

// Offsets of a node's ports from the first of its ten ports.
const (
	grpcPort = iota
	peerPort
	gossipPort
	httpPort
)

// programPath is the path of the tested limpet program, and scratchDir a temporary directory for all tests. TestMain
// sets both.
var programPath, scratchDir string

// sharedClusterStart contains the cluster for all tests that don't damage their cluster.
var sharedClusterStart struct {
	once    sync.Once
	cluster *cluster
	err     error
}

func TestMain(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	dir, err := os.MkdirTemp("", "limpet-attack-")
	if err == nil {
		defer func() { _ = os.RemoveAll(dir) }()
		scratchDir = dir
		programPath, err = testkit.BuildProgram(context.Background(), dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() {
		for _, c := range []*cluster{sharedClusterStart.cluster, securedClusterStart.cluster} {
			if c != nil {
				c.stop()
			}
		}
	}()
	testkit.SetParallel(6)
	return m.Run()
}

// cluster is a cluster that the test has started on this machine, usually with `limpet dev`.
type cluster struct {
	dir          string
	basePort     int
	adminToken   string // token with the role admin
	cmd          *exec.Cmd
	ended        chan struct{}
	releasePorts func()
	tls          *tls.Config // for clients; nil for plain text
}

// sharedCluster returns the cluster that several tests share. These tests must leave it unchanged. After each test, all
// its nodes must still accept writes.
func sharedCluster(tb testing.TB) *cluster {
	tb.Helper()
	sharedClusterStart.once.Do(func() {
		dir := filepath.Join(scratchDir, "shared")
		sharedClusterStart.cluster, sharedClusterStart.err = startCluster(dir)
	})
	if sharedClusterStart.err != nil {
		tb.Fatal(sharedClusterStart.err)
	}
	sharedClusterStart.cluster.awaitReady(tb)
	tb.Cleanup(func() { sharedClusterStart.cluster.mustAcceptWrites(tb) })
	return sharedClusterStart.cluster
}

// awaitReady waits until all nodes accept streams. After a slow first election, a node knows the leader a moment earlier.
func (c *cluster) awaitReady(tb testing.TB) {
	tb.Helper()
	for node := range nodeCount {
		r, err := http.NewRequestWithContext(tb.Context(), http.MethodGet, "http://"+c.addr(node, httpPort)+"/api/ready", http.NoBody)
		if err != nil {
			tb.Fatal(err)
		}
		r.Close = true
		testkit.WaitFor(tb, "the readiness of "+nodeName(node), func() bool {
			res, err := http.DefaultClient.Do(r)
			return err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK
		})
	}
}

// ownCluster starts a cluster for a single test, which may damage it. settings are environment variables of the nodes,
// for example LIMPET_MAX_LIVE_RUNS=10.
func ownCluster(tb testing.TB, settings ...string) *cluster {
	tb.Helper()
	c, err := startCluster(filepath.Join(tb.TempDir(), "cluster"), settings...)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(c.stop)
	return c
}

// startCluster starts a cluster with its data in dir. settings are environment variables of the nodes, or flags of
// `limpet dev`.
func startCluster(dir string, settings ...string) (*cluster, error) {
	base, releasePorts, err := testkit.ReservePorts()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	log, err := os.Create(dir + ".log")
	if err != nil {
		return nil, err
	}
	defer func() { _ = log.Close() }()
	c := &cluster{dir: dir, basePort: base, ended: make(chan struct{}), releasePorts: releasePorts}
	args, env := []string{"dev", "--nodes", strconv.Itoa(nodeCount), "--data-dir", dir, "--base-port", strconv.Itoa(base)}, append(os.Environ(), steadyLeader)
	for _, s := range settings {
		if strings.HasPrefix(s, "--") {
			args = append(args, s)
		} else {
			env = append(env, s)
		}
	}
	c.cmd = exec.CommandContext(context.Background(), programPath, args...)
	c.cmd.Stdout, c.cmd.Stderr, c.cmd.Env = log, log, env
	if err := c.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		_ = c.cmd.Wait()
		close(c.ended)
	}()
	for end := time.Now().Add(patience); ; time.Sleep(pollEvery) {
		// The file env exists when all nodes answer and know the leader.
		if c.adminToken = readLine(filepath.Join(dir, "token")); c.adminToken != "" && readLine(filepath.Join(dir, "env")) != "" {
			if slices.Contains(args, "--tls=mtls") {
				c.tls, err = readTLS(dir)
			}
			return c, err
		}
		select {
		case <-c.ended:
			err = fmt.Errorf("the cluster ended during its start: %s", readLine(dir+".log"))
		default:
			if time.Now().Before(end) {
				continue
			}
			err = fmt.Errorf("the cluster was not ready after %s: %s", patience, readLine(dir+".log"))
		}
		c.stop()
		return nil, err
	}
}

// stop stops all nodes.
func (c *cluster) stop() {
	defer c.releasePorts()
	_ = c.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-c.ended:
	case <-time.After(patience):
		_ = c.cmd.Process.Kill()
		<-c.ended
	}
}

// addr returns the address of a node's port. The number of the first node is 0, and port is an offset such as grpcPort.
func (c *cluster) addr(node, port int) string {
	return "127.0.0.1:" + strconv.Itoa(c.basePort+portsPerNode*node+port)
}

// pid returns the process ID of a node.
func (c *cluster) pid(tb testing.TB, node int) int {
	tb.Helper()
	pid, err := strconv.Atoi(readLine(filepath.Join(c.dir, nodeName(node)+".pid")))
	if err != nil {
		tb.Fatalf("process of %s: %v", nodeName(node), err)
	}
	return pid
}

// log returns the log of a node.
func (c *cluster) log(tb testing.TB, node int) string {
	tb.Helper()
	text, err := os.ReadFile(filepath.Join(c.dir, nodeName(node), "log"))
	if err != nil {
		tb.Fatal(err)
	}
	return string(text)
}

// memory returns the resident memory of a node in MiB.
func (c *cluster) memory(tb testing.TB, node int) int {
	tb.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.pid(tb, node)))
	if err != nil {
		tb.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(text), "VmRSS:")
	fields := strings.Fields(rest)
	if len(fields) == 0 {
		tb.Fatalf("no VmRSS in %q", text)
	}
	kib, err := strconv.Atoi(fields[0])
	if err != nil {
		tb.Fatal(err)
	}
	return kib >> 10
}

// conn returns a connection to the gRPC port of a node. Its calls contain no token.
func (c *cluster) conn(tb testing.TB, node int) *grpc.ClientConn {
	tb.Helper()
	creds := insecure.NewCredentials()
	if c.tls != nil {
		creds = credentials.NewTLS(c.tls)
	}
	conn, err := grpc.NewClient(c.addr(node, grpcPort), grpc.WithTransportCredentials(creds))
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = conn.Close() })
	return conn
}

// token creates a token with the role for workers and clients.
func (c *cluster) token(tb testing.TB) string {
	tb.Helper()
	var token string
	c.callAsAdmin(tb, "make a token", func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.CreateToken(ctx, &limpetv1.CreateTokenRequest{Role: "sdk"})
		token = res.GetToken()
		return err
	})
	return token
}

// status returns the status of the cluster.
func (c *cluster) status(tb testing.TB) *limpetv1.GetClusterStatusResponse {
	tb.Helper()
	var status *limpetv1.GetClusterStatusResponse
	c.callAsAdmin(tb, "tell its status", func(ctx context.Context, a limpetv1.AdminClient) (err error) {
		status, err = a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{})
		return err
	})
	return status
}

// mustAcceptWrites fails the test unless each node accepts a write.
func (c *cluster) mustAcceptWrites(tb testing.TB) {
	tb.Helper()
	for node := range nodeCount {
		events := compat.NewEventsServiceClient(c.conn(tb, node))
		testkit.WaitFor(tb, nodeName(node)+" to take a write", func() bool {
			ctx, cancel := context.WithTimeout(withToken(context.Background(), c.adminToken), 5*time.Second)
			defer cancel()
			_, err := events.Push(ctx, &compat.PushEventRequest{Key: "still-there", Payload: "{}", EventTimestamp: timestamppb.Now()})
			return err == nil
		})
	}
}

// callAsAdmin makes a call with the admin token. It tries one node after the other until the call succeeds. If this
// takes too long, the test fails with an error that contains what.
func (c *cluster) callAsAdmin(tb testing.TB, what string, call func(context.Context, limpetv1.AdminClient) error) {
	tb.Helper()
	node := 0
	testkit.WaitFor(tb, "the cluster to "+what, func() bool {
		ctx, cancel := context.WithTimeout(withToken(context.Background(), c.adminToken), 5*time.Second)
		defer cancel()
		node++
		return call(ctx, limpetv1.NewAdminClient(c.conn(tb, node%nodeCount))) == nil
	})
}

// withToken returns a context for calls with a token. If the token is empty, the calls contain no token.
func withToken(ctx context.Context, token string) context.Context {
	if token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
}

func nodeName(node int) string { return "node-" + strconv.Itoa(node+1) }

func readLine(file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(text))
}
