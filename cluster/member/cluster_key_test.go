package member

import (
	"errors"
	"io"
	"log"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// While an operator replaces the cluster key, nodes have different primary keys. They must continue to exchange gossip.
func TestGossipContinuesDuringKeyRotation(t *testing.T) {
	next := []byte("fedcba9876543210fedcba9876543210")
	for _, purpose := range []string{purposeNodeRing, purposeWorkerRing} {
		t.Run(purpose, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var network memberlist.MockNetwork
				var lists []*memberlist.Memberlist
				var ports []*gossipnet.Port
				own := []*Keys{NewKeys(testKey, nil), NewKeys(testKey, nil)}
				for i, name := range []string{"a", "b"} {
					ring, err := own[i].ringKeys(purpose)
					if err != nil {
						t.Fatal(err)
					}
					mc := memberlist.DefaultLANConfig()
					mc.Name, mc.Logger = name, log.New(io.Discard, "", 0)
					ports = append(ports, gossipnet.Share(network.NewTransport(name), nil))
					if _, err := ports[i].Ring("test", ring, mc); err != nil {
						t.Fatal(err)
					}
					list, err := memberlist.Create(mc)
					if err != nil {
						t.Fatal(err)
					}
					lists = append(lists, list)
				}
				meet := func() error {
					_, err := lists[0].Join([]string{lists[1].LocalNode().Address()})
					return err
				}
				set := func(i int, primary []byte, others ...[]byte) {
					if err := own[i].Set(primary, others); err != nil {
						t.Fatal(err)
					}
				}
				set(0, testKey, next)
				set(1, next, testKey)
				if err := meet(); err != nil {
					t.Errorf("join a node with another primary key: %v", err)
				}
				set(1, next)
				if err := meet(); err == nil {
					t.Error("joined a node whose key isn't accepted any more")
				}
				for _, list := range lists {
					_ = list.Shutdown()
				}
				time.Sleep(time.Minute) // memberlist does not wait for its own goroutines
				for _, p := range ports {
					if err := p.Close(); err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}

// A host that refuses the cluster key may be a stranger at an old address in `join`. It must not stop a healthy node.
func TestKeyMismatchIsReliableOnlyForNewNode(t *testing.T) {
	for name, c := range map[string]struct {
		expect int
		alone  bool
	}{"leader": {1, false}, "new node": {3, true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestCluster(t)
				stranger := &fakeTransport{cluster: b, port: 999, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn), closed: make(chan struct{})}
				b.transports[stranger.addr()] = stranger
				go func() {
					for {
						select {
						case conn := <-stranger.streams:
							go func() { // the host reads for a while and closes the connection
								_ = conn.SetReadDeadline(time.Now().Add(time.Second))
								_, _ = io.Copy(io.Discard, conn)
								_ = conn.Close()
							}()
						case <-stranger.closed:
							return
						}
					}
				}()
				p := b.startNode("node-1", c.expect, state.NewestLevel)
				time.Sleep(5 * time.Minute)
				if by, alone := p.KeyMismatch(); by == "" || alone != c.alone {
					t.Errorf("got a refusal by %q of a new node: %t, want %t", by, alone, c.alone)
				}
				b.close()
				close(stranger.closed)
			})
		})
	}
}

func TestCheckKeys(t *testing.T) {
	key := func(n int) []byte { return make([]byte, n) }
	for _, c := range []struct {
		primary []byte
		others  [][]byte
		dev     bool
		wrong   string // the invalid setting, or "" if all keys are valid
	}{
		{key(16), nil, false, ""},
		{key(24), [][]byte{key(32), key(16)}, false, ""},
		{key(17), nil, false, "ClusterKey"},
		{nil, nil, false, "ClusterKey"},
		{nil, nil, true, ""},
		{nil, [][]byte{key(16)}, true, "ClusterKey"},
		{key(8), nil, true, "ClusterKey"},
		{key(32), [][]byte{key(32), key(33)}, false, "OldKeys[1]"},
	} {
		var wrong *configcheck.Error
		if err := CheckKeys(c.primary, c.others, c.dev); errors.As(err, &wrong) != (c.wrong != "") || (wrong != nil && wrong.Field != c.wrong) {
			t.Errorf("primary key of %d bytes, %d other keys, dev %v: got %v, want an error for %q", len(c.primary), len(c.others), c.dev, err, c.wrong)
		}
	}
	if a, b := Fingerprint(key(16)), Fingerprint(key(32)); a == b || len(a) != 8 || a != Fingerprint(key(16)) {
		t.Errorf("got fingerprints %q and %q, want two different ones of 8 characters", a, b)
	}
}
