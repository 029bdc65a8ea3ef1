package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// preview calls the service's action with the same name in each of its hooks and methods.
type preview struct {
	limpet.Stored[struct{ Edits int }]

	Web   limpet.Port
	API   limpet.Port `grace:"2m" address:"public"`
	Other limpet.Port `grace:"0s" port:"Debug_1"`

	service *previewService
}

func (p *preview) Load(ctx limpet.Context) error {
	p.service.instance.Store(p)
	return p.service.step(ctx, "load", p.Key)
}

func (p *preview) Save(ctx limpet.Context) error { return p.service.step(ctx, "save", p.Key) }
func (p *preview) Close() error                  { return p.service.step(nil, "close", p.Key) }

// previewService has a fake cluster for the calls, and holds the node's end of the worker's tunnel itself.
type previewService struct {
	*counterService

	cluster    *limpettest.Cluster
	work, peek *limpet.Method[struct{}, struct{}]
	tunnel     *nodetest.Tunnel
	instance   atomic.Pointer[preview]
}

func startPreviews(t *testing.T, opts ...limpet.Option) *previewService {
	t.Helper()
	var network nodetest.Network
	node := network.Start(t)
	toNode, err := network.Connect(t, node).Get()
	wantNoError(t, err)
	divert := func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		if method == limpetv1.Member_OpenTunnel_FullMethodName {
			return toNode.NewStream(ctx, desc, method)
		}
		return open(ctx, desc, conn, method, opts...)
	}
	s := &previewService{counterService: newCounterService(t)}
	s.cluster = limpettest.New(t, append(opts, s.logOption(), limpet.WithDialOptions(grpc.WithChainStreamInterceptor(divert)))...)
	class := limpet.NewClass(s.cluster.Client(), "preview", func() *preview { return &preview{service: s} }, limpet.ClassOptions{Keep: time.Hour, Saves: limpet.OnLeave})
	s.work = limpet.NewMethod(class, "work", func(p *preview, ctx limpet.Context, in struct{}) (struct{}, error) {
		return in, s.step(ctx, "work", p.Key)
	}, limpet.WithExecutionTimeout(10*time.Second))
	s.peek = limpet.NewMethod(class, "peek", func(p *preview, ctx limpet.Context, in struct{}) (struct{}, error) {
		return in, s.step(ctx, "peek", p.Key)
	}, limpet.WithShared())
	s.cluster.StartWorker(limpet.WithClasses(class), limpet.WithDrainTimeout(4*time.Second))
	s.tunnel = <-node.Tunnels
	return s
}

// on adds an action for the next call of a hook or method.
func (s *previewService) on(step string, action func(limpet.Context) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.actions[step] = append(s.actions[step], action)
}

// wantSteps checks the steps since its last call. It also works in real time.
func (s *previewService) wantSteps(want ...string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.steps, want) {
		s.t.Errorf("got the steps %q, want %q", s.steps, want)
	}
	s.steps = nil
}

// load calls the method with which nodes load a key.
func (s *previewService) load() error {
	_, err := limpet.NewCaller[any, any](s.cluster.Client(), "preview", limpetv1.LoadMethod).Call(s.t.Context(), "a", nil)
	return err
}

func (s *previewService) request(port string) *limpetv1.PortRequest {
	return &limpetv1.PortRequest{WorkerId: s.tunnel.WorkerID, Space: "preview", Key: "a", Fence: s.instance.Load().Fence, Port: port}
}

// describe returns the ports of the latest instance, or none if it admits no requests.
func (s *previewService) describe() []*limpetv1.PortStatus {
	_, answer, err := s.tunnel.Open(s.t.Context(), s.request(""))
	if err != nil {
		s.t.Error(err)
	}
	if answer.GetOutcome() != limpetv1.PortAnswer_DESCRIBED {
		return nil
	}
	return answer.GetPorts()
}

// wantPorts checks whether requests reach the latest instance, and whether its numbers are reserved.
func (s *previewService) wantPorts(when string, isReady, isReserved bool) {
	s.t.Helper()
	if got := len(s.describe()) > 0; got != isReady {
		s.t.Errorf("%s, requests reach the instance: %v", when, got)
	}
	if got := isReservedNumber(s.instance.Load().Web.Number()); got != isReserved {
		s.t.Errorf("%s, the number is reserved: %v", when, got)
	}
}

