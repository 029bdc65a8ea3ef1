//nolint:bodyclose // the fixture closes its connections at the end of the test
package port_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	prefix     = "/api/v1/port/shop/a/web"
	serverHost = "127.0.0.1:20417"
	grace      = 4 * time.Second
	// round is the longest time until the gateway notices a change.
	round = 300 * time.Millisecond
)

// fixture is a cluster of three nodes, whose clock follows the virtual time. It knows the class shop, which has the port web.
type fixture struct {
	t       *testing.T
	cluster *transporttest.Cluster
	node    *transporttest.Node // gets the requests
	token   string
	*caller
}

// inCluster runs a test in virtual time.
func inCluster(t *testing.T, test func(*fixture)) {
	t.Helper()
	testkit.Within(t, time.Hour, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{Nodes: 3, Decide: func(v state.View, _ state.Instant) []fsm.Command { return scheduler.Plan(v) }})
		f := &fixture{t: t, cluster: cluster, node: cluster.Nodes[0], token: cluster.Nodes[0].Token(t, auth.RoleClient)}
		go func() {
			const step = 50 * time.Millisecond
			for sleep(t.Context(), step) {
				cluster.Advance(step)
			}
		}()
		f.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "shop-free", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "free", Action: "shop-free:free"}},
		})
		f.putMethod("shop", limpetv1.LoadMethod)
		f.putMethod("shop", "work")
		f.caller = f.callerOf(f.node)
		test(f)
	})
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) putMethod(class, name string) {
	workflow, _ := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
		Name: class + "." + name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: name, Action: class + "." + name + ":" + name, Timeout: "1h", ScheduleTimeout: new("5m")}},
		ConcurrencyArr: []*compatv1.Concurrency{{
			Name: new("limpet.key." + class), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		}},
	})
	_, err := limpetv1.NewMemberClient(f.node.Client(f.t).Conn).PutClassWorkflow(f.t.Context(), &limpetv1.PutClassWorkflowRequest{Workflow: workflow})
	f.must(err)
}

func (f *fixture) key(name string) state.KeyID { return state.NewKeyID(f.cluster.Tenant, "shop", name) }

// traffic returns the reports about the key a, such as "n1 active".
func (f *fixture) traffic() string {
	synctest.Wait()
	b, ok := f.cluster.View().Binding(f.key("a"))
	if !ok || b.Traffic == nil {
		return ""
	}
	var reports []string
	for _, n := range b.Traffic.Nodes {
		reports = append(reports, string(n.Node)+map[bool]string{true: " active", false: " quiet"}[n.IsActive])
	}
	return strings.Join(reports, ", ")
}

func (f *fixture) wantTraffic(want string) {
	f.t.Helper()
	if got := f.traffic(); got != want {
		f.t.Fatalf("the cluster knows the traffic %q, want %q", got, want)
	}
}

func (f *fixture) wantMetric(series string, want float64) {
	f.t.Helper()
	synctest.Wait()
	if got := transporttest.MetricValue(f.t, f.node.Metrics, "limpet_port_"+series); got != want {
		f.t.Errorf("%s is %v, want %v", series, got, want)
	}
}

func (f *fixture) propose(cmd *limpetv1.Command) {
	f.t.Helper()
	if no := f.cluster.Propose(f.t, cmd).Refusal; no != nil {
		f.t.Fatal(no)
	}
}

func (f *fixture) drain(w *worker, limit time.Duration) {
	f.propose(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
		TenantId: string(f.cluster.Tenant), WorkerId: string(w.id), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Deadline: int64(limit), Actor: "test",
	}}})
}

func (f *fixture) revoke(token string) {
	claims, err := f.node.Verifier.Verify(token)
	f.must(err)
	f.propose(&limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{
		TenantId: string(f.cluster.Tenant), TokenId: claims.TokenID, Remaining: int64(time.Hour), Actor: "test",
	}}})
}

// worker is a worker of the class shop. By default, its servers answer with the worker's name, the key and the fence.
type worker struct {
	f      *fixture
	name   string
	id     state.WorkerID
	client *transporttest.Client

	loads, dials, openConns atomic.Int32
	// hasAPI adds the port api, which has the same server as web. apiConns is its part of openConns.
	hasAPI           atomic.Bool
	apiConns         atomic.Int32
	output           atomic.Pointer[string] // of the port web
	hasPublicAddress atomic.Bool

	mu        sync.Mutex
	instances map[string]int64 // fences by key
	// load runs before an instance accepts requests, and work after that, as the method work.
	load  func() error
	work  func()
	serve func(net.Conn)
	// answer replaces the answer to a stream, unless it is nil or returns nil.
	answer func(context.Context) *limpetv1.PortAnswer
}

