package cluster

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/circles"
	"github.com/limpet-dev/limpet/cluster/erasure"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/cluster/group"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/lostdata"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/parking"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/cluster/quorum"
	"github.com/limpet-dev/limpet/cluster/raftnet"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Node is a coordinator node. Its methods are safe for concurrent use.
//
// # Goroutines
//
// Close waits for the goroutines of a node, either with wg or through another goroutine that waits for them. The tests
// of this package fail if a goroutine is left behind. A new goroutine should live as long as one of the following:
//
//   - The node, like the forwarder and the reports of heartbeats. start starts it, and it returns when ctx ends.
//   - A leadership, like the proposer and the checks of leases. Group.runDuties starts it, cancels it when the
//     leadership ends, and waits. Work that a duty starts and doesn't wait for, such as a probe, is added to wg.
//   - A connection to another node. It returns when the connection closes. Port.Shutdown and Calls.Close close all
//     connections, and wait for the goroutines that serve them.
//   - A request to several nodes, such as for their status. The caller waits for all goroutines, with a timeout.
//   - A store, like the writers of the journal, the values and the history. The store's Close waits.
//   - The caller's context, like conditions.Run and schedules.Run. The program that opened the node cancels them.
//
// These goroutines can outlive Close:
//
//   - [group.Await] waits for a future of Raft, which may never complete after Raft's shutdown.
//   - A write, or the closing of a store, never returns if the disk hangs. The node gives the disk up after a deadline
//     (logstore/disk_failures.go). Close then doesn't wait for wg either.
//   - Package raftnet doesn't wait for its goroutines. They return soon after the transport and its connections close.
//   - memberlist doesn't wait for its own periodic tasks.
type Node struct {
	cfg         Config
	log         hclog.Logger
	incarnation string

	storage        *logstore.Store
	values         *valuestore.Store
	eraser         *erasure.Eraser
	voter          *lostdata.Voter
	group          *group.Group
	forwarder      *forward.Forwarder
	heartbeats     lease.Heartbeats
	waits          circles.Finder
	peerPort       *peer.Port
	peerCalls      *peer.Calls
	peerServer     *peer.Server
	nodes          *member.Nodes
	keys           *member.Keys
	nodeRequests   *nodeRequests
	leaderContact  *member.Contact
	awakeClock     awake.Clock
	quorumAcks     quorum.Acks
	movedAddresses member.Addresses
	transport      *raftnet.Transport
	history        *history.Store
	historySearch  *history.Search
	evaluator      triggerexpr.Evaluator
	triggerLoader  parking.TriggerLoader

	leader         atomic.Pointer[leader] // set while this node runs the leader's duties
	refusedRuns    atomic.Int64           // number of runs that this node has refused as the leader
	receivedBackup atomic.Pointer[receivedBackup]
	isRestoring    atomic.Bool
	lastTracedRun  atomic.Pointer[state.RunEnd]
	levelRaise     levelRaise
	valuesStalled  chan struct{} // capacity 1; signals that entries wait for the disk of the values
	repair         repairStatus
	runningBackups atomic.Int32 // calls of SaveSnapshot
	fatalOnce      sync.Once

	ctx       context.Context //nolint:containedctx // ends when the node closes
	stop      context.CancelFunc
	wg        sync.WaitGroup
	closeOnce sync.Once
	closeErr  error
}

// Open starts a node. It returns when the node is running, even if there is no cluster yet; see Ready. ctx limits only
// the start.
func Open(ctx context.Context, cfg Config) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Network == nil {
		cfg.Network = tcpNetwork{}
	}
	if cfg.Level == 0 {
		cfg.Level = state.NewestLevel
	}
	if cfg.Wall == nil {
		cfg.Wall = time.Now
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	id := make([]byte, 4)
	rand.Read(id)
	n := &Node{cfg: cfg, log: cfg.Logger, incarnation: hex.EncodeToString(id), valuesStalled: make(chan struct{}, 1)}
	n.repair.damaged = make(chan struct{}, 1)
	n.evaluator.Budget = cfg.Budget
	n.leaderContact = member.NewContact(n.awakeClock.Now())
	n.ctx, n.stop = context.WithCancel(context.WithoutCancel(ctx))
	n.createParts()
	if err := n.open(ctx); err != nil {
		n.stop()
		return nil, errors.Join(fmt.Errorf("open node %q: %w", cfg.Name, err), n.closeParts())
	}
	n.start()
	return n, nil
}