// isReservedNumber reports whether this process holds the UDP socket that reserves a number. A bind would also fail if another
// process has taken the number since.
func isReservedNumber(number int) bool {
	sockets, _ := os.ReadFile("/proc/self/net/udp")
	files, _ := os.ReadDir("/proc/self/fd")
	for line := range strings.Lines(string(sockets)) {
		if fields := strings.Fields(line); strings.HasSuffix(fields[1], fmt.Sprintf(":%04X", number)) {
			return slices.ContainsFunc(files, func(file os.DirEntry) bool {
				target, _ := os.Readlink("/proc/self/fd/" + file.Name())
				return target == "socket:["+fields[9]+"]"
			})
		}
	}
	return false
}

func TestPortsAreReadyFromTheEndOfLoadUntilTheFreeRun(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s := startPreviews(t)
		for step, isReady := range map[string]bool{"load": false, "work": true, "save": false, "close": false} {
			s.on(step, func(limpet.Context) error { s.wantPorts("in "+step, isReady, true); return nil })
		}
		wantNoError(t, s.load())
		var got []string
		for _, port := range s.describe() {
			got = append(got, fmt.Sprint(port.GetName(), " ", port.GetGraceMs(), " ", port.GetHasPublicAddress()))
		}
		if want := []string{"Debug_1 0 false", "api 120000 true", "web 30000 false"}; !slices.Equal(got, want) {
			t.Errorf("got the ports %q, want %q", got, want)
		}
		_, err := s.work.Call(t.Context(), "a", struct{}{})
		wantNoError(t, errors.Join(err, s.cluster.Release("preview", "a")))
		s.wantPorts("after the free run", false, false)
		s.wantSteps("load a", "work a", "save a", "close a")
	})
}

func TestFailedLoadClosesThePorts(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s := startPreviews(t)
		s.on("load", func(ctx limpet.Context) error { return s.instance.Load().Web.Start(ctx, limpet.Command{}) })
		wantText(t, fmt.Sprint(s.load()), `"web"`, "arguments")
		s.wantPorts("after a failed load", false, false)
		wantNoError(t, s.load())
		s.wantPorts("after the next load", true, true)
	})
}

func TestIdleInstanceClosesThePortsOfAKeyThatHasLeft(t *testing.T) {
	testkit.Within(t, 4*time.Second, func(t *testing.T) {
		s := startPreviews(t, intercept(func(request, reply any, send func() error) error {
			err := send()
			if r, ok := request.(*limpetv1.FindStaleKeysRequest); ok {
				proto.Merge(reply.(proto.Message), &limpetv1.FindStaleKeysResponse{Keys: r.GetKeys()}) //nolint:forcetypeassert // all replies are messages
			}
			return err
		}))
		s.on("close", func(limpet.Context) error { s.wantPorts("in close", false, true); return nil })
		wantNoError(t, s.load())
		time.Sleep(3 * time.Second)
		synctest.Wait()
		s.wantPorts("after the sweep", false, false)
		s.wantSteps("load a", "close a")
	})
}

func TestMethodThatNeverReturnsKeepsNoPort(t *testing.T) {
	for name, end := range map[string]func(*limpettest.Cluster){
		"release": func(c *limpettest.Cluster) { _ = c.Release("preview", "a") },
		"stop":    func(c *limpettest.Cluster) { _ = c.RestartWorker() },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				s, unblock := startPreviews(t), make(chan struct{})
				defer close(unblock)
				s.on("work", func(limpet.Context) error { <-unblock; return nil })
				if _, err := s.work.Call(t.Context(), "a", struct{}{}); err == nil {
					t.Fatal("the call has not timed out")
				}
				end(s.cluster)
				if isReservedNumber(s.instance.Load().Web.Number()) {
					t.Error("the port is still open")
				}
			})
		})
	}
}

// connect makes the loaded instance listen at a port, and connects to it through the tunnel.
func (s *previewService) connect(name string, port limpet.Port) (caller, server net.Conn) {
	s.t.Helper()
	listener, err := new(net.ListenConfig).Listen(s.t.Context(), "tcp", "127.0.0.1:"+strconv.Itoa(port.Number()))
	wantNoError(s.t, err)
	defer func() { _ = listener.Close() }()
	caller, _, err = s.tunnel.Open(s.t.Context(), s.request(name))
	wantNoError(s.t, err)
	server, err = listener.Accept()
	wantNoError(s.t, err)
	s.t.Cleanup(func() { _ = server.Close() })
	return caller, server
}

