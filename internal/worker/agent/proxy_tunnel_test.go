package agent

import (
	"bytes"
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

func TestTunnelHasAConnectionOfItsOwnAndFollowsAFailover(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newTestBed(t)
		if _, err := b.program.Register(t.Context(), &compat.WorkerRegisterRequest{WorkerName: "w"}); err != nil {
			t.Fatal(err)
		}
		connections := b.nodes[0].Connections.Load()
		set, err := nodes.New([]string{b.addr}, insecure.NewCredentials(), b.network.DialOption())
		if err != nil {
			t.Fatal(err)
		}
		page := bytes.Repeat([]byte("0123456789"), 200_000)
		var program sync.WaitGroup
		t.Cleanup(program.Wait)
		program.Go(func() {
			member.Tunnels{
				Nodes: set, Headers: []string{"authorization", "bearer t", limpetv1.HeaderIncarnation, "the program's"}, WorkerID: func() string { return "w1" },
				Handle: func(context.Context, *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
					near, server := net.Pipe()
					go func() { _, _ = server.Write(page); _ = server.Close() }()
					return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_CONNECTED}, near
				},
			}.Run(t.Context())
		})

		for i, node := range b.nodes {
			tunnel := <-node.Tunnels
			if got := tunnel.Header.Get(limpetv1.HeaderIncarnation); !slices.Equal(got, []string{"incarnation-1"}) {
				t.Errorf("the tunnel has the incarnation %q, want the agent's", got)
			}
			stream, _, err := tunnel.Open(t.Context(), &limpetv1.PortRequest{WorkerId: "w1"})
			if err != nil {
				t.Fatal(err)
			}
			if got, err := io.ReadAll(stream); !bytes.Equal(got, page) || err != nil {
				t.Errorf("read %d bytes and the error %v, want %d bytes", len(got), err, len(page))
			}
			if added := node.Connections.Load() - connections; i == 0 && added != 1 {
				t.Errorf("the tunnel has added %d connections, want 1", added)
			}
			node.Stop()
		}
	})
}