// createParts creates the parts that need neither the disk nor the network.
func (n *Node) createParts() {
	n.keys = member.NewKeys(n.cfg.ClusterKey, n.cfg.OldKeys)
	n.forwarder = forward.New(forward.Config{
		Find: n.findRoute, WasApplied: func(cmd fsm.Command) bool { return fsm.WasApplied(n.View(), cmd) },
		ResendAfter: n.cfg.ResendAfter, MaxWaiting: n.cfg.MaxWaiting,
	})
	n.peerServer = peer.NewServer(peerHandler{n}, n.log)
}

// open opens the data directory and the ports, and starts Raft and gossip.
func (n *Node) open(ctx context.Context) (err error) {
	if n.storage, err = n.openStorage(); err != nil {
		return err
	}
	if err := member.CheckLeftBehind(n.storage.Stable); err != nil {
		return err
	}
	if err := n.openVoter(); err != nil {
		return err
	}
	n.openHistory()
	ln, err := n.cfg.Network.Listen(n.cfg.PeerListen)
	if err != nil {
		return err
	}
	if n.peerPort, err = peer.New(peer.Config{
		Name: n.cfg.Name, Keys: n.keys.ClusterKeys(), Listener: ln, Advertise: n.cfg.PeerAdvertise, Dial: n.cfg.Network.Dial, Serve: n.servePeer, Log: n.log,
		ServeValues: n.values.Serve, ServeRepair: n.serveRepair, ServeRelay: n.serveRelay,
	}); err != nil {
		return errors.Join(err, ln.Close())
	}
	n.peerPort.SetCluster(member.StoredClusterID(n.storage.Stable))
	n.peerCalls = peer.NewCalls(n.peerPort, n.cfg.Version, n.handleRefusal, n.forwarder.Wake)
	n.peerCalls.OnTraced = func(t *limpetv1.PeerTraced) {
		n.recordLastTracedRun(state.RunEnd{At: state.Instant(t.GetInstant()), Run: state.RunID(t.GetRunId())})
	}
	n.transport = raftnet.New(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: n.peerPort, MaxPool: 3, Timeout: 10 * time.Second, Logger: n.log.Named("raft"), MsgpackUseNewTimeFormat: true,
		MaxRPCsInFlight: raftnet.MessagesInFlight,
	}), raftnet.Config{
		Acks: &n.quorumAcks, Dead: n.storage.Abandoned(), WhyDead: ErrDisk, Handover: n.cfg.Raft.Election, LimitStalls: n.peerPort.LimitStalls,
		Gate: n.voter, Idle: raftnet.NewIdleGate(n.cfg.Raft.Heartbeat), Target: n.raftTarget, SendValues: n.sendValuesOfSnapshot,
	})
	if err = n.openGroup(); err != nil {
		return err
	}
	if err = n.openEraser(); err != nil {
		return err
	}
	if err = n.openMembership(ctx); err != nil {
		return err
	}
	n.nodeRequests = &nodeRequests{Heartbeats: &n.heartbeats, Name: n.Name(), Members: n.nodes, Processes: n.nodes.Workers(), Calls: n.peerCalls}
	n.historySearch = history.NewSearch(n.history, n.nodeRequests)
	return nil
}

// start starts the goroutines of the node. The comment of [Node] says how they end.
func (n *Node) start() {
	n.peerPort.SetCluster(n.nodes.ClusterID()) // after an interrupted recovery, only the snapshot contains the cluster's new id
	n.voter.Start(voterHost{n})
	n.wg.Go(n.peerPort.Run)
	for _, run := range slices.Concat([]func(context.Context){
		n.forwarder.Run, n.reportHeartbeats, n.suspectOldSessions, n.watchLeaderContact, n.voter.Run,
		history.NewCopier(n.history, copierHost{n}).Run, n.stepDownAtStalls, n.watchValues, n.eraser.Run,
	}, n.group.Loops(), n.nodes.Loops()) {
		n.wg.Go(func() { run(n.ctx) })
	}
}