func TestFreeRunWaitsForOpenConnectionsBeforeSave(t *testing.T) {
	s := startPreviews(t)
	wantNoError(t, s.load())
	caller, server := s.connect("api", s.instance.Load().API)
	withoutGrace, itsServer := s.connect("Debug_1", s.instance.Load().Other)
	s.on("close", func(limpet.Context) error { // like http.Server.Shutdown
		_ = itsServer.SetDeadline(time.Now().Add(20 * time.Second))
		if _, err := io.ReadAll(itsServer); err != nil {
			t.Errorf("Close waits in vain for the end of a connection: %v", err)
		}
		return nil
	})
	released := make(chan error, 1)
	go func() { released <- s.cluster.Release("preview", "a") }()
	testkit.WaitFor(t, "the drain has begun", func() bool { return len(s.describe()) == 0 })

	_, writeErr := server.Write([]byte("end"))
	_, readErr := io.ReadFull(caller, make([]byte, len("end")))
	wantNoError(t, errors.Join(writeErr, readErr))
	s.wantSteps("load a")
	wantNoError(t, errors.Join(caller.Close(), <-released))
	s.wantSteps("save a", "close a")
	if _, err := io.ReadAll(withoutGrace); err == nil {
		t.Error("a connection that was cut has an orderly end")
	}
}

func TestOpenConnectionLeavesAStoppingWorkerTimeToSave_Release(t *testing.T) {
	s := startPreviews(t)
	wantNoError(t, s.load())
	s.connect("api", s.instance.Load().API)
	wantNoError(t, s.cluster.RestartWorker())
	s.wantSteps("load a", "save a", "close a")
}

// site has no method, and starts this test program as its server.
type site struct {
	limpet.Stored[struct{}]

	Web   limpet.Port
	Files limpet.Folder `sticky:"HARD"`
}

const siteKeyVariable = "LIMPET_TEST_SITE_KEY"

func (s *site) Load(ctx limpet.Context) error {
	program, err := os.Executable()
	if s.Key == "broken" {
		program = "no-such-program"
	}
	env := map[string]string{siteKeyVariable: fmt.Sprint(s.Key, " ", s.Files.IsNew())}
	return errors.Join(err, s.Web.Start(ctx, limpet.Command{Args: []string{program}, Dir: s.Files.Path(), Env: env}))
}

//nolint:gochecknoinits // the server must start instead of the tests
func init() {
	if text := os.Getenv(siteKeyVariable); text != "" {
		answer := func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/crash" {
				os.Exit(1)
			}
			_, _ = io.WriteString(w, text)
		}
		panic(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), http.HandlerFunc(answer)))
	}
}

func TestFakeRunsTheProcessOfAPortUntilItsInstanceEnds(t *testing.T) {
	cluster := limpettest.New(t)
	cluster.StartWorker(limpet.WithClasses(limpet.NewClass(cluster.Client(), "site", func() *site { return &site{} }, limpet.ClassOptions{})))
	createURL := func(class, key, port string) (string, error) {
		return cluster.Client().CreateURL(t.Context(), class, key, port, limpet.URLOptions{User: "ada"})
	}
	get := func(url string) string {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		wantNoError(t, err)
		request.Close = true
		res, err := http.DefaultClient.Do(request)
		if err != nil {
			return ""
		}
		defer func() { _ = res.Body.Close() }()
		body, _ := io.ReadAll(res.Body)
		return string(body)
	}
	want := "a true"
	for _, end := range []func() error{
		func() error { return cluster.Release("site", "a") }, cluster.RestartWorker, func() error { cluster.KillWorker(); return nil },
	} {
		url, err := createURL("site", "a", "web")
		wantNoError(t, err)
		if again, _ := createURL("site", "a", "web"); again != url || get(url) != want {
			t.Errorf("%s answers %q, want %q; the second URL is %s", url, get(url), want, again)
		}
		if wantNoError(t, end()); get(url) == want {
			t.Error("the server has outlived its instance")
		}
		want = "a false"
	}
	for want, names := range map[string][3]string{`["web"]`: {"site", "a", "api"}, `"shop"`: {"shop", "a", "web"}, "no-such-program": {"site", "broken", "web"}} {
		_, err := createURL(names[0], names[1], names[2])
		wantText(t, fmt.Sprint(err), want)
	}
}