func (w *worker) change(edit func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	edit()
}

// asProcess adds the header that identifies the worker's process.
func (w *worker) asProcess(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderIncarnation, w.name)
}

// startWorker starts a worker with a tunnel to the fixture's node. options are added to the label of its class.
func (f *fixture) startWorker(name string, options ...string) *worker {
	w := f.startWorkerWithoutTunnel(name, options...)
	w.mustOpenTunnel(f.node)
	return w
}

func (f *fixture) startWorkerWithoutTunnel(name string, options ...string) *worker {
	w := &worker{f: f, name: name, client: f.cluster.Nodes[2].Client(f.t), instances: map[string]int64{}}
	f.must(w.register(&limpetv1.PortOptions{}, options...))
	stream, err := w.client.Dispatcher.ListenV2(w.asProcess(f.t.Context()), &compat.WorkerListenRequest{WorkerId: string(w.id)})
	f.must(err)
	go func() {
		for task, err := stream.Recv(); err == nil; task, err = stream.Recv() {
			if task.GetActionType() == compat.ActionType_START_STEP_RUN {
				go w.run(task)
			}
		}
	}()
	synctest.Wait()
	return w
}

func (w *worker) register(ports *limpetv1.PortOptions, options ...string) error {
	header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: []*limpetv1.WorkerClass{{Space: "shop", Ports: ports}}})
	ctx := metadata.AppendToOutgoingContext(w.asProcess(w.f.t.Context()), limpetv1.HeaderClasses, string(header))
	res, err := w.client.Dispatcher.Register(ctx, &compat.WorkerRegisterRequest{
		WorkerName: w.name, Actions: []string{"shop.limpet-load:limpet-load", "shop.work:work", "shop-free:free"}, SlotConfig: map[string]int32{"default": 1000},
		Labels: map[string]*compat.WorkerLabels{"limpet.key.shop": {StrValue: new(strings.Join(append(options, "free=shop-free state=memory"), " "))}},
	})
	w.id = state.WorkerID(res.GetWorkerId())
	return err
}

func (w *worker) run(task *compat.AssignedAction) {
	report := func(kind compat.StepActionEventType, payload string) {
		_, err := w.client.Dispatcher.SendStepActionEvent(w.asProcess(w.f.t.Context()), &compat.StepActionEvent{
			WorkerId: string(w.id), JobId: task.GetJobId(), JobRunId: task.GetJobRunId(), TaskId: task.GetTaskId(),
			TaskRunExternalId: task.GetTaskRunExternalId(), ActionId: task.GetActionId(), EventType: kind, EventPayload: payload,
			RetryCount: new(task.GetRetryCount()),
		})
		if err != nil && w.f.t.Context().Err() == nil {
			w.f.t.Log("report:", err)
		}
	}
	report(compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, "")
	view := w.f.cluster.View()
	held := view.MustTaskRun(state.TaskRunID(task.GetTaskRunExternalId()))
	key := view.MustRun(held.Run).Sticky.ID.Key()
	w.mu.Lock()
	load, work, isLoaded := w.load, w.work, w.instances[key] == held.Fence
	w.mu.Unlock()
	switch {
	case task.GetActionId() == "shop-free:free":
		w.change(func() { delete(w.instances, key) })
	case !isLoaded:
		w.loads.Add(1)
		if load != nil {
			if err := load(); err != nil {
				report(compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, err.Error())
				return
			}
		}
		w.change(func() { w.instances[key] = held.Fence })
	}
	if task.GetActionId() == "shop.work:work" {
		work()
	}
	report(compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, "{}")
}

// workerTunnel is the worker's end of a tunnel.
type workerTunnel struct {
	*tunnel.Session
	node string
}

func (w *worker) openTunnel(ctx context.Context, node *transporttest.Node, token string, first *limpetv1.TunnelData) (*workerTunnel, error) {
	ctx, cancel := context.WithCancel(ctx)
	w.f.t.Cleanup(cancel)
	stream, err := limpetv1.NewMemberClient(node.Dial(w.f.t, token)).OpenTunnel(ctx)
	if err != nil {
		return nil, err
	}
	if first != nil {
		_ = stream.Send(first) // Recv returns the error
	}
	greeting, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	session, err := tunnel.NewAcceptor(tunnel.NewConn(stream, cancel))
	if err != nil {
		return nil, err
	}
	go func() { _ = session.Serve(w.handle) }() //nolint:contextcheck // the session has its own context
	synctest.Wait()
	return &workerTunnel{session, greeting.GetNode()}, nil
}

