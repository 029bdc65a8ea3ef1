package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/cluster/conditions"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/schedules"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/session"
)

const tenant = "707d0855-80ab-4e1f-a156-f1c4546cbf52"

// Ports of a node for other nodes and for clients.
const (
	peerPort = "7078"
	callPort = "7077"
)

// Settings of the cluster. Leases and timeouts are shorter than by default, so that many of them expire within a
// minute.
const (
	leaseTTL        = 5 * time.Second
	leaseGrace      = 2 * time.Second
	scheduleTimeout = 15 * time.Second
	executeTimeout  = 6 * time.Second
	deliveryTimeout = 8 * time.Second
	softPatience    = 500 * time.Millisecond
)

// nodeProcess is one process of a node. A restarted node has a new process.
type nodeProcess struct {
	name string
	// supportedLevel is the newest level that the node's build supports.
	supportedLevel int
	endpoint       *nettest.Endpoint
	disk           *openDisk
	node           *cluster.Node
	hub            *session.Hub
	sdkServer      *grpcserver.Server // nil if no client or worker uses an SDK
	ctx            context.Context    //nolint:containedctx // ends with the process
	cancel         context.CancelFunc

	mu       sync.Mutex
	isClosed bool

	isolated bool           // guarded by world.mu
	calls    sync.WaitGroup // calls in progress
}

// beginCall reports whether the process accepts a new call. If it does, the caller must call endCall after the call.
func (p *nodeProcess) beginCall() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isClosed {
		p.calls.Add(1)
	}
	return !p.isClosed
}

func (p *nodeProcess) endCall() { p.calls.Done() }

// close refuses new calls, cancels the calls in progress and waits for them.
func (p *nodeProcess) close() {
	p.mu.Lock()
	p.isClosed = true
	p.mu.Unlock()
	p.cancel()
	p.calls.Wait()
}

// hubSink forwards the effects of log entries to the node's hub, which wakes the streams of workers and clients. The
// hub is created after the node, so hubSink waits until the hub is ready.
type hubSink struct {
	ready    chan struct{}
	hub      *session.Hub
	restored func()
}

// Wake implements [cluster.Sink].
func (s *hubSink) Wake(effects []fsm.Effect) {
	<-s.ready
	s.hub.Wake(effects)
}

// Reset implements [cluster.Sink].
func (s *hubSink) Reset() {
	<-s.ready
	s.restored()
	s.hub.Reset()
}

// startNodeProcess starts a new process for the node with the data on its disk. It does nothing if the node is running.
func (w *world) startNodeProcess(name string) error {
	defer w.lockNode(name)()
	w.mu.Lock()
	if w.processes[name] != nil || w.ctx.Err() != nil {
		w.mu.Unlock()
		return nil
	}
	d := w.disks[name]
	if d == nil {
		d = newDisk()
		w.disks[name] = d
	}
	w.mu.Unlock()
	p := &nodeProcess{name: name, supportedLevel: state.NewestLevel, endpoint: w.net.NewNodeEndpoint(name)}
	if w.hasOldBuild(name) {
		p.supportedLevel = w.plan.OldLevel
	}
	p.ctx, p.cancel = context.WithCancel(w.ctx)
	w.observer.recordStart(name)
	p.disk = d.open(func(l *raft.Log) { w.observer.recordWrite(name, l) })
	p.disk.onWriteEnd = func(l *raft.Log, isStored bool) { w.observer.recordWriteEnd(name, l, isStored) }
	p.disk.minDelay = w.plan.DiskDelay
	p.disk.crashSeed = w.plan.Seed + uint64(w.recorder.Since(time.Now()).Milliseconds())
	sink := &hubSink{ready: make(chan struct{}), restored: func() { w.observer.recordRestore(name, p.node.View()) }}
	cfg := w.nodeConfig(p)
	cfg.Sink = sink
	cfg.ValuesFS = &faultyFiles{
		FS: p.disk.values, disk: p.disk, onReceive: func() { w.recordValues(name, history.ValuesReceived) },
		onDamage: func() { w.background.Go(func() { w.checkDamage(p, sink.ready) }) },
	}
	cfg.OnIsolated = func(isolated bool) {
		<-sink.ready
		sink.hub.SetIsolated(isolated)
		w.setIsolated(p, isolated)
	}
	cfg.OnRepairing = func(isRepairing bool) {
		<-sink.ready
		sink.hub.SetRepairing(isRepairing)
	}
	var n *cluster.Node
	logs, err := p.disk.openLog()
	if err == nil {
		cfg.Stores = &logstore.Stores{Logs: logs, Stable: p.disk, Snapshots: p.disk}
		n, err = cluster.Open(w.ctx, cfg)
	}
	if err != nil {
		p.endpoint.Close()
		p.cancel()
		p.disk.endAccess(false)
		return fmt.Errorf("start %s: %w", name, err)
	}
	p.node = n
	if !n.View().ValuesID().IsZero() {
		w.recordValues(name, history.ValuesReopened)
	}
	p.hub = session.NewHub(session.Config{Backend: n, Metrics: w.metrics, Logger: cfg.Logger})
	sink.hub = p.hub
	close(sink.ready)
	w.serveSDKs(p, cfg.Logger)
	w.recorder.Add(history.Event{Kind: history.NodeStart, Node: name, Incarnation: n.Incarnation()})
	w.background.Go(func() { conditions.Run(p.ctx, n) })
	w.background.Go(func() { schedules.Run(p.ctx, n, cfg.Wall, cfg.Logger) })
	w.mu.Lock()
	w.processes[name] = p
	w.mu.Unlock()
	return nil
}