func TestLoadForARequestHasTenMinutes(t *testing.T) {
	testkit.Within(t, 10*time.Minute, func(t *testing.T) {
		s := startPreviews(t)
		s.on("load", func(ctx limpet.Context) error {
			time.Sleep(10*time.Minute - time.Second)
			return ctx.Err()
		})
		wantNoError(t, s.load())
		s.wantPorts("after a slow load", true, true)
	})
}

func (s *previewService) startServer(ctx limpet.Context) error {
	program, err := os.Executable()
	return errors.Join(err, s.instance.Load().Web.Start(ctx, limpet.Command{Args: []string{program}, Env: map[string]string{siteKeyVariable: "a"}}))
}

// crashServer ends the server of the latest instance, and waits until the worker knows that.
func (s *previewService) crashServer() {
	s.t.Helper()
	web := s.instance.Load().Web
	c, err := new(net.Dialer).DialContext(s.t.Context(), "tcp", "127.0.0.1:"+strconv.Itoa(web.Number()))
	wantNoError(s.t, err)
	defer func() { _ = c.Close() }()
	_, err = io.WriteString(c, "GET /crash HTTP/1.0\r\n\r\n")
	wantNoError(s.t, err)
	testkit.WaitFor(s.t, "the end of the server", func() bool {
		output, err := web.Output(s.t.Context())
		return err == nil && strings.Contains(output, "has exited with status 1")
	})
}

func (s *previewService) call(method *limpet.Method[struct{}, struct{}]) {
	s.t.Helper()
	_, err := method.Call(s.t.Context(), "a", struct{}{})
	wantNoError(s.t, err)
}

func TestInstanceIsLoadedAgainAfterTheServerOfItsLoadHasEnded(t *testing.T) {
	s := startPreviews(t)
	s.on("load", s.startServer)
	wantNoError(t, s.load())
	s.wantSteps("load a")
	for _, next := range []struct {
		do    func()
		steps []string
	}{
		{func() { wantNoError(t, s.load()) }, nil},
		{func() { s.call(s.work) }, []string{"work a"}},
		{func() { s.call(s.peek) }, []string{"peek a"}},
	} {
		fence := s.instance.Load().Fence
		s.crashServer()
		s.wantPorts("without the server", false, true)
		s.on("load", s.startServer)
		next.do()
		s.wantSteps(append([]string{"save a", "close a", "load a"}, next.steps...)...)
		if s.wantPorts("after the reload", true, true); s.instance.Load().Fence <= fence {
			t.Errorf("the new instance has the fence %d, want more than %d", s.instance.Load().Fence, fence)
		}
	}

	s.on("work", s.startServer) // this start is an ordinary one
	s.call(s.work)
	s.crashServer()
	s.call(s.work)
	s.wantSteps("work a", "work a")
}

func TestReloadWaitsForTheRunningMethodAndForASave(t *testing.T) {
	s, began, stopped := startPreviews(t), make(chan struct{}), make(chan struct{})
	s.on("load", s.startServer)
	s.on("work", func(limpet.Context) error {
		close(began)
		<-stopped
		return nil
	})
	running, err := s.work.Start(t.Context(), "a", struct{}{})
	wantNoError(t, err)
	<-began
	s.crashServer()
	s.call(s.peek)
	close(stopped)
	_, err = running.Result(t.Context())
	wantNoError(t, err)
	s.wantSteps("load a", "work a", "peek a")

	s.on("save", failStep)
	s.on("save", failStep)
	wantText(t, fmt.Sprint(s.load()), "Save", "--discard-state")
	s.call(s.work)
	s.wantPorts("after a failed Save", false, true)
	wantNoError(t, s.load())
	s.wantSteps("save a", "save a", "work a", "save a", "close a", "load a")
}

