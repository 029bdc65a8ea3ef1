package member

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// tunnelWorker is a worker that runs Tunnels until the end of the test.
type tunnelWorker struct {
	id  atomic.Pointer[string]
	mu  sync.Mutex
	log strings.Builder
}

func startTunnels(t *testing.T, set *nodes.Set, id string) *tunnelWorker {
	t.Helper()
	w := &tunnelWorker{}
	w.id.Store(&id)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		Tunnels{
			Nodes: set, Headers: []string{limpetv1.HeaderIncarnation, "first"}, WorkerID: func() string { return *w.id.Load() },
			Handle: func(context.Context, *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
				return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_DESCRIBED}, nil
			},
			Logger: slog.New(slog.NewTextHandler(w, nil)),
		}.Run(t.Context())
	})
	synctest.Wait()
	return w
}

func (w *tunnelWorker) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(line)
}

func (w *tunnelWorker) wantLogged(t *testing.T, text string, want int) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if got := strings.Count(w.log.String(), text); got != want {
		t.Errorf("the log has %q %d times, want %d:\n%s", text, got, want, &w.log)
	}
}

// newTunnelAfter waits for a time, and returns the node's only new tunnel that is still open.
func newTunnelAfter(t *testing.T, wait time.Duration, node *nodetest.Node) *nodetest.Tunnel {
	t.Helper()
	time.Sleep(wait)
	synctest.Wait()
	var open []*nodetest.Tunnel
	for len(node.Tunnels) > 0 {
		if next := <-node.Tunnels; next.IsOpen() {
			open = append(open, next)
		}
	}
	if len(open) != 1 {
		t.Fatalf("the node has %d new tunnels, want 1", len(open))
	}
	return open[0]
}

func TestTunnelsFollowTheListOfNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network nodetest.Network
		a, b, c := network.Start(t), network.Start(t), network.Start(t)
		set := network.Connect(t, a, b)
		startTunnels(t, set, "w1")
		toA, toB := newTunnelAfter(t, 0, a), newTunnelAfter(t, 0, b)
		if toA.WorkerID != "w1" || !slices.Equal(toA.Header.Get(limpetv1.HeaderIncarnation), []string{"first"}) {
			t.Errorf("the tunnel has the worker %q and the headers %v", toA.WorkerID, toA.Header)
		}

		set.SetAddrs([]string{a.Addr, c.Addr})
		newTunnelAfter(t, tunnelCheckInterval, c)
		if !toB.IsOpen() {
			t.Error("a working tunnel was closed, because its address has left the list")
		}
		_ = toB.Close()
		time.Sleep(time.Minute)
		if len(b.Tunnels) > 0 {
			t.Error("the worker has dialled an address that has left the list")
		}
	})
}

func TestSecondAddressOfANodeWaitsUntilItsTunnelEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network nodetest.Network
		node := network.Start(t)
		set := network.Connect(t, node)
		set.SetAddrs([]string{network.AddAddress(node)})
		startTunnels(t, set, "w1")
		first := newTunnelAfter(t, 0, node)
		time.Sleep(time.Minute)
		if len(node.Tunnels) > 0 || !first.IsOpen() {
			t.Errorf("%d more tunnels were opened, and the first is open: %v", len(node.Tunnels), first.IsOpen())
		}
		_ = first.Close()
		newTunnelAfter(t, 50*time.Millisecond, node)
	})
}

func TestTunnelsBelongToOneRegistration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network nodetest.Network
		node := network.Start(t)
		w := startTunnels(t, network.Connect(t, node), "")
		if time.Sleep(time.Minute); len(node.Tunnels) > 0 {
			t.Fatal("a worker without an ID has opened a tunnel")
		}
		w.id.Store(new("w1"))
		old := newTunnelAfter(t, tunnelCheckInterval, node)
		w.id.Store(new("w2"))
		current := newTunnelAfter(t, tunnelCheckInterval, node)
		if old.IsOpen() || current.WorkerID != "w2" {
			t.Errorf("the old tunnel is open: %v; the new one has the worker %q", old.IsOpen(), current.WorkerID)
		}
		for id, want := range map[string]limpetv1.PortAnswer_Outcome{"w1": limpetv1.PortAnswer_NO_INSTANCE, "w2": limpetv1.PortAnswer_DESCRIBED} {
			if _, answer, err := current.Open(t.Context(), &limpetv1.PortRequest{WorkerId: id}); answer.GetOutcome() != want {
				t.Errorf("a request for %s got %v and the error %v, want %v", id, answer, err, want)
			}
		}
		w.wantLogged(t, "level=", 0)
	})
}

func TestOnlyALongLossOfAllTunnelsIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network nodetest.Network
		node := network.Start(t)
		set := network.Connect(t, node)
		_, silentAddr := network.Listen()
		set.SetAddrs([]string{"127.0.0.1:999", silentAddr})
		w := startTunnels(t, set, "w1")
		newTunnelAfter(t, time.Minute, node)

		node.Stop()
		time.Sleep(2 * time.Second)
		node = network.Restart(t, node)
		open := newTunnelAfter(t, maxTunnelPause, node)
		w.wantLogged(t, "level=", 0)

		node.FailCalls("OpenTunnel", slices.Repeat([]error{status.Error(codes.PermissionDenied, "wrong role")}, 30)...)
		_ = open.Close()
		newTunnelAfter(t, 31*maxTunnelPause, node)
		w.wantLogged(t, "level=WARN", 1)
		w.wantLogged(t, "wrong role", 1)
		w.wantLogged(t, "level=INFO", 1)
	})
}
