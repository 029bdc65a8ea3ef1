package member

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

func TestGossipAddresses(t *testing.T) {
	for _, c := range []struct {
		listen, advertise string
		setPromise, tells string
		port, told        int
		wrong             string
	}{
		{":7072", "", "0.0.0.0", "", 7072, 7072, ""},
		{"localhost:7072", "", "127.0.0.1", "", 7072, 7072, ""},
		{"127.0.0.1:7072", "10.0.0.1:99", "127.0.0.1", "10.0.0.1", 7072, 99, ""},
		{"127.0.0.1:7072", "localhost:99", "127.0.0.1", "127.0.0.1", 7072, 99, ""},
		{"127.0.0.1", "", "", "", 0, 0, `"127.0.0.1"`},
		{"127.0.0.1:65536", "", "", "", 0, 0, `"127.0.0.1:65536"`},
		{"127.0.0.1:7072", "10.0.0.1", "", "", 0, 0, `"10.0.0.1"`},
	} {
		mc := &memberlist.Config{}
		err := setGossipAddresses(t.Context(), GossipConfig{Listen: c.listen, Advertise: c.advertise}, mc)
		if c.wrong != "" {
			if err == nil || !strings.Contains(err.Error(), c.wrong) {
				t.Errorf("%+v: got %v", c, err)
			}
			continue
		}
		if err != nil || mc.BindAddr != c.setPromise || mc.BindPort != c.port || mc.AdvertiseAddr != c.tells || mc.AdvertisePort != c.told {
			t.Errorf("%+v: got %v, listening on %s:%d and advertising %s:%d", c, err, mc.BindAddr, mc.BindPort, mc.AdvertiseAddr, mc.AdvertisePort)
		}
	}
}

// The metadata grows during the life of a node. Memberlist panics if the metadata doesn't fit.
func TestMetadataFitsAfterEveryRestart(t *testing.T) {
	lives := []struct {
		name   string
		change func(*limpetv1.GossipMeta)
	}{
		{"first start", func(*limpetv1.GossipMeta) {}},
		{"with a log", func(m *limpetv1.GossipMeta) { m.HasState = true }},
		{"in a cluster", func(m *limpetv1.GossipMeta) { m.ClusterId = uuid.NewString() }},
		{"upgraded", func(m *limpetv1.GossipMeta) { m.Version = "v1.100.1000-rc.100-1000-g0123456789ab-ö" }},
		{"leaving", func(m *limpetv1.GossipMeta) { m.Leaving = true }},
		{"left behind", func(m *limpetv1.GossipMeta) { m.LeftBehind = true }},
	}
	for size, wantStart := range map[int]bool{10: true, 160: true, 170: true, 180: true, 190: true, 198: true, 199: false, 500: false} {
		host := strings.Repeat("a", size-5) + ":7077"
		meta := &limpetv1.GossipMeta{
			Role: roleNode, PeerAddr: "10.0.0.1:7078", GrpcAddr: host, HttpAddr: host, Version: "v1", BootstrapExpect: 3, Level: 5,
		}
		for _, life := range lives {
			life.change(meta)
			err := checkAddresses(meta)
			if (err == nil) != wantStart || (err != nil && !errors.Is(err, errTooLong)) {
				t.Errorf("addresses of %d bytes, %s: got %v, want that the node starts: %v", size, life.name, err, wantStart)
			}
			b, err := encodeMeta(meta)
			if wantStart && (err != nil || len(b)+gossipnet.NodeProofSize > memberlist.MetaMaxSize) {
				t.Errorf("addresses of %d bytes, %s: got %d bytes of metadata: %v", size, life.name, len(b), err)
			}
		}
	}
}

