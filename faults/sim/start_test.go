package sim

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/limpet-dev/limpet/internal/testtools/nettest"
)

// A process that fails to start must close its endpoint. Otherwise, the endpoint would accept connections that no
// process serves, and the leader would wait for an answer long after the node has started again.
func TestFailedStartLeavesNoEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(&Plan{Nodes: 2}, nil)
		full := newDisk()
		full.setFault(diskFault{full: true})
		w.disks["n1"] = full
		if err := w.startNodeProcess("n1"); err == nil {
			t.Fatal("the node started with a full disk")
		}
		if conn, err := w.net.NewNodeEndpoint("n2").Dial(context.Background(), w.net.AddrOf("n1", peerPort)); !errors.Is(err, nettest.ErrRefused) {
			t.Errorf("dial returned %v, %v; want ErrRefused", conn, err)
		}
		w.shutDown()
	})
}