// Close stops the node so that it can restart. A leader first transfers its leadership. The node remains a member of
// the cluster. Waiting commands fail with [ErrUnavailable]. A second call does nothing.
func (n *Node) Close(ctx context.Context) error {
	n.closeOnce.Do(func() {
		if n.group.Raft().State() == raft.Leader && member.CountVoters(n.nodes.Servers()) > 1 && !n.storage.IsAbandoned() {
			n.handOverLeadership(ctx)
		}
		n.closeErr = n.shutdown()
	})
	return n.closeErr
}

func (n *Node) handOverLeadership(ctx context.Context) {
	if err := n.group.HandOver(ctx); err != nil && ctx.Err() == nil {
		n.log.Warn("failed to transfer leadership, the other nodes will elect a leader", "error", err)
	}
}

// Kill stops the node like a crash, without transferring the leadership or telling other nodes. It is for simulations.
func (n *Node) Kill() error {
	n.closeOnce.Do(func() { n.closeErr = n.shutdown() })
	return n.closeErr
}

// shutdown stops all parts of the node and waits for them.
func (n *Node) shutdown() error {
	n.forwarder.Close()
	n.setReceivedBackup(nil)
	n.stop()
	err := n.closeParts()
	if !n.storage.IsAbandoned() { // after a disk failure, some goroutines may be blocked in writes
		n.wg.Wait()
	}
	return errors.Join(err, n.closeStores())
}

// closeStores closes the files on disk. If the disk has failed, closing them may block, so closeStores doesn't wait.
func (n *Node) closeStores() error {
	done := make(chan error, 1)
	go func() {
		var err error
		n.values.Close()
		if n.history != nil {
			err = n.history.Close()
		}
		if !n.storage.IsAbandoned() {
			err = errors.Join(err, n.storage.Close())
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-n.storage.Abandoned():
		return nil
	}
}

// closeParts closes everything that open has opened. If open has succeeded, the files stay open, and the caller must
// call closeStores when the other goroutines have ended.
func (n *Node) closeParts() (err error) {
	if n.group != nil {
		wait := n.group.Shutdown() // this also ends Raft requests for which other goroutines wait, with an error
		n.peerPort.EndRaft()
		err = wait()
	}
	if n.transport != nil {
		err = errors.Join(err, n.transport.Close())
		n.transport.CloseStreams()
	}
	if n.nodes != nil {
		err = errors.Join(err, n.nodes.Close())
	}
	if n.peerCalls != nil {
		n.peerCalls.Close()
	}
	if n.peerPort != nil {
		n.peerPort.Shutdown()
	}
	if n.nodes == nil && n.storage != nil { // open has failed before it created the nodes
		err = errors.Join(err, n.closeStores())
	}
	return err
}

// Name returns the name of the node.
func (n *Node) Name() state.NodeID { return state.NodeID(n.cfg.Name) }

// GossipAddr returns the address at which other nodes can reach this node's gossip.
func (n *Node) GossipAddr() string { return n.nodes.GossipAddr() }

// Incarnation returns 8 random hex digits that change with each start of the node.
func (n *Node) Incarnation() string { return n.incarnation }

// ReportWaits passes the waits of a worker to the leader, and returns the circles that the worker must break. It returns
// none if the leader doesn't answer, because the worker repeats its report.
func (n *Node) ReportWaits(ctx context.Context, r *limpetv1.ReportWaitsRequest) *limpetv1.ReportWaitsResponse {
	if n.Leading() {
		return n.waits.Report(n.View(), r)
	}
	if conn := n.leaderConn(ctx); conn != nil {
		f, err := conn.Call(ctx, &limpetv1.PeerFrame{Group: groupID, Body: &limpetv1.PeerFrame_WaitsRequest{WaitsRequest: r}})
		if answer := f.GetWaitsAnswer(); err == nil && answer != nil {
			return answer
		}
	}
	return &limpetv1.ReportWaitsResponse{}
}

// RecordHeartbeat records a heartbeat of a worker. It never blocks.
func (n *Node) RecordHeartbeat(worker state.WorkerID) { n.heartbeats.Record(worker, time.Now()) }

// Propose sends a command to the leader, and waits until this node has applied it. If there is no leader, it waits
// until ctx ends. If the command has no request id, Propose sets one.
//
// If the state machine refuses the command, the Result contains the refusal. If the outcome is unknown, the error wraps
// [ErrUnavailable]. If the command had no effect, it wraps [ErrOverloaded] or [ErrClosed].
func (n *Node) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	return n.ProposeWithin(ctx, forward.Forever, cmd)
}

