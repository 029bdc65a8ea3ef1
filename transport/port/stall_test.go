//nolint:bodyclose // the fixture closes its connections at the end of the test
package port_test

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/transport/port"
)

func TestSmallNodeCutsTheLongestStalledConnections(t *testing.T) {
	inCluster(t, func(f *fixture) {
		const room, size = 16, 1 << 20
		g := port.New(port.Config{Backend: f.node, Hub: f.node.Hub, Metrics: f.node.Metrics, Logger: hclog.NewNullLogger(), Peers: f.node, Memory: 64 << 20})
		f.t.Cleanup(g.Stop)
		w, body := f.startWorkerWithoutTunnel("w"), strings.Repeat("x", size)
		w.mustOpenTunnel(f.cluster.Nodes[1])
		w.setUsualServer()
		ada := f.callerWith(g, port.Request{User: "ada", Prefix: prefix})
		socket := ada.openSocket()
		ada.openEvents()
		w.setServer(func(*serverSide) { sleep(f.t.Context(), time.Minute) })
		upload := ada.send("PUT", prefix, fmt.Sprint("Content-Length: ", 8*size))
		go upload.write(strings.Repeat(body, 8))
		time.Sleep(time.Second)

		w.setServer(func(c *serverSide) { c.answer(body) })
		var downloads []*callerSide
		for range room + 1 {
			downloads = append(downloads, ada.get("/"))
			time.Sleep(10 * time.Millisecond)
		}
		f.wantMetric("connections", room+4)
		f.takes(800*time.Millisecond, 1200*time.Millisecond, func() { upload.want(502, "CUT", "stalled") })
		time.Sleep(time.Minute)
		f.wantMetric("connections", room+2)
		for i, download := range downloads {
			if n, err := io.Copy(io.Discard, download.head().Body); (n == size && err == nil) != (i > 0) {
				t.Errorf("download %d has %d bytes and the error %v, want only the oldest to be cut", i, n, err)
			}
		}
		socket.wantEcho("idle connections aren't stalled")
	})
}

func TestStalledConnectionsOfOneUserDisplaceOnlyTheirOwn(t *testing.T) {
	inCluster(t, func(f *fixture) {
		const room, size = 16, 2 << 20
		g := port.New(port.Config{Backend: f.node, Hub: f.node.Hub, Metrics: f.node.Metrics, Logger: hclog.NewNullLogger(), Peers: f.node, Memory: 64 << 20})
		f.t.Cleanup(g.Stop)
		w := f.startWorkerWithoutTunnel("w")
		w.mustOpenTunnel(f.cluster.Nodes[1])
		w.setServer(func(c *serverSide) {
			if c.Method == "PUT" {
				c.awaitEnd()
			} else {
				c.answer(strings.Repeat("x", size))
			}
		})
		paused := f.callerWith(g, port.Request{User: "ada", Prefix: prefix}).get("/")
		time.Sleep(time.Second)
		bob := f.callerWith(g, port.Request{User: "bob", Prefix: prefix})
		for range 2 * room {
			bob.send("PUT", prefix, fmt.Sprint("Content-Length: ", size)) // and no byte of the body
		}
		time.Sleep(time.Second + 2*round)
		f.wantMetric("connections", room)
		if n, err := io.Copy(io.Discard, paused.head().Body); n != size || err != nil {
			t.Errorf("the paused download has %d bytes and the error %v, want all", n, err)
		}
		g.Stop()
		time.Sleep(2 * time.Second) // net/http lingers at connections with an unread body
	})
}
