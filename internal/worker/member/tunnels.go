package member

// A worker keeps one tunnel to each node that it can reach, so that a request needs no relay between nodes. It can't know which
// node an address leads to: a load balancer, an agent and a node's own address can all end at the same node. So each address has a
// loop of its own, and the node's first message decides whether the tunnel stays.
//
// A tunnel that works is never closed for a better one, nor because its address has left the list. That would cut its connections.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// tunnelCheckInterval is the time between looks at the worker's ID and the addresses of the nodes.
	tunnelCheckInterval = 200 * time.Millisecond
	// tunnelOpenTimeout limits the time until the node's first message.
	tunnelOpenTimeout = 10 * time.Second
	// maxTunnelPause limits the pause between tries while the worker has no tunnel. With a tunnel, the nodes can relay, and
	// addresses behind a load balancer may never answer, so maxSpareTunnelPause applies.
	maxTunnelPause      = time.Second
	maxSpareTunnelPause = 5 * time.Second
	// tunnelWarningDelay keeps the restart of a node out of the log.
	tunnelWarningDelay = 5 * time.Second
)

// Tunnels describes the tunnels through which nodes reach the ports of a worker's instances.
type Tunnels struct {
	Nodes *nodes.Set
	// Headers contains the names and values of the headers that each call needs, such as the worker's incarnation.
	Headers []string
	// WorkerID returns the ID of the worker's latest registration, or "" before the first one.
	WorkerID func() string
	// Handle answers the requests of the nodes.
	Handle tunnel.Handler
	Logger *slog.Logger
}

// Run keeps the tunnels open until ctx ends, and replaces them when the worker's ID changes. It returns when all are closed.
func (t Tunnels) Run(ctx context.Context) {
	if t.Logger == nil {
		t.Logger = slog.New(slog.DiscardHandler)
	}
	ctx = metadata.AppendToOutgoingContext(ctx, t.Headers...)
	for ctx.Err() == nil {
		if id := t.WorkerID(); id != "" {
			set := &tunnelSet{Tunnels: t, id: id, byNode: map[string]chan struct{}{}, failures: map[string]error{}}
			set.run(ctx)
		} else {
			pause(ctx, tunnelCheckInterval)
		}
	}
}

// tunnelSet has the tunnels of one registration.
type tunnelSet struct {
	Tunnels
	id string
	// dialled has the addresses whose loops are running as its keys.
	dialled sync.Map

	mu sync.Mutex
	// byNode has a channel for each open tunnel, which is closed when the tunnel has ended.
	byNode map[string]chan struct{}
	// failures has the latest error of each address since the latest tunnel was opened.
	failures map[string]error
}

// run starts a loop for each address, until ctx ends or the worker has another ID.
func (s *tunnelSet) run(ctx context.Context) {
	var loops sync.WaitGroup
	defer loops.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connectedAt, hasWarned := time.Now(), false
	for ; ctx.Err() == nil && s.WorkerID() == s.id; pause(ctx, tunnelCheckInterval) {
		for _, addr := range s.Nodes.Addrs() {
			if _, isDialled := s.dialled.LoadOrStore(addr, nil); !isDialled {
				loops.Go(func() { s.keepOpen(ctx, addr) })
			}
		}
		switch {
		case s.hasTunnel():
			if hasWarned {
				s.Logger.Info("requests can reach the ports of this worker again")
			}
			connectedAt, hasWarned = time.Now(), false
		case !hasWarned && time.Since(connectedAt) >= tunnelWarningDelay:
			hasWarned = true
			s.Logger.Warn("no request can reach the ports of this worker, because it has no tunnel to a node; still trying", "error", s.failure())
		}
	}
}

// keepOpen opens tunnels to an address, one after another, until ctx ends or the address has left the list.
func (s *tunnelSet) keepOpen(ctx context.Context, addr string) {
	defer s.dialled.Delete(addr)
	var backoff nodes.Backoff
	for slices.Contains(s.Nodes.Addrs(), addr) {
		openedAt, other, err := s.serve(ctx, addr)
		if other != nil {
			select {
			case <-other:
			case <-ctx.Done():
			}
		} else if ctx.Err() == nil {
			s.Logger.Debug("no tunnel for ports", "address", addr, "error", err)
			s.recordFailure(addr, err)
		}
		if !openedAt.IsZero() && time.Since(openedAt) >= maxTunnelPause {
			backoff.Reset()
		}
		maxPause := maxTunnelPause
		if s.hasTunnel() {
			maxPause = maxSpareTunnelPause
		}
		if !backoff.Wait(ctx, maxPause) {
			return
		}
	}
}

// serve opens one tunnel, and serves it until it ends. openedAt is zero if it wasn't opened. If the node already has a tunnel,
// serve returns at once, and other is closed when that tunnel has ended.
func (s *tunnelSet) serve(ctx context.Context, addr string) (openedAt time.Time, other <-chan struct{}, _ error) {
	conn, err := s.Nodes.DialTunnel(addr)
	if err != nil {
		return openedAt, nil, err
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(tunnelOpenTimeout, cancel)
	stream, node, err := s.open(ctx, limpetv1.NewMemberClient(conn))
	if !timeout.Stop() {
		err = fmt.Errorf("no answer within %v", tunnelOpenTimeout)
	}
	if err != nil {
		return openedAt, nil, err
	}
	if other = s.claimNode(node); other != nil {
		return openedAt, other, nil
	}
	defer s.releaseNode(node)
	session, err := tunnel.NewAcceptor(tunnel.NewConn(stream, cancel))
	if err != nil {
		return openedAt, nil, err
	}
	openedAt = time.Now()
	return openedAt, nil, session.Serve(s.handle) //nolint:contextcheck // the end of ctx ends the stream, and so the session
}

// handle passes on the requests for this registration. Fences repeat after a restore, so they alone identify no instance.
func (s *tunnelSet) handle(ctx context.Context, request *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
	if request.GetWorkerId() != s.id {
		return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE}, nil
	}
	return s.Handle(ctx, request)
}

// open exchanges the first messages, and returns the name of the node.
func (s *tunnelSet) open(ctx context.Context, client limpetv1.MemberClient) (_ tunnel.MessageStream, node string, _ error) {
	stream, err := client.OpenTunnel(ctx, grpc.ForceCodecV2(tunnel.Codec{CodecV2: encoding.GetCodecV2(proto.Name)}))
	if err != nil {
		return nil, "", err
	}
	if err := stream.Send(&limpetv1.TunnelData{WorkerId: s.id}); err != nil && !errors.Is(err, io.EOF) { // after io.EOF, Recv has the reason
		return nil, "", err
	}
	first, err := stream.Recv()
	return stream, first.GetNode(), err
}

// claimNode records a tunnel to a node, and returns nil. If the node has a tunnel, it returns that tunnel's channel instead.
func (s *tunnelSet) claimNode(node string) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ended, ok := s.byNode[node]; ok {
		return ended
	}
	s.byNode[node] = make(chan struct{})
	clear(s.failures)
	return nil
}

func (s *tunnelSet) releaseNode(node string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.byNode[node])
	delete(s.byNode, node)
}

func (s *tunnelSet) hasTunnel() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byNode) > 0
}

func (s *tunnelSet) recordFailure(addr string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failures[addr] = fmt.Errorf("%s: %w", addr, err)
}

// failure returns the errors of all addresses. One alone could hide a refusal behind an address that is never reachable.
func (s *tunnelSet) failure() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, addr := range slices.Sorted(maps.Keys(s.failures)) {
		err = errors.Join(err, s.failures[addr])
	}
	if err == nil {
		return errors.New("no node has answered yet")
	}
	return err
}
