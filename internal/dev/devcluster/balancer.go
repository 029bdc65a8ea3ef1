package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

// health is the answer of a node to the last health check.
type health int

const (
	healthSilent  health = iota // no answer
	healthWaiting               // not ready, for example because the cluster has no leader
	healthReady
)

// balancer accepts connections to [Cluster.URL] and [Cluster.AnyGRPC], and passes each on to a node that is ready. It
// doesn't read the data, so TLS works as with the node itself.
type balancer struct {
	cluster *Cluster
	client  *http.Client // for health checks

	mu        sync.Mutex
	health    []health         // by node
	openConns map[net.Conn]int // the node of each open connection
}

// balancedPorts returns the port of the nodes for each port of the balancer.
func (d *Cluster) balancedPorts() map[int]int {
	ports := map[int]int{anyHTTPPort: httpPort, anyGRPCPort: 0}
	if d.Browsers {
		ports[anyBrowserPort] = browserPort
	}
	return ports
}

// Balance serves [Cluster.URL], [Cluster.AnyGRPC] and [Cluster.BrowserURL] until ctx ends. It returns when it listens; the
// nodes can start later.
func (d *Cluster) Balance(ctx context.Context) error {
	client, err := d.httpClient()
	if err != nil {
		return err
	}
	b := &balancer{cluster: d, client: client, health: make([]health, d.Nodes), openConns: map[net.Conn]int{}}
	for from, to := range d.balancedPorts() {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", d.addr(0, from))
		if err != nil {
			return fmt.Errorf("listen for calls to any node: %w", err)
		}
		context.AfterFunc(ctx, func() { _ = l.Close() })
		go b.acceptConns(ctx, l, to)
	}
	go b.watchHealth(ctx)
	return nil
}

// acceptConns passes all connections of a listener on to the same port of the nodes.
func (b *balancer) acceptConns(ctx context.Context, l net.Listener, port int) {
	const pause = 50 * time.Millisecond // after an error such as too many open files
	for {
		conn, err := l.Accept()
		switch {
		case err == nil:
			go b.forwardConn(ctx, conn, port)
		case errors.Is(err, net.ErrClosed):
			return
		default:
			time.Sleep(pause)
		}
	}
}

// forwardConn connects a caller with the first node that accepts the connection.
func (b *balancer) forwardConn(ctx context.Context, caller net.Conn, port int) {
	defer func() { _ = caller.Close() }()
	for _, n := range b.nodesByHealth() {
		if b.cluster.PID(n) == 0 { // a process that ends can still accept connections
			continue
		}
		const patience = time.Second
		node, err := (&net.Dialer{Timeout: patience}).DialContext(ctx, "tcp", b.cluster.addr(n, port))
		if err != nil {
			continue
		}
		b.mu.Lock()
		b.openConns[node] = n
		b.mu.Unlock()
		go func() {
			_, _ = io.Copy(node, caller)
			if tcp, ok := node.(*net.TCPConn); ok {
				_ = tcp.CloseWrite() // the node may still send its answer
			}
		}()
		_, _ = io.Copy(caller, node)
		b.mu.Lock()
		delete(b.openConns, node)
		b.mu.Unlock()
		_ = node.Close()
		return
	}
}

// nodesByHealth returns the nodes in the order in which callers try them: the healthiest first, and the first node
// before others that are equally healthy.
func (b *balancer) nodesByHealth() []int {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := make([]int, len(b.health))
	for n := range out {
		out[n] = n
	}
	slices.SortStableFunc(out, func(x, y int) int { return cmp.Compare(b.health[y], b.health[x]) })
	return out
}

// watchHealth checks the health of all nodes until ctx ends.
func (b *balancer) watchHealth(ctx context.Context) {
	const every = 500 * time.Millisecond
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		var checks sync.WaitGroup
		for n := range b.health {
			checks.Go(func() { b.check(ctx, n) })
		}
		checks.Wait()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// check asks a node whether it is ready. A node that doesn't answer, such as a frozen one, loses its connections, so
// that callers connect to another.
func (b *balancer) check(ctx context.Context, n int) {
	const patience = 3 * time.Second
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	found := healthSilent
	if serves, why := b.cluster.readyz(ctx, b.client, n); serves {
		found = healthReady
	} else if why != "" {
		found = healthWaiting
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.health[n] = found
	for conn, node := range b.openConns {
		if node == n && found == healthSilent {
			_ = conn.Close()
		}
	}
}
