package member

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// roleWorker is the gossip role of worker processes. metadataVersion is the version of the metadata that
// they publish.
const (
	roleWorker      = "worker"
	metadataVersion = 1
)

// gossip makes this process a member of the cluster's gossip.
type gossip struct {
	id      gossipnet.Identity
	addr    string
	port    *gossipnet.Port
	list    *memberlist.Memberlist
	keys    *gossipnet.Keys
	members gossipnet.Addresses
	meta    *limpetv1.GossipMeta
	leaving atomic.Bool
}

// openGossip starts gossip with the keys from the answer of a node. The caller must call leave or
// close.
func openGossip(cfg *Config, node string, res *limpetv1.GetNodesResponse) (*gossip, error) {
	g := &gossip{
		meta: &limpetv1.GossipMeta{Role: roleWorker, Version: gossipnet.ShortVersion(cfg.Version), ClusterId: res.GetClusterId(), Format: metadataVersion},
	}
	var err error
	if cfg.Identity != nil {
		g.id = *cfg.Identity
	} else if g.id, err = gossipnet.NewIdentity(); err != nil {
		return nil, err
	}
	if g.keys, err = gossipnet.NewKeys(res.GetGossipKeys()); err != nil {
		return nil, err
	}
	mc := memberlistConfig()
	mc.Name, mc.Delegate, mc.Alive, mc.Events = g.id.Name(), g, &gossipnet.Members{}, &g.members
	mc.Logger = log.New(slogWriter{cfg.Logger}, "", 0)
	if err = setAddresses(cfg, node, mc); err != nil {
		return nil, err
	}
	inner, err := gossipnet.Listen(mc.BindAddr, mc.BindPort, mc.Logger)
	if err != nil {
		return nil, err
	}
	g.port = gossipnet.Share(inner, func(from, why string) {
		cfg.Logger.Debug("refused gossip message", "from", from, "reason", why)
	})
	if g.addr, err = g.port.Ring(res.GetGossipLabel(), g.keys, mc); err == nil {
		g.list, err = memberlist.Create(mc)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start gossip on %s:%d: %w", mc.BindAddr, mc.BindPort, err), g.port.Close())
	}
	return g, nil
}

// memberlistConfig returns gossip settings that need little traffic. Workers check other members
// less often than nodes do. This is enough, because a node checks a worker at once when its
// connection breaks.
func memberlistConfig() *memberlist.Config {
	mc := memberlist.DefaultLANConfig()
	mc.ProbeInterval, mc.ProbeTimeout = time.Second, 300*time.Millisecond
	mc.GossipInterval, mc.GossipNodes = 200*time.Millisecond, 3
	mc.PushPullInterval = 30 * time.Second
	mc.TCPTimeout = 2 * time.Second
	mc.DeadNodeReclaimTime = time.Millisecond
	mc.HandoffQueueDepth = 256
	return mc
}

// setAddresses sets the addresses to listen on and to publish. By default, gossip listens on the
// local address from which the process reaches the node, because the node can probably reach that
// address.
func setAddresses(cfg *Config, node string, mc *memberlist.Config) error {
	bind := cfg.Bind
	if bind == "" {
		probe, err := net.Dial("udp", node) //nolint:noctx // UDP Dial sends nothing, it only looks up the route
		if err != nil {
			return fmt.Errorf("find the local address for connections to node %q: %w", node, err)
		}
		host, _, err := net.SplitHostPort(probe.LocalAddr().String())
		_ = probe.Close()
		if err != nil {
			return fmt.Errorf("find the local address for connections to node %q: %w", node, err)
		}
		bind = net.JoinHostPort(host, "0")
	}
	var err error
	if mc.BindAddr, mc.BindPort, err = splitHostPort("gossip address", bind); err != nil {
		return err
	}
	mc.AdvertisePort = mc.BindPort
	if cfg.Advertise != "" {
		mc.AdvertiseAddr, mc.AdvertisePort, err = splitHostPort("advertised gossip address", cfg.Advertise)
	}
	return err
}

func splitHostPort(what, addr string) (string, int, error) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, fmt.Errorf("%s %q: must be host:port: %w", what, addr, err)
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("%s %q: the port must be a number from 0 to 65535", what, addr)
	}
	if host == "" {
		host = "0.0.0.0"
	}
	return host, int(port), nil
}

// join connects to the gossip of the given nodes, unless this process already knows one of them as
// a gossip member.
func (g *gossip) join(list []*limpetv1.MemberNode) error {
	known := g.members.Known()
	var seeds []string
	for _, n := range list {
		if known[n.GetGossip()] {
			return nil
		}
		if n.GetGossip() != "" && n.GetAlive() {
			seeds = append(seeds, n.GetGossip())
		}
	}
	if len(seeds) == 0 {
		return nil
	}
	if _, err := g.list.Join(seeds); err != nil {
		return fmt.Errorf("join gossip at %v: %w", seeds, err)
	}
	return nil
}

// leave publishes that the process is leaving, and then stops gossip. Without this, the other
// members could not distinguish a leaving process from a dead one.
func (g *gossip) leave(ctx context.Context) error {
	g.leaving.Store(true)
	left := time.Second
	if end, ok := ctx.Deadline(); ok {
		left = min(left, max(time.Until(end)/2, time.Millisecond))
	}
	return errors.Join(g.list.UpdateNode(left), g.list.Leave(left), g.close())
}

func (g *gossip) close() error { return errors.Join(g.list.Shutdown(), g.port.Close()) }

// NodeMeta implements memberlist.Delegate.
func (g *gossip) NodeMeta(int) []byte {
	meta := proto.CloneOf(g.meta)
	meta.Leaving = g.leaving.Load()
	b, err := proto.Marshal(meta)
	if err != nil {
		return nil
	}
	return g.id.Sign(g.addr, b)
}

// NotifyMsg implements memberlist.Delegate. Limpet sends no such messages.
func (*gossip) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (*gossip) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (*gossip) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (*gossip) MergeRemoteState([]byte, bool) {}

// slogWriter writes the log lines of memberlist to a logger at level Debug.
type slogWriter struct{ log *slog.Logger }

// Write implements io.Writer.
func (w slogWriter) Write(line []byte) (int, error) {
	w.log.Debug("gossip: " + string(bytes.TrimSpace(line)))
	return len(line), nil
}
