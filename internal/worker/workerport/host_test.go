package workerport

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	if err == nil || slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(err.Error(), part) }) {
		t.Fatalf("got error %v, want one with %q", err, parts)
	}
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	if slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) }) {
		t.Fatalf("got %q, want a text with %q", text, parts)
	}
}

func inBackground[Result any](step func() Result) chan Result {
	result := make(chan Result, 1)
	go func() { result <- step() }()
	return result
}

func isReserved(number int) bool {
	r, err := bindUDP(number)
	return err != nil || r.Close() != nil
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(line)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// fixture is a ready instance on a host of its own. No time limit of the host ends during a test, unless the test lowers it.
type fixture struct {
	*Instance

	t   *testing.T
	dir string
	log *logBuffer
}

// newFixture opens the given ports, or else the port web.
func newFixture(t *testing.T, ports ...PortSpec) *fixture {
	t.Helper()
	if len(ports) == 0 {
		ports = []PortSpec{{Name: "web", Grace: time.Hour}}
	}
	f := &fixture{t: t, dir: t.TempDir(), log: &logBuffer{}}
	host := NewHost(slog.New(slog.NewTextHandler(f.log, nil)))
	limits := &host.timing
	limits.stopGrace, limits.closeTimeout = time.Hour, testkit.Patience
	limits.restorePatience, limits.listenPatience, limits.restartPatience = testkit.Patience, testkit.Patience, testkit.Patience
	var err error
	f.Instance, err = host.Open(Spec{Space: "class", Key: "key", Fence: 5, Ports: ports})
	must(t, err)
	f.Ready()
	t.Cleanup(func() {
		host.Kill()
		f.Close()
	})
	return f
}

func (f *fixture) request(port string) (*limpetv1.PortAnswer, net.Conn) {
	answer, c := f.host.Handle(f.t.Context(), &limpetv1.PortRequest{Space: "class", Key: "key", Fence: 5, Port: port})
	if c != nil {
		f.t.Cleanup(func() { _ = c.Close() })
	}
	return answer, c
}

func (f *fixture) connect(port string) net.Conn {
	f.t.Helper()
	answer, c := f.request(port)
	if answer.GetOutcome() != limpetv1.PortAnswer_CONNECTED || int(answer.GetPorts()[0].GetNumber()) != f.Number(port) {
		f.t.Fatalf("got %v, want a connection", answer)
	}
	return c
}

func (f *fixture) refusal(port string, want limpetv1.PortAnswer_Outcome) *limpetv1.PortAnswer {
	f.t.Helper()
	answer, c := f.request(port)
	if answer.GetOutcome() != want || c != nil {
		f.t.Fatalf("got %v, want %v and no connection", answer, want)
	}
	return answer
}

func (f *fixture) webStatus() *limpetv1.PortStatus {
	f.t.Helper()
	ports := f.refusal("", limpetv1.PortAnswer_DESCRIBED).GetPorts()
	return ports[slices.IndexFunc(ports, func(p *limpetv1.PortStatus) bool { return p.GetName() == "web" })]
}

// listen plays the instance's own code. Its connections wait in the listener's queue.
func (f *fixture) listen(port string) {
	f.t.Helper()
	listener, err := net.Listen("tcp4", f.port(port).address())
	must(f.t, err)
	f.t.Cleanup(func() { _ = listener.Close() })
}

func TestNames(t *testing.T) {
	for name, isValid := range map[string]bool{
		"web": true, "_Api_2": true, strings.Repeat("a", 32): true,
		"": false, strings.Repeat("a", 33): false, "a-b": false, "a/b": false, "wéb": false, "\xff": false,
	} {
		if err := CheckName(name); (err == nil) != isValid {
			t.Errorf("%q: got error %v", name, err)
		}
	}
}

func TestNumbersAreFreeAndDistinctAmongHosts(t *testing.T) {
	given := map[int]bool{}
	for range 300 { // with so many, a random choice alone would nearly always repeat one
		f := newFixture(t)
		number := f.Number("web")
		if given[number] || number < 20000 || number > 29999 {
			t.Fatalf("got the number %d twice, or outside the range", number)
		}
		given[number] = true
		f.listen("web")
		if !isTaken(checkTCP(number)) {
			t.Fatalf("the number %d counts as free beside a listener", number)
		}
	}
}

func TestNumberIsRestoredOnlyIfItIsFree(t *testing.T) {
	old := newFixture(t)
	old.listen("web")
	host := NewHost(slog.New(slog.DiscardHandler))
	host.timing.restorePatience = 0
	for want, ports := range map[string][]PortSpec{
		"again": {{Name: "web", Number: old.Number("web")}},
		"20000": {{Name: "web", Number: 22}},
		`"a-b"`: {{Name: "a-b"}},
		`"two"`: {{Name: "two"}, {Name: "two"}},
	} {
		_, err := host.Open(Spec{Ports: ports})
		wantError(t, err, want)
	}
	old.Close()
	newFixture(t, PortSpec{Name: "web", Number: old.Number("web")}).connect("web")
}

func TestRequestReachesOnlyItsReadyInstance(t *testing.T) {
	f := newFixture(t, PortSpec{Name: "web", Grace: time.Minute}, PortSpec{Name: "api"})
	f.host.timing.listenPatience = 0
	f.listen("web")
	loading, err := f.host.Open(Spec{Space: "class", Key: "key", Fence: 6, Ports: []PortSpec{{Name: "web"}}})
	must(t, err)
	defer loading.Close()
	for _, request := range []*limpetv1.PortRequest{
		{Space: "other", Key: "key", Fence: 5, Port: "web"},
		{Space: "class", Key: "other", Fence: 5, Port: "web"},
		{Space: "class", Key: "key", Fence: 4, Port: "web"},
		{Space: "class", Key: "key", Fence: 6, Port: "web"},
		{Space: "class", Key: "key", Fence: 6, Port: "unknown"},
		{Space: "class", Key: "key", Fence: 6},
	} {
		if got, c := f.host.Handle(t.Context(), request); got.GetOutcome() != limpetv1.PortAnswer_NO_INSTANCE || c != nil {
			t.Errorf("%v: got %v", request, got)
		}
	}
	f.connect("web")
	must(t, f.connect("web").Close())
	if got := f.webStatus(); got.GetConnections() != 1 || got.GetGraceMs() != 60_000 || got.GetProcess() != limpetv1.PortStatus_PROCESS_NONE {
		t.Errorf("got %v", got)
	}
	if got := f.refusal("Web", limpetv1.PortAnswer_UNKNOWN_PORT).GetPorts(); len(got) != 2 || got[0].GetName() != "api" {
		t.Errorf("got the ports %v", got)
	}
	if got := f.refusal("api", limpetv1.PortAnswer_FAILED).GetError(); !strings.Contains(got, f.port("api").address()) {
		t.Errorf("got the error %q, want one with the address", got)
	}
}

func TestRequestWaitsForALateListener(t *testing.T) {
	f := newFixture(t)
	answered := inBackground(func() *limpetv1.PortAnswer { answer, _ := f.request("web"); return answer })
	time.Sleep(10 * time.Millisecond) // usually enough for a refused dial; the test also passes without one
	f.listen("web")
	if got := <-answered; got.GetOutcome() != limpetv1.PortAnswer_CONNECTED {
		t.Errorf("got %v", got)
	}
}

func TestLateCloseLeavesASuccessorWithTheSameFence(t *testing.T) {
	f := newFixture(t)
	old := f.Instance
	var err error
	f.Instance, err = f.host.Open(Spec{Space: "class", Key: "key", Fence: 5, Ports: []PortSpec{{Name: "web"}}})
	must(t, err)
	f.Ready()
	f.listen("web")
	old.Close()
	f.connect("web")
}

func TestDrainWaitsForTheConnectionsOfEachPort(t *testing.T) {
	f := newFixture(t, PortSpec{Name: "long", Grace: time.Hour}, PortSpec{Name: "short", Grace: time.Millisecond})
	f.listen("long")
	f.listen("short")
	drain := func(ctx context.Context) chan bool {
		wait := f.BeginDrain(ctx)
		return inBackground(func() bool { wait(); return true })
	}

	wantCut := func(c net.Conn) {
		t.Helper()
		if _, err := c.Write([]byte("late")); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a write after the drain: got error %v, want %v", err, net.ErrClosed)
		}
	}

	first := f.connect("long")
	ctx, cancel := context.WithCancel(t.Context())
	drained := drain(ctx)
	f.refusal("long", limpetv1.PortAnswer_NO_INSTANCE)
	cancel()
	<-drained
	wantCut(first)

	f.Ready()
	long, short := f.connect("long"), f.connect("short")
	drained = drain(t.Context())
	f.Ready()
	<-drained
	_, err := long.Write([]byte("a drain that is given up cuts nothing"))
	must(t, err)
	second := f.connect("long")

	drained = drain(t.Context())
	must(t, second.Close())
	time.Sleep(20 * time.Millisecond) // longer than the short grace
	if len(drained) > 0 {
		t.Error("the drain has ended while a connection had time left")
	}
	must(t, long.Close())
	<-drained
	wantCut(short)
}

func TestCloseCutsConnectionsForGood(t *testing.T) {
	f := newFixture(t)
	f.listen("web")
	c := f.connect("web")
	wait := f.BeginDrain(t.Context())
	f.Close()
	wait()
	if _, err := io.ReadAll(c); !errors.Is(err, net.ErrClosed) {
		t.Errorf("got error %v, want %v", err, net.ErrClosed)
	}
	f.Ready()
	f.refusal("web", limpetv1.PortAnswer_NO_INSTANCE)
}
