package sim

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/rpc"
)

// sdkHandlers is the number of goroutines with which a node handles calls of SDKs.
const sdkHandlers = 8

// sdkMaxMessage is the size of the largest result that nodes send to SDKs, in bytes. It is small, so that a scenario can
// exceed it at little cost.
const sdkMaxMessage = 16 << 10

// sdkBackend is a node with the methods that the gRPC services for SDKs need.
type sdkBackend struct {
	*cluster.Node
	observer *observer
}

// RecordHeartbeat implements [clusterapi.Backend].
func (b sdkBackend) RecordHeartbeat(worker state.WorkerID) {
	b.Node.RecordHeartbeat(worker)
	b.observer.recordHeartbeat(string(b.Name()), string(worker))
}

// serveSDKs starts the gRPC server for SDKs on a node. The tokens, the error codes, and the limits for connections
// are the same as in the product.
func (w *world) serveSDKs(p *nodeProcess, log hclog.Logger) {
	if !w.plan.usesSDKs() {
		return
	}
	port, err := p.endpoint.Listen(":" + callPort)
	if err != nil {
		w.fail("node %s: %v", p.name, err)
		return
	}
	b := sdkBackend{p.node, w.observer}
	wall := func() time.Time { return w.observer.readWall(p.name) }
	p.sdkServer = grpcserver.NewServer(grpcserver.ServerConfig{
		Verifier: auth.NewVerifier(b.View, wall).WithLeaderClock(p.node.Wall), Metrics: w.metrics, Logger: log, EndStreams: p.hub.Shutdown, OutsideReason: p.node.Outside, HandlerGoroutines: sdkHandlers,
	})
	rpc.New(rpc.Config{Backend: b, Hub: p.hub, Metrics: w.metrics, Logger: log, MaxMessage: sdkMaxMessage}).Register(p.sdkServer)
	listener := netlimit.New(netlimit.Config{Logger: log}).Listener(port)
	w.background.Go(func() { _ = p.sdkServer.Serve(listener) }) // returns when the endpoint is closed
}

// stopSDKServer stops the gRPC server for SDKs. Calls in progress may continue for up to timeout.
func (p *nodeProcess) stopSDKServer(timeout time.Duration) {
	if p.sdkServer == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	p.sdkServer.Stop(ctx)
}

// startSDKClients starts the clients that use published SDKs.
func (w *world) startSDKClients() {
	if !w.plan.usesSDKs() {
		return
	}
	const long = 10 * 365 * 24 * time.Hour
	token, err := auth.Issue(w.runningProcess("n1").node.View(), nil, auth.Grant{Tenant: tenant, Role: auth.RoleSDK, Issued: time.Now(), TTL: long})
	if err != nil {
		w.fail("%v", err)
		return
	}
	w.token = token
	for host, name := range w.plan.SDKClients {
		w.clients.sdks[host] = w.newSDK(w.ctx, host, name)
	}
}
