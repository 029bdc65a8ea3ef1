// Package workergossip runs the ring of workers: a gossip network that nodes share with agents, companions and workers
// of the Go SDK.
//
// Anyone with a worker's token can get the key of this ring. So its messages never end a lease. They only name worker
// processes. Each process proves its name and its address with its own key, and the nodes ping it directly to find out
// whether it is alive.
package workergossip

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// Label is the memberlist label of this ring. Workers get it from the nodes.
const Label = "limpet"

const (
	roleNode   = "node"
	roleWorker = "worker" // an agent, a companion, or a worker of the Go SDK
	metaFormat = 1
	// maxPings is how many times a node pings a worker's process before it treats the process as silent. Each ping
	// waits for memberlist's probe timeout.
	maxPings = 3
	// maxFirstPings limits how many new processes are pinged at the same time. Unreachable ones must not delay the others.
	maxFirstPings = 32
	// joinInterval is the average pause between two searches for other nodes.
	joinInterval = 2 * time.Second
)

// Ring is this node's part of the gossip network that nodes share with workers.
type Ring struct {
	list     *memberlist.Memberlist
	table    *processTable
	metadata []byte
}

// Open starts the gossip with workers. port is shared with the gossip between nodes. mc contains the timing, the logger
// and the address. Open doesn't contact other members yet.
func Open(port *gossipnet.Port, keys *gossipnet.Keys, mc *memberlist.Config, version string) (*Ring, error) {
	id, err := gossipnet.NewIdentity()
	if err != nil {
		return nil, err
	}
	mc.Name = id.Name()
	addr, err := port.Ring(Label, keys, mc)
	if err != nil {
		return nil, err
	}
	said, err := proto.Marshal(&limpetv1.GossipMeta{Role: roleNode, Version: gossipnet.ShortVersion(version), Format: metaFormat})
	if err != nil {
		return nil, fmt.Errorf("encode gossip meta: %w", err)
	}
	r := &Ring{table: newTable(), metadata: id.Sign(addr, said)}
	mc.Delegate, mc.Events, mc.Alive = r, r.table, &gossipnet.Members{}
	if r.list, err = memberlist.Create(mc); err != nil {
		return nil, fmt.Errorf("start gossip with workers: %w", err)
	}
	return r, nil
}

// Close stops gossip without telling the other members.
func (r *Ring) Close() error { return r.list.Shutdown() }

// Join connects this node with the other nodes until ctx ends. nodes returns the gossip addresses of the living nodes.
func (r *Ring) Join(ctx context.Context, nodes func() []string) {
	for {
		known := r.table.addrs.Known()
		for _, addr := range nodes() {
			if !known[addr] {
				_, _ = r.list.Join([]string{addr}) // after an error, the next round tries again
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(joinInterval/2 + rand.N(joinInterval)): //nolint:gosec // a random pause needs no secure source
		}
	}
}

// PingNew pings each worker's process when it joins, until ctx ends. This shows whether the node can reach the process
// at all. If it can't, for example because of a firewall, later failed pings don't mean that the process is gone.
func (r *Ring) PingNew(ctx context.Context) {
	var pinging sync.WaitGroup
	defer pinging.Wait()
	slots := make(chan struct{}, maxFirstPings)
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.table.newProcesses:
		}
		for _, name := range r.table.takeUnpinged() {
			slots <- struct{}{}
			pinging.Go(func() {
				defer func() { <-slots }()
				for range maxPings {
					if ctx.Err() != nil || r.ping(name) {
						break
					}
				}
			})
		}
	}
}

// ping pings a worker's process directly, and reports whether it has answered.
func (r *Ring) ping(name string) bool {
	m, ok := r.table.get(name)
	if !ok {
		return false
	}
	if _, err := r.list.Ping(name, m.addr); err != nil {
		return false
	}
	r.table.setAnswered(name)
	return true
}

// HasMemberAt reports whether a member of this gossip network answers at an address. Members must have the key of the
// network.
func (r *Ring) HasMemberAt(addr string) bool { return AnswersAt(r.list, addr) }

// AnswersAt is like [Ring.HasMemberAt], for any gossip network.
func AnswersAt(list *memberlist.Memberlist, addr string) bool {
	at, err := net.ResolveUDPAddr("udp", addr)
	if err != nil {
		return false
	}
	for range maxPings {
		if _, err := list.Ping("", at); err == nil { // any member answers a ping without a name
			return true
		}
	}
	return false
}

// GoneFor reports whether a worker's process is dead or has left according to gossip, and for how long.
func (r *Ring) GoneFor(name string) (d time.Duration, isGone bool) {
	if m, ok := r.table.get(name); ok && m.state != processAlive {
		return time.Since(m.changedAt), true
	}
	return 0, false
}

// HasSeen reports whether gossip has named a worker's process, alive or not. A process behind a firewall can join, but then
// seems dead.
func (r *Ring) HasSeen(name string) bool {
	_, ok := r.table.get(name)
	return ok
}

// Reached reports whether a worker's process has ever answered this node.
func (r *Ring) Reached(name string) bool {
	m, _ := r.table.get(name)
	return m.hasAnswered
}

// Probe pings a worker's process and returns this node's result.
func (r *Ring) Probe(ctx context.Context, name string) limpetv1.ProbeAnswer_Verdict {
	m, ok := r.table.get(name)
	switch {
	case !ok:
		return limpetv1.ProbeAnswer_UNKNOWN
	case m.state == processLeft:
		return limpetv1.ProbeAnswer_LEFT
	}
	var answersOverTCP atomic.Bool
	for i := range maxPings {
		if ctx.Err() != nil {
			return limpetv1.ProbeAnswer_UNKNOWN
		}
		if i == 1 && m.hasAnswered {
			// UDP may be blocked by now. Join is the only exchange over TCP that memberlist offers. It doesn't say which member
			// has answered, and it ends after memberlist's timeout for TCP.
			go func() {
				_, err := r.list.Join([]string{m.addr.String()})
				answersOverTCP.Store(err == nil && !r.table.hasSuccessor(m))
			}()
		}
		if r.ping(name) {
			return limpetv1.ProbeAnswer_ALIVE
		}
	}
	if !m.hasAnswered || answersOverTCP.Load() {
		return limpetv1.ProbeAnswer_UNKNOWN
	}
	return limpetv1.ProbeAnswer_SILENT
}

// Count returns the number of worker processes that are alive, dead and left. deaths counts all reported deaths,
// including wrong ones.
func (r *Ring) Count() (inState [3]int64, deaths int64) { return r.table.count() }

// NodeMeta implements memberlist.Delegate.
func (r *Ring) NodeMeta(int) []byte { return r.metadata }

// NotifyMsg implements memberlist.Delegate. Members don't send such messages.
func (*Ring) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (*Ring) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (*Ring) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (*Ring) MergeRemoteState([]byte, bool) {}