func (w *world) nodeConfig(p *nodeProcess) cluster.Config {
	cfg := cluster.DefaultConfig()
	cfg.Name, cfg.Dev, cfg.Version, cfg.Level = p.name, true, "sim", p.supportedLevel
	cfg.ClusterKey = []byte("0123456789abcdef")
	cfg.PeerListen, cfg.GossipListen = w.net.AddrOf(p.name, peerPort), w.net.AddrOf(p.name, nettest.GossipPort)
	cfg.Network = p.endpoint
	if slices.Contains(w.initialNodes, p.name) {
		cfg.BootstrapExpect = len(w.initialNodes)
	}
	for _, o := range w.initialNodes {
		if o != p.name {
			cfg.Join = append(cfg.Join, w.net.AddrOf(o, nettest.GossipPort))
		}
	}
	cfg.Decide = scheduler.Decide
	cfg.CheckSpeculation = w.plan.Seed%2 == 0 // in half of the scenarios, check the states that the leader computes in advance; in the others, use them without a check, as in production
	cfg.BootstrapCommand = w.bootstrap
	cfg.Wall = func() time.Time { return w.observer.readWall(p.name) }
	cfg.OnApplied = func(index, term uint64, e *fsm.Entry, v state.View) {
		if e.Level() > p.supportedLevel {
			w.fail("node %s knows level %d, and got entry %d, which is of level %d", p.name, p.supportedLevel, index, e.Level())
		}
		w.mu.Lock()
		takes := w.applyDelays[p.name]
		w.mu.Unlock()
		if takes > 0 { // the node doesn't publish the new state before this function returns
			_ = sleep(p.ctx, takes)
		}
		w.observer.recordApplied(p.name, index, term, e, v)
	}
	cfg.Fatal = func(err error) {
		if !errors.Is(err, cluster.ErrDisk) {
			w.fail("node %s: %v", p.name, err)
			return
		}
		// A real node would exit after a disk error, so crash this one. It starts again at the end of the disk fault.
		w.background.Go(func() {
			if w.runningProcess(p.name) == p {
				w.crashNode(p.name, false)
			}
		})
	}
	cfg.Lease, cfg.ParkAfter = w.plan.lease(), w.plan.parkAfter()
	w.plan.configureRaft(&cfg.Raft)
	cfg.Logger = hclog.NewNullLogger()
	if w.log != nil {
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Name: p.name, Level: hclog.Debug, Output: w.log, TimeFn: time.Now})
	}
	if w.adjustConfig != nil {
		w.adjustConfig(&cfg)
	}
	return cfg
}

func (w *world) hasOldBuild(node string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.oldBuilds[node]
}

// switchBuild stops a node, and selects whether it starts with the old or the current build next time.
func (w *world) switchBuild(node string, old bool) {
	w.mu.Lock()
	w.oldBuilds[node] = old
	w.mu.Unlock()
	w.stopNode(node)
}

// setApplyDelay sets how long a node needs to apply a log entry.
func (w *world) setApplyDelay(node string, each time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.applyDelays[node] = each
}

func (w *world) bootstrap() fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: tenant, TenantName: "default", ClusterId: "cluster-under-test", KeyId: w.key.GetId(), Key: w.key.GetPrivate(), PublicKey: w.key.GetPublic(),
		Settings: clusterSettings(false),
	}}}
}

// crashNode ends the process of a node without a shutdown. If keep is true, the disk completes the current write.
func (w *world) crashNode(name string, keep bool) {
	w.mu.Lock()
	p := w.processes[name]
	delete(w.processes, name)
	w.mu.Unlock()
	if p == nil {
		return
	}
	p.endpoint.Close()
	p.disk.endAccess(keep)
	p.cancel()
	w.checkStorage(p)
	w.recorder.Add(history.Event{Kind: history.NodeStop, Node: name})
	w.background.Go(func() { w.cleanUp(p) })
}

// cleanUp ends the goroutines of a crashed process. They can't use the disk or the network any more.
func (w *world) cleanUp(p *nodeProcess) {
	p.stopSDKServer(0)
	p.close()
	_ = p.node.Kill() // an error doesn't matter, because the disk is already closed
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.hub.Close(ctx)
}

// lockNode prevents other goroutines from starting the node or stopping it gracefully. The caller must call the
// returned function to unlock it.
func (w *world) lockNode(name string) func() {
	w.mu.Lock()
	c := w.nodeLocks[name]
	if c == nil {
		c = make(chan struct{}, 1)
		w.nodeLocks[name] = c
	}
	w.mu.Unlock()
	c <- struct{}{}
	return func() { <-c }
}

// stopNode shuts a node down gracefully.
func (w *world) stopNode(name string) {
	defer w.lockNode(name)()
	w.mu.Lock()
	p := w.processes[name]
	delete(w.processes, name)
	w.mu.Unlock()
	if p == nil {
		return
	}
	p.hub.Shutdown("the node stops")
	p.stopSDKServer(3 * time.Second)
	p.close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_ = p.hub.Close(ctx)
	_ = p.node.Close(ctx)
	p.endpoint.Close()
	p.disk.endAccess(true)
	w.checkStorage(p)
	w.recorder.Add(history.Event{Kind: history.NodeStop, Node: name})
}

// runningProcess returns the running process of a node, or nil.
func (w *world) runningProcess(name string) *nodeProcess {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.processes[name]
}