func (w *worker) mustOpenTunnel(node *transporttest.Node) *workerTunnel {
	w.f.t.Helper()
	opened, err := w.openTunnel(w.asProcess(w.f.t.Context()), node, w.f.cluster.Token, &limpetv1.TunnelData{WorkerId: string(w.id)})
	w.f.must(err)
	return opened
}

func (w *worker) handle(ctx context.Context, r *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
	w.dials.Add(1)
	w.mu.Lock()
	fence, serve, replace := w.instances[r.GetKey()], w.serve, w.answer
	w.mu.Unlock()
	if replace != nil {
		if answer := replace(ctx); answer != nil {
			return answer, nil
		}
	}
	answer := &limpetv1.PortAnswer{Ports: []*limpetv1.PortStatus{{Name: "web", Number: 20417, GraceMs: grace.Milliseconds(), HasPublicAddress: w.hasPublicAddress.Load()}}}
	if w.hasAPI.Load() {
		answer.Ports[0].Connections = w.openConns.Load() - w.apiConns.Load()
		answer.Ports = append(answer.Ports, &limpetv1.PortStatus{Name: "api", Connections: w.apiConns.Load(), GraceMs: grace.Milliseconds()})
	}
	if output := w.output.Load(); output != nil && r.GetWithOutput() {
		answer.Ports[0].Output = *output
	}
	isAPI := w.hasAPI.Load() && r.GetPort() == "api"
	switch {
	case fence != r.GetFence() || r.GetSpace() != "shop" || r.GetWorkerId() != string(w.id):
		return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE}, nil
	case r.GetPort() == "":
		answer.Outcome = limpetv1.PortAnswer_DESCRIBED
		return answer, nil
	case r.GetPort() != "web" && !isAPI:
		answer.Outcome = limpetv1.PortAnswer_UNKNOWN_PORT
		return answer, nil
	}
	if serve == nil {
		serve = eachRequest(func(c *serverSide) { c.answer(fmt.Sprintf("%s %s", w.name, r.GetKey())) })
	}
	ours, its := newConnPair() //nolint:contextcheck // the dial can't block
	w.openConns.Add(1)
	if isAPI {
		w.apiConns.Add(1)
	}
	go func() {
		defer w.openConns.Add(-1)
		if isAPI {
			defer w.apiConns.Add(-1)
		}
		defer func() { _ = its.Close() }()
		serve(its)
	}()
	answer.Outcome = limpetv1.PortAnswer_CONNECTED
	return answer, ours
}

// newConnPair returns the ends of a connection with small buffers.
func newConnPair() (client, server net.Conn) {
	l := bufconn.Listen(16 << 10)
	accepted := make(chan net.Conn)
	go func() {
		conn, _ := l.Accept()
		accepted <- conn
	}()
	client, _ = l.DialContext(context.Background())
	return client, <-accepted
}

// serverSide is one request at a server, which writes its answer byte by byte.
type serverSide struct {
	*http.Request
	conn   net.Conn
	reader *bufio.Reader
}

func (c *serverSide) write(text string) { _, _ = io.WriteString(c.conn, text) }

func (c *serverSide) answer(body string, headers ...string) {
	c.write(fmt.Sprintf("HTTP/1.1 200 OK\r\n%sContent-Length: %d\r\n\r\n%s", headerLines(headers), len(body), body))
}

// awaitEnd returns when the node has closed the connection.
func (c *serverSide) awaitEnd() { _, _ = io.Copy(io.Discard, c.reader) }

func headerLines(headers []string) string { return strings.Join(append(headers, ""), "\r\n") }

func eachRequest(handle func(*serverSide)) func(net.Conn) {
	return func(conn net.Conn) {
		reader := bufio.NewReader(conn)
		for r, err := http.ReadRequest(reader); err == nil; r, err = http.ReadRequest(reader) {
			handle(&serverSide{r, conn, reader})
		}
	}
}

func (w *worker) setServer(handle func(*serverSide)) {
	w.change(func() { w.serve = eachRequest(handle) })
}

const (
	upgradeAnswer = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
	eventsAnswer  = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
	goingAway     = "\x88\x02\x03\xe9"
)

// setUsualServer starts a server with an echo at /socket, a silent stream at /events, no answer at /never, and a late one at /late.
func (w *worker) setUsualServer() {
	w.setServer(func(c *serverSide) {
		switch c.URL.Path {
		case "/socket":
			c.write(upgradeAnswer + "\r\n")
			_, _ = io.Copy(c.conn, c.reader)
		case "/events":
			c.write(eventsAnswer + "2\r\nhi\r\n")
			c.awaitEnd()
		case "/never":
			c.awaitEnd()
		case "/late":
			sleep(w.f.t.Context(), grace/2)
			fallthrough
		default:
			c.answer(w.name)
		}
	})
}