// Memberlist panics if a node leaves after its shutdown. `limpet cluster leave` can run during a shutdown.
func TestLeaveGossipDuringShutdown(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(n *Nodes) error
		left bool // the other node learns that this node has left
	}{
		{"leave", (*Nodes).LeaveGossip, true},
		{"leave twice", func(n *Nodes) error { return errors.Join(n.LeaveGossip(), n.LeaveGossip()) }, true},
		{"leave, then close", func(n *Nodes) error { return errors.Join(n.LeaveGossip(), n.Close()) }, true},
		{"close, then leave", func(n *Nodes) error { return errors.Join(n.Close(), n.LeaveGossip()) }, false},
		{"close while it leaves", func(n *Nodes) error {
			left := make(chan error)
			go func() { left <- n.LeaveGossip() }()
			synctest.Wait()
			return errors.Join(n.Close(), <-left)
		}, true},
		{"close, then publish", func(n *Nodes) error {
			err := n.Close()
			n.Announce()
			return err
		}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestCluster(t)
				defer b.close()
				nodes := b.startCluster(2, state.NewestLevel)
				nodes[1].gossip.publish(func(m *limpetv1.GossipMeta) { m.Leaving = true })
				if err := c.do(nodes[1].Nodes); err != nil {
					t.Error(err)
				}
				time.Sleep(200 * time.Millisecond) // less time than gossip needs to notice a dead node
				if m, _ := nodes[0].Member("node-2"); (m.State == Left) != c.left {
					t.Errorf("got state %s on the other node, want left: %v", m.State, c.left)
				}
			})
		})
	}
}

func TestNodeWithLongAddressesDoesNotStart(t *testing.T) {
	_, err := openGossip(t.Context(), "node-1", GossipConfig{
		Keys: NewKeys(testKey, nil), Meta: &limpetv1.GossipMeta{GrpcAddr: strings.Repeat("a", memberlist.MetaMaxSize)}, Wall: time.Now, Log: hclog.NewNullLogger(),
	})
	if !errors.Is(err, errTooLong) {
		t.Errorf("got %v, want an error about the length", err)
	}
}

func TestOnlyMissingSeedsAreContacted(t *testing.T) {
	g := &gossip{addr: "127.0.0.1:1", seeds: []string{"127.0.0.1:1", "127.0.0.1:9", "a-name:9", "127.0.0.1:2"}, table: newTable("self", NewKeys(testKey, nil), nil)}
	if got := g.missingSeeds(); !slices.Equal(got, g.seeds[1:]) {
		t.Errorf("without members: got %q, want all other seeds", got)
	}
	g.table.NotifyJoin(gossipNode("node-2", &limpetv1.GossipMeta{})) // the node gossips at port 9
	if got := g.missingSeeds(); !slices.Equal(got, g.seeds[2:]) {
		t.Errorf("with node-2 alive: got %q, want all other seeds except node-2", got)
	}
	g.table.NotifyLeave(gossipNode("node-2", &limpetv1.GossipMeta{}))
	if got := g.missingSeeds(); !slices.Equal(got, g.seeds[1:]) {
		t.Errorf("with node-2 dead: got %q, want all other seeds", got)
	}
}

// After all seeds have moved, only the servers in Raft's configuration can reconnect the node with the others.
func TestServersMissingInGossipAreContacted(t *testing.T) {
	g := &gossip{addr: "10.0.0.4:7072", table: newTable("self", NewKeys(testKey, nil), nil)}
	if got := g.missingServerAddrs(); len(got) != 0 {
		t.Errorf("without a configuration: got %q, want none", got)
	}
	g.serverAddrs = func() []string { return []string{"10.0.1.1:7071", "10.0.1.1:7071", "10.0.0.4:7071", "node:7071", "?"} }
	if got, want := g.missingServerAddrs(), []string{"10.0.1.1:7072", "node:7072"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// multiError imitates the errors of memberlist.
type multiError []error

func (l multiError) Error() string          { return "2 errors occurred:\n\t* ..." }
func (l multiError) WrappedErrors() []error { return l }

// While a node waits for others, it must not fill its log with the same messages.
func TestRepeatedMessagesAreLoggedLessOften(t *testing.T) {
	var c logThrottle
	begin := time.Unix(1000, 0)
	var said []time.Duration
	for after := time.Duration(0); after < 20*time.Minute; after += time.Second {
		if c.shouldLog(begin.Add(after)) {
			said = append(said, after)
		}
	}
	want := []time.Duration{0, 5 * time.Second, 15 * time.Second, 35 * time.Second, 75 * time.Second, 155 * time.Second, 315 * time.Second, 615 * time.Second, 915 * time.Second}
	if !slices.Equal(said, want) {
		t.Errorf("got messages after %v, want %v", said, want)
	}
	list := multiError{errors.New("node-2 refuses"), errors.New("node-3 is silent")}
	if got := formatErrorsInOneLine(list); got != "node-2 refuses; node-3 is silent" {
		t.Errorf("got %q, want both errors in one line", got)
	}
	if got := formatErrorsInOneLine(errors.New("one")); got != "one" {
		t.Errorf("single error: got %q, want its text", got)
	}
}