func TestSharedCallFromBeforeTheLatestCommitCausesNoReload(t *testing.T) {
	var isNextLate atomic.Bool
	assigned, committed := make(chan struct{}), make(chan struct{})
	s := startPreviews(t, limpet.WithInterceptor(func(ctx context.Context, _ limpet.TaskInfo, next func(context.Context) error) error {
		if isNextLate.Swap(false) {
			close(assigned)
			<-committed
		}
		return next(ctx)
	}))
	s.on("load", s.startServer)
	wantNoError(t, s.load())
	isNextLate.Store(true)
	late, err := s.peek.Start(t.Context(), "a", struct{}{})
	wantNoError(t, err)
	<-assigned
	s.on("work", func(limpet.Context) error {
		s.instance.Load().State.Edits++
		return nil
	})
	s.call(s.work)
	s.crashServer()
	close(committed)
	_, err = late.Result(t.Context())
	wantNoError(t, err)
	s.call(s.peek)
	s.wantSteps("load a", "work a", "peek a", "save a", "close a", "load a", "peek a")
	if got := s.instance.Load().State.Edits; got != 1 {
		t.Errorf("the new instance has %d edits, want 1", got)
	}
}

// project has a server that works only while its folder has the file config.
type project struct {
	limpet.Stored[struct{}]

	Web   limpet.Port
	Files limpet.Folder `sticky:"HARD"`
}

func (p *project) Load(ctx limpet.Context) error {
	program, err := os.Executable()
	args := []string{"sh", "-c", `cat config && exec "$0"`, program}
	return errors.Join(err, p.Web.Start(ctx, limpet.Command{Args: args, Dir: p.Files.Path(), Env: map[string]string{siteKeyVariable: "a"}, NoWait: true}))
}

func TestMethodReadsTheOutputOfABrokenServerAndRepairsIt(t *testing.T) {
	cluster := limpettest.New(t)
	createURL := func(ctx context.Context) error {
		_, err := cluster.Client().CreateURL(ctx, "project", "a", "web", limpet.URLOptions{User: "ada"})
		return err
	}
	class := limpet.NewClass(cluster.Client(), "project", func() *project { return &project{} }, limpet.ClassOptions{})
	repair := limpet.NewMethod(class, "repair", func(p *project, ctx limpet.Context, _ struct{}) (string, error) {
		output, err := p.Web.Output(ctx)
		return output, errors.Join(err, createURL(ctx), os.WriteFile(p.Files.Path()+"/config", nil, 0o600))
	})
	cluster.StartWorker(limpet.WithClasses(class))
	wantText(t, fmt.Sprint(createURL(t.Context())), "cat: ", "status 1")
	wantNoError(t, cluster.Release("project", "a"))
	output, err := repair.Call(t.Context(), "a", struct{}{})
	wantNoError(t, err)
	wantText(t, output, "cat: ", "sh has exited with status 1\n")
	wantNoError(t, createURL(t.Context()))
}

func TestFakeDoesNotReloadAnInstanceWithAPort(t *testing.T) {
	type echo struct {
		limpet.Stored[struct{}]

		Web limpet.Port
	}
	testkit.Within(t, time.Second, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "echo", func() *echo { return &echo{} }, limpet.ClassOptions{})
		share := limpet.NewMethod(class, "share", func(e *echo, ctx limpet.Context, _ struct{}) (string, error) {
			return cluster.Client().CreateURL(ctx, "echo", e.Key, "web", limpet.URLOptions{User: "ada"})
		})
		cluster.StartWorker(limpet.WithClasses(class))
		urls := map[string]bool{}
		for range 3 {
			url, err := share.Call(t.Context(), "a", struct{}{})
			wantNoError(t, err)
			urls[url] = true
		}
		if len(urls) != 1 {
			t.Errorf("got the URLs %v, want one", urls)
		}
	})
}