// caller sends requests byte by byte to an HTTP server with the timeouts of a node.
type caller struct {
	f        *fixture
	listener transporttest.HTTPListener
}

func (f *fixture) callerOf(n *transporttest.Node) *caller {
	return f.callerFor(rest.New(rest.Config{Backend: n, Hub: n.Hub, Verifier: n.Verifier, Metrics: n.Metrics, Ports: n.Gateway}))
}

// callerWith returns a caller whose requests go straight to a gateway, for the key a.
func (f *fixture) callerWith(g *port.Gateway, to port.Request) *caller {
	return f.callerFor(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		to := to
		to.Key, to.Port, to.Path = f.key("a"), "web", strings.TrimPrefix(port.RawPath(r.URL), to.Prefix)
		w.Header().Set("Vary", "Preset")
		g.Forward(w, r, to)
	}))
}

func (f *fixture) callerFor(h http.Handler) *caller {
	c := &caller{f: f, listener: transporttest.ListenForHTTP(16 << 10)}
	server := netlimit.NewHTTP(h, hclog.NewNullLogger())
	go func() { _ = server.Serve(c.listener) }()
	f.t.Cleanup(func() { _ = server.Close() })
	return c
}

// callerSide is a connection to a node.
type callerSide struct {
	net.Conn
	f      *fixture
	reader *bufio.Reader
}

func (c *caller) connect() *callerSide {
	conn, err := c.listener.DialContext(c.f.t.Context())
	c.f.must(err)
	c.f.t.Cleanup(func() { _ = conn.Close() })
	return &callerSide{conn, c.f, bufio.NewReader(conn)}
}

// send sends the headers of a request on a new connection. It adds the fixture's token, unless headers has one.
func (c *caller) send(method, target string, headers ...string) *callerSide {
	return c.connect().send(method, target, headers...)
}

func (c *callerSide) send(method, target string, headers ...string) *callerSide {
	lines := headerLines(headers)
	if !strings.Contains(lines, "Authorization:") {
		lines += "Authorization: Bearer " + c.f.token + "\r\n"
	}
	c.write(method + " " + target + " HTTP/1.1\r\nHost: node.test\r\n" + lines + "\r\n")
	return c
}

func (c *callerSide) write(text string) { _, _ = io.WriteString(c.Conn, text) }

// head waits for the headers of the next answer.
func (c *callerSide) head() *http.Response {
	c.f.t.Helper()
	answer, err := http.ReadResponse(c.reader, nil)
	c.f.must(err)
	return answer
}

// want waits for the next answer. It must have the status, the error of Limpet (or ""), and the text in its body.
func (c *callerSide) want(status int, reason, text string) *http.Response {
	c.f.t.Helper()
	answer := c.head()
	body, err := io.ReadAll(answer.Body)
	if got := answer.Header.Get(port.ErrorHeader); err != nil || answer.StatusCode != status || got != reason || !strings.Contains(string(body), text) {
		c.f.t.Fatalf("got %d %s %q and the error %v, want %d %s with %q", answer.StatusCode, got, body, err, status, reason, text)
	}
	answer.Body = io.NopCloser(strings.NewReader(string(body)))
	return answer
}

func (c *callerSide) wantOK(text string) *http.Response {
	c.f.t.Helper()
	return c.want(http.StatusOK, "", text)
}

func (c *caller) get(path string, headers ...string) *callerSide {
	return c.send(http.MethodGet, prefix+path, headers...)
}

// openSocket opens a WebSocket to the usual server.
func (c *caller) openSocket() *callerSide {
	c.f.t.Helper()
	conn := c.get("/socket", "Connection: Upgrade", "Upgrade: websocket")
	conn.want(http.StatusSwitchingProtocols, "", "")
	return conn
}

// openEvents returns the body of the usual server's silent stream, after its first event.
func (c *caller) openEvents() io.Reader {
	c.f.t.Helper()
	body := c.get("/events").head().Body
	wantBytes(c.f.t, body, "hi")
	return body
}

func (c *callerSide) wantEcho(text string) {
	c.f.t.Helper()
	c.write(text)
	wantBytes(c.f.t, c.reader, text)
}

func wantBytes(t *testing.T, r io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(r, got); err != nil || string(got) != want {
		t.Fatalf("read %q and the error %v, want %q", got, err, want)
	}
}

// wantBroken waits for the end of a body, which must not look complete.
func wantBroken(t *testing.T, body io.Reader) {
	t.Helper()
	if rest, err := io.ReadAll(body); err == nil || len(rest) > 0 {
		t.Fatalf("the body ends with %q and the error %v, want only an error", rest, err)
	}
}
