//nolint:bodyclose // the fixture closes its connections at the end of the test
package port_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestOnlyTheWorkersProcessOpensItsTunnel(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorkerWithoutTunnel("w")
		own := &limpetv1.TunnelData{WorkerId: string(w.id)}
		stranger := f.node.TokenOf(f.t, f.cluster.AddTenant(f.t, "other"), auth.RoleWorker)
		for name, c := range map[string]struct {
			process, token string
			first          *limpetv1.TunnelData
			want           codes.Code
		}{
			"another process":  {"x", f.cluster.Token, own, codes.FailedPrecondition},
			"another tenant":   {"w", stranger, own, codes.NotFound},
			"a client":         {"w", f.token, own, codes.PermissionDenied},
			"an invalid ID":    {"w", f.cluster.Token, &limpetv1.TunnelData{WorkerId: "w"}, codes.InvalidArgument},
			"early data":       {"w", f.cluster.Token, &limpetv1.TunnelData{WorkerId: string(w.id), Data: []byte{0}}, codes.InvalidArgument},
			"a huge message":   {"w", f.cluster.Token, &limpetv1.TunnelData{Data: make([]byte, 1<<20)}, codes.InvalidArgument},
			"no first message": {"w", f.cluster.Token, nil, codes.Unavailable},
		} {
			_, err := w.openTunnel(metadata.AppendToOutgoingContext(f.t.Context(), limpetv1.HeaderIncarnation, c.process), f.node, c.token, c.first)
			if status.Code(err) != c.want {
				t.Errorf("%s: got the error %v, want %v", name, err, c.want)
			}
		}
		f.wantMetric("tunnels", 0)
		for range 16 {
			if got := w.mustOpenTunnel(f.node).node; got != "n1" {
				t.Fatalf("the node calls itself %q", got)
			}
		}
		<-w.mustOpenTunnel(f.node).Done()
		f.wantMetric("tunnels", 16)
	})
}

func TestTunnelEndsWithItsTokenOrItsWorker(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w, token := f.startWorkerWithoutTunnel("w"), f.node.Token(f.t, auth.RoleWorker)
		revoked, err := w.openTunnel(w.asProcess(f.t.Context()), f.node, token, &limpetv1.TunnelData{WorkerId: string(w.id)})
		f.must(err)
		kept := w.mustOpenTunnel(f.node)
		f.revoke(token)
		f.takes(0, time.Second, func() { <-revoked.Done() })
		f.get("/").wantOK("w a")

		f.cluster.LoseLease(f.t, w.id, "frozen")
		time.Sleep(5 * time.Second)
		f.wantMetric("tunnels", 1) // the worker can return
		for range 100 {
			f.cluster.Advance(time.Hour)
		}
		if _, exists := f.cluster.View().Worker(w.id); exists {
			t.Fatal("the cluster still has the lost worker")
		}
		f.takes(0, time.Second, func() { <-kept.Done() })
	})
}

func TestRequestWaitsForATunnel(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorkerWithoutTunnel("w")
		f.takes(port.MaxWait, port.MaxWait, func() { f.get("/").want(503, "UNAVAILABLE", "tunnel") })
		waiting := f.get("/")
		time.Sleep(10 * time.Second)
		w.mustOpenTunnel(f.node)
		f.takes(0, round, func() { waiting.wantOK("w a") })
		f.wantMetric("loads_total", 1)
	})
}

func TestRelayFollowsTheWorkersTunnel(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorkerWithoutTunnel("w")
		w.setUsualServer()
		f.cluster.Nodes[1].IsUnreachable.Store(true)
		first := w.mustOpenTunnel(f.cluster.Nodes[2])
		f.takes(0, 0, func() { f.openSocket().wantEcho("\x81\x02hi") })
		events := f.openEvents()
		f.get("/").wantOK("w") // leaves an idle connection
		f.takes(0, 0, func() {
			f.must(first.Close())
			wantBroken(f.t, events)
		})
		f.cluster.Nodes[1].IsUnreachable.Store(false)
		w.mustOpenTunnel(f.cluster.Nodes[1])
		f.takes(0, time.Second+round, func() { f.send("POST", prefix).wantOK("w") })
		if w.loads.Load() != 1 {
			t.Errorf("got %d loads, want 1", w.loads.Load())
		}
		f.wantTraffic("n1 active")
	})
}

func TestRequestPassesSilentRoutes(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		f.get("/").wantOK("w a")
		time.Sleep(3 * time.Second) // the idle connection ends
		w.mustOpenTunnel(f.cluster.Nodes[1])
		w.mustOpenTunnel(f.cluster.Nodes[2])
		var dials, abandoned atomic.Int32
		w.change(func() {
			w.answer = func(ctx context.Context) *limpetv1.PortAnswer {
				if dials.Add(1) <= 2 { // the node's own tunnel, and the first relay
					<-ctx.Done()
					abandoned.Add(1)
				}
				return nil
			}
		})
		f.takes(2*time.Second, 2*time.Second+round, func() { f.get("/").wantOK("w a") })
		synctest.Wait()
		if abandoned.Load() != 2 || w.openConns.Load() != 1 {
			f.t.Errorf("got %d abandoned dials and %d connections to the server, want 2 and 1", abandoned.Load(), w.openConns.Load())
		}
	})
}

func TestRegistrationChecksTheOptionsOfPorts(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := &worker{f: f, name: "w", client: f.node.Client(f.t)}
		const field = "header " + limpetv1.HeaderClasses + ": "
		transporttest.WantError(f.t, w.register(&limpetv1.PortOptions{KeepMs: -1}), transporttest.Invalid(field+"ports.keep_ms"))
		transporttest.WantError(f.t, w.register(transporttest.WithUnknownFields(&limpetv1.PortOptions{}, 99)), transporttest.Invalid(field+"space"))
	})
}