func TestPortsOnTheWire(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		var declared limpetv1.WorkerClasses
		var actions []string
		var sent proto.Message
		record := func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			switch r := request.(type) {
			case *compat.WorkerRegisterRequest:
				header, _ := metadata.FromOutgoingContext(ctx)
				actions = r.GetActions()
				if err := proto.Unmarshal([]byte(header.Get(limpetv1.HeaderClasses)[0]), &declared); err != nil {
					return err
				}
			case *limpetv1.CreateTicketRequest:
				sent = r
			case *limpetv1.CreateUrlRequest:
				sent = r
				return status.Error(codes.Unimplemented, "an old node")
			}
			return invoke(ctx, method, request, reply, conn, opts...)
		}
		c := startPreviews(t, limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(record))).cluster.Client()
		want := &limpetv1.WorkerClasses{Classes: []*limpetv1.WorkerClass{{
			Space: "preview", Ports: &limpetv1.PortOptions{KeepMs: 3_600_000}, Stored: &limpetv1.StoredOptions{KeepMs: 3_600_000},
			SharedMethods: []string{"peek"},
		}}}
		if !proto.Equal(&declared, want) || !slices.Contains(actions, "preview.limpet-load:limpet-load:stored") {
			t.Errorf("the worker declares %v and the actions %q", &declared, actions)
		}

		_, err := c.CreateTicket(t.Context(), "preview", "a", limpet.TicketOptions{User: "ada", Ports: []string{"web"}})
		if !proto.Equal(sent, &limpetv1.CreateTicketRequest{Space: "preview", Key: "a", User: "ada", Ports: []string{"web"}}) || err != nil {
			t.Errorf("sent %v, and got the error %v", sent, err)
		}
		_, err = c.CreateURL(t.Context(), "preview", "a", "web", limpet.URLOptions{User: "ada", TTL: 7 * 24 * time.Hour})
		if !proto.Equal(sent, &limpetv1.CreateUrlRequest{Space: "preview", Key: "a", Port: "web", User: "ada", TtlMs: 604_800_000}) {
			t.Errorf("sent %v", sent)
		}
		wantText(t, fmt.Sprint(err), "upgrade")

		_, err = c.CreateURL(t.Context(), "Preview", "", "w-b", limpet.URLOptions{TTL: 169 * time.Hour})
		wantText(t, fmt.Sprint(err), `"Preview"`, `key is ""`, `"w-b"`, `User is ""`, "169h")
		_, err = c.CreateTicket(t.Context(), "preview", "a", limpet.TicketOptions{User: "ada", Ports: make([]string, 9)})
		wantText(t, fmt.Sprint(err), "9 names", "item 8 of Ports")
	})
}

func TestInvalidPortsAreRejected(t *testing.T) {
	type ports struct{ Web limpet.Port }
	c := limpettest.New(t).Client()
	for want, declare := range map[string]func(*limpet.Client) limpet.WorkerOption{
		`grace is "30"`: declareClass[struct {
			storesNothing
			Web limpet.Port `grace:"30"`
		}],
		`grace is "-1s"`: declareClass[struct {
			storesNothing
			Web limpet.Port `grace:"-1s"`
		}],
		`grace is "61m"`: declareClass[struct {
			storesNothing
			Web limpet.Port `grace:"61m"`
		}],
		`address is "": must be local or public`: declareClass[struct {
			storesNothing
			Web limpet.Port `address:""`
		}],
		`name is "my-web"`: declareClass[struct {
			storesNothing
			Web limpet.Port `port:"my-web"`
		}],
		`field WEB: another port also has the name "web"`: declareClass[struct {
			storesNothing
			ports
			WEB limpet.Port
		}],
		"field I: the class has too many ports": declareClass[struct {
			storesNothing
			A, B, C, D, E, F, G, H, I limpet.Port
		}],
		"is a pointer": declareClass[struct {
			storesNothing
			Web *limpet.Port
		}],
		"embedded pointer": declareClass[struct {
			storesNothing
			*ports
		}],
		"exported": declareClass[struct {
			storesNothing
			web limpet.Port
		}],
		`"limpet-load"`: func(c *limpet.Client) limpet.WorkerOption {
			type served struct {
				counter
				Web limpet.Port
			}
			class := limpet.NewClass(c, "served", func() *served { return &served{} }, limpet.ClassOptions{})
			limpet.NewMethod(class, limpetv1.LoadMethod, (*served).Add)
			return limpet.WithClasses(class)
		},
	} {
		_, err := limpet.NewWorker(c, "w", declare(c))
		wantText(t, fmt.Sprint(err), want)
	}
}

func TestPortWithoutAKeyHasNoNumber(t *testing.T) {
	wantText(t, fmt.Sprint(limpet.Port{}.Start(t.Context(), limpet.Command{Args: []string{"true"}})), "belongs to no key")
	_, err := limpet.Port{}.Output(t.Context())
	wantText(t, fmt.Sprint(err), "belongs to no key")
	defer func() { wantText(t, fmt.Sprint(recover()), "belongs to no key") }()
	_ = limpet.Port{}.Number()
}