// ProposeWithin is like Propose, but waits only for maxWait. If several callers wait for the same command,
// the longest wait applies to all of them. This is cheaper than a context with a timeout.
func (n *Node) ProposeWithin(ctx context.Context, maxWait time.Duration, cmd fsm.Command) (fsm.Result, error) {
	return n.evaluator.Propose(ctx, n.View, cmd, func(cmd fsm.Command) (fsm.Result, error) {
		if no := n.nodes.CheckLevel(cmd); no != nil { // the results of the expressions may need a feature, such as sticky keys
			return fsm.Result{Refusal: no}, nil //nolint:nilerr // the refusal is part of the result
		}
		if keys := fsm.KeysToRead(cmd); len(keys) > 0 {
			return parking.ProposeWithHeads(ctx, n, cmd, keys, func(cmd fsm.Command) (fsm.Result, error) { return n.forwarder.Propose(ctx, maxWait, cmd) })
		}
		n.triggerLoader.AddLoad(ctx, n, cmd)
		return n.forwarder.Propose(ctx, maxWait, cmd)
	})
}

// fatal reports an error after which the node can't continue. Only the first call has an effect.
func (n *Node) fatal(err error) {
	n.fatalOnce.Do(func() {
		if n.cfg.Fatal == nil {
			panic(err)
		}
		n.cfg.Fatal(err) // first, because the log's output can be on the disk that hangs
		n.log.Error("fatal error, stopping this node", "error", err)
	})
}

// DiskHealth returns statistics about writes to the log.
func (n *Node) DiskHealth() clusterapi.DiskHealth { return n.storage.Health() }

const (
	// ErrUnavailable means that a call got no answer in time, so its outcome is unknown. See [clusterapi.ErrUnavailable].
	ErrUnavailable = clusterapi.ErrUnavailable
	// ErrOverloaded means that too many commands are waiting. The call had no effect. See [clusterapi.ErrOverloaded].
	ErrOverloaded = clusterapi.ErrOverloaded
	// ErrNoNode means that the cluster has no node with the given name. See [clusterapi.ErrNoNode].
	ErrNoNode = clusterapi.ErrNoNode
	// ErrClosed means that the node is stopping. The call had no effect. See [clusterapi.ErrClosed].
	ErrClosed = clusterapi.ErrClosed
	// ErrDisk means that the node stopped because it could not write its log. See [logstore.ErrDisk].
	ErrDisk = logstore.ErrDisk
	// ErrDamaged means that the node has lost entries of its log and must not start again. See [logstore.ErrDamaged].
	ErrDamaged = logstore.ErrDamaged
	// ErrNewer means that a newer version of Limpet wrote the log. See [logstore.ErrNewer].
	ErrNewer = logstore.ErrNewer
	// ErrDirectory means that another node or process uses the data directory. See [logstore.ErrDirectory].
	ErrDirectory = logstore.ErrDirectory
	// ErrLeftBehind means that the cluster was recovered from other nodes and continues without this one. See
	// [member.ErrLeftBehind].
	ErrLeftBehind = member.ErrLeftBehind
	// ErrRefused means that a change of the cluster's nodes, a restore or a recovery would be unsafe. Nothing was
	// changed. See [member.ErrRefused].
	ErrRefused = member.ErrRefused
)
